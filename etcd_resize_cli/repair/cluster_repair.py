"""Plan the repairs of a running cluster: problems that block its Lambda functions, and those that need etcd's API."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial

from botocore.exceptions import ClientError
from rich.console import Console

from etcd_resize.aws import find_instances, format_tags, paginate
from etcd_resize.errors import REPAIR_COMMAND, Retryable
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.gate import DisruptionGate
from etcd_resize.model.aws.instances import PROVIDER_TAG
from etcd_resize.model.certificates.certificate_operations import RenewStackCertificates
from etcd_resize.model.maintenance.jobs import Job
from etcd_resize.model.maintenance.maintenance_operations import CheckHealth, DefragmentAll
from etcd_resize.model.membership import CORRUPT_ALARM, ClusterView, format_hex_id
from etcd_resize.planning.disruptions import Disruption, Effect
from etcd_resize.planning.health.assessment import (
    AssessedMember,
    Assessment,
    assess_cluster,
)
from etcd_resize.planning.safety import choose_successor
from etcd_resize_cli.cloud import monitoring
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, get_stack
from etcd_resize_cli.cloud.ec2 import image_parameter, instance_power
from etcd_resize_cli.cloud.functions import job_logs
from etcd_resize_cli.cloud.functions.invocations import fetch_health_report, send_request
from etcd_resize_cli.cloud.resource_inventory import Inventory
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.outages import RETRY_PAUSE_SECONDS
from etcd_resize_cli.cloud.stack_watcher import StackWatcher, poll_until
from etcd_resize_cli.confirmation.prompt import Prompt
from etcd_resize_cli.confirmation.terms import Consequence, Terms
from etcd_resize_cli.diagnosis.actions import REPAIR
from etcd_resize_cli.diagnosis.checks.database import check_database_space
from etcd_resize_cli.diagnosis.checks.members import find_removable_foreign_members
from etcd_resize_cli.diagnosis.checks.stack import PROVIDER_ERRORS_ALARM, find_orphaned_instances
from etcd_resize_cli.diagnosis.observation import observe_cluster
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair import fencing
from etcd_resize_cli.repair.planned_repairs import Repair
from etcd_resize_cli.repair.stack import member_stacks
from etcd_resize_cli.repair.state.cluster_connection import ClusterConnection
from etcd_resize_cli.restart.gate import open_gate
from etcd_resize_cli.terminal.output import print_text

ELECTION_TIMEOUT_SECONDS = 30.0
LOG_DELIVERY_TIMEOUT_SECONDS = 15.0
MAX_TRANSFER_ATTEMPTS = 4
REMOVAL_TIMEOUT_SECONDS = 30.0
"""How long a refused removal is retried. etcd refuses it for five seconds after a member has reconnected."""
TERMINATION_TIMEOUT_SECONDS = 600.0


def plan_cluster_repairs(account: Account, stack: Stack, situation: Situation) -> Iterator[Repair]:
    """Yield the repairs that a running cluster needs, without performing them.

    The repairs stop the instances of an old cluster, restore instance tags, enable schedules, replace a slow leader,
    delete orphaned instances, and resend the revocation list. If the cluster has a quorum, they also include those
    that need etcd's API. Otherwise, they renew the certificates if those keep the members from answering.
    """
    yield from fencing.plan_stopping_abandoned_instances(account, situation)

    if untagged := [instance for instance in situation.instances if not instance.has_provider_tag]:
        names = ", ".join(instance.label for instance in untagged)
        tags = format_tags({PROVIDER_TAG: stack.get_output("Provider")})
        ids = [instance.id for instance in untagged]
        yield Repair(
            f"put the tag {PROVIDER_TAG} back on the instances of {names}",
            lambda: account.client("ec2").create_tags(Resources=ids, Tags=tags),
        )

    for rule in situation.disabled_schedules:
        yield Repair(f"enable the schedule {rule}", partial(account.client("events").enable_rule, Name=rule))

    if (successor := situation.slowness.successor) and (leader := situation.assessment.leader):
        yield Repair(
            f"move the leadership away from {leader.name}, which is too slow",
            partial(_move_leadership_away, account, stack, situation.assessment, successor.id),
            [Consequence("move the leadership away from", leader.id, leader.name)],
        )

    if orphaned := find_orphaned_instances(situation):
        names = ", ".join(instance.label for instance in orphaned)
        ids = [instance.id for instance in orphaned]
        yield Repair(
            f"delete the instances that a rollback has left without a member: {names}",
            partial(delete_orphaned_instances_and_their_stacks, account, stack, ids),
            [Consequence("terminate", instance.id, instance.label) for instance in orphaned],
            reason="the cluster is healthy, and has an instance without a member",
        )

    if situation.report.list_affected_members("revocation"):
        yield Repair(
            "send the revocation list again",
            lambda: send_request(account, stack, RenewStackCertificates()),
        )

    if situation.report.has_quorum:
        yield from _plan_etcd_repairs(account, stack, situation)
    elif any(
        problem.kind == "certificate"
        for problem in (*situation.report.findings.problems, *situation.report.causes)
    ):
        yield Repair(
            "renew the certificates", partial(_renew_certificates_and_wait_for_quorum, account, stack)
        )


def _renew_certificates_and_wait_for_quorum(account: Account, stack: Stack) -> None:
    """Renew the certificates through the agents, and give the members time to reconnect. A timeout is no error."""
    send_request(account, stack, RenewStackCertificates())
    poll_until(lambda: fetch_health_report(account, stack).has_quorum, ELECTION_TIMEOUT_SECONDS)


def _plan_etcd_repairs(account: Account, stack: Stack, situation: Situation) -> Iterator[Repair]:
    """Yield the repairs that need a quorum: removing members, defragmenting, and renewing certificates."""
    # A slow leader may no longer count as healthy once it has stepped down, so a removal waits for the next run.
    if not situation.slowness.successor:
        yield from _plan_member_removals(account, stack, situation)
    if any(REPAIR in finding.actions and not finding.obstacle for finding in check_database_space(situation)):
        yield Repair(
            "defragment the databases one after the other, and disarm the alarm NOSPACE",
            lambda: send_request(account, stack, DefragmentAll()),
        )
    if situation.report.list_affected_members("certificate") or situation.report.misnamed_members:
        yield Repair(
            "renew the certificates",
            lambda: send_request(account, stack, RenewStackCertificates()),
        )


def _plan_member_removals(account: Account, stack: Stack, situation: Situation) -> Iterator[Repair]:
    """Yield the safe removals of corrupt members, and of members that are dead and not of this stack."""
    removal_reasons = {
        member.id: f"{member.name} does not answer, and is not of this stack"
        for member in find_removable_foreign_members(situation)
    }
    removal_reasons |= dict.fromkeys(
        filter(None, situation.report.list_affected_members("corrupt")), "its data differ"
    )

    for member_id, reason in removal_reasons.items():
        if _describe_removal(situation.assessment, member_id).judge().is_unsafe:
            continue
        yield Repair(
            f"remove the member {member_id}, because {reason}",
            partial(_remove_member_and_disarm_corrupt_alarm, account, stack, situation.assessment, member_id),
            [Consequence("remove the member", member_id)],
            reason=f"the member {member_id} can be removed safely, because {reason}",
        )


def plan_certificate_renewal_retry(account: Account, stack: Stack, situation: Situation) -> Iterator[Repair]:
    """Yield a repair that retries the certificate renewal if its last run has failed, or if its alarm is firing.

    If the renewal fails again, the repair raises the function's error message.
    """
    has_failed = Job.RENEWAL in situation.job_failures
    if not (has_failed or PROVIDER_ERRORS_ALARM in situation.alarms):
        return

    def renew_and_reset_alarm() -> None:
        send_request(account, stack, RenewStackCertificates())
        if has_failed:  # The diagnosis would repeat its warning until CloudWatch has the log of this run.
            poll_until(
                lambda: not job_logs.fetch_job_failures(account, stack, [Job.RENEWAL]),
                LOG_DELIVERY_TIMEOUT_SECONDS,
            )
        if not (alarm := monitoring.list_firing_alarms(account, stack).get(PROVIDER_ERRORS_ALARM)):
            return
        # Without this permission, the alarm clears by itself within minutes.
        with denials.skip_on_error("reset the alarm"):
            account.client("cloudwatch").set_alarm_state(
                AlarmName=alarm, StateValue="OK", StateReason=REPAIR_COMMAND
            )

    yield Repair("retry the failed renewal of the certificates", renew_and_reset_alarm)


def confirm_and_recreate_image_parameter(
    account: Account, stack: Stack, inventory: Inventory, *, needs_confirmation: bool
) -> bool:
    """Recreate the deleted SSM parameter that holds the stack's AMI ID, and return whether it was recreated.

    The stack's ``ImageId`` names that parameter. Do nothing if it still exists, or cannot be recreated. The user is
    asked first if ``needs_confirmation`` is set. An error from SSM is printed, and not raised.
    """
    parameter = inventory.deleted_image_parameter
    if not (parameter and parameter.can_be_recreated):
        return False
    print_text(f"- {parameter.problem}")

    find_parameter = partial(image_parameter.find_deleted_image_parameter, account, stack)
    prompt = Prompt(account, stack, needs_confirmation)
    prompt.confirm(inventory.deleted_image_parameter, find_parameter, _get_image_parameter_terms)

    try:
        image_parameter.recreate_parameter(account, parameter)
    except ClientError as error:  # A missing permission must not block the recovery of the quorum.
        denials.dismiss(error)
        print_text(error)
        return False
    return True


def _get_image_parameter_terms(parameter: image_parameter.DeletedParameter | None) -> Terms:
    """Return the terms of the question about the image's parameter. Only an update changes its name or its value."""
    return Terms(reasons=[f"the SSM parameter {parameter.name} is deleted"] if parameter else [])


