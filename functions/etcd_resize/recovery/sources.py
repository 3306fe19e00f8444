"""Find the newest data from which a repair can start the cluster: that of a member, or a snapshot.

This module changes neither the stored state nor a member's data.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace

from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import REPAIR_COMMAND, Refused, Retryable
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.membership import DesiredMember
from etcd_resize.model.records import State
from etcd_resize.model.recovery_preview import LEASES_KEEP, LeaseSummary, RecoverySource
from etcd_resize.model.recovery_request import RecoveryRequest
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.planning.recovery.phases import PreparedData
from etcd_resize.planning.recovery.plans import SurvivingMembers
from etcd_resize.planning.recovery.snapshot_lineage import backfill_recovery_record
from etcd_resize.planning.recovery.sources import (
    check_unknown_data_is_given_up,
    describe_unreadable_database,
    find_abandoned_members,
    find_members_with_data,
    find_members_with_unknown_data,
    get_last_effective_recovery,
)
from etcd_resize.recovery.preparation import DataPreparation


@dataclass(frozen=True)
class SourceRanking:
    """The result of comparing the data of all members and snapshots."""

    sources: tuple[RecoverySource, ...]
    """The source that the repair uses, followed by the other candidates. It is empty if there is no usable data."""
    unusable_members: tuple[RecoverySource, ...]
    """The members whose data is unknown, damaged or given up."""
    snapshot: RestoreSnapshot | None = None
    """The prepared snapshot if the first source is a snapshot, and otherwise None."""
    lease_summary: LeaseSummary | None = None
    """The summary of the leases in ``snapshot``."""


@dataclass(frozen=True)
class RepairSources:
    """Compares and prepares the sources for one repair request."""

    _stack: ManagedStack
    _request: RecoveryRequest
    _preparation: DataPreparation

    def rank(
        self, state: State, survivors: SurvivingMembers, skipped: Collection[RecoverySource] = ()
    ) -> SourceRanking:
        """Compare the members and the snapshots, except for the ``skipped`` ones and those that failed earlier.

        Raises Refused if no member's data would be used while that of some member is unknown, unless the user has
        given up that member.
        """
        failed_sources = (*self._request.failed_sources, *skipped)
        members = {source.member: source for source in find_members_with_unknown_data(state, survivors)}
        members |= {source.member: source for source in self._read_member_revisions(state, survivors)}
        for name in members.keys() & self._request.give_up:
            members[name] = replace(members[name], problem=members[name].problem or "you have given it up")
        members |= {source.member: source for source in failed_sources if source.member in members}
        unusable = tuple(source for _, source in sorted(members.items()) if source.problem)
        usable = [source for source in members.values() if not source.problem]
        abandoned = find_abandoned_members(state)
        # An abandoned member can have the highest revision, because etcd 3.4 does not bump it in a recovery.
        candidates = [source for source in usable if source.member not in abandoned] or usable
        services = self._stack.services
        uris = services.snapshots.list_snapshot_uris(self._stack.cluster)
        last_recovery = backfill_recovery_record(
            get_last_effective_recovery(state), uris, services.clock.time()
        )
        try:
            sources, snapshot, lease_summary = (
                self._preparation.restore_sources.choose_and_prepare_newest_source(
                    candidates,
                    uris,
                    last_recovery,
                    {source.uri for source in failed_sources},
                    self._request.give_up,
                )
            )
        except Refused as reason:
            if reason.problem.kind != "key":
                check_unknown_data_is_given_up(None, unusable, self._request.give_up)
            raise
        # An instance of release 0.5 reports its revision only after the stop, and may then have the newest data.
        if not any(source.member and not source.revision for source in sources):
            check_unknown_data_is_given_up(
                next(iter(sources), None), unusable, self._request.give_up, abandoned
            )
        return SourceRanking(tuple(sources), unusable, snapshot, lease_summary)

    def _read_member_revisions(self, state: State, survivors: SurvivingMembers) -> Iterator[RecoverySource]:
        """Yield the revision of each responding member that has data, or the reason why it cannot be read."""
        members = find_members_with_data(state, survivors)
        for managed in survivors.responding_members:
            name, status = managed.name, survivors.get_instance_status(managed)
            if name not in members:
                if status.stopped and status.joined and not status.revision:
                    yield describe_unreadable_database(name, status)
            elif status.stopped or not status.upload:
                yield RecoverySource(name, revision=status.revision)
            else:
                yield self._read_revision_of_running_member(managed.desired, status)

    def _read_revision_of_running_member(
        self, member: DesiredMember, status: InstanceStatus
    ) -> RecoverySource:
        try:
            revision = self._preparation.member_data.read_revision(member)
        except (Refused, Retryable) as reason:
            return RecoverySource(member.name, problem=reason.problem.text)
        if not revision:
            return describe_unreadable_database(member.name, status)
        return RecoverySource(member.name, revision=revision)

    def check_source_can_be_uploaded(self, state: State, survivors: SurvivingMembers) -> None:
        """Raise Refused if the repair needs an upload of a member's database, and S3 would deny the upload.

        The upload is needed to revoke the leases in that database.
        """
        if self._request.leases == LEASES_KEEP:
            return
        try:
            self._stack.services.restore_folder.check_writable(self._stack.cluster)
        except Refused as denial:
            # The ranking can be slow, so it is done only after a denial.
            sources = self.rank(state, survivors).sources
            if sources and sources[0].member and self._preparation.needs_upload(sources[0].member, survivors):
                remedy = f"{denial.problem.remedy}. With --leases keep, a repair needs no upload"
                raise Refused.from_problem(replace(denial.problem, remedy=remedy)) from denial

    def choose_and_prepare(
        self, state: State, survivors: SurvivingMembers, failed_members: Collection[DesiredMember]
    ) -> PreparedData:
        """Choose the newest data of the stopped members and the snapshots, and revoke its leases.

        ``failed_members`` could not start the cluster. If one of them has the newest data, it uploads that data for
        another member.

        Raises Refused if the newest data is older than the revision that the user has accepted.
        """
        stranded = [
            RecoverySource(member.name, problem="it can neither start from its data nor upload it")
            for member in failed_members
            if member.name in survivors.legacy_member_names
        ]
        ranking = self.rank(state, survivors, stranded)
        source = next(iter(ranking.sources), None)
        if not source and failed_members:
            raise Refused("there is no other data to start from", "see docs/incidents/manual-repair.md")
        if (source.revision if source else 0) < (self._request.min_revision or 0):
            raise Refused(
                f"the data of revision {self._request.min_revision} is no longer there",
                f"run {REPAIR_COMMAND} again",
            )
        if not source or ranking.snapshot:
            return PreparedData(source, ranking.snapshot, lease_summary=ranking.lease_summary)
        owner = find_members_with_data(state, survivors)[source.member]
        if owner not in failed_members and not self._preparation.needs_upload(source.member, survivors):
            return PreparedData(source, owner=owner)
        snapshot, lease_summary = self._preparation.upload_and_revoke_leases(owner)
        if owner in failed_members or lease_summary.changes_data:
            return PreparedData(source, snapshot, lease_summary=lease_summary)
        return PreparedData(source, owner=owner, lease_summary=lease_summary)
