"""Arrange what deleted stacks have left, in an account whose S3 has versions and whose KMS has policies."""

from __future__ import annotations

import io
import json
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import islice

from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCOUNT_ID, REGION, Document, build_error
from tests.support.account.services.stacks import STACK_TYPE, ResourceRecord, StackRecord

PAGE_SIZE = 1000
WRITTEN_AT = datetime(2027, 1, 2, tzinfo=UTC)
LAST_SNAPSHOT = "etcd/snapshots/last-20270101T120000Z-r7-etcd-1.db"


@dataclass(frozen=True)
class VersionRecord:
    """A version of an object, or a delete marker if it has no body."""

    body: bytes | None = b""
    kms_key: str = ""
    written_at: datetime = WRITTEN_AT
    is_locked: bool = False


@dataclass
class BucketRecord:
    """A bucket with versioning."""

    tags: dict[str, str] = field(default_factory=dict)
    default_key: str = ""
    has_object_lock: bool = False
    versions: dict[tuple[str, str], VersionRecord] = field(default_factory=dict)
    """The versions by key and version ID, in the order in which S3 lists them."""


class VersionedS3Service:
    """The part of S3's API that concerns whole buckets and their versions."""

    def __init__(self) -> None:
        self.buckets: dict[str, BucketRecord] = {}

    def _get_bucket(self, request: Document) -> BucketRecord:
        if request["Bucket"] not in self.buckets:
            raise build_error("NoSuchBucket", status=404)
        return self.buckets[request["Bucket"]]

    def list_buckets(self, request: Document) -> Document:
        return {"Buckets": [{"Name": name} for name in self.buckets]}

    def get_bucket_tagging(self, request: Document) -> Document:
        if not (tags := self._get_bucket(request).tags):
            raise build_error("NoSuchTagSet", status=404)
        return {"TagSet": [{"Key": key, "Value": value} for key, value in tags.items()]}

    def get_object_lock_configuration(self, request: Document) -> Document:
        if not self._get_bucket(request).has_object_lock:
            raise build_error("ObjectLockConfigurationNotFoundError", status=404)
        return {"ObjectLockConfiguration": {"ObjectLockEnabled": "Enabled"}}

    def get_bucket_encryption(self, request: Document) -> Document:
        key = self._get_bucket(request).default_key
        default = {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": key} if key else {"SSEAlgorithm": "AES256"}
        return {
            "ServerSideEncryptionConfiguration": {"Rules": [{"ApplyServerSideEncryptionByDefault": default}]}
        }

    def list_object_versions(self, request: Document) -> Document:
        versions = self._get_bucket(request).versions
        start = int(request.get("KeyMarker", 0))
        end = start + min(request.get("MaxKeys", PAGE_SIZE), PAGE_SIZE)

        page: Document = {"IsTruncated": end < len(versions), "NextKeyMarker": str(end)}
        for (key, version_id), version in islice(versions.items(), start, end):
            entry = {"Key": key, "VersionId": version_id, "LastModified": version.written_at}
            if not key.startswith(request.get("Prefix", "")):
                continue
            if version.body is None:
                page.setdefault("DeleteMarkers", []).append(entry)
            else:
                page.setdefault("Versions", []).append(entry | {"Size": len(version.body)})
        return page

    def list_objects_v2(self, request: Document) -> Document:
        contents = [
            {"Key": key, "LastModified": version.written_at, "Size": len(version.body)}
            for (key, version_id), version in self._get_bucket(request).versions.items()
            if key.startswith(request.get("Prefix", "")) and version_id == "1" and version.body is not None
        ]
        return {"Contents": contents}

    def head_object(self, request: Document) -> Document:
        key = self._get_bucket(request).versions[request["Key"], request["VersionId"]].kms_key
        return {"SSEKMSKeyId": key} if key else {}

    def get_object(self, request: Document) -> Document:
        version = self._get_bucket(request).versions.get((request["Key"], "1"))
        if version is None or version.body is None:
            raise build_error("NoSuchKey", status=404)
        return {"Body": io.BytesIO(version.body), "ETag": "etag"}

    def delete_objects(self, request: Document) -> Document:
        versions = self._get_bucket(request).versions
        if not 0 < len(request["Delete"]["Objects"]) <= PAGE_SIZE:
            raise build_error("MalformedXML")

        errors = []
        for entry in request["Delete"]["Objects"]:
            if versions[entry["Key"], entry["VersionId"]].is_locked:
                errors.append(entry | {"Code": "AccessDenied", "Message": "Access Denied"})
            else:
                del versions[entry["Key"], entry["VersionId"]]
        return {"Errors": errors} if errors else {}

    def delete_bucket(self, request: Document) -> None:
        if self._get_bucket(request).versions:
            raise build_error("BucketNotEmpty", status=409)
        del self.buckets[request["Bucket"]]


@dataclass
class KeyRecord:
    """A KMS key, which by default has the policy of a stack's key for the snapshots."""

    state: str = "Enabled"
    allows_deletion: bool = False
    aliases: tuple[str, ...] = ()


class KeyPolicyService:
    """The part of KMS's API that leads to the deletion of a key."""

    def __init__(self) -> None:
        self.keys: dict[str, KeyRecord] = {}

    def _get_key(self, request: Document) -> KeyRecord:
        if request["KeyId"] not in self.keys:
            raise build_error("NotFoundException")
        return self.keys[request["KeyId"]]

    def describe_key(self, request: Document) -> Document:
        return {"KeyMetadata": {"KeyState": self._get_key(request).state}}

    def list_aliases(self, request: Document) -> Document:
        aliases = [{"AliasName": "alias/aws/s3"}]
        for key_id, key in self.keys.items():
            aliases += [{"AliasName": alias, "TargetKeyId": key_id} for alias in key.aliases]
        return {"Aliases": aliases}

    def put_key_policy(self, request: Document) -> None:
        statements = json.loads(request["Policy"])["Statement"]
        self._get_key(request).allows_deletion = any(entry["Action"] == "kms:*" for entry in statements)

    def schedule_key_deletion(self, request: Document) -> None:
        key = self._get_key(request)
        if not key.allows_deletion:
            raise build_error("AccessDeniedException")
        if key.state == "PendingDeletion":
            raise build_error("KMSInvalidStateException")
        key.state = "PendingDeletion"


@dataclass(frozen=True)
class Leftovers:
    """A stack with the names of its bucket and its key."""

    stack: StackRecord
    bucket: str
    key: str
    member_stack_id: str

    @property
    def key_arn(self) -> str:
        return f"arn:aws:kms:{REGION}:{ACCOUNT_ID}:key/{self.key}"


class PurgeableAccount(FakeAccount):
    """An account to which a test adds stacks with their buckets and keys."""

    def __init__(self) -> None:
        super().__init__()
        s3, kms = VersionedS3Service(), KeyPolicyService()
        vars(self).update(s3=s3, kms=kms)
        self.buckets, self.keys = s3.buckets, kms.keys

    def add_cluster(
        self, name: str = "etcd", status: str = "DELETE_COMPLETE", **parameters: str
    ) -> Leftovers:
        """Add a cluster's stack that has created a bucket with a last snapshot, and a key."""
        stack = self.cloudformation.add_stack(name, status, parameters={"ClusterSize": "1", **parameters})
        number = len(self.cloudformation.stacks)
        member_id = stack.id.replace(f"/{name}/", f"/{name}-Member1-ABCDEF{number}/")
        leftovers = Leftovers(stack, f"{name}-snapshots-{number}x", f"key-{number}x", member_id)

        resources = {
            "Snapshots": ResourceRecord("AWS::S3::Bucket", leftovers.bucket),
            "SnapshotKey": ResourceRecord("AWS::KMS::Key", leftovers.key),
            "Member1": ResourceRecord(STACK_TYPE, member_id),
        }
        for logical_id, resource in resources.items():
            stack.add_event(logical_id, resource)
        if status != "DELETE_COMPLETE":
            stack.resources = resources

        self.keys[leftovers.key] = KeyRecord()
        self.buckets[leftovers.bucket] = BucketRecord(
            {"aws:cloudformation:stack-id": stack.id, "aws:cloudformation:logical-id": "Snapshots"},
            leftovers.key_arn,
            versions={
                (LAST_SNAPSHOT, "1"): VersionRecord(bytes(20 * 1024), leftovers.key_arn),
                (f"etcd/stacks/{name}/state.json", "2"): VersionRecord(None),
                (f"etcd/stacks/{name}/state.json", "1"): VersionRecord(b"{}"),
            },
        )
        return leftovers

    def list_usable_keys(self) -> list[str]:
        """Return the keys that are not pending deletion."""
        return [name for name, key in self.keys.items() if key.state != "PendingDeletion"]
