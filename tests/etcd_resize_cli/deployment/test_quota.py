"""Test that the commands refuse a change that exceeds the vCPU quota or the plan, and name a command that fits."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any, cast

import pytest
from botocore.exceptions import ClientError
from rich.console import Console

from etcd_resize.errors import InvalidRequest, Refused
from etcd_resize_cli import __main__ as command
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.report_parser import parse_report
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment import (
    change_sets,
    preflight,
    release_change,
    release_template,
    replacement,
    service_roles,
)
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair import operations
from etcd_resize_cli.repair.lost_members import LostMembers
from etcd_resize_cli.subcommands import resize as resize_command
from etcd_resize_cli.subcommands import restore as restore_command
from etcd_resize_cli.subcommands import stack_changes
from etcd_resize_cli.subcommands.inputs import read_command_line
from etcd_resize_cli.subcommands.parsers import load_subcommand
from tests.support.fakes.health_reports import build_health_report, build_member

NETWORK = {"VpcId": "vpc-1", "SubnetIds": "subnet-a,subnet-b,subnet-c", "Domain": "off"}
NETWORK_WORDS = " ".join(f"{name}={value}" for name, value in NETWORK.items())
EXISTING = {**release_template.get_parameter_defaults(), **NETWORK, "ClusterSize": "3"}
AMD64 = "/aws/service/debian/release/13/latest/amd64"
FREE_TYPES = ("t3.small", "t4g.micro", "t4g.small")


class ChangeSetRequested(Exception):
    """An exception that ends a command which has passed all checks."""


class FakePreflightAccount:
    """An account that answers the preflight checks. Any call that would create something raises an error."""

    account_id, region = "111111111111", "eu-west-1"

    def __init__(self, quota: float | None = 5, plan: str = "PAID") -> None:
        self.quota, self.plan = quota, plan
        self.instances: list[dict[str, Any]] = []
        self.not_offered: set[tuple[str, str]] = set()
        self.denied: set[str] = set()

    def launch(self, count: int, instance_type: str = "t4g.small", stack: str = "etcd", **more: str) -> None:
        tags = [{"Key": "aws:cloudformation:stack-name", "Value": f"{stack}-Member1-ABC"}]
        self.instances += [{"InstanceType": instance_type, "Tags": tags, "State": "running", **more}] * count

    def client(self, service: str) -> Any:
        def deny(**_: object) -> None:
            raise ClientError({"Error": {"Code": "AccessDenied"}}, service)

        return SimpleNamespace(get_service_quota=deny, get_parameter=deny) if service in self.denied else self

    def get_parameters(self, **_: object) -> dict[str, list[str]]:
        return {"InvalidParameters": []}

    def get_object(self, **_: str) -> None:
        raise ClientError({"Error": {"Code": "AccessDenied"}}, "GetObject")

    def get_service_quota(self, **_: str) -> dict[str, Any]:
        return {"Quota": {} if self.quota is None else {"Value": float(self.quota)}}

    def get_account_plan_state(self) -> dict[str, str]:
        if self.plan.endswith("Exception"):
            raise ClientError({"Error": {"Code": self.plan}}, "GetAccountPlanState")
        return {"accountPlanType": self.plan}

    def get_paginator(self, operation: str) -> Any:
        def paginate(**request: Any) -> list[dict[str, Any]]:
            if operation == "describe_instance_types":
                return [self.describe_instance_types(InstanceTypes=FREE_TYPES)]
            states = request["Filters"][0]["Values"]
            return [
                {"Reservations": [{"Instances": [one for one in self.instances if one["State"] in states]}]}
            ]

        return SimpleNamespace(paginate=paginate)

    def describe_instance_types(self, **request: Any) -> dict[str, Any]:
        return {
            "InstanceTypes": [
                {
                    "InstanceType": name,
                    "VCpuInfo": {"DefaultVCpus": 1 if name.endswith(".medium") else 2},
                    "FreeTierEligible": name in FREE_TYPES,
                }
                for name in request["InstanceTypes"]
            ]
        }

    def describe_instance_type_offerings(self, **request: Any) -> dict[str, Any]:
        (name,) = request["Filters"][0]["Values"]
        zones = [zone for zone in "abc" if (name, zone) not in self.not_offered]
        return {"InstanceTypeOfferings": [{"Location": zone} for zone in zones]}

    def describe_subnets(self, **request: Any) -> dict[str, Any]:
        return {"Subnets": [{"SubnetId": one, "AvailabilityZone": one[-1]} for one in request["SubnetIds"]]}

    def get_parameter(self, **_: str) -> dict[str, Any]:
        return {"Parameter": {"Value": "ami-1"}}

    def describe_images(self, **_: object) -> dict[str, Any]:
        return {"Images": [{"ImageId": "ami-1", "Architecture": "x86_64"}]}

    def get_template_summary(self, **_: str) -> dict[str, Any]:
        declared = release_template.get_parameter_types().items()
        return {"Parameters": [{"ParameterKey": name, "ParameterType": kind} for name, kind in declared]}

    def create_change_set(self, **_: object) -> None:
        raise ChangeSetRequested


@pytest.fixture(autouse=True)
def _without_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Override the fixture of conftest.py, so that the checks run. Only the image's size is not checked."""
    monkeypatch.setattr(preflight, "_check_image_fits_volume", lambda *_: iter(()))


