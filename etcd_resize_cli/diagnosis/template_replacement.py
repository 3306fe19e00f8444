"""Decide whether this command may put its template on an existing stack. ``deploy`` and the advice both ask this."""

from __future__ import annotations

from etcd_resize_cli.cloud.cloudformation.added_resources import list_added_resources
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session.account import Account

EDITED_TEMPLATE_PAGE = "docs/guides/deployment-tools.md#edit-the-template"


def find_replacement_obstacle(account: Account, stack: Stack) -> str:
    """Return why a stack of the project must not get this command's template, or an empty string if it may.

    Raise the error of AWS if a lookup fails.
    """
    if stack.root_id and not stack.was_created:
        return (
            f"{stack.name} is nested in {stack.parent_name}, which must create it again. Use the tool that has deployed"
            f" {stack.root_name}, such as sam deploy"
        )

    if added := list_added_resources(account, stack):
        preparation = "" if stack.was_created else "run etcd-resize delete, "  # sam does not do that itself.
        return (
            f"this command's template would remove resources from {stack.name} that it does not"
            f" declare: {', '.join(added)}. To keep them, {preparation}build your edited template, and deploy it with"
            f" sam deploy. See {EDITED_TEMPLATE_PAGE}"
        )
    return ""
