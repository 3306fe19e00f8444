"""Manage ``<cluster>/restore/`` in the stack's bucket, which holds the data for a recovery for one day.

Instances upload their databases to this folder, and ``Provider`` stores snapshots there from which it has removed
leases.
"""

from __future__ import annotations

import hashlib
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace

from etcd_resize.aws import translate_aws_errors, translate_aws_errors_with_remedy
from etcd_resize.aws.bucket import SnapshotStore
from etcd_resize.aws.queries import get_bucket_region
from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd import bolt, snapshot_file
from etcd_resize.etcd.snapshot_file import read_snapshot_metadata, verify_stream
from etcd_resize.model.recovery_preview import LEASES_KEEP, LeaseSummary
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.planning.leases import plan_lease_revocation, select_leases_to_revoke

UPLOAD_PART_BYTES, MAX_UPLOAD_PARTS = 4 * 1024**3, 3
"""An instance uploads its database in parts, because S3 accepts at most 5 GB in one request."""
LARGE_SNAPSHOT_BYTES = 1024**3
"""Lambda may be too slow to read all keys of a larger snapshot. So if all leases are kept, its keys are not read."""
_CHUNK_BYTES = 1024 * 1024


class RestoreFolder(SnapshotStore):
    """The folder with the data for a recovery. Every method raises Refused if an S3 call fails."""

    def get_upload_url_prefix(self, cluster: str) -> str:
        """Return the URL prefix of the cluster's restore folder in S3, to which instances upload their databases.

        Every presigned upload URL begins with this prefix.
        """
        return self._presign(self._name, f"{cluster}/restore/", "put_object").partition("?")[0]

    def presign_database_part_uploads(self, cluster: str, name: str) -> list[tuple[str, str]]:
        """Create the presigned URLs with which an instance uploads its etcd database to S3 in several parts.

        Returns the S3 URI and the PUT URL of each of the ``MAX_UPLOAD_PARTS`` parts. A small database needs only
        the first.
        """
        keys = [f"{cluster}/restore/{name}.{part}" for part in range(MAX_UPLOAD_PARTS)]
        return [(f"s3://{self._name}/{key}", self._presign(self._name, key, "put_object")) for key in keys]

    def check_writable(self, cluster: str) -> None:
        """Write an empty test object to the cluster's restore folder, and raise Refused if S3 rejects it.

        Presigning a URL checks no permission, so an instance would only find out after its member has stopped.
        """
        remedy = (
            "run etcd-resize role, or allow s3:PutObject there in your own PermissionsBoundary and policies"
        )
        with translate_aws_errors(f"write to {cluster}/restore/ in the bucket {self._name}", remedy):
            self._s3.put_object(Bucket=self._name, Key=f"{cluster}/restore/write-check", Body=b"")

    def stream_and_verify_snapshot_parts(self, uris: Iterable[str]) -> Iterator[bytes]:
        """Stream these S3 objects one after another, as the bytes of a single etcd snapshot.

        The iterator raises Retryable after the last chunk if the snapshot is damaged.
        """
        return verify_stream(chunk for uri in uris for chunk in self._stream_object(uri))

    def describe_snapshot(self, uri: str) -> RestoreSnapshot:
        """Read the size, revision, version, members and users of the etcd snapshot at ``s3://bucket/key``.

        Only small ranges of the object are read, so the result has no checksum. The snapshot can be in any bucket.
        Raises Refused if that bucket is not in the function's region.
        """
        bucket, _, key = uri.removeprefix("s3://").partition("/")
        own_region, bucket_region = self._s3.meta.region_name, get_bucket_region(self._s3, bucket)
        if bucket_region not in {"", own_region}:
            raise Refused(
                f"cannot restore {uri}: it is in {bucket_region}, and instances can read it only in {own_region}",
                f"copy it into a bucket in {own_region} with aws s3 cp, and set RestoreFrom to the copy",
            )

        def read_range(offset: int, length: int) -> bytes:
            byte_range = f"bytes={offset}-{offset + length - 1}"
            return bytes(self._s3.get_object(Bucket=bucket, Key=key, Range=byte_range)["Body"].read())

        with _translate_snapshot_errors(uri):
            first_byte = self._s3.get_object(Bucket=bucket, Key=key, Range="bytes=0-0")
            size = int(first_byte["ContentRange"].rpartition("/")[2])
            return RestoreSnapshot(uri, "", size, **vars(read_snapshot_metadata(read_range, size)))

    def join_snapshot_parts_and_revoke_leases(
        self, cluster: str, uris: Sequence[str], leases: str, *, summarize: bool
    ) -> tuple[RestoreSnapshot, LeaseSummary]:
        """Prepare a snapshot for a restore: join its parts into one S3 object, and remove the leases to revoke.

        The whole snapshot is read and verified. A snapshot with one part and no lease to revoke is not copied.
        Returns the description of the result, and a summary of its leases.

        ``leases`` is one of ``LEASE_POLICIES``, and decides which leases are revoked. ``summarize`` says whether
        the full summary is needed, which requires reading all keys.
        """
        digest = hashlib.sha256()
        with _translate_snapshot_errors(uris[0]), tempfile.TemporaryFile() as file:
            for chunk in self.stream_and_verify_snapshot_parts(uris):
                file.write(chunk)
                digest.update(chunk)
            with bolt.open_mmap_reader(file) as read:
                size = file.tell()
                snapshot = RestoreSnapshot(
                    uris[0], digest.hexdigest(), size, **vars(read_snapshot_metadata(read, size))
                )
                granted_leases = snapshot_file.read_lease_ttls(read)
                summarize = summarize and not (leases == LEASES_KEEP and size > LARGE_SNAPSHOT_BYTES)
                changes = (
                    snapshot_file.iter_key_changes(read)
                    if summarize or select_leases_to_revoke(granted_leases, leases)
                    else ()
                )
                revocation = plan_lease_revocation(granted_leases, changes, leases)
                if revocation.leases:
                    chunks = snapshot_file.stream_without_leases(read, revocation.leases, revocation.keys)
                    revision = snapshot.revision + bool(revocation.keys)
                    snapshot = replace(
                        self._upload_prepared_snapshot(cluster, snapshot, leases, chunks),
                        revision=revision,
                    )
                elif uris[1:]:
                    snapshot = self._upload_prepared_snapshot(
                        cluster, snapshot, leases, snapshot_file.read_chunks(read, 0, size)
                    )
        return snapshot, revocation.summary

    def _upload_prepared_snapshot(
        self, cluster: str, original: RestoreSnapshot, leases: str, chunks: Iterable[bytes]
    ) -> RestoreSnapshot:
        """Upload a prepared snapshot, and return its description with the new URI and checksum.

        The key depends on the content, so that another command cannot overwrite the object. The file name is kept,
        because it contains the time of the snapshot.
        """
        key = f"{cluster}/restore/{original.sha256[:16]}-{leases}/{original.uri.rpartition('/')[2]}"
        digest = hashlib.sha256()

        def hash_chunks() -> Iterator[bytes]:
            for chunk in chunks:
                digest.update(chunk)
                yield chunk

        return replace(original, uri=self._upload_chunks(key, hash_chunks(), {}), sha256=digest.hexdigest())

    def _stream_object(self, uri: str) -> Iterator[bytes]:
        bucket, _, key = uri.removeprefix("s3://").partition("/")
        yield from self._s3.get_object(Bucket=bucket, Key=key)["Body"].iter_chunks(_CHUNK_BYTES)


@contextmanager
def _translate_snapshot_errors(uri: str) -> Iterator[None]:
    """Raise Refused, with the snapshot's URI in the message, for any failure to read or parse the snapshot."""
    remedy = "choose another snapshot"
    try:
        with translate_aws_errors_with_remedy(f"read {uri}", "check this URI, and the policy of that bucket"):
            yield
    except Retryable as error:
        raise Refused(f"the snapshot {uri} is damaged", remedy) from error
    except OSError as error:
        raise Refused(f"cannot restore {uri}: {error.strerror}", remedy) from error
    except Refused as error:
        if error.__cause__:  # The error comes from S3, and not from the snapshot's content.
            raise
        raise error.with_context(f"cannot restore {uri}") from error
