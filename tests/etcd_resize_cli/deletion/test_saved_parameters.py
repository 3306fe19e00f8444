"""Test what ``etcd-resize delete`` saves in samconfig.toml, and what it says about the next ``sam deploy``."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.deletion.saved_data import Recreation
from etcd_resize_cli.deletion.saved_parameters import save_parameters
from etcd_resize_cli.samconfig.files import read_environments
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import build_error
from tests.support.account.services.stacks import StackRecord

BUCKET = "etcd-snapshots-second"
KEY = "etcd/snapshots/last-20270201T120000Z-r9-etcd-1.db"
NEWEST = f"s3://{BUCKET}/{KEY}"
EARLIER = "s3://etcd-snapshots-first/etcd/snapshots/last-20270101T120000Z-r7-etcd-1.db"
FOREIGN = EARLIER.replace("etcd-snapshots-", "etcd-prod-snapshots-")
PARAMETERS = {"ClusterSize": "3", "VpcId": "vpc-1", "SnapshotRetentionDays": "365", "RestoreFrom": EARLIER}


@pytest.fixture
def stack(account: FakeAccount, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> StackRecord:
    monkeypatch.chdir(tmp_path)
    account.s3.add_object(BUCKET, KEY, b"data")
    account.lambda_.functions["etcd-etcd-health"] = lambda _: {"state": "healthy", "members": []}
    return account.cloudformation.add_stack(parameters=dict(PARAMETERS), outputs={"SnapshotsBucket": BUCKET})


def write_parameters(**parameters: str) -> None:
    items = json.dumps([f"{name}={value}" for name, value in parameters.items()])
    text = f'version = 0.1\n[default.deploy.parameters]\nstack_name = "etcd"\nparameter_overrides = {items}\n'
    Path("samconfig.toml").write_text(text, encoding="utf-8")


def read_parameters() -> dict[str, str]:
    return read_environments(Path("samconfig.toml"))["default"].parse_overrides()


def test_deletion_saves_the_parameters_and_warns_of_an_empty_cluster(
    account: FakeAccount, stack: StackRecord
) -> None:
    stack.parameters |= {"BaseUserData": "secret", "AutomaticReplacement": "etcd-1"}
    stack.details["Tags"] = [{"Key": "team", "Value": "orders"}]
    write_parameters(VpcId="vpc-1", ClusterSize="1")

    output = account.run("etcd-resize delete --yes").stdout

    assert read_parameters() == {"VpcId": "vpc-1", "ClusterSize": "1", "SnapshotRetentionDays": "365"}
    assert "differ from the stack's: ClusterSize 1 (stack: 3)\n" in output
    assert "the tag team" in output
    assert ": BaseUserData\n" in output
    assert "would create an empty cluster" in output
    assert f'"RestoreFrom={NEWEST}"' in output
    assert output.splitlines()[-1].startswith(f"etcd-resize restore {NEWEST} ")


@pytest.mark.parametrize(
    ("started_from", "listed"),
    [(EARLIER, EARLIER), (FOREIGN, FOREIGN), (f"{EARLIER}@confirm-1", f"{EARLIER}@confirm-1")],
)
def test_deletion_replaces_the_snapshot_from_which_the_stack_has_started(
    account: FakeAccount, stack: StackRecord, started_from: str, listed: str
) -> None:
    stack.parameters["RestoreFrom"] = started_from
    write_parameters(VpcId="vpc-1", RestoreFrom=listed)

    output = account.run("etcd-resize delete --yes").stdout

    assert read_parameters()["RestoreFrom"] == NEWEST
    assert "again from its newest snapshot" in output


@pytest.mark.parametrize(
    ("started_from", "listed", "status", "vpc"),
    [
        ("", EARLIER, "CREATE_COMPLETE", "vpc-1"),
        (EARLIER, f"s3://{BUCKET}/etcd/snapshots/20270201T090000Z-r5-etcd-1.db", "UPDATE_COMPLETE", "vpc-1"),
        (f"{EARLIER}@confirm-always", f"{EARLIER}@confirm-always", "CREATE_COMPLETE", "vpc-1"),
        (EARLIER, EARLIER, "UPDATE_FAILED", "vpc-1"),
        (EARLIER, EARLIER, "UPDATE_ROLLBACK_FAILED", "vpc-1"),
        (EARLIER, EARLIER, "CREATE_COMPLETE", "vpc-2"),
    ],
    ids=["empty stack", "earlier hour", "test cluster", "refused update", "failed rollback", "another stack"],
)
def test_deletion_keeps_any_other_snapshot_and_says_what_it_lacks(
    account: FakeAccount, stack: StackRecord, started_from: str, listed: str, status: str, vpc: str
) -> None:
    stack.parameters["RestoreFrom"] = started_from
    stack.status = status
    write_parameters(VpcId=vpc, RestoreFrom=listed)

    output = account.run("etcd-resize delete --yes").stdout

    assert read_parameters()["RestoreFrom"] == listed
    assert f"would restore {listed.partition('@')[0]}, which lacks" in output


@pytest.mark.parametrize("value", ["", "off"])
def test_deletion_keeps_the_choice_of_an_empty_cluster(
    account: FakeAccount, stack: StackRecord, value: str
) -> None:
    stack.parameters["RestoreFrom"] = value
    write_parameters(VpcId="vpc-1", RestoreFrom=f'"{value}"')

    account.run("etcd-resize delete --yes").check_exit_status()

    assert read_parameters()["RestoreFrom"] == value


def test_deletion_without_a_known_snapshot_keeps_the_listed_one(
    account: FakeAccount, stack: StackRecord
) -> None:
    deleted = Stack("etcd", stack.id, "CREATE_COMPLETE", PARAMETERS, {})
    write_parameters(VpcId="vpc-1", RestoreFrom=EARLIER)

    save_parameters(account.connect(), Recreation(deleted, has_survivors=False), GlobalOptions())

    assert read_parameters()["RestoreFrom"] == EARLIER


def test_deletion_of_a_failed_creation_keeps_the_corrected_file(
    account: FakeAccount, stack: StackRecord
) -> None:
    stack.status = "ROLLBACK_COMPLETE"
    write_parameters(VpcId="vpc-1", ClusterSize="1", RestoreFrom=EARLIER)

    account.run("etcd-resize delete --yes").check_exit_status()

    assert read_parameters() == {"VpcId": "vpc-1", "ClusterSize": "1", "RestoreFrom": EARLIER}


@pytest.mark.usefixtures("stack")
def test_interrupted_deletion_warns_that_the_file_is_stale(account: FakeAccount) -> None:
    write_parameters(VpcId="vpc-1", RestoreFrom=EARLIER)
    account.responses["delete_stack"] = KeyboardInterrupt()

    assert "samconfig.toml has not been updated" in account.run("etcd-resize delete --yes").error
    assert read_parameters() == {"VpcId": "vpc-1", "RestoreFrom": EARLIER}


@pytest.mark.parametrize("has_survivors", [True, None, False])
def test_stack_joins_again_unless_its_cluster_is_gone(
    account: FakeAccount,
    stack: StackRecord,
    capsys: pytest.CaptureFixture[str],
    *,
    has_survivors: bool | None,
) -> None:
    parameters = {"VpcId": "vpc-1", "ExistingEndpoints": "https://10.0.0.5:2379"}
    joined = Stack("etcd", stack.id, "CREATE_COMPLETE", parameters, {})
    write_parameters(VpcId="vpc-1")

    save_parameters(account.connect(), Recreation(joined, has_survivors, NEWEST), GlobalOptions())

    is_gone = has_survivors is False
    assert ("ExistingEndpoints" not in read_parameters()) == is_gone
    assert ("RestoreFrom=" in capsys.readouterr().out) == is_gone


def test_printed_restore_keeps_the_markers_that_the_file_lists(
    account: FakeAccount, stack: StackRecord
) -> None:
    markers = {"Members": "green", "Replace2": "green"}
    stack.parameters |= {**markers, "AutomaticReplacement": "1-2"}
    write_parameters(VpcId="vpc-1", **markers)

    command = account.run("etcd-resize delete --yes").stdout.splitlines()[-1]
    account.responses["get_object"] = build_error("AccessDenied", status=403)
    account.run(f"{command} --yes").check_exit_status()

    restored = account.cloudformation.find_stack("etcd").parameters
    assert markers.items() <= restored.items()
    assert not restored.get("AutomaticReplacement")


def test_restore_keeps_the_permanent_confirmation_of_its_snapshot(
    account: FakeAccount, stack: StackRecord
) -> None:
    stack.set_status("CREATE_COMPLETE", "DELETE_COMPLETE")
    account.responses["head_object"] = {"ContentLength": 1}
    account.responses["get_object"] = build_error("AccessDenied", status=403)
    write_parameters(VpcId="vpc-1", RestoreFrom=f"{EARLIER}@confirm-always")

    account.run(f"etcd-resize restore {EARLIER} --yes").check_exit_status()

    assert account.cloudformation.find_stack("etcd").parameters["RestoreFrom"] == f"{EARLIER}@confirm-1"
    assert read_parameters()["RestoreFrom"] == f"{EARLIER}@confirm-always"
