"""``etcd-resize list``: a line for each cluster. It asks all regions and clusters side by side, and changes nothing."""

from __future__ import annotations

import json
import re
import sys
import time
from argparse import Namespace
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from dataclasses import asdict, dataclass
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize_cli import cells
from etcd_resize_cli.cloud import stacks
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.diagnosis import findings, situations
from etcd_resize_cli.problem import Failed, own_options

SORTING_SECONDS = 3.0
"""Clusters that answer within this time are printed together, sorted. Each later one is printed when it answers."""
THREADS = 64
RELEASE = re.compile(r"""SemanticVersion"?: ['"]?([\w.+-]+)""")
HEAD = ("stack", "region", "size", "health", "etcd", "release", "snapshot", "next")


@dataclass(frozen=True, order=True)
class Row:
    """A cluster. The names of the fields are those of ``--json``."""

    region: str
    stack: str
    status: str
    """Of the stack."""
    size: int
    health: str
    """The ``state`` of the health report, or ``unknown``."""
    etcd: tuple[str, ...]
    """The versions that the members run."""
    release: str
    snapshot_age: float | None
    """In seconds."""
    next: str

    @property
    def texts(self) -> tuple[str, ...]:
        """One for each of ``HEAD``."""
        age = "-" if self.snapshot_age is None else cells.age(self.snapshot_age)
        versions = ",".join(self.etcd) or "?"
        return (
            self.stack,
            self.region,
            str(self.size),
            self.health,
            versions,
            self.release or "?",
            age,
            self.next,
        )


def show(account: Account, arguments: Namespace) -> bool:
    """Print the clusters. Returns whether all are healthy, and all regions have answered."""
    regions = [account.region]
    if arguments.all_regions:
        regions = [region["RegionName"] for region in account.client("ec2").describe_regions()["Regions"]]
    rows: list[Row] = []
    unread: list[str] = []
    for batch in _batches(account, regions, arguments, unread):
        rows += batch
        if batch and not arguments.json:
            lines = cells.aligned([HEAD, *(row.texts for row in rows)])
            print(*(lines if rows == batch else lines[-len(batch) :]), sep="\n", flush=True)
    if arguments.json:
        print(json.dumps([*map(asdict, sorted(rows))], indent=2))
    elif not rows and not unread:
        print(f"There is no cluster in {'any region' if arguments.all_regions else account.region}.")
    for message in unread:
        print(message, file=sys.stderr)
    return not unread and all(row.health == "healthy" for row in rows)


def _batches(
    account: Account, regions: Sequence[str], arguments: Namespace, unread: list[str]
) -> Iterator[list[Row]]:
    """The rows as they arrive. Adds a message to ``unread`` for each of several regions that does not answer."""
    deadline, ready = time.monotonic() + SORTING_SECONDS, list[Row]()
    with ThreadPoolExecutor(THREADS) as pool:

        def ask(region: str) -> Iterable[Future[Row | None]]:
            there = account if region == account.region else account.in_region(region)
            try:
                candidates = [
                    stack
                    for stack in stacks.every(there)
                    if stack.parameters.get("ClusterSize", "").isdecimal()
                ]
            except (BotoCoreError, ClientError) as error:  # an organization can forbid regions
                if not arguments.all_regions:
                    raise
                unread.append(f"cannot list the stacks of {region}: {error}")
                return ()
            return [pool.submit(_row, there, stack, arguments) for stack in candidates]

        asked = {pool.submit(ask, region) for region in regions}
        looking: set[Future[Row | None]] = set()
        while asked or looking:
            left = deadline - time.monotonic()
            pending: set[Future[Any]] = {*asked, *looking}
            done, _ = wait(pending, left if left > 0 else None, FIRST_COMPLETED)
            ready += [row for future in looking & done if (row := future.result())]
            looking = looking - done | {cluster for region in asked & done for cluster in region.result()}
            asked -= done
            if time.monotonic() >= deadline or not (asked or looking):
                yield sorted(ready)
                ready = []


def _row(account: Account, stack: stacks.Stack, arguments: Namespace) -> Row | None:
    """None if the stack is no cluster, like one that nests a cluster."""
    region = account.region if arguments.all_regions else getattr(arguments, "region", "")
    options = own_options(Namespace(**{**vars(arguments), "stack": stack.name, "region": region}))
    release, health = "", dict[str, Any]()
    try:
        body = account.client("cloudformation").get_template(StackName=stack.id)["TemplateBody"]
        template = body if isinstance(body, str) else json.dumps(body)  # boto3 parses JSON
        if stacks.CLUSTER not in template:
            return None
        release = match[1] if (match := RELEASE.search(template)) else ""
        situation, _ = situations.of_stack(account, stack, brief=True)
        health = {**situation.report}
        command = findings.next_command(findings.findings(situation), options)
    except (BotoCoreError, ClientError, Failed):
        command = ""
    state = health.get("state", "unknown")
    if not command and state != "healthy":
        command = f"etcd-resize {options} status"  # it prints the reason
    versions = tuple(sorted({member["version"] for member in health.get("members", ()) if member["version"]}))
    size = int(stack.parameters["ClusterSize"])
    return Row(
        account.region,
        stack.name,
        stack.status,
        size,
        state,
        versions,
        release,
        health.get("snapshot_age"),
        command,
    )
