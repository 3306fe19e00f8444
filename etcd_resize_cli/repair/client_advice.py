"""Build the texts that say what etcd's clients need before and after a restore or repair.

docs/patroni.md and docs/operations.md give the same advice. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_resize.model.recovery_preview import LeaseSummary

MAX_NAMES_SHOWN = 20
"""The maximum number of prefixes or users that a text lists. Patroni's scopes are always listed in full."""
PATRONI_PAGE = "docs/patroni.md#restore-a-snapshot"
SAFE_ORDER_PAGE = "docs/patroni.md#the-safe-order"
INTERRUPTED_RECOVERY_NOTICE = (
    "If the interrupted command has replaced the data, restart every client that logs in with a password, and resume"
    " Patroni. See docs/operations.md#clients-after-a-restore-or-repair"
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
            " its cluster. Afterwards:"
        )
        yield from _describe_resume_steps(summary, had_users=had_users)
    if unpaused := _find_unpaused_prefixes(summary):
        yield f"The Patroni clusters {format_names(unpaused)} will not be paused."
        yield "An outdated PostgreSQL can become their primary. To lose no row, this order is required:"
        yield (
            "  1. Before you go on, note each primary. Stop Patroni and PostgreSQL on its replicas, then on the"
            " primary."
        )
        yield from _describe_safe_order_after_stop(unpaused)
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
            " Resume them now:"
        )
        yield from _describe_resume_steps(summary, had_users=had_users)
    if unpaused := _find_unpaused_prefixes(summary):
        yield f"The Patroni clusters {format_names(unpaused)} are not paused. Finish the required order:"
        yield "  1. Check that Patroni and PostgreSQL are stopped. If not, stop the replicas, then the primary."
        yield from _describe_safe_order_after_stop(unpaused)
    yield from _describe_unknown_patroni_clusters(summary)


def format_names(names: Sequence[str]) -> str:
    """Join the first names with commas, and say how many more there are."""
    remaining = len(names) - MAX_NAMES_SHOWN
    return ", ".join(names[:MAX_NAMES_SHOWN]) + (f" and {remaining:,} more" if remaining > 0 else "")


def _find_unpaused_prefixes(summary: LeaseSummary | None) -> list[str]:
    return sorted({*summary.patroni_prefixes} - {*summary.paused_prefixes}) if summary else []


def _describe_resume_steps(summary: LeaseSummary, *, had_users: bool) -> Iterator[str]:
    steps = [
        (
            "Check that patronictl list shows the last primary, and all other nodes, as running or streaming."
            " Start a stopped node with patronictl restart."
        ),
        f"Run {_format_patronictl_command('resume', summary.paused_prefixes)}.",
    ]
    if summary.auth_enabled or had_users:
        steps.insert(0, "Restart Patroni on all nodes.")
    yield from (f"  {number}. {step}" for number, step in enumerate(steps, 1))
    if summary.previously_paused_prefixes:
        yield f"These were already paused before: {format_names(summary.previously_paused_prefixes)}."
    yield f"Do not resume a cluster while its last primary is missing. See {PATRONI_PAGE}"


def _describe_safe_order_after_stop(prefixes: Sequence[str]) -> Iterator[str]:
    yield (
        f"  2. When etcd answers again, run {_format_patronictl_command('remove', prefixes)}."
        " This deletes only Patroni's old keys in etcd."
    )
    yield "  3. Start Patroni on the primary. When patronictl list shows it as Leader, start the replicas."
    yield f"If a primary is down, it still starts first. See {SAFE_ORDER_PAGE}"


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
        " although etcd is healthy. Clients that use only a certificate need no restart."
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
