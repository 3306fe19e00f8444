"""Keep an update from starting a cluster from a snapshot, although old members may have returned with newer data."""

from __future__ import annotations

from dataclasses import replace

from etcd_resize.engine.stack import ManagedStack
from etcd_resize.engine.survivors import SurvivorReader
from etcd_resize.errors import REPAIR_COMMAND, Refused
from etcd_resize.model.data_verdict import GONE
from etcd_resize.model.records import ManagedMember
from etcd_resize.planning.recovery.plans import TERMINATED_INSTANCE_STATES, SurvivingMembers
from etcd_resize.planning.recovery.standing import get_replacing_recovery, list_returned_members_within_reach


def check_no_member_has_returned(stack: ManagedStack) -> None:
    """Raise Refused if a recovery awaits new instances, but the data of a member that it has left behind is back.

    Call this just before the first member is chosen. Until then, ``repair`` can take the old members back.
    """
    state = stack.state
    recovery = get_replacing_recovery(state)
    if not (recovery and recovery.verdict):
        return

    gone = recovery.verdict.list_waived(GONE)
    members = tuple(managed for managed in state.members if managed.instance not in gone)
    returned = list_returned_members_within_reach(state, _observe_members(stack, members))
    if returned:
        names = ", ".join(sorted(managed.name for managed in returned))
        raise Refused(
            f"{names} may have returned with the newest data, so no new cluster was started",
            f"to continue from that data, or to give it up, run {REPAIR_COMMAND}",
        )


def _observe_members(stack: ManagedStack, members: tuple[ManagedMember, ...]) -> SurvivingMembers:
    """Return what the agents and EC2 report about these members."""
    survivors = SurvivorReader(stack.services).read(members)

    launch_times = {
        instance: stack.services.instances.read_launch_time(instance)
        for instance, ec2_state in survivors.ec2_states.items()
        if ec2_state not in TERMINATED_INSTANCE_STATES
    }
    return replace(survivors, launch_times=launch_times)
