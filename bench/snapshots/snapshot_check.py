"""Measure which snapshots the daily check can verify with a new stack's memory: ``make bench-snapshot-check``.

A real etcd is filled step by step, and each snapshot is checked by the function's own code. The check runs in a control
group with the function's memory, which also bounds the page cache. The time on Lambda is derived from the CPU time, so
it does not depend on the machine's load, but it leaves out waiting for the disk. On a busy machine, a check can reach
the timeout although it would not on Lambda. The download from S3 is replaced by a copy of the file. This needs root.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from base64 import b64encode
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

from bench.figures.results import MEGABYTES_PER_VCPU
from etcd_resize.errors import Refused
from etcd_resize.handlers import snapshot_check
from etcd_resize.planning.maintenance.check_memory import MEGABYTE, NEW_STACK_MB
from playground.host import tools

TIMEOUT_SECONDS = 900
SAMPLE_SECONDS = 0.05
TRANSACTION_KEYS, TRANSACTION_BYTES = 1000, 1_000_000
SERIES = {
    100: (1_000_000, 2_000_000, 3_000_000),
    3_000: (60_000, 125_000, 250_000, 500_000),
    1_000_000: (2_000, 4_400),
}
"""The numbers of keys at which a snapshot is checked, by the size of each value in bytes. A key has 40 bytes."""


@contextmanager
def run_etcd(program: Path, folder: Path) -> Iterator[str]:
    """Run an empty etcd on the loopback interface, and yield its client URL."""
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        url, peer_url = (f"http://127.0.0.1:{listener.getsockname()[1]}" for listener in (first, second))
    options = [
        f"--listen-client-urls={url}",
        f"--advertise-client-urls={url}",
        f"--listen-peer-urls={peer_url}",
    ]
    options += [f"--data-dir={folder}/source", "--unsafe-no-fsync", f"--quota-backend-bytes={8 * 2**30}"]
    options += [f"--max-txn-ops={TRANSACTION_KEYS}", "--snapshot-count=100", "--log-level=fatal"]
    with subprocess.Popen([program, *options]) as etcd:
        try:
            health = [
                str(program.with_name("etcdctl")),
                f"--endpoints={url}",
                "--command-timeout=60s",
                "get",
                "key",
            ]
            subprocess.run(health, check=True, capture_output=True)
            yield url
        finally:
            etcd.kill()


def write_keys(url: str, numbers: range, value_bytes: int) -> None:
    """Write a key with a value of this size for each number."""
    value = b64encode(os.urandom(value_bytes)).decode()
    step = min(TRANSACTION_KEYS, TRANSACTION_BYTES // value_bytes)
    with closing(HTTPConnection(url.removeprefix("http://"))) as connection:
        for start in range(0, len(numbers), step):
            keys = (b64encode(b"/bench/%033d" % number).decode() for number in numbers[start : start + step])
            puts = [{"request_put": {"key": key, "value": value}} for key in keys]
            connection.request("POST", "/v3/kv/txn", json.dumps({"success": puts}))
            response = connection.getresponse()
            body = response.read()
            if response.status != HTTPStatus.OK:
                raise RuntimeError(f"etcd refused a write: {body!r}")


def sum_anonymous_memory(processes: Path) -> int:
    """Return the total anonymous memory, in bytes, of the processes that a ``cgroup.procs`` file lists."""
    pages = 0
    for process in processes.read_text(encoding="ascii").split():
        with suppress(OSError):  # the process has just exited
            statm = Path("/proc", process, "statm").read_text(encoding="ascii").split()
            pages += int(statm[1]) - int(statm[2])
    return pages * os.sysconf("SC_PAGE_SIZE")


def measure_snapshot_check(snapshot: Path, version: str, memory_mb: int) -> tuple[int, float, str]:
    """Verify an etcd snapshot in a subprocess whose memory is limited to ``memory_mb``.

    Return the peak memory in bytes, the CPU time in seconds, and the result message of the verification.
    """
    from tests.support.machines.memory_limit import create_memory_cgroup  # noqa: PLC0415 - the measured process must not load pytest

    command = [sys.executable, "-m", "bench.snapshots.snapshot_check", f"--check={snapshot}"]
    command += [f"--etcd={version}", f"--memory={memory_mb}"]
    peak, before = 0, os.times()
    with create_memory_cgroup(memory_mb) as processes:
        joining = ["/bin/sh", "-c", 'echo $$ > "$0" && exec "$@"', str(processes)]
        with subprocess.Popen([*joining, *command], stdout=subprocess.PIPE, text=True) as check:
            while check.poll() is None:
                peak = max(peak, sum_anonymous_memory(processes))
                time.sleep(SAMPLE_SECONDS)
            result = check.communicate()[0].strip() or f"exit status {check.returncode}"
    after = os.times()
    seconds = after.children_user + after.children_system - before.children_user - before.children_system
    return peak, seconds, result


def check_snapshot(snapshot: Path, program: Path, memory_mb: int) -> str:
    """Verify a copy of an etcd snapshot with the code of the snapshot check Lambda function.

    Return a message with the number of keys, or with the reason why the check has failed.
    """
    limits = snapshot_check.Limits(time.monotonic() + TIMEOUT_SECONDS, memory_mb)
    with tempfile.TemporaryDirectory(prefix="bench-") as folder:
        copy = Path(shutil.copy(snapshot, folder))
        try:
            keys = snapshot_check.verify_snapshot(copy, None, lambda: program.with_name("etcdutl"), limits)
        except Refused as refusal:
            return str(refusal)
    return f"checked {keys:,} keys"


def measure_growing_snapshots(version: str, memory_mb: int, value_bytes: int, counts: Sequence[int]) -> None:
    """Fill an etcd to each of the key ``counts`` in turn, and measure the verification of a snapshot at each count.

    Print a Markdown table row for each measurement. Stop after the first snapshot whose verification fails.
    """
    program = tools.find_etcd(version)
    with tempfile.TemporaryDirectory(prefix="bench-") as folder, run_etcd(program, Path(folder)) as url:
        snapshot = Path(folder, "snapshot.db")
        for written, count in zip((0, *counts), counts, strict=False):
            write_keys(url, range(written, count), value_bytes)
            save = [
                str(program.with_name("etcdctl")),
                f"--endpoints={url}",
                "snapshot",
                "save",
                str(snapshot),
            ]
            subprocess.run(save, check=True, capture_output=True)
            peak, seconds, result = measure_snapshot_check(snapshot, version, memory_mb)
            print(
                f"| {count:,} | {value_bytes:,} | {snapshot.stat().st_size / 1e9:.2f} | {peak / MEGABYTE:.0f}"
                f" | {seconds:.0f} | {seconds * max(1, MEGABYTES_PER_VCPU / memory_mb):.0f} | {result} |",
                flush=True,
            )
            if not result.startswith("checked"):
                return


def main() -> None:
    """Measure the memory and CPU time that verifying snapshots of various sizes takes, and print a Markdown table.

    With ``--check``, verify a single snapshot and print the result instead.
    """
    parser = argparse.ArgumentParser(prog="python -m bench.snapshots.snapshot_check", description=__doc__)
    parser.add_argument(
        "--etcd", default=tools.DEFAULT_ETCD_VERSION, help="the version of etcd (default: %(default)s)"
    )
    parser.add_argument("--memory", type=int, default=NEW_STACK_MB, help="in MB (default: %(default)s)")
    parser.add_argument("--value-bytes", type=int, choices=SERIES, help="measure only values of this size")
    parser.add_argument(
        "--keys", type=int, nargs="+", help="measure these numbers of keys, in ascending order"
    )
    parser.add_argument("--check", type=Path, help="only check this snapshot, without a control group")
    options = parser.parse_args()
    if options.check:
        print(check_snapshot(options.check, tools.find_etcd(options.etcd), options.memory))
        return
    if os.geteuid():
        parser.error("limiting the memory of a process needs root")
    print("| keys | bytes per value | snapshot, GB | peak memory, MB | CPU time, s | on Lambda, s | result |")
    print("| --- " * 7 + "|", flush=True)
    for value_bytes in [options.value_bytes] if options.value_bytes else SERIES:
        measure_growing_snapshots(
            options.etcd, options.memory, value_bytes, options.keys or SERIES[value_bytes]
        )


if __name__ == "__main__":
    main()
