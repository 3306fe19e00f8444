"""Find out how running members are configured, by connecting to their ports as a client and as a new peer would.

etcd has no call that returns its options. The probes change no key, user or member, and most of them need no login.
This module makes no decisions.
"""

from __future__ import annotations

import re
import socket
import ssl
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from urllib.parse import urlsplit

import grpc
from etcd3 import etcdrpc

from etcd_resize.etcd.client import http_probes, rpc_errors
from etcd_resize.etcd.client.connection import (
    CHANGE_TIMEOUT_SECONDS,
    DUMMY_USER,
    Connection,
    TokenInterceptor,
)
from etcd_resize.model.credentials import Credentials, User
from etcd_resize.model.formats.prometheus import find_integer
from etcd_resize.model.probes.member_activity import V2_REQUESTS, parse_member_activity
from etcd_resize.model.probes.port_probes import PortProbe, PortProbes
from etcd_resize.model.urls import is_tls

CONNECT_TIMEOUT_SECONDS = 3.0
MAX_CONCURRENT_PROBES = 16
_HOST_MISMATCH_CODES = (62, 64)
"""OpenSSL's verification errors for a certificate that lacks the host name or the IP address."""
_JWT_PATTERN = re.compile(r"[\w-]+\.[\w-]+\.[\w-]+")
"""Matches a JWT. etcd's simple tokens have only two parts."""


def probe_ports(
    client_urls: Sequence[str],
    peer_urls: Sequence[str],
    credentials: Credentials | None,
    peer_credentials: Credentials | None,
    user: User | None,
) -> PortProbes:
    """Probe all URLs in parallel. The URLs must have TLS if, and only if, there are credentials."""
    with ThreadPoolExecutor(MAX_CONCURRENT_PROBES, thread_name_prefix="port-probe") as pool:
        clients = pool.map(lambda url: _probe_client_port(url, credentials, user), client_urls)
        peers = pool.map(lambda url: _probe_connection(url, peer_credentials), peer_urls)
        return PortProbes(tuple(clients), tuple(peers))


def _probe_connection(url: str, credentials: Credentials | None) -> PortProbe:
    """Connect to a URL, and request the member's version, which both of its ports serve."""
    parts = urlsplit(url)
    try:
        with ExitStack() as cleanup:
            address = (parts.hostname or "", parts.port or 0)
            connection = cleanup.enter_context(socket.create_connection(address, CONNECT_TIMEOUT_SECONDS))
            if credentials:
                context = http_probes.create_tls_context(credentials)
                connection = cleanup.enter_context(
                    context.wrap_socket(connection, server_hostname=parts.hostname)
                )

            # With TLS 1.3, a rejection arrives after the handshake, and only a read reveals it.
            with suppress(OSError):
                connection.sendall(f"GET /version HTTP/1.0\r\nHost: {parts.netloc}\r\n\r\n".encode())
            return PortProbe(url, "accepted" if connection.recv(1) else "unknown")
    except ConnectionRefusedError:
        return PortProbe(url, "closed")
    except ssl.SSLCertVerificationError as error:
        is_wrong_host = error.verify_code in _HOST_MISMATCH_CODES
        return PortProbe(url, "wrong-host" if is_wrong_host else "untrusted", error.verify_message)
    except OSError as error:
        alert = str(getattr(error, "reason", "")).partition("_ALERT_")[2]
        return PortProbe(url, "rejected" if alert else "unknown", alert.lower().replace("_", " "))


def _probe_client_port(url: str, credentials: Credentials | None, user: User | None) -> PortProbe:
    """Read a member's quota, and find out what its clients must present."""
    probe = _probe_connection(url, credentials)
    if probe.connection not in {"accepted", "unknown"}:
        return probe

    if credentials:
        anonymous = _probe_connection(url, replace(credentials, certificate="", key=""))
        probe = replace(
            probe, requires_certificate={"accepted": False, "rejected": True}.get(anonymous.connection)
        )

    metrics = http_probes.fetch_http_page(url, "/metrics", credentials) or ""
    activity = parse_member_activity(metrics)
    probe = replace(
        probe,
        v2_requests=activity.requests[V2_REQUESTS] if activity else None,
        quota=find_integer(metrics, "etcd_server_quota_backend_bytes"),
        database_size=find_integer(metrics, "etcd_mvcc_db_total_size_in_bytes"),
    )
    return _probe_authentication(probe, credentials, user)


def _probe_authentication(probe: PortProbe, credentials: Credentials | None, user: User | None) -> PortProbe:
    """Return ``probe`` with the results of a read without a login, and of a login."""
    interceptor = TokenInterceptor()
    with closing(Connection(probe.url, credentials, interceptor)) as connection:
        read_error = connection.try_linearizable_read()
        try:
            interceptor.token = connection.authenticate(user or DUMMY_USER)
            etcdrpc.AuthStub(connection.client.channel).UserList(
                etcdrpc.AuthUserListRequest(), CHANGE_TIMEOUT_SECONDS
            )
            login_error = ""
        except grpc.RpcError as error:
            login_error = rpc_errors.describe_rpc_error(error)

    if rpc_errors.AUTH_DISABLED_MESSAGE in login_error:
        return replace(probe, has_authentication=False)
    if login_error and not rpc_errors.diagnose_auth_error(login_error, DUMMY_USER):
        return probe
    if read_error and not rpc_errors.needs_login(read_error, logged_in=False):
        return probe

    return replace(
        probe,
        has_authentication=True,
        certificate_names_user=rpc_errors.NO_USER_MESSAGE not in read_error if is_tls(probe.url) else None,
        issues_jwt=bool(_JWT_PATTERN.fullmatch(interceptor.token)) if interceptor.token else None,
        is_user_root=not login_error if user else None,
    )
