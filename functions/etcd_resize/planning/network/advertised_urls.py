"""Check that a new instance can reach the members of an existing cluster at their advertised URLs.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from ipaddress import ip_address, ip_network
from urllib.parse import urlsplit

from etcd_resize.model.membership import ClusterView, Member, format_hex_id
from etcd_resize.model.plan import Refuse
from etcd_resize.model.urls import is_ip_address, parse_host

_UNREACHABLE_TEXT = "which no other machine can reach"
_DNS_REMEDY = "add the name to a private hosted zone"
_LOOPBACK_NETWORKS = (ip_network("127.0.0.0/16"), ip_network("::1"))
"""The addresses that always refer to the local host: 127.0.0.1, and 127.0.1.1, which Debian uses for its own host
name. Other loopback addresses are allowed, because the playground assigns them to machines that run as processes."""


def collect_dns_names(view: ClusterView) -> set[str]:
    """Return the DNS names in the members' peer URLs and client URLs.

    IP addresses are left out. Names without a dot are also left out, because each host completes them with its own
    search domain.
    """
    hosts = {host for member in view.members for host in member.hosts}
    return {host for host in hosts if "." in host and not is_ip_address(host)}


def plan_refusal_if_unreachable_urls(
    members: Iterable[Member], unresolved_names: Collection[str]
) -> Refuse | None:
    """Return a ``Refuse`` step if all peer URLs or all client URLs of a member are unreachable, or else None.

    A URL counts as unreachable if its host refers to the local machine, or is in ``unresolved_names``. That
    collection contains the host names that DNS cannot resolve.
    """

    def is_unreachable(url: str) -> bool:
        return parse_host(url) in unresolved_names or _is_local_host(parse_host(url))

    for member in members:
        urls = {
            port: urls[0]
            for port, urls in (("peer", member.peer_urls), ("client", member.client_urls))
            if urls and all(map(is_unreachable, urls))
        }
        if urls:
            places = " and ".join(f"the {port} URL {url}" for port, url in urls.items())
            reason = _UNREACHABLE_TEXT
            remedy = _build_remedy(member, urls)
            if all(parse_host(url) in unresolved_names for url in urls.values()):
                reason = "which the VPC's DNS does not resolve"
                remedy = f"{_DNS_REMEDY}, or {remedy}"
            return Refuse(f"{member.label} advertises {places}, {reason}", remedy)
    return None


def _build_remedy(member: Member, urls: Mapping[str, str]) -> str:
    """Describe how a member gets reachable URLs. ``urls`` has the unreachable ``peer`` URL, ``client`` URL, or both."""
    flags = {"peer": "--listen-peer-urls", "client": "--advertise-client-urls"}
    restart = "start it with " + " ".join(
        f"{flags[port]}={_mask_url_host(url)}" for port, url in urls.items()
    )
    if "peer" not in urls:
        return restart
    peer_url = _mask_url_host(urls["peer"])
    return f"{restart}, then run etcdctl member update {format_hex_id(member.id)} --peer-urls={peer_url}"


def select_remote_urls(urls: Iterable[str]) -> list[str]:
    """Return the HTTP and HTTPS URLs that do not refer to the local host."""
    return [url for url in urls if url.startswith("http") and not _is_local_host(parse_host(url))]


def _is_local_host(host: str) -> bool:
    """Return whether a host name or address always refers to the local host."""
    if not is_ip_address(host):
        return host == "localhost"
    return ip_address(host).is_unspecified or any(
        ip_address(host) in network for network in _LOOPBACK_NETWORKS
    )


def _mask_url_host(url: str) -> str:
    """Replace the host in ``url`` with the placeholder ``<its address>``.

    Error messages use the result in the commands that they suggest.
    """
    parts = urlsplit(url)
    return f"{parts.scheme}://<its address>:{parts.port}"
