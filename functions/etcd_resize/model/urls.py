"""Build and parse the URLs at which a member serves its peers, its clients and its metrics."""

from __future__ import annotations

from functools import lru_cache
from ipaddress import ip_address
from urllib.parse import urlsplit

PEER_PORT = 2380
CLIENT_PORT = 2379
METRICS_PORT = 2381


def build_peer_url(address: str, *, tls: bool = False) -> str:
    """Build the URL at which the member at ``address`` serves its peers."""
    return f"{get_url_scheme(tls=tls)}://{address}:{PEER_PORT}"


def build_client_url(address: str, *, tls: bool = False) -> str:
    """Build the URL at which the member at ``address`` serves clients."""
    return f"{get_url_scheme(tls=tls)}://{address}:{CLIENT_PORT}"


def build_metrics_url(address: str) -> str:
    """Build the URL at which Prometheus scrapes the member at ``address``.

    This endpoint requires no certificate, and gives no access to etcd's keys.
    """
    return f"http://{address}:{METRICS_PORT}"


def get_url_scheme(*, tls: bool) -> str:
    """Return the scheme of a member's URLs."""
    return "https" if tls else "http"


def is_tls(url: str) -> bool:
    """Return whether a member's URL uses TLS."""
    return url.startswith("https://")


@lru_cache
def parse_host(url: str) -> str:
    """Extract the IP address or host name from a member's URL."""
    return urlsplit(url).hostname or ""


def is_ip_address(host: str) -> bool:
    """Return whether a host is an IPv4 or IPv6 address, and not a name."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
