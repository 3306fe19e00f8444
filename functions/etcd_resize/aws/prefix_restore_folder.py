"""Access the objects of ``etcd-resize restore --prefix``: a copy of a snapshot, and the planned writes."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_resize.aws.bucket.snapshots import SnapshotStore

_CHUNK_BYTES = 1024 * 1024


class PrefixRestoreFolder(SnapshotStore):
    """The folders of the command's runs in the stack's bucket. Every method raises Refused if an S3 call fails."""

    def read_object(self, key: str) -> bytes | None:
        """Return the content of a small object, or None if it does not exist."""
        return self._get_object(key)

    def stream_object(self, key: str) -> Iterator[bytes]:
        """Yield the content of a large object in chunks."""
        with self._translate_data_errors(f"read {key}"):
            yield from self._s3.get_object(Bucket=self._name, Key=key)["Body"].iter_chunks(_CHUNK_BYTES)

    def write_object(self, key: str, content: bytes) -> None:
        """Store an object that has etcd's keys or values."""
        self._put_data(key, content)

    def write_secret(self, key: str, secret: bytes) -> None:
        """Store a secret that outlives a run, and so must not depend on the snapshots' KMS key."""
        self._put_object(key, secret)

    def presign_object(self, key: str) -> str:
        """Return a URL from which the proxy function, which has no permission to read the bucket, gets an object."""
        return self._presign(self._name, key)
