"""The stored state of a stack, as JSON in its bucket, and how CloudFormation describes a stack.

An earlier release or a later one may have written the JSON. A missing field gets its default, and an unknown field is
left out.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from etcd_resize.model.membership import DesiredMember, Identity
from etcd_resize.model.specs import OPTIONAL, ROOT_DEVICE, UNTUNED, Archives, Restoration

MEMBERS = range(1, 8)
"""The numbers of the members that a stack can have."""
AUTOMATIC = "AutomaticReplacement"
"""The parameter with which the stack and ``etcd-resize`` replace members."""
_ALL = "all"


@dataclass(frozen=True)
class Markers:
    """The replacement markers of the members 1 to 7, which only ``planning.replacing`` changes. Empty if not known."""

    current: tuple[str, ...] = ()
    """``blue`` or ``green`` for each member. Changing the marker replaces the member."""
    asked: tuple[str, ...] = ()
    """Parameters ``Members`` and ``Replace<number>`` for each member, when ``current`` was chosen."""
    automatic: int = 0
    """Number of the last ``AutomaticReplacement``."""


NO_MARKERS = Markers()


@dataclass(frozen=True)
class AutomaticReplacement:
    """A replacement of members that the stack or ``etcd-resize`` requests."""

    number: int = 0
    """Each replacement has a higher number than the last."""
    members: tuple[int, ...] = ()
    """Numbers of the members; empty for all."""

    @classmethod
    def parse(cls, text: str) -> AutomaticReplacement:
        """From a text like ``3-2``, ``4-1,3`` or ``5-all``. An empty one asks for nothing."""
        number, _, members = text.partition("-")
        return cls(int(number or 0), () if members in {"", _ALL} else tuple(map(int, members.split(","))))

    def __str__(self) -> str:
        return f"{self.number}-{','.join(map(str, self.members)) or _ALL}"


CLEAN_UP = "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS"
"""The state of a stack whose update has succeeded, while CloudFormation deletes what the new template lacks."""


@dataclass(frozen=True)
class Deployed:
    """What CloudFormation reports about a stack."""

    status: str
    role: str = ""
    """Service role that the stack was deployed with; empty for none."""
    parent: str = ""
    """Stack that this stack is nested in; empty for none."""
    parameters: Mapping[str, str] = field(default_factory=dict)
    tags: Mapping[str, str] = field(default_factory=dict)


def stack_name(stack_id: str) -> str:
    """The name in a stack's ARN: ``arn:…:stack/<name>/<uuid>``."""
    return stack_id.partition("/")[2].partition("/")[0]


def cluster_token(cluster: str, stack_id: str, recoveries: int = 0) -> str:
    """etcd's token of a stack's cluster. Another one for each time that the cluster has begun anew."""
    return "-".join([cluster, stack_id.rsplit("/", 1)[-1][:8], *([str(recoveries)] if recoveries else [])])


def child_of(parent: str, stack_id: str) -> bool:
    """Whether this is the ID of a stack that is, or was, nested in ``parent``.

    CloudFormation calls it ``<parent>-<logical ID>-<6 to 13 capital letters and digits>``.
    """
    nested = rf"{re.escape(stack_name(parent))}-[A-Za-z0-9]+-[A-Z0-9]{{6,13}}"
    same_account = parent.partition("/")[0] == stack_id.partition("/")[0]
    return same_account and re.fullmatch(nested, stack_name(stack_id)) is not None


@dataclass(frozen=True)
class MemberRecord:
    """The answer of ``Custom::EtcdMember``. It is repeated word for word as long as the instance exists."""

    state: str
    """``added``, or ``left`` after the Delete of the resource."""
    request_id: str = ""
    """ID of the event that created the member."""
    answer: tuple[tuple[str, str], ...] = ()
    settings: tuple[tuple[str, str], ...] = ()
    """Settings of the instance, by property."""


@dataclass(frozen=True)
class ManagedMember:
    """A member that the function has added, until it has left and its instance may be terminated."""

    listed: DesiredMember
    protected: bool = False
    """Whether EC2 refuses to stop or terminate the instance."""
    certificates: tuple[tuple[str, float], ...] = ()
    """Serials (hexadecimal) and expiry (seconds since the epoch) of the certificates issued when the member joined."""
    settings: tuple[tuple[str, str], ...] = ()
    """Settings of the instance, by property."""

    @property
    def identity(self) -> Identity:
        """Its cluster, name and address."""
        return self.listed.identity

    @property
    def name(self) -> str:
        """Its name in etcd."""
        return self.listed.name

    @property
    def instance(self) -> str:
        """The ID of its instance."""
        return self.listed.instance

    @property
    def made_with(self) -> dict[str, str]:
        """The settings of its instance. Those that an older release did not know are empty, or etcd's defaults."""
        return {"Domain": "", "Release": "", **OPTIONAL, **dict(self.settings)}

    @property
    def image(self) -> str:
        """The image of its instance; empty if an older release has not written it down."""
        return self.made_with.get("ImageId", "")

    @property
    def quota(self) -> int:
        """Bytes that its database may have. This never changes for an instance."""
        return int({**UNTUNED, **dict(self.settings)}["QuotaBackendBytes"])


