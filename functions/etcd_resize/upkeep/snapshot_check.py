"""The function ``SnapshotCheck``: it restores the newest snapshot every day, and compares its keys with the member's.

etcd's own tool restores it, and an etcd runs on the data for a moment, on the loopback interface of the function. On
demand, the function says what the keys under each prefix take in the newest snapshot.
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

from etcd_resize import member
from etcd_resize.errors import EtcdResizeError, Problem, Refused
from etcd_resize.etcd import bolt, releases
from etcd_resize.etcd.snapshot_file import disable_users, revisions
from etcd_resize.instance import userdata
from etcd_resize.instance.on_instance.install_etcd import unpack
from etcd_resize.model.records import Checked, Contents, Stored
from etcd_resize.planning import check_memory
from etcd_resize.planning.housekeeping import difference, fuller
from etcd_resize.planning.users import Usage, by_prefix, rows, to_compare
from etcd_resize.services import Answer, Services, budget_of, real_services
from etcd_resize.stack import Stack

COPIES, RESERVE_BYTES = 2, 400 * 10**6
"""During the restore there are two copies of the snapshot, etcd's programs and its log."""
MOST_PREFIXES = 1000
"""Lambda limits the size of an answer."""
LOOK_SECONDS = 0.1
_HOST = "127.0.0.1"
_QUOTA = str(16 * 1024**3)
"""More than any snapshot has."""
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

    def build_error(self, resource: str) -> Refused:
        """Build the error which says that ``resource`` did not suffice, and which parameter to raise."""
        return Refused.of(check_memory.describe_shortage(resource, self.memory_mb, self.keys))

    def check_deadline(self) -> None:
        """Raise Refused if the deadline has passed."""
        if time.monotonic() >= self.deadline:
            raise self.build_error("time")

    def check_exit(self, status: int | None, output: bytes) -> None:
        """Raise Refused if a program has exited because it ran out of memory.

        In a Lambda function, only the kernel's out-of-memory killer sends SIGKILL.
        """
        if status == -signal.SIGKILL or any(failure in output for failure in _ALLOCATION_FAILURES):
            raise self.build_error("memory")


def room(folder: Path, size: int) -> None:
    """Raise Refused if there is no room in ``folder`` to restore a snapshot of ``size`` bytes."""
    most = (shutil.disk_usage(folder).free - RESERVE_BYTES) // COPIES
    if size > most:
        text = f"it has {size} bytes, and only {most} can be restored here"
        raise Refused.of(
            Problem("snapshot", text, f"Lambda has no larger disk, so run {_TURN_OFF}", _TURN_OFF)
        )


def install(archive: bytes, folder: Path) -> None:
    """Put the programs of an official archive into ``folder``. Raises Refused."""
    try:
        unpack(archive, str(folder))  # type: ignore[no-untyped-call]
    except (OSError, ValueError, subprocess.SubprocessError) as problem:
        raise Refused(f"etcd's archive cannot be unpacked: {problem}", _SEE) from problem


class Restored:
    """The etcd that runs on the snapshot. ``deadline``: when it must have answered, in monotonic seconds."""

    def __init__(self, port: int, deadline: float) -> None:
        self._url = f"http://{_HOST}:{port}"
        self._deadline = deadline

    def ask(self, path: str, **query: object) -> dict[str, Any]:
        """One call. Raises Refused with what etcd says."""
        request = urllib.request.Request(  # noqa: S310 - http, on the loopback
            f"{self._url}{path}",
            json.dumps(query).encode() if query or path.startswith("/v3") else None,
        )
        remaining = max(1.0, self._deadline - time.monotonic())
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(request, timeout=remaining) as answer:
                document: dict[str, Any] = json.load(answer)
        except urllib.error.HTTPError as problem:
            raise Refused(f"{path}: {_message(problem.read())}", _SEE) from problem
        except (OSError, HTTPException, ValueError) as problem:
            raise Refused(f"{path}: {problem}", _SEE) from problem
        return document

    def contents(self, revision: int) -> Contents:
        """Return the contents at that revision, or at the last one if that is lower.

        The hash covers every key and value. The keys are only counted, because etcd would load their values into
        memory to list them.
        """
        status = self.ask("/v3/maintenance/status")
        at = min(revision, int(status["header"]["revision"])) or int(status["header"]["revision"])
        hashed = self.ask("/v3/maintenance/hashkv", revision=at)
        every_key = b64encode(b"\0").decode()
        counted = self.ask(
            "/v3/kv/range",
            key=every_key,
            range_end=every_key,
            revision=at,
            count_only=True,
            serializable=True,
        )
        keys = int(counted.get("count", 0))  # etcd's JSON omits a field that is 0
        return Contents(at, keys, int(hashed.get("hash", 0)), int(hashed.get("compact_revision", 0)))


