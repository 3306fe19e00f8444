"""Somebody deletes parts of a stack, or what it needs later. Its owner follows ``etcd-resize status``."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.desk import Desk

pytestmark = [pytest.mark.stack, pytest.mark.timeout(1200)]

NewWorld = Callable[[Playground, str], World]


def follow(desk: Desk, most: int = 5) -> list[str]:
    """Do what ``status`` says until it is content. Returns what it has said while the cluster was not fine.

    In the playground, the errors of another stack's functions raise this stack's alarms, too.
    """
    statuses, printed = list[str](), ""
    while command := re.search(
        r"^Next: (.+)$", status := desk.type(["etcd-resize status || true"]), re.MULTILINE
    ):
        statuses.append(status)
        assert len(statuses) <= most, printed + status
        printed = desk.type([f"{command[1]} || true"], answers=3 * f"{status.split()[0]}\n")
    assert " is fine: " in status, printed + status
    return [status for status in statuses if " is fine: " not in status]


def etcdctl(desk: Desk, words: str) -> str:
    return desk.type(['eval "$(etcd-resize connect)"', f"etcdctl {words}"])


def resources(playground: Playground, stack: str) -> dict[str, str]:
    listed = playground.client("cloudformation").describe_stack_resources(StackName=stack)["StackResources"]
    return {resource["LogicalResourceId"]: resource["PhysicalResourceId"] for resource in listed}


def delete_nested(playground: Playground, world: World, logical: str) -> str:
    nested = resources(playground, world.stack)[logical]
    playground.client("cloudformation").delete_stack(StackName=nested)
    return playground.rest(nested)


@pytest.mark.ci
def test_deleted_parts_come_back_and_no_deletion_begins_without_them(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "tidied")
    desk, functions = Desk(world, tmp_path), playground.client("lambda")
    world.resize(1)
    etcdctl(desk, "put kept yes")
    before, own = world.identities(), resources(playground, "tidied")
    watch = resources(playground, own["Watch"])
    names = [f"tidied-etcd-{name}" for name in ("resize", "inside", "net", "health", "upkeep", "check")]
    for name in names:
        functions.delete_function(FunctionName=name)
    playground.client("logs").delete_log_group(logGroupName=own["NetworkLog"])
    playground.client("cloudwatch").delete_alarms(AlarmNames=[watch["NoLeaderAlarm"]])
    events, iam = playground.client("events"), playground.client("iam")
    targets = events.list_targets_by_rule(Rule=watch["UpkeepSchedule"])["Targets"]
    events.remove_targets(Rule=watch["UpkeepSchedule"], Ids=[target["Id"] for target in targets])
    events.delete_rule(Name=watch["UpkeepSchedule"])
    for policy in iam.list_role_policies(RoleName=own["NetworkRole"])["PolicyNames"]:
        iam.delete_role_policy(RoleName=own["NetworkRole"], PolicyName=policy)
    iam.delete_role(RoleName=own["NetworkRole"])

    refusal = desk.type(["! etcd-resize delete --yes"])
    assert "nothing was deleted" in refusal
    assert "the function tidied-etcd-resize" in refusal
    (status,) = follow(desk)
    for name in (
        *names,
        own["NetworkLog"],
        own["NetworkRole"],
        watch["NoLeaderAlarm"],
        watch["UpkeepSchedule"],
    ):
        assert name in status
    assert resources(playground, "tidied").keys() == own.keys()
    assert resources(playground, own["Watch"]).keys() == watch.keys()
    assert "events.amazonaws.com" in functions.get_policy(FunctionName=names[0])["Policy"]
    assert (world.identities(), "yes" in etcdctl(desk, "get kept")) == (before, True)

    variables = functions.get_function_configuration(FunctionName=names[1])["Environment"]["Variables"]
    functions.update_function_configuration(
        FunctionName=names[1], Environment={"Variables": {**variables, "BUCKET": "no-such-bucket"}}
    )
    assert "nothing was deleted" in desk.type(["! etcd-resize delete --yes"]), "only an attempt shows this"
    assert world.rest() == "UPDATE_COMPLETE"

    functions.delete_function(FunctionName=names[0])
    desk.type(["etcd-resize delete --yes --without-snapshot"])
    assert (world.machines, world.exists) == ([], False)
    stacks = playground.client("cloudformation").describe_stacks()["Stacks"]
    assert [stack["StackName"] for stack in stacks if stack["StackName"].startswith("tidied")] == []


@pytest.mark.long
def test_nested_stacks_come_back_also_after_a_change_has_failed_for_them(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "nests")
    desk = Desk(world, tmp_path)
    world.resize(3)
    etcdctl(desk, "put kept yes")
    assert delete_nested(playground, world, "Watch") == "DELETE_COMPLETE"
    assert delete_nested(playground, world, "Member1") == "DELETE_FAILED", "EC2 protects its instance"
    assert world.deploy(3, LogRetentionDays="7").status == "UPDATE_ROLLBACK_FAILED"
    assert "the nested stack Member1" in follow(desk)[0]
    assert [machine.name for machine in world.machines] == ["nests-1", "nests-2", "nests-3"]
    assert "yes" in etcdctl(desk, "get kept")

    playground.release(world.machine(1).instance, world.machine(2).instance)
    for logical in ("Member1", "Member2"):
        assert delete_nested(playground, world, logical) == "DELETE_COMPLETE"
    assert "no quorum" in follow(desk)[0]
    assert len(world.view().voters) == 3
    assert "yes" in etcdctl(desk, "get kept")

    world.kill(1)
    world.kill(2)
    assert "no last snapshot" in desk.type(["etcd-resize delete --yes"])
    assert not world.exists


@pytest.mark.long
def test_uploads_come_back_also_after_a_rollback_has_failed_for_them(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "cleaned")
    desk, s3 = Desk(world, tmp_path), playground.client("s3")
    desk.deploy(["etcd-resize deploy ClusterName=cleaned ClusterSize=1 …"])
    (bucket,) = (it["Name"] for it in s3.list_buckets()["Buckets"] if re.match(r"etcd-resize-\d", it["Name"]))
    desk.type([f"aws s3 rm --recursive s3://{bucket} --exclude '*' --include '*-member.yaml'"])
    (status,) = follow(desk)
    assert "no longer in S3" in status
    desk.type([f"aws s3 rm --recursive s3://{bucket}"])
    failed = playground.deploy("cleaned", {"EtcdVersion": "9.9.9"})  # sam uploads the code to another place
    assert failed.status == "UPDATE_ROLLBACK_FAILED"
    assert [status.split()[-1] for status in follow(desk)] == ["repair", "deploy"]
