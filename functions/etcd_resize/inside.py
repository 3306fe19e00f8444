"""The function ``Inside``, the only one in the VPC: it talks to etcd and to instances for the other functions.

They invoke it through ``services``. It decides nothing. A snapshot is too large for an answer, so it is copied here.
"""

from __future__ import annotations

import gc
import logging
import os
import time
import traceback
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cache
from itertools import chain
from operator import attrgetter
from typing import Any

from etcd_resize.aws.bucket import Bucket
from etcd_resize.errors import BUG, REPAIR, LockedOut, Refused, Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.instance import agent
from etcd_resize.instance.agent import Agent
from etcd_resize.model import snapshot_names
from etcd_resize.model.membership import (
    ClusterView,
    Credentials,
    Examined,
    Identity,
    Member,
    Tried,
    User,
    quorum,
)
from etcd_resize.model.plan import Clock
from etcd_resize.model.serialization import from_dict, to_dict
from etcd_resize.model.specs import InstanceStatus
from etcd_resize.planning import v2_api
from etcd_resize.planning.rules import may_drain

Store = Callable[..., str]
"""``Snapshots.store``, which returns a URI."""

logger = logging.getLogger(__name__)


def copy(
    etcd: EtcdClient, store: Store, cluster: str, begin: str, source: Member, *, comparable: bool
) -> str:
    """Copy the data of ``source`` into the bucket; the URI of the snapshot.

    Its name begins with ``begin``, and has a revision that it contains, and the member. ``comparable``: also write down
    what is in it, for which the member reads its whole database.
    """
    revision = etcd.revision(source)
    name = snapshot_names.complete(begin, revision, source.name)
    chunks, contents = etcd.snapshot(source), None
    if comparable:
        chunks = chain([next(chunks)], chunks)  # a later compaction does not change it
        try:
            contents = etcd.contents(source, revision)
        except (Refused, Retryable) as problem:
            logger.warning("%s can be restored, but not compared: %s", name, problem)
    return store(cluster, name, chunks, source.health.version, contents)


QUICK_SECONDS = 0.05
"""After a read that took longer, another one shows whether a volume is slow."""


def examine(etcd: EtcdClient, cluster_id: int, key: str, value: str) -> Examined:
    """The cluster, and a write of ``key`` through each voter that answers. An empty ``key`` writes nothing.

    Nothing is written into a cluster of another ID.
    """
    view = etcd.view()
    if _slowest_read(view) > QUICK_SECONDS:
        # perhaps it began when a slow volume had almost written something: the next read waits for all of it
        view = max(view, etcd.view(), key=_slowest_read)
    if view.cluster_id != cluster_id:
        return Examined(view)
    answering = (member for member in view.voters if member.health.serving and member.client_urls)
    tried = tuple(_tried(etcd, member, key, value) for member in answering)
    return Examined(view, tried, _forbidden(etcd) if view.has_quorum else "")


def _slowest_read(view: ClusterView) -> float:
    return max((member.health.read_seconds for member in view.members), default=0.0)


def _forbidden(etcd: EtcdClient) -> str:
    try:
        etcd.authorize()
    except Refused as reason:
        return str(reason)
    except Retryable:
        pass  # the test of the voters says what is wrong
    return ""


def _tried(etcd: EtcdClient, member: Member, key: str, value: str) -> Tried:
    seconds, problem = None, ""
    try:
        seconds = etcd.write(member, key, value) if key else None
    except Retryable as unanswered:
        problem = str(unanswered)
    except Refused:
        pass  # no space, which etcd's alarm says, or no right to the key: the member is healthy
    serves_v2 = v2_api.can_serve(member.health.version) and etcd.serves_v2(member)
    return Tried(member.id, seconds, problem, etcd.shown_until(member), serves_v2)


IDLE_SECONDS = 30.0
"""Lambda freezes a function between two events, so a connection that was not used for so long may be dead."""

FRESH_SECONDS = 0.5
"""How long a look at the cluster is new enough for a change. Mostly, the function that asks for the change has just
looked. For a removal, there is always another look."""

