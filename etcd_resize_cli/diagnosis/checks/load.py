"""Check for trouble that the load of the clients causes.

``planning.health.slowness`` finds the members that lack CPU time.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from etcd_resize.errors import ProblemKind
from etcd_resize.model.etcd_options import DEFAULT_RETENTION
from etcd_resize.planning.health.evidence import MIB, OPEN_FILES_REMEDY
from etcd_resize.planning.health.load import (
    describe_largest_load,
    is_filled_by_history,
    may_have_filled_memory,
)
from etcd_resize_cli.diagnosis import sizing
from etcd_resize_cli.diagnosis.actions import COMPACT, SNAPSHOT, Replace, Restart, Subcommand, format_actions
from etcd_resize_cli.diagnosis.findings import Finding, Severity
from etcd_resize_cli.diagnosis.situation import Situation

SHORT_RETENTION = "AutoCompactionRetention=5m"
"""The period of history that Kubernetes keeps, too."""
UNMEASURED_HISTORY_REMEDY = (
    "if clients overwrite the same keys often, discard the old values instead of replacing the members"
    " (docs/incidents/database-full.md)"
)


def attribute_to_history(finding: Finding, situation: Situation) -> Finding | None:
    """Return the finding about a large database with the advice to compact, or None unless history fills it.

    A larger quota would fill up again, because the history grows with the writes and not with the data.
    """
    live = situation.report.live_data
    in_use = max(member.db_in_use for member in situation.report.members)
    if live is None or not is_filled_by_history(live, in_use):
        return None

    text = (
        f"{finding.text}. Most of it {'is' if live.is_complete else 'seems to be'} history of old revisions,"
        f" because the current keys need about {live.estimated_bytes / MIB:,.1f} of its {in_use / MIB:,.0f} MiB"
    )
    if not live.is_complete:
        text += f" (estimated from {live.measured_keys:,} of {live.keys:,} keys)"

    remedy = (
        "a compaction discards the history, but the same writes will fill the database again."
        f" {_suggest_fewer_writes(situation)}, or {_suggest_shorter_retention(situation)}"
    )
    return replace(finding, text=text, remedy=remedy, actions=(COMPACT,))


def _suggest_fewer_writes(situation: Situation) -> str:
    """Return the advice to reduce the writes, with the commands that find them if the stack can run those.

    The figures come from the newest snapshot, and a scheduled one can be older than the writes.
    """
    if not situation.parameters.can_measure_prefixes:
        return "Reduce them"
    command = format_actions([SNAPSHOT, Subcommand(("status", "--by-prefix"))], situation.options)
    return f"First find their prefix with {command}. Then reduce them"


def _suggest_shorter_retention(situation: Situation) -> str:
    """Return a clause about how to keep less history. It has a command only if that surely shortens the history."""
    retention = situation.parameters.auto_compaction_retention or DEFAULT_RETENTION
    if situation.parameters.auto_compaction_mode == "periodic" and (retention == "0" or "h" in retention):
        command = format_actions([Replace(parameters=(SHORT_RETENTION,))], situation.options)
        return f"keep less history after the compaction with {command}"
    return "replace all members with a shorter AutoCompactionRetention or a larger QuotaBackendBytes"


def check_memory_kills(situation: Situation) -> Iterator[Finding]:
    """Report the members that are short of memory or were killed for that reason, and advise larger instances.

    All members are replaced, because they hold the same data, and the clients of one move on to the next.
    """
    remedy = (
        "give the members an InstanceType with more memory. Also look for clients that read many keys in one request,"
        " because etcd builds each response in memory, and for clients that leak watches or connections"
    )
    if finding := _merge_warnings(situation, "out-of-memory", remedy):
        larger_type = sizing.suggest_larger_instance_type(situation.parameters)
        actions = (Replace(parameters=larger_type),) if larger_type else ()
        yield defer_replacement_if_clients_leak(replace(finding, actions=actions), situation)


def defer_replacement_if_clients_leak(finding: Finding, situation: Situation) -> Finding:
    """Return a finding about a lack of memory without its actions if the clients' load may fill new instances, too.

    The load of every member counts, because the clients of a killed member move on to the others.
    """
    command = format_actions(finding.actions, situation.options)
    add_memory = f"run {command}" if command else "choose an InstanceType with more memory"
    if situation.report.select_problems("overload"):
        remedy = (
            f"first remove the clients' excessive load. If that load is intended and steady, {add_memory}"
        )
        return replace(finding, remedy=remedy, actions=())

    suspects = [
        f"{member.name} has {describe_largest_load(load)}"
        for member in situation.assessment.members
        if (load := member.figures.client_load) and may_have_filled_memory(load)
    ]
    if not suspects:
        return finding

    remedy = (
        f"{', '.join(suspects)}. If that number keeps growing, a client leaks them, and would fill a larger instance,"
        f" too (docs/incidents/overloaded-member.md). Otherwise, {add_memory}"
    )
    return replace(finding, remedy=remedy, actions=())


def check_open_files(situation: Situation) -> Iterator[Finding]:
    """Report the members that still serve the connections they have, but will soon accept no new ones."""
    if finding := _merge_warnings(situation, "open-files", OPEN_FILES_REMEDY):
        yield replace(finding, actions=(Restart(finding.members),) if finding.members else ())


def _merge_warnings(situation: Situation, kind: ProblemKind, remedy: str) -> Finding | None:
    """Merge the report's warnings of one kind into a single finding, or return None if there are none."""
    text = ". ".join(sorted(warning.text for warning in situation.report.select_problems(kind)))
    member_ids = situation.report.list_affected_members(kind)
    names = tuple(member.name for member in situation.assessment.members if member.id in member_ids)
    return Finding(kind, text, remedy, severity=Severity.WARNING, members=names) if text else None
