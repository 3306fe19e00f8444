"""Guard the instances while a whole cluster is deleted, and release them once its data is saved."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TypeVar

from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE, ClusterProperties
from etcd_resize.cloudformation.request import Request
from etcd_resize.cloudformation.schemas import parse_properties
from etcd_resize.engine.executor import StepExecutor
from etcd_resize.engine.recovery.failed_calls import retry_during_outage
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import (
    DENIAL_REMEDY,
    FAILED_DELETION_REMEDY,
    Forbidden,
    InvalidRequest,
    Overtaken,
    Refused,
    Retryable,
    Unavailable,
    Unfinished,
)
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.data_verdict import DataVerdict
from etcd_resize.model.dns import MemberNames
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.records import (
    DeletionStop,
    ManagedMember,
    State,
)
from etcd_resize.planning.access.users import find_root_only_key_ranges
from etcd_resize.planning.deletion.deletion_plan import UNFINISHED_RECOVERY
from etcd_resize.planning.deletion.departure import may_be_shared
from etcd_resize.planning.health.assessment import assess_view

PROTECTION_RESERVE_SECONDS = 90.0
"""The time that a Delete keeps for protecting the instances, if an outage of AWS does not end."""

_T = TypeVar("_T")

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class SavedData:
    """The outcome of saving a cluster's data for its deletion."""

    verdict: DataVerdict
    """The data gate's permission to terminate the instances."""
    protected: set[str]
    """The instances that were protected in the meantime."""
    stop: DeletionStop
    """The step that follows once the deletion can no longer be refused."""


class _DeletedByUpdate(Refused):
    """A refused deletion that a new template has caused."""


class DepartureRefused(Refused):
    """The stack's members cannot leave a shared cluster. Those that may still vote are already protected."""


class DeletionBlocked(Refused):
    """A refused deletion whose remedy needs none of the stack's functions."""


@contextmanager
def advise_how_to_finish_refused_deletion(stack: ManagedStack, request: Request) -> Iterator[None]:
    """Give each refusal of a Delete the remedy that still works after CloudFormation has deleted the functions.

    The original remedy stays if the functions belong to another stack, or if an update is known to be deleting the
    cluster, because ``etcd-resize delete`` cannot handle such a stack.
    """
    try:
        yield
    except (Refused, Retryable) as reason:
        if isinstance(reason, _DeletedByUpdate) or not _owns_provider_function(stack, request):
            raise
        first_step = f"{reason.problem.remedy}. Then " if isinstance(reason, DeletionBlocked) else ""
        if reason.problem.kind == Forbidden.kind:
            first_step = f"{DENIAL_REMEDY}. Then "
        raise reason.with_remedy(first_step + FAILED_DELETION_REMEDY) from reason


def _owns_provider_function(stack: ManagedStack, request: Request) -> bool:
    """Return whether this function belongs to the stack that has sent the event, and so is deleted with it."""
    return is_provider_of_stack(str(dict(request.raw_properties).get("ServiceToken", "")), stack.name)


def is_provider_of_stack(function_arn: str, stack_name: str) -> bool:
    """Return whether an ARN names the provider function of this stack."""
    return function_arn.endswith(f":{stack_name}-etcd-resize")


def retry_deletion_step(stack: ManagedStack, request: Request, step: Callable[[], _T], deadline: float) -> _T:
    """Repeat a step of a Delete during an outage of AWS, because the functions are gone after a refusal.

    The rollback of a creation is not delayed. ``deadline`` is the end of the event, in monotonic seconds.
    """
    if request.verdict.stack_status == StackStatus.ROLLBACK_IN_PROGRESS:
        return step()
    return retry_during_outage(step, stack.services.clock, deadline - PROTECTION_RESERVE_SECONDS)


@contextmanager
def protect_instances_if_deletion_fails(
    stack: ManagedStack, request: Request, deadline: float
) -> Iterator[None]:
    """Protect the members' instances if a Delete of the cluster fails for any reason, even with ProtectMachines=false.

    CloudFormation terminates the instances in spite of a failure, unless EC2 prevents it. So during an outage of EC2,
    the failure is held back until ``deadline``, which is in monotonic seconds.
    """
    try:
        yield
    except (Overtaken, Unfinished, DepartureRefused):  # The first two send no response.
        raise
    except Exception:
        if (request.action, request.resource_type) == ("Delete", CLUSTER_RESOURCE_TYPE):
            protect_instances(stack, _list_members_with_unsaved_data(stack, request), deadline)
        raise


