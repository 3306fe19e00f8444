"""Examine a running cluster before new members join it.

``planning.adoption.existing_cluster`` and ``planning.adoption.join_version`` make the decisions.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress

from etcd_resize.certificates import issuing
from etcd_resize.cloudformation.member_spec import choose_etcd_source, collect_user_configuration
from etcd_resize.cloudformation.properties import Settings
from etcd_resize.cloudformation.stored_settings import changes_settings
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import CannotJoin, InvalidRequest, Problem, Refused, Retryable
from etcd_resize.etcd import releases
from etcd_resize.instance.userdata import RENDERERS
from etcd_resize.model.membership import ClusterView, Member
from etcd_resize.model.probes.port_probes import PortProbes
from etcd_resize.model.records import State
from etcd_resize.model.urls import is_tls
from etcd_resize.planning import v2_api
from etcd_resize.planning.adoption import existing_cluster as decisions
from etcd_resize.planning.adoption import join_version
from etcd_resize.planning.network.advertised_urls import select_remote_urls
from etcd_resize.planning.new_members import VERSION_PARAMETERS

PROBE_ATTEMPTS = 2
"""How often the ports are probed while no member reveals how clients log in, as during an election."""
_TOKEN_OPTION_PATTERN = re.compile(rb"(?:etcd_|-)auth.token(?!.ttl)", re.IGNORECASE)
_LOGIN_PARAMETERS = ("ClientCertAuth", "EtcdUser", "EtcdPasswordSecret")


@contextmanager
def add_join_obstacles_to_refusal(stack: ManagedStack, state: State) -> Iterator[None]:
    """Extend a refusal of a first join with all other obstacles, so that one more deployment is enough."""
    try:
        yield
    except Refused as refusal:
        if state.members:
            raise

        try:
            view = stack.connect(state).view()
        except (Refused, Retryable):
            view = ClusterView(0, (), has_quorum=False)
        try:
            probes = _probe_ports(stack, state, view.members)
        except (Refused, Retryable):
            probes = PortProbes()

        obstacles = _find_obstacles(stack, view, view.members, probes)
        if not obstacles:
            raise
        # An obstacle of the same kind is the more precise description.
        is_covered = any(obstacle.kind == refusal.problem.kind for obstacle in obstacles)
        raise CannotJoin.from_problems(
            obstacles if is_covered else [refusal.problem, *obstacles]
        ) from refusal


def examine_existing_members(stack: ManagedStack, state: State, view: ClusterView) -> list[str]:
    """Compare the stack's settings with the members of the cluster that it joins, and return the warnings.

    Raises CannotJoin if a first join would do harm. A stack that has already joined only gets warnings, because it
    must still be able to replace and remove its members.
    """
    members = [member for member in view.members if not member.hosts & state.addresses]
    if not (stack.settings.endpoints and members):
        return []

    try:
        probes = _probe_ports(stack, state, members)
    except (Refused, Retryable):
        if not state.members:
            raise
        probes = PortProbes()

    settings = _summarize_settings(stack.settings)
    obstacles = _find_obstacles(stack, view, members, probes)
    obstacles += filter(None, [decisions.find_unknown_authentication(probes.clients)])
    if obstacles and not state.members:
        raise CannotJoin.from_problems(obstacles)
    if stack.settings.size > len(state.members) and (
        conflict := _find_name_conflict(stack.settings, members)
    ):
        raise Refused(conflict.text, "remove that member before you add more")

    unreadable = decisions.describe_unreadable_settings(
        dict(stack.settings.launch_settings), dict(stack.settings.etcd_options), tls=settings.tls
    )
    return list(map(str, (*obstacles, *decisions.find_join_warnings(settings, probes), unreadable)))


def check_upgrade_keeps_login(stack: ManagedStack, state: State, view: ClusterView) -> None:
    """Raise Refused if an update of an adopted cluster selects etcd 3.5, which would reject the functions' tokens.

    A learner issues no tokens, so the functions could not observe the first new member. An update that keeps the
    selected etcd is never refused, and neither is one that finishes an upgrade.
    """
    settings = stack.settings
    record = stack.stored_settings
    if settings.endpoints or not settings.user or stack.can_log_in_by_certificate:
        return
    if not changes_settings(record, *VERSION_PARAMETERS):
        return
    if not releases.is_3_4(view.version) or any(
        releases.is_newer_than_3_4(voter.health.version) for voter in view.voters
    ):
        return

    new = _predict_new_etcd(stack, view.version)
    text = join_version.describe_token_conflict(new, [view.version]) if new else ""
    if text and stack.connect(state).asks_for_users():
        raise Refused(
            text, "disable authentication for the upgrade, see docs/guides/upgrading-etcd.md#from-34-to-35"
        )


def check_logins_without_client_cert_auth(stack: ManagedStack, state: State) -> str:
    """Raise Refused if ``ClientCertAuth=off`` would lock out the functions, or a client that the stack knows.

    Otherwise, return a warning about other clients, or an empty string. The password is tested separately, because
    the functions do not use it as long as their certificate works.
    """
    is_unchanged = not changes_settings(stack.stored_settings, *_LOGIN_PARAMETERS)
    if is_unchanged or not stack.authority or stack.can_log_in_by_certificate:
        return ""

    registry = stack.services.state_store.read_client_certificate_registry(stack.prefix)
    if names := [issued.name for issued in registry.newest_certificates if issued.kubernetes]:
        raise Refused(
            f"ClientCertAuth=off would lock out the clients that log in by certificate: {', '.join(names)}",
            "set ClientCertAuth=on, or revoke these clients first",
        )

    urls = state.endpoints or stack.settings.endpoints
    if not urls or state.restarts_on_new_instances:  # The restore checks the users in its snapshot.
        return ""
    clients = stack.connect(state).probe_ports(urls, (), None).clients
    if problem := decisions.find_unknown_authentication(clients) or decisions.find_missing_function_login(
        clients
    ):
        raise Refused.from_problem(problem)

    if stack.settings.client_cert_auth or not any(probe.certificate_names_user for probe in clients):
        return ""
    text = "with ClientCertAuth=off, no client can log in to a new member by certificate"
    return str(Problem("client", text, "give each client a password before you add or replace members"))


def _find_obstacles(
    stack: ManagedStack, view: ClusterView, members: Sequence[Member], probes: PortProbes
) -> list[Problem]:
    """Return all reasons against a first join. ``members`` are the members outside the stack."""
    obstacles = [
        *decisions.find_join_obstacles(_summarize_settings(stack.settings), members, probes),
        _find_name_conflict(stack.settings, members),
    ]

    if view.version and (new := _predict_new_etcd(stack, view.version)):
        obstacles.append(_find_version_obstacle(stack, new, view, probes))
        user_configuration = collect_user_configuration(stack.settings)
        # A version without the v2 API has a refusal of its own, because no option helps there.
        if v2_api.is_supported_by(new.version) and not v2_api.is_served_by_new_members(
            new.version, user_configuration
        ):
            options = dict(stack.settings.etcd_options)
            obstacles.append(decisions.find_v2_client_obstacle(probes.clients, options))
    return list(filter(None, obstacles))


def _find_name_conflict(settings: Settings, members: Sequence[Member]) -> Problem | None:
    """Return a problem if the name of one of the stack's members is taken.

    Only template.yaml sets replacement markers. Other templates choose their own names, which are checked later.
    """
    if not settings.replacement_parameters:
        return None
    names = [f"{settings.cluster}-{number}" for number in range(1, settings.size + 1)]
    return decisions.find_name_conflict(names, members)


def _predict_new_etcd(stack: ManagedStack, cluster_version: str) -> join_version.NewEtcd | None:
    """Return the etcd that new members will run, or None if no release can be chosen for them yet.

    In the latter case, the settings are refused later, unless a release of the cluster's version is found on GitHub.
    """
    settings = stack.settings
    try:
        source = choose_etcd_source(settings, cluster_version)
    except InvalidRequest:
        return None

    version = source.version
    install_method = RENDERERS[settings.dialect].install_method
    if not (source.release or source.image) and install_method == "archive":
        version = releases.find_debian_package_version(stack.stored_settings.image_name)
    has_mirror = bool(settings.release or settings.image)
    return join_version.NewEtcd(
        version,
        is_requested=has_mirror or bool(settings.version.name),
        can_pin_version=bool(install_method) and not has_mirror,
    )


def _find_version_obstacle(
    stack: ManagedStack, new: join_version.NewEtcd, view: ClusterView, probes: PortProbes
) -> Problem | None:
    """Return a problem if the version of new members would break logins, or would upgrade the cluster unasked."""
    versions = [member.health.version for member in view.members]
    has_simple_tokens = any(probe.has_authentication and not probe.issues_jwt for probe in probes.clients)
    if has_simple_tokens and (text := join_version.describe_token_conflict(new, versions)):
        remedy = _describe_matching_parameter(stack, view.version)
        if releases.is_3_4(view.version) and any(map(releases.is_newer_than_3_4, versions)):
            remedy = "bring all members to one minor version, or disable authentication until they have one"
        return Problem("client", text, remedy)

    if text := join_version.describe_unrequested_change(new, view.version):
        remedy = _describe_matching_parameter(stack, view.version)
        if RENDERERS[stack.settings.dialect].install_method:
            remedy += (
                f" to keep the minor version, or EtcdVersion={releases.DISTRIBUTION} to accept the other etcd"
            )
        return Problem("outdated", text, remedy)
    return None


def _describe_matching_parameter(stack: ManagedStack, cluster_version: str) -> str:
    """Describe the parameter that gives new members the cluster's minor version, with a checksum if it needs one."""
    settings = stack.settings
    install_method = RENDERERS[settings.dialect].install_method
    release = join_version.choose_matching_release(cluster_version, install_method)
    if settings.release or settings.image:
        return f"set {'EtcdRelease' if settings.release else 'EtcdImage'} to etcd {release}"

    checksum = ""
    if install_method == "archive" and release not in releases.ARCHIVE_CHECKSUMS:
        architecture = releases.substitute_architecture_in_url("{arch}", stack.stored_settings.architecture)
        with suppress(Refused):  # The description then says where the checksum is published.
            checksum = stack.services.fetch_checksums(release).get(architecture, "")
    return join_version.describe_release_parameter(release, install_method, checksum)


