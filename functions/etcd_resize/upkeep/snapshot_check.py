"""The function ``SnapshotCheck``: it restores the newest snapshot every day, and compares its keys with the member's.

etcd's own tool restores it, and an etcd runs on the data for a moment, on the loopback interface of the function. On
demand, the function says what the keys under each prefix take in the newest snapshot.
"""

from __future__ import annotations

import json
import logging
import os
import shutil
import socket
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from base64 import b64decode, b64encode
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from http.client import HTTPException
from pathlib import Path
from typing import Any

from etcd_resize import member
from etcd_resize.errors import EtcdResizeError, Refused
from etcd_resize.etcd import bolt, releases
from etcd_resize.etcd.snapshot_file import disable_users, revisions
from etcd_resize.instance import userdata
from etcd_resize.instance.on_instance.install_etcd import unpack
from etcd_resize.model.records import Checked, Contents, Stored
from etcd_resize.planning.housekeeping import difference, fuller
from etcd_resize.planning.users import Usage, by_prefix, rows, to_compare
from etcd_resize.services import Answer, Services, budget_of, real_services
from etcd_resize.stack import Stack

COPIES, RESERVE_BYTES = 2, 400 * 10**6
"""During the restore there are two copies of the snapshot, etcd's programs and its log."""
PAGE_KEYS = 10_000
MOST_PREFIXES = 1000
"""Lambda limits the size of an answer."""
LOOK_SECONDS = 0.1
_HOST = "127.0.0.1"
_QUOTA = str(16 * 1024**3)
"""More than any snapshot has."""


def room(folder: Path, size: int) -> None:
    """Raise Refused if there is no room in ``folder`` to restore a snapshot of ``size`` bytes."""
    most = (shutil.disk_usage(folder).free - RESERVE_BYTES) // COPIES
    if size > most:
        raise Refused(f"it has {size} bytes, and only {most} can be restored here", _SEE)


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
        """The contents at that revision, or at the last one if that is lower. It reads every key."""
        status = self.ask("/v3/maintenance/status")
        at = min(revision, int(status["header"]["revision"])) or int(status["header"]["revision"])
        hashed = self.ask("/v3/maintenance/hashkv", revision=at)
        keys = sum(1 for _ in self._keys(at))
        return Contents(at, keys, int(hashed.get("hash", 0)), int(hashed.get("compact_revision", 0)))

    def _keys(self, revision: int) -> Iterator[str]:
        """Every key. etcd also reads the values, but does not send them."""
        start = b"\0"
        while True:
            page = self.ask(
                "/v3/kv/range",
                key=b64encode(start).decode(),
                range_end=b64encode(b"\0").decode(),
                revision=revision,
                limit=PAGE_KEYS,
                keys_only=True,
                serializable=True,
            )
            keys = [entry["key"] for entry in page.get("kvs", ())]
            yield from keys
            if not page.get("more"):
                return
            start = b64decode(keys[-1]) + b"\0"


def _message(body: bytes) -> str:
    try:
        answer = json.loads(body)
    except ValueError:
        answer = None
    return (
        str(answer.get("message", answer)) if isinstance(answer, Mapping) else body.decode(errors="replace")
    )


@contextmanager
def restored(snapshot: Path, programs: Path, deadline: float) -> Iterator[Restored]:
    """An etcd that runs on the snapshot until the end of the block. The file of the snapshot is deleted.

    ``deadline``: when all must be over, in monotonic seconds. Raises Refused with etcd's own words.
    """
    data, log = snapshot.with_suffix(".restored"), snapshot.with_suffix(".log")
    _run([programs / "etcdutl", "snapshot", "restore", snapshot, "--data-dir", data], deadline)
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
    with log.open("wb") as output, subprocess.Popen(command, env={}, stdout=output, stderr=output) as etcd:
        try:
            serving = Restored(port, deadline)
            _wait(etcd, serving, log, deadline)
            yield serving
        finally:
            etcd.kill()


def _run(command: list[str | Path], deadline: float) -> None:
    try:
        subprocess.run(
            command, env={}, check=True, capture_output=True, timeout=max(1.0, deadline - time.monotonic())
        )
    except subprocess.CalledProcessError as problem:
        raise Refused(f"etcd's own tool does not restore it: {_last(problem.stderr)}", _SEE) from problem
    except subprocess.TimeoutExpired as problem:
        raise Refused("there was not enough time to restore it", _SEE) from problem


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

logger = logging.getLogger(__name__)


def check(stack: Stack, budget: float) -> Answer:
    """Check it, and write the result into the stored state, for the health report. ``budget``: seconds that are left.

    Raises Refused if the snapshot is not good, or could not be checked.
    """
    services, settings = stack.services, stack.settings
    stored = services.snapshots.last(settings.cluster)
    if stored is None:
        return {"Nothing": "there is no snapshot yet"}
    begin, failure = services.clock.monotonic(), None
    checked = Checked(0.0, stored.uri)
    try:
        checked = replace(checked, keys=_keys(stack, stored, begin + budget))
        if before := fuller(services.snapshots.all_uris(settings.cluster)):
            raise Refused(
                f"the cluster has lost data that {before} still has",
                "move that snapshot to another bucket before it expires",
            )
    except EtcdResizeError as error:
        failure = error
    seconds = round(services.clock.monotonic() - begin, 1)
    checked = replace(checked, at=services.clock.time(), problem=str(failure or ""), seconds=seconds)
    services.state_store.write_checked(stack.prefix, checked)
    logger.info("checked: %s", checked)
    if failure:
        raise failure.within(stored.uri)
    return {"Checked": stored.uri, "Keys": str(checked.keys), "Seconds": str(seconds)}


def _keys(stack: Stack, stored: Stored, deadline: float) -> int:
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
        with restored(snapshot, prefix, deadline) as etcd:
            contents = etcd.contents(written.revision if written else 0)
    if written and (problem := difference(written, contents)):
        raise Refused(problem, _SEE)
    return contents.keys


def usage(stack: Stack) -> dict[str, Any]:
    """What the keys under each prefix take in the newest snapshot, and by how much that has grown."""
    snapshots = to_compare(stack.services.snapshots.all_uris(stack.cluster))
    if not snapshots:
        raise Refused("there is no snapshot yet", "run etcd-resize snapshot")
    now, *earlier = (_usage(stack.services, uri) for _, uri in snapshots)
    return {
        "Snapshots": [f"{time:%Y-%m-%d %H:%M} UTC" for time, _ in snapshots],
        "Prefixes": rows(now, *earlier or [now])[:MOST_PREFIXES],
    }


def _usage(services: Services, uri: str) -> dict[str, Usage]:
    with tempfile.TemporaryDirectory(prefix="snapshot-") as folder:
        path = Path(folder, "snapshot.db")
        services.snapshots.fetch(Stored(uri, 0), str(path))
        with path.open("rb") as file, bolt.mapped(file) as read:
            return by_prefix(revisions(read))


def handler(event: object, context: Any) -> dict[str, Any]:
    """Lambda's entry point: ``{"action": "prefixes"}``. Every other event asks for the check."""
    stack = Stack(real_services(), os.environ["STATE_PREFIX"])
    if isinstance(event, Mapping) and event.get("action") == "prefixes":
        return usage(stack)
    return check(stack, budget_of(context))
