"""Decide whether a new stack admits its whole VPC to etcd's client port. This module does no I/O.

With TLS, the port refuses a client without a certificate, whatever ``ClientCertAuth`` is. Without TLS, the security
group is the only protection, because no parameter shows whether etcd's authentication is enabled.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import IPv4Network

from etcd_resize_cli.stack_parameters import StackParameters

ADMIT_CLIENTS_ADVICE = (
    "set ClientCidr to the clients' addresses, or ClientSecurityGroupId to their security group"
)
NARROW_CLIENTS_ADVICE = (
    "set ClientCidr to the clients' addresses only, or make it empty and set ClientSecurityGroupId"
)


def may_admit_whole_vpc(chosen: Mapping[str, str]) -> bool:
    """Return whether clients need a certificate, and the ``chosen`` parameters do not say which clients to admit.

    An empty ``ClientCidr`` is a choice, too.
    """
    parameters = StackParameters(chosen)
    has_named_clients = "ClientCidr" in parameters or bool(parameters.client_security_group)
    return parameters.has_tls and not has_named_clients


def choose_client_parameters(chosen: Mapping[str, str], vpc_range: str) -> tuple[dict[str, str], list[str]]:
    """Return the ``ClientCidr`` of a new stack if it gets one, and notes for the user. A chosen value is kept."""
    if may_admit_whole_vpc(chosen):
        return {"ClientCidr": vpc_range}, []

    parameters = StackParameters(chosen)
    if parameters.client_cidr:
        return {"ClientCidr": parameters.client_cidr}, []

    if group := parameters.client_security_group:
        note = (
            f"The stack admits only clients in the security group {group}. To admit others, set ClientCidr to their"
            " addresses."
        )
    elif "ClientCidr" in parameters:
        note = f"The stack admits no client, because ClientCidr is empty. To admit clients, {ADMIT_CLIENTS_ADVICE}."
    else:
        note = (
            "The stack admits no client, because with Tls=off every admitted host can read and change all data. To"
            f" admit clients, {ADMIT_CLIENTS_ADVICE}."
        )
    return {}, [note]


def includes_range(client_cidr: str, vpc_range: str) -> bool:
    """Return whether ``client_cidr`` has all addresses of the VPC's range. An empty or invalid value has none."""
    try:
        return IPv4Network(vpc_range).subnet_of(IPv4Network(client_cidr, strict=False))
    except ValueError:
        return False
