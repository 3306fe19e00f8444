"""Implement the Lambda function ``SnapshotCheck``, which checks the newest snapshot every day.

The check verifies the snapshot's checksum, lets ``etcdutl snapshot status`` check the structure of its database, and
compares its revision and its number of keys with what the member has reported. It cannot restore the snapshot or run
etcd on it, because both need the system call ``fallocate``, which Lambda forbids.

On demand, the function also reports how much space the keys under each prefix use in the newest snapshot.
"""

from __future__ import annotations

import logging
import os
import re
import shutil
import signal
import subprocess
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from etcd_resize.aws.retries import limit_retries
from etcd_resize.engine.etcd_archive import download_etcd_archive_preferring_mirror
from etcd_resize.engine.services import Attributes, Services, create_services, get_time_budget
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import EtcdResizeError, Problem, Refused, Retryable
from etcd_resize.etcd import bolt, releases, snapshot_file
from etcd_resize.instance import userdata
from etcd_resize.instance.on_instance.install_etcd import unpack
from etcd_resize.maintenance.job_log import log_job_run
from etcd_resize.model.maintenance.jobs import Job
from etcd_resize.model.maintenance.maintenance_operations import (
    CheckSnapshot,
    PrefixUsageReport,
    ReportPrefixUsage,
)
from etcd_resize.model.recovery.snapshots import KeyspaceSummary, SnapshotCheckResult, StoredSnapshot
from etcd_resize.planning.access.users import (
    PrefixUsage,
    build_usage_rows,
    compute_usage_by_prefix,
    select_snapshots_to_measure_growth,
)
from etcd_resize.planning.maintenance import check_memory
from etcd_resize.planning.maintenance.housekeeping import describe_snapshot_mismatch, find_revision_regression

RESERVE_BYTES = 200 * 10**6
"""The disk space for etcd's programs."""
MAX_PREFIXES = 1000
"""The number of prefixes is limited, because Lambda limits the size of a response."""
_ALLOCATION_FAILURES = ("out of memory", "cannot allocate memory")
"""Go's runtime prints one of these when it reaches the limit of the process."""
_DAMAGE_PATTERN = re.compile(
    r"integrity check failed|invalid database|checksum error|file size too small|nil bucket|cannot get hash of bucket"
    r"|cannot parse revision key|cannot unmarshal value"
    r"|(?:panic|unexpected fault address)(?=.*go\.etcd\.io/bbolt)",
    re.DOTALL,
)
"""The phrases with which etcdutl reports a damaged database. Its library bbolt crashes on many kinds of damage. Only
the phrase is passed on, because the rest of the output can quote keys and values."""
_REVISIONS_PER_LIMIT_CHECK = 10_000
_HEADROOM_MB = 128
"""The memory that stays free while the keys are read. A set or a dictionary that grows briefly needs it."""
_SEE_DOCS_REMEDY = "see docs/incidents/failed-snapshot.md#snapshot-check-fails"
_DISABLE_CHECK_COMMAND = "etcd-resize deploy SnapshotCheck=off"
_T = TypeVar("_T")

logger = logging.getLogger(__name__)


class BadSnapshot(Refused):
    """The check has found evidence against the snapshot. Every other error leaves open whether it is intact."""

    def __init__(self, text: str, remedy: str = _SEE_DOCS_REMEDY) -> None:
        super().__init__(text, remedy)


@dataclass(frozen=True)
class Limits:
    """The time and the memory that one invocation may use."""

    deadline: float
    """When the work must be finished, in monotonic seconds."""
    memory_mb: int
    """The memory size of the function."""

    def build_limit_exceeded_error(self, resource: str) -> Refused:
        """Build the error for a Lambda invocation that has run out of ``resource``, which is "time" or "memory".

        The error names the stack parameter to increase.
        """
        return Refused.from_problem(check_memory.build_resource_shortage_problem(resource, self.memory_mb))

    def check_deadline(self) -> None:
        """Raise Refused if the deadline has passed."""
        if time.monotonic() >= self.deadline:
            raise self.build_limit_exceeded_error("time")


def verify_newest_snapshot_and_store_result(stack: ManagedStack, budget: float, memory_mb: int) -> Attributes:
    """Check the newest snapshot, and store the result for the health report.

    ``budget`` is the number of seconds that are left. Raises Refused if the snapshot is bad or could not be
    checked, or if an older snapshot has a higher revision.
    """
    services = stack.services
    snapshot = services.snapshots.describe_newest_snapshot(stack.cluster)
    if snapshot is None:
        return {"Nothing": "there is no snapshot yet"}

    started_at = services.clock.monotonic()
    failure = None
    result = SnapshotCheckResult(0.0, snapshot.uri, memory_mb=memory_mb)
    try:
        limits = Limits(time.monotonic() + budget, memory_mb)
        result = replace(result, keys=_download_and_verify_snapshot(stack, snapshot, limits))
        _verify_no_revision_regression(stack)
    except BadSnapshot as error:
        failure = Refused.from_problem(error.problem)
    except (EtcdResizeError, OSError) as error:
        cause = error if isinstance(error, EtcdResizeError) else Refused(str(error), _SEE_DOCS_REMEDY)
        failure = cause.with_context("the snapshot may be intact, but could not be checked")
        # The function has hit a limit, so it would fail in the same way again.
        if cause.problem.kind == "snapshot":
            result = replace(result, command=cause.problem.command)

    seconds = round(services.clock.monotonic() - started_at, 1)
    result = replace(result, finished_at=services.clock.time(), problem=str(failure or ""), seconds=seconds)
    services.state_store.write_snapshot_check_result(stack.prefix, result)
    logger.info("checked: %s", result)

    if failure:
        raise failure.with_context(snapshot.uri)
    return {"Checked": snapshot.uri, "Keys": str(result.keys), "Seconds": str(seconds)}


