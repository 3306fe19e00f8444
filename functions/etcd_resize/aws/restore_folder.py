"""``<cluster>/restore/`` in the stack's bucket: the data with which a cluster begins, for a day.

Instances upload their databases there, and ``Provider`` puts snapshots there from which it has taken leases out.
"""

from __future__ import annotations

import hashlib
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace

from etcd_resize.aws import calling, refusing
from etcd_resize.aws.bucket import SnapshotStore, region_of
from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd import bolt, snapshot_file
from etcd_resize.etcd.snapshot_file import describe, verified
from etcd_resize.model.outlook import KEEP, Survey
from etcd_resize.model.specs import Restoration
from etcd_resize.planning.leases import plan_revocation, revoked

PART_BYTES, PARTS = 4 * 1024**3, 3
"""S3 takes at most 5 GB in one request."""
LARGE_BYTES = 1024**3
"""Lambda may be too slow to read all keys of a larger snapshot. If its leases stay, that is not tried."""
_CHUNK_BYTES = 1024 * 1024


class RestoreFolder(SnapshotStore):
    """Every method raises Refused if S3 does."""

    def uploads(self, cluster: str) -> str:
        """How each URL begins at which an instance may upload its data."""
        return self._presigned(self._name, f"{cluster}/restore/", "put_object").partition("?")[0]

    def invite(self, cluster: str, name: str) -> list[tuple[str, str]]:
        """The URI of each part that an upload can have, and the URL at which an instance puts it."""
        keys = [f"{cluster}/restore/{name}.{part}" for part in range(PARTS)]
        return [(f"s3://{self._name}/{key}", self._presigned(self._name, key, "put_object")) for key in keys]

    def check_writable(self, cluster: str) -> None:
        """Write an empty object, to raise Refused now if S3 would refuse the uploads.

        Presigning a URL checks no permission, so an instance would only find out after its member has stopped.
        """
        remedy = (
            "run etcd-resize role, or allow s3:PutObject there in your own PermissionsBoundary and policies"
        )
        with calling(f"write to {cluster}/restore/ in the bucket {self._name}", remedy):
            self._s3.put_object(Bucket=self._name, Key=f"{cluster}/restore/write-check", Body=b"")

    def joined(self, uris: Iterable[str]) -> Iterator[bytes]:
        """The snapshot that has these parts, in chunks. Raises Retryable after the last one if it is damaged."""
        return verified(chunk for uri in uris for chunk in self._chunks(uri))

    def described(self, uri: str) -> Restoration:
        """The snapshot at ``s3://bucket/key``, in any bucket, without its sha256. This reads only small parts."""
        name, _, key = uri.removeprefix("s3://").partition("/")
        here, there = self._s3.meta.region_name, region_of(self._s3, name)
        if there not in {"", here}:
            raise Refused(
                f"cannot restore {uri}: it is in {there}, and instances can read it only in {here}",
                f"copy it into a bucket in {here} with aws s3 cp, and set RestoreFrom to the copy",
            )

        def read(offset: int, length: int) -> bytes:
            span = f"bytes={offset}-{offset + length - 1}"
            return bytes(self._s3.get_object(Bucket=name, Key=key, Range=span)["Body"].read())

        with _reading(uri):
            first = self._s3.get_object(Bucket=name, Key=key, Range="bytes=0-0")
            size = int(first["ContentRange"].rpartition("/")[2])
            return Restoration(uri, "", size, **vars(describe(read, size)))

    def prepared(
        self, cluster: str, uris: Sequence[str], leases: str, *, surveys: bool
    ) -> tuple[Restoration, Survey]:
        """The snapshot that has these parts, as one object without the leases that go. All of it was read.

        ``leases``: one of ``LEASES``. ``surveys``: whether the survey is needed, for which all keys are read.
        """
        digest = hashlib.sha256()
        with _reading(uris[0]), tempfile.TemporaryFile() as file:
            for chunk in self.joined(uris):
                file.write(chunk)
                digest.update(chunk)
            with bolt.mapped(file) as read:
                size = file.tell()
                restoration = Restoration(uris[0], digest.hexdigest(), size, **vars(describe(read, size)))
                granted = snapshot_file.leases(read)
                surveys = surveys and not (leases == KEEP and size > LARGE_BYTES)
                changes = snapshot_file.changes(read) if surveys or revoked(granted, leases) else ()
                revocation = plan_revocation(granted, changes, leases)
                if revocation.leases:
                    chunks = snapshot_file.without(read, revocation.leases, revocation.keys)
                    revision = restoration.revision + bool(revocation.keys)
                    restoration = replace(self._kept(cluster, restoration, leases, chunks), revision=revision)
                elif uris[1:]:
                    restoration = self._kept(
                        cluster, restoration, leases, snapshot_file.chunks(read, 0, size)
                    )
        return restoration, revocation.survey

    def _kept(self, cluster: str, original: Restoration, leases: str, chunks: Iterable[bytes]) -> Restoration:
        """The key depends on the content, so that another command cannot replace it. The name stays, for its time."""
        key = f"{cluster}/restore/{original.sha256[:16]}-{leases}/{original.uri.rpartition('/')[2]}"
        digest = hashlib.sha256()

        def hashed() -> Iterator[bytes]:
            for chunk in chunks:
                digest.update(chunk)
                yield chunk

        return replace(original, uri=self._upload(key, hashed(), {}), sha256=digest.hexdigest())

    def _chunks(self, uri: str) -> Iterator[bytes]:
        name, _, key = uri.removeprefix("s3://").partition("/")
        yield from self._s3.get_object(Bucket=name, Key=key)["Body"].iter_chunks(_CHUNK_BYTES)


@contextmanager
def _reading(uri: str) -> Iterator[None]:
    another = "choose another snapshot"
    try:
        with refusing(f"read {uri}", "check this address, and the policy of that bucket"):
            yield
    except Retryable as problem:
        raise Refused(f"the snapshot {uri} is damaged", another) from problem
    except OSError as problem:
        raise Refused(f"cannot restore {uri}: {problem.strerror}", another) from problem
    except Refused as problem:
        if problem.__cause__:  # of S3, and not of the snapshot
            raise
        raise problem.within(f"cannot restore {uri}") from problem
