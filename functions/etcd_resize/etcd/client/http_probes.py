"""Read what gRPC does not expose: a member's certificate, its metrics, and its other HTTP pages."""

from __future__ import annotations

import socket
import ssl
import tempfile
from collections.abc import Iterable
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any
from urllib.parse import urlsplit

from etcd_resize.etcd.client.connection import (
    PROBE_TIMEOUT_SECONDS,
)
from etcd_resize.etcd.client.session import ClusterSession
from etcd_resize.model.credentials import Credentials
from etcd_resize.model.membership import Member
from etcd_resize.model.probes.member_activity import MemberActivity, parse_member_activity
from etcd_resize.model.probes.member_metrics import MemberMetrics, parse_member_metrics
from etcd_resize.model.urls import is_tls

MAX_PAGE_BYTES = 4 * 1024**2
"""The most that is read of a member's HTTP response. The page of metrics has about 160 KB."""


def create_tls_context(credentials: Credentials) -> ssl.SSLContext:
    """Create a client's TLS context. It presents no certificate if the credentials have only a CA."""
    context = ssl.create_default_context(cadata=credentials.authority)
    # A CA that was created outside this stack may predate the strict X.509 rules.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    # Like etcd, trust an intermediate CA without its root.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN

    if not credentials.certificate:
        return context

    # The ssl module can load a key only from a file, so use a file without a name, which disappears when it is closed.
    # Some builds of Python lack os.memfd_create.
    with tempfile.TemporaryFile("w", encoding="utf-8") as file:
        file.write(credentials.certificate + credentials.key)
        file.flush()
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    return context


def fetch_certificate_expiry(url: str, credentials: Credentials) -> float:
    """Return the expiry of the certificate that the member at ``url`` presents, in seconds since the epoch.

    This opens a separate TLS connection, because gRPC does not expose the peer's certificate. Raises OSError on
    failure.
    """
    parts = urlsplit(url)
    with (
        socket.create_connection(
            (parts.hostname or "", parts.port or 0), PROBE_TIMEOUT_SECONDS
        ) as tcp_socket,
        create_tls_context(credentials).wrap_socket(tcp_socket, server_hostname=parts.hostname) as tls_socket,
    ):
        certificate: Any = tls_socket.getpeercert()
    return ssl.cert_time_to_seconds(certificate["notAfter"])


def fetch_http_page(url: str, path: str, credentials: Credentials | None) -> str | None:
    """Return the page that a member serves at its client URL, or None if the request does not succeed."""
    host = urlsplit(url).netloc
    with (
        suppress(OSError, HTTPException),
        closing(
            HTTPSConnection(host, timeout=PROBE_TIMEOUT_SECONDS, context=create_tls_context(credentials))
            if credentials and is_tls(url)
            else HTTPConnection(host, timeout=PROBE_TIMEOUT_SECONDS)
        ) as connection,
    ):
        connection.request("GET", path)
        response = connection.getresponse()
        if response.status == HTTPStatus.OK:
            return response.read(MAX_PAGE_BYTES).decode(errors="replace")
    return None


class HttpProbes(ClusterSession):
    """The requests to the HTTP pages of the members. They need neither a login nor a quorum."""

    def fetch_certificate_expiry(self, member: Member) -> float | None:
        """Return the expiry of the member's certificate, in seconds since the epoch.

        The result is None if the member does not use TLS, or does not respond.
        """
        url = self._get_member_url(member)
        if self._credentials is None or not is_tls(url):
            return None
        try:
            return fetch_certificate_expiry(url, self._credentials)
        except OSError:
            return None

    def is_serving_v2_api(self, member: Member) -> bool:
        """Return whether ``member`` serves the v2 API.

        The check lists the members, which needs no login and adds nothing to etcd's Raft log.
        """
        return fetch_http_page(self._get_member_url(member), "/v2/members", self._credentials) is not None

    def fetch_activity(self, urls: Iterable[str]) -> list[MemberActivity]:
        """Read the request counters at these client URLs in parallel, and leave out those that cannot be read."""
        pages = self._pool.map(lambda url: fetch_http_page(url, "/metrics", self._credentials), urls)
        return [activity for page in pages if page and (activity := parse_member_activity(page))]

    def fetch_metrics(self, urls: Iterable[str]) -> dict[str, MemberMetrics]:
        """Read the metrics at these client URLs in parallel, and return them by URL.

        A URL whose metrics cannot be read is left out. etcd serves its metrics without a login. It needs no quorum for
        that either, provided that it has had one since its start.
        """
        url_list = list(urls)
        pages = self._pool.map(lambda url: fetch_http_page(url, "/metrics", self._credentials), url_list)
        return {
            url: metrics
            for url, page in zip(url_list, pages, strict=True)
            if page and (metrics := parse_member_metrics(page))
        }