def _verify_no_revision_regression(stack: ManagedStack) -> None:
    """Raise BadSnapshot if an older snapshot has a higher revision than the newest one."""
    if older_snapshot := find_revision_regression(stack.services.snapshots.list_snapshot_uris(stack.cluster)):
        raise BadSnapshot(
            f"the cluster has lost data that {older_snapshot} still has",
            "move that snapshot to another bucket before it expires",
        )


def _download_and_verify_snapshot(stack: ManagedStack, stored: StoredSnapshot, limits: Limits) -> int:
    """Download a snapshot into a temporary folder, verify it, and return its number of keys."""
    with tempfile.TemporaryDirectory(prefix="snapshot-") as folder:
        path = Path(folder, "snapshot.db")
        _check_disk_space(path.parent, stored.size)
        stack.services.snapshots.download_snapshot(stored, str(path))
        install_etcdutl = partial(_install_etcdutl, stack, stored.version, path.parent)
        return verify_snapshot(path, stored.contents, install_etcdutl, limits)


def _check_disk_space(folder: Path, size: int) -> None:
    """Raise Refused if ``folder`` has too little free space for a snapshot of ``size`` bytes."""
    max_size = shutil.disk_usage(folder).free - RESERVE_BYTES
    if size > max_size:
        text = f"it has {size} bytes, and the function's disk has room for only {max_size}"
        remedy = f"Lambda has no larger disk, so run {_DISABLE_CHECK_COMMAND}"
        raise Refused.from_problem(Problem("snapshot", text, remedy, _DISABLE_CHECK_COMMAND))


def _install_etcdutl(stack: ManagedStack, version: str, folder: Path) -> Path:
    """Unpack an etcdutl that can read the snapshots of etcd ``version`` into ``folder``, and return its path."""
    settings = stack.fetch_settings_with_latest_etcd_releases(version)
    release = releases.choose_release_for_snapshot(
        version, settings.version, userdata.RENDERERS[settings.dialect].install_method
    )
    archive = download_etcd_archive_preferring_mirror(
        stack.services, stack.cluster, release, os.uname().machine
    )
    try:
        unpack(archive, str(folder))  # type: ignore[no-untyped-call]
    except (OSError, tarfile.TarError, subprocess.SubprocessError) as error:
        raise Refused(f"etcd's archive cannot be unpacked: {error}", _SEE_DOCS_REMEDY) from error
    return folder / "etcdutl"


def verify_snapshot(
    path: Path, expected: KeyspaceSummary | None, install_etcdutl: Callable[[], Path], limits: Limits
) -> int:
    """Verify the snapshot file at ``path``, and return its number of keys.

    ``expected`` is what the member has reported, or None if it has reported nothing. The checksum is verified before
    ``install_etcdutl`` is called, so that a failed download of etcd does not hide a damaged file. Raises BadSnapshot
    if the snapshot is bad, and Refused or OSError if it could not be checked.
    """
    _verify_checksum(path, limits)
    _verify_structure(path, install_etcdutl(), limits)
    with path.open("rb") as file, bolt.open_mmap_reader(file) as read:
        try:
            snapshot_file.read_snapshot_metadata(read, path.stat().st_size)
        except Refused as error:
            raise BadSnapshot(error.problem.text) from error

        oldest, newest = snapshot_file.read_revision_range(read)
        if expected and expected.revision < oldest:
            expected = None  # A compaction has discarded the revision at which the member counted its keys.
        revision = min(expected.revision, newest) if expected else newest
        changes = snapshot_file.iter_keys_up_to_revision(read, revision)
        keys = snapshot_file.count_live_keys(iterate_with_time_and_memory_checks(changes, limits))

    if expected and (mismatch := describe_snapshot_mismatch(expected, KeyspaceSummary(revision, keys))):
        raise BadSnapshot(mismatch)
    return keys


def _verify_checksum(path: Path, limits: Limits) -> None:
    """Raise BadSnapshot unless the file ends with the SHA-256 checksum of its database."""
    with path.open("rb") as file:
        try:
            for _ in snapshot_file.verify_stream(iter(partial(file.read, check_memory.MEGABYTE), b"")):
                limits.check_deadline()
        except Retryable as error:
            refusal = snapshot_file.recognize_other_backup_format(
                lambda offset, length: os.pread(file.fileno(), length, offset), file.tell()
            )
            raise BadSnapshot((refusal or error).problem.text) from error


