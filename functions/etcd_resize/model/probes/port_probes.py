"""Describe what the ports of a running member reveal about its configuration. A field that is None is unknown."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

ConnectionResult = Literal["accepted", "closed", "untrusted", "wrong-host", "rejected", "unknown"]
"""The outcome of one connection.

- ``closed``: the host refuses the TCP connection.
- ``untrusted``: the member's certificate cannot be verified with the stack's CA.
- ``wrong-host``: the member's certificate does not cover the host in its URL.
- ``rejected``: the member ends the handshake with a TLS alert.
"""


@dataclass(frozen=True)
class PortProbe:
    """The result of probing one URL. A peer URL has only the first three fields."""

    url: str
    connection: ConnectionResult = "unknown"
    tls_error: str = ""
    """OpenSSL's reason for a failed handshake."""
    requires_certificate: bool | None = None
    has_authentication: bool | None = None
    certificate_names_user: bool | None = None
    """Whether ``client-cert-auth`` is on. That is visible only with TLS and authentication."""
    issues_jwt: bool | None = None
    """Whether a login yields a JWT. That is visible only with a password."""
    is_user_root: bool | None = None
    """Whether EtcdUser can log in with its password, and has the role root."""
    quota: int | None = None
    """The member's quota in bytes, which is negative if the member has no limit."""
    database_size: int | None = None
    v2_requests: int | None = None
    """How many requests for v2 keys the member has received since its start. The functions send none: they only list
    the members, which etcd does not count."""


@dataclass(frozen=True)
class PortProbes:
    """The results for the client URLs and the peer URLs of a cluster."""

    clients: tuple[PortProbe, ...] = ()
    peers: tuple[PortProbe, ...] = ()
