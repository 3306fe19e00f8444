"""Read what a stack's template says about its cluster. In a user's own template, the parameters do not tell."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import yaml

from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE, SETTINGS_RESOURCE_TYPE
from etcd_resize_cli.cloud.cloudformation.events import STACK_RESOURCE_TYPE
from etcd_resize_cli.cloud.cloudformation.stack_kinds import list_resource_definitions
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, fetch_processed_template
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account

UNKNOWN_ENDPOINTS = "ENDPOINTS_OF_THE_OTHER_MEMBERS"
"""What the printed commands have in place of endpoints that only CloudFormation can compute."""
_RETAINING_POLICIES = ("Retain", "RetainExceptOnCreate")
_MEMBER_TYPES = frozenset({STACK_RESOURCE_TYPE, "AWS::EC2::Instance"})


@dataclass(frozen=True)
class ClusterDeclaration:
    """The parts of a template that decide what a deletion does to the cluster."""

    settings: Mapping[str, str] = field(default_factory=dict)
    """The values of ``ExistingEndpoints`` and ``Tls``, unless the stack has them as parameters."""
    retained_cluster: str = ""
    """The logical ID of a ``Custom::EtcdCluster`` that gets no Delete, although its instances may be deleted."""


def read_declaration(account: Account, stack: Stack) -> ClusterDeclaration:
    """Return the declaration of a stack's cluster. If the template cannot be read, it is empty, with a warning."""
    with denials.skip_on_error("check how the template declares the cluster", yaml.YAMLError):
        return parse_declaration(fetch_processed_template(account, stack.id), stack.parameters)
    return ClusterDeclaration()


def parse_declaration(template: Mapping[str, Any], parameters: Mapping[str, str]) -> ClusterDeclaration:
    """Return the declaration in a processed template, whose stack has these parameters."""
    resources = list_resource_definitions(template)
    deleted = {
        name
        for name, resource in resources.items()
        if resource.get("DeletionPolicy") not in _RETAINING_POLICIES
    }
    deletes_members = any(resources[name].get("Type") in _MEMBER_TYPES for name in deleted)

    settings: dict[str, str] = {}
    retained_cluster = ""
    for name, resource in resources.items():
        if resource.get("Type") == SETTINGS_RESOURCE_TYPE:
            settings = _resolve_settings(resource.get("Properties", {}), parameters)
        elif resource.get("Type") == CLUSTER_RESOURCE_TYPE and name not in deleted and deletes_members:
            retained_cluster = name

    return ClusterDeclaration(settings, retained_cluster)


def _resolve_settings(properties: Mapping[str, Any], parameters: Mapping[str, str]) -> dict[str, str]:
    """Return the properties that the stack lacks as parameters. Endpoints that cannot be resolved may still exist."""
    settings = {}
    if "ExistingEndpoints" in properties and "ExistingEndpoints" not in parameters:
        endpoints = _resolve_value(properties["ExistingEndpoints"], parameters)
        settings["ExistingEndpoints"] = UNKNOWN_ENDPOINTS if endpoints is None else endpoints

    if "Tls" not in parameters and (tls := _resolve_value(properties.get("Tls"), parameters)):
        settings["Tls"] = tls
    return settings


def _resolve_value(value: object, parameters: Mapping[str, str]) -> str | None:
    """Return a text, or the value of the parameter that it refers to. Any other expression gives None."""
    if isinstance(value, Mapping):
        return parameters.get(value.get("Ref", ""))
    return value if isinstance(value, str) else None
