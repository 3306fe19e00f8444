"""Ask the data gate about the instances that a failed deletion has left.

After a failed deletion, the stack's functions are usually gone while members still serve clients. Nothing in this
module therefore needs a function.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace

from etcd_resize.aws import find_instances, parse_tags
from etcd_resize.errors import Refused
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.data_verdict import SAVED, DataVerdict
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.health.history import HealthHistory
from etcd_resize.model.records import State
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.planning.data_gate import Consent, DataCopy, KeptData, judge_data
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.ec2.power_failures import STOP_TIMEOUT_SECONDS
from etcd_resize_cli.cloud.s3 import snapshots
from etcd_resize_cli.cloud.s3.stored_state import open_state_store
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deletion.snapshot_key import find_decryption_error
from etcd_resize_cli.deployment import replacement
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.errors import CommandError


@dataclass(frozen=True)
class Attempt:
    """What the running command knew when it had CloudFormation delete the stack."""

    earlier_state: State | None
    """The stored state from before the attempt."""


def read_own_state(account: Account, stack: Stack) -> State | None:
    """Return the stored state, or None if it cannot be read, or if an earlier stack of this name has written it."""
    state = replacement.try_read_state(account, stack)
    return state if state and state.stack_id == stack.id else None


def read_divergences(account: Account, stack: Stack) -> tuple[Divergence, ...] | None:
    """Return the diverged members that the health function has recorded, or None if the record cannot be read."""
    state = read_own_state(account, stack)
    history = _read_health_history(account, stack) if state else None
    return history.get_divergences(state.cluster_id) if state and history else None


def had_foreign_voters(account: Account, stack: Stack, state: State | None) -> bool | None:
    """Return whether the last health check has found more voters than the stack has members, or None if unknown."""
    if state and (history := _read_health_history(account, stack)):
        return len(history.members) > len(state.members)
    return None if stack.was_created else False


def _read_health_history(account: Account, stack: Stack) -> HealthHistory | None:
    with denials.skip_on_error("check for diverged or foreign members", CommandError, Refused):
        return open_state_store(account, stack).read_health_history(stack.state_prefix)
    return None


def list_remaining_instances(account: Account, stack: Stack) -> list[MemberInstance]:
    """Return the stack's instances that still have their volumes, including those that CloudFormation has dropped."""
    ids = members.list_owned_instance_ids(account, stack)
    return [
        MemberInstance(
            parse_tags(description).get("Name", ""),
            description.get("PrivateIpAddress", ""),
            description["InstanceId"],
            description["State"]["Name"],
            seconds_since_restart=members.get_seconds_since_restart(description),
            state_changed_at=members.parse_state_transition_time(
                description.get("StateTransitionReason", "")
            ),
        )
        for description in (find_instances(account.client("ec2"), {"instance-id": ids}) if ids else ())
    ]


def find_unsaved_instances(
    account: Account, stack: Stack, attempt: Attempt | None = None, consent: Consent | None = None
) -> list[MemberInstance]:
    """Return the remaining instances whose data the gate does not waive."""
    instances = list_remaining_instances(account, stack)
    if not instances:
        return []

    copies, kept = _collect_facts(account, stack, instances, attempt)
    blocked_ids = {copy.key for copy in judge_data(copies, kept, consent or Consent()).blocking}
    return [instance for instance in instances if instance.id in blocked_ids]


def _collect_facts(
    account: Account, stack: Stack, instances: Iterable[MemberInstance], attempt: Attempt | None
) -> tuple[list[DataCopy], KeptData]:
    """Return the facts about the data of these instances, and what is kept. What cannot be read proves nothing."""
    state = read_own_state(account, stack)
    if state is None:
        return [DataCopy(instance.id, instance.member) for instance in instances], KeptData()

    has_left_joined_cluster = bool(stack.parameters.existing_endpoints) and not state.members
    copies = {
        instance: DataCopy(
            instance.id,
            instance.member,
            is_stopped=instance.is_stopped,
            is_no_member=has_left_joined_cluster,
            is_unused_or_shared=not state.has_data,
        )
        for instance in instances
    }
    if has_left_joined_cluster or not state.deleting:
        return list(copies.values()), KeptData()

    uris: Collection[str] = ()
    with denials.skip_on_error("find the last snapshot", CommandError):
        uris = [
            uri
            for uri in snapshots.list_snapshots(account, stack)
            # A last snapshot whose key is lost saves nothing.
            if not (snapshot_names.is_permanent(uri) and find_decryption_error(account, uri))
        ]
    saved_at = find_last_snapshot_time(state, uris)
    diverged = {entry.instance for entry in read_divergences(account, stack) or () if not entry.snapshot}

    # The members stay stopped even after a reboot, and the others are too few for a quorum.
    has_ended_writes = bool(state.find_complete_snapshot(uris))

    described = [
        copy
        if has_ended_writes and instance.id not in diverged
        else _add_deletion(
            replace(copy, is_diverged=instance.id in diverged), instance, state, saved_at, attempt
        )
        for instance, copy in copies.items()
    ]
    return described, KeptData(is_from_quorum=has_ended_writes or saved_at is not None, is_permanent=True)


def _add_deletion(
    copy: DataCopy, instance: MemberInstance, state: State, saved_at: float | None, attempt: Attempt | None
) -> DataCopy:
    """Add what an accepted deletion has recorded about an instance.

    The user has agreed to lose the writes that follow the snapshots of this run, but not those of an earlier one.
    ``saved_at`` is the time of the last snapshot from a quorum.
    """
    stored = state.deletion_verdict

    if attempt and attempt.earlier_state and attempt.earlier_state.lock.event_id != state.lock.event_id:
        verdict = stored or DataVerdict()
        return replace(
            copy,
            is_no_member=instance.address not in state.addresses and bool(verdict.waivers),
            current_waiver=verdict.find_waiver(instance.id),
        )

    if saved_at is None or may_have_accepted_write(instance, state, since=saved_at):
        return replace(copy, may_have_later_writes=True)
    return replace(copy, is_saved=stored is not None and instance.id in stored.list_waived(SAVED))


def find_last_snapshot_time(state: State, uris: Iterable[str]) -> float | None:
    """Return when the latest deletion took its last snapshot, or None if it was refused or the snapshot is not listed.

    The flag ``deleting`` is also set if no snapshot could be taken. A restore stores a last snapshot, too, so only one
    that is younger than the event of the deletion counts.
    """
    names = filter(None, map(snapshot_names.parse_name, uris))
    newest = max((name.time.timestamp() for name in names if name.is_final), default=0.0)
    return newest if state.deleting and newest >= int(state.lock.started_at) > 0 else None


def may_have_accepted_write(instance: MemberInstance, state: State, *, since: float) -> bool:
    """Return whether an instance may have accepted a write since the last snapshot, which was taken at this time.

    An instance outside the stored state has no member, because the provider function refuses a deletion if it sees
    another voter serve. EC2 reports only when a stop began, and etcd may have run for some minutes after that.
    """
    stopped_at = instance.state_changed_at if instance.state == "stopped" else None
    was_stopped = stopped_at is not None and stopped_at + STOP_TIMEOUT_SECONDS < since
    return instance.address in state.addresses and not was_stopped
