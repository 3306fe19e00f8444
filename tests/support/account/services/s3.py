"""Simulate the API of S3, over the same store that the functions of a fake stack use. Objects have one version."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from urllib.parse import unquote

from tests.support.account.services import Document, build_error
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.s3 import BUCKET_NAME, FakeS3


class S3Service:
    def __init__(self, region: str, clock: FakeClock) -> None:
        self._region, self._clock = region, clock
        self.buckets = {BUCKET_NAME: region}
        """The region of each bucket."""
        self.policies: dict[str, str] = {}
        """The policy of each bucket that has one."""
        self.store = FakeS3()
        self.list_placeholders: Callable[[], Iterable[str]] = list
        """Returns the keys of further objects in the stack's bucket that have no content, such as fake snapshots."""
        self.copy_placeholder: Callable[[str, str], None] = lambda _source, _target: None
        self.delete_placeholder: Callable[[str], object] = lambda _key: None

    def add_object(self, bucket: str, key: str, body: bytes) -> None:
        """Store an object, and create its bucket if necessary."""
        self.buckets.setdefault(bucket, self._region)
        self.store.put_object(Bucket=bucket, Key=key, Body=body)

    def create_bucket(self, request: Document) -> None:
        self.buckets[request["Bucket"]] = self._region

    def list_buckets(self, request: Document) -> Document:
        names = [
            name for name, region in self.buckets.items() if region == request.get("BucketRegion", region)
        ]
        return {"Buckets": [{"Name": name} for name in names]}

    def put_bucket_policy(self, request: Document) -> None:
        self.head_bucket(request)
        self.policies[request["Bucket"]] = request["Policy"]

    def head_bucket(self, request: Document) -> Document:
        if request["Bucket"] not in self.buckets:
            raise build_error("NoSuchBucket", status=404)
        return {"ResponseMetadata": {"HTTPHeaders": {"x-amz-bucket-region": self.buckets[request["Bucket"]]}}}

    def put_object(self, request: Document) -> Document:
        self.head_bucket(request)
        return self.store.put_object(**request)

    def get_object(self, request: Document) -> Document:
        self.head_bucket(request)
        response = self.store.get_object(**request)
        if "Range" not in request:
            return response
        body = response["Body"].read()
        first, last = map(int, request["Range"].removeprefix("bytes=").split("-"))
        if first >= len(body):
            raise build_error("InvalidRange", status=416)
        return {
            "Body": io.BytesIO(body[first : last + 1]),
            "ContentRange": f"bytes {first}-{last}/{len(body)}",
        }

    def head_object(self, request: Document) -> Document:
        for entry in self._list_objects(request | {"Prefix": request["Key"]}):
            if entry["Key"] == request["Key"]:
                return {
                    "LastModified": entry["LastModified"],
                    "ContentLength": entry["Size"],
                    "ETag": entry["ETag"],
                }
        raise build_error("404", "Not Found", 404)

    def copy_object(self, request: Document) -> None:
        bucket, _, key = unquote(request["CopySource"]).partition("/")
        if key in self.list_placeholders():
            self.copy_placeholder(key, request["Key"])
        else:
            self.put_object(
                request | {"Body": self.get_object({"Bucket": bucket, "Key": key})["Body"].read()}
            )

    def delete_objects(self, request: Document) -> Document:
        for entry in request["Delete"]["Objects"]:
            if "VersionId" in entry:  # Otherwise, S3 would only add a delete marker, and keep the data.
                self.store.objects.pop(entry["Key"], None)
                self.delete_placeholder(entry["Key"])
        return {"Deleted": request["Delete"]["Objects"]}

    def list_objects_v2(self, request: Document) -> Document:
        objects = self._list_objects(request)
        if not (delimiter := request.get("Delimiter")):
            return {"Contents": objects}

        prefix = request["Prefix"]
        contents = []
        folders = set()
        for entry in objects:
            name, separator, _ = entry["Key"].removeprefix(prefix).partition(delimiter)
            if separator:
                folders.add(prefix + name + separator)
            else:
                contents.append(entry)
        return {"Contents": contents, "CommonPrefixes": [{"Prefix": folder} for folder in sorted(folders)]}

    def list_object_versions(self, request: Document) -> Document:
        return {
            "Versions": [
                entry | {"VersionId": "1", "IsLatest": True} for entry in self._list_objects(request)
            ]
        }

    def _list_objects(self, request: Document) -> list[Document]:
        self.head_bucket(request)
        folder = "" if request["Bucket"] == BUCKET_NAME else f"{request['Bucket']}/"
        return [
            {
                "Key": location.removeprefix(folder),
                "LastModified": datetime.fromtimestamp(self._clock.time(), UTC),
                "Size": len(self.store.objects.get(location, b"?")),
                "ETag": self.store.compute_etag(location),
            }
            for location in sorted({*self.store.objects, *self.list_placeholders()})
            if location.startswith(folder + request.get("Prefix", ""))
        ]
