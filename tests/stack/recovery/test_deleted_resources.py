"""Test that following ``etcd-resize status`` brings back deleted resources and uploads of a stack."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest

from etcd_resize_cli.cloud.s3.uploads import format_upload_bucket_name
from playground.client import advice
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.instances import list_instance_types, terminate_members

pytestmark = [pytest.mark.long, pytest.mark.stack]

NewWorld = Callable[[Playground, str], World]


def follow_advice(desk: DocShell, max_commands: int = 5) -> list[str]:
    """Run the commands that ``status`` suggests, and return its outputs from while the cluster was not fine."""
    followed, status = advice.follow_advice(
        lambda: desk.run_commands(["etcd-resize status || true"]),
        lambda line: desk.run_commands([f"{line} || true"], answers=3 * f"{desk._world.stack}\n"),
        max_commands,
    )
    assert " is fine: " in status, status
    return [step.status for step in followed if " is fine: " not in step.status]


def run_etcdctl(desk: DocShell, arguments: str) -> str:
    return desk.run_commands(['eval "$(etcd-resize connect)"', f"etcdctl {arguments}"])


def get_physical_ids(playground: Playground, stack: str) -> dict[str, str]:
    listed = playground.client("cloudformation").describe_stack_resources(StackName=stack)["StackResources"]
    return {resource["LogicalResourceId"]: resource.get("PhysicalResourceId", "") for resource in listed}


def delete_nested_stack(playground: Playground, world: World, logical: str) -> str:
    nested = get_physical_ids(playground, world.stack)[logical]
    playground.client("cloudformation").delete_stack(StackName=nested)
    return playground.wait_for_stack_operation(nested)


def test_deleted_resources_are_recreated_and_block_deletion_until_then(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "tidied")
    desk, functions = DocShell(world, tmp_path).use_policy("on-call"), playground.client("lambda")
    world.resize(1)
    run_etcdctl(desk, "put kept yes")
    before, physical_ids = world.describe_members_by_id(), get_physical_ids(playground, "tidied")
    watch = get_physical_ids(playground, physical_ids["Watch"])
    names = [f"tidied-etcd-{name}" for name in ("resize", "inside", "net", "health", "upkeep", "check")]
    for name in names:
        functions.delete_function(FunctionName=name)
    logs = playground.client("logs")
    for group in ("NetworkLog", "ProviderLog"):
        logs.delete_log_group(logGroupName=physical_ids[group])
    playground.client("cloudwatch").delete_alarms(AlarmNames=[watch["NoLeaderAlarm"]])
    events, iam = playground.client("events"), playground.client("iam")
    targets = events.list_targets_by_rule(Rule=watch["UpkeepSchedule"])["Targets"]
    events.remove_targets(Rule=watch["UpkeepSchedule"], Ids=[target["Id"] for target in targets])
    events.delete_rule(Name=watch["UpkeepSchedule"])
    for policy in iam.list_role_policies(RoleName=physical_ids["NetworkRole"])["PolicyNames"]:
        iam.delete_role_policy(RoleName=physical_ids["NetworkRole"], PolicyName=policy)
    iam.delete_role(RoleName=physical_ids["NetworkRole"])

    refusal = desk.run_commands(["! etcd-resize delete --yes"])
    assert "nothing was deleted" in refusal
    assert "the function tidied-etcd-resize" in refusal
    (status,) = follow_advice(desk)
    for name in (
        *names,
        physical_ids["NetworkLog"],
        physical_ids["NetworkRole"],
        watch["NoLeaderAlarm"],
        watch["FailedSteps"],
        watch["UpkeepSchedule"],
    ):
        assert name in status
    assert get_physical_ids(playground, "tidied").keys() == physical_ids.keys()
    assert get_physical_ids(playground, physical_ids["Watch"]).keys() == watch.keys()
    assert len(logs.describe_metric_filters(logGroupName=physical_ids["ProviderLog"])["metricFilters"]) == 1
    assert "events.amazonaws.com" in functions.get_policy(FunctionName=names[0])["Policy"]
    assert (world.describe_members_by_id(), "yes" in run_etcdctl(desk, "get kept")) == (before, True)

    variables = functions.get_function_configuration(FunctionName=names[1])["Environment"]["Variables"]
    functions.update_function_configuration(
        FunctionName=names[1], Environment={"Variables": {**variables, "BUCKET": "no-such-bucket"}}
    )
    assert "nothing was deleted" in desk.run_commands(["! etcd-resize delete --yes"]), (
        "only an attempt shows this"
    )
    assert world.wait_for_stack_operation() == "UPDATE_COMPLETE"

    functions.delete_function(FunctionName=names[0])
    desk.run_commands(["etcd-resize delete --yes --without-snapshot"])
    assert (world.machines, world.exists) == ([], False)
    stacks = playground.client("cloudformation").describe_stacks()["Stacks"]
    assert [stack["StackName"] for stack in stacks if stack["StackName"].startswith("tidied")] == []


def list_member_records(playground: Playground, zone: str) -> list[dict[str, Any]]:
    records = playground.client("route53").list_resource_record_sets(HostedZoneId=zone)["ResourceRecordSets"]
    member_records = (record for record in records if "SetIdentifier" in record)
    return sorted(member_records, key=lambda record: (record["Name"], record["SetIdentifier"]))


def delete_records(playground: Playground, zone: str, records: list[dict[str, Any]]) -> None:
    changes = [{"Action": "DELETE", "ResourceRecordSet": record} for record in records]
    playground.client("route53").change_resource_record_sets(
        HostedZoneId=zone, ChangeBatch={"Changes": changes}
    )


def delete_zone(playground: Playground, zone: str) -> None:
    delete_records(playground, zone, list_member_records(playground, zone))
    playground.client("route53").delete_hosted_zone(Id=zone)


@pytest.mark.usefixtures("without_endpoint")
def test_interrupted_repair_with_a_role_restores_key_dns_layers_policy_and_endpoint(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "swept")
    desk, kms, iam = DocShell(world, tmp_path), playground.client("kms"), playground.client("iam")
    had_role = playground.get_stack_status("etcd-resize-role")
    deploy = (
        "etcd-resize deploy --role-arn etcd-resize ClusterName=swept ClusterSize=1 CloudWatchMetrics=all …"
    )
    desk.deploy(["etcd-resize role --whole-account", deploy])
    desk.use_policy("on-call")
    run_etcdctl(desk, "put kept yes")
    before, physical_ids = world.describe_members_by_id(), get_physical_ids(playground, "swept")
    watch, records = (
        get_physical_ids(playground, physical_ids["Watch"]),
        list_member_records(playground, physical_ids["HostedZone"]),
    )

    kms.schedule_key_deletion(KeyId=physical_ids["CertificatesKey"], PendingWindowInDays=7)
    delete_records(playground, physical_ids["HostedZone"], records[:1])
    key, record = json.loads(desk.run_commands(["! etcd-resize status --json"]))["missing"]
    assert f"AWS deletes the KMS key {physical_ids['CertificatesKey']} on " in key["text"]
    assert record["text"].endswith(f"DNS records of {records[0]['Name'].rstrip('.')}")
    assert "nothing was deleted" in desk.run_commands(["! etcd-resize delete --yes"])
    assert len(follow_advice(desk)) == 1
    assert list_member_records(playground, physical_ids["HostedZone"]) == records

    layers = [physical for physical in physical_ids.values() if ":layer:" in physical]
    for name, version in (layer.split(":")[-2:] for layer in layers):
        playground.client("lambda").delete_layer_version(LayerName=name, VersionNumber=int(version))
    for user in iam.list_entities_for_policy(PolicyArn=physical_ids["InterfacesPolicy"])["PolicyRoles"]:
        iam.detach_role_policy(RoleName=user["RoleName"], PolicyArn=physical_ids["InterfacesPolicy"])
    iam.delete_policy(PolicyArn=physical_ids["InterfacesPolicy"])
    delete_zone(playground, physical_ids["HostedZone"])
    playground.delete_s3_endpoint()
    # It uses a layer.
    playground.client("lambda").delete_function(FunctionName=watch["ClusterMaintenance"])
    playground.client("cloudwatch").delete_dashboards(DashboardNames=[watch["Dashboard"]])
    report = json.loads(desk.run_commands(["! etcd-resize status --json"]))
    assert (report["state"], len(layers)) == ("degraded", 2)
    for name in (
        *layers,
        physical_ids["InterfacesPolicy"],
        physical_ids["HostedZone"],
        "S3 gateway",
        watch["Dashboard"],
    ):
        assert name in report["problems"][-1]

    until_begun = (
        "until grep -q 'swept-Watch.*removing the deleted' printed || ! kill -0 $!; do sleep 0.1; done"
    )
    desk.run_commands(["etcd-resize repair --yes >printed 2>&1 &", until_begun, "kill $! || ! cat printed"])
    wait_until(
        lambda: not playground.get_stack_status(physical_ids["Watch"]).endswith("IN_PROGRESS"),
        "the nested stack is idle",
    )
    (status,) = follow_advice(desk)
    assert "the hosted zone HostedZone" in status
    after = get_physical_ids(playground, "swept")
    assert (after.keys(), get_physical_ids(playground, physical_ids["Watch"]).keys()) == (
        physical_ids.keys(),
        watch.keys(),
    )
    assert list_member_records(playground, after["HostedZone"]) == records
    assert (playground.describe_stack("swept") or {})["RoleARN"].endswith("role/etcd-resize")
    desk.run_commands(["etcd-resize snapshot"])
    assert (world.describe_members_by_id(), "yes" in run_etcdctl(desk, "get kept")) == (before, True)
    world.delete()
    if not had_role:
        DocShell(world, tmp_path).run_commands(["etcd-resize role --delete"])


def test_deleted_user_zone_is_replaced_and_stack_without_its_bucket_can_be_deleted(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world, vpc = new_world(playground, "bare"), {"VPCRegion": "us-east-1", "VPCId": playground.vpc_id}
    created = playground.client("route53").create_hosted_zone(
        Name="team.test", CallerReference="bare", VPC=vpc
    )
    desk, zone = DocShell(world, tmp_path), created["HostedZone"]["Id"].rpartition("/")[2]
    parameters = f"HostedZoneId={zone} Domain=etcd.team.test"
    desk.deploy([f"etcd-resize deploy ClusterName=bare ClusterSize=1 {parameters} …"])
    physical_ids = get_physical_ids(playground, "bare")
    delete_zone(playground, zone)
    playground.client("kms").disable_key(KeyId=physical_ids["CertificatesKey"])
    assert [status.split()[-1] for status in follow_advice(desk)] == ["repair", "HostedZoneId="]
    assert len(list_member_records(playground, playground.get_outputs("bare")["HostedZoneId"])) == 4

    s3 = playground.client("s3")
    for version in s3.list_object_versions(Bucket=physical_ids["Snapshots"])["Versions"]:
        s3.delete_object(Bucket=physical_ids["Snapshots"], Key=version["Key"], VersionId=version["VersionId"])
    s3.delete_bucket(Bucket=physical_ids["Snapshots"])
    for command in ("status", "repair --yes", "delete --yes"):
        assert f"the bucket {physical_ids['Snapshots']} is deleted for good" in desk.run_commands(
            [f"! etcd-resize {command}"]
        )
    desk.run_commands(["etcd-resize delete --yes --without-snapshot"])
    assert (world.machines, world.exists) == ([], False)


def test_deleted_nested_stacks_are_recreated_even_after_a_failed_update(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "nests")
    desk = DocShell(world, tmp_path)
    world.resize(3)
    run_etcdctl(desk, "put kept yes")
    assert delete_nested_stack(playground, world, "Watch") == "DELETE_COMPLETE"
    assert delete_nested_stack(playground, world, "Member1") == "DELETE_FAILED", "EC2 protects its instance"
    assert world.deploy(3, LogRetentionDays="7").status == "UPDATE_ROLLBACK_FAILED"
    assert "the nested stack Member1" in follow_advice(desk)[0]
    assert [machine.name for machine in world.machines] == ["nests-1", "nests-2", "nests-3"]
    assert "yes" in run_etcdctl(desk, "get kept")

    playground.unprotect_instances(world.get_machine(1).instance, world.get_machine(2).instance)
    for logical in ("Member1", "Member2"):
        assert delete_nested_stack(playground, world, logical) == "DELETE_COMPLETE"
    assert "no quorum" in follow_advice(desk)[0]
    assert len(world.read_cluster_view().voters) == 3
    assert "yes" in run_etcdctl(desk, "get kept")

    desk.run_commands(["etcd-resize snapshot"])
    world.kill(1)
    world.kill(2)
    assert "may be serving clients" in desk.run_commands(["! etcd-resize delete --yes"])
    terminate_members(world, (1, 2, 3))
    assert "/snapshots/last-" in desk.run_commands(["etcd-resize delete --yes"])
    assert not world.exists


def test_larger_instance_type_beside_a_deleted_member_stack_loses_nothing(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "gap")
    desk = DocShell(world, tmp_path)
    world.resize(3)
    run_etcdctl(desk, "put kept yes")
    playground.unprotect_instances(world.get_machine(1).instance)
    assert delete_nested_stack(playground, world, "Member1") == "DELETE_COMPLETE"
    survivors = world.fingerprint_machines()

    assert not world.deploy(3, InstanceType="t4g.medium").ok
    assert world.fingerprint_machines() == survivors

    follow_advice(desk)
    world.resize(3, InstanceType="t4g.medium")

    world.wait_for_healthy_voters(3)
    assert list_instance_types(world) == ["t4g.medium"] * 3
    assert "yes" in run_etcdctl(desk, "get kept")


def test_deleted_alarm_and_function_do_not_block_the_recovery_of_deleted_members(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    """Regression test: the update that recreated the alarm also added members, and was refused for lack of a quorum."""
    world = new_world(playground, "both")
    desk = DocShell(world, tmp_path)
    world.resize(2)
    run_etcdctl(desk, "put kept yes")
    watch = get_physical_ids(playground, get_physical_ids(playground, "both")["Watch"])
    playground.unprotect_instances(world.get_machine(1).instance)
    assert delete_nested_stack(playground, world, "Member1") == "DELETE_COMPLETE"
    playground.client("cloudwatch").delete_alarms(AlarmNames=[watch["NoLeaderAlarm"]])
    playground.client("lambda").delete_function(FunctionName="both-etcd-inside")
    printed = desk.run_commands(["etcd-resize repair --yes"])
    assert "the newest data:\n  the member both-2, revision" in printed
    assert "both works, but needs attention: 2 of 2 members are healthy." in printed
    assert "yes" in run_etcdctl(desk, "get kept")


def test_deleted_uploads_are_restored_even_after_a_failed_rollback(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "cleaned")
    desk = DocShell(world, tmp_path)
    desk.deploy(["etcd-resize deploy ClusterName=cleaned ClusterSize=1 …"])
    bucket = format_upload_bucket_name("000000000000", playground.region, role_prefix="")
    desk.run_commands([f"aws s3 rm --recursive s3://{bucket} --exclude '*' --include '*-member.yaml'"])
    (status,) = follow_advice(desk)
    assert "no longer in S3" in status
    desk.run_commands([f"aws s3 rm --recursive s3://{bucket}"])
    # sam uploads the code to another location.
    failed = playground.deploy("cleaned", {"EtcdVersion": "9.9.9"})
    assert failed.status == "UPDATE_ROLLBACK_FAILED"
    assert [status.split()[-1] for status in follow_advice(desk)] == ["repair", "deploy"]


# Test that deleting objects of the stored state loses no data, and that one command restores them.


REPAIR_COMMANDS = ["etcd-resize repair --yes"]


class StackBucket:
    """The stack's bucket, as its owner sees it."""

    def __init__(self, world: World) -> None:
        self._s3 = world.playground.client("s3")
        self._bucket = world.playground.get_outputs(world.stack)["SnapshotsBucket"]

    def keys(self) -> set[str]:
        """Return the keys of all objects, except the one that a scheduled health check may write at any moment."""
        listed = self._s3.list_objects_v2(Bucket=self._bucket).get("Contents", [])
        return {content["Key"] for content in listed if not content["Key"].endswith("/history.json")}

    def delete(self, keys: Iterable[str]) -> None:
        """Delete objects but keep their versions, as ``aws s3 rm`` and lifecycle rules do."""
        for key in keys:
            self._s3.delete_object(Bucket=self._bucket, Key=key)

    def delete_all_versions(self, *suffixes: str) -> None:
        """Delete all versions of the objects with these key suffixes, as **Empty** in the console does for all."""
        listed: dict[str, Any] = self._s3.list_object_versions(Bucket=self._bucket)
        for element in [*listed.get("Versions", []), *listed.get("DeleteMarkers", [])]:
            if element["Key"].endswith(suffixes):
                self._s3.delete_object(
                    Bucket=self._bucket, Key=element["Key"], VersionId=element["VersionId"]
                )