def _list_members_with_unsaved_data(
    stack: ManagedStack, request: Request
) -> Iterable[DesiredMember | ManagedMember]:
    """Return the stored members, unless their deletion has been accepted. Without a state, return the listed ones."""
    with suppress(Exception):  # Whatever has failed the deletion may fail this read, too.
        state, version = stack.services.state_store.read_state(stack.prefix)
        if version:
            return () if _is_deletion_accepted(state, request) else state.members
    return _parse_listed_members(request)


def _is_deletion_accepted(state: State, request: Request) -> bool:
    """Return whether an attempt of this event has already saved the data, and released the instances."""
    return state.deleting and request.event_id in {state.lock.event_id, *state.lock.previous_event_ids}


def protect_instances(
    stack: ManagedStack, members: Iterable[DesiredMember | ManagedMember], deadline: float = -math.inf
) -> set[str]:
    """Protect as many of the members' instances as possible, and return their IDs.

    Until ``deadline``, a call that meets an outage is repeated, unless EC2 shows its instance as protected already.
    """
    ec2 = stack.services.instances
    instances = {member.instance for member in members}
    protected = set[str]()

    def protect_remaining_instances() -> None:
        outage = None
        for instance in sorted(instances - protected):
            try:
                ec2.protect(instance)
                protected.add(instance)
            except (Refused, Retryable) as error:  # The instance may no longer exist.
                logger.warning("%s", error)
                if isinstance(error, Unavailable) and not ec2.is_protected(instance):
                    outage = error
        if outage:
            raise outage

    with suppress(Unavailable):
        retry_during_outage(protect_remaining_instances, stack.services.clock, deadline)
    return protected


def record_observed_protections(stack: ManagedStack) -> list[str]:
    """Record the protections that a failed deletion has left, so that each is lifted once its member has left.

    Returns the instances whose protection is unknown. Nothing is recorded for them.
    """
    observed = {
        managed.instance: stack.services.instances.is_protected(managed.instance)
        for managed in stack.state.members
        if managed.instance and not managed.protected
    }
    members = tuple(
        replace(managed, protected=True) if observed.get(managed.instance) else managed
        for managed in stack.state.members
    )
    if members != stack.state.members:
        stack.lock.write_state(replace(stack.state, members=members))
    return [instance for instance, is_protected in observed.items() if is_protected is None]


def lift_protections(
    executor: StepExecutor, instances: Iterable[str], presumed_protected: Container[str] = ()
) -> None:
    """Lift the protection of each instance that may have one, and wait until EC2 shows that.

    The stored state does not record every protection, for example not the one after a refused deletion. EC2 is
    therefore asked about each instance that is not ``presumed_protected``.
    """
    ec2 = executor.stack.services.instances
    lifted = []
    for instance in instances:
        is_protected = instance in presumed_protected or ec2.is_protected(instance)
        if is_protected is not False:
            ec2.unprotect(instance, presume_protected=bool(is_protected))
            lifted.append(instance)
    executor.wait_until_unprotected(lifted)


def ensure_state_exists_before_deletion(stack: ManagedStack, request: Request) -> None:
    """Make sure that the stack's bucket has the objects that are needed to delete the cluster.

    If the state was deleted from the bucket, it is rebuilt from the members that the event lists.

    Raises Refused if the bucket is unavailable, or if other deleted objects make a final snapshot impossible.
    """
    services = stack.services
    state, version = services.state_store.read_state(stack.prefix)
    if not version:
        state = _rebuild_state(stack, request, _parse_listed_members(request))
        version = services.state_store.write_state(request.prefix, state, version)

    if _is_deletion_accepted(state, request):
        return  # Lambda is repeating the event.

    # The names must survive a refusal. A rebuilt state lacks them, and an earlier deletion may have released them.
    guarded = replace(state, dns_names=state.dns_names or _parse_dns_names(request), dns_names_released=False)
    # The members may have accepted writes since the final snapshot of an earlier deletion.
    guarded = replace(guarded, deleting=False, deletion_verdict=None)
    if guarded != state:
        services.state_store.write_state(request.prefix, guarded, version)

    if state.members:
        stack.check_snapshot_prerequisites_exist()


def _rebuild_state(stack: ManagedStack, request: Request, listed_members: Iterable[DesiredMember]) -> State:
    """Build a state in which the members that the event lists form a cluster, and are protected."""
    stored = stack.services.state_store.read_settings(stack.prefix)
    tls = bool(stored and dict(stored.properties).get("Tls") == "on")
    desired_members = tuple(desired.with_cluster(stack.cluster, tls=tls) for desired in listed_members)
    return State(
        request.stack_id,
        reconciled_member_lists=(tuple(map(str, desired_members)),) if desired_members else (),
        members=tuple(ManagedMember(desired, protected=True) for desired in desired_members),
    )


