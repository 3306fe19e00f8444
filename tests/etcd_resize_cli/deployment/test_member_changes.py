"""Test that the command foresees what the stack does with a changed parameter, and warns when addresses change."""

from __future__ import annotations

import copy
from dataclasses import replace

import pytest

from etcd_resize.errors import REPLACE_ALL_COMMAND
from etcd_resize_cli.cloud.cloudformation.stacks import get_cluster_stack
from etcd_resize_cli.deployment.member_changes import Prediction, predict_member_changes
from tests.support.account.services import build_error
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.fakes.recovery.recovery_steps import create_stack

ALL_MEMBERS = "etcd-1, etcd-2, etcd-3"
LOSS_OF_ETCD = "loses etcd until you give it the new ClientEndpoints"


@pytest.fixture
def cluster() -> SimulatedCluster:
    """Return a cluster whose clients have DNS names."""
    return SimulatedCluster(create_stack(3, Domain="etcd.internal"))


@pytest.fixture
def cluster_without_names() -> SimulatedCluster:
    return SimulatedCluster(create_stack(3, Domain=""))


def run(cluster: SimulatedCluster, line: str, exit_status: int = 0) -> str:
    """Run a command line, and return its output as one line."""
    terminal = cluster.account.run(line)
    assert terminal.exit_status == exit_status, terminal.output
    return " ".join(terminal.output.split())


def predict(cluster: SimulatedCluster, *, keeps_template: bool = False, **requested: str) -> Prediction:
    with cluster.account.replace_edges():
        account = cluster.account.connect()
        stack = get_cluster_stack(account, "etcd")
        cluster.account.calls.clear()
        return predict_member_changes(account, stack, requested, keeps_template=keeps_template)


def test_deploy_names_the_members_that_the_stack_then_replaces(cluster: SimulatedCluster) -> None:
    run(cluster, "etcd-resize replace etcd-2 VolumeSize=40")
    before = cluster.world.member_entries

    output = run(cluster, "etcd-resize deploy VolumeSize=50 ClusterSize=2")

    assert "etcd-1, etcd-2 will be replaced to apply VolumeSize" in output
    assert not set(before) & set(cluster.world.member_entries)


def test_preview_names_the_replaced_members(cluster: SimulatedCluster) -> None:
    changes = [
        {"ResourceChange": {"LogicalResourceId": f"Member{number}", "Action": "Modify"}}
        for number in (1, 2, 3)
    ]
    cluster.account.responses["describe_change_set"] = {"Status": "CREATE_COMPLETE", "Changes": changes}

    output = run(cluster, "etcd-resize deploy VolumeSize=40 --dry-run")

    assert f"replaced: {ALL_MEMBERS} VolumeSize: 20 → 40 " in output
    assert "may be" not in output


def test_refusal_is_foreseen_and_its_advice_works(cluster: SimulatedCluster) -> None:
    output = run(cluster, "etcd-resize deploy ElectionMilliseconds=2000", exit_status=1)

    assert "ElectionMilliseconds=1000 to 2000" in output
    assert "add Members=green" in output
    assert REPLACE_ALL_COMMAND in output
    assert not cluster.account.list_requests("create_change_set")

    run(cluster, f"{REPLACE_ALL_COMMAND} ElectionMilliseconds=2000")
    assert cluster.world.settings["ElectionMilliseconds"] == "2000"


def test_volume_that_was_enlarged_by_hand_is_compared(cluster: SimulatedCluster) -> None:
    sizes = cluster.world.instances.sizes
    instance = min(sizes)
    sizes[instance] = replace(sizes[instance], volume_gib=40)

    assert predict(cluster, VolumeSize="40").numbers == (2, 3)
    assert "etcd-1 would go from VolumeSize=40 to 30" in str(predict(cluster, VolumeSize="30").refusal)


def test_replacement_must_fit_into_the_vcpu_quota(cluster: SimulatedCluster) -> None:
    cluster.account.responses["get_service_quota"] = {"Quota": {"Value": 8.0}}

    assert f"replacing {ALL_MEMBERS} needs 6 more vCPUs" in run(
        cluster, "etcd-resize deploy VolumeSize=40", exit_status=1
    )


@pytest.mark.parametrize("operation", ["describe_volumes", "get_object", "invoke"])
def test_what_cannot_be_read_causes_no_refusal(cluster: SimulatedCluster, operation: str) -> None:
    cluster.account.responses["get_service_quota"] = {"Quota": {"Value": 8.0}}
    cluster.account.responses[operation] = build_error("AccessDenied", status=403)

    output = run(cluster, "etcd-resize deploy ElectionMilliseconds=2000 --dry-run")

    assert f"may be replaced: {ALL_MEMBERS}" in output
    assert "needs 6 more vCPUs" in output


@pytest.mark.parametrize("document", ["s3://bucket/new.yaml", "{{resolve:ssm:document}}"])
def test_value_that_only_the_stack_can_read_is_uncertain(cluster: SimulatedCluster, document: str) -> None:
    prediction = predict(cluster, BaseUserData=document)

    assert (prediction.is_certain, prediction.refusal) == (False, None)


@pytest.mark.parametrize(
    "requested", [{"ClusterSize": "5"}, {"ImageId": "/etcd/image"}, {"VolumeSize": "40", "Replace2": "green"}]
)
def test_other_updates_cause_no_read(cluster: SimulatedCluster, requested: dict[str, str]) -> None:
    assert predict(cluster, keeps_template=False, **requested) == Prediction()
    assert not cluster.account.calls


def test_another_spelling_replaces_no_member(cluster: SimulatedCluster) -> None:
    assert predict(cluster, AutoCompactionRetention="60m") == Prediction()


@pytest.mark.parametrize("lacks_markers", [False, True])
def test_only_a_template_with_the_rule_applies_a_parameter(
    cluster: SimulatedCluster, *, lacks_markers: bool
) -> None:
    cluster.stack.template = copy.deepcopy(cluster.stack.template)
    properties = cluster.stack.template["Resources"]["Settings"]["Properties"]
    if lacks_markers:
        del properties["Replacements"]
    else:
        properties["Release"] = "0.21.0"

    assert predict(cluster, keeps_template=True, VolumeSize="40") == Prediction(
        ("VolumeSize",), has_rule=False
    )
    assert predict(cluster, keeps_template=False, VolumeSize="40").numbers == (1, 2, 3)


@pytest.mark.parametrize("line", ["replace --all --dry-run", "deploy RefreshDays=30 --dry-run"])
def test_preview_warns_only_if_clients_have_addresses(
    cluster: SimulatedCluster, cluster_without_names: SimulatedCluster, line: str
) -> None:
    assert LOSS_OF_ETCD in run(cluster_without_names, f"etcd-resize {line}")
    assert LOSS_OF_ETCD not in run(cluster, f"etcd-resize {line}")


def test_replacement_prints_the_new_addresses(cluster_without_names: SimulatedCluster) -> None:
    output = run(cluster_without_names, REPLACE_ALL_COMMAND)

    assert f"the new ClientEndpoints: {cluster_without_names.stack.outputs['ClientEndpoints']}" in output


def test_checklist_warns_of_automatic_replacements_only_if_clients_have_addresses(
    cluster: SimulatedCluster, cluster_without_names: SimulatedCluster
) -> None:
    with_names, without_names = (
        " ".join(simulated.account.run("etcd-resize status --checklist").output.split())
        for simulated in (cluster, cluster_without_names)
    )

    assert without_names.count("Your clients have IP addresses") == 2
    assert "IP addresses" not in with_names
