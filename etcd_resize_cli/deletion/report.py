"""Report what a deletion has saved and what remains, as soon as the members are gone.

AWS then needs about 20 more minutes to free the network interfaces of the functions, which changes none of that.
"""

from __future__ import annotations

from collections.abc import Iterator

from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE
from etcd_resize.errors import Refused, Retryable
from etcd_resize_cli.cloud.cloudformation.stack_kinds import StackKind
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.resource_inventory import list_resources
from etcd_resize_cli.cloud.s3.stored_state import open_state_store
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.deletion import saved_data, saved_parameters
from etcd_resize_cli.deployment import retained_keys
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.terminal.output import print_text

WAIT_NOTICE = (
    "The stack's members are gone, and Ctrl-C now loses nothing. AWS can need 30 more minutes for the rest. Wait only"
    " to create the stack again, to purge it, or to delete its service role or its VPC."
)


def are_members_gone(account: Account, stack: Stack) -> bool:
    """Return whether the stack is known to have no instance left, and no resource that could still save a snapshot."""
    if (
        stack.kind == StackKind.OWN_TEMPLATE
    ):  # Its instances can have any tags, so EC2 cannot show that they are gone.
        return False

    with denials.skip_on_error("find out whether the members are gone", warn_if_denied=False):
        has_cluster = any(
            resource.type == CLUSTER_RESOURCE_TYPE for resource in list_resources(account, stack.id)
        )
        return not has_cluster and not members.list_owned_instance_ids(account, stack)
    return False


class DeletionReport:
    """The report of one deletion. It is printed once, and saves the stack's parameters for sam."""

    def __init__(
        self, account: Account, stack: Stack, global_options: GlobalOptions, *, has_survivors: bool | None
    ) -> None:
        self._account = account
        self._stack = stack
        self._global_options = global_options
        self._has_survivors = has_survivors
        self._options = global_options.format_target()
        self._restore_options = global_options.format_restore_target(account.region)
        self._recreation: saved_data.Recreation | None = None
        """What a new stack needs, or None until the report has been printed."""

    def list_interruption_notes(self) -> list[str]:
        """Return what the command says in place of the report if it is interrupted earlier."""
        stack = self._stack
        return [
            retained_keys.describe_current_resources(stack),
            saved_parameters.describe_unsaved_parameters(stack, self._global_options, self._account.region),
            saved_data.describe_how_to_restore_later(
                stack, self._restore_options, has_survivors=self._has_survivors
            ),
        ]

    def print_early(self) -> bool:
        """Print the report of a stack whose members are gone, and return whether it was printed.

        If the bucket or the stored state cannot be read now, the report is left to the end of the deletion.
        """
        catalog = None
        if self._stack.was_created:
            catalog = saved_data.read_catalog(self._account, self._stack)
            if catalog is None or catalog.last_recovery is None:
                return False

        recreation = self._print_and_save(catalog)
        saved_data.print_restore_command(recreation, self._restore_options)
        print_text(WAIT_NOTICE, flush=True)
        return True

    def print_final(self) -> None:
        """Print the report unless that is done. Always end with the restore command, where scripts look for it."""
        recreation = self._recreation or self._print_and_save()
        saved_data.print_restore_command(recreation, self._restore_options)

    def _print_and_save(self, catalog: saved_data.SnapshotCatalog | None = None) -> saved_data.Recreation:
        """Print what remains and what is saved, update the samconfig file, and return what a new stack needs."""
        account = self._account
        stack = self._stack

        if advice := retained_keys.describe_retained_resources(account, stack, self._options):
            print_text(advice)
        if stack.was_created:
            print_text(*_describe_secrets(account, stack), sep="\n")

        self._recreation = saved_data.report_saved_data(
            account, stack, catalog, has_survivors=self._has_survivors
        )
        saved_parameters.save_parameters(account, self._recreation, self._global_options)
        return self._recreation


def _describe_secrets(account: Account, stack: Stack) -> Iterator[str]:
    """Yield the lines that name the secrets which outlive the stack. The stack has no record of the users' secrets."""
    secrets = _list_client_secrets(account, stack)
    if secrets is None:
        yield "Any secrets with clients' certificates remain. The stack's list of them cannot be read."
    elif secrets:
        yield f"These secrets with clients' certificates are not deleted: {', '.join(secrets)}"

    own_secret = stack.parameters.etcd_password_secret
    example = f", such as {own_secret}," if own_secret else ""
    yield f"Any secrets with the passwords of etcd's users{example} remain. A restored cluster has the same passwords."


def _list_client_secrets(account: Account, stack: Stack) -> list[str] | None:
    """Return the secrets in which clients' certificates were stored, or None if the registry cannot be read."""
    with denials.skip_on_error("name the clients' secrets", CommandError, Refused, Retryable):
        registry = open_state_store(account, stack).read_client_certificate_registry(stack.state_prefix)
        return sorted(registry.secret_names)
    return None
