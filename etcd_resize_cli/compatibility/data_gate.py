"""Ask the data gate in place of the functions of release 0.17 and earlier.

Up to release 0.16, the functions discard the data of a silent member as soon as another member answers. Those of 0.17
do not notice that an abandoned member has returned. The command can ask the gate only for their preview, so a member
that falls silent later is protected only after an update of the stack.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from etcd_resize.model.aws.instances import TERMINATED, MemberInstance
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.records import State
from etcd_resize.model.recovery.preview import RecoveryPreview, RecoverySource
from etcd_resize.model.recovery.request import RecoveryRequest
from etcd_resize.planning.data_gate import DataCopy, KeptData, judge_data
from etcd_resize.planning.recovery.consent import bind_names_to_instances, build_consent
from etcd_resize.planning.recovery.data_loss import RESCUE_REMEDY, build_repair_refusal, build_restore_refusal
from etcd_resize.planning.recovery.plans import SurvivingMembers, mark_unknown_if_unwritable
from etcd_resize.planning.recovery.stakes import list_member_copies, list_unusable_members


def build_survivors(state: State, statuses: Mapping[MemberInstance, InstanceStatus]) -> SurvivingMembers:
    """Return the members as the function would observe them. ``statuses`` has every instance that EC2 knows."""
    by_id = {instance.id: mark_unknown_if_unwritable(status) for instance, status in statuses.items()}
    ec2_states = {managed.instance: TERMINATED for managed in state.members}
    ec2_states |= {instance.id: instance.state for instance in statuses}
    by_identity = {
        managed.identity: by_id.get(managed.instance, InstanceStatus()) for managed in state.members
    }
    launch_times = {instance.id: instance.launched_at for instance in statuses}
    return SurvivingMembers(state.members, by_identity, ec2_states, launch_times)


def check_returned_members(
    request: RecoveryRequest, state: State, survivors: SurvivingMembers, source: RecoverySource | None
) -> None:
    """Raise Refused if the functions would discard a returned member that they cannot read, or take back."""
    responding_ids = {managed.instance for managed in survivors.responding_members}
    copies = [
        copy if copy.is_out_of_reach else replace(copy, remedy=RESCUE_REMEDY)
        for copy in list_member_copies(state, survivors, {}, ())
        if copy.may_have_later_writes and copy.key not in responding_ids
    ]

    consent = build_consent(bind_names_to_instances(request, state), state)
    blocking = judge_data(copies, KeptData(), consent).blocking
    if blocking and request.snapshot:
        raise build_restore_refusal(blocking, request.failed_restarts)
    if blocking:
        raise build_repair_refusal(blocking, source, request.failed_restarts)


def check_older_restore(request: RecoveryRequest, state: State, survivors: SurvivingMembers) -> None:
    """Raise Refused if a restore without a quorum would discard data that its last snapshot cannot have."""
    consent = build_consent(bind_names_to_instances(request, state), state)
    judgement = judge_data(_list_unread_members(state, survivors, {}), KeptData(), consent)
    if judgement.blocking:
        raise build_restore_refusal(judgement.blocking, request.failed_restarts)


def complete_older_repair(
    request: RecoveryRequest, state: State, survivors: SurvivingMembers, preview: RecoveryPreview
) -> RecoveryPreview:
    """Return the preview of a repair with the members that it cannot use, or raise the gate's refusal.

    The functions of release 0.6 know no ``--give-up``, and take a member with unknown data for one without data.
    """
    request = bind_names_to_instances(request, state)
    unusable = {source.member: source for source in preview.unusable_members or ()}
    for source in preview.sources:
        if source.member and (source.member in request.give_up or (source.problem and not source.revision)):
            unusable[source.member] = replace(source, problem=source.problem or "you have given it up")
    sources = tuple(source for source in preview.sources if source.member not in unusable)

    best = sources[0] if sources else None
    copies = _list_unread_members(state, survivors, unusable)
    judgement = judge_data(copies, KeptData(best.revision if best else 0), build_consent(request, state))
    if judgement.blocking:
        raise build_repair_refusal(judgement.blocking, best, request.failed_restarts)

    is_same_source = sources[:1] == preview.sources[:1]
    return replace(
        preview,
        sources=sources,
        unusable_members=list_unusable_members(copies, judgement.verdict, request.give_up),
        lease_summary=preview.lease_summary if is_same_source else None,
    )


def _list_unread_members(
    state: State, survivors: SurvivingMembers, unusable: Mapping[str, RecoverySource]
) -> list[DataCopy]:
    """Return the members whose data the function does not compare or save."""
    return [copy for copy in list_member_copies(state, survivors, unusable, ()) if copy.problem]