@dataclass(frozen=True)
class LockRecord:
    """The event that holds the lock: only this event may change the cluster."""

    event: str = ""
    """Hash of the event's response URL."""
    life: int = 0
    """Number of the current attempt. Lambda runs an event up to three times."""
    since: float = 0.0
    """Start of the first attempt, in seconds since the epoch."""
    past: tuple[str, ...] = ()
    """Earlier events, the newest first. They may never change the cluster again."""
    ended: bool = False
    """Whether the event was refused, and none of its changes is still in progress."""


RENEW = {"renew": True}
"""The event with which ``Provider`` renews certificates, and makes its own if that is missing."""
RECOVER = "recover"
"""The key of the event with which ``etcd-resize`` asks for a recovery."""


@dataclass(frozen=True)
class Recovery:
    """The last time that the cluster began anew, on one member: after a lost quorum, or from a snapshot."""

    number: int = 0
    """How often the cluster has begun anew. The cluster token has it, so that old members do not join again."""
    restoration: Restoration | None = None
    """The snapshot that it begins with; None for the data of the member."""
    revision: int = 0
    """Revision at which it begins. It is higher than all that clients have seen."""
    bump: int = 0
    """How much higher this is than the revision of the data."""
    run: str = ""
    """ID of the command that does it."""
    seen: float = 0.0
    """Last sign of life of that command's function, in seconds since the epoch."""
    unfinished: bool = False
    """Whether members that were stopped for it still have to join."""
    since: float = 0.0
    """When it began, in seconds since the epoch. Earlier snapshots have data that it has discarded."""
    origin: str = ""
    """URI of ``restoration``. It stays while the next recovery stops the members."""
    discarded: tuple[str, ...] = ()
    """Addresses of members that have not joined since a restore, and still have the data of before."""
    paused: tuple[str, ...] = ()
    """Instances that a restore has stopped in a cluster that worked, as long as they can serve again as they were."""


@dataclass(frozen=True)
class State:
    """What the stored state says of a stack's cluster.

    Only the event that has read the state last can replace it, so an older event cannot write.
    """

    stack_id: str = ""
    turn: LockRecord = LockRecord()
    """The lock. This field and ``life`` keep the names under which earlier releases read them."""
    cluster_id: int = 0
    """etcd's cluster ID; 0 before the cluster has started."""
    first: str = ""
    """List entry of the member that starts the cluster. Stored before its order is sent, so there are never two."""
    accepted: tuple[tuple[str, ...], ...] = ()
    """The last list that was reached, and the one before it."""
    answer: tuple[tuple[str, str], ...] = ()
    """Response when the last list was reached."""
    settled: bool = False
    """Whether nothing has changed since the last list was reached."""
    digest: str = ""
    """Hash of the settings when the last list was reached."""
    members: tuple[ManagedMember, ...] = ()
    deleting: bool = False
    """Whether the stack is being deleted and has its last snapshot."""
    authorities: tuple[int, ...] = (1,)
    """Numbers of the certificate authorities that all members trust, or trusted before an unfinished change."""
    between: bool = False
    """Whether the change from ``authorities`` to others is unfinished."""
    recovery: Recovery = Recovery()

    @property
    def endpoints(self) -> tuple[str, ...]:
        """Client URLs of the members that the function has added."""
        return tuple(managed.identity.client_url for managed in self.members)

    @property
    def others(self) -> tuple[str, ...]:
        """Client URLs of the members that others had in the cluster at the last look. These leave without an event."""
        answered = dict(self.answer).get("Endpoints", "").split(",")
        return tuple(url for url in answered if url and url not in self.endpoints)

    @property
    def quotas(self) -> dict[str, int]:
        """Bytes that the databases of these members may have, by the member's address."""
        return {managed.identity.address: managed.quota for managed in self.members}

    @property
    def begins_anew(self) -> bool:
        """Whether new instances will begin the cluster, from a snapshot, because no member has its data any more."""
        return bool(self.recovery.number and not self.recovery.unfinished and not self.cluster_id)

    @property
    def has_data(self) -> bool:
        """Whether the stack was once complete, so that there is data to lose. A stack of release 0.2 was."""
        return bool(self.accepted or (self.cluster_id and not self.first))

    @property
    def version(self) -> str:
        """The lowest version of etcd in the cluster when its last list was reached; empty before that."""
        return dict(self.answer).get("Version", "")

    def with_member(self, member: ManagedMember) -> State:
        """The same state with this member. It replaces an older entry with the same identity."""
        unchanged = tuple(managed for managed in self.members if managed.identity != member.identity)
        return replace(self, members=(*unchanged, member))


