"""List what `sam deploy` has uploaded to the playground."""

from __future__ import annotations

from playground.client.account import PACKAGES_BUCKET, Account


def list_uploaded_objects(playground: Account) -> set[str]:
    """Return all objects in sam's buckets, as ``bucket/key``."""
    s3 = playground.client("s3")
    names = {bucket["Name"] for bucket in s3.list_buckets()["Buckets"]} - {PACKAGES_BUCKET}
    buckets = [name for name in names if "sam-cli" in name]
    return {
        f"{name}/{uploaded_object['Key']}"
        for name in buckets
        for uploaded_object in s3.list_objects_v2(Bucket=name).get("Contents", [])
    }
