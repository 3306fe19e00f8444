"""Close the clients' open connections by restarting the members one at a time.

etcd checks a certificate only when a connection opens, and a permission only when a watch begins.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from botocore.exceptions import ClientError

from etcd_resize.model.certificates.certificate_operations import DisconnectClients, RestartedMembers
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.functions.invocations import fetch_health_report, send_request
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.stack_watcher import PROGRESS_PURPOSE, StackWatcher
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.terminal.activity import report_activity
from etcd_resize_cli.terminal.console import create_console
from etcd_resize_cli.terminal.interruptions import report_if_interrupted
from etcd_resize_cli.terminal.output import print_text

MIN_VOTERS_TO_DISCONNECT = 3
"""A smaller cluster loses its quorum while a member restarts, so it restarts only on request."""


@contextmanager
def report_on_failure(note: str) -> Iterator[None]:
    """Print the note, unless it is empty, after the error if the block fails or is interrupted."""
    try:
        with report_if_interrupted(note):
            yield
    except (CommandError, ClientError) as error:
        if note and note not in getattr(error, "__notes__", ()):
            error.add_note(note)
        raise


def has_enough_voters(account: Account, stack: Stack) -> bool:
    """Return whether the cluster is large enough to serve during a restart. Raise CommandError if that is unknown.

    ``ClusterSize`` cannot tell, because it omits the members of other stacks, and counts those that have not joined.
    """
    report = fetch_health_report(account, stack)
    if not report.members:
        raise CommandError("cannot tell whether the members can restart: run etcd-resize status")

    return sum(not member.learner for member in report.members) >= MIN_VOTERS_TO_DISCONNECT


def disconnect_clients(account: Account, stack: Stack, request: DisconnectClients) -> RestartedMembers:
    """Make the provider function restart the members, print each of its steps, and return its response."""
    print_text("The members restart one at a time, which closes the connections of all clients.")
    restart_members = partial(send_request, account, stack, request)

    watcher = None
    with denials.skip_on_error(PROGRESS_PURPOSE):  # The user may lack permission to read the stack's events.
        watcher = StackWatcher(account, stack, create_console(stderr=True))

    if watcher:
        response = watcher.run_with_progress(restart_members)
    else:
        with report_activity("restarting the members"):
            response = restart_members()

    print_text(f"Restarted {', '.join(response['Restarted'])}.")
    return response
