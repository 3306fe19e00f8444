"""Download files, and test which URLs and DNS names the subnets of the instances can reach."""

from __future__ import annotations

import os
import socket
import urllib.request
from collections.abc import Iterable
from urllib.parse import urlsplit

from etcd_resize.errors import Refused
from etcd_resize.instance.on_instance import fetch

REACHABILITY_TIMEOUT_SECONDS = 3.0
"""How long the test connection to a download URL may take."""
FAKE_INTERNET_VARIABLE = "INTERNET_ON_LOOPBACK"
"""In the playground, this environment variable holds the ``host:port`` of a local server that replaces the internet."""
_PRESIGNED_URL_MARKER = "X-Amz-Signature="
"""The text that every presigned S3 URL contains."""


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
            _read_first_byte(url) if _PRESIGNED_URL_MARKER in url else _test_tcp_connection(url)
        except OSError as error:
            subnets = f"from the subnets {os.environ['SUBNETS']}"
            if _PRESIGNED_URL_MARKER in url:
                remedy = "set RouteTableIds as etcd-resize vpc prints them, or correct the policy of their S3 endpoint"
                raise Refused(f"new instances cannot read the bucket {subnets} ({error})", remedy) from error
            remedy = (
                "set SubnetIds to private subnets with a NAT gateway, or PublicAddresses=on in public ones"
            )
            raise Refused(f"new instances cannot reach {host} {subnets}", remedy) from error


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