def _parse_listed_members(request: Request) -> list[DesiredMember]:
    """Return the valid members that a Delete lists. Its properties are not validated, so they can have any type."""
    entries = dict(request.raw_properties).get("Members")
    parsed = (DesiredMember.parse(str(entry)) for entry in (entries if isinstance(entries, list) else ()))
    return [desired for desired in parsed if desired]


def _parse_dns_names(request: Request) -> tuple[MemberNames, ...]:
    """Return the names that a Delete lists. Its properties may be invalid, because its Create may have failed."""
    with suppress(InvalidRequest):
        properties = parse_properties(request.resource_type, dict(request.raw_properties))
        if isinstance(properties, ClusterProperties):
            return properties.dns_names
    return ()


def may_have_foreign_members(stack: ManagedStack) -> bool:
    """Return whether an existing cluster may have members that do not belong to this stack.

    After a completed migration, no such members are left. If the cluster is unreachable or has no quorum, the safe
    answer is True.
    """
    try:
        view = stack.connect(stack.state).view()
    except Retryable:
        return True
    assessment = assess_view(view)
    own_members = (member for member in view.members if member.hosts & stack.state.addresses)
    return may_be_shared(assessment, assessment.select(*own_members))


def save_data_and_unprotect_instances(executor: StepExecutor, save_data: Callable[[], SavedData]) -> None:
    """Save the cluster's data, and turn off termination protection so that the instances can be deleted.

    ``save_data`` asks the data gate, and raises an error unless that waives all data. The deletion is also
    refused if a recovery is unfinished, or if an update has caused it.
    """
    stack = executor.stack
    state = stack.state
    if state.recovery.unfinished and not state.deleting:
        raise Refused.from_problem(UNFINISHED_RECOVERY)

    # A cluster whose creation has not finished has no data to judge.
    saved = SavedData(state.deletion_verdict or DataVerdict(), set(), state.deletion_stop)
    if state.has_data and not state.deleting:
        try:
            saved = save_data()
        except (Refused, Retryable) as reason:
            logger.warning("%s", reason)
            _check_not_deleted_by_update(executor)  # No other remedy works for such a stack.
            raise
        _check_not_deleted_by_update(executor)

    # A repetition of the whole event would store another last snapshot each time.
    accepted = replace(stack.state, deleting=True, deletion_verdict=saved.verdict, deletion_stop=saved.stop)
    retry_deletion_step(stack, executor.request, partial(stack.lock.write_state, accepted), executor.deadline)

    presumed = {managed.instance for managed in state.members if managed.protected or stack.settings.protect}
    instances = [managed.instance for managed in state.members if managed.instance]
    lift_protections(executor, instances, presumed | saved.protected)


def _check_not_deleted_by_update(executor: StepExecutor) -> None:
    """Raise Refused if a stack update is deleting the cluster, because the new template has no cluster.

    Such a deletion is a mistake. CloudFormation still deletes the other resources, but EC2 keeps the protected
    instances. The check applies only to the stack that owns the function. A stack that uses the function of another
    stack may remove its cluster.
    """
    stack = executor.stack
    request = executor.request
    if not _owns_provider_function(stack, request):
        return
    if not request.verdict.stack_status and _is_new_and_unused(stack):
        logger.warning(
            "the stack's status is unknown, but its new cluster has no keys that a mistake could destroy"
        )
        return

    describe = partial(stack.services.stacks.describe, stack.name)
    try:
        status = (
            request.verdict.stack_status
            or retry_deletion_step(stack, request, describe, executor.deadline).status
        )
    except (Forbidden, Unavailable):
        raise
    except Refused as reason:
        logger.warning("cannot check whether the whole stack is being deleted: %s", reason)
        return
    if status == StackStatus.UPDATE_COMPLETE_CLEANUP_IN_PROGRESS:
        raise _DeletedByUpdate(
            "the stack got another template, which would delete its cluster",
            f"to get the data back, create a new stack with RestoreFrom={executor.last_snapshot_uri}",
        )


def _is_new_and_unused(stack: ManagedStack) -> bool:
    """Return whether only its Create has come before this Delete, and a quorum shows that no client has stored a key.

    While CloudFormation's API is down, nothing else tells the rollback of a creation from the cleanup of an update.
    """
    if len(stack.state.lock.previous_event_ids) > 1:
        return False

    try:
        gateway = stack.connect(stack.state)
        return gateway.view().has_quorum and not any(gateway.first_keys(find_root_only_key_ranges(())))
    except (Refused, Retryable) as error:
        logger.warning("cannot check whether the cluster has keys: %s", error)
        return False