def trigger_dead_member_replacement_and_wait(account: Account, stack: Stack, console: Console) -> None:
    """Start the automatic replacement of dead members now, and wait until the resulting stack update has finished.

    The replacement is started by invoking the health Lambda function. Do nothing if ``HealAfterMinutes`` is 0.
    Without this call, the scheduled health check would start the update within a minute. That update would collide
    with the replacement that ``repair`` advises.
    """
    if not stack.parameters.heals_members:
        return
    watcher = StackWatcher(account, stack, console)
    send_request(account, stack, CheckHealth())
    if get_stack(account, stack.id).is_changing:
        console.print(f"{stack.name}: the stack can replace members again, and has begun an update.")
        watcher.wait_for_completion()


def delete_orphaned_instances_and_their_stacks(account: Account, stack: Stack, instances: list[str]) -> None:
    """Terminate orphaned instances, and then delete their stacks and network interfaces.

    The cluster is examined again, because an update may have made them members during the repairs before this one.
    Raise CommandError unless all of them are still orphaned.
    """
    situation = observe_cluster(account, get_stack(account, stack.id))
    if not set(instances) <= {instance.id for instance in find_orphaned_instances(situation)}:
        raise CommandError(
            "the cluster has changed meanwhile, so no instance was deleted: run etcd-resize status"
        )
    terminate_instances_and_delete_their_stacks(account, stack, instances)