def test_emptied_bucket_blocks_changes_and_deletion_until_it_is_repaired(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "forgotten")
    world.resize(1)
    objects, desk = StackBucket(world), DocShell(world, tmp_path / "desk").use_policy("on-call")
    before = objects.keys()
    with world.write_in_background_and_verify():
        objects.delete(before)
        refused = world.deploy(2)
        assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
        assert "forgotten/stacks/forgotten/state.json: run etcd-resize repair" in refused.reason
        assert objects.keys() == set(), "nothing was written in place of what is missing"
        for command in ("snapshot", "status"):
            printed = desk.run_commands([f"! etcd-resize {command}"])
            assert (
                "forgotten/stacks/forgotten/state.json: run etcd-resize --stack forgotten repair" in printed
            )
        assert "undelete forgotten/" in desk.run_commands(REPAIR_COMMANDS)
        assert objects.keys() >= before
        assert "nothing to repair" in desk.run_commands(REPAIR_COMMANDS)
        world.resize(2)

        objects.delete_all_versions(
            "state.json", "settings.json", "forgotten-2@" + world.get_machine(2).address + ".json"
        )
        printed = desk.run_commands(REPAIR_COMMANDS)
        assert printed.count(" again, from ") == 3
        world.resize(3)
        assert "s3://" in desk.run_commands(["etcd-resize snapshot"])
    objects.delete(objects.keys())
    assert "nothing was deleted" in desk.run_commands(["! etcd-resize delete --yes"])
    assert world.list_termination_protected_members() == ["forgotten-1", "forgotten-2", "forgotten-3"]
    desk.run_commands([*REPAIR_COMMANDS, "etcd-resize delete --yes"])
    assert not world.exists
    assert [key for key in sorted(objects.keys()) if "/snapshots/last-" in key]


