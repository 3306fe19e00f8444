"""Test that the commands refuse a change that exceeds the vCPU quota or the plan, and name a way out."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest
from rich.console import Console

from etcd_resize.errors import InvalidRequest
from etcd_resize_cli.cloud.cloudformation.stacks import get_stack
from etcd_resize_cli.deployment import release_template
from etcd_resize_cli.deployment.checks import preflight
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair import operations
from etcd_resize_cli.repair.lost_members import LostMembers
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED, Document, build_error
from tests.support.account.services.ec2 import InstanceRecord
from tests.support.account.terminal import CommandFailedError
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.fakes.builders.health_reports import build_health_report, build_member

NETWORK = {"VpcId": "vpc-1", "SubnetIds": "subnet-a,subnet-b,subnet-c", "Domain": "off"}
NETWORK_WORDS = " ".join(f"{name}={value}" for name, value in NETWORK.items())
EXISTING = {**release_template.get_parameter_defaults(), **NETWORK, "ClusterSize": "3"}
LOW_QUOTA_PAGE = "docs/guides/aws-account.md#a-low-vcpu-quota"


class ChangeSetRequested(Exception):
    """An exception that ends a command which has passed all checks."""


def create_limited_account(quota: float | None = 5, plan: str = "PAID") -> FakeAccount:
    """Create an account with this quota of vCPUs, in which the request for a change set ends the command."""
    account = FakeAccount()
    account.service_quotas.vcpus, account.freetier.plan, account.ec2.image_architecture = (
        quota,
        plan,
        "x86_64",
    )
    account.responses = {"create_change_set": ChangeSetRequested(), "get_object": ACCESS_DENIED}
    if plan.endswith("Exception"):
        account.responses["get_account_plan_state"] = build_error(plan)
    return account


def launch_instances(account: FakeAccount, count: int, stack: str = "etcd", **fields: Any) -> None:
    for _ in range(count):
        instance = InstanceRecord(stack_id=f"arn:stack/{stack}-Member1-ABC/1", **fields)
        account.ec2.instances[f"i-{len(account.ec2.instances)}"] = instance


def add_stack(account: FakeAccount, name: str = "etcd", member_count: int = 3) -> None:
    """Add a healthy stack with three members of the default type. Any further members are foreign."""
    replace_one = "Replace1=green Replace2=green Replace3=green"
    outputs = {
        "ReplaceOne": replace_one,
        "ReplaceAll": "Members=green",
        "EtcdVersion": "3.6.1",
        "SnapshotsBucket": "bucket",
    }
    account.cloudformation.add_stack(name, parameters=EXISTING, outputs=outputs)
    report = build_health_report(*map(build_member, range(1, member_count + 1)))
    account.lambda_.functions[f"{name}-etcd-health"] = lambda _: report


def run(account: FakeAccount, line: str) -> None:
    account.run(line).check_exit_status()


def refusal(account: FakeAccount, line: str) -> str:
    with pytest.raises(CommandFailedError) as error:
        run(account, line)
    return str(error.value)


def suggested_commands(message: str) -> list[str]:
    return [line.strip() for line in message.splitlines() if line.startswith("  ")]


def check(account: FakeAccount, requested: Mapping[str, str], before: Mapping[str, str]) -> list[str]:
    """Run the preflight checks, and return their warnings."""
    warnings: list[str] = []
    preflight.run_preflight_checks(account.connect(), "etcd", requested, before, warnings.append)
    return warnings


@pytest.mark.parametrize("start", ["deploy", "restore s3://bucket/last.db"])
def test_a_new_stack_is_refused_before_the_upload_and_the_parameter_from_the_page_passes(start: str) -> None:
    account, options = create_limited_account(), "--tag 'team=a b' --region eu-west-1 --profile test"
    message = refusal(account, f"etcd-resize {start} InstanceType=t4g.small {NETWORK_WORDS} {options}")
    assert account.list_requests("put_object") == []
    assert "needs 6 vCPUs, and this account's quota in eu-west-1 has 5 of 5 left" in message
    assert "room for 2 new instances" in message
    assert LOW_QUOTA_PAGE in message

    (request,) = suggested_commands(message)
    assert "--profile test" in request
    assert request.endswith("--quota-code L-1216C47A --desired-value 12")
    with pytest.raises(ChangeSetRequested):
        run(account, f"etcd-resize {start} InstanceType=c6g.medium {NETWORK_WORDS} {options}")


def test_the_request_counts_other_instances() -> None:
    account = create_limited_account(4)
    launch_instances(account, 2, stack="other")
    (request,) = suggested_commands(refusal(account, f"etcd-resize deploy {NETWORK_WORDS}"))
    assert request.endswith("--desired-value 16")


@pytest.mark.parametrize(
    ("line", "needed", "recommended"),
    [
        ("replace etcd-2", 2, 12),
        ("replace --all", 6, 12),
        ("replace --all InstanceType=c6g.medium", 3, 9),
        ("upgrade 3.6.17", 6, 12),
        ("resize 5", 4, 20),
    ],
)
def test_changes_of_a_cluster_need_room_for_their_new_instances(
    line: str, needed: int, recommended: int
) -> None:
    account = create_limited_account(6 + needed - 1)
    add_stack(account)
    launch_instances(account, 3)
    message = refusal(account, f"etcd-resize {line}")
    assert f"needs {needed} more vCPUs" in message
    assert message.endswith(f"--desired-value {recommended}")
    account.service_quotas.vcpus = 6 + needed
    with pytest.raises(ChangeSetRequested):
        run(account, f"etcd-resize {line}")


def test_the_replacements_from_the_page_need_room_for_only_one_instance() -> None:
    (commands,) = read_command_blocks("docs/guides/aws-account.md")["Replace one member at a time"]
    account = create_limited_account(8)
    add_stack(account)
    launch_instances(account, 3)

    assert LOW_QUOTA_PAGE in refusal(account, "etcd-resize replace --all InstanceType=t4g.medium")
    for line in commands:
        with pytest.raises(ChangeSetRequested):
            run(account, line)


@pytest.mark.parametrize(
    ("requested", "needed"),
    [
        ({"Replace2": "green"}, 2),
        ({"Members": "green"}, 6),
        ({"Members": "green", "Replace2": "green", "ClusterSize": "5"}, 10),
        ({"Members": "green", "ClusterSize": "1"}, 2),
        ({"AutomaticReplacement": "1-1,3"}, 4),
        ({"SubnetIds": "subnet-a,subnet-b,subnet-a"}, 2),
    ],
)
def test_parameters_that_replace_members_are_counted(requested: dict[str, str], needed: int) -> None:
    account = create_limited_account(6)
    launch_instances(account, 3)
    with pytest.raises(CommandError, match=f"needs {needed} more vCPUs"):
        check(account, requested, EXISTING)


@pytest.mark.parametrize(
    "requested",
    [
        {},
        {"ClusterSize": "1"},
        {"InstanceType": "m7g.large"},
        {"Replace5": "green"},
        {"Members": "green", "InstanceType": "g5g.xlarge"},
        {"ClusterSize": "many"},
        {"AutomaticReplacement": "now"},
    ],
)
def test_a_change_that_launches_no_standard_instance_passes_even_over_the_quota(
    requested: dict[str, str],
) -> None:
    account = create_limited_account(5)
    launch_instances(account, 3)
    assert not any("needs" in warning for warning in check(account, requested, EXISTING))


@pytest.mark.parametrize("unused", [{"state": "stopped"}, {"details": {"InstanceLifecycle": "spot"}}])
def test_stopped_instances_and_spot_instances_use_no_quota(unused: Document) -> None:
    account = create_limited_account(6)
    launch_instances(account, 2)
    launch_instances(account, 1, **unused)
    assert check(account, {"Replace3": "green"}, EXISTING) == []


def test_the_instances_of_a_failed_creation_do_not_count_against_the_next_attempt() -> None:
    account = create_limited_account(12)
    launch_instances(account, 5)
    assert check(account, NETWORK, {}) == []


def test_an_unknown_quota_refuses_nothing() -> None:
    denied = create_limited_account(0)
    denied.responses["get_service_quota"] = ACCESS_DENIED
    assert check(denied, NETWORK, {}) == check(create_limited_account(None), NETWORK, {}) == []


def test_a_cluster_that_fits_but_cannot_be_upgraded_gets_a_warning() -> None:
    requested = {**NETWORK, "InstanceType": "c6g.medium"}
    (warning,) = check(create_limited_account(5), requested, {})
    assert "no room to replace all members" in warning
    assert warning.endswith("--desired-value 6")
    assert check(create_limited_account(6), requested, {}) == []


def test_a_repair_or_a_restore_replaces_lost_members_whatever_the_quota_says(
    capsys: pytest.CaptureFixture[str],
) -> None:
    add_stack(account := create_limited_account(0))
    stack = get_stack(account.connect(), "etcd")
    console = Console(soft_wrap=True)
    repair = operations.StackOperations(account.connect(), stack, console, needs_confirmation=False)
    with pytest.raises(ChangeSetRequested):
        repair.update_stack(LostMembers(("etcd-2",)))
    assert "Warning: replacing etcd-2 needs 2 more vCPUs" in capsys.readouterr().out


def test_the_warning_for_sam_names_the_page_and_the_request() -> None:
    (warning,) = preflight.collect_preflight_warnings(create_limited_account().connect(), "etcd", {})
    assert LOW_QUOTA_PAGE in warning
    assert warning.endswith("--desired-value 12")


def test_the_free_plan_is_refused_with_the_types_that_it_allows() -> None:
    account = create_limited_account(5, "FREE")
    message = refusal(account, f"etcd-resize deploy {NETWORK_WORDS} InstanceType=c6g.medium")
    assert account.list_requests("put_object") == []
    assert "This account is on AWS's Free plan" in message
    assert "t4g.small" in message

    with pytest.raises(ChangeSetRequested):
        run(account, f"etcd-resize deploy {NETWORK_WORDS} InstanceType=t4g.small ClusterSize=1")


@pytest.mark.parametrize("response", ["AccessDeniedException", "ResourceNotFoundException", "FUTURE_PLAN"])
def test_an_unknown_plan_refuses_no_type(response: str) -> None:
    account = create_limited_account(5, response)
    with pytest.raises(ChangeSetRequested):
        run(account, f"etcd-resize deploy {NETWORK_WORDS} InstanceType=c6g.medium")


def test_a_type_that_the_plan_excludes_is_refused_before_a_replacement_needs_it() -> None:
    account, excluded = create_limited_account(100, "FREE"), {"InstanceType": "m7g.large"}
    with pytest.raises(CommandError, match=r"cannot launch m7g\.large"):
        check(account, excluded, EXISTING)
    assert check(account, {"ClusterSize": "1"}, EXISTING | excluded) == []


@pytest.mark.parametrize(
    ("quota", "chosen", "expected"),
    [
        (8, {}, "cannot grow beyond ClusterSize=4"),
        (8, {"ClusterSize": "5"}, "10 vCPUs"),
        (64, {"ClusterSize": "five"}, "ClusterSize"),
        (64, {"HeartbeatMilliseconds": "500"}, "ElectionMilliseconds"),
    ],
)
def test_the_warning_for_sam_covers_a_growth_and_the_chosen_parameters(
    quota: int, chosen: dict[str, str], expected: str
) -> None:
    (warning,) = preflight.collect_preflight_warnings(create_limited_account(quota).connect(), "etcd", chosen)
    assert expected in warning


@pytest.mark.parametrize("subcommand", ["deploy", "deploy --dry-run", "restore s3://bucket/last.db"])
@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("HeartbeatMilliseconds=500", "ElectionMilliseconds"),
        ("EtcdUser=root", "set both, or neither"),
        ("VolumeSize=8 QuotaBackendBytes=8589934592", "VolumeSize"),
        ("ClusterSize = 5", "^type NAME=VALUE without spaces"),
        ("ImageId=ami-0123456789abcdef0", "must be the name of an SSM parameter"),
    ],
)
def test_wrong_settings_of_a_new_stack_are_refused_before_the_upload(
    subcommand: str, words: str, expected: str
) -> None:
    account = create_limited_account(64)
    account.ssm.missing_names.add("ami-0123456789abcdef0")
    with pytest.raises(CommandFailedError, match=expected):
        run(account, f"etcd-resize {subcommand} {NETWORK_WORDS} {words}")
    assert account.list_requests("put_object") == []


@pytest.mark.parametrize(
    "words",
    [
        "HeartbeatMilliseconds=500 ElectionMilliseconds=5000",
        "BaseUserData=s3://bucket/user-data.yaml",
        "ImageId=ami-of-the-week",
        "ExistingEndpoints=http://10.0.0.1:2379 Tls=off AutoCompactionRetention=0",
    ],
)
def test_settings_that_the_stack_accepts_are_not_refused(words: str) -> None:
    with pytest.raises(ChangeSetRequested):
        run(create_limited_account(64), f"etcd-resize deploy {NETWORK_WORDS} {words}")


def test_settings_with_a_dynamic_reference_are_left_to_the_stack() -> None:
    with pytest.raises(InvalidRequest):
        release_template.check_new_stack_settings("etcd", {"EtcdVersion": "{{/etcd/version}}"})
    release_template.check_new_stack_settings("etcd", {"EtcdVersion": "{{resolve:ssm:/etcd/version}}"})


@pytest.mark.parametrize(
    ("requested", "foreign_members", "safer_sizes"),
    [
        ({"ClusterSize": "4"}, 0, "3 or 5"),
        ({"ClusterSize": "2"}, 0, "3"),
        ({"ClusterSize": "1"}, 0, ""),
        ({"ClusterSize": "6"}, 0, ""),
        ({"ClusterSize": "4"}, 1, ""),
        ({"ClusterSize": "4", "ExistingEndpoints": "https://10.0.0.9:2379"}, 0, ""),
        ({"ClusterSize": "4", "SubnetIds": "subnet-a,subnet-b,other-b"}, 0, ""),
    ],
)
def test_resize_warns_if_only_a_neighbouring_size_survives_the_loss_of_a_zone(
    requested: dict[str, str], foreign_members: int, safer_sizes: str
) -> None:
    add_stack(account := create_limited_account(quota=100), member_count=3 + foreign_members)
    account.ec2.subnets.append(account.ec2.subnets[1] | {"SubnetId": "other-b"})
    warnings = check(account, requested, EXISTING)
    assert len(warnings) == bool(safer_sizes)
    assert all(
        "the zone eu-west-1a has" in text and f"ClusterSize of {safer_sizes} would" in text
        for text in warnings
    )
