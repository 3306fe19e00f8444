"""Implement the Lambda function ``SnapshotCheck``, which test-restores the newest snapshot every day.

etcd's own tool restores the snapshot, and a temporary etcd runs on the data, on the function's loopback interface.
Its keys are compared with those that the member had.

On demand, the function also reports how much space the keys under each prefix use in the newest snapshot.
"""

from __future__ import annotations

import json
import logging
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from base64 import b64encode
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from http.client import HTTPException
from pathlib import Path
from typing import Any, BinaryIO, TypeVar

from etcd_resize.engine.etcd_archive import download_etcd_archive_preferring_mirror
from etcd_resize.engine.services import Attributes, Services, create_services, get_time_budget
from etcd_resize.engine.stack import Stack
from etcd_resize.errors import EtcdResizeError, Problem, Refused
from etcd_resize.etcd import bolt, releases
from etcd_resize.etcd.snapshot_file import disable_authentication, iter_revision_sizes
from etcd_resize.instance import userdata
from etcd_resize.instance.on_instance.install_etcd import unpack
from etcd_resize.model.maintenance_operations import CheckSnapshot, PrefixUsageReport, ReportPrefixUsage
from etcd_resize.model.records import KeyspaceSummary, SnapshotCheckResult, StoredSnapshot
from etcd_resize.planning import check_memory
from etcd_resize.planning.housekeeping import describe_snapshot_mismatch, find_revision_regression
from etcd_resize.planning.users import (
    PrefixUsage,
    build_usage_rows,
    compute_usage_by_prefix,
    select_snapshots_to_measure_growth,
)

SNAPSHOT_COPIES_ON_DISK, RESERVE_BYTES = 2, 400 * 10**6
"""During the restore, the disk holds two copies of the snapshot, and also etcd's programs and its log."""
MAX_PREFIXES = 1000
"""The number of prefixes is limited, because Lambda limits the size of a response."""
POLL_INTERVAL_SECONDS = 0.1
_HOST = "127.0.0.1"
_QUOTA_BYTES = str(16 * 1024**3)
"""A quota that is larger than any snapshot."""
_ALLOCATION_FAILURES = (b"out of memory", b"cannot allocate memory")
"""Go's runtime prints one of these when it reaches the limit of the process."""
_REVISIONS_PER_LIMIT_CHECK = 10_000
_HEADROOM_MB = 128
"""The memory that stays free while prefixes are summed up. A dictionary that grows briefly needs it."""
_T = TypeVar("_T")


@dataclass(frozen=True)
class Limits:
    """The time and the memory that one invocation may use."""

    deadline: float
    """When the work must be finished, in monotonic seconds."""
    memory_mb: int
    """The memory size of the function."""
    keys: int = 0
    """The number of keys in the snapshot, or 0 if it is unknown. It determines how much memory is recommended."""

    def build_limit_exceeded_error(self, resource: str) -> Refused:
        """Build the error for a Lambda invocation that has run out of ``resource``, which is "time" or "memory".

        The error names the stack parameter to increase.
        """
        return Refused.from_problem(
            check_memory.build_resource_shortage_problem(resource, self.memory_mb, self.keys)
        )

    def check_deadline(self) -> None:
        """Raise Refused if the deadline has passed."""
        if time.monotonic() >= self.deadline:
            raise self.build_limit_exceeded_error("time")

    def check_not_out_of_memory(self, status: int | None, output: bytes) -> None:
        """Raise Refused if a subprocess's exit status or output shows that it ran out of memory.

        In a Lambda function, only the kernel's out-of-memory killer sends SIGKILL.
        """
        if status == -signal.SIGKILL or any(failure in output for failure in _ALLOCATION_FAILURES):
            raise self.build_limit_exceeded_error("memory")


