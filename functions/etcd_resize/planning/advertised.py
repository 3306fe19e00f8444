"""Whether the URLs that the members of an existing cluster advertise lead to them from a new instance. PURE."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from ipaddress import ip_address, ip_network
from urllib.parse import urlsplit

from etcd_resize.model.membership import ClusterView, Member, hex_id, host_of
from etcd_resize.model.plan import Refuse

_NOWHERE = "which no other machine can reach"
_OWN = (ip_network("127.0.0.0/16"), ip_network("::1"))
"""Addresses that lead each machine to itself: 127.0.0.1, or on Debian 127.0.1.1 for its own name. In the playground,
machines that are processes have other loopback addresses."""


def dns_names(view: ClusterView) -> set[str]:
    """The names in the members' URLs that DNS must know. A machine completes one without a dot by itself."""
    hosts = {host for member in view.members for host in member.hosts}
    return {host for host in hosts if "." in host and not _is_address(host)}


def misled(members: Iterable[Member], unknown: Collection[str]) -> Refuse | None:
    """A member whose advertised URLs do not lead to it from another machine. One URL that does is enough."""

    def leads_nowhere(url: str) -> bool:
        return host_of(url) in unknown or _is_own(host_of(url))

    for member in members:
        if member.peer_urls and all(map(leads_nowhere, member.peer_urls)):
            url = member.peer_urls[0]
            advice = f"run etcdctl member update {hex_id(member.id)} --peer-urls={_corrected(url)}"
            return Refuse(f"{member.label} advertises the peer URL {url}, {_NOWHERE}", advice)
        if member.client_urls and all(map(leads_nowhere, member.client_urls)):
            url = member.client_urls[0]
            advice = f"start it with --advertise-client-urls={_corrected(url)}"
            return Refuse(f"{member.label} advertises the client URL {url}, {_NOWHERE}", advice)
    return None


def _is_own(host: str) -> bool:
    """Whether it leads each machine to itself."""
    if not _is_address(host):
        return host == "localhost"
    return ip_address(host).is_unspecified or any(ip_address(host) in network for network in _OWN)


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def _corrected(url: str) -> str:
    parts = urlsplit(url)
    return f"{parts.scheme}://<its address>:{parts.port}"
