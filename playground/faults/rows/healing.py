"""Test that a stack with HealAfterMinutes replaces dead members without an operator, within its limits."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from botocore.exceptions import ClientError

from etcd_resize.model.urls import build_peer_url
from etcd_resize.planning.replacement.healing import HEALING_GRACE_SECONDS
from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.rows.member_failures import get_isolation_skip_reason
from playground.faults.rows.resizes import UPDATE_COMPLETE, UPDATE_ROLLBACK_COMPLETE
from playground.faults.world import FaultWorld
from playground.host.journal import Journal
from playground.host.waiting import wait_until
from playground.load.world import SHORT_TIMEOUT_PARAMETERS
from playground.machines.machines import Machine

HEAL_AFTER_MINUTES = 5
"""The HealAfterMinutes of these stacks. The scenarios advance the function's clock instead of waiting."""
CONCURRENT_REPORTS = 4
SCHEDULE_TIMEOUT_SECONDS = 70.0
"""How long to wait for the scheduled health report, which runs every minute."""


def check_healing_replaces_terminated_instance(world: FaultWorld, _: ResponseMailbox) -> None:
    """Terminate an instance, and check that the scheduled health check replaces its member without an operator."""
    with _enable_healing(world):
        terminated_instance = _terminate_member_instance(world, 2)
        wait_until(
            lambda: _is_instance_replaced(world, 2, terminated_instance),
            "the instance is replaced",
            SCHEDULE_TIMEOUT_SECONDS + 60,
        )
        _wait_for_successful_update_and_healthy_members(world)


def check_hung_instance_is_rebooted_then_replaced(world: FaultWorld, _: ResponseMailbox) -> None:
    """Freeze an instance, and check that automatic healing reboots it first and replaces it when etcd stays down."""
    with _enable_healing(world):
        hanging = world.get_machine(2).instance
        world.write_control_file("machines", f"{world.stack}-2 never")
        world.playground.pause(world.get_machine(2))
        _wait_until_reported_unhealthy(world)
        _advance_clock_with_health_checks(world, HEALING_GRACE_SECONDS)
        # The scheduled health check may act first, so the response to this one need not mention the reboot.
        wait_until(lambda: _was_instance_rebooted(world, hanging), "the instance is rebooted")
        world.expect(
            "is replaced after" in _invoke_health_check_for_healing_status(world),
            "the function did not wait for the restarted instance",
        )
        _trigger_automatic_replacement(world)
        world.write_control_file("machines")
        _wait_for_successful_update_and_healthy_members(world)


def check_member_revived_during_healing_is_replaced(world: FaultWorld, _: ResponseMailbox) -> None:
    """Revive a dead member just before automatic healing removes it, and check that the member is still replaced."""
    with _enable_healing(world):
        machine = world.get_machine(2)
        world.write_control_file("machines", f"{world.stack}-2 never")
        world.playground.pause(machine)
        _wait_until_reported_unhealthy(world)
        world.write_control_file("points", "at-remove pause")
        _trigger_automatic_replacement(world)
        world.wait_for_injection_point("at-remove")
        world.write_control_file("machines")
        world.playground.client("ec2").reboot_instances(InstanceIds=[machine.instance])
        wait_until(lambda: _is_member_healthy(world, machine), "the member serves again")
        world.write_control_file("go-on")
        _wait_for_successful_update_and_healthy_members(world)
        world.expect(_is_instance_replaced(world, 2, machine.instance), "the member was not replaced")


def check_healing_replaces_isolated_member(world: FaultWorld, _: ResponseMailbox) -> None:
    """Cut a running member off from the network, and check that automatic healing replaces that member."""
    with _enable_healing(world):
        machine = world.get_machine(2)
        with world.isolate_machines(machine):
            _wait_until_reported_unhealthy(world)
            _trigger_automatic_replacement(world)
            world.wait_for_stack_operation()
        _wait_for_successful_update_and_healthy_members(world)
        world.expect(_is_instance_replaced(world, 2, machine.instance), "the member was not replaced")


