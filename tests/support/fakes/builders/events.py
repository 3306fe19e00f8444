"""Build CloudFormation events as the function receives them: each property is a string or a list of strings."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from uuid import uuid4

from etcd_resize.model.identity import Identity

_ARN = "arn:aws:cloudformation:eu-west-1:000000000000:stack"
STACK_ID = f"{_ARN}/etcd/4f2f7e10-0000-0000-0000-000000000000"
FUNCTION_ARN = "arn:aws:lambda:eu-west-1:000000000000:function:etcd-etcd-resize"
IMAGE_ID = "ami-0123456789abcdef0"
STATE_PREFIX = "etcd/stacks/etcd"
"""The key prefix under which the state store keeps the stack's files."""

SETTINGS = {
    "Release": "0.22.0",
    "ClusterName": "etcd",
    "ClusterSize": "1",
    "ExistingEndpoints": "",
    "Tls": "off",
    "TlsAuthorities": "1",
    "ExistingTlsBucketKey": "",
    "EtcdUser": "",
    "EtcdPasswordSecret": "",
    "Domain": "",
    "HostedZoneId": "",
    "Dialect": "cloud-init",
    "BaseUserData": "",
    "EtcdVersion": "distribution",
    "EtcdRelease": "",
    "EtcdImage": "",
    "ImageId": IMAGE_ID,
    "InstanceType": "t4g.small",
    "VolumeSize": "20",
    "AutoCompactionMode": "periodic",
    "AutoCompactionRetention": "1h",
    "QuotaBackendBytes": "2147483648",
    "HeartbeatMilliseconds": "100",
    "ElectionMilliseconds": "1000",
    "Prometheus": "off",
    "RestoreFrom": "",
    "ProtectMachines": "true",
    "StabilizationSeconds": "5",
    "TimeoutSeconds": "600",
    "Replacements": " ".join(["blue"] * 8),
    "AutomaticReplacement": "",
}
"""The properties of a ``Custom::EtcdSettings``."""

DEFAULT_TUNING_VARIABLES = (
    ("ETCD_AUTO_COMPACTION_MODE", "periodic"),
    ("ETCD_AUTO_COMPACTION_RETENTION", "1h"),
    ("ETCD_QUOTA_BACKEND_BYTES", "2147483648"),
    ("ETCD_HEARTBEAT_INTERVAL", "100"),
    ("ETCD_ELECTION_TIMEOUT", "1000"),
)
"""The etcd variables that result from the stack's default parameters."""


def build_nested_stack_id(number: int) -> str:
    """Return the ID of the nested stack for the member with this number."""
    return f"{_ARN}/etcd-Member{number}-1DM7D6502JCM8/4f2f7e10-0000-0000-0000-00000000000{number}"


def build_member_properties(identity: Identity, **changes: str) -> dict[str, Any]:
    """Build the properties of a ``Custom::EtcdMember``."""
    return {
        "ClusterName": identity.cluster,
        "Name": identity.name,
        "Address": identity.address,
        "Settings": STATE_PREFIX,
        **changes,
    }


def build_cluster_properties(members: Sequence[str], **changes: str) -> dict[str, Any]:
    """Build the properties of a ``Custom::EtcdCluster``.

    A member looks like ``etcd-1@10.0.0.5/i-0123456789abcdef0``.
    """
    return {"ClusterName": "etcd", "Members": [*members], "SettingsDigest": "0" * 16, **changes}


def build_event(
    action: str,
    resource: str,
    properties: dict[str, Any],
    *,
    physical_id: str | None = None,
    old: dict[str, Any] | None = None,
    stack_id: str = STACK_ID,
) -> dict[str, Any]:
    """Build a custom resource event with a unique ResponseURL."""
    service_properties = {"ServiceToken": FUNCTION_ARN, "ServiceTimeout": "930"}
    request: dict[str, Any] = {
        "RequestType": action,
        "ResourceType": resource,
        "ResourceProperties": {**service_properties, **properties},
        "StackId": stack_id,
        "RequestId": str(uuid4()),
        "LogicalResourceId": resource.removeprefix("Custom::Etcd"),
        "ResponseURL": f"https://127.0.0.1:9/{uuid4()}",
    }
    if physical_id is not None:
        request["PhysicalResourceId"] = physical_id
    if old is not None:
        request["OldResourceProperties"] = {**service_properties, **old}
    return request