def is_resource_created(world: World, resource: str) -> bool:
    """Return whether the running update has created this resource of the stack."""
    response = world.playground.client("cloudformation").describe_stack_resources(StackName=world.stack)
    status = {
        stack_resource["LogicalResourceId"]: stack_resource["ResourceStatus"]
        for stack_resource in response["StackResources"]
    }
    return status.get(resource) == "CREATE_COMPLETE"


def test_repair_rolls_back_an_update_during_which_the_bucket_was_emptied(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """The new member's instance is already running. The second round also deletes all versions of the state."""
    world = new_world(playground, "halfway")
    world.resize(1)
    objects, desk = StackBucket(world), DocShell(world, tmp_path / "desk").use_policy("on-call")
    with world.write_in_background_and_verify():
        for destroyed in ((), ("state.json", "settings.json")):
            with world.inject_fault("hold", "Update Custom::EtcdCluster"):
                world.start_deploy(2)
                wait_until(lambda: is_resource_created(world, "Member2"), "the new instance runs")
                objects.delete(objects.keys())
                objects.delete_all_versions(*destroyed)
            assert world.wait_for_stack_operation() == "UPDATE_ROLLBACK_FAILED"
            assert "run etcd-resize repair" in world.failure_reason
            assert f"run etcd-resize --stack {world.stack} repair, which continues" in desk.run_commands(
                ["! etcd-resize resize 2"]
            )
            assert "halfway is fine" in desk.run_commands(REPAIR_COMMANDS)
            assert world.status == "UPDATE_ROLLBACK_COMPLETE"
            assert world.list_member_names() == ["halfway-1"]
            world.skip_past_journal_records()
        world.resize(2)
