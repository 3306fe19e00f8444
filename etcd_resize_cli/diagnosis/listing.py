"""``etcd-resize list``: a line for each cluster. It asks all regions and clusters side by side, and changes nothing."""

from __future__ import annotations

import json
import re
import sys
import time
from argparse import Namespace
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from dataclasses import dataclass
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.model.serialization import to_dict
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
WITHOUT_CLUSTER = {
    **dict.fromkeys((*stacks.NEVER_CREATED, "ROLLBACK_IN_PROGRESS", "CREATE_FAILED"), "create-failed"),
    stacks.IN_REVIEW: "not-created",
    "CREATE_IN_PROGRESS": "creating",
    "DELETE_IN_PROGRESS": "deleting",
    "DELETE_FAILED": "delete-failed",
}
"""What the table shows as the health of a stack without a health report, by the stack's status."""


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
        health = WITHOUT_CLUSTER.get(self.status, self.health) if self.health == "unknown" else self.health
        return (
            self.stack,
            self.region,
            str(self.size),
            health,
            versions,
            self.release or "?",
            age,
            self.next,
        )


class Table:
    """Renders rows in batches. Printed columns cannot grow, so they leave room for the rows that are still to come."""

    def __init__(self, regions: Iterable[str]) -> None:
        self._longest_region = max(regions, key=len)
        self._widths: list[int] = []

    def render(self, rows: Sequence[Row], pending: Iterable[str]) -> list[str]:
        """Render a batch. ``pending`` names the stacks that may follow. A row that does not fit gets a new heading."""
        lines = [row.texts for row in rows]
        longest_name = max(pending, key=len, default="")
        spare = (longest_name, self._longest_region, "", "create-failed", "3.6.99", "", "119 minutes", "")
        widths = [max(map(len, column)) for column in zip(HEAD, spare, *lines, strict=True)][:-1]
        if not self._widths:
            self._widths, lines = widths, [HEAD, *lines]
        elif (wider := [*map(max, self._widths, widths)]) != self._widths:
            self._widths, lines = wider, [(), HEAD, *lines]
        return ["  ".join(map(str.ljust, line, [*self._widths, 0])).rstrip() for line in lines]


def show(account: Account, arguments: Namespace) -> bool:
    """Print the clusters. Returns whether all are healthy, and all regions have answered."""
    regions = [account.region]
    if arguments.all_regions:
        regions = [region["RegionName"] for region in account.client("ec2").describe_regions()["Regions"]]
    rows: list[Row] = []
    unread: list[str] = []
    names: list[str] = []
    table = Table(regions)
    for batch in _batches(account, regions, arguments, unread, names):
        rows += batch
        if batch and not arguments.json:
            print(*table.render(batch, names), sep="\n", flush=True)
    if arguments.json:
        print(json.dumps([*map(to_dict, sorted(rows))], indent=2))
    elif not rows and not unread:
        print(f"There is no cluster in {'any region' if arguments.all_regions else account.region}.")
    for message in unread:
        print(message, file=sys.stderr)
    return not unread and all(row.health == "healthy" for row in rows)


def _batches(
    account: Account, regions: Sequence[str], arguments: Namespace, unread: list[str], names: list[str]
) -> Iterator[list[Row]]:
    """Yield the rows as they arrive.

    Add a message to ``unread`` for each of several regions that does not answer, and add each stack to ``names`` as
    soon as it is found.
    """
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
            names.extend(stack.name for stack in candidates)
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