def _message(body: bytes) -> str:
    try:
        answer = json.loads(body)
    except ValueError:
        answer = None
    return (
        str(answer.get("message", answer)) if isinstance(answer, Mapping) else body.decode(errors="replace")
    )


@contextmanager
def restored(snapshot: Path, programs: Path, limits: Limits) -> Iterator[Restored]:
    """Run an etcd on the snapshot until the end of the block. The file of the snapshot is deleted.

    Raises Refused with etcd's own words, or with the parameter to raise if the ``limits`` do not suffice.
    """
    data, log = snapshot.with_suffix(".restored"), snapshot.with_suffix(".log")
    _restore_snapshot(
        [programs / "etcdutl", "snapshot", "restore", snapshot, "--data-dir", data], log, limits
    )
    snapshot.unlink()
    with (data / "member/snap/db").open("r+b") as database:
        disable_users(database)  # the functions may log in with a certificate, and this etcd has no TLS
    port, peer = _free_ports()
    command = [str(programs / "etcd"), f"--data-dir={data}", "--unsafe-no-fsync", "--log-level=warn"]
    command += [
        f"--listen-client-urls=http://{_HOST}:{port}",
        f"--advertise-client-urls=http://{_HOST}:{port}",
    ]
    command += [f"--listen-peer-urls=http://{_HOST}:{peer}", f"--quota-backend-bytes={_QUOTA}"]
    with log.open("wb") as output, _start_limited(command, output, limits) as etcd:
        try:
            serving = Restored(port, limits.deadline)
            _wait(etcd, serving, log, limits.deadline)
            yield serving
        except Refused:
            limits.check_exit(etcd.poll(), log.read_bytes())
            limits.check_deadline()
            raise
        finally:
            etcd.kill()


def _start_limited(
    command: Sequence[str | Path], output: BinaryIO, limits: Limits
) -> subprocess.Popen[bytes]:
    """Start one of etcd's programs so that it fails before it exhausts the function's memory.

    Otherwise, Lambda would kill the whole function, and nobody would learn why. The limit of the data segment does not
    count the database, which etcd maps from its file.
    """
    limit = check_memory.compute_etcd_limit(limits.memory_mb)
    return subprocess.Popen(
        ["/bin/sh", "-c", f'ulimit -d {limit // 1024}; exec "$@"', "sh", *command],
        env={"GOMEMLIMIT": str(int(limit * check_memory.HEAP_SHARE))},
        stdout=output,
        stderr=output,
    )


def _restore_snapshot(command: Sequence[str | Path], log: Path, limits: Limits) -> None:
    """Run etcdutl within the limits. Raises Refused if it fails."""
    with log.open("wb") as output, _start_limited(command, output, limits) as etcdutl:
        try:
            status = etcdutl.wait(max(0.0, limits.deadline - time.monotonic()))
        except subprocess.TimeoutExpired as problem:
            etcdutl.kill()
            raise limits.build_error("time") from problem
    if status:
        limits.check_exit(status, log.read_bytes())
        raise Refused(f"etcd's own tool does not restore it: {_last(log.read_bytes())}", _SEE)


def _wait(etcd: subprocess.Popen[bytes], serving: Restored, log: Path, deadline: float) -> None:
    while True:
        try:
            # the snapshot may have an alarm in it, with which it can still be read
            if serving.ask("/health?exclude=NOSPACE&exclude=CORRUPT").get("health") == "true":
                return
        except Refused:
            if etcd.poll() is not None:
                raise Refused(f"etcd does not start on it: {_last(log.read_bytes())}", _SEE) from None
        if time.monotonic() > deadline:
            raise Refused("there was not enough time for etcd to start on it", _SEE)
        time.sleep(LOOK_SECONDS)


def _last(output: bytes) -> str:
    return (output.decode(errors="replace").strip().splitlines() or ["nothing"])[-1]


def _free_ports() -> list[int]:
    """Two ports that are free now."""
    with socket.socket() as first, socket.socket() as other:
        for listener in (first, other):
            listener.bind((_HOST, 0))
        return [listener.getsockname()[1] for listener in (first, other)]


_SEE = "see docs/operations.md#snapshot-check-fails"
_TURN_OFF = "etcd-resize deploy SnapshotCheck=off"

logger = logging.getLogger(__name__)


