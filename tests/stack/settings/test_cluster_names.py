"""Test the names that keep the clusters of one account apart."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from etcd_resize.certificates import pki
from etcd_resize_cli.access import connection
from etcd_resize_cli.cloud.cloudformation import stacks
from etcd_resize_cli.cloud.session.account import Account
from playground.client.local import Playground
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load.world import World
from tests.support.fakes.stacks.same_name_stack import SameNameWorld

pytestmark = pytest.mark.stack

# Test that two clusters with the same name in one account and one VPC do not affect each other.


MEMBER_NAMES = ["etcd-1", "etcd-2", "etcd-3"]


@pytest.fixture
def two(playground: Playground) -> Iterator[tuple[SameNameWorld, SameNameWorld]]:
    """Create production and staging at the same time, with three members each and similar function names."""
    with ExitStack() as cleanup:
        pair = SameNameWorld(playground, "etcd"), SameNameWorld(playground, "etcd-etcd")
        for stack in pair:
            cleanup.callback(stack.tear_down)
        production, staging = pair
        playground.delete_s3_endpoint()
        production.start_deploy(3, CloudWatchMetrics="all", RouteTableIds=playground.route_table_id)
        staging.start_deploy(3, CloudWatchMetrics="all", RouteTableIds=playground.route_table_id)
        assert [stack.wait_for_stack_operation() for stack in pair] == ["CREATE_COMPLETE"] * 2, [
            stack.failure_reason for stack in pair
        ]
        yield pair


def fetch_health_report(world: SameNameWorld) -> dict[str, Any]:
    return world.playground.invoke_function(world.stack, "Watch/ClusterHealth")


@pytest.mark.long
def test_clusters_with_the_same_name_are_monitored_healed_and_deleted_independently(
    playground: Playground, two: tuple[SameNameWorld, SameNameWorld]
) -> None:
    production, staging = two
    resources_of_both = [playground.get_physical_ids(stack.stack) for stack in two]
    shared = set(resources_of_both[0].values()) & set(resources_of_both[1].values())
    custom_resources = {
        resources_of_both[0][name]
        for name in ("Cluster", "SharedEndpoint", "NetworkDefaults", "VpcGuard")
        if name in resources_of_both[0]
    }
    user_data_parts = {"part-1", "part-2"}
    assert shared == custom_resources | user_data_parts, "only custom resources"
    for stack, resources in zip(two, resources_of_both, strict=True):
        report = fetch_health_report(stack)
        endpoints = {member["name"]: member["endpoint"] for member in report["members"]}
        assert (report["state"], endpoints) == (
            "healthy",
            dict(zip(MEMBER_NAMES, stack.endpoints, strict=True)),
        )
        assert_alarms_watch_only_this_stack(stack, resources)

    production.update_stack_with_new_service_role(HealAfterMinutes="5")
    dead, left_alone = production.get_machine(2), staging.get_machine(2)
    playground.kill(left_alone)
    before = staging.fingerprint_machines()
    playground.unprotect_instances(dead.instance)
    playground.client("ec2").terminate_instances(InstanceIds=[dead.instance])
    wait_until(
        lambda: fetch_health_report(production) and production.is_machine_replaced(dead),
        "it replaces its own member",
        interval=SLOW_POLL_INTERVAL_SECONDS,
    )
    assert production.wait_for_stack_operation() == "UPDATE_COMPLETE"
    production.wait_for_healthy_voters(3)
    assert staging.fingerprint_machines() == before
    assert [
        member["name"] for member in fetch_health_report(staging)["members"] if not member["healthy"]
    ] == ["etcd-2"]

    playground.restart(left_alone)
    staging.wait_for_healthy_voters(3)
    before = staging.fingerprint_machines()
    production.delete()
    assert (staging.fingerprint_machines(), staging.list_termination_protected_members()) == (
        before,
        MEMBER_NAMES,
    )
    staging.resize(4)  # The S3 endpoint that production created must still exist.
    staging.wait_for_healthy_voters(4)
    assert playground.invoke_function(staging.stack, "Watch/ClusterMaintenance", {"action": "snapshot"})[
        "Snapshot"
    ]


def assert_alarms_watch_only_this_stack(world: SameNameWorld, resources: dict[str, str]) -> None:
    """Assert that each alarm watches a metric of this stack or of one of its functions."""
    names = [name for logical, name in resources.items() if logical.endswith("Alarm")]
    alarms = world.playground.client("cloudwatch").describe_alarms(AlarmNames=names)["MetricAlarms"]
    assert len(alarms) == len(names) > 10
    for alarm in alarms:
        watched = [dimension["Value"] for dimension in alarm["Dimensions"]] or [
            alarm["MetricName"].partition("-")[2]
        ]
        assert watched == [world.stack] or watched[0] in resources.values(), alarm["AlarmName"]


# Test the names of a cluster, of its functions, and of the local folder for its certificates.


@pytest.fixture(scope="module")
def world(playground: Playground) -> Iterator[World]:
    """Create one cluster for all tests in this module, because none of them changes its members."""
    world = World(playground, "named")
    world.resize(1)
    yield world
    world.tear_down()


@pytest.mark.long
def test_renaming_the_cluster_is_refused_and_rolled_back(world: World) -> None:
    """The KMS key's policy must let CloudFormation change the key's description, including during the rollback."""
    before = world.fingerprint_machines()
    refused = world.deploy(1, ClusterName="other")
    assert refused.reason == "ClusterName cannot be changed: set it to named again"
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
    assert world.fingerprint_machines() == before


@pytest.mark.long
def test_connect_reuses_a_legacy_folder_and_separates_accounts(
    playground: Playground, world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The user has stacks with the same name in two accounts."""
    for name, value in playground.aws_variables.items():
        monkeypatch.setenv(name, value)
    account = Account()
    stack = stacks.get_cluster_stack(account, world.stack)
    other_account_stack = replace(stack, id=stack.id.replace(account.account_id, "210987654321"))
    ca_object = {"Bucket": stack.outputs["SnapshotsBucket"], "Key": "named/client/ca.pem"}
    before = playground.client("s3").get_object(**ca_object)["Body"].read()
    changed = before + pki.create_ca("named", time.time(), 2).certificate.encode()
    playground.client("s3").put_object(**ca_object, Body=b"Bag Attributes\n" + changed)

    def connect(to: stacks.Stack) -> Path:
        return Path(
            connection.download_certificates_and_build_etcdctl_exports(account, to)[2].removeprefix(
                "export ETCDCTL_CACERT="
            )
        )

    def create_release_0_5_folder(user: str, authorities: bytes | None) -> Path:
        monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / user))
        file = tmp_path / user / "etcd-resize" / playground.region / "named/ca.pem"
        if authorities:
            file.parent.mkdir(parents=True)
            file.write_bytes(authorities)
        return file

    for user, authorities in {
        "new": None,
        "current": changed,
        "outdated": before.replace(b"\n", b"\r\n"),
    }.items():
        ca_file = create_release_0_5_folder(user, authorities)
        assert connect(stack) == ca_file
        assert ca_file.read_bytes() == changed
        assert connect(other_account_stack).parent.name == "named@210987654321"
        assert connect(stack) == ca_file

    ca_file = create_release_0_5_folder("stranger", b"the authority of another account")
    assert connect(stack).parent.name == f"named@{account.account_id}"
    assert ca_file.read_bytes() == b"the authority of another account"
    assert connection.read_local_certificate_files(account, stack)[0].encode() == changed