@dataclass(frozen=True)
class Contents:
    """The keys of a member at one revision. A snapshot that is taken after that has the same."""

    revision: int
    keys: int
    """Number of keys."""
    hash: int
    """etcd's own hash over everything that was written up to ``revision`` and is not compacted."""
    compacted: int
    """Revision up to which the history is compacted."""


@dataclass(frozen=True)
class Stored:
    """A snapshot in the bucket."""

    uri: str
    """``s3://bucket/key``."""
    size: int
    """Size in bytes."""
    version: str = ""
    """Version of the etcd that wrote the snapshot; empty for a snapshot of release 0.2."""
    contents: Contents | None = None
    """None if the member was not asked for its contents."""


@dataclass(frozen=True)
class Checked:
    """The result of the check of a snapshot, in which the snapshot is restored."""

    at: float
    """End of the check, in seconds since the epoch."""
    snapshot: str
    problem: str = ""
    """Empty if the snapshot is good."""
    keys: int = 0
    """Number of keys that were read."""
    seconds: float = 0.0
    """Duration of the check."""
    command: str = ""
    """The command that lifts the limit which the check has hit; empty if it has hit none."""
    memory_mb: int = 0
    """The memory size of the function during the check; 0 if it is unknown."""


@dataclass(frozen=True)
class Copied:
    """The newest copy of a snapshot in ``SnapshotCopyBucket``, and the last attempt to make one."""

    bucket: str = ""
    """Name of that bucket when the copy was made."""
    at: float = 0.0
    """When its snapshot was taken, in seconds since the epoch; 0 without a copy."""
    problem: str = ""
    """Why the last attempt failed; empty if it did not."""


@dataclass(frozen=True)
class Outage:
    """A member of this stack that is not healthy."""

    instance: str
    since: float
    """Start of the outage, in seconds since the epoch."""
    revived: bool = False
    """Whether the instance was started or restarted during the outage, which happens only once."""


@dataclass(frozen=True)
class Outages:
    """All outages at the last look."""

    members: tuple[Outage, ...] = ()
    seen: float = 0.0
    """Time of the last look, in seconds since the epoch."""


@dataclass(frozen=True)
class Refresh:
    """The last time that the stack replaced all its members by itself; empty before the first one."""

    image: str = ""
    """Image that the new members were to get."""
    at: float = 0.0
    """Start of the replacement, in seconds since the epoch."""
    instances: tuple[str, ...] = ()
    """Instances that were to be replaced."""
    failed: tuple[str, ...] = ()
    """Images of earlier attempts that did not replace all members."""
    release: str = ""
    """Release of etcd that the new members were to get; empty if the settings name it."""


@dataclass(frozen=True)
class KeptSettings:
    """The properties of ``Custom::EtcdSettings`` as they came, which the other resources read."""

    stack_id: str
    properties: tuple[tuple[str, str], ...]
    before: tuple[tuple[str, str], ...] = ()
    """The previous ``properties``, to which a rollback returns."""
    version: str = ""
    """Version of the etcd in the cluster; empty before the cluster has started."""
    restoration: Restoration | None = None
    """Snapshot that a new cluster starts from. Its URL is signed only when it is used."""
    root_device: str = ROOT_DEVICE
    architecture: str = ""
    """CPU architecture of the image; empty if an earlier release wrote these settings."""
    documents: tuple[tuple[str, str], ...] = ()
    """The user's own UserData that was read from a bucket, in base64, by its URI."""
    markers: Markers = NO_MARKERS
    """Markers that belong to ``properties``."""
    markers_before: Markers = NO_MARKERS
    """Markers that belong to ``before``."""
    turn: LockRecord = LockRecord()
    """The newest event, the only one that may write these settings."""
    published: Archives = field(default_factory=dict)
    """Releases of etcd that new members can get, and that the table in ``releases`` does not have."""
    merged_document: str | None = None
    """``BaseUserData`` that a release before 0.5.0 accepted, and merged itself.

    None if such a release wrote these settings, and a dash for a new stack.
    """
    warnings: tuple[str, ...] = ()
    """What the checks have found that clients may notice, and that is no reason to refuse."""
    image_size: int = 0
    """GiB that the root volume of a new member needs at least."""

    @property
    def lenient(self) -> bool:
        """Whether new members ignore options in the user's own UserData that have no effect, as earlier ones did."""
        return self.merged_document in {None, dict(self.properties).get("BaseUserData", "")}
