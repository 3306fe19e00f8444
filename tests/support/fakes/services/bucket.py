"""Provide the stack's bucket: the product's state store and key store over an S3 in memory, and fake snapshots."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, MutableMapping
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, ClassVar

from etcd_resize.aws.bucket.keys import KeyStore
from etcd_resize.aws.bucket.snapshots import SnapshotStore
from etcd_resize.aws.bucket.state import StateStore
from etcd_resize.aws.encryption import translate_data_errors
from etcd_resize.errors import Refused, UnusableSource
from etcd_resize.model.certificates.client_registry import ClientRegistry
from etcd_resize.model.dns import PublicationRecord
from etcd_resize.model.health.history import PLANNED_RESTARTS_OBJECT_NAME, HealthHistory, PlannedRestarts
from etcd_resize.model.identity import Identity
from etcd_resize.model.records import StoredSettings
from etcd_resize.model.recovery.patroni import PatroniCluster, PatroniHandling
from etcd_resize.model.recovery.preview import LEASES_KEEP, LeaseSummary
from etcd_resize.model.recovery.snapshots import (
    DRY_RUN_FOLDER_PREFIX,
    KeyspaceSummary,
    SnapshotCheckResult,
    SnapshotCopyRecord,
    StoredSnapshot,
)
from etcd_resize.model.replacement import Outages, RefreshRecord
from etcd_resize.model.restart_lock import RESTART_LOCK_OBJECT_NAME, RestartLock
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.planning.recovery.snapshot_edit import plan_snapshot_edit
from tests.support.fakes.hooks import do_nothing
from tests.support.fakes.services.bucket_views import DocumentView, MemberView, RecordView, StateView
from tests.support.fakes.services.s3 import BUCKET_NAME, FakeS3

_caller_etags: ContextVar[dict[str, str] | None] = ContextVar("caller_etags", default=None)


class InvocationStore:
    """The store of one invocation. Its conditional writes use the ETags that it has read itself.

    It calls the methods of the shared ``FakeBucket``, so that a test can patch them there for all invocations.
    """

    def __init__(self, bucket: FakeBucket) -> None:
        self._bucket = bucket
        self._etags: dict[str, str] = {}

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(super().__getattribute__("_bucket"), name)
        return partial(self._call_with_own_etags, attribute) if callable(attribute) else attribute

    def _call_with_own_etags(self, method: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        token = _caller_etags.set(self._etags)
        try:
            return method(*arguments, **keywords)
        finally:
            _caller_etags.reset(token)


@dataclass
class FakeBucket(StateStore, KeyStore):
    """The product's state store and key store over ``s3``, and a fake of the snapshot store.

    Give the product a store from ``open_store``. A test may call the methods directly to arrange records, and need not
    read a record before it writes it. If ``broken`` is set, calls fail with that error code.
    """

    s3: FakeS3 = field(default_factory=FakeS3)
    snapshots: list[str] = field(default_factory=list)
    stored_at: float = 1000.0
    stored: dict[str, StoredSnapshot] = field(default_factory=dict)
    """The newest snapshot of each cluster."""
    documents: dict[str, bytes] = field(default_factory=dict)
    """The UserData that was too large for a response, by its presigned URL."""
    restorations: dict[str, RestoreSnapshot] = field(default_factory=dict)
    """The snapshots that can be restored, by URI."""
    surveys: dict[str, LeaseSummary] = field(default_factory=dict)
    """The lease summaries of some of those snapshots, by URI."""
    archives: dict[str, bytes] = field(default_factory=dict)
    """The etcd archives, by cluster and name."""
    user_documents: dict[str, bytes] = field(default_factory=dict)
    """The documents that users have uploaded, by URI."""
    key_store: MutableMapping[str, bytes] = field(default_factory=dict)
    """Keys and certificates, by cluster and name."""
    numbers: Iterator[int] = field(default_factory=lambda: iter(range(10**9)))
    """Unlike ``itertools.count``, this can be copied in Python 3.12 and newer."""
    broken: str = ""
    snapshot_bytes: int = 0
    """The size that new snapshots claim to have, or 0 for the size of their fake content."""
    during_verification: Callable[[], None] = do_nothing

    def __post_init__(self) -> None:
        s3 = self.s3
        StateStore.__init__(self, BUCKET_NAME, client=s3)
        s3.get_error_code = self._get_error_code
        s3.objects.update(self.key_store)
        self.key_store = DocumentView(s3)
        self.states = StateView(s3)
        self.members = MemberView(s3)
        self.kept_settings = RecordView(s3, "settings.json", StoredSettings)
        self.checks = RecordView(s3, "checked.json", SnapshotCheckResult)
        self.copies = RecordView(s3, "copied.json", SnapshotCopyRecord)
        self.health_histories = RecordView(s3, "history.json", HealthHistory)
        self.stored_outages = RecordView(s3, "outages.json", Outages)
        self.refreshes = RecordView(s3, "refresh.json", RefreshRecord)
        self.issued = RecordView(s3, "clients.json", ClientRegistry)
        self.publications = RecordView(s3, "dns.json", PublicationRecord)
        self.planned_restarts = RecordView(s3, PLANNED_RESTARTS_OBJECT_NAME, PlannedRestarts)
        self.restart_locks = RecordView(s3, RESTART_LOCK_OBJECT_NAME, RestartLock)

    def open_store(self) -> Any:
        """Return the state store and key store of a new invocation, which has not read any object yet."""
        return InvocationStore(self)

    @property
    def _etags(self) -> dict[str, str]:
        """Return the ETags that the calling invocation has read, or the current ones if the test itself calls."""
        if (etags := _caller_etags.get()) is not None:
            return etags
        return defaultdict(str, {key: self.s3.compute_etag(key) for key in [*self.s3.objects]})

    @_etags.setter
    def _etags(self, _: dict[str, str]) -> None:
        """Ignore the dictionary that the product's constructor assigns, because each invocation has its own."""

    def _get_error_code(self) -> str:
        return self.broken

    # --- The snapshot store ---

    def set_snapshot_size(self, size: int) -> None:
        """Make all present and future snapshots claim this size in bytes."""
        self.snapshot_bytes = size
        self.stored = {cluster: replace(snapshot, size=size) for cluster, snapshot in self.stored.items()}
        self.restorations = {uri: replace(snapshot, size=size) for uri, snapshot in self.restorations.items()}

    def upload_snapshot(
        self,
        cluster: str,
        name: str,
        chunks: Iterable[bytes],
        version: str = "",
        contents: KeyspaceSummary | None = None,
    ) -> str:
        self.s3.object_keys[f"{cluster}/{name}"] = self.probe_encryption(f"{cluster}/snapshots/")
        size = sum(len(chunk) for chunk in chunks)
        assert size, "an empty snapshot"
        self.snapshots.append(f"{cluster}/{name}")
        self.stored[cluster] = StoredSnapshot(
            self.snapshots[-1], self.snapshot_bytes or size, version, contents
        )
        return self.snapshots[-1]

    def find_newest_snapshot(self, cluster: str) -> tuple[float, str] | None:
        self._raise_if_broken()
        return next(
            (
                (self.stored_at, name)
                for name in reversed(self.snapshots)
                if name in self.list_snapshot_uris(cluster)
            ),
            None,
        )

    def list_snapshot_uris(self, cluster: str) -> list[str]:
        return [entry["Key"] for entry in self._list_snapshots_oldest_first(cluster)]

    # The real method decides which objects count as snapshots of the cluster.
    _list_snapshots_oldest_first: ClassVar[Any] = SnapshotStore._list_snapshots_oldest_first
    find_newest_snapshot_size: ClassVar[Any] = SnapshotStore.find_newest_snapshot_size

    def _list_objects(self, prefix: str, key: str = "Contents", **options: str) -> list[dict[str, Any]]:
        if "/snapshots/" not in prefix:
            return super()._list_objects(prefix, key, **options)
        self._raise_if_broken()
        return [
            {"Key": name, "LastModified": position, "Size": self.snapshot_bytes}
            for position, name in enumerate(self.snapshots)
            if name.removeprefix("s3://bucket/").startswith(prefix.removesuffix("snapshots/"))
        ]

    def describe_newest_snapshot(self, cluster: str) -> StoredSnapshot | None:
        self._raise_if_broken()
        return self.stored.get(cluster)

    def download_snapshot(self, snapshot: StoredSnapshot, path: str) -> None:
        raise NotImplementedError(f"{snapshot.uri} to {path}")

    def upload_and_presign_user_data(self, identity: Identity, document: bytes) -> str:
        self._raise_if_broken()
        url = f"https://bucket/{identity}?signed={next(self.numbers)}"
        self.documents[url] = document
        return url

    def read_base_user_data_from_s3(self, uri: str, max_bytes: int) -> bytes:
        self._raise_if_broken()
        if uri not in self.user_documents:
            raise Refused(f"cannot read {uri}: NoSuchKey", remedy="")
        return self.user_documents[uri][:max_bytes]

    def describe_snapshot(self, uri: str) -> RestoreSnapshot:
        self._raise_if_broken()
        if uri not in self.restorations:
            raise UnusableSource(f"cannot read {uri}: NoSuchKey", remedy="")
        self._use_key(self.s3.object_keys.get(uri, ""), f"read {uri}")
        return self.restorations[uri]

    def join_snapshot_parts_and_revoke_leases(
        self, cluster: str, uris: list[str], leases: str, patroni: PatroniHandling, *, summarize: bool
    ) -> tuple[RestoreSnapshot, LeaseSummary]:
        restoration, survey = self.describe_snapshot(uris[0]), self.surveys.get(uris[0], LeaseSummary())
        changes = [
            (f"{cluster.prefix}{name}".encode(), value.encode(), 0)
            for cluster in self.find_patroni_clusters(uris)
            for name, value in (("initialize", cluster.system_id), ("config", cluster.config))
        ]
        survey = replace(
            plan_snapshot_edit({}, changes, leases, patroni).summary,
            revoked=0 if leases == LEASES_KEEP else survey.revoked,
            kept=survey.kept,
            prefixes=survey.prefixes,
            last_report_time=survey.last_report_time,
            auth_enabled=bool(restoration.admins),
        )
        if not survey.changes_data:
            return restoration, survey

        folder, _, name = uris[0].rpartition("/")
        if f"/restore/{DRY_RUN_FOLDER_PREFIX}" not in folder:
            folder = f"s3://bucket/{cluster}/restore"
        without = replace(restoration, uri=f"{folder}/revoked/{name}")
        self.s3.object_keys[without.uri] = self.probe_encryption(f"{cluster}/restore/")
        self.restorations[without.uri] = without
        return without, survey

    def find_patroni_clusters(self, uris: list[str]) -> tuple[PatroniCluster, ...]:
        survey = self.surveys.get(uris[0], LeaseSummary())
        return tuple(PatroniCluster(prefix, "7000000001", "{}") for prefix in survey.patroni_prefixes)

    def get_upload_url_prefix(self, cluster: str) -> str:
        return f"https://bucket/{cluster}/restore/"

    def check_writable(self, cluster: str) -> None:
        self.probe_encryption(f"{cluster}/restore/")

    def probe_encryption(self, folder: str) -> str:
        self._raise_if_broken()
        return self._use_key(self.s3.default_key, f"write to {folder}")

    def _use_key(self, kms_key: str, action: str) -> str:
        with translate_data_errors(action):
            return self.s3.use_key(kms_key, "PutObject")

    def presign_database_part_uploads(self, cluster: str, name: str) -> list[tuple[str, str]]:
        return [(f"s3://bucket/{cluster}/restore/{name}.0", f"{self.get_upload_url_prefix(cluster)}{name}.0")]

    def verify_and_store_snapshot(
        self, cluster: str, name: str, uris: list[str], version: str, md5: str = ""
    ) -> str:
        self.during_verification()
        return self.upload_snapshot(cluster, name, [self.describe_snapshot(uris[0]).uri.encode()], version)

    def find_etcd_archive(self, cluster: str, name: str) -> str:
        self._raise_if_broken()
        return f"s3://bucket/{cluster}/etcd/{name}" if f"{cluster}/{name}" in self.archives else ""

    def upload_etcd_archive(self, cluster: str, name: str, data: bytes) -> str:
        assert not self.find_etcd_archive(cluster, name), "downloaded twice"
        self.archives[f"{cluster}/{name}"] = data
        return self.find_etcd_archive(cluster, name)

    def presign_put(self, key: str) -> str:
        return f"https://bucket/{key}?X-Amz-Signature=fake"

    def presign_get(self, uri: str) -> str:
        self._raise_if_broken()
        return f"https://archive/{uri.removeprefix('s3://')}?signed={next(self.numbers)}"

    def _raise_if_broken(self) -> None:
        if self.broken:
            raise Refused(self.broken, remedy="")


@dataclass
class FakeCopyBucket:
    """A fake of the bucket in another region. If ``broken`` is set, calls fail with that error message."""

    documents: dict[str, bytes] = field(default_factory=dict)
    """The objects that the functions have written, by key."""
    copied: dict[str, str] = field(default_factory=dict)
    """The source URI of each copied snapshot, by key."""
    broken: str = ""

    def check_is_offsite_with_object_lock(self, account: str) -> None:
        assert account == "000000000000"
        self._raise_if_broken()

    def check_kms_key(self, key: str) -> None:
        self._raise_if_broken()

    def write_object(self, key: str, body: bytes) -> None:
        self._raise_if_broken()
        self.documents[key] = body

    def copy_object(self, uri: str, key: str) -> None:
        self._raise_if_broken()
        self.copied[key] = uri

    def _raise_if_broken(self) -> None:
        if self.broken:
            raise Refused(self.broken, remedy="")
