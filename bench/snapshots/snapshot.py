"""Measure what taking and listing snapshots costs the Lambda functions: ``make bench-snapshot``.

The proxy function streams a snapshot from a real etcd to a stub of S3, both over TLS. It takes turns with a script that
runs ``etcdctl snapshot save`` and uploads the file with curl. The CPU times exclude etcd and S3.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median

from bench.baseline import extract_baseline
from bench.figures.page import format_rows
from bench.figures.results import MEGABYTES_PER_VCPU
from bench.figures.sampling import compute_spread, format_spread, rotate_for_round
from bench.host import add_directory_option, create_working_folder, describe_host_hardware
from bench.snapshots.s3_stub import S3Stub, run_s3_stub
from etcd_resize.etcd.client import EtcdClient, create_client
from etcd_resize.etcd.client.maintenance import SNAPSHOT_TIMEOUT_SECONDS
from etcd_resize.etcd.proxy_operations import EtcdAccess, ProxyEvent, StoreSnapshot
from etcd_resize.model.formats.serialization import to_dict, to_json
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import CA_FILE, CERTIFICATE_FILE, KEY_FILE
from playground.host import tools
from playground.host.waiting import wait_until
from scripts.release import read_version
from tests.support.processes.etcd import EtcdProcess, try_read_view
from tests.support.processes.tls import Issuer

FUNCTION_METHOD, SCRIPT_METHOD = "proxy function", "etcdctl and curl"
FUNCTION_MEGABYTES = 512
MAX_LAMBDA_SECONDS = SNAPSHOT_TIMEOUT_SECONDS / 2
"""The goal for the largest database."""
VALUE_BYTES = 1_000_000
ETCD_VARIABLES = {
    "ETCD_QUOTA_BACKEND_BYTES": str(16 * 1024**3),
    "ETCD_UNSAFE_NO_FSYNC": "true",
    # By default, etcd would keep gigabytes of these large values in its log, which is in memory.
    "ETCD_SNAPSHOT_COUNT": "100",
    "ETCD_SNAPSHOT_CATCHUP_ENTRIES": "100",
}
TABLE_HEADER = ("work", "way", "time, s", "CPU time, s", "estimate for Lambda, s", "peak memory, MB")


@dataclass(frozen=True)
class Usage:
    """The resources that one run has used. The memory is None unless a Lambda function has run."""

    seconds: float
    cpu_seconds: float
    peak_megabytes: int | None

    @property
    def lambda_seconds(self) -> float:
        """Estimate how long the CPU time takes with the share of a vCPU that Lambda gives the function."""
        return self.cpu_seconds * MEGABYTES_PER_VCPU / FUNCTION_MEGABYTES


@dataclass(frozen=True)
class Testbed:
    """An etcd of one member, a stub of S3, and the folder with their certificates."""

    access: EtcdAccess
    etcd: EtcdClient
    s3: S3Stub
    folder: Path

    def fill_database(self, megabytes: int) -> None:
        """Write random values until the database has at least this size."""
        value = os.urandom(VALUE_BYTES)
        with closing(create_client(self.access.endpoints[0], self.access.credentials, timeout=60)) as client:
            while client.status().db_size < megabytes * 10**6:
                client.put(f"/bench/{time.time_ns()}", value)

    def take_snapshot_with_function(self, source: Path) -> str:
        """Invoke the proxy function of the version in the folder ``source``, and return its output."""
        request = StoreSnapshot("bench", "now", self.etcd.observe_cluster().voters[0], comparable=True)
        return self._run_function(
            source, event=to_json(ProxyEvent(request.wire_name, to_dict(request), self.access))
        )

    def take_snapshot_with_script(self) -> None:
        """Save a snapshot with etcdctl, and upload it with curl."""
        etcdctl = [
            str(tools.find_etcd("default").with_name("etcdctl")),
            f"--endpoints={self.access.endpoints[0]}",
        ]
        etcdctl += [f"--cacert={CA_FILE}", f"--cert={CERTIFICATE_FILE}", f"--key={KEY_FILE}"]
        curl = ["curl", "-fsS", "--noproxy", "*", "--cacert", CA_FILE, self.s3.url, "--upload-file"]
        for command in ([*etcdctl, "snapshot", "save"], curl):
            subprocess.run([*command, "snapshot.db"], cwd=self.folder, check=True, capture_output=True)
        (self.folder / "snapshot.db").unlink()

    def list_snapshots(self, count: int) -> str:
        """Search the newest of ``count`` snapshots as the health function does, and return the function's output."""
        self.s3.snapshot_count = count
        return self._run_function(tools.ROOT, "list")

    def _run_function(self, source: Path, *arguments: str, event: str = "") -> str:
        variables = {
            "PYTHONPATH": str(source / "functions"),
            "HOME": str(self.folder),
            "BUCKET": "bench_bucket",  # The underscore keeps boto3 from putting the bucket into the host name.
            "AWS_ENDPOINT_URL": self.s3.url,
            "AWS_CA_BUNDLE": str(self.folder / CA_FILE),
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": "bench",
            "AWS_SECRET_ACCESS_KEY": "bench",
            "AWS_EC2_METADATA_DISABLED": "true",
            "BOTO_DISABLE_CRT": "true",  # The functions' layers do not have awscrt, whose checksums are faster.
        }
        command = [sys.executable, "-P", str(Path(__file__).with_name("snapshot_function.py")), *arguments]
        return subprocess.check_output(command, env=variables, input=event, text=True)