def check_disk_space(folder: Path, size: int) -> None:
    """Raise Refused if ``folder`` has too little free space to restore a snapshot of ``size`` bytes."""
    max_size = (shutil.disk_usage(folder).free - RESERVE_BYTES) // SNAPSHOT_COPIES_ON_DISK
    if size > max_size:
        text = f"it has {size} bytes, and only {max_size} can be restored here"
        raise Refused.from_problem(
            Problem(
                "snapshot",
                text,
                f"Lambda has no larger disk, so run {_DISABLE_CHECK_COMMAND}",
                _DISABLE_CHECK_COMMAND,
            )
        )


def unpack_etcd_binaries(archive: bytes, folder: Path) -> None:
    """Unpack the binaries of an official etcd archive into ``folder``, or raise Refused if that fails."""
    try:
        unpack(archive, str(folder))  # type: ignore[no-untyped-call]
    except (OSError, ValueError, subprocess.SubprocessError) as error:
        raise Refused(f"etcd's archive cannot be unpacked: {error}", _SEE_DOCS_REMEDY) from error


class RestoredEtcd:
    """An HTTP client for the temporary etcd that runs on the snapshot.

    ``deadline`` is the time, in monotonic seconds, by which etcd must have responded.
    """

    def __init__(self, port: int, deadline: float) -> None:
        self._url = f"http://{_HOST}:{port}"
        self._deadline = deadline

    def call_api(self, path: str, **query: object) -> dict[str, Any]:
        """Call one path of etcd's HTTP API, and return the JSON response. Raises Refused with etcd's error message."""
        request = urllib.request.Request(  # noqa: S310 - http, on the loopback
            f"{self._url}{path}",
            json.dumps(query).encode() if query or path.startswith("/v3") else None,
        )
        remaining = max(1.0, self._deadline - time.monotonic())
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(request, timeout=remaining) as response:
                document: dict[str, Any] = json.load(response)
        except urllib.error.HTTPError as error:
            raise Refused(f"{path}: {_parse_error_message(error.read())}", _SEE_DOCS_REMEDY) from error
        except (OSError, HTTPException, ValueError) as error:
            raise Refused(f"{path}: {error}", _SEE_DOCS_REMEDY) from error
        return document

    def read_key_count_and_hash(self, revision: int) -> KeyspaceSummary:
        """Return the number of keys and the hash of the keyspace at ``revision``.

        The latest revision is used if ``revision`` is 0, or is higher than the latest one. The hash covers every
        key and value. The keys are only counted, because etcd would load their values into memory to list them.
        """
        status = self.call_api("/v3/maintenance/status")
        read_revision = min(revision, int(status["header"]["revision"])) or int(status["header"]["revision"])
        hash_response = self.call_api("/v3/maintenance/hashkv", revision=read_revision)
        every_key = b64encode(b"\0").decode()
        counted = self.call_api(
            "/v3/kv/range",
            key=every_key,
            range_end=every_key,
            revision=read_revision,
            count_only=True,
            serializable=True,
        )
        key_count = int(counted.get("count", 0))  # etcd's JSON omits a field that is 0.
        return KeyspaceSummary(
            read_revision,
            key_count,
            int(hash_response.get("hash", 0)),
            int(hash_response.get("compact_revision", 0)),
        )


def _parse_error_message(body: bytes) -> str:
    try:
        response = json.loads(body)
    except ValueError:
        response = None
    return (
        str(response.get("message", response))
        if isinstance(response, Mapping)
        else body.decode(errors="replace")
    )


