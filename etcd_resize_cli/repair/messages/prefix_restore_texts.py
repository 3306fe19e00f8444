"""Build the texts that ``etcd-resize restore --prefix`` prints before and after it writes. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from etcd_resize.model.recovery.prefix_restore import (
    KeyCategory,
    KeyTally,
    PrefixRestorePlan,
    PrefixRestoreProgress,
)

TOO_LARGE_TEXT = "skipped: too large for a guarded write within etcd's MaxRequestBytes"
SKIPPED_CATEGORY_TEXTS: Mapping[KeyCategory, str] = {
    "rewritten": "skipped: written again after the deletion",
    "created": "skipped: created in this range, so there is no earlier value",
    "leased": "skipped: a key with a lease is a lock or a registration, which its owner writes again",
    "patroni": "skipped: Patroni's keys, because an old sync or failover key can promote the wrong PostgreSQL",
    "reserved": "skipped: the stack's own keys",
    "changed": "skipped: written by a client since the comparison began",
    "too-large": TOO_LARGE_TEXT,
}
NOT_ATOMIC_NOTICE = (
    "etcd keeps running, and no key is deleted. The restore is not atomic: clients can see some keys before the"
    " others. A key that a client has written since the comparison began keeps the client's value. A key that a"
    " client has deleted since then can count as missing, and is then written again."
)


def format_key_count(count: int) -> str:
    """Format a number of keys, such as "1 key" or "1,000 keys"."""
    return f"{count:,} {'key' if count == 1 else 'keys'}"


def describe_plan(plan: PrefixRestorePlan, *, overwrite: bool) -> Iterator[str]:
    """Yield the lines that say how many keys each category has, and what happens to them."""
    compared: Mapping[KeyCategory, str] = {
        "missing": "missing: will be written",
        "different": "different: will be overwritten"
        if overwrite
        else "different: kept, unless you add --overwrite",
        "equal": "equal",
        "cluster-only": "only in the cluster: kept",
    }
    for category, text in compared.items():
        tally = plan.get_tally(category)
        if tally.count or not plan.revisions:
            yield from _describe_tally(tally, text)

    for category, text in SKIPPED_CATEGORY_TEXTS.items():
        if (tally := plan.get_tally(category)).count:
            yield from _describe_tally(tally, text)

    if plan.write_count:
        yield NOT_ATOMIC_NOTICE
    if overwrite and plan.get_tally("different").count:
        yield (
            f"Values up to revision {plan.revision} are overwritten, including those that clients wrote while this"
            " command was starting."
        )
        yield "A snapshot of the cluster is taken before any key is overwritten."


def describe_outcome(progress: PrefixRestoreProgress) -> Iterator[str]:
    """Yield the lines that say how many keys were restored, and which planned keys were not."""
    yield f"Restored {format_key_count(progress.restored)}."
    if progress.changed.count:
        yield from _describe_tally(progress.changed, "skipped: written or deleted by a client meanwhile")
    if progress.too_large.count:
        yield from _describe_tally(progress.too_large, TOO_LARGE_TEXT)


def _describe_tally(tally: KeyTally, text: str) -> Iterator[str]:
    yield f"{tally.count:>9,}  {text}"
    indent = " " * 13
    yield from (indent + name for name in tally.names)
    if unnamed := tally.count - len(tally.names):
        yield f"{indent}and {unnamed:,} more"