def check(stack: Stack, budget: float, memory_mb: int) -> Answer:
    """Check it, and write the result into the stored state, for the health report. ``budget``: seconds that are left.

    Raises Refused if the snapshot is not good, or could not be checked.
    """
    services, settings = stack.services, stack.settings
    stored = services.snapshots.last(settings.cluster)
    if stored is None:
        return {"Nothing": "there is no snapshot yet"}
    begin, failure = services.clock.monotonic(), None
    checked = Checked(0.0, stored.uri, memory_mb=memory_mb)
    limits = Limits(begin + budget, memory_mb, stored.contents.keys if stored.contents else 0)
    try:
        checked = replace(checked, keys=_keys(stack, stored, limits))
        if before := fuller(services.snapshots.all_uris(settings.cluster)):
            raise Refused(
                f"the cluster has lost data that {before} still has",
                "move that snapshot to another bucket before it expires",
            )
    except EtcdResizeError as error:
        failure = error
        if (
            error.problem.kind == "snapshot"
        ):  # The function has hit a limit, so it would fail in the same way again.
            checked = replace(checked, command=error.problem.command)
    seconds = round(services.clock.monotonic() - begin, 1)
    checked = replace(checked, at=services.clock.time(), problem=str(failure or ""), seconds=seconds)
    services.state_store.write_checked(stack.prefix, checked)
    logger.info("checked: %s", checked)
    if failure:
        raise failure.within(stored.uri)
    return {"Checked": stored.uri, "Keys": str(checked.keys), "Seconds": str(seconds)}


def _keys(stack: Stack, stored: Stored, limits: Limits) -> int:
    """How many keys it has. Raises Refused with what is wrong with it."""
    services, settings, written = stack.services, stack.with_newest(stored.version), stored.contents
    release = releases.reading(
        stored.version, settings.version, userdata.RENDERERS[settings.dialect].installs
    )
    with tempfile.TemporaryDirectory(prefix="snapshot-") as folder:
        prefix = Path(folder)
        room(prefix, stored.size)
        install(member.read_archive(services, settings.cluster, release, os.uname().machine), prefix)
        snapshot = prefix / "snapshot.db"
        services.snapshots.fetch(stored, str(snapshot))
        with restored(snapshot, prefix, limits) as etcd:
            contents = etcd.contents(written.revision if written else 0)
    if written and (problem := difference(written, contents)):
        raise Refused(problem, _SEE)
    return contents.keys


def usage(stack: Stack, limits: Limits) -> dict[str, Any]:
    """What the keys under each prefix take in the newest snapshot, and by how much that has grown."""
    snapshots = to_compare(stack.services.snapshots.all_uris(stack.cluster))
    if not snapshots:
        raise Refused("there is no snapshot yet", "run etcd-resize snapshot")
    now, *earlier = (_usage(stack.services, uri, limits) for _, uri in snapshots)
    return {
        "Snapshots": [f"{time:%Y-%m-%d %H:%M} UTC" for time, _ in snapshots],
        "Prefixes": rows(now, *earlier or [now])[:MOST_PREFIXES],
    }


def _usage(services: Services, uri: str, limits: Limits) -> dict[str, Usage]:
    with tempfile.TemporaryDirectory(prefix="snapshot-") as folder:
        path = Path(folder, "snapshot.db")
        services.snapshots.fetch(Stored(uri, 0), str(path))
        with path.open("rb") as file, bolt.mapped(file) as read:
            return by_prefix(enforce_limits(revisions(read), limits))


def enforce_limits(entries: Iterable[_T], limits: Limits) -> Iterator[_T]:
    """Yield the entries, and raise Refused before this process runs out of time or memory."""
    most = (limits.memory_mb - _HEADROOM_MB) * check_memory.MEGABYTE
    for number, entry in enumerate(entries):
        if number % _REVISIONS_PER_LIMIT_CHECK == 0:
            limits.check_deadline()
            if _measure_own_memory() > most:
                raise limits.build_error("memory")
        yield entry


def _measure_own_memory() -> int:
    """Return the bytes that this process has in memory, without mapped files, which the kernel can evict."""
    _, resident, file_backed, *_ = map(int, Path("/proc/self/statm").read_text(encoding="ascii").split())
    return (resident - file_backed) * os.sysconf("SC_PAGE_SIZE")


def handler(event: object, context: Any) -> dict[str, Any]:
    """Lambda's entry point: ``{"action": "prefixes"}``. Every other event asks for the check."""
    stack = Stack(real_services(), os.environ["STATE_PREFIX"])
    budget, memory_mb = budget_of(context), int(context.memory_limit_in_mb)
    if isinstance(event, Mapping) and event.get("action") == "prefixes":
        return usage(stack, Limits(time.monotonic() + budget, memory_mb))
    return check(stack, budget, memory_mb)
