"""Kill a whole cluster and restore every key from its last snapshot: ``python -m playground.demo.restore``.

A real ``sam deploy`` creates a cluster of five members. The demo fills it, takes a snapshot as an operator would,
and kills all machines. A second stack starts from the snapshot and grows to five members. Finally, the demo
compares the keys of both clusters.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from rich.console import Console

from etcd_resize.model.probes.key_values import HEALTH_KEY
from playground.client import commands
from playground.client.account import PlaygroundError
from playground.client.local import Playground
from playground.demo.report import get_failure_reason
from playground.demo.runner import SETTLE_TIMEOUT_SECONDS, STACK_NAME
from playground.host import tools
from playground.load import client_bundle
from playground.load.bulk import BulkWriter, ContentSummary, compute_count_size_and_checksum, read_all_keys
from playground.load.connections import Connections, NoResponseError, call_with_failover
from playground.load.observer import Observer, find_running_client_urls, has_healthy_voters
from playground.load.writer import KeySequence, count_keys_per_member

RESTORED_STACK_NAME = "etcd-2"
"""The stack that starts from the snapshot of the first stack. Both clusters have the default cluster name."""
CLUSTER_SIZE = 5
LATE_KEY_COUNT = 1000
"""How many keys are written after the snapshot. The restored cluster must not have them."""
COUNT_TIMEOUT_SECONDS = 30.0
"""How long an endpoint may take to count keys."""

_T = TypeVar("_T")


@dataclass(frozen=True, kw_only=True)
class Options(commands.CommonOptions):
    """The command-line options of the restore demo."""

    result: Path = tools.ROOT / "build/restore-demo/result.json"
    keys: int = 1_000_000


class DemoCluster:
    """The cluster of one stack. Its connections are closed when the exit stack ``cleanup`` exits."""

    def __init__(self, playground: Playground, stack: str, cleanup: ExitStack) -> None:
        self._playground, self._stack, started_at = playground, stack, time.time()
        bundle = client_bundle.create_bundle_loader(playground, stack, STACK_NAME)
        records = playground.journal.read_records
        self.observer = Observer(
            lambda: find_running_client_urls(
                (record for record in records() if record["at"] >= started_at), tls=True
            ),
            bundle,
        )
        self.connections = Connections(bundle)
        cleanup.callback(self.connections.close)
        cleanup.callback(self.observer.stop)
        self.observer.start()

    def deploy_and_wait_until_healthy(self, size: int, **parameters: str) -> None:
        """Run ``sam deploy``, and wait for ``size`` healthy voters.

        Raise PlaygroundError if the deployment fails or the voters do not become healthy in time.
        """
        deployment = self._playground.deploy(self._stack, {"ClusterSize": str(size), **parameters})
        if not deployment.ok:
            raise PlaygroundError(get_failure_reason(deployment))
        if not has_healthy_voters(
            self.observer.poll_cluster_until(partial(has_healthy_voters, size=size), SETTLE_TIMEOUT_SECONDS),
            size,
        ):
            raise PlaygroundError(f"The stack {self._stack} does not have {size} healthy voters.")

    def write_keys(self, writer: BulkWriter, count: int) -> None:
        """Write ``count`` keys to the cluster."""
        writer.write_keys(self.connections, self.observer.get_write_endpoints(), range(count))

    def read_key_count_size_and_checksum(self) -> ContentSummary:
        """Read all keys and values from the cluster, and return their count, size and checksum.

        The health check's key is left out, because that key is overwritten every minute.
        """
        pairs = read_all_keys(
            self.connections, self.observer.get_write_endpoints(), exclude=[HEALTH_KEY.encode()]
        )
        return compute_count_size_and_checksum(pairs)

    def read_revision(self) -> int:
        """Return the cluster's current revision."""
        read = self.connections.read_revision
        return call_with_failover(
            self.observer.get_write_endpoints(), lambda url: read(url, COUNT_TIMEOUT_SECONDS)
        )


