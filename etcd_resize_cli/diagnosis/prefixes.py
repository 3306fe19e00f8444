"""Shows which prefixes fill the database. The function ``SnapshotCheck`` reads this in a snapshot."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import Any

from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack, invoke
from etcd_resize_cli.problem import Failed

MIB = 1024 * 1024
SHOWN = 20


def show(account: Account, stack: Stack, *, as_data: bool) -> None:
    """Print the largest prefixes, or all as data."""
    if "off" in (stack.parameters.get("SnapshotRate"), stack.parameters.get("SnapshotCheck")):
        raise Failed("this reads snapshots: set SnapshotRate and SnapshotCheck, one of which is off")
    answer = invoke(account, stack, "check", {"action": "prefixes"})
    if "Prefixes" not in answer:
        raise Failed("an earlier release has made this stack: run etcd-resize deploy first")
    print(
        *([json.dumps(answer, indent=2)] if as_data else table(answer["Prefixes"], answer["Snapshots"])),
        sep="\n",
    )


def table(prefixes: Sequence[Sequence[Any]], snapshots: Sequence[str]) -> Iterator[str]:
    """The lines of the largest ``prefixes``. ``snapshots``: when the newest was taken, and the one before."""
    rows = [("prefix", "keys", "revisions", "size", "growth")]
    rows += [
        (
            prefix or "(without /)",
            f"{keys:,}",
            f"{revisions:,}",
            f"{size / MIB:,.1f} MiB",
            f"{growth / MIB:+,.1f} MiB",
        )
        for prefix, keys, revisions, size, growth in prefixes[:SHOWN]
    ]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for prefix, *figures in rows:
        yield "  ".join([prefix.ljust(widths[0]), *map(str.rjust, figures, widths[1:])])
    if len(prefixes) > SHOWN:
        yield f"and {len(prefixes) - SHOWN} more, which --json shows"
    newest, *earlier = snapshots
    yield f"\nSnapshot of {newest}." + "".join(f" The growth is since {at}." for at in earlier)
