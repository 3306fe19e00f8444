"""Keep the project's template from replacing a template of the user, or from removing the user's resources."""

from __future__ import annotations

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize_cli.cloud.cloudformation.added_resources import list_added_resources
from etcd_resize_cli.cloud.cloudformation.stack_kinds import StackKind
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, require_project_stack
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis.template_replacement import find_replacement_obstacle
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.terminal.output import print_text, print_to_stderr


def require_replaceable_template(account: Account, stack: Stack) -> None:
    """Raise CommandError unless the stack is certain to lose nothing of the user's with this command's template."""
    stack = require_project_stack(account, stack)
    if stack.kind == StackKind.UNKNOWN:
        raise CommandError(
            f"nothing was changed, because the template of {stack.name} cannot be read, and may be one of your own."
            " Run this command again when it can be read"
        )

    try:
        obstacle = find_replacement_obstacle(account, stack)
    except (BotoCoreError, ClientError) as error:
        error.add_note(
            f"Nothing was changed, because {stack.name} may have resources of your own that this would remove."
        )
        raise

    if obstacle:
        raise CommandError(f"nothing was changed, because {obstacle}")


def warn_about_unreplaceable_template(account: Account, stack: Stack) -> None:
    """Warn in a dry run that the deployment will be refused. The preview also serves those who deploy with sam."""
    with denials.skip_on_error("check for resources of your own"):
        if obstacle := find_replacement_obstacle(account, stack):
            print_to_stderr(f"Warning: without --dry-run, this is refused, because {obstacle}")


def describe_added_resources(account: Account, stack: Stack) -> str:
    """Return a sentence that names the user's resources in a stack, or an empty string if none is known."""
    with denials.skip_on_error("check for resources of your own"):
        if added := list_added_resources(account, stack):
            return (
                f"{stack.name} has resources that the project's templates do not declare: {', '.join(added)}"
            )
    return ""


def warn_about_deleted_resources(account: Account, stack: Stack) -> None:
    """Warn that the deletion of a stack reaches the user's resources, or leaves its parent without a cluster."""
    warnings = []
    if stack.kind == StackKind.OWN_TEMPLATE:
        warnings.append(
            f"{stack.name} has a template of your own. This deletes all of it, and not only the cluster"
        )
    elif added := describe_added_resources(account, stack):
        warnings.append(f"{added}. This deletes them, too")

    if stack.root_id:
        warnings.append(
            f"{stack.name} is nested in {stack.parent_name}, whose updates may fail until you remove the nested stack"
            " from its template"
        )

    for warning in warnings:
        print_text(f"Warning: {warning}.")
