"""Store and find snapshots, and the other files that instances download."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable
from contextlib import AbstractContextManager
from operator import itemgetter
from typing import Any

from botocore.config import Config

from etcd_resize.aws import translate_aws_errors
from etcd_resize.aws.bucket.objects import REGIONAL_ENDPOINT_CONFIG, REGIONAL_S3_OPTIONS, ObjectStore
from etcd_resize.aws.encryption import build_encryption_parameters, translate_data_errors
from etcd_resize.aws.multipart import Original, probe_upload, upload_stream, upload_with_server_side_copies
from etcd_resize.model.aws.denials import USERS_OBJECT
from etcd_resize.model.formats.s3_uris import parse_s3_uri
from etcd_resize.model.formats.serialization import from_dict, to_dict
from etcd_resize.model.identity import Identity
from etcd_resize.model.recovery.snapshot_names import get_time_taken, is_split_snapshot
from etcd_resize.model.recovery.snapshots import KeyspaceSummary, StoredSnapshot

PRESIGNED_URL_SECONDS = 3600
"""How long a presigned URL is valid, and so how long an instance may take to fetch its UserData. The function waits
up to 840 seconds, and EC2 may be slow."""
VERSION_METADATA_KEY = "version"
"""The S3 metadata of a snapshot that holds the version of the etcd that wrote it."""
_CONTENTS_METADATA_KEY = "contents"
"""The S3 metadata of a snapshot that holds a summary of its contents as JSON."""


class SnapshotStore(ObjectStore):
    """The store for snapshots, etcd's archives, and the documents that instances download."""

    def upload_snapshot(
        self,
        cluster: str,
        name: str,
        chunks: Iterable[bytes],
        version: str = "",
        contents: KeyspaceSummary | None = None,
        *,
        original: Original | None = None,
    ) -> str:
        """Upload a snapshot, and return its URI.

        The etcd ``version`` and the ``contents`` are stored as metadata. Nothing is stored if iterating over
        ``chunks`` raises an error. Pass ``original`` if S3 already has the same bytes in other objects.
        """
        metadata = {
            VERSION_METADATA_KEY: version,
            **({_CONTENTS_METADATA_KEY: json.dumps(to_dict(contents))} if contents else {}),
        }
        return self._upload_chunks(f"{cluster}/snapshots/{name}.db", chunks, metadata, original)

    def probe_encryption(self, folder: str) -> str:
        """Test that data can be written to a folder, and return the ARN of its KMS key, or an empty string."""
        with self._translate_data_errors("begin a test upload"):
            return probe_upload(self._s3, {"Bucket": self._name, "Key": f"{folder}key-check"})

    def _put_data(self, key: str, content: bytes) -> None:
        """Store an object that can contain etcd's keys or values. It gets the bucket's default encryption."""
        with self._translate_data_errors(f"write {key}"):
            self._s3.put_object(Bucket=self._name, Key=key, Body=content)

    def _translate_data_errors(self, action: str) -> AbstractContextManager[None]:
        return translate_data_errors(f"{action} in the bucket {self._name}")

    def _upload_chunks(
        self, key: str, chunks: Iterable[bytes], metadata: dict[str, str], original: Original | None
    ) -> str:
        """Upload the chunks as one object, and return its URI. S3 copies what a large one shares with ``original``."""
        destination = {"Bucket": self._name, "Key": key}
        with self._translate_data_errors(f"store {key}"):
            if original and original.is_worth_copying:
                upload_with_server_side_copies(self._s3, destination, metadata, chunks, original)
            else:
                upload_stream(self._s3, destination, metadata, chunks)
        return f"s3://{self._name}/{key}"

    def find_newest_snapshot(self, cluster: str) -> tuple[float, str] | None:
        """Return the time and the URI of the cluster's newest snapshot, or None if there is none.

        The time is in seconds since the epoch.
        """
        if not (entries := self._list_snapshots_oldest_first(cluster)):
            return None
        key = entries[-1]["Key"]
        return get_time_taken(key, entries[-1]["LastModified"]).timestamp(), f"s3://{self._name}/{key}"

    def find_newest_snapshot_size(self, cluster: str) -> int | None:
        """Return the size of the cluster's newest snapshot in bytes, or None. This needs no permission to read it."""
        entries = self._list_snapshots_oldest_first(cluster)
        return int(entries[-1]["Size"]) if entries else None

    def _list_snapshots_oldest_first(self, cluster: str) -> list[dict[str, Any]]:
        entries = self._list_objects(f"{cluster}/snapshots/")
        own_entries = (entry for entry in entries if not is_split_snapshot(entry["Key"]))
        return sorted(own_entries, key=itemgetter("LastModified", "Key"))

    def list_snapshot_uris(self, cluster: str) -> list[str]:
        """Return the URIs of all snapshots of the cluster, oldest first."""
        return [f"s3://{self._name}/{entry['Key']}" for entry in self._list_snapshots_oldest_first(cluster)]

    def describe_newest_snapshot(self, cluster: str) -> StoredSnapshot | None:
        """Return the URI, size, etcd version and key summary of the newest snapshot, or None if there is none."""
        if not (snapshots := self._list_snapshots_oldest_first(cluster)):
            return None

        key = snapshots[-1]["Key"]
        with self._translate_errors(f"read the metadata of {key}"):
            head = self._s3.head_object(Bucket=self._name, Key=key)

        metadata = head["Metadata"]
        contents = (
            from_dict(KeyspaceSummary, json.loads(metadata[_CONTENTS_METADATA_KEY]))
            if _CONTENTS_METADATA_KEY in metadata
            else None
        )
        return StoredSnapshot(
            f"s3://{self._name}/{key}",
            head["ContentLength"],
            metadata.get(VERSION_METADATA_KEY, ""),
            contents,
        )

    def download_snapshot(self, snapshot: StoredSnapshot, path: str) -> None:
        """Download a snapshot to the file at ``path``."""
        bucket, key = parse_s3_uri(snapshot.uri)
        with self._translate_data_errors(f"fetch {key}"):
            self._s3.download_file(bucket, key, path)

    def upload_and_presign_user_data(self, identity: Identity, document: bytes) -> str:
        """Upload a member's UserData, and return a presigned URL for it.

        The key contains the document's SHA-256, so no other document can overwrite it.
        """
        digest = hashlib.sha256(document).hexdigest()
        key = f"{identity.cluster}/userdata/{identity.name}@{identity.address}-{digest[:16]}"
        return self.presign_get(self._upload_bytes(key, document))

    def find_etcd_archive(self, cluster: str, name: str) -> str:
        """Return the URI of the etcd archive with this name, or an empty string if the bucket does not have it."""
        key = f"{cluster}/etcd/{name}"
        return (
            f"s3://{self._name}/{key}"
            if any(entry["Key"] == key for entry in self._list_objects(key))
            else ""
        )

    def upload_etcd_archive(self, cluster: str, name: str, data: bytes) -> str:
        """Upload an etcd archive for the instances, and return its URI."""
        return self._upload_bytes(f"{cluster}/etcd/{name}", data)

    def _upload_bytes(self, key: str, data: bytes) -> str:
        with self._translate_errors(f"store {key}"):
            self._s3.put_object(Bucket=self._name, Key=key, Body=data, **build_encryption_parameters())
        return f"s3://{self._name}/{key}"

    def presign_get(self, uri: str) -> str:
        """Return a presigned download URL for the S3 object. The URL is valid for ``PRESIGNED_URL_SECONDS``."""
        bucket, key = parse_s3_uri(uri)
        return self._presign(bucket, key)

    def presign_put(self, key: str) -> str:
        """Return a presigned upload URL for this key. The URL is valid for ``PRESIGNED_URL_SECONDS``."""
        return self._presign(self._name, key, "put_object")

    def read_base_user_data_from_s3(self, uri: str, max_bytes: int) -> bytes:
        """Download the user's ``BaseUserData`` document from ``s3://bucket/key``, reading at most ``max_bytes``.

        The object can be in any bucket.
        """
        bucket, key = parse_s3_uri(uri)
        with translate_aws_errors(f"read {uri} (BaseUserData)", "check BaseUserData", [USERS_OBJECT]):
            return bytes(self._s3.get_object(Bucket=bucket, Key=key)["Body"].read(max_bytes))

    def _presign(self, bucket: str, key: str, operation: str = "get_object") -> str:
        parameters = {"Bucket": bucket, "Key": key}
        with self._translate_errors(f"presign a URL for {key}"):
            return str(
                self._s3.generate_presigned_url(operation, parameters, ExpiresIn=PRESIGNED_URL_SECONDS)
            )


class SnapshotUploadStore(SnapshotStore):
    """The store through which the proxy function uploads snapshots.

    Its signatures do not cover the content, because boto3 would compute a second SHA-256 of the whole snapshot for
    them. They cover the checksum of each part, and TLS protects the content.
    """

    _config = REGIONAL_ENDPOINT_CONFIG.merge(
        Config(s3={**REGIONAL_S3_OPTIONS, "payload_signing_enabled": False})
    )
