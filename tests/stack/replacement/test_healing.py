"""Test that the stack heals a dead member while clients write, with only the permissions that it needs."""

from __future__ import annotations

import fcntl
import json
import re
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from etcd_resize.errors import Retryable
from playground.client.account import CAPABILITIES
from playground.client.local import Playground
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load.world import World
from scripts.history import LATEST_RELEASE
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.releases import BuiltRelease, build_release, install_released_command
from tests.support.stacks.permissions import Call, Role, read_aws_calls

pytestmark = pytest.mark.stack

ACTIONS_USED_BY_CLOUDFORMATION = {
    "cloudformation:CreateChangeSet",
    "ec2:DescribeSubnets",
    "ec2:DescribeVpcs",
    "ssm:GetParameters",
}
"""Permissions that the function's code never uses. CloudFormation uses them when the function updates the stack."""
ACTIONS_USED_BY_EC2 = {"kms:CreateGrant"}
"""Permissions that EC2 uses when it starts an instance whose volume has a customer managed key."""
ACTIONS_USED_BY_LAMBDA = {
    *("logs:CreateLogStream", "logs:PutLogEvents"),
    *("ec2:AssignPrivateIpAddresses", "ec2:UnassignPrivateIpAddresses"),
    *("ec2:CreateNetworkInterface", "ec2:DeleteNetworkInterface", "ec2:DescribeNetworkInterfaces"),
}
"""Permissions of the role that Lambda itself uses."""
ACTIONS_USED_AFTER_REPAIR = {"ec2:StopInstances"}
"""Permissions that only test_zone_outage.py uses."""
ACTIONS_USED_AFTER_DNS_FAILURE = {"route53:ChangeResourceRecordSets", "route53:ListResourceRecordSets"}
"""Permissions that only test_dns_names.py uses."""


def fetch_health_report(world: World) -> dict[str, Any]:
    """Request a health report. A schedule does so every minute too, but only one of the two starts a step."""
    return world.playground.invoke_function(world.stack, "Watch/ClusterHealth")


def wait_for_call(world: World, action: str, instance: str, since: float) -> None:
    """Request health reports until one of them, or a scheduled one, makes this API call for the instance."""

    def was_called() -> bool:
        fetch_health_report(world)
        return any(
            call.action == action and call.resource.endswith(f"/{instance}")
            for call in read_aws_calls(world.playground, since)
        )

    wait_until(was_called, f"{action} for {instance}", interval=SLOW_POLL_INTERVAL_SECONDS)


def backdate_outages(world: World, minutes: int) -> None:
    """Edit the stored state so that every outage began this many minutes earlier."""
    bucket = world.playground.get_outputs(world.stack)["SnapshotsBucket"]
    s3, key = world.playground.client("s3"), f"{world.stack}/stacks/{world.stack}/outages.json"
    outages = json.loads(s3.get_object(Bucket=bucket, Key=key)["Body"].read())
    for member in outages["members"]:
        member["since"] -= minutes * 60
    s3.put_object(Bucket=bucket, Key=key, Body=json.dumps(outages).encode())


