"""Download files, and test which URLs and DNS names the subnets of the instances can reach."""

from __future__ import annotations

import os
import socket
import time
import urllib.request
from collections.abc import Callable, Iterable
from functools import partial
from http import HTTPStatus
from typing import TypeVar
from urllib.error import HTTPError
from urllib.parse import urlsplit

from etcd_resize.errors import RETRY_LATER_REMEDY, Refused
from etcd_resize.instance.on_instance import fetch

REACHABILITY_TIMEOUT_SECONDS = 3.0
"""How long the test connection to a download URL may take."""
RETRY_DELAYS_SECONDS = (0.2, 1.0)
"""The pauses before the retries of a read."""
FAKE_INTERNET_VARIABLE = "INTERNET_ON_LOOPBACK"
"""In the playground, this environment variable holds the ``host:port`` of a local server that replaces the internet."""
_PRESIGNED_URL_MARKER = "X-Amz-Signature="
"""The text that every presigned S3 URL contains."""
_T = TypeVar("_T")


def download_verified(url: str, checksums: Iterable[str]) -> bytes:
    """Download a URL, and return the content if its SHA-256 is one of ``checksums``.

    Raises OSError if the download fails, and ValueError if the checksum is wrong.
    """
    # A presigned URL already leads to the playground, and its signature covers the host.
    if (fake_internet := os.environ.get(FAKE_INTERNET_VARIABLE)) and _PRESIGNED_URL_MARKER not in url:
        url = urlsplit(url)._replace(scheme="https", netloc=fake_internet).geturl()
    return fetch(url, *checksums)


def check_urls_reachable(urls: Iterable[str]) -> None:
    """Raise Refused if any of these download URLs is unreachable from the subnets of this Lambda function.

    New instances use the same subnets. The error says what the subnets need.
    """
    for url in urls:
        host = urlsplit(url).hostname
        try:
            retry_read(
                partial(_read_first_byte if _PRESIGNED_URL_MARKER in url else _test_tcp_connection, url)
            )
        except OSError as error:
            if _is_server_error(error):  # S3 has responded, so the routes work.
                raise Refused(
                    f"S3 keeps failing to serve the bucket ({error})", RETRY_LATER_REMEDY
                ) from error
            subnets = f"from the subnets {os.environ['SUBNETS']}"
            if _PRESIGNED_URL_MARKER in url:
                remedy = "set RouteTableIds as etcd-resize vpc prints them, or correct the policy of their S3 endpoint"
                raise Refused(f"new instances cannot read the bucket {subnets} ({error})", remedy) from error
            remedy = (
                "set SubnetIds to private subnets with a NAT gateway, or PublicAddresses=on in public ones"
            )
            raise Refused(f"new instances cannot reach {host} {subnets}", remedy) from error


def retry_read(read: Callable[[], _T]) -> _T:
    """Return the result of a request that changes nothing, and retry it after a timeout, a reset or a server error."""
    for delay in RETRY_DELAYS_SECONDS:
        try:
            return read()
        except OSError as error:
            cause = getattr(error, "reason", error)  # urllib wraps the errors of a connection.
            if not (_is_server_error(error) or isinstance(cause, TimeoutError | ConnectionResetError)):
                raise
        time.sleep(delay)
    return read()


def _is_server_error(error: OSError) -> bool:
    return isinstance(error, HTTPError) and error.code >= HTTPStatus.INTERNAL_SERVER_ERROR


def _read_first_byte(url: str) -> None:
    request = urllib.request.Request(url, headers={"Range": "bytes=0-0"})  # noqa: S310 - This is a presigned S3 URL.
    with urllib.request.urlopen(request, timeout=REACHABILITY_TIMEOUT_SECONDS) as response:  # noqa: S310 - This is a presigned S3 URL.
        response.read()


def _test_tcp_connection(url: str) -> None:
    parts = urlsplit(url)
    address = (parts.hostname or "", parts.port or {"http": 80}.get(parts.scheme, 443))
    if fake_internet := os.environ.get(FAKE_INTERNET_VARIABLE):
        address = (fake_internet.partition(":")[0], int(fake_internet.partition(":")[2]))
    socket.create_connection(address, REACHABILITY_TIMEOUT_SECONDS).close()


def can_resolve(name: str) -> bool:
    """Return whether a DNS name resolves from the network in which this process runs.

    A private name does not resolve in a VPC without DNS support, or in another VPC.
    """
    try:
        return bool(socket.getaddrinfo(f"{name}.", None, type=socket.SOCK_STREAM))
    except OSError:
        return False