def _summarize_settings(settings: Settings) -> decisions.NewMemberSettings:
    return decisions.NewMemberSettings(
        tls=settings.tls_settings is not None,
        client_cert_auth=settings.client_cert_auth,
        quota=settings.quota,
        volume_gib=settings.volume_gib,
        has_own_tokens=bool(_TOKEN_OPTION_PATTERN.search(collect_user_configuration(settings))),
    )


def _probe_ports(stack: ManagedStack, state: State, members: Sequence[Member]) -> PortProbes:
    """Probe the healthy voters among ``members``. Before the first join, ExistingEndpoints is probed, too."""

    def select_urls(urls: Iterable[str]) -> list[str]:
        return [url for url in select_remote_urls(urls) if is_tls(url) == bool(stack.authority)]

    voters = [member for member in members if member.health.serving and not member.is_learner]
    client_urls = {
        *(() if state.members else stack.settings.endpoints),
        *select_urls(url for voter in voters for url in voter.client_urls),
    }
    peer_urls = select_urls(url for voter in voters for url in voter.peer_urls)
    peer_credentials = issuing.issue_peer_probe_credentials(stack.authority) if stack.authority else None
    gateway = stack.connect(state)
    for _ in range(PROBE_ATTEMPTS if voters else 1):
        probes = gateway.probe_ports(sorted(client_urls), peer_urls, peer_credentials)
        if not decisions.find_unknown_authentication(probes.clients):
            break
    return probes
