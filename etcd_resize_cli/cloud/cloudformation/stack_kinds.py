"""Define the kinds of stacks, and recognize the project's template. This module does no I/O."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from enum import Enum, auto
from typing import Any

from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE

PROVIDER_LOGICAL_ID = "Provider"
"""The logical ID of the function behind the custom resources, which is the same in all releases."""
FUNCTION_TYPES = frozenset({"AWS::Lambda::Function", "AWS::Serverless::Function"})
REPAIR_METADATA_KEY = "EtcdResizeRepair"
"""The ``Metadata`` key that marks a template from which a repair has temporarily removed resources."""
OWN_TEMPLATE_PAGE = "docs/reference/custom-resources.md"
_PROVIDER_REFERENCE_PATTERN = re.compile(
    rf'"Fn::GetAtt": \["{PROVIDER_LOGICAL_ID}"|\b{PROVIDER_LOGICAL_ID}\.Arn'
)
"""Matches a reference to the provider function's ARN in a template's JSON."""


class StackKind(Enum):
    """Whose template a stack has, and where its cluster is."""

    PROJECT = auto()
    """A top-level stack of template.yaml. It may be of any release, and the user may have edited the template."""
    NESTED = auto()
    """A stack of template.yaml that is nested in a stack of the user."""
    PARENT = auto()
    """A stack of the user that nests a cluster's stack."""
    OWN_TEMPLATE = auto()
    """A stack of the user that declares the custom resources itself, and has none of the project's functions."""
    UNRELATED = auto()
    UNKNOWN = auto()
    """The stack's template has not been read."""

    @property
    def is_foreign(self) -> bool:
        """Return whether the stack is known to have another template than the project's."""
        return self in {StackKind.PARENT, StackKind.OWN_TEMPLATE, StackKind.UNRELATED}


def list_resource_definitions(template: Mapping[str, Any]) -> dict[str, Mapping[str, Any]]:
    """Return a template's resources by logical ID, without the entries that only a transform understands."""
    resources = template.get("Resources", {})
    return {name: resource for name, resource in resources.items() if isinstance(resource, Mapping)}


def classify_template(template: Mapping[str, Any]) -> StackKind:
    """Return ``PROJECT``, ``OWN_TEMPLATE`` or ``UNRELATED`` for a template, before or after its transforms.

    The project's template is recognized by the function that serves its own cluster. Users copy and edit everything
    else, such as the description, the metadata and the parameters.
    """
    resources = list_resource_definitions(template)
    clusters = [resource for resource in resources.values() if resource.get("Type") == CLUSTER_RESOURCE_TYPE]
    if not clusters:
        return StackKind.UNRELATED

    repair = (template.get("Metadata") or {}).get(REPAIR_METADATA_KEY, {})
    if PROVIDER_LOGICAL_ID in repair.get("Resources", {}):
        return StackKind.PROJECT

    has_provider = resources.get(PROVIDER_LOGICAL_ID, {}).get("Type") in FUNCTION_TYPES
    if has_provider and not all(map(_borrows_function, clusters)):
        return StackKind.PROJECT
    return StackKind.OWN_TEMPLATE


def _borrows_function(cluster: Mapping[str, Any]) -> bool:
    """Return whether a custom resource names another function than the provider function of its template."""
    token = cluster.get("Properties", {}).get("ServiceToken")
    return token is not None and not _PROVIDER_REFERENCE_PATTERN.search(json.dumps(token, default=str))


def describe_own_template(name: str, lack: str = "none of the project's functions") -> str:
    """Return what the user of an own template can do instead of a command. ``lack`` is what that command misses."""
    return (
        f"the stack {name} has a template of your own, and {lack}. To change the cluster, deploy that template again,"
        f" for example with sam deploy. If a change has failed, etcd-resize why shows the reason."
        f" See {OWN_TEMPLATE_PAGE}"
    )


def describe_parent(name: str, nested_names: list[str]) -> str:
    """Return what the user of a stack that nests clusters can do instead of a command."""
    return (
        f"the stack {name} is not an etcd cluster of this project, but nests one. To change or delete {name}, use the"
        " tool that has deployed it, such as sam. To check, use or repair the cluster, set --stack to the nested stack:"
        f" {', '.join(nested_names)}"
    )
