"""List what `sam deploy` has uploaded to the playground."""

from __future__ import annotations

from playground.client.account import Account


def list_uploaded_objects(playground: Account) -> set[str]:
    """Return all objects in sam's buckets, as ``bucket/key``."""
    s3 = playground.client("s3")
    buckets = [bucket["Name"] for bucket in s3.list_buckets()["Buckets"] if "sam-cli" in bucket["Name"]]
    return {
        f"{name}/{uploaded_object['Key']}"
        for name in buckets
        for uploaded_object in s3.list_objects_v2(Bucket=name).get("Contents", [])
    }
