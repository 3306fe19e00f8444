"""Download files, and test which URLs and DNS names the subnets of the instances can reach."""

from __future__ import annotations

import math
import os
import socket
import time
import urllib.request
from collections.abc import Callable, Collection, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager
from functools import partial
from http import HTTPStatus
from typing import TypeVar
from urllib.error import HTTPError
from urllib.parse import urlsplit

from etcd_resize.errors import RETRY_LATER_REMEDY, Refused
from etcd_resize.instance.on_instance import fetch
from etcd_resize.model.health.dns_check import NameLookup

REACHABILITY_TIMEOUT_SECONDS = 3.0
"""How long the test connection to a download URL may take."""
RETRY_DELAYS_SECONDS = (1.0, 4.0)
"""The pauses before the retries of a read."""
LOOKUP_ATTEMPTS = 3
"""How often the lookup of a name must fail before that counts as evidence. A single lookup can get lost."""
LOOKUP_TIMEOUT_SECONDS = 2.0
"""How long an attempt at a lookup waits for the resolver."""
LOOKUP_PAUSE_SECONDS = 0.5
"""The pause before the next attempt at a lookup."""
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
                remedy = "set RouteTableIds to their route tables, or correct the policy of their S3 endpoint"
                raise Refused(f"new instances cannot read the bucket {subnets} ({error})", remedy) from error
            remedy = (
                "set SubnetIds to private subnets with a NAT gateway, or PublicAddresses=on in public ones"
            )
            raise Refused(f"new instances cannot reach {host} {subnets}", remedy) from error


def retry_read(read: Callable[[], _T], deadline: float = math.inf) -> _T:
    """Return the result of a request that changes nothing, and retry it after a timeout, a reset or a server error.

    No retry begins after ``deadline``, which is a value of ``time.monotonic``.
    """
    for delay in RETRY_DELAYS_SECONDS:
        try:
            with close_error_response():
                return read()
        except OSError as error:
            cause = getattr(error, "reason", error)  # urllib wraps the errors of a connection.
            is_transient = _is_server_error(error) or isinstance(cause, TimeoutError | ConnectionResetError)
            if not is_transient or time.monotonic() + delay >= deadline:
                raise
        time.sleep(delay)
    with close_error_response():
        return read()


@contextmanager
def close_error_response() -> Iterator[None]:
    """Close the response of an HTTPError that the block raises. urllib leaves its connection open."""
    try:
        yield
    except HTTPError as error:
        error.close()
        raise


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
        return bool(resolve_name(name))
    except OSError:
        return False


def resolve_name(name: str) -> list[str]:
    """Return the IPv4 addresses of a DNS name, as a client in this network gets them. Raises OSError without any."""
    answers = socket.getaddrinfo(f"{name}.", None, socket.AF_INET, socket.SOCK_STREAM)
    return [str(address[0]) for *_, address in answers]


def look_up_names(
    names: Collection[str], resolve: Callable[[str], list[str]], sleep: Callable[[float], None]
) -> dict[str, NameLookup]:
    """Look the names up concurrently with ``resolve``, and repeat each lookup that fails.

    A lookup cannot be cancelled, so it is abandoned after its timeout. Its answer still counts if it arrives during a
    later attempt.
    """
    attempts: dict[str, list[Future[list[str]]]] = {name: [] for name in names}
    lookups = dict.fromkeys(names, NameLookup())

    for number in range(LOOKUP_ATTEMPTS):
        if not (unresolved := [name for name, lookup in lookups.items() if not lookup.addresses]):
            break
        sleep(LOOKUP_PAUSE_SECONDS if number else 0.0)

        pool = ThreadPoolExecutor(len(unresolved), thread_name_prefix="lookups")
        for name in unresolved:
            attempts[name].append(pool.submit(resolve, name))
        pool.shutdown(wait=False)

        wait([attempts[name][-1] for name in unresolved], LOOKUP_TIMEOUT_SECONDS)
        lookups |= {name: _summarize_attempts(attempts[name]) for name in unresolved}

    return lookups


def _summarize_attempts(attempts: Iterable[Future[list[str]]]) -> NameLookup:
    """Return the addresses of the first attempt that has succeeded, or else the error of the last finished one."""
    reason = "the resolver does not answer"
    for attempt in filter(Future.done, attempts):
        try:
            return NameLookup(tuple(sorted(set(attempt.result()))))
        except socket.gaierror as error:
            reason = error.strerror or str(error)
    return NameLookup(error=reason)
