"""Keep CloudFormation's cleanup from terminating an instance whose member may still vote.

After a response, CloudFormation terminates every instance that the event does not list, and only EC2's termination
protection can stop it. A member that could not be removed by then is stranded. Its instance is protected, whatever
``ProtectMachines`` and the stored state say, because a failed update may have changed the protection.
"""

from __future__ import annotations

from contextlib import suppress

from etcd_resize.engine.executor import StepExecutor
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import DENIAL_REMEDY, REPAIR_COMMAND, Forbidden, Refused, Retryable
from etcd_resize.model.aws.instances import TERMINATED
from etcd_resize.model.plan import ProtectInstance
from etcd_resize.model.records import ManagedMember


def record_forgotten_members(executor: StepExecutor) -> None:
    """Add the leaving members that the cluster has, but that the stored state lacks, so that they get removed.

    A state that was rebuilt or restored during a failed rollback does not know the members of the failed update.
    """
    stack = executor.stack
    tls = executor.stack.settings.tls_settings is not None
    known = stack.state.addresses | {desired.identity.address for desired in executor.desired_members}
    unknown = [
        previous.with_cluster(stack.cluster, tls=tls)
        for previous in executor.request.previous_members
        if previous.identity.address not in known
    ]
    view = stack.try_to_read_view() if unknown else None
    for previous in unknown:
        is_listed = view and view.find_member_by_url(previous.identity.peer_url)
        if is_listed or previous.identity.client_url in stack.state.external_endpoints:
            stack.lock.write_state(stack.state.with_member(ManagedMember(previous, protected=True)))


def protect_stranded_members(executor: StepExecutor, reason: str = "") -> None:
    """Protect the instance of each member that is not desired, unless a cluster with a quorum shows that it has left.

    ``reason`` says why the members could not be removed. Raises Refused if EC2 rejects a protection.
    """
    stack = executor.stack
    staying = {"", *(desired.instance for desired in executor.desired_members)}
    stranded = [managed for managed in stack.state.members if managed.instance not in staying]
    if not stranded:
        return

    executor.wait_for_interrupted_change()  # The failed update may still add a member, or lift a protection.
    view = stack.try_to_read_view()
    if view and view.has_quorum:
        stranded = [managed for managed in stranded if view.find_member_by_url(managed.identity.peer_url)]

    errors: dict[str, Refused | Retryable] = {}
    for managed in stranded:
        try:
            executor.create_loop(None).apply_steps([ProtectInstance(managed.instance)])
        except (Refused, Retryable) as error:
            if not _is_out_of_reach_of_cleanup(stack, managed):
                errors[managed.name] = error

    if errors:
        cause = next(iter(errors.values()))
        text = "; ".join(filter(None, (reason, cause.problem.text, f"{', '.join(errors)} may still vote")))
        first_step = DENIAL_REMEDY if isinstance(cause, Forbidden) else "fix this"
        raise Refused(text, f"{first_step}, then run {REPAIR_COMMAND}") from cause


def _is_out_of_reach_of_cleanup(stack: ManagedStack, managed: ManagedMember) -> bool:
    """Return whether EC2 shows an instance, whose protection it has refused to set, as terminated or as protected.

    EC2 still shows a protection for a while after it was lifted, so the stored state must record it, too.
    """
    instances = stack.services.instances
    with suppress(Refused, Retryable):
        return instances.get_state_and_scheduled_stop(managed.instance).state == TERMINATED or (
            managed.protected and instances.is_fully_protected(managed.instance)
        )
    return False
