"""The services that the functions use: AWS, time, and the members. Tests replace them by fakes.

Only the function ``inside`` reaches the members. The others invoke it for whole operations. No invocation is repeated:
if its answer is lost, the caller reads the cluster again.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from etcd_resize.aws.apis import Function, Secrets, Stacks
from etcd_resize.aws.bucket import Bucket, KeyStore, SnapshotStore, StateStore
from etcd_resize.aws.copy_bucket import CopyBucket
from etcd_resize.aws.ec2 import Images, Instances
from etcd_resize.aws.restore_folder import RestoreFolder
from etcd_resize.errors import LockedOut, Problem, Refused, Retryable, Unanswered, Unreached
from etcd_resize.etcd import published
from etcd_resize.instance.agent import download
from etcd_resize.model.membership import NO_SPACE, ClusterView, Credentials, Examined, Identity, Member, User
from etcd_resize.model.plan import Clock
from etcd_resize.model.serialization import from_dict
from etcd_resize.model.specs import Archives, InstanceStatus

LOOK_SECONDS = 40.0
"""How long an answer may take. Only a snapshot and a defragmentation take longer."""
COPY_SECONDS = 660.0
DEFRAGMENT_SECONDS = 330.0
PATIENCE = 10.0
"""How long to try if the function is busy. A new AWS account runs only ten functions at a time."""
PAUSE = 0.3
CHANGE_SECONDS = 5.0
"""A change that has not begun by then is refused, because a later event may have begun meanwhile. A function in a VPC
can take three seconds to start."""

Invoke = Callable[[Mapping[str, Any], float], Mapping[str, Any]]
"""Sends an event to the function, and waits so many seconds for its answer. Raises Refused, Unreached or Unanswered."""


@dataclass
class Members:
    """The members, and what can be reached from their subnets.

    Every method raises Refused or Retryable, nothing else.
    """

    invoke: Invoke
    clock: Clock
    _ahead: float = field(default=0.0, init=False)
    """How far the clock of the function inside the VPC is ahead of the monotonic clock here."""

    def __post_init__(self) -> None:
        self._ahead = self.clock.time() - self.clock.monotonic()

    def connect(
        self,
        endpoints: Sequence[str],
        credentials: Credentials | None,
        user: User | None,
        changed: Callable[[], User | None] = lambda: None,
    ) -> Gateway:
        """A gateway to the cluster with these client URLs. ``credentials`` are for TLS, ``user`` is a user in etcd.

        ``changed``: reads the user again, whose password may change while the gateway is used.
        """
        return Gateway(self, endpoints, {"credentials": credentials, "user": user}, changed)

    def ask(self, identities: Iterable[Identity]) -> dict[Identity, InstanceStatus]:
        """The status of each instance. One that does not answer is silent."""
        addressed = tuple(identities)
        return _statuses(
            addressed, result(self.request("ask", {"identities": addressed})) if addressed else ()
        )

    def order(self, identity: Identity, text: str) -> None:
        """Send an instance the order with which its etcd starts, or new certificates."""
        result(self.request("order", {"identity": identity, "text": text}, changes=True))

    def reach(self, urls: Iterable[str]) -> None:
        """Raise Refused, with what the subnets need, if new instances cannot reach these URLs."""
        result(self.request("reach", {"urls": [*urls]}))

    def resolves(self, name: str) -> bool:
        """Whether a DNS name has an address in the VPC."""
        return bool(result(self.request("resolves", {"name": name})))

    def request(
        self,
        do: str,
        arguments: Mapping[str, Any],
        more: Mapping[str, Any] | None = None,
        *,
        seconds: float = LOOK_SECONDS,
        changes: bool = False,
    ) -> Mapping[str, Any]:
        """The answer of the function inside the VPC. A change is requested only once, even if the answer is lost."""
        begin = self.clock.monotonic()
        event = {"do": do, "told": arguments, **(more or {})}
        if changes:
            event["not_after"] = self._ahead + begin + CHANGE_SECONDS
        while True:
            try:
                answer = self.invoke(event, seconds)
            except Unreached as problem:
                once = changes and isinstance(problem, Unanswered)
                patience = CHANGE_SECONDS if changes else PATIENCE
                if once or self.clock.monotonic() - begin >= patience:
                    raise
                self.clock.sleep(PAUSE)
            else:
                self._ahead = answer["now"] - self.clock.monotonic()
                return answer


def result(answer: Mapping[str, Any]) -> Any:
    """The result in an answer. Raises the error in it, if there is one."""
    if (text := answer.get("refused", answer.get("retry"))) is None:
        return answer["answer"]
    error = Retryable if "retry" in answer else LockedOut if answer.get("locked_out") else Refused
    raise error.of(from_dict(Problem, answer.get("problem", {"kind": error.kind, "text": text})))


def _statuses(identities: Sequence[Identity], answers: Iterable[Any]) -> dict[Identity, InstanceStatus]:
    return {
        identity: from_dict(InstanceStatus, status)
        for identity, status in zip(identities, answers, strict=True)
    }


class Gateway:
    """A cluster. It remembers which removed members must not be asked."""

    def __init__(
        self,
        members: Members,
        endpoints: Sequence[str],
        access: Mapping[str, Any],
        changed: Callable[[], User | None],
    ) -> None:
        self._members, self._endpoints, self._access = members, tuple(endpoints), access
        self._changed = changed
        self._left: Mapping[str, int] = {}
        self._listed: tuple[str, ...] = ()
        """Client URLs of the members at the last look."""

    def view(self) -> ClusterView:
        """The cluster now; Retryable if no endpoint answers, Refused if they belong to different ones."""
        return self._seen(self._do("view"))

    def _seen(self, answer: Any) -> ClusterView:
        view: ClusterView = from_dict(ClusterView, answer)
        self._listed = tuple(url for member in view.members for url in member.client_urls)
        return view

    def look(self, identities: Iterable[Identity]) -> tuple[ClusterView, dict[Identity, InstanceStatus]]:
        """The same, and the status of these instances, see ``Members.ask``. All are asked at the same time."""
        addressed = tuple(identities)
        if not addressed:
            return self.view(), {}
        view, statuses = self._do("look", identities=addressed)
        return self._seen(view), _statuses(addressed, statuses)

    def examine(self, cluster_id: int, key: str, value: str) -> Examined:
        """The cluster, and if it has this ID also how long a write of ``key`` takes through each voter.

        An empty ``key`` writes nothing.
        """
        return from_dict(Examined, self._do("examine", cluster_id=cluster_id, key=key, value=value))

    def authorize(self) -> None:
        """Raise Refused if etcd's users are enabled, and the functions have no user with the role root."""
        self._change("authorize")

    def auth(self, *calls: tuple[str, Mapping[str, Any]], changes: bool = True) -> list[Mapping[str, Any]]:
        """The answers of calls of etcd's service Auth, see ``EtcdClient.auth``."""
        return list(self._do("auth", changes=changes, calls=calls))

    def first_keys(self, ranges: Iterable[tuple[str, str]]) -> list[str]:
        """The first key in each range, see ``EtcdClient.first_keys``."""
        return list(self._do("first_keys", ranges=[*ranges]))

    def asks_for_users(self) -> bool:
        """Whether etcd's authentication is enabled."""
        return bool(self._do("asks_for_users"))

    def add_learner(self, peer_url: str) -> None:
        """Register a learner under ``peer_url``."""
        self._change("add_learner", peer_url=peer_url)

    def promote(self, member: Member) -> None:
        """Make a learner a voter; Retryable until it is in sync with the leader."""
        self._change("promote", member=member)

    def remove(self, member: Member, drain: Identity | None = None) -> None:
        """Take a member out of the cluster. The instance ``drain`` first sends its clients away, if that is safe.

        The etcd of a removed member panics if it is asked. So from now on, it is asked only if the others still list
        it, even if the answer to this is lost. All given endpoints may be of members that have left, so the others that
        were listed are asked from now on, too.
        """
        known = dict.fromkeys((*self._endpoints, *self._listed))
        self._endpoints = tuple(url for url in known if url not in member.client_urls) or self._endpoints
        draining: dict[str, Any] = {"drain": drain} if drain else {}  # release 0.5 knows no such argument
        self._change("remove", member=member, **draining)

    def drain(self, member: Member, identity: Identity) -> None:
        """Let the instance restart ``member``, and wait until it stops answering. Its clients move to others."""
        self._change("drain", member=member, drain=identity)

    def move_leader(self, leader: Member, target: Member) -> None:
        """Hand the leadership from ``leader`` to ``target``."""
        self._change("move_leader", leader=leader, target=target)

    def disarm(self, alarm: str = NO_SPACE) -> None:
        """Turn off every alarm of this kind, also of a member that has left."""
        other: dict[str, Any] = {} if alarm == NO_SPACE else {"alarm": alarm}  # 0.4 knows only NOSPACE
        self._change("disarm", **other)

    def publish(self, key: str, text: str) -> None:
        """Put ``text`` under ``key``, for the instances to read."""
        self._change("publish", key=key, text=text)

    def defragment(self, member: Member) -> None:
        """Defragment the database of ``member``. It does not answer until that is done."""
        self._change("defragment", seconds=DEFRAGMENT_SECONDS, member=member)

    def copy(self, cluster: str, begin: str, source: Member, *, comparable: bool) -> str:
        """Copy the data of ``source`` into the bucket, see ``inside.copy``; the URI of the snapshot."""
        arguments = {"cluster": cluster, "begin": begin, "source": source, "comparable": comparable}
        return str(self._change("copy", seconds=COPY_SECONDS, **arguments))

    def _change(self, do: str, *, seconds: float = LOOK_SECONDS, **arguments: Any) -> Any:
        return self._do(do, seconds=seconds, changes=True, **arguments)

    def _do(self, do: str, **arguments: Any) -> Any:
        try:
            return self._ask(do, **arguments)
        except LockedOut:
            user = self._changed()
            if user is None or user == self._access["user"]:
                raise
            self._access = {**self._access, "user": user}
            return self._ask(do, **arguments)

    def _ask(self, do: str, *, seconds: float = LOOK_SECONDS, changes: bool = False, **arguments: Any) -> Any:
        more = {"access": {**self._access, "endpoints": self._endpoints}, "left": self._left}
        answer = self._members.request(do, arguments, more, seconds=seconds, changes=changes)
        self._left = answer.get("left", self._left)
        return result(answer)


