"""Kills a whole cluster, and restores every key from its last snapshot: ``python -m playground.demo.restore``.

A real ``sam deploy`` creates a cluster of five. The demo fills it, takes a snapshot as an operator would, and kills all
machines. A second stack starts from the snapshot, and grows to five. Then the demo compares the keys of both clusters.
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

from etcd_resize.model.membership import HEALTH_KEY
from playground.client import commands
from playground.client.account import PlaygroundError
from playground.client.local import Playground
from playground.demo.report import reason_of
from playground.demo.run import SETTLE_SECONDS, STACK
from playground.host import tools
from playground.load import client_bundle
from playground.load.bulk import Contents, Load, contents, everything
from playground.load.connections import Connections, NoAnswerError, first_answer
from playground.load.observer import Observer, is_whole, running_urls
from playground.load.writer import Keys, held_by

RESTORED = "etcd-2"
"""The stack that starts from the snapshot of ``STACK``. Both clusters have the default name."""
SIZE = 5
LATE = 1000
"""How many keys are written after the snapshot. The restored cluster must not have them."""
ANSWER_SECONDS = 30.0
"""How long an endpoint may take to count keys."""

_T = TypeVar("_T")


@dataclass(frozen=True, kw_only=True)
class Options(commands.Options):
    """The options of the command line."""

    result: Path = tools.ROOT / "build/restore-demo/result.json"
    keys: int = 1_000_000


class Cluster:
    """The cluster of a stack. All its connections end with ``ending``."""

    def __init__(self, playground: Playground, stack: str, ending: ExitStack) -> None:
        self._playground, self._stack, begin = playground, stack, time.time()
        bundle = client_bundle.of_stack(playground, stack, STACK)
        records = playground.journal.records
        self.observer = Observer(
            lambda: running_urls((record for record in records() if record["at"] >= begin), tls=True), bundle
        )
        self.connections = Connections(bundle)
        ending.callback(self.connections.close)
        ending.callback(self.observer.stop)
        self.observer.start()

    def deploy(self, size: int, **parameters: str) -> None:
        """Run ``sam deploy``, and wait for ``size`` healthy voters. Raises PlaygroundError if they do not come."""
        deployment = self._playground.deploy(self._stack, {"ClusterSize": str(size), **parameters})
        if not deployment.ok:
            raise PlaygroundError(reason_of(deployment))
        if not is_whole(self.observer.wait(partial(is_whole, size=size), SETTLE_SECONDS), size):
            raise PlaygroundError(f"The stack {self._stack} does not have {size} healthy voters.")

    def write(self, load: Load, count: int) -> None:
        """Write that many keys."""
        load.write(self.connections, self.observer.endpoints(), range(count))

    def contents(self) -> Contents:
        """All keys and values, without the key that the health report overwrites every minute."""
        pairs = everything(self.connections, self.observer.endpoints(), but=[HEALTH_KEY.encode()])
        return contents(pairs)

    def revision(self) -> int:
        """The current revision."""
        read = self.connections.revision
        return first_answer(self.observer.endpoints(), lambda url: read(url, ANSWER_SECONDS))


def run(playground: Playground, count: int, console: Console) -> dict[str, Any]:
    """Restore ``count`` keys, and return what was measured. Raises PlaygroundError or NoAnswerError."""
    seconds: dict[str, float] = {}

    def step(title: str, work: Callable[[], _T]) -> _T:
        begin = time.monotonic()
        result = work()
        seconds[title] = round(time.monotonic() - begin, 1)
        console.print(f"{title}: {seconds[title]:.1f} s")
        return result

    def kill() -> None:
        for machine in playground.machines():
            playground.kill(machine)

    keys, late_keys = Keys(name := uuid.uuid4().hex[:8]), Keys(f"{name}-late")
    with ExitStack() as ending:
        step("build with sam build", playground.build)
        first = Cluster(playground, STACK, ending)
        step(f"create a cluster of {SIZE}", partial(first.deploy, SIZE))
        step(f"write {count:,} keys", partial(first.write, Load(keys), count))
        before = step("read them all", first.contents)
        maintenance = partial(playground.invoke, STACK, "Watch/ClusterMaintenance", {"action": "snapshot"})
        snapshot = str(step("take a snapshot", maintenance)["Snapshot"])
        step(f"write {LATE:,} keys after the snapshot", partial(first.write, Load(late_keys), LATE))
        revision = first.revision()
        step("kill all machines", kill)
        first.observer.stop()
        second = Cluster(playground, RESTORED, ending)
        step("create a stack from the snapshot", partial(second.deploy, 1, RestoreFrom=snapshot))
        step(f"grow it to {SIZE}", partial(second.deploy, SIZE))
        after = step("read them all again", second.contents)
        held = held_by(second.connections, second.observer.endpoints(), keys, timeout=ANSWER_SECONDS)
        return {
            "etcd": second.observer.latest.version,
            "keys": count,
            "seconds": seconds,
            "snapshot": snapshot,
            "before": asdict(before),
            "after": asdict(after),
            "revisions": [revision, second.revision()],
            "held": held,
        }


def differences(result: Mapping[str, Any]) -> Iterator[str]:
    """How the restored cluster differs from the first one, one sentence each."""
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


def parse(arguments: Sequence[str] | None = None) -> Options:
    """Read the command line."""
    default = Options()
    parser = commands.parser(
        "playground.demo.restore",
        "Fill a cluster, kill it, and start a new stack from its last snapshot.",
        succeeds="every key is there again",
        default=default,
    )
    parser.add_argument("--keys", type=parse_amount, default=default.keys, help="how many keys")
    return Options(**vars(parser.parse_args(arguments)))


def parse_amount(text: str) -> int:
    """A number of keys like 1000000 or 1,000,000."""
    number = text.replace(",", "").replace("_", "")
    if not number.isdecimal() or not int(number):
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of keys like 1,000,000")
    return int(number)


def conduct(options: Options, console: Console) -> int:
    """Run the demo on its own playground, and write the result. Returns the exit status."""
    try:
        with Playground(options.directory, port=options.port, etcd=options.etcd) as playground:
            result = run(playground, options.keys, console)
    except NoAnswerError as error:
        raise PlaygroundError(f"The cluster does not answer: {error}") from error
    problems = [*differences(result)]
    options.result.parent.mkdir(parents=True, exist_ok=True)
    options.result.write_text(json.dumps({"problems": problems, **result}, indent=2) + "\n")
    for problem in problems:
        console.print(problem, style="red", markup=False)
    if not problems:
        console.print(f"All {result['keys']:,} keys of the snapshot are there.", style="bold green")
    console.print(f"Written: {options.result}")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(commands.conducted(partial(conduct, parse())))
