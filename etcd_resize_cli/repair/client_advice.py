"""Build the texts that say what etcd's clients need before and after a restore or repair.

docs/incidents/after-recovery.md gives the same advice. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_resize.model.recovery_preview import LeaseSummary

MAX_NAMES_SHOWN = 20
"""The maximum number of prefixes or users that a text lists. Patroni's scopes are always listed in full."""
PATRONI_PAGE = "docs/incidents/patroni-recovery.md"
SAFE_ORDER_PAGE = "docs/incidents/patroni-recovery.md#the-safe-order"
INTERRUPTED_RECOVERY_NOTICE = (
    "If the interrupted command has replaced the data, restart every client that logs in with a password, except"
    f" Patroni. Do not restart or resume Patroni before you have read etcd-resize help {PATRONI_PAGE}"
)
_COMPARE_NODES_STEP = """\
Run pg_controldata on every node, and choose one node. The first difference decides:
       a. the highest timeline, which is the greater of "Latest checkpoint's TimeLineID" and \
"Min recovery ending loc's timeline"
       b. a primary, whose "Database cluster state" is neither "shut down in recovery" nor "in archive recovery"
       c. the highest "Minimum recovery ending location"
       d. the highest "Latest checkpoint location"
     Do not continue if a node cannot be read, if the highest timeline has two primaries, or if another node has a \
later "Time of latest checkpoint" than the chosen one. First find out which node accepted the last writes: see \
docs/incidents/patroni-recovery.md#missing-or-conflicting-evidence"""
_START_OTHER_NODES_STEP = (
    "Only when patronictl list shows the chosen node as Leader, start Patroni on the other nodes."
)
_CITUS_PREFIX_PARTS = 3
"""The prefix of a Citus group consists of at least a namespace, a scope and the group's number."""


def describe_client_steps(summary: LeaseSummary | None, *, had_users: bool = False) -> Iterator[str]:
    """Yield the lines about logins and about Patroni that the user must read before confirming a recovery.

    ``summary`` is None if the data was not read. ``had_users`` says whether authentication is known to be enabled in
    the cluster as it is now.
    """
    yield from _describe_logins(summary, had_users=had_users)
    if summary and summary.paused_prefixes:
        yield (
            f"The Patroni clusters {format_names(summary.paused_prefixes)} will be paused, so that no outdated"
            " PostgreSQL takes over. A primary that becomes read-only while etcd is down stays so until you resume"
            " its cluster."
        )
        yield (
            "Before you confirm, run pg_ctl stop on each node where PostgreSQL runs without Patroni. It may be a former"
            " primary, which would take over when its Patroni starts."
        )
        yield "When etcd is back, follow these steps for each cluster:"
        yield from _describe_resume_steps(summary)
    if unpaused := _find_unpaused_prefixes(summary):
        yield f"The Patroni clusters {format_names(unpaused)} will not be paused."
        yield "An outdated PostgreSQL can become their primary. To lose no row, this order is required:"
        yield from _describe_safe_order(
            "Before you go on, stop Patroni and PostgreSQL on every node.", unpaused
        )
    yield from _describe_unknown_patroni_clusters(summary)


def describe_remaining_client_steps(
    summary: LeaseSummary | None, *, had_users: bool = False
) -> Iterator[str]:
    """Yield the lines that say what the user must still do for the clients, once etcd works again.

    The arguments are those of ``describe_client_steps``.
    """
    yield from _describe_logins(summary, had_users=had_users)
    if summary and summary.paused_prefixes:
        yield (
            f"The Patroni clusters {format_names(summary.paused_prefixes)} are paused, and may be read-only."
            " Follow these steps for each cluster now:"
        )
        yield from _describe_resume_steps(summary)
    if unpaused := _find_unpaused_prefixes(summary):
        yield f"The Patroni clusters {format_names(unpaused)} are not paused. Finish the required order:"
        yield from _describe_safe_order(
            "Stop Patroni and PostgreSQL on every node where they still run.", unpaused
        )
    yield from _describe_unknown_patroni_clusters(summary)


def format_names(names: Sequence[str]) -> str:
    """Join the first names with commas, and say how many more there are."""
    remaining = len(names) - MAX_NAMES_SHOWN
    return ", ".join(names[:MAX_NAMES_SHOWN]) + (f" and {remaining:,} more" if remaining > 0 else "")