@contextmanager
def run_etcd_on_snapshot(snapshot: Path, bin_dir: Path, limits: Limits) -> Iterator[RestoredEtcd]:
    """Restore the snapshot, and run a temporary etcd on it until the block ends. The snapshot file is deleted.

    Raises Refused with etcd's error message. If the ``limits`` are exceeded, the error names the parameter to increase.
    """
    data_dir, log = snapshot.with_suffix(".restored"), snapshot.with_suffix(".log")
    _restore_snapshot(
        [bin_dir / "etcdutl", "snapshot", "restore", snapshot, "--data-dir", data_dir], log, limits
    )
    snapshot.unlink()
    with (data_dir / "member/snap/db").open("r+b") as database:
        # The functions may normally log in with a certificate, but this etcd has no TLS.
        disable_authentication(database)
    port, peer_port = _find_free_ports()
    command = [str(bin_dir / "etcd"), f"--data-dir={data_dir}", "--unsafe-no-fsync", "--log-level=warn"]
    command += [
        f"--listen-client-urls=http://{_HOST}:{port}",
        f"--advertise-client-urls=http://{_HOST}:{port}",
    ]
    command += [f"--listen-peer-urls=http://{_HOST}:{peer_port}", f"--quota-backend-bytes={_QUOTA_BYTES}"]
    with log.open("wb") as output, _start_process_with_memory_limit(command, output, limits) as process:
        try:
            client = RestoredEtcd(port, limits.deadline)
            _wait_until_healthy(process, client, log, limits.deadline)
            yield client
        except Refused:
            limits.check_not_out_of_memory(process.poll(), log.read_bytes())
            limits.check_deadline()
            raise
        finally:
            process.kill()


def _start_process_with_memory_limit(
    command: Sequence[str | Path], output: BinaryIO, limits: Limits
) -> subprocess.Popen[bytes]:
    """Start etcd or etcdutl with a memory limit that is below the memory size of the Lambda function.

    Without the limit, Lambda would kill the whole function, and no reason would be reported. The data segment limit
    does not count the database, which etcd maps from its file.
    """
    limit = check_memory.compute_etcd_memory_limit(limits.memory_mb)
    return subprocess.Popen(
        ["/bin/sh", "-c", f'ulimit -d {limit // 1024}; exec "$@"', "sh", *command],
        env={"GOMEMLIMIT": str(int(limit * check_memory.HEAP_SHARE))},
        stdout=output,
        stderr=output,
    )


def _restore_snapshot(command: Sequence[str | Path], log: Path, limits: Limits) -> None:
    """Run the ``etcdutl snapshot restore`` command, and raise Refused if it fails or exceeds the limits."""
    with log.open("wb") as output, _start_process_with_memory_limit(command, output, limits) as etcdutl:
        try:
            status = etcdutl.wait(max(0.0, limits.deadline - time.monotonic()))
        except subprocess.TimeoutExpired as problem:
            etcdutl.kill()
            raise limits.build_limit_exceeded_error("time") from problem
    if status:
        limits.check_not_out_of_memory(status, log.read_bytes())
        raise Refused(
            f"etcd's own tool does not restore it: {_get_last_line(log.read_bytes())}", _SEE_DOCS_REMEDY
        )


def _wait_until_healthy(
    process: subprocess.Popen[bytes], client: RestoredEtcd, log: Path, deadline: float
) -> None:
    """Wait until the temporary etcd is healthy. Raises Refused if it exits, or if the deadline passes."""
    while True:
        try:
            # The snapshot may contain an alarm, which does not prevent reading it.
            if client.call_api("/health?exclude=NOSPACE&exclude=CORRUPT").get("health") == "true":
                return
        except Refused:
            if process.poll() is not None:
                raise Refused(
                    f"etcd does not start on it: {_get_last_line(log.read_bytes())}", _SEE_DOCS_REMEDY
                ) from None
        if time.monotonic() > deadline:
            raise Refused("there was not enough time for etcd to start on it", _SEE_DOCS_REMEDY)
        time.sleep(POLL_INTERVAL_SECONDS)


def _get_last_line(output: bytes) -> str:
    return (output.decode(errors="replace").strip().splitlines() or ["nothing"])[-1]


def _find_free_ports() -> list[int]:
    """Return two TCP ports that are currently free."""
    with socket.socket() as first, socket.socket() as second:
        for listener in (first, second):
            listener.bind((_HOST, 0))
        return [listener.getsockname()[1] for listener in (first, second)]


_SEE_DOCS_REMEDY = "see docs/incidents/failed-snapshot.md#snapshot-check-fails"
_DISABLE_CHECK_COMMAND = "etcd-resize deploy SnapshotCheck=off"

logger = logging.getLogger(__name__)