def _verify_structure(path: Path, etcdutl: Path, limits: Limits) -> None:
    """Let etcdutl check every page of the database. Raise BadSnapshot if it finds damage, or Refused if it cannot run.

    The number of keys that etcdutl prints is ignored, because its meaning depends on the version.

    etcdutl gets less memory than the function has. Otherwise, Lambda would kill the whole function, and no reason
    would be reported. The limit does not count the database, which etcdutl maps from its file.
    """
    limit = check_memory.compute_etcdutl_memory_limit(limits.memory_mb)
    with_memory_limit = ["/bin/sh", "-c", f'ulimit -d {limit // 1024}; exec "$@"', "sh"]

    try:
        process = subprocess.run(
            [*with_memory_limit, str(etcdutl), "snapshot", "status", str(path)],
            env={"GOMEMLIMIT": str(int(limit * check_memory.HEAP_SHARE))},
            capture_output=True,
            timeout=max(0.0, limits.deadline - time.monotonic()),
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise limits.build_limit_exceeded_error("time") from error
    if process.returncode == 0:
        return

    output = process.stderr.decode(errors="replace").strip()
    # In a Lambda function, only the kernel's out-of-memory killer sends SIGKILL.
    if process.returncode == -signal.SIGKILL or any(failure in output for failure in _ALLOCATION_FAILURES):
        raise limits.build_limit_exceeded_error("memory")
    if damage := _DAMAGE_PATTERN.search(output):
        raise BadSnapshot(f"its database is damaged (etcdutl snapshot status: {damage[0]})")
    raise Refused(f"etcdutl has exited with status {process.returncode}: {output}", _SEE_DOCS_REMEDY)


def report_key_prefix_usage(stack: ManagedStack, limits: Limits) -> PrefixUsageReport:
    """Return the size of each etcd key prefix in the newest snapshot, and its growth since an earlier one.

    Raises Refused if there is no snapshot.
    """
    snapshots = select_snapshots_to_measure_growth(stack.services.snapshots.list_snapshot_uris(stack.cluster))
    if not snapshots:
        raise Refused("there is no snapshot yet", "run etcd-resize snapshot")
    current, *earlier = (_read_prefix_usage(stack.services, uri, limits) for _, uri in snapshots)
    return {
        "Snapshots": [f"{time:%Y-%m-%d %H:%M} UTC" for time, _ in snapshots],
        "Prefixes": build_usage_rows(current, *earlier or [current])[:MAX_PREFIXES],
    }


def _read_prefix_usage(services: Services, uri: str, limits: Limits) -> dict[str, PrefixUsage]:
    """Download the snapshot at ``uri``, and return how much space the keys under each prefix use."""
    with tempfile.TemporaryDirectory(prefix="snapshot-") as folder:
        path = Path(folder, "snapshot.db")
        services.snapshots.download_snapshot(StoredSnapshot(uri, 0), str(path))
        with path.open("rb") as file, bolt.open_mmap_reader(file) as read:
            return compute_usage_by_prefix(
                iterate_with_time_and_memory_checks(snapshot_file.iter_revision_sizes(read), limits)
            )


def iterate_with_time_and_memory_checks(entries: Iterable[_T], limits: Limits) -> Iterator[_T]:
    """Yield the entries, and raise Refused before this process runs out of time or memory."""
    max_bytes = (limits.memory_mb - _HEADROOM_MB) * check_memory.MEGABYTE
    for number, entry in enumerate(entries):
        if number % _REVISIONS_PER_LIMIT_CHECK == 0:
            limits.check_deadline()
            if _measure_resident_memory_bytes() > max_bytes:
                raise limits.build_limit_exceeded_error("memory")
        yield entry


def _measure_resident_memory_bytes() -> int:
    """Return the resident memory of this process in bytes, not counting memory-mapped files.

    The kernel can evict the pages of those files.
    """
    _, resident, file_backed, *_ = map(int, Path("/proc/self/statm").read_text(encoding="ascii").split())
    return (resident - file_backed) * os.sysconf("SC_PAGE_SIZE")


@limit_retries()
def handler(event: object, context: Any) -> dict[str, Any]:
    """Check the newest snapshot, or report the size of its key prefixes for ``{"action": "prefixes"}``."""
    stack = ManagedStack(create_services(), os.environ["STATE_PREFIX"])
    budget = get_time_budget(context)
    memory_mb = int(context.memory_limit_in_mb)
    if isinstance(event, Mapping) and event.get("action") == ReportPrefixUsage.wire_name:
        return ReportPrefixUsage.serialize_response(
            report_key_prefix_usage(stack, Limits(time.monotonic() + budget, memory_mb))
        )
    with log_job_run(Job.SNAPSHOT_CHECK) as run:
        response = verify_newest_snapshot_and_store_result(stack, budget, memory_mb)
        run.is_skipped = "Nothing" in response
    return CheckSnapshot.serialize_response(response)
