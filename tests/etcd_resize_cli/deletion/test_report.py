"""Test when ``etcd-resize delete`` reports the saved data, and what its report says about the way back."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize.model.certificates.client_registry import ClientRegistry, IssuedCertificate
from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.model.records import State
from etcd_resize_cli.cloud.cloudformation.stack_kinds import StackKind
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.deletion.report import are_members_gone
from etcd_resize_cli.diagnosis.sizing import suggest_room_for_snapshot
from etcd_resize_cli.samconfig.files import read_environments
from etcd_resize_cli.stack_parameters import StackParameters
from tests.support.account.deletable_cluster import MEMBER_STACK_ID
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED
from tests.support.account.services.ec2 import InstanceRecord
from tests.support.account.services.stacks import ResourceRecord, StackRecord
from tests.support.account.terminal import Terminal
from tests.support.fakes.builders.events import STACK_ID, STATE_PREFIX

BUCKET = "etcd-snapshots-1"
KEY = "etcd/snapshots/last-20270201T120000Z-r9-etcd-1.db"
RESTORE_COMMAND = f"etcd-resize restore s3://{BUCKET}/{KEY}"
GIB = 1024**3


@pytest.fixture
def stack(account: FakeAccount, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> StackRecord:
    """Return a stack whose snapshot has 1000 bytes, and whose samconfig file lacks one parameter."""
    monkeypatch.chdir(tmp_path)
    write_parameters("VpcId=vpc-1")

    account.s3.add_object(BUCKET, KEY, b"x" * 1000)
    store_record(account, "state.json", State(STACK_ID))
    account.lambda_.functions["etcd-etcd-health"] = lambda _: {"state": "healthy", "members": []}
    return account.cloudformation.add_stack(
        STACK_ID,
        parameters={"VpcId": "vpc-1", "SnapshotRetentionDays": "365"},
        outputs={"SnapshotsBucket": BUCKET},
    )


def store_record(account: FakeAccount, name: str, record: object) -> None:
    account.s3.add_object(BUCKET, f"{STATE_PREFIX}/{name}", json.dumps(to_dict(record)).encode())


def write_parameters(*items: str) -> None:
    header = 'version = 0.1\n[default.deploy.parameters]\nstack_name = "etcd"\n'
    text = f"{header}parameter_overrides = {json.dumps(items)}\n"
    Path("samconfig.toml").write_text(text, encoding="utf-8")


def read_parameters() -> dict[str, str]:
    return read_environments(Path("samconfig.toml"))["default"].parse_overrides()


def run_slow_deletion(
    account: FakeAccount,
    stack: StackRecord,
    end: Callable[[], object],
    begin: Callable[[], object] = lambda: None,
) -> Terminal:
    """Run a deletion that CloudFormation starts with ``begin``, and that lasts until ``end`` runs a minute later."""
    deadlines: list[float] = []

    def start_deletion(_retained: object) -> None:
        stack.set_status("DELETE_IN_PROGRESS")
        begin()
        deadlines.append(account.command_clock.time() + 60)

    def end_deletion_when_due(_service: str) -> None:
        if deadlines and account.command_clock.time() > deadlines[0]:
            deadlines.clear()
            end()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(stack, "delete", start_deletion)
        patch.setattr(account, "refresh_service", end_deletion_when_due)
        return account.run("etcd-resize delete --yes")


def press_ctrl_c() -> None:
    raise KeyboardInterrupt


def test_interruption_after_the_members_are_gone_loses_nothing(
    account: FakeAccount, stack: StackRecord
) -> None:
    stack.resources["Cluster"] = ResourceRecord("Custom::EtcdCluster", "etcd")

    terminal = run_slow_deletion(
        account, stack, press_ctrl_c, lambda: stack.set_resource_status("Cluster", "DELETE_COMPLETE")
    )

    assert RESTORE_COMMAND in terminal.stdout
    assert "Ctrl-C now loses nothing" in terminal.stdout
    assert read_parameters()["SnapshotRetentionDays"] == "365"
    assert "Nothing is lost" in terminal.error
    assert "has not been" not in terminal.error


@pytest.mark.parametrize(
    "obstacle", ["instance", "cluster resource", "unreadable state", "describe_instances", "list_objects_v2"]
)
def test_nothing_is_reported_before_it_is_observed(
    account: FakeAccount, stack: StackRecord, obstacle: str
) -> None:
    def begin() -> None:
        if obstacle == "instance":
            account.cloudformation.add_stack(MEMBER_STACK_ID)
            account.ec2.instances["i-1"] = InstanceRecord()
        elif obstacle == "cluster resource":
            stack.resources["Cluster"] = ResourceRecord("Custom::EtcdCluster", "etcd")
        elif obstacle == "unreadable state":
            account.s3.add_object(BUCKET, f"{STATE_PREFIX}/state.json", b"{")
        else:
            account.responses[obstacle] = ACCESS_DENIED

    terminal = run_slow_deletion(account, stack, press_ctrl_c, begin)

    assert "members are gone" not in terminal.stdout
    assert read_parameters() == {"VpcId": "vpc-1"}
    assert "The newest snapshot has not been looked up" in terminal.error


def test_members_of_an_own_template_never_count_as_gone(account: FakeAccount, stack: StackRecord) -> None:
    deleting = Stack("etcd", stack.id, "DELETE_IN_PROGRESS", {}, {}, kind=StackKind.PROJECT)

    assert are_members_gone(account.connect(), deleting)
    assert not are_members_gone(account.connect(), replace(deleting, kind=StackKind.OWN_TEMPLATE))


def test_early_report_is_printed_once_and_the_restore_command_stays_last(
    account: FakeAccount, stack: StackRecord
) -> None:
    terminal = run_slow_deletion(account, stack, lambda: stack.set_status("DELETE_COMPLETE"))

    early, late = terminal.stdout.split("Ctrl-C now loses nothing")
    assert terminal.exit_status == 0
    assert "The newest snapshot" in early
    assert "The newest snapshot" not in late
    assert late.splitlines()[-1].startswith(RESTORE_COMMAND)


def test_failure_after_the_early_report_is_still_an_error(account: FakeAccount, stack: StackRecord) -> None:
    stack.resources["Group"] = ResourceRecord("AWS::EC2::SecurityGroup", "sg-1")

    def fail() -> None:
        stack.set_resource_status("Group", "DELETE_FAILED", "sg-1 has a dependent object")
        stack.set_status("DELETE_FAILED")

    terminal = run_slow_deletion(account, stack, fail)

    assert terminal.stdout.count(RESTORE_COMMAND) == 1
    assert "sg-1 has a dependent object" in terminal.error


def test_report_names_each_known_secret_once(account: FakeAccount, stack: StackRecord) -> None:
    secrets = ("etcd/orders", "", "etcd/billing", "etcd/orders")
    certificates = tuple(IssuedCertificate("app", "1", 0, (1,), secret=secret) for secret in secrets)
    store_record(account, "clients.json", ClientRegistry(certificates))
    stack.parameters["EtcdPasswordSecret"] = "etcd/root"

    output = account.run("etcd-resize delete --yes").stdout

    assert "are not deleted: etcd/billing, etcd/orders\n" in output
    assert "passwords of etcd's users, such as etcd/root, remain" in output


@pytest.mark.usefixtures("stack")
def test_unreadable_registry_does_not_count_as_no_secrets(account: FakeAccount) -> None:
    account.s3.add_object(BUCKET, f"{STATE_PREFIX}/clients.json", b"{")

    assert "list of them cannot be read" in account.run("etcd-resize delete --yes").stdout


@pytest.mark.parametrize(
    ("quota", "listed", "printed", "saved"),
    [
        ("900", "900", "1250", "900"),
        ("900", "", "1250", "1250"),
        ("900", "5000", "1250", "5000"),
        ("2000", "900", "2000", "900"),
        ("2000", "", "2000", "2000"),
    ],
)
def test_way_back_has_a_quota_that_fits_the_snapshot(
    account: FakeAccount, stack: StackRecord, quota: str, listed: str, printed: str, saved: str
) -> None:
    stack.parameters["QuotaBackendBytes"] = quota
    if listed:
        write_parameters("VpcId=vpc-1", f"QuotaBackendBytes={listed}")

    output = account.run("etcd-resize delete --yes").stdout

    assert f"QuotaBackendBytes={printed}" in output.splitlines()[-1].split()
    assert read_parameters()["QuotaBackendBytes"] == saved


@pytest.mark.parametrize(
    ("quota", "volume", "raised"),
    [
        (2 * GIB, 10, {"QuotaBackendBytes", "VolumeSize"}),
        (2 * GIB, 40, {"QuotaBackendBytes"}),
        (8 * GIB, 40, set()),
    ],
)
def test_volume_grows_with_the_quota_and_the_largest_quota_stays(
    quota: int, volume: int, raised: set[str]
) -> None:
    parameters = StackParameters({"QuotaBackendBytes": str(quota), "VolumeSize": str(volume)})

    assert suggest_room_for_snapshot(parameters, quota + 1).keys() == raised
