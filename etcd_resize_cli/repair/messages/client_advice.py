"""Build the texts that say what etcd's clients need before and after a restore or repair.

docs/incidents/after-recovery.md gives the same advice. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_resize.model.formats.text import format_name
from etcd_resize.model.recovery.preview import LeaseSummary
from etcd_resize_cli.repair.messages import patroni_steps
from etcd_resize_cli.repair.messages.patroni_steps import PATRONI_PAGE, SAFE_ORDER_PAGE, SETTINGS_PAGE

MAX_NAMES_SHOWN = 20
"""The maximum number of prefixes or users that a text lists. Patroni's steps always list all clusters."""
INTERRUPTED_RECOVERY_NOTICE = (
    "If the interrupted command has replaced the data, restart every client that logs in with a password, except"
    f" Patroni. Do not restart or resume Patroni before you have read etcd-resize help {PATRONI_PAGE}"
)
NEW_CERTIFICATE_STEPS = (
    (
        "The stack has a new certificate authority, so every client needs a new certificate and the new ca.pem. etcd's"
        " users and their passwords come from the snapshot, so do not add them again. For each client, run:"
    ),
    "  etcd-resize client add NAME",
    (
        "For kube-apiserver, add --kubernetes. With --folder or --secret, choose a new one, because the earlier stack's"
        " keys are not overwritten. Then restart the client with the new files, unless it is Patroni."
    ),
)
NEW_STACK_CONDITION = (
    "The steps for Patroni apply only to a Patroni cluster that will use this stack. If the stack is a copy, such as"
    " for staging, leave the original's nodes alone."
)


def describe_client_steps(
    summary: LeaseSummary | None, *, had_users: bool = False, is_new_stack: bool = False
) -> Iterator[str]:
    """Yield the lines about logins and about Patroni that the user must read before confirming a recovery.

    ``summary`` is None if the data was not read. ``had_users`` says whether authentication is known to be enabled in
    the cluster as it is now. ``is_new_stack`` says whether the data goes into a new stack, which no client uses yet.
    """
    yield from _describe_logins(summary, had_users=had_users, is_new_stack=is_new_stack)

    if is_new_stack and _may_have_patroni(summary):
        yield NEW_STACK_CONDITION

    if summary and summary.paused_prefixes:
        yield (
            f"The Patroni clusters {format_names(summary.paused_prefixes)} will be paused, so that no outdated"
            " PostgreSQL takes over. A primary that becomes read-only while etcd is down stays so until you resume"
            " its cluster."
        )
        yield from patroni_steps.describe_steps_before_pause(is_new_stack=is_new_stack)
        yield f"The remaining steps are printed when etcd is back. See also etcd-resize help {PATRONI_PAGE}"

    if unpaused := _find_unpaused_prefixes(summary):
        yield f"The Patroni clusters {format_names(unpaused)} will not be paused."
        yield "An outdated PostgreSQL can become their primary. To lose no row, this order is required:"
        yield from patroni_steps.describe_start_of_safe_order()
        yield f"The remaining steps are printed when etcd is back. See also etcd-resize help {SAFE_ORDER_PAGE}"

    yield from _describe_unknown_patroni_clusters(summary)


def describe_remaining_client_steps(
    summary: LeaseSummary | None, *, had_users: bool = False, is_new_stack: bool = False
) -> Iterator[str]:
    """Yield the lines that say what the user must still do for the clients, once etcd works again.

    The arguments are those of ``describe_client_steps``.
    """
    yield from _describe_logins(summary, had_users=had_users, is_new_stack=is_new_stack)

    if is_new_stack and _may_have_patroni(summary):
        yield NEW_STACK_CONDITION
        yield f"For Patroni's new endpoints and certificates, see etcd-resize help {SETTINGS_PAGE}"

    if summary and summary.paused_prefixes:
        yield f"The Patroni clusters {format_names(summary.paused_prefixes)} are paused, and may be read-only."
        yield from patroni_steps.describe_steps_after_pause(
            summary.paused_prefixes, is_new_stack=is_new_stack
        )
        if summary.previously_paused_prefixes:
            yield f"These were already paused before: {format_names(summary.previously_paused_prefixes)}."
        yield (
            "Do not start or restart a node in any other way, because a former primary can take over, and rows are"
            f" then lost. Scripts need the same steps. See etcd-resize help {PATRONI_PAGE}"
        )

    if unpaused := _find_unpaused_prefixes(summary):
        yield f"The Patroni clusters {format_names(unpaused)} are not paused. Finish the required order:"
        yield from patroni_steps.describe_end_of_safe_order(unpaused, is_new_stack=is_new_stack)
        yield f"For all steps, see etcd-resize help {SAFE_ORDER_PAGE}"

    yield from _describe_unknown_patroni_clusters(summary)


def defer_client_steps(steps: Sequence[str]) -> list[str]:
    """Return the remaining steps for the clients, with the condition under which they apply after an interruption."""
    return ["The following applies only once etcd runs with the recovered data:", *steps] if steps else []


def format_names(names: Sequence[str]) -> str:
    """Join the first names with commas, and say how many more there are."""
    remaining = len(names) - MAX_NAMES_SHOWN
    return ", ".join(map(format_name, names[:MAX_NAMES_SHOWN])) + (
        f" and {remaining:,} more" if remaining > 0 else ""
    )


def _may_have_patroni(summary: LeaseSummary | None) -> bool:
    return summary is None or bool(summary.patroni_prefixes) or not summary.is_patroni_list_complete


def _find_unpaused_prefixes(summary: LeaseSummary | None) -> list[str]:
    return sorted(set(summary.patroni_prefixes) - set(summary.paused_prefixes)) if summary else []


def _describe_unknown_patroni_clusters(summary: LeaseSummary | None) -> Iterator[str]:
    if summary is None or not summary.is_patroni_list_complete:
        subject = (
            "any other Patroni cluster" if summary and summary.patroni_prefixes else "any Patroni cluster"
        )
        yield (
            f"Not all data could be searched for Patroni. For {subject} that uses this etcd, the order in"
            f" {SAFE_ORDER_PAGE} is required, or rows can be lost."
        )


def _describe_logins(summary: LeaseSummary | None, *, had_users: bool, is_new_stack: bool) -> Iterator[str]:
    """Yield the line that says which clients must be restarted, unless authentication is known to be disabled.

    etcd's token contains the raft index of the login, and etcd waits for that index before it checks the token. The
    agent raises the restored index, so that old tokens fail at once. But the preview does not say which agent starts
    the new cluster, or whether that agent can raise the index, so the advice does not rely on that.
    """
    auth_enabled = summary.auth_enabled if summary else None
    if auth_enabled is False and not had_users:
        return
    lead = "Restart" if auth_enabled or had_users else "If etcd has users, restart"
    users = f" (users: {format_names(summary.password_users)})" if summary and summary.password_users else ""
    certificate_advice = "" if is_new_stack else " Clients that use only a certificate need no restart."
    yield (
        f"{lead} every client that logs in with a password{users} when etcd is back. Otherwise its calls can hang,"
        f" although etcd is healthy.{certificate_advice} Restart Patroni only as part of the steps in {PATRONI_PAGE}"
    )