def verify_newest_snapshot_and_store_result(stack: Stack, budget: float, memory_mb: int) -> Attributes:
    """Test-restore the newest snapshot, and store the result for the health report.

    ``budget`` is the number of seconds that are left. Raises Refused if the snapshot is bad or could not be
    checked, or if an older snapshot has a higher revision.
    """
    services, settings = stack.services, stack.settings
    snapshot = services.snapshots.describe_newest_snapshot(settings.cluster)
    if snapshot is None:
        return {"Nothing": "there is no snapshot yet"}
    started_at, failure = services.clock.monotonic(), None
    result = SnapshotCheckResult(0.0, snapshot.uri, memory_mb=memory_mb)
    limits = Limits(started_at + budget, memory_mb, snapshot.contents.keys if snapshot.contents else 0)
    try:
        result = replace(result, keys=_test_restore_and_count_keys(stack, snapshot, limits))
        if older_snapshot := find_revision_regression(
            services.snapshots.list_snapshot_uris(settings.cluster)
        ):
            raise Refused(
                f"the cluster has lost data that {older_snapshot} still has",
                "move that snapshot to another bucket before it expires",
            )
    except EtcdResizeError as error:
        failure = error
        # The function has hit a limit, so it would fail in the same way again.
        if error.problem.kind == "snapshot":
            result = replace(result, command=error.problem.command)
    seconds = round(services.clock.monotonic() - started_at, 1)
    result = replace(result, finished_at=services.clock.time(), problem=str(failure or ""), seconds=seconds)
    services.state_store.write_snapshot_check_result(stack.prefix, result)
    logger.info("checked: %s", result)
    if failure:
        raise failure.with_context(snapshot.uri)
    return {"Checked": snapshot.uri, "Keys": str(result.keys), "Seconds": str(seconds)}


def _test_restore_and_count_keys(stack: Stack, stored: StoredSnapshot, limits: Limits) -> int:
    """Restore the snapshot into a temporary etcd, verify its contents, and return its number of keys.

    The contents are compared with the summary that was stored with the snapshot, if there is one. Raises Refused if
    the snapshot cannot be restored, or if the contents differ.
    """
    services, expected = stack.services, stored.contents
    settings = stack.fetch_settings_with_latest_etcd_releases(stored.version)
    release = releases.choose_release_for_snapshot(
        stored.version, settings.version, userdata.RENDERERS[settings.dialect].install_method
    )
    with tempfile.TemporaryDirectory(prefix="snapshot-") as folder:
        work_dir = Path(folder)
        check_disk_space(work_dir, stored.size)
        unpack_etcd_binaries(
            download_etcd_archive_preferring_mirror(services, settings.cluster, release, os.uname().machine),
            work_dir,
        )
        snapshot = work_dir / "snapshot.db"
        services.snapshots.download_snapshot(stored, str(snapshot))
        with run_etcd_on_snapshot(snapshot, work_dir, limits) as etcd:
            contents = etcd.read_key_count_and_hash(expected.revision if expected else 0)
    if expected and (problem := describe_snapshot_mismatch(expected, contents)):
        raise Refused(problem, _SEE_DOCS_REMEDY)
    return contents.keys


def report_key_prefix_usage(stack: Stack, limits: Limits) -> PrefixUsageReport:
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
                iterate_with_time_and_memory_checks(iter_revision_sizes(read), limits)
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


def handler(event: object, context: Any) -> dict[str, Any]:
    """Test-restore the newest snapshot, or report the size of its key prefixes for ``{"action": "prefixes"}``."""
    stack = Stack(create_services(), os.environ["STATE_PREFIX"])
    budget, memory_mb = get_time_budget(context), int(context.memory_limit_in_mb)
    if isinstance(event, Mapping) and event.get("action") == ReportPrefixUsage.wire_name:
        return ReportPrefixUsage.serialize_response(
            report_key_prefix_usage(stack, Limits(time.monotonic() + budget, memory_mb))
        )
    return CheckSnapshot.serialize_response(verify_newest_snapshot_and_store_result(stack, budget, memory_mb))
