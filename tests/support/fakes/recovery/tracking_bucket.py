"""Record which writes are in each snapshot that the functions store."""

from __future__ import annotations

from collections.abc import Iterable

from etcd_resize.model.formats.s3_uris import get_file_name
from etcd_resize.model.recovery.snapshots import KeyspaceSummary
from tests.support.fakes.recovery.recovery_stacks import add_readable_snapshot
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack
from tests.support.fakes.services.bucket import FakeBucket


class TrackingBucket(FakeBucket):
    """A bucket in which the snapshots that the functions store have a content, and can be restored."""

    world: SimulatedStack

    def upload_snapshot(
        self,
        cluster: str,
        name: str,
        chunks: Iterable[bytes],
        version: str = "",
        contents: KeyspaceSummary | None = None,
    ) -> str:
        world = self.world
        content = b"".join(chunks) or b"repeated"
        super().upload_snapshot(cluster, name, [content], version, contents)

        uri = self.snapshots[-1] = f"s3://bucket/{cluster}/snapshots/{name}.db"
        # The content of a fake copy is the URI of its original.
        database = world.files.get(get_file_name(content.decode())) or world.find_streamed_database()
        world.files[get_file_name(uri)] = database
        add_readable_snapshot(world, uri, revision=database.revision)
        return uri

    def record_copy(self, source_key: str, target_key: str) -> None:
        """Give a copy that the command has made the content of its original."""
        self.world.files[get_file_name(target_key)] = self.world.files[get_file_name(source_key)]
        if "/snapshots/" in target_key:
            self.snapshots.append(f"s3://bucket/{target_key}")
