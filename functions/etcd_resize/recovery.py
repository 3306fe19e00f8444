"""The cluster begins anew on one of its own instances. ``etcd-resize repair`` and ``restore`` ask ``Provider`` for it.

    repair    no quorum is left    the newest data there is, of a member or of a snapshot
    restore   a snapshot           the newest data of the members stays in a last snapshot

All members stop first, so that there are never two clusters. One begins, as the first member of a new stack does, and
the others join it, as in a resize. The command then replaces those that did not, by an update of the stack. If no
member has its data any more, all are replaced, and begin with the snapshot.

The stored state says what is unfinished. So after any interruption, ``repair`` goes on. After a refusal, the members
that were stopped start again, and the stored state is as before.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from etcd_resize.cloudformation.request import CLUSTER, ClusterProperties, Request
from etcd_resize.cloudformation.response import attributes
from etcd_resize.cluster import ClusterEvent
from etcd_resize.errors import EtcdResizeError, GaveUp, LockedOut, Refused, Retryable, Unfinished
from etcd_resize.instance.agent import BUMP
from etcd_resize.model import snapshot_names
from etcd_resize.model.membership import ClusterView, DesiredMember, client_url, host_of
from etcd_resize.model.outlook import AUTO, KEEP, Outlook, Source, Survey
from etcd_resize.model.plan import Rest
from etcd_resize.model.records import Recovery, State
from etcd_resize.model.serialization import from_dict, to_dict
from etcd_resize.model.specs import SILENT, Restoration
from etcd_resize.planning.anew import Remains, dated, keeps_quorum, newest_first, plan_rest, release_obstacle
from etcd_resize.planning.rules import HEALTH_PATIENCE, snapshot_source
from etcd_resize.restore.member_data import MemberData
from etcd_resize.restore.restorations import Restorations
from etcd_resize.services import Gateway, Services
from etcd_resize.stack import Stack
from etcd_resize.steps import Actions, take

ALIVE_SECONDS = 60.0
"""A command whose function has given no sign of life for so long has ended."""
SIGN_SECONDS = 15.0
DEMOTION_SECONDS = 45.0
"""Within 20 seconds without etcd, Patroni begins to restart its primary read-only. If etcd came back before that is
done, an outdated replica would see no rival, and take over."""

logger = logging.getLogger(__name__)


Reply = dict[str, Any]


@dataclass(frozen=True)
class Asked:
    """What the command asks for."""

    stack: str
    """The prefix of its stored state."""
    run: str
    """The ID of the command."""
    snapshot: str = ""
    """The URI of the snapshot to restore; empty for a repair."""
    check: bool = False
    """Whether nothing may change."""
    leases: str = AUTO
    least: int | None = None
    """The revision that the user has accepted for a repair; None from a command of release 0.5, which does not ask."""
    lossless: bool = False
    """Whether the user was not asked, because the check found that the cluster need not begin anew."""
    own_data: str = ""
    """A member that begins with its data as it is: that has no lease to revoke, or it cannot be uploaded."""


def handle(services: Services, event: Mapping[str, Any], budget: float) -> Reply:
    """``event``: see ``Asked``.

    The answer has

    - ``Refused``: why nothing was changed, or what is wrong
    - ``Unfinished``: why it takes longer than Lambda gives it. The same request goes on
    - ``Replace``: the members that the command must replace
    - ``NoData``: no member has its data any more. Ask again, with this snapshot
    - after a check ``Outlook``, and for a snapshot its ``Revision`` and what happens to etcd's ``Users``
    """
    try:
        asked = from_dict(Asked, event)
        recovery = _Recovery(services, asked, services.clock.monotonic() + budget)
        return recovery.checked() if asked.check else recovery.run()
    except (GaveUp, Unfinished) as reason:
        logger.warning("%s", reason.whole)
        return {"Unfinished" if isinstance(reason, Unfinished) else "Refused": reason.whole}
    except EtcdResizeError as reason:
        return {"Refused": reason.whole}


class _WorksElsewhere(Refused):
    """The cluster works without any member of this stack."""

    def __init__(self, reason: str, remedy: str, view: ClusterView) -> None:
        super().__init__(reason, remedy)
        self.view = view


class _Recovery:
    """One request. Nothing is changed before ``run``."""

    def __init__(self, services: Services, asked: Asked, deadline: float) -> None:
        self._services, self._asked, self._deadline = services, asked, deadline
        self._stack = Stack(services, asked.stack)
        state = self._stack.check_for_change(recovers=True)
        settings, last = self._stack.settings, state.recovery
        if last.unfinished and last.run != asked.run and services.clock.time() - last.seen < ALIVE_SECONDS:
            raise Refused(
                "another etcd-resize repair or restore runs, or has just ended", "run this again in a minute"
            )
        _refuse_for_others(settings.endpoints, has_quorum=True)
        self._before = state
        self._data = MemberData(self._stack, state.stack_id, deadline)
        self._restorations = Restorations(
            services,
            settings,
            state.version or self._stack.stored.version,
            asked.leases,
            surveys=asked.check or bool(asked.snapshot),
        )
        self._stopped = set(last.paused)
        """The instances whose etcd ran until this command, or the interrupted one, stopped it."""
        self.restoration: Restoration | None = None
        self._survey: Survey | None = None
        if asked.snapshot:
            self.restoration, self._survey = self._restorations.of_this_cluster(asked.snapshot)

    def checked(self) -> Reply:
        """What ``run`` would do. It raises what that can be known to raise.

        etcd's users are ``replaced`` by those of a snapshot, or ``disabled`` if that is from before authentication.
        """
        state = self._before
        try:
            view, remains = self._ready(state)
        except _WorksElsewhere:
            if self.restoration:
                raise
            return to_dict({"Outlook": Outlook(has_quorum=True)})
        works = bool(view and view.has_quorum)
        outlook = Outlook(self._survey, works, remains.older)
        if not self.restoration:
            resumes = works or state.recovery.paused
            return to_dict(
                {"Outlook": replace(outlook, has_quorum=True) if resumes else self._compared(remains)}
            )
        self._check_upload_for_restore(state.recovery, remains, has_quorum=works)
        asks = self._stack.connected(state.endpoints).asks_for_users() if works else self._stack.settings.user
        users = "replaced" if self.restoration.admins else "disabled" if asks else ""
        outlook = replace(outlook, has_quorum=bool(view and keeps_quorum(view, remains)))
        return to_dict({"Revision": str(self.restoration.revision), "Users": users, "Outlook": outlook})

    def _ready(self, state: State) -> tuple[ClusterView | None, Remains]:
        """The cluster and its instances. Raises Refused if they would have to stop, and cannot."""
        view, remains = self._view(state), self._remains(state)
        works = bool(view and view.has_quorum)
        if (self.restoration or not works) and (
            obstacle := release_obstacle(remains.answering, has_quorum=works)
        ):
            raise obstacle
        if self.restoration and works:
            self._stack.connected(state.endpoints).authorize()
        return view, remains

    def _check_upload(self, last: Recovery, remains: Remains, *, has_quorum: bool) -> None:
        """Raise Refused if S3 would deny an upload without which this request cannot succeed."""
        if self.restoration:
            self._check_upload_for_restore(last, remains, has_quorum=has_quorum)
        else:
            self._check_upload_for_repair(remains)

    def _check_upload_for_restore(self, last: Recovery, remains: Remains, *, has_quorum: bool) -> None:
        """Raise Refused if the restore requires a last snapshot, and S3 would deny its upload.

        That snapshot is optional if the cluster had already lost its quorum when the restore began. If a working
        cluster has members that cannot upload, the snapshot comes from etcd instead.
        """
        is_resumed = last.unfinished and last.restoration == self.restoration
        is_required = not remains.older if has_quorum else bool(last.paused)
        can_upload = any(remains.status(managed).upload for managed in remains.answering)
        if is_required and can_upload and not is_resumed:
            self._services.restore_folder.check_writable(self._stack.cluster)

    def _check_upload_for_repair(self, remains: Remains) -> None:
        """Raise Refused if the repair must upload a member's data to revoke its leases, and S3 would deny that."""
        if self._asked.leases == KEEP:
            return
        try:
            self._services.restore_folder.check_writable(self._stack.cluster)
        except Refused as denial:
            sources, _ = self._rank_sources(remains)  # This can be slow, so it is done only after a denial.
            newest = sources[0].member if sources else ""
            if newest and newest not in {self._asked.own_data, *remains.older}:
                remedy = f"{denial.problem.remedy}. With --leases keep, a repair needs no upload"
                raise Refused.of(replace(denial.problem, remedy=remedy)) from denial

    def _rank_sources(self, remains: Remains) -> tuple[list[Source], Survey | None]:
        """Return the data that a repair can use, newest first, and the survey of the newest if that is a snapshot."""
        members, sources = self._with_data(remains), list[Source]()
        for name, member in members.items():
            status = remains.statuses[member.identity]
            try:
                revision = self._data.revision(member) if status.upload else status.revision
                if revision or not status.upload:
                    sources.append(Source(name, revision=revision))
            except Refused as reason:
                sources.append(Source(name, problem=reason.whole))
        sources, _, survey = self._restorations.newest(sources, self._last(self._before))
        return sources, survey

    def _compared(self, remains: Remains) -> Outlook:
        """The data with which a repair would begin. No member stops for this."""
        members = self._with_data(remains)
        sources, survey = self._rank_sources(remains)
        first = sources[0] if sources else Source()
        if (
            first.member
            and not first.problem
            and first.member not in remains.older
            and self._asked.leases != KEEP
        ):
            try:
                _, survey = self._restorations.of_member(self._data.uploaded(members[first.member]))
                sources[0] = replace(first, until=max(first.until, survey.reported))
            except Refused as reason:
                sources[0] = replace(first, problem=reason.whole)
        return Outlook(survey, older=remains.older, sources=tuple(sources))

    def _with_data(self, remains: Remains) -> dict[str, DesiredMember]:
        """The members that have data of the cluster, by name. That of one that missed a restore was discarded."""
        discarded = self._before.recovery.discarded if self._before.cluster_id else ()
        return {
            managed.name: managed.listed
            for managed in remains.answering
            if managed.identity.address not in discarded
            and (status.revision if (status := remains.status(managed)).resting else status.joined)
        }

    def _last(self, state: State) -> Recovery:
        snapshots = self._services.snapshots.all_uris(self._stack.cluster)
        return dated(state.recovery, snapshots, self._services.clock.time())

    # --- what changes something ---

    def run(self) -> Reply:
        """All steps, or what the command must do first. After a refusal, another command can begin at once."""
        elsewhere = None
        try:
            self._ready(self._before)
        except _WorksElsewhere as reason:
            if self.restoration:
                raise
            elsewhere = reason.view
        request = self._request(self._before, ())
        lock = self._stack.take_lock(request)
        self._actions = Actions(self._stack, request, self._deadline)
        self._actions.wait_for_others()
        self._before = state = lock.state
        if elsewhere:  # nothing begins anew, and the next update finds the cluster there
            recovery = replace(state.recovery, unfinished=False, paused=())
            lock.write(replace(state, answer=tuple(attributes(elsewhere).items()), recovery=recovery))
            return {"Replace": self._absent(elsewhere)}
        try:
            return self._bring_back()
        except (Refused, Retryable) as reason:
            is_undone = False
            with suppress(EtcdResizeError):
                is_undone = self._undo()
            if is_undone:
                raise reason.within("the cluster is unchanged") from reason
            with suppress(EtcdResizeError):  # a later event may hold the lock
                lock.write(replace(lock.state, recovery=replace(self._last(lock.state), seen=0.0)))
            raise

    def _bring_back(self) -> Reply:
        lock = self._stack.lock
        last = self._last(lock.state)
        if last.paused and not self.restoration and self._undo():  # a restore was interrupted before it began
            return {"Replace": self._absent(self._view(lock.state))}
        view, remains = self._ready(lock.state)
        works = bool(view and view.has_quorum)
        if works and not self.restoration and not last.unfinished:
            return {"Replace": self._absent(view)}
        continues = last.unfinished and last.restoration == self.restoration
        if works and (continues or not self.restoration):  # only the others have not joined yet
            self._write(replace(lock.state, cluster_id=view.cluster_id))  # type: ignore[union-attr]
            return self._join(self._resting())
        if self._asked.lossless:
            raise Refused("the cluster has just lost its quorum", "run etcd-resize repair again")
        self._check_upload(last, remains, has_quorum=works)
        if view and works and remains.older:
            take(self._stack, self._gateway(), snapshot_source(view), last=True)
        elif works:
            running = (managed for managed in remains.answering if not remains.status(managed).resting)
            last = replace(last, paused=tuple({*last.paused, *(managed.instance for managed in running)}))
        # nothing of this snapshot has begun yet, even if the last recovery was from the same one
        begun = replace(last, restoration=None, run=self._asked.run, unfinished=True)
        self._write(replace(lock.state, recovery=begun, settled=False))
        remains = self._stop()
        stopped = self._services.clock.monotonic()
        if self.restoration and not continues and not (works and remains.older):
            try:
                self._take_last(remains, view.leader.name if view and view.leader else "")
            except (Refused, Retryable) as reason:
                if last.paused:
                    raise reason.within("cannot take the last snapshot") from reason
                logger.warning("there is no last snapshot: %s", reason)
        self._wait_for_demotions(stopped)
        return self._begin(remains)

    def _wait_for_demotions(self, stopped: float) -> None:
        if not (self._survey and self._survey.patroni):
            return
        logger.info("etcd stays down for %.0f s, until Patroni has restarted its primaries", DEMOTION_SECONDS)
        clock = self._services.clock
        while clock.monotonic() < min(stopped + DEMOTION_SECONDS, self._deadline):
            clock.sleep(1)
            self._sign()

    def _take_last(self, remains: Remains, leader: str) -> None:
        """Keep the newest data of the stopped members. The member that acknowledged a write has applied it.

        Among equals, the leader has most of what has no revision: leases and users.
        """
        members = self._with_data(remains)
        statuses = {name: remains.statuses[member.identity] for name, member in members.items()}
        newest = max(statuses, key=lambda name: (statuses[name].revision, name == leader), default="")
        if not newest or newest in remains.older:
            raise Refused("no instance can upload the newest data", "see docs/lost-quorum.md")
        begin = snapshot_names.beginning(self._services.clock.time(), last=True)
        name = snapshot_names.complete(begin, statuses[newest].revision, newest)
        chunks = self._services.restore_folder.joined(self._data.uploaded(members[newest]))
        uri = self._services.snapshots.store(self._stack.cluster, name, chunks, statuses[newest].version)
        logger.info("snapshot from %s: %s", newest, uri)

    def _undo(self) -> bool:
        """Let the members that were stopped serve again, and write the state of before. False if that is unsafe."""
        before, lock = self._before, self._stack.lock
        if before.recovery.unfinished and not before.recovery.paused:
            return False
        remains = self._look()
        stopped = [
            managed
            for managed in remains.members
            if managed.instance in self._stopped and not remains.is_off(managed)
        ]
        rest = all(remains.status(managed).resting or remains.is_off(managed) for managed in remains.members)
        if lock.state.recovery.number != before.recovery.number and (lock.state.cluster_id or not rest):
            return False  # one of them may have begun
        if any(managed.name in remains.older for managed in stopped):
            return False
        for managed in sorted(stopped, key=lambda managed: remains.status(managed).state == SILENT):
            lock.check()
            self._data.wake(managed.listed)
        recovery = replace(before.recovery, unfinished=False, paused=())
        lock.write(replace(before, turn=lock.state.turn, members=lock.state.members, recovery=recovery))
        self._wait_for_quorum(len(stopped))
        return True

    def _wait_for_quorum(self, woken: int) -> None:
        """So that the command does not end, or look at the cluster, while the members are still starting."""
        clock, state = self._services.clock, self._before
        end = min(clock.monotonic() + HEALTH_PATIENCE, self._deadline)
        while 2 * woken > len(state.members) and clock.monotonic() < end:
            view = self._cluster_at(state.endpoints)
            if view and sum(member.health.serving for member in view.voters) >= woken:
                return
            clock.sleep(0.5)

    def _begin(self, remains: Remains) -> Reply:
        """Let one member begin. If it cannot, for instance with a full disk, the next one does."""
        tried = list[DesiredMember]()
        while True:
            resting, restoration, owner = newest_first(remains), self.restoration, None
            if not restoration:
                source, restoration, owner = self._newest(remains, tried)
                if not source or (self._asked.least is None and not self._with_data(remains)):
                    if not source and not self._undo():  # nothing can begin, and the stack can be deleted
                        state = self._stack.state
                        self._write(replace(state, recovery=replace(state.recovery, unfinished=False)))
                    return {"NoData": source.uri if source else ""}
            candidates = [owner] if owner else [desired for desired in resting if desired not in tried]
            self._write_beginning(remains, restoration, candidates[:1])
            if not resting:
                return {"Replace": "all"}
            try:
                return self._join((candidates[0], *(other for other in resting if other != candidates[0])))
            except LockedOut:  # the cluster has begun
                raise
            except Refused as reason:
                tried.append(candidates[0])
                if len(tried) == len(resting) or self._stack.state.cluster_id:
                    raise
                logger.warning("%s, so another member begins", reason)
            remains = self._stop()

    def _newest(
        self, remains: Remains, tried: Sequence[DesiredMember]
    ) -> tuple[Source | None, Restoration | None, DesiredMember | None]:
        """The newest data for a repair, and either the snapshot that has it, or the member that begins with its own."""
        asked, members = self._asked, self._with_data(remains)
        candidates = [
            Source(name, revision=remains.statuses[member.identity].revision)
            for name, member in members.items()
            if member not in tried or name not in remains.older
        ]
        sources, restoration, _ = self._restorations.newest(candidates, self._last(self._before))
        if not sources and tried:
            raise Refused(
                f"{tried[-1].identity.name} cannot begin with its data, and there is no other",
                "see docs/lost-quorum.md",
            )
        if (sources[0].revision if sources else 0) < (asked.least or 0):
            raise Refused(
                f"the data of revision {asked.least} is no longer there", "run etcd-resize repair again"
            )
        if not sources or restoration:
            return next(iter(sources), None), restoration, None
        name = sources[0].member
        owner = members[name]
        if owner in tried or not (name in {asked.own_data, *remains.older} or asked.leases == KEEP):
            restoration, survey = self._restorations.of_member(self._data.uploaded(owner))
            if owner in tried or survey.revoked:
                return sources[0], restoration, None
        return sources[0], None, owner

    def _write_beginning(
        self, remains: Remains, restoration: Restoration | None, first: list[DesiredMember]
    ) -> None:
        """Write down who begins, before its order is sent: so there are never two."""
        state = self._stack.state
        source = restoration.revision if restoration else remains.statuses[first[0].identity].revision
        revisions = (status.revision for status in remains.statuses.values())
        revision = max(*revisions, state.recovery.revision, source) + BUMP
        discarded = state.quotas.keys() if self.restoration else self._before.recovery.discarded
        recovery = Recovery(
            state.recovery.number + 1,
            restoration,
            revision,
            revision - source,
            self._asked.run,
            unfinished=bool(first),
            since=self._services.clock.time(),
            origin=restoration.uri if restoration else "",
            discarded=tuple(sorted({*discarded} - {desired.identity.address for desired in first})),
        )
        self._write(
            replace(state, cluster_id=0, first="".join(map(str, first)), recovery=recovery, settled=False)
        )

    def _join(self, listed: tuple[DesiredMember, ...]) -> Reply:
        """Let the first one begin if there is no cluster, and the others join.

        The last lists that CloudFormation has sent stay, for a rollback, and so do the members that are off: the next
        update releases their instances.
        """
        before = self._stack.state
        event = ClusterEvent(replace(self._actions, request=self._request(before, listed)))
        stopping = self._services.clock.time() - before.turn.since  # may have taken minutes
        try:
            event.resize(self._stack.settings.timeout + stopping)
        except Refused as reason:
            if not self._stack.state.cluster_id:
                raise
            logger.warning("the cluster works, but not all have joined: %s", reason)
        state = self._stack.state
        off = tuple(managed for managed in before.members if managed.listed not in listed)
        joined = tuple(managed for managed in state.members if managed not in off)
        recovery = replace(state.recovery, unfinished=False)
        self._write(
            replace(
                state, accepted=before.accepted, members=(*joined, *off), settled=False, recovery=recovery
            )
        )
        return {"Replace": self._absent(self._gateway().view())}

    # --- looking ---

    def _stop(self) -> Remains:
        """Stop the etcd of all members."""
        rested = set[str]()

        def rest(step: Rest) -> None:
            self._stopped.add(step.listed.instance)  # also if the answer is lost
            self._actions.rest(step)
            rested.add(step.listed.instance)

        loop = self._actions.loop(None, {Rest: rest})
        return self._actions.run(loop, self._look, lambda remains, _: plan_rest(remains, frozenset(rested)))

    def _look(self) -> Remains:
        remains = self._remains(self._stack.state)
        self._actions.statuses |= remains.statuses
        self._sign()
        return remains

    def _remains(self, state: State) -> Remains:
        members, instances = state.members, self._services.instances
        statuses = self._services.members.ask(managed.identity for managed in members)
        silent = [managed.listed for managed in members if statuses[managed.identity].state == SILENT]
        return Remains(
            members,
            statuses,
            {desired.instance: instances.condition(desired.instance).state for desired in silent},
        )

    def _resting(self) -> tuple[DesiredMember, ...]:
        """The members whose instances answer."""
        remains = self._look()
        return tuple(managed.listed for managed in remains.members if remains.status(managed).state != SILENT)

    def _view(self, state: State) -> ClusterView | None:
        """The cluster; None if no member answers, or if they belong to different clusters.

        Raises LockedOut for one that works: it must not stop, and a restore could take no last snapshot of it. Raises
        Refused if others have members in it, which would go on as the old cluster.
        """
        view = self._cluster_at(state.endpoints)
        if view is None and (elsewhere := [*state.others, *self._endpoints_of_snapshot()]):
            view = self._cluster_at(elsewhere)
            if view and view.cluster_id != state.cluster_id:  # others have these addresses now
                view = None
        others, has_quorum = [*state.others], bool(view and view.has_quorum)
        if view and has_quorum:
            others = [member.label for member in view.members if not member.hosts & state.quotas.keys()]
            serving = {host for member in view.members if member.health.serving for host in member.hosts}
            if others and not serving & state.quotas.keys():
                raise _WorksElsewhere(
                    f"others have members in this cluster ({', '.join(others)}): it works with its newest data",
                    "run etcd-resize repair",
                    view,
                )
        elif view:
            hosts = {host for member in view.members for host in member.hosts}
            others = [url for url in others if host_of(url) in hosts]
        _refuse_for_others(others, has_quorum=has_quorum)
        return view

    def _endpoints_of_snapshot(self) -> list[str]:
        """Where the members answered that the cluster had when the snapshot, or else the newest one, was taken."""
        members = self.restoration.members if self.restoration else self._restorations.last_members()
        tls = self._stack.settings.trust is not None
        return [client_url(text.partition("@")[2], tls=tls) for text in members]

    def _cluster_at(self, endpoints: Iterable[str]) -> ClusterView | None:
        try:
            return self._stack.connected(endpoints).view()
        except LockedOut:
            raise
        except (Refused, Retryable) as reason:
            logger.info("%s", reason)
            return None

    def _gateway(self) -> Gateway:
        return self._stack.connected(self._stack.state.endpoints)

    def _absent(self, view: ClusterView | None) -> str:
        """The names of the stack's members that are not in the cluster, or are not healthy."""
        members = [managed.identity for managed in self._stack.state.members]
        seen = {identity: view and view.at(identity.peer_url) for identity in members}
        return ", ".join(
            sorted(
                identity.name for identity, member in seen.items() if not (member and member.health.serving)
            )
        )

    # --- the stored state ---

    def _write(self, state: State) -> None:
        now = self._services.clock.time()
        self._stack.lock.write(replace(state, recovery=replace(state.recovery, seen=now)))

    def _sign(self) -> None:
        """Give a sign of life, so that no other command begins meanwhile."""
        state = self._stack.state
        if self._services.clock.time() - state.recovery.seen > SIGN_SECONDS:
            self._write(state)

    def _request(self, state: State, listed: tuple[DesiredMember, ...]) -> Request:
        """The request, in the form of an event of ``Cluster``: then a later event of CloudFormation stops it."""
        cluster = self._stack.cluster
        properties = ClusterProperties(cluster, listed, state.digest)
        raw = (("ClusterName", cluster),)
        run = self._asked.run
        return Request("Update", CLUSTER, state.stack_id, run, "Cluster", "", run, properties, raw)


def _refuse_for_others(others: Collection[str], *, has_quorum: bool) -> None:
    """Raise Refused if others have these members in the cluster."""
    if others:
        advice = "remove them from it first"
        if not has_quorum:
            advice = (
                "start them again, or restore the newest snapshot with --stack and the name of a new stack"
            )
        raise Refused(f"others have members in this cluster ({', '.join(others)})", advice)