Answer: TypeAlias = dict[str, str]
"""The attributes of a resource."""


@dataclass(frozen=True)
class Services:
    """All external services that an event uses. Tests replace them by fakes."""

    members: Members
    state_store: StateStore
    snapshots: SnapshotStore
    restore_folder: RestoreFolder
    key_store: KeyStore
    instances: Instances
    images: Images
    stacks: Stacks
    secrets: Secrets
    clock: Clock
    published: Callable[[str], Archives]
    """Returns the newer releases of a version's minor version, see ``published.newer_of_last_hour``."""
    download: Callable[[str, Iterable[str]], bytes] = download
    """Returns the content of a URL on the internet if its sha256 is in the list. Raises OSError or ValueError."""
    copies: Callable[[str], CopyBucket] = CopyBucket
    """Returns the bucket of this name, in another region or account."""


RESERVE_SECONDS = 15.0
"""Part of Lambda's time that is kept for the answer."""


def real_services() -> Services:
    """For one event."""
    bucket = Bucket(os.environ["BUCKET"], os.environ.get("KMS_KEY", ""))
    return Services(
        members=Members(Function(os.environ.get("INSIDE", "")).invoke, time),
        state_store=bucket,
        snapshots=bucket,
        restore_folder=RestoreFolder(os.environ["BUCKET"]),
        key_store=bucket,
        instances=Instances(),
        images=Images(),
        stacks=Stacks(),
        secrets=Secrets(),
        clock=time,
        published=published.newer_of_last_hour,
    )


def budget_of(context: Any) -> float:
    """Seconds that an event may take."""
    remaining: float = context.get_remaining_time_in_millis() / 1000
    return remaining - RESERVE_SECONDS