def run_restore_scenario(playground: Playground, count: int, console: Console) -> dict[str, Any]:
    """Write ``count`` keys, kill the cluster, restore it in a new stack, and return the measurements.

    Raise PlaygroundError or NoResponseError if a step fails.
    """
    seconds: dict[str, float] = {}

    def run_timed_step(title: str, work: Callable[[], _T]) -> _T:
        started_at = time.monotonic()
        result = work()
        seconds[title] = round(time.monotonic() - started_at, 1)
        console.print(f"{title}: {seconds[title]:.1f} s")
        return result

    def kill_all_machines() -> None:
        for machine in playground.list_machines():
            playground.kill(machine)

    keys, late_keys = KeySequence(name := uuid.uuid4().hex[:8]), KeySequence(f"{name}-late")
    with ExitStack() as cleanup:
        run_timed_step("build with sam build", playground.build)
        first = DemoCluster(playground, STACK_NAME, cleanup)
        run_timed_step(
            f"create a cluster of {CLUSTER_SIZE}", partial(first.deploy_and_wait_until_healthy, CLUSTER_SIZE)
        )
        run_timed_step(f"write {count:,} keys", partial(first.write_keys, BulkWriter(keys), count))
        before = run_timed_step("read them all", first.read_key_count_size_and_checksum)
        maintenance = partial(
            playground.invoke_function, STACK_NAME, "Watch/ClusterMaintenance", {"action": "snapshot"}
        )
        snapshot = str(run_timed_step("take a snapshot", maintenance)["Snapshot"])
        run_timed_step(
            f"write {LATE_KEY_COUNT:,} keys after the snapshot",
            partial(first.write_keys, BulkWriter(late_keys), LATE_KEY_COUNT),
        )
        revision = first.read_revision()
        run_timed_step("kill all machines", kill_all_machines)
        first.observer.stop()
        second = DemoCluster(playground, RESTORED_STACK_NAME, cleanup)
        run_timed_step(
            "create a stack from the snapshot",
            partial(second.deploy_and_wait_until_healthy, 1, RestoreFrom=snapshot),
        )
        run_timed_step(
            f"grow it to {CLUSTER_SIZE}", partial(second.deploy_and_wait_until_healthy, CLUSTER_SIZE)
        )
        after = run_timed_step("read them all again", second.read_key_count_size_and_checksum)
        key_counts = count_keys_per_member(
            second.connections, second.observer.get_write_endpoints(), keys, timeout=COUNT_TIMEOUT_SECONDS
        )
        return {
            "etcd": second.observer.latest.version,
            "keys": count,
            "seconds": seconds,
            "snapshot": snapshot,
            "before": asdict(before),
            "after": asdict(after),
            "revisions": [revision, second.read_revision()],
            "held": key_counts,
        }


def find_restore_problems(result: Mapping[str, Any]) -> Iterator[str]:
    """Yield a message for each problem of the restored cluster.

    The possible problems are data that differs from the original, a member with a wrong key count, and a revision
    that has not increased.
    """
    if result["before"] != result["after"]:
        yield f"The keys before and after differ: {result['before']} and {result['after']}."
    for url, count in result["held"].items():
        if count != result["keys"]:
            yield f"The member at {url} has {count:,} keys of {result['keys']:,}."
    before, after = result["revisions"]
    if after <= before:
        yield (
            f"The revision is {after} after the restore and was {before} before, so clients must restart their"
            " watches. Newer patch releases of etcd 3.5 increase the revision."
        )


def parse_arguments(arguments: Sequence[str] | None = None) -> Options:
    """Parse the command-line arguments."""
    default = Options()
    parser = commands.build_parser(
        "playground.demo.restore",
        "Fill a cluster, kill it, and start a new stack from its last snapshot.",
        success_condition="every key was restored",
        defaults=default,
    )
    parser.add_argument(
        "--keys", type=parse_key_count, default=default.keys, help="the number of keys to write"
    )
    return Options(**vars(parser.parse_args(arguments)))


def parse_key_count(text: str) -> int:
    """Parse a positive number of keys, such as 1000000 or 1,000,000."""
    number = text.replace(",", "").replace("_", "")
    if not number.isdecimal() or not int(number):
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of keys like 1,000,000")
    return int(number)


def run_demo(options: Options, console: Console) -> int:
    """Run the restore demo in a new playground, write the result file, and return the exit status."""
    try:
        with Playground(options.directory, port=options.port, etcd=options.etcd) as playground:
            result = run_restore_scenario(playground, options.keys, console)
    except NoResponseError as error:
        raise PlaygroundError(f"The cluster does not answer: {error}") from error
    problems = [*find_restore_problems(result)]
    options.result.parent.mkdir(parents=True, exist_ok=True)
    options.result.write_text(json.dumps({"problems": problems, **result}, indent=2) + "\n")
    for problem in problems:
        console.print(problem, style="red", markup=False)
    if not problems:
        console.print(f"All {result['keys']:,} keys of the snapshot are there.", style="bold green")
    console.print(f"Written: {options.result}")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(commands.run_with_error_handling(partial(run_demo, parse_arguments())))