def _find_unpaused_prefixes(summary: LeaseSummary | None) -> list[str]:
    return sorted({*summary.patroni_prefixes} - {*summary.paused_prefixes}) if summary else []


def _describe_resume_steps(summary: LeaseSummary) -> Iterator[str]:
    """Yield the procedure that makes the last primary of a paused cluster its leader again.

    While Patroni is paused, any running primary takes the free lock. Afterwards, the leader race ignores timelines
    by default. The chosen node is therefore certain to win only if no other node runs.
    """
    yield from _number_steps(
        "If patronictl list shows a Leader, and pg_stat_replication on it shows every other node as streaming,"
        " run patronictl resume, and skip the other steps.",
        "Stop Patroni on every node. Then stop PostgreSQL on every node with pg_ctl stop, and wait until it has"
        " stopped.",
        _COMPARE_NODES_STEP,
        "Start Patroni on the chosen node only."
        f" Run {_format_patronictl_command('resume', summary.paused_prefixes)}."
        " If the node stays a running Replica, run patronictl failover --candidate <node> --force.",
        _START_OTHER_NODES_STEP,
    )
    if summary.previously_paused_prefixes:
        yield f"These were already paused before: {format_names(summary.previously_paused_prefixes)}."
    yield (
        "Do not start or restart a node in any other way, because a former primary can take over, and rows are then"
        f" lost. Scripts need the same steps. See etcd-resize help {PATRONI_PAGE}"
    )


def _describe_safe_order(stop_step: str, prefixes: Sequence[str]) -> Iterator[str]:
    """Yield the procedure for the Patroni clusters that are not paused, beginning with ``stop_step``."""
    yield from _number_steps(
        f"{stop_step} If a node accepts writes, stop it last.",
        _COMPARE_NODES_STEP,
        f"When etcd answers again, run {_format_patronictl_command('remove', prefixes)}."
        " This deletes only Patroni's old keys in etcd.",
        "Start Patroni on the chosen node only.",
        _START_OTHER_NODES_STEP,
    )
    yield f"Keep Patroni from starting on a node that boots in the meantime. See etcd-resize help {SAFE_ORDER_PAGE}"


def _number_steps(*steps: str) -> Iterator[str]:
    for number, step in enumerate(steps, 1):
        yield from f"  {number}. {step}".splitlines()


def _describe_unknown_patroni_clusters(summary: LeaseSummary | None) -> Iterator[str]:
    if summary is None or not summary.is_patroni_list_complete:
        subject = (
            "any other Patroni cluster" if summary and summary.patroni_prefixes else "any Patroni cluster"
        )
        yield (
            f"Not all data could be searched for Patroni. For {subject} that uses this etcd, the order in"
            f" {SAFE_ORDER_PAGE} is required, or rows can be lost."
        )


def _describe_logins(summary: LeaseSummary | None, *, had_users: bool) -> Iterator[str]:
    """Yield the line that says which clients must be restarted, unless authentication is known to be disabled.

    etcd's token contains the raft index of the login, and etcd waits for that index before it checks the token. The
    agent raises the restored index, so that old tokens fail at once. But older agents do not, and the instance that
    starts the new cluster is chosen only after the confirmation, so the advice does not rely on that.
    """
    auth_enabled = summary.auth_enabled if summary else None
    if auth_enabled is False and not had_users:
        return
    lead = "Restart" if auth_enabled or had_users else "If etcd has users, restart"
    users = f" (users: {format_names(summary.password_users)})" if summary and summary.password_users else ""
    yield (
        f"{lead} every client that logs in with a password{users} when etcd is back. Otherwise its calls can hang,"
        " although etcd is healthy. Clients that use only a certificate need no restart. Restart Patroni"
        f" only as part of the steps in {PATRONI_PAGE}"
    )


def _format_patronictl_command(command: str, prefixes: Sequence[str]) -> str:
    """Return the ``patronictl`` command for the first cluster, followed by the scopes of all others."""
    first, *others = map(_format_scope, prefixes)
    return f"patronictl {command} {first}" + (f", and the same for {', '.join(others)}" if others else "")


def _format_scope(prefix: str) -> str:
    """Return the arguments that select the Patroni cluster with this key prefix in ``patronictl``."""
    parts = prefix.strip("/").split("/")
    if len(parts) >= _CITUS_PREFIX_PARTS and parts[-1].isdecimal():
        return f"{parts[-2]} --group {parts[-1]}"
    return parts[-1]
