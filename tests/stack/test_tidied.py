"""Somebody deletes parts of a stack, or what it needs later. Its owner follows ``etcd-resize status``."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.world import World
from tests.support.desk import Desk

pytestmark = [pytest.mark.stack, pytest.mark.timeout(1200)]

NewWorld = Callable[[Playground, str], World]


def follow(desk: Desk, most: int = 5) -> list[str]:
    """Do what ``status`` says until it is content. Returns what it has said while the cluster was not fine."""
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
    return {resource["LogicalResourceId"]: resource.get("PhysicalResourceId", "") for resource in listed}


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
    logs = playground.client("logs")
    for group in ("NetworkLog", "ProviderLog"):
        logs.delete_log_group(logGroupName=own[group])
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
        watch["FailedSteps"],
        watch["UpkeepSchedule"],
    ):
        assert name in status
    assert resources(playground, "tidied").keys() == own.keys()
    assert resources(playground, own["Watch"]).keys() == watch.keys()
    assert len(logs.describe_metric_filters(logGroupName=own["ProviderLog"])["metricFilters"]) == 1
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


def names(playground: Playground, zone: str) -> list[dict[str, Any]]:
    records = playground.client("route53").list_resource_record_sets(HostedZoneId=zone)["ResourceRecordSets"]
    own = (record for record in records if "SetIdentifier" in record)
    return sorted(own, key=lambda record: (record["Name"], record["SetIdentifier"]))


def delete_names(playground: Playground, zone: str, records: list[dict[str, Any]]) -> None:
    changes = [{"Action": "DELETE", "ResourceRecordSet": record} for record in records]
    playground.client("route53").change_resource_record_sets(
        HostedZoneId=zone, ChangeBatch={"Changes": changes}
    )


def delete_zone(playground: Playground, zone: str) -> None:
    delete_names(playground, zone, names(playground, zone))
    playground.client("route53").delete_hosted_zone(Id=zone)


@pytest.mark.long
@pytest.mark.usefixtures("without_endpoint")
def test_key_names_layers_policy_and_endpoint_come_back_under_the_role_also_after_an_interruption(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "swept")
    desk, kms, iam = Desk(world, tmp_path), playground.client("kms"), playground.client("iam")
    had_role = playground.status("etcd-resize-role")
    deploy = (
        "etcd-resize deploy --role-arn etcd-resize ClusterName=swept ClusterSize=1 CloudWatchMetrics=all …"
    )
    desk.deploy(["etcd-resize role", deploy])
    etcdctl(desk, "put kept yes")
    before, own = world.identities(), resources(playground, "swept")
    watch, records = resources(playground, own["Watch"]), names(playground, own["HostedZone"])

    kms.schedule_key_deletion(KeyId=own["CertificatesKey"], PendingWindowInDays=7)
    delete_names(playground, own["HostedZone"], records[:1])
    key, record = json.loads(desk.type(["! etcd-resize status --json"]))["missing"]
    assert f"AWS deletes the KMS key {own['CertificatesKey']} on " in key["text"]
    assert record["text"].endswith(f"DNS records of {records[0]['Name'].rstrip('.')}")
    assert "nothing was deleted" in desk.type(["! etcd-resize delete --yes"])
    assert len(follow(desk)) == 1
    assert names(playground, own["HostedZone"]) == records

    layers = [physical for physical in own.values() if ":layer:" in physical]
    for name, version in (layer.split(":")[-2:] for layer in layers):
        playground.client("lambda").delete_layer_version(LayerName=name, VersionNumber=int(version))
    for user in iam.list_entities_for_policy(PolicyArn=own["InterfacesPolicy"])["PolicyRoles"]:
        iam.detach_role_policy(RoleName=user["RoleName"], PolicyArn=own["InterfacesPolicy"])
    iam.delete_policy(PolicyArn=own["InterfacesPolicy"])
    delete_zone(playground, own["HostedZone"])
    playground.remove_endpoint()
    playground.client("lambda").delete_function(FunctionName=watch["ClusterMaintenance"])  # it needs a layer
    playground.client("cloudwatch").delete_dashboards(DashboardNames=[watch["Dashboard"]])
    report = json.loads(desk.type(["! etcd-resize status --json"]))
    assert (report["state"], len(layers)) == ("degraded", 2)
    for name in (*layers, own["InterfacesPolicy"], own["HostedZone"], "S3 gateway", watch["Dashboard"]):
        assert name in report["problems"][-1]

    until_begun = "until grep -q 'swept-Watch.*forgets' printed || ! kill -0 $!; do sleep 0.1; done"
    desk.type(["etcd-resize repair --yes >printed 2>&1 &", until_begun, "kill $! || ! cat printed"])
    wait_until(lambda: not playground.status(own["Watch"]).endswith("IN_PROGRESS"), "the nested stack rests")
    (status,) = follow(desk)
    assert "the hosted zone HostedZone" in status
    after = resources(playground, "swept")
    assert (after.keys(), resources(playground, own["Watch"]).keys()) == (own.keys(), watch.keys())
    assert names(playground, after["HostedZone"]) == records
    assert playground.describe("swept")["RoleARN"].endswith("role/etcd-resize")
    desk.type(["etcd-resize snapshot"])
    assert (world.identities(), "yes" in etcdctl(desk, "get kept")) == (before, True)
    world.delete()
    if not had_role:
        desk.type(["etcd-resize role --delete"])


@pytest.mark.long
def test_a_given_zone_is_replaced_and_a_stack_without_its_bucket_says_so_and_can_be_deleted(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world, vpc = new_world(playground, "bare"), {"VPCRegion": "us-east-1", "VPCId": playground.vpc_id}
    created = playground.client("route53").create_hosted_zone(
        Name="team.test", CallerReference="bare", VPC=vpc
    )
    desk, zone = Desk(world, tmp_path), created["HostedZone"]["Id"].rpartition("/")[2]
    given = f"HostedZoneId={zone} Domain=etcd.team.test"
    desk.deploy([f"etcd-resize deploy ClusterName=bare ClusterSize=1 {given} …"])
    own = resources(playground, "bare")
    delete_zone(playground, zone)
    playground.client("kms").disable_key(KeyId=own["CertificatesKey"])
    assert [status.split()[-1] for status in follow(desk)] == ["repair", "HostedZoneId="]
    assert len(names(playground, playground.outputs("bare")["HostedZoneId"])) == 4

    s3 = playground.client("s3")
    for version in s3.list_object_versions(Bucket=own["Snapshots"])["Versions"]:
        s3.delete_object(Bucket=own["Snapshots"], Key=version["Key"], VersionId=version["VersionId"])
    s3.delete_bucket(Bucket=own["Snapshots"])
    for command in ("status", "repair --yes", "delete --yes"):
        assert f"the bucket {own['Snapshots']} is deleted for good" in desk.type([f"! etcd-resize {command}"])
    desk.type(["etcd-resize delete --yes --without-snapshot"])
    assert (world.machines, world.exists) == ([], False)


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