@pytest.fixture
def uploads(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Let the commands find no stack, and record their uploads."""
    recorded: list[object] = []
    monkeypatch.setattr(
        service_roles,
        "choose_service_role_and_prepare_stack",
        lambda changer, requested=None: (changer, requested),
    )
    for module, name in (
        (change_sets, "find_stack"),
        (release_change, "find_stack"),
        (change_sets, "find_deleted_failed_stack"),
        (restore_command, "find_stack"),
        (preflight, "find_stack"),
    ):
        monkeypatch.setattr(module, name, lambda *_: None)
    monkeypatch.setattr(stack_changes.release_files, "get_or_build_release_folder", lambda: None)
    monkeypatch.setattr(
        restore_command.lease_preview, "download_snapshot_and_print_lease_preview", lambda *_: None
    )
    monkeypatch.setattr(
        stack_changes.uploads, "upload_release", lambda *arguments: recorded.append(arguments)
    )
    return recorded


@pytest.fixture
def stack(monkeypatch: pytest.MonkeyPatch) -> Stack:
    """Let the commands find a healthy stack with three members of the default type."""
    replace_one = "Replace1=green Replace2=green Replace3=green"
    outputs = {"ReplaceOne": replace_one, "ReplaceAll": "Members=green", "EtcdVersion": "3.6.1"}
    found = Stack("etcd", "arn:etcd", "UPDATE_COMPLETE", EXISTING, outputs)
    monkeypatch.setattr(
        service_roles,
        "choose_service_role_and_prepare_stack",
        lambda changer, requested=None: (changer, requested),
    )
    for name in ("resize", "replace", "upgrade"):
        monkeypatch.setattr(load_subcommand(name), "get_cluster_stack", lambda *_: found)
        monkeypatch.setattr(
            load_subcommand(name), "check_no_data_is_discarded", lambda *_: None, raising=False
        )
    monkeypatch.setattr(resize_command, "_require_healthy_voters", lambda *_: None)
    monkeypatch.setattr(replacement, "_read_stored_settings", lambda *_: None)
    return found


def run(account: FakePreflightAccount, line: str) -> None:
    arguments = command._parse_arguments(shlex.split(line)[1:])
    load_subcommand(arguments.command).run(account, "etcd", arguments)


def refusal(account: FakePreflightAccount, line: str) -> str:
    with pytest.raises(CommandError) as error:
        run(account, line)
    return str(error.value)


def suggested_commands(message: str) -> list[str]:
    return [line.strip() for line in message.splitlines() if line.startswith("  ")]


def check(
    account: FakePreflightAccount, requested: Mapping[str, str], before: Mapping[str, str]
) -> list[str]:
    """Run the preflight checks, and return their warnings."""
    warnings: list[str] = []
    preflight.run_preflight_checks(cast("Account", account), "etcd", requested, before, warnings.append)
    return warnings


@pytest.mark.parametrize("start", ["deploy", "restore s3://bucket/last.db"])
def test_a_new_stack_is_refused_before_the_upload_and_the_suggested_command_passes(
    start: str, uploads: list[object]
) -> None:
    account, options = FakePreflightAccount(), "--tag 'team=a b' --region eu-west-1 --profile test"
    message = refusal(account, f"etcd-resize {start} InstanceType=t4g.small {NETWORK_WORDS} {options}")
    assert not uploads
    assert "needs 6 vCPUs, and this account's quota in eu-west-1 has 5 of 5 left" in message
    smaller, request = suggested_commands(message)
    assert smaller == f"etcd-resize {start} {NETWORK_WORDS} InstanceType=c6g.medium {options}"
    assert request.endswith("--quota-code L-1216C47A --desired-value 12 --profile test")
    with pytest.raises(ChangeSetRequested):
        run(account, smaller)


@pytest.mark.usefixtures("uploads")
@pytest.mark.parametrize(
    ("words", "not_offered", "ending"),
    [
        (f"ImageId={AMD64} InstanceType=t3.small", (), "InstanceType=c7a.medium"),
        ("ImageId=/my/image InstanceType=t3.small", (), "InstanceType=c7a.medium"),
        ("", ("c6g.medium",), "InstanceType=c7g.medium"),
        ("", ("c6g.medium", "c7g.medium"), "Domain=off ClusterSize=1"),
        ("ClusterSize=7", (), "Domain=off InstanceType=c6g.medium ClusterSize=5"),
    ],
)
def test_the_suggestion_fits_the_image_the_zones_and_the_quota(
    words: str, not_offered: tuple[str, ...], ending: str
) -> None:
    account = FakePreflightAccount()
    account.not_offered = {(name, "b") for name in not_offered}
    smaller, _ = suggested_commands(refusal(account, f"etcd-resize deploy {NETWORK_WORDS} {words}"))
    assert smaller.endswith(ending)
    with pytest.raises(ChangeSetRequested):
        run(account, smaller)


@pytest.mark.usefixtures("uploads")
def test_no_type_is_suggested_for_an_image_that_cannot_be_read() -> None:
    account = FakePreflightAccount()
    account.denied = {"ssm"}
    assert "InstanceType" not in refusal(account, f"etcd-resize deploy {NETWORK_WORDS} ImageId=/my/image")


@pytest.mark.usefixtures("uploads")
def test_with_no_vcpu_left_only_the_request_is_suggested_and_it_counts_other_instances() -> None:
    account = FakePreflightAccount(4)
    account.launch(2, stack="other")
    (request,) = suggested_commands(refusal(account, f"etcd-resize deploy {NETWORK_WORDS}"))
    assert request.endswith("--desired-value 16")


@pytest.mark.usefixtures("stack")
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
    account = FakePreflightAccount(6 + needed - 1)
    account.launch(3)
    message = refusal(account, f"etcd-resize {line}")
    assert f"needs {needed} more vCPUs" in message
    assert message.endswith(f"--desired-value {recommended}")
    account.quota = 6 + needed
    with pytest.raises(ChangeSetRequested):
        run(account, f"etcd-resize {line}")


@pytest.mark.usefixtures("stack")
def test_replacing_all_members_is_offered_in_batches_that_fit() -> None:
    account = FakePreflightAccount(10)
    account.launch(3)
    message = refusal(account, "etcd-resize --stack etcd-2 replace --all VolumeSize=40")
    batch, _ = suggested_commands(message)
    assert batch == "etcd-resize replace etcd-1 etcd-2 VolumeSize=40 --stack etcd-2"
    assert "then replace etcd-3" in message
    with pytest.raises(ChangeSetRequested):
        run(account, batch)
    assert len(suggested_commands(refusal(account, "etcd-resize replace --all Members=green"))) == 1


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
    account = FakePreflightAccount(6)
    account.launch(3)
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
    account = FakePreflightAccount(5)
    account.launch(3)
    assert not any("needs" in warning for warning in check(account, requested, EXISTING))


@pytest.mark.parametrize("unused", [{"State": "stopped"}, {"InstanceLifecycle": "spot"}])
def test_stopped_instances_and_spot_instances_use_no_quota(unused: dict[str, str]) -> None:
    account = FakePreflightAccount(6)
    account.launch(2)
    account.launch(1, **unused)
    assert check(account, {"Replace3": "green"}, EXISTING) == []


def test_the_instances_of_a_failed_creation_do_not_count_against_the_next_attempt() -> None:
    account = FakePreflightAccount(12)
    account.launch(5)
    assert check(account, NETWORK, {}) == []


def test_an_unknown_quota_refuses_nothing() -> None:
    denied = FakePreflightAccount(0)
    denied.denied = {"service-quotas"}
    assert check(denied, NETWORK, {}) == check(FakePreflightAccount(None), NETWORK, {}) == []


def test_a_cluster_that_fits_but_cannot_be_upgraded_gets_a_warning() -> None:
    requested = {**NETWORK, "InstanceType": "c6g.medium"}
    (warning,) = check(FakePreflightAccount(5), requested, {})
    assert "no room to replace all members" in warning
    assert warning.endswith("--desired-value 6")
    assert check(FakePreflightAccount(6), requested, {}) == []


def test_a_repair_or_a_restore_replaces_lost_members_whatever_the_quota_says(
    stack: Stack, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(
        operations.resource_inventory, "take_inventory", lambda *_: SimpleNamespace(missing=())
    )
    monkeypatch.setattr(operations, "get_cluster_stack", lambda *_: stack)
    console = Console(soft_wrap=True)
    repair = operations.StackOperations(
        cast("Account", FakePreflightAccount(0)), stack, console, needs_confirmation=False
    )
    with pytest.raises(ChangeSetRequested):
        repair.update_stack(LostMembers(("etcd-2",)))
    assert "Warning: replacing etcd-2 needs 2 more vCPUs" in capsys.readouterr().out


@pytest.mark.usefixtures("uploads")
def test_the_warning_for_sam_names_the_parameter_to_add() -> None:
    (warning,) = preflight.collect_preflight_warnings(cast("Account", FakePreflightAccount()), "etcd", {})
    assert "Add InstanceType=c6g.medium" in warning
    assert warning.endswith("--desired-value 12")


@pytest.mark.parametrize(
    ("quota", "words", "ending"),
    [
        (5, "", "Domain=off ClusterSize=1"),
        (5, "InstanceType=c6g.medium", "InstanceType=t4g.small ClusterSize=1"),
        (5, "InstanceType=m7g.large", "InstanceType=t4g.small ClusterSize=1"),
        (6, "InstanceType=c6g.medium", "InstanceType=t4g.small"),
        (None, f"ImageId={AMD64} InstanceType=c7a.medium", "InstanceType=t3.small"),
    ],
)
def test_the_first_suggestion_passes_on_the_free_plan(
    quota: int | None, words: str, ending: str, uploads: list[object]
) -> None:
    account = FakePreflightAccount(quota, "FREE")
    message = refusal(account, f"etcd-resize deploy {NETWORK_WORDS} {words}")
    assert not uploads
    assert "This account is on AWS's Free plan" in message
    assert ("no room for 3 members" in message) == (quota == 5)
    suggestion, _ = suggested_commands(message)
    assert suggestion.endswith(ending)
    with pytest.raises(ChangeSetRequested):
        run(account, suggestion)


@pytest.mark.usefixtures("uploads")
@pytest.mark.parametrize("response", ["AccessDeniedException", "ResourceNotFoundException", "FUTURE_PLAN"])
def test_an_unknown_plan_refuses_no_type_and_gets_a_suggestion_for_each_plan(response: str) -> None:
    message = refusal(FakePreflightAccount(5, response), f"etcd-resize deploy {NETWORK_WORDS}")
    assert "plan is unknown" in message
    if_paid, if_free, _ = suggested_commands(message)
    for plan, suggestion in ((response, if_paid), ("PAID", if_paid), ("FREE", if_free)):
        with pytest.raises(ChangeSetRequested):
            run(FakePreflightAccount(5, plan), suggestion)


def test_a_type_that_the_plan_excludes_is_refused_before_a_replacement_needs_it() -> None:
    account, excluded = FakePreflightAccount(100, "FREE"), {"InstanceType": "m7g.large"}
    with pytest.raises(CommandError, match=r"cannot launch m7g\.large"):
        check(account, excluded, EXISTING)
    assert check(account, {"ClusterSize": "1"}, EXISTING | excluded) == []


@pytest.mark.usefixtures("stack")
@pytest.mark.parametrize(("quota", "is_offered"), [(8, False), (12, True)])
def test_a_growth_is_offered_only_to_an_odd_size(quota: int, *, is_offered: bool) -> None:
    account = FakePreflightAccount(quota)
    account.launch(3)
    offers = [line for line in refusal(account, "etcd-resize resize 7").splitlines() if "is room" in line]
    assert offers == (["There is room for ClusterSize=5."] if is_offered else [])


def test_a_rebuilt_command_line_keeps_every_option() -> None:
    typed = shlex.split(
        "--stack a --region b --profile c restore s3://b/ Tls=off --leases keep --yes --dry-run --role-arn r --tag"
        " a=b=c --tag InstanceType=x --notification-arn n --termination-protection off"
    )
    rebuilt = read_command_line(command._parse_arguments(typed)).format_with_parameters(
        {"InstanceType": "c6g.medium"}
    )
    assert command._parse_arguments(shlex.split(rebuilt)[1:]) == command._parse_arguments(
        [*typed, "InstanceType=c6g.medium"]
    )


@pytest.mark.usefixtures("uploads")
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
    (warning,) = preflight.collect_preflight_warnings(
        cast("Account", FakePreflightAccount(quota)), "etcd", chosen
    )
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
    uploads: list[object], monkeypatch: pytest.MonkeyPatch, subcommand: str, words: str, expected: str
) -> None:
    account = FakePreflightAccount(64)
    monkeypatch.setattr(account, "get_parameters", lambda **request: {"InvalidParameters": request["Names"]})
    with pytest.raises((CommandError, InvalidRequest, Refused), match=expected):
        run(account, f"etcd-resize {subcommand} {NETWORK_WORDS} {words}")
    assert uploads == []


@pytest.mark.usefixtures("uploads")
@pytest.mark.parametrize(
    "words",
    [
        "HeartbeatMilliseconds=500 ElectionMilliseconds=5000",
        "BaseUserData=s3://bucket/user-data.yaml",
        "ImageId=ami-of-the-week",
        "ExistingEndpoints=http://10.0.0.1:2379 Tls=off",
    ],
)
def test_settings_that_the_stack_accepts_are_not_refused(words: str) -> None:
    with pytest.raises(ChangeSetRequested):
        run(FakePreflightAccount(64), f"etcd-resize deploy {NETWORK_WORDS} {words}")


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
    requested: dict[str, str],
    foreign_members: int,
    safer_sizes: str,
    stack: Stack,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    report = parse_report(build_health_report(*map(build_member, range(1, 4 + foreign_members))))
    monkeypatch.setattr(preflight, "get_stack", lambda *_: stack)
    monkeypatch.setattr(preflight, "fetch_health_report", lambda *_: report)
    warnings = check(FakePreflightAccount(quota=100), requested, EXISTING)
    assert len(warnings) == bool(safer_sizes)
    assert all(
        "the zone a has" in text and f"ClusterSize of {safer_sizes} would" in text for text in warnings
    )