def check_concurrent_health_checks_heal_only_once(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that the stack is updated only once when several concurrent health checks detect a terminated instance."""
    with _enable_healing(world):
        _terminate_member_instance(world, 2)
        with ThreadPoolExecutor(CONCURRENT_REPORTS) as threads:
            responses = list(
                threads.map(
                    lambda _number: _invoke_health_check_for_healing_status(world), range(CONCURRENT_REPORTS)
                )
            )
        world.expect(
            sum(response.startswith("replace") for response in responses) <= 1,
            f"updated more than once: {responses}",
        )
        _wait_for_successful_update_and_healthy_members(world)


def check_deployment_is_rejected_during_healing(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that CloudFormation rejects a user's update until the stack has finished replacing a member."""
    with _enable_healing(world):
        terminated_instance = _terminate_member_instance(world, 2)
        _trigger_automatic_replacement(world)
        try:
            world.start_deploy(4)
        except ClientError as error:
            world.expect("IN_PROGRESS" in str(error), str(error))
        else:
            world.expect(condition=False, message="two updates ran at the same time")
        _wait_for_successful_update_and_healthy_members(world)
        world.expect(_is_instance_replaced(world, 2, terminated_instance), "the member was not replaced")
        world.deploy(4)
        world.expect_stack_status(UPDATE_COMPLETE)
        world.wait_for_healthy_voters(4)


def check_no_healing_without_quorum(world: FaultWorld, _: ResponseMailbox) -> None:
    """Stop two of three instances, and check that the stack changes nothing and reports why.

    Only an operator may repair a cluster that has lost its quorum.
    """
    with _enable_healing(world):
        original_instances = [machine.instance for machine in world.machines]
        ec2 = world.playground.client("ec2")
        world.playground.unprotect_instances(*original_instances)
        ec2.stop_instances(InstanceIds=original_instances[1:])
        wait_until(lambda: not world.has_quorum(), "the quorum is lost")
        response = _advance_clock_with_health_checks(world, HEAL_AFTER_MINUTES * 60 + HEALING_GRACE_SECONDS)
        world.expect(
            "the cluster has no quorum: 1 of 3" in response,
            f"the report does not give the reason: {response}",
        )
        states = {machine.instance: machine.state for machine in world.machines}
        world.expect(
            [states[instance] for instance in original_instances[1:]] == ["stopped"] * 2,
            f"a stopped instance was started: {states}",
        )
        ec2.start_instances(InstanceIds=original_instances[1:])
        world.wait_for_healthy_voters(3)
        world.expect(
            [machine.instance for machine in world.machines] == original_instances, "an instance was replaced"
        )


def check_no_healing_with_two_dead(world: FaultWorld, _: ResponseMailbox) -> None:
    """Terminate two of five instances, and check that the stack waits for an operator to replace both at once."""
    with _enable_healing(world):
        _terminate_member_instance(world, 2)
        _terminate_member_instance(world, 4)
        _advance_clock_with_health_checks(world, HEAL_AFTER_MINUTES * 60)
        for _poll in range(3):
            response = _invoke_health_check_for_healing_status(world)
            world.expect("must be healthy before" in response, f"the function did not wait: {response}")
        world.expect_stack_status(UPDATE_COMPLETE)
        world.deploy(5, **world.build_replacement_parameters(2, 4))
        world.expect_stack_status(UPDATE_COMPLETE)
        world.wait_for_healthy_voters(5)


def check_failed_healing_is_not_retried(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that an automatic member replacement rolls back if the new instance does not boot, and is not retried.

    An operator's update must then be able to replace the member.
    """
    with _enable_healing(world):
        world.resize(3, **SHORT_TIMEOUT_PARAMETERS)
        world.write_control_file("never-boot")
        _terminate_member_instance(world, 3)
        _run_health_checks_until_stack_updates(world)
        world.wait_for_stack_operation()
        world.expect_stack_status(UPDATE_ROLLBACK_COMPLETE)
        for _poll in range(3):
            response = _invoke_health_check_for_healing_status(world)
            world.expect("until an update succeeds" in response, f"the function did not wait: {response}")
        world.expect_stack_status(UPDATE_ROLLBACK_COMPLETE)
        world.remove_control_files("never-boot")
        world.deploy(3, **world.timeout_parameters, **world.build_replacement_parameters(3))
        world.expect_stack_status(UPDATE_COMPLETE)
        world.wait_for_healthy_voters(3)


def check_retiring_instance_is_replaced(world: FaultWorld, _: ResponseMailbox) -> None:
    """Schedule the retirement of an instance, and check that its healthy member is replaced."""
    with _enable_healing(world):
        old_instance = world.get_machine(1).instance
        world.write_control_file(
            "scheduled-events", f"{old_instance} instance-retirement 2030-01-01T00:00:00Z"
        )
        _run_health_checks_until_stack_updates(world)
        _wait_for_successful_update_and_healthy_members(world)
        world.expect(_is_instance_replaced(world, 1, old_instance), "the member was not replaced")


def check_redeploy_after_healing_replaces_no_member(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that redeploying the original stack parameters after an automatic replacement replaces no member.

    A deployment pipeline would do this, because it does not know about the automatic update.
    """
    with _enable_healing(world):
        original_parameters = world.playground.get_stack_parameters(world.stack)
        _terminate_member_instance(world, 2)
        _trigger_automatic_replacement(world)
        _wait_for_successful_update_and_healthy_members(world)
        fingerprints = world.fingerprint_machines()
        world.deploy(world.size, **original_parameters)
        world.expect_stack_status(UPDATE_COMPLETE)
        world.expect(world.fingerprint_machines() == fingerprints, "a healthy member was replaced")


@contextlib.contextmanager
def _enable_healing(world: FaultWorld) -> Iterator[None]:
    """Enable the automatic replacement of dead members while the ``with`` block runs.

    First give the stack a service role. After the block, remove all fault injection rules and disable the feature.
    """
    world.update_stack_with_new_service_role(HealAfterMinutes=str(HEAL_AFTER_MINUTES))
    world.expect_stack_status(UPDATE_COMPLETE)
    yield
    world.reset_control_files()
    world.deploy(world.size, HealAfterMinutes="0")


def _invoke_health_check_for_healing_status(world: FaultWorld) -> str:
    """Invoke the health check Lambda function, and return its message about restarting or replacing dead members.

    The invocation can restart an instance or start a stack update.
    """
    return str(world.playground.invoke_function(world.stack, "Watch/ClusterHealth")["healing"])


def _was_instance_rebooted(world: FaultWorld, instance: str) -> bool:
    """Return whether EC2 has accepted a request to reboot this instance."""
    return any(
        permission["action"] == "ec2:RebootInstances" and permission["resource"].endswith(instance)
        for call in Journal(world.playground.directory / "cloud/calls.jsonl").read_records()
        if not call["denial"]
        for permission in call["permissions"]
    )


def _wait_until_reported_unhealthy(world: FaultWorld) -> None:
    wait_until(
        lambda: "has not been healthy" in _invoke_health_check_for_healing_status(world),
        "the health report shows the member as unhealthy",
    )


def _advance_clock_with_health_checks(world: FaultWorld, seconds: float) -> str:
    """Advance the Lambda functions' clock in steps of two minutes until it is ``seconds`` ahead of the real time.

    Invoke the health check after each step, and return its last message about healing.
    """
    response = ""
    while (offset := sum(map(float, world.read_control_file("clock")))) < seconds:
        world.write_control_file("clock", str(min(offset + 120, seconds)))
        response = _invoke_health_check_for_healing_status(world)
    return response


def _trigger_automatic_replacement(world: FaultWorld) -> None:
    """Advance the Lambda functions' clock and run health checks until the stack starts to replace a dead member."""
    _advance_clock_with_health_checks(world, HEAL_AFTER_MINUTES * 60)
    _run_health_checks_until_stack_updates(world)


def _run_health_checks_until_stack_updates(world: FaultWorld) -> None:
    """Invoke the health check until the stack has started an update. The update itself may take much longer."""
    wait_until(
        lambda: (
            not _is_stack_idle(world) or _invoke_health_check_for_healing_status(world).startswith("replace")
        ),
        "the stack updates itself",
    )


def _is_stack_idle(world: FaultWorld) -> bool:
    return not world.status.endswith("_IN_PROGRESS")


def _is_member_healthy(world: FaultWorld, machine: Machine) -> bool:
    member = world.read_cluster_view().find_member_by_url(build_peer_url(machine.address))
    return member is not None and member.health.serving


def _terminate_member_instance(world: FaultWorld, number: int) -> str:
    """Terminate a member's instance to simulate its loss, and return the instance ID.

    The journal records up to this moment are hidden from the invariant checks.
    """
    instance = world.get_machine(number).instance
    world.playground.unprotect_instances(instance)
    world.playground.client("ec2").terminate_instances(InstanceIds=[instance])
    world.skip_past_journal_records()  # The invariant checks must not blame the stack for this termination.
    return instance


def _is_instance_replaced(world: FaultWorld, number: int, old_instance: str) -> bool:
    name = f"{world.stack}-{number}"
    return any(machine.name == name and machine.instance != old_instance for machine in world.machines)


def _wait_for_successful_update_and_healthy_members(world: FaultWorld) -> None:
    """Wait for the update to end, check that it succeeded, and wait until all members are healthy."""
    world.wait_for_stack_operation()
    world.expect_stack_status(UPDATE_COMPLETE)
    world.wait_for_healthy_voters(world.size)


def _build_healing_fault(
    name: str, cause: str, expected_outcome: str, size: int, run: Any, **options: Any
) -> Fault:
    return Fault(
        f"nobody comes when {name}",
        "healing",
        cause,
        expected_outcome,
        size,
        size - 1,
        run,
        alone=True,
        **options,
    )


FAULTS = (
    _build_healing_fault(
        "an instance is terminated",
        "EC2 terminates it, and only the schedule runs",
        "the member is replaced",
        3,
        check_healing_replaces_terminated_instance,
    ),
    _build_healing_fault(
        "an instance hangs for good",
        "it is paused, and its etcd does not start again",
        "restarted once, then replaced",
        3,
        check_hung_instance_is_rebooted_then_replaced,
    ),
    _build_healing_fault(
        "a dead member comes back",
        "the member serves again when the update is about to remove it",
        "the member is replaced",
        3,
        check_member_revived_during_healing_is_replaced,
    ),
    _build_healing_fault(
        "a member is cut off",
        "its address is unreachable, but its etcd runs",
        "the member is replaced",
        3,
        check_healing_replaces_isolated_member,
        skip=get_isolation_skip_reason,
    ),
    _build_healing_fault(
        "several reports come at once",
        "an instance is gone, and the function runs four times at the same time",
        "the stack is updated once",
        3,
        check_concurrent_health_checks_heal_only_once,
    ),
    _build_healing_fault(
        "somebody deploys, too",
        "an update begins while the stack replaces a member",
        "CloudFormation refuses it until the member is replaced",
        3,
        check_deployment_is_rejected_during_healing,
    ),
    _build_healing_fault(
        "old parameters are deployed later",
        "a member was replaced, and a pipeline deploys all parameters from before",
        "no member is replaced again",
        3,
        check_redeploy_after_healing_replaces_no_member,
    ),
    _build_healing_fault(
        "the quorum is lost",
        "EC2 stops two of three",
        "nothing is changed, and the report says why",
        3,
        check_no_healing_without_quorum,
        outage=True,
    ),
    _build_healing_fault(
        "two of five are dead",
        "EC2 terminates two",
        "nothing is changed until an operator replaces both",
        5,
        check_no_healing_with_two_dead,
    ),
    _build_healing_fault(
        "the replacement fails",
        "EC2 terminates an instance, and no other boots",
        "rolled back, and not retried until an operator's update succeeds",
        3,
        check_failed_healing_is_not_retried,
    ),
    _build_healing_fault(
        "a retirement is announced",
        "EC2 shows the event instance-retirement",
        "the member is replaced while it serves",
        3,
        check_retiring_instance_is_replaced,
    ),
)