@pytest.mark.ci
def test_terminated_stopped_and_hung_members_are_healed_automatically(
    playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    begin = time.time()
    world = new_world(playground, "heals")
    world.resize(3)
    assert fetch_health_report(world)["warnings"] == []
    restarting = {grant.action for grant in Role.from_stack(playground, "heals", "Health").allowed}
    assert "cloudformation:UpdateStack" not in restarting

    stopped = world.get_machine(1)
    playground.unprotect_instances(stopped.instance)
    playground.client("ec2").stop_instances(InstanceIds=[stopped.instance])
    wait_until(
        lambda: "is restarted when" in fetch_health_report(world)["healing"],
        "it is seen to be down",
        interval=SLOW_POLL_INTERVAL_SECONDS,
    )
    backdate_outages(world, 2)
    wait_for_call(world, "ec2:StartInstances", stopped.instance, begin)
    world.wait_for_healthy_voters(3)

    world.resize(3, RestartMembers="off", HealAfterMinutes="5")
    (warning,) = fetch_health_report(world)["warnings"]
    assert warning.startswith("the stack has no service role")
    world.update_stack_with_new_service_role(HealAfterMinutes="10")
    assert (fetch_health_report(world)["warnings"], fetch_health_report(world)["healing"]) == ([], "")
    ec2, old_parameters = playground.client("ec2"), playground.get_stack_parameters("heals")
    with world.write_in_background_and_verify():
        first, second, third = world.machines

        playground.unprotect_instances(second.instance)
        ec2.terminate_instances(InstanceIds=[second.instance])
        wait_until(
            lambda: fetch_health_report(world) and world.is_machine_replaced(second),
            "the stack replaces it",
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )
        assert world.wait_for_stack_operation() == "UPDATE_COMPLETE"
        world.wait_for_healthy_voters(3)
        assert [machine.instance for machine in (first, third)] == [
            world.machines[0].instance,
            world.machines[2].instance,
        ]
        wait_until(
            lambda: fetch_health_report(world)["healing"] == "",
            "nobody needs help",
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )

        healed = world.fingerprint_machines()
        world.resize(3, **old_parameters)
        assert world.fingerprint_machines() == healed, (
            "a deploy with the parameters from before the replacement"
        )

        playground.pause(third)
        wait_until(
            lambda: "has not been healthy" in fetch_health_report(world)["healing"],
            "it is seen to hang",
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )
        backdate_outages(world, 2)
        wait_for_call(world, "ec2:RebootInstances", third.instance, begin)
        world.wait_for_healthy_voters(3)
        assert [world.machines[0].instance, world.machines[2].instance] == [first.instance, third.instance]

    health = Role.from_stack(playground, "heals", "Health")
    used = {call.action for call in read_aws_calls(playground, role=health.name)}
    unused = {grant.action for grant in health.allowed} - used - ACTIONS_USED_AFTER_DNS_FAILURE
    unused -= ACTIONS_USED_BY_EC2
    assert unused - ACTIONS_USED_BY_LAMBDA - ACTIONS_USED_AFTER_REPAIR == ACTIONS_USED_BY_CLOUDFORMATION
    assert_compromised_function_is_denied(health, first.instance)


@contextmanager
def hold_up_start(world: World, number: int) -> Iterator[int | None]:
    """Restart a member, keep its etcd from opening the database until the block ends, and yield its process ID."""
    (path,) = world.get_machine(number).folder.rglob("member/snap/db")
    world.kill(number)
    with path.open("rb") as database:
        fcntl.flock(database, fcntl.LOCK_EX)
        world.restart(number)
        wait_until(
            lambda: fetch_health_report(world)["evidence"][f"{world.stack}-{number}"]["activating_seconds"],
            "the agent reports the start",
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )
        yield world.get_machine(number).pid


@pytest.mark.long
def test_members_that_start_slowly_are_left_alone_by_healing_status_and_repair(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    begin, world = time.time(), new_world(playground, "loads")
    world.resize(3)
    world.update_stack_with_new_service_role(HealAfterMinutes="5")
    desk = DocShell(world, tmp_path / "desk")
    with world.connect() as gateway:  # With this much data, a start may take about four minutes.
        view = gateway.observe_cluster()
        for number in range(1100):
            with suppress(Retryable):
                gateway.measure_write_latency(view.voters[0], f"/large/{number}", "-" * 10**6)

    def wait_for_start_to_last(number: int, seconds: int) -> None:
        wait_until(
            lambda: (
                (fetch_health_report(world)["evidence"][f"loads-{number}"]["activating_seconds"] or 0)
                > seconds
            ),
            f"etcd has been starting for {seconds} s",
            timeout=seconds + 60,
            interval=10,
        )

    with hold_up_start(world, 3) as third_pid:
        wait_for_start_to_last(3, 140)
        assert "loads-3 is still starting" in fetch_health_report(world)["healing"]
        status = desk.run_commands(["etcd-resize status || echo exit status $?"])
    assert "exit status 1" in status
    assert "Next:" not in status
    (advice,) = re.findall(r"loads-3 is still starting.* for example with (.+)", status)
    desk.run_commands([advice])
    assert world.get_machine(3).pid == third_pid

    with (
        ThreadPoolExecutor() as pool,
        hold_up_start(world, 1) as first_pid,
        hold_up_start(world, 2) as second_pid,
    ):
        repair = pool.submit(desk.run_commands, ["etcd-resize repair --yes"])
        wait_for_start_to_last(2, 90)
    assert "Still starting: loads-1, loads-2" in repair.result()
    assert world.wait_for_healthy_voters(3).cluster_id == view.cluster_id
    assert [machine.pid for machine in world.machines] == [first_pid, second_pid, third_pid]
    assert "ec2:RebootInstances" not in {call.action for call in read_aws_calls(playground, begin)}


def assert_compromised_function_is_denied(role: Role, instance: str) -> None:
    """Assert that the role denies other stacks, other instances, and calls that only CloudFormation may make."""
    _, partition, _, region, account, *_ = role.function.split(":")
    instances = f"arn:{partition}:ec2:{region}:{account}:instance/{instance}"
    provider = role.function.replace("etcd-health", "etcd-resize")
    own_tags, foreign_tags = (
        {"aws:ResourceTag/etcd-resize:provider": element} for element in (provider, "another's")
    )
    stacks = f"arn:{partition}:cloudformation:{region}:{account}:stack"
    assert role.find_allowing_grants(Call("ec2:RebootInstances", instances, own_tags))
    hostile = [
        Call("ec2:RebootInstances", instances, foreign_tags),
        Call("ec2:StartInstances", instances, {}),
        Call("ec2:StopInstances", instances, own_tags),
        Call("ec2:TerminateInstances", instances, own_tags),
        Call("cloudformation:UpdateStack", f"{stacks}/heals-2/1", {}),
        Call("cloudformation:DeleteStack", f"{stacks}/heals/1", {}),
        Call("ssm:GetParameters", f"arn:{partition}:ssm:{region}:{account}:parameter/secret", {}),
        Call("ec2:DescribeSubnets", "*", {}),
        Call("kms:CreateGrant", f"arn:{partition}:kms:{region}:{account}:key/1", {}),
        Call("iam:PassRole", f"arn:{partition}:iam::{account}:role/deployer", {}),
    ]
    assert [call for call in hostile if role.find_allowing_grants(call)] == []


@pytest.fixture(scope="module")
def release(playground: Playground, tmp_path_factory: pytest.TempPathFactory) -> BuiltRelease:
    return build_release(LATEST_RELEASE, playground, tmp_path_factory.mktemp("release"))


def update_stack_without_parameter(world: World, omitted: str) -> None:
    """Update the stack like Terraform or a parent stack, which send no value for a parameter that they do not set."""
    kept = [name for name in world.playground.get_stack_parameters(world.stack) if name != omitted]

    world.playground.client("cloudformation").update_stack(
        StackName=world.stack,
        UsePreviousTemplate=True,
        Capabilities=list(CAPABILITIES),
        Parameters=[{"ParameterKey": name, "UsePreviousValue": True} for name in kept],
    )

    assert world.playground.wait_for_stack_operation(world.stack) == "UPDATE_COMPLETE"


@pytest.mark.long
@pytest.mark.parametrize("prefix", ["", "former"], ids=["whole account", "prefix"])
def test_restarts_stay_off_after_the_last_release_until_an_update_omits_the_parameter(
    release: BuiltRelease,
    new_world: Callable[[Playground, str], World],
    request: pytest.FixtureRequest,
    tmp_path: Path,
    prefix: str,
) -> None:
    """The service role and its permissions boundary remain those of the last release."""
    playground = release.playground
    world = new_world(playground, f"{prefix or 'wide'}-restarts")
    shell = DocShell(world, tmp_path / "shell")
    released = install_released_command(release, tmp_path / "released")

    role_command = f"{released} role --prefix {prefix}" if prefix else f"{released} role --whole-account"
    shell.run_verbatim([role_command])
    request.addfinalizer(lambda: shell.run_verbatim([f"{role_command} --delete"]))

    settings = f"ClusterName={world.stack} ClusterSize=3 StabilizationSeconds=0 RestartMembers=off"
    shell.run_verbatim([f"{released} --stack {world.stack} deploy --yes {settings}"])
    machines = world.fingerprint_machines()

    shell.run_commands(["etcd-resize deploy --yes"])
    assert fetch_health_report(world)["healing"] == "off"

    update_stack_without_parameter(world, "RestartMembers")
    assert "RoleARN" in (playground.describe_stack(world.stack) or {})
    assert "Watch/AutomaticRestartAlarm" in playground.get_physical_ids(world.stack)
    assert world.fingerprint_machines() == machines

    begin = time.time()
    stopped = world.get_machine(1)
    playground.unprotect_instances(stopped.instance)
    playground.client("ec2").stop_instances(InstanceIds=[stopped.instance])
    wait_until(
        lambda: "is restarted when" in fetch_health_report(world)["healing"],
        "it is seen to be down",
        interval=SLOW_POLL_INTERVAL_SECONDS,
    )

    backdate_outages(world, 2)
    wait_for_call(world, "ec2:StartInstances", stopped.instance, begin)
    world.wait_for_healthy_voters(3)

    world.delete()