def terminate_instances_and_delete_their_stacks(account: Account, stack: Stack, instances: list[str]) -> None:
    """Terminate instances whose data the caller has found to be dispensable, and delete their stacks and interfaces.

    The instances must go first, because a stack cannot delete a network interface that is in use.
    """
    ec2 = account.client("ec2")
    instance_power.disable_instance_protection(ec2, instances)
    addresses = {
        instance.get("PrivateIpAddress") for instance in find_instances(ec2, {"instance-id": instances})
    }
    ec2.terminate_instances(InstanceIds=instances)

    if not poll_until(lambda: instance_power.are_terminated(ec2, instances), TERMINATION_TIMEOUT_SECONDS):
        raise CommandError(
            f"EC2 has not terminated {', '.join(instances)} yet: etcd-resize delete deletes the rest"
        )
    member_stacks.delete_orphaned_member_stacks(account, stack)
    if not stack.was_created:  # Such a stack has no outputs, and has replaced no member.
        return
    # After a replacement, the member's stack still exists, but has dropped the interface that it could not delete.
    filters = [{"Name": f"tag:{PROVIDER_TAG}", "Values": [stack.get_output("Provider")]}]
    for interface in paginate(ec2, "describe_network_interfaces", "NetworkInterfaces", Filters=filters):
        if interface.get("PrivateIpAddress") in addresses and interface.get("Status") == "available":
            ec2.delete_network_interface(NetworkInterfaceId=interface["NetworkInterfaceId"])


def _move_leadership_away(account: Account, stack: Stack, planned: Assessment, successor_id: str) -> None:
    """Transfer the leadership from the slow leader of the assessment ``planned``, preferably to this successor.

    etcd abandons a transfer if the successor does not catch up within one election timeout. Behind a slow leader,
    that can happen, so the transfer is tried several times.
    """
    slow_leader_id = planned.leader.id if planned.leader else ""
    preferred = tuple(voter for voter in planned.voters if voter.id == successor_id)

    # Without a quorum, a recovery may have to follow, which no lock may block.
    with open_gate(account, stack, "repair", print_text, may_overtake=not planned.report.has_quorum) as gate:
        gate.reserve(Disruption(Effect.LEAD, preferred, planned))
        transfer = partial(_transfer_leadership, account, stack, gate, slow_leader_id, successor_id)

        for _ in range(MAX_TRANSFER_ATTEMPTS - 1):
            with suppress(Retryable):
                transfer()
                return
        transfer()


