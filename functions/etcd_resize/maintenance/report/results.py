"""Define what a health check observes, and what it concludes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum

from etcd_resize.errors import Problem
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.certificates.certificate_fields import AuthorityExpiry
from etcd_resize.model.certificates.client_registry import ClientRegistry
from etcd_resize.model.health.history import HealthHistory
from etcd_resize.model.health.report import ReportedMember
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.maintenance.jobs import Job
from etcd_resize.model.membership import ClusterView, Member
from etcd_resize.model.plan import Step
from etcd_resize.model.probes.endpoints import VoterCheck
from etcd_resize.model.probes.load import LiveData
from etcd_resize.model.probes.member_metrics import MemberMetrics
from etcd_resize.model.probes.peer_links import PeerLinks
from etcd_resize.model.records import ManagedMember, State
from etcd_resize.model.recovery.snapshots import SnapshotCheckResult, SnapshotCopyRecord
from etcd_resize.model.replacement import AutomaticRestart
from etcd_resize.planning.health.causes import find_causes
from etcd_resize.planning.health.comparison import Comparison
from etcd_resize.planning.health.dns_check import NameEvidence, NameVerdict
from etcd_resize.planning.health.evidence import MemberEvidence, collect_evidence

DAY_SECONDS = 86400.0


class Topic(StrEnum):
    """A part of the health report without which the rest is still valid. Its value is the subject of a sentence."""

    SIZE = "the stack's ClusterSize"
    SNAPSHOT = "the age of the newest snapshot"
    SNAPSHOT_CHECK = "the result of the last snapshot check"
    SNAPSHOT_COPY = "the age of the newest copy of a snapshot"
    SNAPSHOT_KEY = "whether SnapshotKeyArn is usable"
    FUNCTION_CERTIFICATE = "the expiry of the function's certificate"
    AUTHORITY = "the expiry of the certificate authority"
    DNS = "the result of the last change of the DNS records"
    NAMES = "whether new clients can connect by name"
    LIVE_DATA = "the size of the current keys"
    IMAGES = "the age of the members' images"
    NEWER_ETCD = "whether etcd has a newer patch release"
    SCHEDULED_STOPS = "whether AWS plans to stop an instance"
    HISTORY = "the history of the health checks"


@dataclass(frozen=True)
class Observations:
    """The input of the health report. Times are in seconds, sizes in bytes."""

    cluster: str
    now: float
    state: State
    """The stored state of the stack."""
    view: ClusterView | None = None
    """None if no member of the cluster responds, or if etcd rejects the functions' user."""
    foreign_view: ClusterView | None = None
    """The cluster that answers instead, if no member has the stored cluster ID."""
    comparison: Comparison = field(default_factory=Comparison)
    """How the members differ from the records and from each other."""
    problem: Problem | None = None
    """Why no member responds, or why etcd does not let the functions take snapshots or change members."""
    locked_out: bool = False
    """Whether etcd rejects the functions' user. The cluster then has a quorum, although there is no ``view``."""
    voter_tests: Mapping[int, VoterCheck] = field(default_factory=dict)
    """The test results of the voters that respond, by member ID."""
    no_member_responds: bool = False
    """Whether there is no ``view`` because no member has reported its status."""
    instance_statuses: Mapping[Identity, InstanceStatus] = field(default_factory=dict)
    """What the agent of each of the stack's members reports."""
    metrics: Mapping[str, MemberMetrics] = field(default_factory=dict)
    """The metrics of the members that serve them, by address."""
    history: HealthHistory = field(default_factory=HealthHistory)
    """What this check and the ones before it have found."""
    planned_restarts: frozenset[str] = frozenset()
    """The IDs of the members that were just restarted, paused or drained on purpose. They are looked up only if a
    member is unhealthy or has dropped out."""
    links: PeerLinks | None = None
    """The connections between the members, or None if they are unknown."""
    live_data: LiveData | None = None
    """The size of the current keys, or None if it was not measured."""
    snapshot_at: float | None = None
    """When the newest snapshot was stored; None without a snapshot."""
    snapshot: str = ""
    """URI of the newest snapshot; empty without one."""
    snapshot_size: int | None = None
    """The size of the newest snapshot. It is looked up only if no member reports the size of its database."""
    max_snapshot_age: float | None = None
    """The maximum age of the newest snapshot, or None for no limit."""
    copy_status: SnapshotCopyRecord | None = None
    """The status of the newest snapshot copy, or None if the stack makes no copies."""
    key_problem: Problem | None = None
    """Why snapshots do not get the key that ``SnapshotKeyArn`` names. With the kind "key", none can be stored."""
    last_check: SnapshotCheckResult | None = None
    """The result of the last snapshot check, or None if there was none."""
    max_check_age: float | None = None
    """The maximum age of the last snapshot check, or None for no limit."""
    check_memory_mb: int = 0
    """The current memory size of the function that checks snapshots; 0 if it is unknown."""
    certificate_expiry: float = 0.0
    """The expiry of the certificate that this function presents to the members, or 0 without one."""
    ca_expiry: AuthorityExpiry = field(default_factory=AuthorityExpiry)
    is_joined: bool = False
    """Whether the stack has ExistingEndpoints."""
    clients: ClientRegistry | Problem = field(default_factory=ClientRegistry)
    """The client certificates, or why they are not known."""
    authorities: tuple[int, ...] = (1,)
    """The value of the parameter TlsAuthorities."""
    newest_image: str = ""
    """The image that new members get."""
    image_creation_times: Mapping[str, float | None] = field(default_factory=dict)
    """The creation time of ``newest_image`` and of each member's image. It is None for a deregistered image."""
    scheduled_stops: Mapping[str, str] = field(default_factory=dict)
    """The date of each stop that AWS is known to have scheduled, by instance ID."""
    paused_patroni: tuple[str, ...] | None = None
    """The prefixes of the Patroni clusters that are still paused by a recovery, or None if that is unknown."""
    has_authentication: bool | None = None
    """Whether etcd's authentication is enabled, or None if that is unknown."""
    newer_etcd: str = ""
    """The newest patch release of etcd, if a member has an older one."""
    quota: int = 0
    """Maximum database size of a new member."""
    image_lookup_problem: Problem | None = None
    """Why AWS did not return all data about the images."""
    join_problems: tuple[Problem, ...] = ()
    """The settings with which a new member could not join, and the notices about its options."""
    dns_problem: str = ""
    """Why the last publication of the voters' addresses has failed, or empty if it has succeeded."""
    dns_lookup_command: str = ""
    """The deployment that looks up the stack's domain again, or empty if the stack has none."""
    names: NameEvidence | None = None
    """What is known about the DNS names, or None if the stack has none, or may be changing them."""
    deployed: StackDescription | None = None
    """CloudFormation's description of the stack, or None if it is unknown."""
    size: int = 0
    """The value of ClusterSize. It is 0 during an update or if it is unknown, and then the last reconciled list of
    members counts."""
    unknown: Mapping[Topic, str] = field(default_factory=dict)
    """Why each of these topics could not be read. Their fields have the default values, which then mean nothing."""

    def with_unknown(self, topic: Topic, reason: str) -> Observations:
        """Return a copy that records why a topic could not be read."""
        return replace(self, unknown={**self.unknown, topic: reason})

    def get_age(self, since: float | None) -> float | None:
        """Return the seconds that have passed since a time, or None if ``since`` is None."""
        return None if since is None else max(0.0, self.now - since)

    @property
    def is_stack_changing(self) -> bool | None:
        """Return whether CloudFormation is changing the stack, or None if that is unknown."""
        return self.deployed.status.is_changing if self.deployed else None

    @property
    def members_without_data(self) -> frozenset[Identity]:
        """Return the members whose data directory has lost its data, so that their etcd does not start."""
        return frozenset(
            identity
            for identity, status in self.instance_statuses.items()
            if status.data_lost and not self._get_evidence(identity).is_responding
        )

    @property
    def evidence(self) -> list[MemberEvidence]:
        """Return what is known about each of the stack's members, except those that the cluster does not list."""
        return [
            replace(
                self._get_evidence(managed.identity),
                instance_type=managed.launch_settings.get("InstanceType", ""),
                had_deleted_files=managed.instance in self.history.instances_with_deleted_files,
            )
            for managed in self.state.members
            if not self.view or self.view.find_member_by_url(managed.identity.peer_url)
        ]

    @property
    def evidence_by_instance(self) -> dict[str, MemberEvidence]:
        """Return what is known about each of the stack's members, by the ID of its instance."""
        return {managed.instance: self._get_evidence(managed.identity) for managed in self.state.members}

    def _get_evidence(self, identity: Identity) -> MemberEvidence:
        return collect_evidence(identity, self.view, self.instance_statuses, self.metrics, self.history)

    @property
    def causes(self) -> list[Problem]:
        """Return why the stack's members are not healthy."""
        explained = {problem.member for problem in self.comparison.problems}
        members = self.evidence
        if not (self.view or self.no_member_responds):
            # Something answers, but is of no use. Only an agent can tell that its own etcd is down.
            members = [
                member for member in members if member.status.fatal_error or member.status.port_conflict
            ]
        return [cause for cause in find_causes(members, self.links) if cause.member not in explained]

    @property
    def is_key_unusable(self) -> bool:
        """Return whether the snapshots' key must count as unusable, because its test has failed or has no result."""
        return Topic.SNAPSHOT_KEY in self.unknown or bool(self.key_problem and self.key_problem.kind == "key")

    @property
    def copy_age(self) -> float | None:
        """Return the age of the newest copy in another region or account, or None if there is no copy."""
        return (
            self.get_age(self.copy_status.taken_at)
            if self.copy_status and self.copy_status.taken_at
            else None
        )