DRAIN_SECONDS = 0.3
"""How long a member that takes no new requests has for its last ones, before it is removed."""
SHUTDOWN_SECONDS = 2.0
"""How long its etcd may take to begin its shutdown, and to end after its removal."""
POLL_SECONDS = 0.05

Event = Mapping[str, Any]


@dataclass
class Inside:
    """``connect`` takes client URLs, the certificate for members with TLS, and the user in etcd, if there is one."""

    connect: Callable[[Sequence[str], Credentials | None, User | None], EtcdClient]
    talk: Agent
    store: Store
    clock: Clock
    reach: Callable[[Iterable[str]], None] = agent.reach
    resolves: Callable[[str], bool] = agent.resolves
    _etcd: EtcdClient | None = None
    _access: Any = None
    _used: float = 0.0
    _looked: float = 0.0
    _last_view: ClusterView | None = None

    def answer(self, event: Event) -> dict[str, Any]:
        """The answer to an event of ``services.Members``, as JSON. Errors are a part of it."""
        answered: dict[str, Any]
        try:
            answered = {"answer": self._do(event)}
        except (Refused, Retryable) as error:
            answered = _failure(error)
        except Exception as defect:  # noqa: BLE001 - its text may have a secret in it
            where = " < ".join(
                f"{frame.name}:{frame.lineno}" for frame in traceback.extract_tb(defect.__traceback__)
            )
            logger.error("a defect: %s in %s", type(defect).__name__, where)  # noqa: TRY400
            text = f"a defect of the function inside the VPC, {type(defect).__name__}"
            answered = _failure(Refused(text, f"{BUG} inside"))
        if self._etcd:
            answered["left"] = self._etcd.leave_out({})
        return to_dict({**answered, "now": self.clock.time()})

    def _do(self, event: Event) -> Any:
        action, arguments = event["do"], event["told"]
        if "access" in event:
            return self._do_in_etcd(self._connected(event["access"], event["left"]), event)
        self._check_time(event)
        if action == "ask":
            return self._ask(arguments["identities"])
        if action == "order":
            return self.talk.order(from_dict(Identity, arguments["identity"]), arguments["text"])
        return self.reach(arguments["urls"]) if action == "reach" else self.resolves(arguments["name"])

    def _ask(self, identities: Iterable[Event]) -> list[InstanceStatus]:
        parsed = [from_dict(Identity, identity) for identity in identities]
        statuses = self.talk.ask(parsed)
        return [statuses[identity] for identity in parsed]

    def _look(
        self, etcd: EtcdClient, identities: Iterable[Event]
    ) -> tuple[ClusterView, list[InstanceStatus]]:
        """The cluster and the instances at the same time: an instance needs a moment for its answer."""
        with ThreadPoolExecutor(1, thread_name_prefix="instances") as pool:
            statuses = pool.submit(self._ask, identities)
            return self._view(etcd), statuses.result()

    def _view(self, etcd: EtcdClient) -> ClusterView:
        self._last_view = view = etcd.view()
        self._looked = self.clock.time()
        return view

    def _do_in_etcd(self, etcd: EtcdClient, event: Event) -> Any:
        action, arguments = event["do"], event["told"]
        if action == "view":
            return self._view(etcd)
        if action == "look":
            return self._look(etcd, arguments["identities"])
        if action == "examine":
            return examine(etcd, **arguments)
        view = self._last_view
        if view is None or action in {"remove", "drain"} or self.clock.time() - self._looked >= FRESH_SECONDS:
            view = self._view(etcd)
        self._looked = 0.0
        self._check_time(event)
        parsed: dict[str, Any] = {
            name: from_dict(Member, argument) if name in _MEMBERS else argument
            for name, argument in arguments.items()
        }
        if action in {"promote", "remove"}:
            _check_quorum(view, action, parsed["member"])
        if (drain := parsed.pop("drain", None)) and may_drain(view, parsed["member"]):
            change = self._drain if action == "drain" else self._drain_and_remove
            return change(etcd, event, parsed["member"], from_dict(Identity, drain))
        if action == "drain":
            raise Retryable(f"{parsed['member'].label} cannot restart now: it leads, or one is down")
        if action == "copy":
            return copy(etcd, self.store, **parsed)
        return _CHANGES[action](etcd)(**parsed)

    def _drain(self, etcd: EtcdClient, event: Event, member: Member, identity: Identity) -> None:
        """Let the instance of a member shut its etcd down, and wait until that takes no new requests."""
        credentials = event["access"]["credentials"]
        try:
            self.talk.order(identity, agent.to_drain(credentials["certificate"] if credentials else ""))
        except Retryable as reason:
            logger.warning("%s may keep its clients: %s", member.label, reason)
        else:
            self._wait(lambda: not etcd.answers(member))
            self.clock.sleep(DRAIN_SECONDS)

    def _drain_and_remove(self, etcd: EtcdClient, event: Event, member: Member, identity: Identity) -> None:
        """Remove a member when its clients send their requests to the others.

        A removed member fails the requests that it has, and a client must not repeat a write that may have been
        applied. An etcd that shuts down answers them, and takes no new ones.
        """
        with etcd.keeping_up(member) as has_ended:
            self._drain(etcd, event, member, identity)
            _check_quorum(etcd.view(), "remove", member)
            self._check_time(event)
            etcd.remove(member=member)
            self._wait(has_ended)  # if it ends before it knows of its removal, its instance starts it again

    def _wait(self, is_reached: Callable[[], bool]) -> None:
        until = self.clock.monotonic() + SHUTDOWN_SECONDS
        while not is_reached() and self.clock.monotonic() < until:
            self.clock.sleep(POLL_SECONDS)

    def _check_time(self, event: Event) -> None:
        if self.clock.time() > event.get("not_after", float("inf")):
            raise Retryable(f"it is too late to {event['do'].replace('_', ' ')}, so nothing was changed")

    def _connected(self, access: Event, removed: Mapping[str, int]) -> EtcdClient:
        now = self.clock.time()
        if self._etcd is None or access != self._access or now - self._used > IDLE_SECONDS:
            if self._etcd:
                self._etcd.close()
            self._looked = 0.0
            credentials, user = access["credentials"], access["user"]
            self._etcd = self.connect(
                access["endpoints"],
                from_dict(Credentials, credentials) if credentials else None,
                from_dict(User, user) if user else None,
            )
            self._access = access
        self._used = now
        self._etcd.leave_out(removed)
        return self._etcd


