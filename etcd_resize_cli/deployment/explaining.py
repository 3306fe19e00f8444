"""Explains the last failure of a stack."""

from __future__ import annotations

from etcd_resize_cli import files
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.reasons import Failure, last_failure
from etcd_resize_cli.diagnosis.advice import advice


def explained(account: Account, stack: str) -> str:
    """Why the last failed operation failed, and what to do."""
    failed = last_failure(account.client("cloudformation"), stack)
    return text(failed, files.error_messages()) or f"nothing has failed in the stack {stack}"


def text(failed: list[Failure], page: str) -> str:
    """Each error message with its stack and resource, and for those of AWS the advice of the page. PURE."""
    lines = []
    for failure in failed:
        lines += [
            f"{failure.at.astimezone():%Y-%m-%d %H:%M:%S}  {failure.stack} {failure.resource}".rstrip(),
            failure.message,
        ]
        if hint := advice(failure.message, page).remedy:
            lines.append(f"What to do: {hint}")
    return "\n".join(lines)