def _transfer_leadership(
    account: Account, stack: Stack, gate: DisruptionGate, slow_leader_id: str, successor_id: str
) -> None:
    """Assess the cluster again, and try once to transfer the leadership, unless another member has it already."""
    assessment = assess_cluster(fetch_health_report(account, stack))
    if assessment.leader and assessment.leader.id != slow_leader_id:
        return

    candidates = [voter for voter in assessment.voters if voter.id == successor_id]
    successor = choose_successor(assessment, candidates) or choose_successor(assessment, assessment.voters)
    if not successor:
        raise CommandError("no other voter can take over the leadership: run etcd-resize status")

    gateway = ClusterConnection(account, stack).connect_to_cluster()
    voters = {format_hex_id(member.id): member for member in gateway.view().voters}
    if {slow_leader_id, successor.id} <= voters.keys():
        gate.admit(Disruption(Effect.LEAD, (successor,), assessment))
        gateway.move_leader(voters[slow_leader_id], voters[successor.id])
        poll_until(lambda: gateway.view().has_quorum, ELECTION_TIMEOUT_SECONDS)


def _describe_removal(assessment: Assessment, member_id: str) -> Disruption:
    members = tuple(member for member in assessment.members if member.id == member_id)
    return Disruption(Effect.REMOVE, members, assessment)


def _remove_member_and_disarm_corrupt_alarm(
    account: Account, stack: Stack, planned: Assessment, member_id: str
) -> None:
    """Remove a member of the assessment ``planned``, and disarm the CORRUPT alarm if it is raised."""
    gateway = ClusterConnection(account, stack).connect_to_cluster()
    with open_gate(account, stack, "repair", print_text) as gate:
        gate.reserve(_describe_removal(planned, member_id))
        view = _remove_member(account, stack, gate, gateway, planned, member_id)

    def try_disarm_corrupt_alarm() -> bool:
        # If the leader was removed, the others must elect a new one first.
        with suppress(Retryable):
            gateway.view()
            gateway.disarm(CORRUPT_ALARM)
            return True
        return False

    if view.find_alarms(CORRUPT_ALARM) and not poll_until(try_disarm_corrupt_alarm, ELECTION_TIMEOUT_SECONDS):
        raise CommandError(
            "the alarm CORRUPT is still on, because the remaining members have not accepted the request to disarm it."
            " Run etcd-resize status"
        )


def _remove_member(
    account: Account,
    stack: Stack,
    gate: DisruptionGate,
    gateway: ProxyGateway,
    planned: Assessment,
    member_id: str,
) -> ClusterView:
    """Remove a member unless it has left already, and return the last view from before the removal.

    Each attempt assesses the cluster again. A failed attempt is repeated only if it has certainly changed nothing.
    """
    deadline = time.monotonic() + REMOVAL_TIMEOUT_SECONDS
    while True:
        assessment = assess_cluster(fetch_health_report(account, stack))
        view = gateway.view()
        member = next((member for member in view.members if format_hex_id(member.id) == member_id), None)
        if not member:
            return view

        if change := _find_change_that_forbids_removal(planned, assessment, member_id):
            raise CommandError(
                f"the member {member_id} {change}, so it was not removed: run etcd-resize status"
            )
        gate.admit(_describe_removal(assessment, member_id))

        try:
            gateway.remove(member)
        except Retryable as error:
            if error.may_have_disrupted or time.monotonic() >= deadline:
                raise
            time.sleep(RETRY_PAUSE_SECONDS)
        else:
            return view


def _find_change_that_forbids_removal(planned: Assessment, current: Assessment, member_id: str) -> str:
    """Return what has happened to a member since its removal was confirmed, or an empty string if it may still go.

    A corrupt member stays corrupt, even if the removal of another one has disarmed the alarm.
    """

    def is_among(members: Iterable[AssessedMember]) -> bool:
        return any(member.id == member_id for member in members)

    if is_among(current.unsaved_members) and not is_among(planned.unsaved_members):
        return "may have writes that the cluster lacks"

    is_corrupt = member_id in planned.report.list_affected_members("corrupt")
    if not is_corrupt and is_among(member for member in current.members if member.is_responding):
        return "answers again"
    return ""
