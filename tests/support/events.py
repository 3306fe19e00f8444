"""The events of CloudFormation, as the function gets them: each property is a string, or a list of strings."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from uuid import uuid4

from etcd_resize.model.membership import Identity

_ARN = "arn:aws:cloudformation:eu-west-1:000000000000:stack"
STACK = f"{_ARN}/etcd/4f2f7e10-0000-0000-0000-000000000000"
FUNCTION = "arn:aws:lambda:eu-west-1:000000000000:function:etcd-etcd-resize"
IMAGE = "ami-0123456789abcdef0"
PREFIX = "etcd/stacks/etcd"
"""Where the journal keeps the files of STACK."""

SETTINGS = {
    "Release": "0.3.0",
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
    "ImageId": IMAGE,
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

TUNED = (
    ("ETCD_AUTO_COMPACTION_MODE", "periodic"),
    ("ETCD_AUTO_COMPACTION_RETENTION", "1h"),
    ("ETCD_QUOTA_BACKEND_BYTES", "2147483648"),
    ("ETCD_HEARTBEAT_INTERVAL", "100"),
    ("ETCD_ELECTION_TIMEOUT", "1000"),
)
"""The variables of etcd from the default parameters of the stack."""


def nested(number: int) -> str:
    """The ID of the nested stack in STACK for the member with that number."""
    return f"{_ARN}/etcd-Member{number}-1DM7D6502JCM8/4f2f7e10-0000-0000-0000-00000000000{number}"


def member_properties(identity: Identity, **changes: str) -> dict[str, Any]:
    """The properties of a ``Custom::EtcdMember``."""
    return {
        "ClusterName": identity.cluster,
        "Name": identity.name,
        "Address": identity.address,
        "Settings": PREFIX,
        **changes,
    }


def cluster_properties(members: Sequence[str], **changes: str) -> dict[str, Any]:
    """The properties of a ``Custom::EtcdCluster``. A member looks like ``etcd-1@10.0.0.5/i-0123456789abcdef0``."""
    return {"ClusterName": "etcd", "Members": [*members], "SettingsDigest": "0" * 16, **changes}


def event(
    action: str,
    resource: str,
    properties: dict[str, Any],
    *,
    physical_id: str | None = None,
    old: dict[str, Any] | None = None,
    stack_id: str = STACK,
) -> dict[str, Any]:
    """One event, with a ResponseURL of its own."""
    request: dict[str, Any] = {
        "RequestType": action,
        "ResourceType": resource,
        "ResourceProperties": {"ServiceToken": FUNCTION, "ServiceTimeout": "930", **properties},
        "StackId": stack_id,
        "RequestId": str(uuid4()),
        "LogicalResourceId": resource.removeprefix("Custom::Etcd"),
        "ResponseURL": f"https://127.0.0.1:9/{uuid4()}",
    }
    if physical_id is not None:
        request["PhysicalResourceId"] = physical_id
    if old is not None:
        request["OldResourceProperties"] = old
    return request
