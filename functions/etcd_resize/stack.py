"""The cluster of one stack: its settings, its state, its lock, and connections to its members.

The bucket has the settings and the state from the stack's beginning to its end. An object that is missing is not taken
for empty: ``read`` and the checks raise Missing, and nothing is changed.

``Lock`` lets only the newest event change a cluster. CloudFormation sends the event of a rollback while the function of
the cancelled update may still run, and Lambda runs an event again that did not end. So the stored state names the event
that holds the lock, and is written only over what was read. An older event stops before its next step.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import cached_property

from etcd_resize.aws.bucket import StateStore, record_key
from etcd_resize.certificates.authority import AUTHORITY, FUNCTION, CertificateAuthority
from etcd_resize.cloudformation.request import Request, Settings, settings_of
from etcd_resize.errors import Missing, Overtaken, Refused, Retryable
from etcd_resize.model.membership import User
from etcd_resize.model.records import KeptSettings, LockRecord, State
from etcd_resize.model.specs import Archives
from etcd_resize.services import Gateway, Services

logger = logging.getLogger(__name__)


def rolls_back(services: Services, request: Request, last: KeptSettings | None) -> bool:
    """Whether the Update is part of a rollback, which the function never refuses. ``last``: the settings until now.

    The function may not look up a stack that uses it from outside, as ``examples/one-more-member.yaml`` does. Such an
    Update is taken for a rollback if it goes back to the settings before the last ones.
    """
    try:
        return "ROLLBACK" in services.stacks.deployed(request.stack_id).status
    except Refused as reason:
        logger.warning("whether the stack is rolled back is not known: %s", reason)
        return last is not None and last.before == request.raw


def with_published(settings: Settings, published: Archives) -> Settings:
    """The same settings, for which newer releases of etcd are known."""
    return replace(settings, version=replace(settings.version, published=published))


class Stack:
    """The cluster of the stack whose stored state is under ``prefix``. ``settings``: in place of the stored ones."""

    lock: Lock
    """Exists after ``take_lock``."""

    def __init__(self, services: Services, prefix: str, settings: Settings | None = None) -> None:
        self.services, self.prefix = services, prefix
        self.cluster, self.name = prefix.partition("/")[0], prefix.rpartition("/")[2]
        if settings:
            self.settings = settings

    @cached_property
    def stored(self) -> KeptSettings:
        """The settings as the bucket has them. Raises Missing if it has none."""
        if stored := self.services.state_store.settings(self.prefix):
            return stored
        raise Missing(f"{self.prefix}/settings.json")

    @cached_property
    def settings(self) -> Settings:
        """The same, parsed."""
        stored = self.stored
        return with_published(settings_of(dict(stored.properties), stored.documents), stored.published)

    @property
    def state(self) -> State:
        """The state as the lock has it. Without the lock, it is read anew each time."""
        return self.lock.state if hasattr(self, "lock") else self.services.state_store.state(self.prefix)[0]

    def read(self) -> State:
        """The state, and ``stored`` anew. Raises Missing, with the names of all objects that somebody has deleted."""
        store = self.services.state_store
        (state, version), stored = store.state(self.prefix), store.settings(self.prefix)
        if version and stored:
            self.stored = stored
            return state
        names = {"state.json": version, "settings.json": stored}
        raise Missing(*(f"{self.prefix}/{name}" for name, exists in names.items() if not exists))

    def take_lock(self, request: Request) -> Lock:
        """See ``Lock``."""
        self.lock = Lock(self.services.state_store, request, self.services.clock.time())
        return self.lock

    @contextmanager
    def restarting(self, seconds: float) -> Iterator[None]:
        """Be the only one who restarts members between two updates, at most for so long. Two could cost the quorum.

        Raises Refused if another one does.
        """
        store, now = self.services.state_store, self.services.clock.time()
        until = store.restarts(self.prefix)
        if until > now or not store.write_restarts(self.prefix, now + seconds):
            minutes = math.ceil((until - now if until > now else seconds) / 60)
            raise Refused(
                "another command restarts the members",
                f"run this again after it, in at most {minutes} minutes",
            )
        try:
            yield
        finally:
            store.write_restarts(self.prefix, 0.0)

    def with_newest(self, version: str) -> Settings:
        """The settings, for which the newest releases of this minor version of etcd are known, too."""
        known = self.settings.version.published
        return with_published(self.settings, {**known, **self.services.published(version)})

    @cached_property
    def authority(self) -> CertificateAuthority | None:
        """The certificates of the cluster; None without TLS."""
        services, trust = self.services, self.settings.trust
        return (
            CertificateAuthority(services.key_store, services.clock, self.cluster, trust) if trust else None
        )

    def gateway(self, state: State, *more: str, renew: bool = False) -> Gateway:
        """A gateway to the stack's members and ``more``, or if none answers, to the others in the cluster.

        The others leave without an event, and another cluster may have their addresses then.
        """
        for endpoints in (state.endpoints, state.others) if state.others else ():
            with suppress(Refused, Retryable):
                if self.connected(endpoints).view().cluster_id == state.cluster_id:
                    return self.connected((*endpoints, *more), renew=renew)
        return self.connected((*state.endpoints, *more), renew=renew)

    def connected(
        self, endpoints: Iterable[str], *, renew: bool = False, user: User | None = None
    ) -> Gateway:
        """A gateway to the members at these client URLs, and to all others that they know.

        ``renew``: whether the function's own certificate is renewed if that is due. ``user``: in place of EtcdUser.
        """
        settings, authority = self.settings, self.authority

        def read_user() -> User | None:
            if user or not settings.user:
                return user
            return User(settings.user, self.services.secrets.secret(settings.secret))

        return self.services.members.connect(
            tuple(dict.fromkeys((*endpoints, *settings.endpoints))),
            authority.credentials(renew=renew) if authority else None,
            read_user(),
            read_user,
        )

    def check_for_change(self, *, recovers: bool = False) -> State:
        """Like ``read``, but also for objects that only a change needs: the authority, and the records of the members.

        Raises Refused if the cluster has not ended to begin anew, unless this change does that (``recovers``).
        """
        state, store = self.read(), self.services.state_store
        lacking = [
            record_key(member.identity) for member in state.members if not store.member(member.identity)
        ]
        if lacking := [*self._lacking(AUTHORITY), *lacking]:
            raise Missing(*lacking)
        if state.recovery.unfinished and not recovers:
            raise Refused(
                "the cluster was stopped to bring it back, and that has not ended", "run etcd-resize repair"
            )
        return state

    def check_for_snapshot(self) -> None:
        """The same for the last snapshot, which needs the settings, and with TLS a certificate of the functions."""
        if lacking := self._lacking(FUNCTION, AUTHORITY):
            raise Missing(*lacking)

    def _lacking(self, *names: str) -> list[str]:
        """The keys of these objects, if the cluster has a certificate authority of its own, and none of them exists."""
        if not self.settings.trust or self.settings.trust.adopted or self.settings.endpoints:
            return []
        for name in names:
            with suppress(Missing):
                if self.services.key_store.read(self.cluster, name) is not None:
                    return []
        return [f"{self.cluster}/{name}" for name in names]


REMEMBERED = 20
"""How many earlier events are remembered. Lambda runs an event again within an hour, and a resize has only a few
events."""


class Lock:
    """A lock with fencing: only the newest event may change a cluster. The lock also holds the cluster's state."""

    interrupts: bool
    """The previous event, or a change that it requested, may still be running."""
    unanswered: bool = False
    """The response to a change of this event was lost."""

    def __init__(self, state_store: StateStore, request: Request, now: float) -> None:
        """Take the lock from the event that has it. Raises Overtaken if a later event has had the lock since.

        Raises Missing for the update of a cluster whose state somebody has deleted: its members would be strangers.
        """
        self._state_store, self._prefix = state_store, request.prefix
        while True:
            state, version = state_store.state(self._prefix)
            if request.action == "Update" and not version:
                raise Missing(f"{self._prefix}/state.json")
            if state.stack_id not in {"", request.stack_id}:  # of an earlier stack of this name
                state = State(turn=state.turn, members=state.members)
            lock = next_lock(state.turn, request.event, now)
            over = state.settled or state.turn.ended
            self.interrupts = state.turn.event not in {"", request.event} and not over
            self.state = replace(state, stack_id=request.stack_id, turn=lock)
            try:
                self._version = state_store.write_state(self._prefix, self.state, version)
            except Overtaken:  # another event wrote in between
                continue
            return

    def check(self) -> None:
        """Before each change. Raises Overtaken if another event holds the lock, Missing if the state was deleted."""
        version = self._state_store.state(self._prefix)[1]
        if not version:
            raise Missing(f"{self._prefix}/state.json")
        if version != self._version:
            raise Overtaken(f"a later event changes the cluster of {self._prefix} now")

    def write(self, state: State) -> None:
        """Keep the state. Raises Overtaken, and writes nothing, if another event holds the lock."""
        self._version = self._state_store.write_state(self._prefix, state, self._version)
        self.state = state

    def end(self) -> None:
        """Write down that a refused event changes nothing any more, so that its rollback need not wait for that."""
        if not self.unanswered:
            with suppress(Overtaken, Refused):  # then the rollback waits
                self.write(replace(self.state, turn=replace(self.state.turn, ended=True)))


def next_lock(before: LockRecord, event: str, now: float) -> LockRecord:
    """The event that holds the lock now. Raises Overtaken for an event that a later one has replaced."""
    if event in before.past:
        raise Overtaken("this event was replaced by a later one before")
    if event == before.event:
        return replace(before, life=before.life + 1, ended=False)
    past = (before.event, *before.past)[:REMEMBERED] if before.event else before.past
    return LockRecord(event, 1, now, past)
