"""Handle the custom resources of the function ``NetworkProvider``. None of them changes the cluster.

    vpc_guard          refuses another VPC and a new stack without a route to S3, and lists each subnet once
    s3_endpoint        shares the gateway endpoint for S3 of the VPC with other stacks
    dns_records        owns the records of one member, and deletes them unless it may still vote
    hosted_zone        keeps CloudFormation from deleting a hosted zone before its records are gone
    release_defaults   remembers the defaults of the release that created the stack
    public_address     gives the network interface of one member a public address, or none

This module defines the values that they share, and ``aws_calls`` has the calls that they share.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias

SUBNET_DEFAULT = "subnet"
"""The value of PublicAddresses with which members get a public address if their subnet assigns one."""

Event: TypeAlias = dict[str, Any]


@dataclass(frozen=True)
class ResourceResponse:
    """The physical ID and the attributes of a resource, which are sent to CloudFormation."""

    physical_id: str
    attributes: Mapping[str, str] = field(default_factory=dict)