def _failure(error: Refused | Retryable) -> dict[str, Any]:
    """An error in an answer. During an update, a function of release 0.5 can ask, which knows no ``problem``."""
    outcome = "refused" if isinstance(error, Refused) else "retry"
    return {outcome: str(error), "locked_out": isinstance(error, LockedOut), "problem": error.problem}


def _check_quorum(view: ClusterView, action: str, member: Member) -> None:
    """Raise Retryable if too few voters would answer after this change.

    etcd does not notice that: for five seconds, it takes a member that hangs for connected.
    """
    voters = [
        voter
        for voter in view.members
        if (voter.id == member.id and action == "promote") or not voter.is_learner
    ]
    if action == "remove":
        voters = [voter for voter in voters if voter.id != member.id]
    up = sum(member.health.serving for member in voters)
    if up < quorum(len(voters)):
        raise Retryable(
            f"cannot {action} {member.label}: the cluster would have no quorum, as {up} of {len(voters)} voting members"
            " would answer",
            f"run {REPAIR}",
        )


_MEMBERS = frozenset({"member", "leader", "target", "source"})
"""The arguments that are members."""
_CHANGES = {name: attrgetter(name) for name in (
    "authorize", "auth", "first_keys", "asks_for_users", "add_learner", "promote",
    "remove", "move_leader", "disarm", "publish", "defragment",
)}  # fmt: skip
"""The methods of ``EtcdClient`` that other functions may call."""


@cache
def _inside() -> Inside:
    """Kept for later events, with its connections."""
    gc.freeze()  # keeps the garbage collector from scanning imported modules
    return Inside(EtcdClient, Agent(), Bucket(os.environ["BUCKET"]).store, time)


def handler(event: dict[str, Any], context: Any) -> dict[str, Any]:
    """Lambda's entry point. Errors are a part of the answer."""
    del context
    return _inside().answer(event)
