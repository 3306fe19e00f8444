"""Decide whether new members can join an existing cluster without harming it or its clients.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from etcd_resize.errors import RETRY_LATER_REMEDY, Problem
from etcd_resize.etcd.options import format_etcd_options
from etcd_resize.model.etcd_options import MAX_QUOTA_BYTES
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.membership import Member
from etcd_resize.model.probes.port_probes import PortProbe, PortProbes
from etcd_resize.model.urls import is_tls
from etcd_resize.planning.maintenance.housekeeping import NEARLY_FULL_FRACTION
from etcd_resize.planning.network.advertised_urls import select_remote_urls
from etcd_resize.planning.rules import compute_min_volume_gib

SNAPSHOT_REMEDY = (
    "create the stack from a snapshot instead, see docs/guides/migrating.md#migrate-through-a-snapshot"
)
_UNREADABLE_PARAMETERS = (
    "HeartbeatMilliseconds",
    "ElectionMilliseconds",
    "AutoCompactionMode",
    "AutoCompactionRetention",
    "MaxRequestBytes",
)
DEFAULT_MAX_TXN_OPS = "128"


@dataclass(frozen=True)
class NewMemberSettings:
    """The settings of the stack's new members that must fit the existing cluster."""

    tls: bool
    client_cert_auth: bool
    quota: int
    volume_gib: int
    has_own_tokens: bool = False
    """Whether ``BaseUserData`` configures the kind of tokens, for which the user is then responsible."""


def find_join_obstacles(
    settings: NewMemberSettings, members: Sequence[Member], probes: PortProbes
) -> list[Problem]:
    """Return all reasons why a join would fail, stop the cluster's writes, or lock its clients out.

    ``members`` are the members outside the stack. It is empty if the member list cannot be read.
    """
    quota_problem = _find_smaller_quota(settings, probes.clients)
    return [
        *_find_login_obstacles(settings, probes.clients),
        *([quota_problem] if quota_problem and _is_nearly_full(settings, probes.clients) else []),
        *_find_url_scheme_obstacles(settings, members),
        # A closed client port means that the member is down, which the health check reports.
        *_find_connection_obstacles(
            [[probe for probe in probes.clients if probe.connection != "closed"]], "client"
        ),
        *_find_connection_obstacles(
            ([probe for probe in probes.peers if probe.url in member.peer_urls] for member in members), "peer"
        ),
    ]


def find_name_conflict(names: Collection[str], members: Iterable[Member]) -> Problem | None:
    """Return a problem if a member outside the stack has one of the ``names`` that the stack gives its members."""
    if taken := [member for member in members if member.name in names]:
        text = f"{taken[0].label} at {taken[0].peer_urls[0]} already has the name {taken[0].name}"
        return Problem("foreign", text, "choose another ClusterName, or remove that member")
    return None


def find_v2_client_obstacle(clients: Iterable[PortProbe], options: Mapping[str, str]) -> Problem | None:
    """Return a problem if clients have used the v2 API. Call this if the new members would not serve that API.

    Such clients discover the new members by themselves, and then find no keys there. Patroni demotes its primary
    in that case. ``options`` is the parsed value of the parameter EtcdOptions.
    """
    if not (urls := [probe.url for probe in clients if probe.v2_requests]):
        return None
    value = format_etcd_options(tuple({**options, "enable-v2": "true"}.items()))
    return Problem(
        "client",
        f"clients have used the v2 API of {urls[0]} since its start, and would fail on new members, which do not"
        " serve that API",
        f"set {format_command(f'EtcdOptions={value}')}",
    )


def find_join_warnings(settings: NewMemberSettings, probes: PortProbes) -> Iterator[Problem]:
    """Yield the risks that do not prevent a join: a smaller quota, and whatever the probes have left unknown."""
    clients = probes.clients
    if (problem := _find_smaller_quota(settings, clients)) and not _is_nearly_full(settings, clients):
        yield problem

    unknown = {
        f"the quota (new members have QuotaBackendBytes={settings.quota})": all(
            probe.quota is None for probe in clients
        ),
        "whether clients need certificates (new members require them)": settings.tls
        and all(probe.requires_certificate is None for probe in clients),
        "the kind of tokens (new members do not accept JWT)": any(
            probe.has_authentication for probe in clients
        )
        and all(probe.issues_jwt is None for probe in clients),
        "whether the peer ports admit new members": all(
            probe.connection == "unknown" for probe in probes.peers
        ),
    }

    if subjects := [subject for subject, is_unknown in unknown.items() if is_unknown]:
        yield Problem("unknown", f"the existing members did not reveal {', '.join(subjects)}")


def describe_unreadable_settings(
    parameters: Mapping[str, str], options: Mapping[str, str], *, tls: bool
) -> Problem:
    """Build the warning that lists the new members' values of the settings which etcd does not reveal.

    ``options`` is the parsed value of the parameter EtcdOptions.
    """
    values = " ".join(f"{name}={parameters[name]}" for name in _UNREADABLE_PARAMETERS)
    text = (
        "the timeouts, compaction and request limits of the existing members cannot be read, so compare them with"
        f" those of new members: {values}, and max-txn-ops={options.get('max-txn-ops', DEFAULT_MAX_TXN_OPS)} in"
        " EtcdOptions. While a new member leads, its compaction applies to the whole cluster"
    )
    if tls:
        text += (
            ". The existing revocation list cannot be read either, so new members accept its certificates unless"
            " the object in ExistingTlsBucketKey has the list in its field crl"
        )
    return Problem("foreign", text)


