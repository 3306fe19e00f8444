"""Publish a stack's exports, and protect those that other stacks import.

See https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/using-cfn-stack-exports.html.
"""

from __future__ import annotations

from collections.abc import Mapping

from playground.server import internals
from playground.server.internals import Record

STATUSES_WITHOUT_IMPORTS = frozenset({"DELETE_COMPLETE", "REVIEW_IN_PROGRESS", "ROLLBACK_COMPLETE"})


def find_export_in_use_error(stack_id: str, exports: Mapping[str, Record]) -> str:
    """Return CloudFormation's reason if a stack may not replace its exports with these, or else an empty string."""
    for name, old in _get_published_exports(stack_id).items():
        if name in exports and exports[name]["Value"] == old["Value"]:
            continue
        if importers := _list_importers(name):
            verb = "updated" if name in exports else "deleted"
            return f"Export {name} cannot be {verb} as it is in use by {' and '.join(importers)}"
    return ""


def publish_exports(stack_id: str, exports: Mapping[str, Record]) -> None:
    """Replace the exports of a stack."""
    for name in _get_published_exports(stack_id).keys() - exports.keys():
        del internals.exports[name]
    internals.exports.update(exports)


def _get_published_exports(stack_id: str) -> dict[str, Record]:
    return {name: export for name, export in list(internals.exports.items()) if export["StackId"] == stack_id}


def _list_importers(export_name: str) -> list[str]:
    """Return the names of the stacks that import an export."""
    return sorted(
        stack["StackName"]
        for stack in list(internals.stacks.values())
        if stack["StackStatus"] not in STATUSES_WITHOUT_IMPORTS
        and export_name in internals.handlers._imported_export_names(stack, stack["StackName"])
    )
