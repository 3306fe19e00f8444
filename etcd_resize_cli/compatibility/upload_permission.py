"""Refuse a restore on a stack of release 0.6 that would fail only after it has stopped the members."""

from __future__ import annotations

from contextlib import suppress

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize_cli.cloud.cloudformation.stacks import Stack, fetch_processed_template
from etcd_resize_cli.cloud.iam.roles import (
    OUTDATED_ROLE_PROBLEM,
    ROLE_COMMAND,
    find_service_role,
    get_declared_role_revision,
)
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.compatibility.role_revision import get_template_release
from etcd_resize_cli.errors import CommandError

FIRST_REVISION_WITH_UPLOADS = 18
"""The first revision whose boundary lets the functions write to ``restore/`` in the stack's bucket."""
RELEASE_WITHOUT_UPLOAD_CHECK = "0.6.0"
"""The only release whose functions write there without testing the permission first."""


def check_release_0_6_boundary_allows_upload(account: Account, stack: Stack) -> None:
    """Raise CommandError if a stack of release 0.6 lacks the permission to upload a snapshot before a restore.

    An old permissions boundary denies the Lambda functions uploads to the S3 prefix ``restore/``. The functions of
    release 0.6 find out only after they have stopped the members. Later releases test the permission first, so they
    need no check here. If the role or the template cannot be read, nothing is raised.
    """
    with suppress(BotoCoreError, ClientError):
        role = find_service_role(account)
        if not (
            role and role.is_boundary_used_by_stack(stack) and role.revision < FIRST_REVISION_WITH_UPLOADS
        ):
            return

        template = fetch_processed_template(account, stack.id)
        if (
            not get_declared_role_revision(template)
            and get_template_release(template) == RELEASE_WITHOUT_UPLOAD_CHECK
        ):
            raise CommandError(
                "the permissions boundary of the stack's functions does not allow the upload of the last snapshot,"
                f" which a restore takes first: run {ROLE_COMMAND}, then run this command again",
                OUTDATED_ROLE_PROBLEM.kind,
                OUTDATED_ROLE_PROBLEM.command,
            )