@contextmanager
def run_testbed(folder: Path, address: str) -> Iterator[Testbed]:
    """Run etcd and the stub of S3 on this loopback address, with their files in ``folder``."""
    issuer, member = Issuer("bench", folder), Identity("bench", "etcd-1", address, tls=True)
    variables = issuer.prepare_member_environment(member, {member.name: member.peer_url}) | ETCD_VARIABLES
    access, tls_folder = (
        EtcdAccess((member.client_url,), issuer.issue_client_credentials(), None),
        folder / member.name,
    )
    with ExitStack() as cleanup:
        cleanup.callback(EtcdProcess(tools.find_etcd("default"), folder, variables).kill)
        etcd = cleanup.enter_context(closing(EtcdClient(access.endpoints, access.credentials)))
        s3 = cleanup.enter_context(run_s3_stub(address, tls_folder / CERTIFICATE_FILE, tls_folder / KEY_FILE))
        wait_until(lambda: bool((view := try_read_view(etcd)) and view.has_quorum), "etcd serves")
        yield Testbed(access, etcd, s3, tls_folder)


def measure_usage(run: Callable[[], str | None]) -> Usage:
    """Measure the processes that ``run`` starts and waits for. ``run`` may return their peak memory in KiB."""
    before = os.times()
    peak_kibibytes = run()
    after = os.times()
    cpu_seconds = after.children_user + after.children_system - before.children_user - before.children_system
    return Usage(
        after.elapsed - before.elapsed, cpu_seconds, int(peak_kibibytes) // 1024 if peak_kibibytes else None
    )


def measure_snapshots(
    testbed: Testbed, megabytes: int, sources: Mapping[str, Path], rounds: int
) -> dict[str, list[Usage]]:
    """Take snapshots with the script and with the function in each of ``sources``, and return the runs of each."""
    methods: dict[str, Callable[[], str | None]] = {
        name: partial(testbed.take_snapshot_with_function, source) for name, source in sources.items()
    }
    methods[SCRIPT_METHOD] = testbed.take_snapshot_with_script
    runs: dict[str, list[Usage]] = {name: [] for name in methods}
    for round_number in range(1, rounds + 1):
        for name, take_snapshot in rotate_for_round(methods.items(), round_number):
            testbed.s3.part_sizes.clear()
            usage = measure_usage(take_snapshot)
            if (size := sum(testbed.s3.part_sizes)) < megabytes * 10**6:
                raise RuntimeError(f"{name} has uploaded only {size} bytes")
            print(f"round {round_number}, {name}: {size / 10**6:.0f} MB in {usage.seconds:.1f} s", flush=True)
            runs[name].append(usage)
    return runs


def format_cells(runs: Sequence[Usage]) -> tuple[str, ...]:
    """Return the figures of one row of the table."""
    peak = max(run.peak_megabytes or 0 for run in runs)
    return (
        f"{median(run.seconds for run in runs):.1f}",
        format_spread(compute_spread(run.cpu_seconds for run in runs)),
        f"{median(run.lambda_seconds for run in runs):.0f}" if peak else "",
        str(peak or ""),
    )


def main(arguments: Sequence[str] | None = None) -> int:
    """Print a Markdown table. Return 0 if every snapshot reaches the goal for Lambda, and 1 otherwise."""
    options = _parse_options(arguments)
    folder = create_working_folder(options.directory)
    rows, function_runs = list[tuple[str, ...]](), list[Usage]()
    sources = {FUNCTION_METHOD: tools.ROOT} | {release: folder / release for release in options.releases}
    with ExitStack() as cleanup:
        cleanup.callback(shutil.rmtree, folder)
        for release in options.releases:
            extract_baseline(release, sources[release])
        testbed = cleanup.enter_context(run_testbed(folder, options.address))
        for megabytes in sorted(options.megabytes):
            print(f"filling the database to {megabytes} MB", flush=True)
            testbed.fill_database(megabytes)
            runs = measure_snapshots(testbed, megabytes, sources, options.rounds)
            rows += [(f"snapshot of {megabytes:,} MB", name, *format_cells(runs[name])) for name in runs]
            function_runs += runs[FUNCTION_METHOD]
        for count in options.listings:
            print(f"listing {count} snapshots", flush=True)
            listings = [measure_usage(partial(testbed.list_snapshots, count)) for _ in range(options.rounds)]
            rows.append((f"list of {count:,} snapshots", "health function", *format_cells(listings)))
    print(
        f"Measured with release {read_version()}, on {describe_host_hardware()}.",
        *format_rows(TABLE_HEADER, rows),
        sep="\n",
    )
    if any(
        run.lambda_seconds > MAX_LAMBDA_SECONDS or (run.peak_megabytes or 0) >= FUNCTION_MEGABYTES
        for run in function_runs
    ):
        print(
            f"Goal missed: a snapshot needs at most {MAX_LAMBDA_SECONDS:.0f} s and {FUNCTION_MEGABYTES} MB."
        )
        return 1
    return 0


def _parse_options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.snapshots.snapshot",
        description=__doc__,
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    parser.add_argument(
        "--megabytes", type=int, nargs="*", default=[1000, 8590], help="the sizes of the database"
    )
    parser.add_argument(
        "--listings", type=int, nargs="*", default=[10_000, 50_000], help="the numbers of snapshots"
    )
    parser.add_argument("--rounds", type=int, default=3, help="how often each figure is measured")
    parser.add_argument(
        "--releases", nargs="*", default=[], help="earlier releases to compare, such as 0.11.0"
    )
    parser.add_argument("--address", default="127.76.251.1", help="the loopback address of etcd and S3")
    add_directory_option(parser, tools.ROOT / "build/bench/snapshot")
    return parser.parse_args(arguments)


if __name__ == "__main__":
    sys.exit(main())