@dataclass(frozen=True)
class AutomationStatus:
    """The current status of healing, which replaces dead members, or of refreshing, which replaces old images."""

    step: Step | Problem | None = None
    """The current step, or the problem that prevents one. It is None if there is nothing to do."""
    warnings: tuple[Problem, ...] = ()
    """Problems that are worth knowing in advance, such as an instance that AWS will stop."""
    alarm: bool = False
    """Whether healing would be unable to replace a member now, or the last refresh has left old members."""

    @property
    def step_text(self) -> str:
        """Return the current step as text, or an empty string if there is none."""
        return str(self.step or "")


@dataclass(frozen=True)
class HealthCheck:
    """The result of one health check, from which the report and the metrics are made.

    During a resize, ``unexpected_members`` and ``missing_members`` can contain the member that is joining or
    leaving.
    """

    observed: Observations
    state: str
    """``healthy`` (all desired members are present and healthy), ``degraded`` (a quorum is serving) or
    ``unavailable``."""
    size: int
    """Number of members that the stack wants."""
    own_member_count: int
    """The number of ``members`` that belong to this stack, according to the stored state."""
    members: tuple[ReportedMember, ...]
    """An entry for each member of ``view``, in the same order."""
    unexpected_members: tuple[Member, ...]
    """The members of this stack that are in the cluster, but are not among the desired members."""
    missing_members: tuple[DesiredMember, ...]
    """Members that are in the stored state, but not in the cluster."""
    snapshot_age_ratio: float | None
    """The age of the newest snapshot divided by its maximum age, or None without a maximum. If there is no
    snapshot, the age of the cluster is used."""
    problems: tuple[Problem, ...]
    """The current problems, with the most severe one first."""
    warnings: tuple[Problem, ...]
    """The problems that will arise unless something is done."""
    names: NameVerdict = field(default_factory=NameVerdict)
    """What a new client sees. Its findings are among those above, but never change ``state``."""
    healing: AutomationStatus | None = None
    refreshing: AutomationStatus | None = None
    """The status of healing and of refreshing. Each is None if that feature is turned off."""
    scheduled_jobs: tuple[Job, ...] = ()
    """The jobs that are turned on."""
    restarts: tuple[AutomaticRestart, ...] = ()
    """The automatic restarts of the last days, including one that this check has made."""

    @property
    def view(self) -> ClusterView | None:
        """Return the view of the cluster, or None if no member responds."""
        return self.observed.view


def find_managed_member(state: State, member: Member) -> ManagedMember | None:
    """Return the member's entry in the stored state, or None if the member does not belong to this stack."""
    return next((managed for managed in state.members if managed.identity.address in member.hosts), None)


def format_member_name_address_and_instance(member: DesiredMember) -> str:
    """Format a member as "<name> at <address> on <instance ID>"."""
    return f"{member.name} at {member.identity.address} on {member.instance}"


def get_days_until_function_certificate_expires(observed: Observations) -> float | None:
    """Return the days until the Lambda function's etcd client certificate expires, or None without TLS."""
    return (observed.certificate_expiry - observed.now) / DAY_SECONDS if observed.certificate_expiry else None