def find_unknown_authentication(clients: Iterable[PortProbe]) -> Problem | None:
    """Return a problem if no member has revealed how clients log in, so that a lockout cannot be ruled out."""
    if any(probe.has_authentication is not None for probe in clients):
        return None
    return Problem("unknown", "no member has answered whether authentication is enabled", RETRY_LATER_REMEDY)


def find_missing_function_login(clients: Sequence[PortProbe]) -> Problem | None:
    """Return a problem if members without ``client-cert-auth`` would lock the stack's functions out."""
    if any(probe.has_authentication for probe in clients) and not any(
        probe.is_user_root for probe in clients
    ):
        return Problem(
            "login",
            "authentication is enabled, and with ClientCertAuth=off the functions' certificate names no user",
            "set EtcdUser and EtcdPasswordSecret to a user with the role root and its password",
        )
    return None


def _find_login_obstacles(settings: NewMemberSettings, clients: Sequence[PortProbe]) -> Iterator[Problem]:
    """Yield a problem for each way of logging in that the existing members accept, and new members would not."""
    # If the existing members disagree, their clients already cope with both values.
    modes = {probe.certificate_names_user for probe in clients} - {None}
    if modes == {False} and settings.client_cert_auth:
        yield Problem(
            "client",
            "the existing members ignore the common name of a client's certificate, and new members would reject"
            " clients like Patroni that have one",
            "set ClientCertAuth=off",
        )
    if modes == {True} and not settings.client_cert_auth:
        yield Problem(
            "client",
            "clients can log in to the existing members by certificate, and new members would lock them out",
            "set ClientCertAuth=on",
        )

    if urls := [probe.url for probe in clients if probe.requires_certificate is False]:
        text = f"{urls[0]} accepts clients without a certificate, and new members would lock them out"
        yield Problem("client", text, SNAPSHOT_REMEDY)

    if any(probe.issues_jwt for probe in clients) and not settings.has_own_tokens:
        yield Problem(
            "client", "the existing members issue JWT tokens, which new members reject", SNAPSHOT_REMEDY
        )


def _get_database_size(clients: Iterable[PortProbe]) -> int:
    return max((probe.database_size or 0 for probe in clients), default=0)


def _is_nearly_full(settings: NewMemberSettings, clients: Iterable[PortProbe]) -> bool:
    return _get_database_size(clients) > NEARLY_FULL_FRACTION * settings.quota


def _find_smaller_quota(settings: NewMemberSettings, clients: Sequence[PortProbe]) -> Problem | None:
    """Return a problem if new members would lower the cluster's quota, which is the smallest of any member."""
    quota = min(
        (probe.quota if probe.quota > 0 else float("inf") for probe in clients if probe.quota), default=0
    )
    if quota <= settings.quota:
        return None

    advised_quota = int(min(quota, MAX_QUOTA_BYTES))
    volume_gib = compute_min_volume_gib(advised_quota)
    volume = f" VolumeSize={volume_gib}" if volume_gib > settings.volume_gib else ""
    return Problem(
        "no-space",
        f"new members have a smaller quota than the existing ones, so the whole cluster stops accepting writes at"
        f" {settings.quota} bytes, and its database has {_get_database_size(clients)}",
        f"set QuotaBackendBytes={advised_quota}{volume} and switch Members"
        if advised_quota > settings.quota
        else "QuotaBackendBytes is at its maximum, so compact and defragment the cluster",
    )


def _find_url_scheme_obstacles(settings: NewMemberSettings, members: Sequence[Member]) -> Iterator[Problem]:
    """Yield a problem if the cluster has TLS on only some of its URLs."""
    urls_by_port = {
        "peer": [url for member in members for url in member.peer_urls],
        "client": [url for member in members for url in member.client_urls],
    }
    for port, urls in urls_by_port.items():
        if mismatched := [url for url in select_remote_urls(urls) if is_tls(url) != settings.tls]:
            text = (
                f"the {port} URL {mismatched[0]} has {'no ' if settings.tls else ''}TLS, and new members have TLS"
                " either for both clients and peers, or for neither"
            )
            yield Problem("foreign", text, SNAPSHOT_REMEDY)


def _find_connection_obstacles(groups: Iterable[Sequence[PortProbe]], port: str) -> Iterable[Problem]:
    """Return one problem for each kind of failed connection. In each group, one working URL is enough."""
    problems: dict[str, Problem] = {}
    for group in groups:
        if all(probe.connection not in {"accepted", "unknown"} for probe in group):
            for probe in group:
                problems.setdefault(probe.connection, _describe_failed_connection(probe, port))
    return problems.values()


def _describe_failed_connection(probe: PortProbe, port: str) -> Problem:
    place = f"the {port} URL {probe.url}"
    if probe.connection == "closed":
        remedy = f"run its member with this address in --listen-{port}-urls"
        return Problem("port", f"{place} refuses connections", remedy)
    if probe.connection == "wrong-host":
        remedy = "use a URL that the certificate covers, or issue the certificate again"
        return Problem("certificate", f"the certificate at {place} is for another host", remedy)
    if probe.connection == "untrusted":
        return Problem(
            "certificate",
            f"the certificate authority in ExistingTlsBucketKey does not verify {place} ({probe.tls_error})",
            f"upload the cluster's CA with its whole chain. With two CAs or auto-TLS, {SNAPSHOT_REMEDY}",
        )

    name_options = (
        "--peer-cert-allowed-cn and -hostname" if port == "peer" else "--client-cert-allowed-hostname"
    )
    return Problem(
        "certificate",
        f"{place} rejects the certificates that the stack signs ({probe.tls_error})",
        f"check which CA it trusts, and {name_options}. Otherwise, {SNAPSHOT_REMEDY}",
    )
