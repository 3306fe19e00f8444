"""Test that a run replaces only the values in samconfig.toml that it was asked to change."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from etcd_resize_cli.cloud.cloudformation.stacks import Stack, get_stack
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.deployment.save_plans import StackValues, plan_save
from etcd_resize_cli.deployment.saved_changes import save_change, save_in_environment
from etcd_resize_cli.samconfig.baseline import read_baseline
from etcd_resize_cli.samconfig.files import read_environments
from tests.support.account import stack_kinds
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCOUNT_ID, REGION
from tests.support.account.simulated_cluster import SimulatedCluster

FILE = Path("samconfig.toml")
ROLE = f"arn:aws:iam::{ACCOUNT_ID}:role/deployer"
PROOF = f'region = "{REGION}"\nrole_arn = "{ROLE}"\n'
"""The settings that tie an environment to the stack, whichever VPC it names."""
SNAPSHOT = "s3://bucket/last.db"
NARROW_RANGE = "10.9.0.0/24"


@pytest.fixture(autouse=True)
def _enter_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def cluster() -> SimulatedCluster:
    cluster = stack_kinds.create_project_stack()
    cluster.stack.parameters["VpcId"] = "vpc-1"
    cluster.stack.details["RoleARN"] = ROLE
    return cluster


def format_environment(name: str = "default", settings: str = PROOF, **parameters: str) -> str:
    items = json.dumps([f"{key}={value}" for key, value in parameters.items()])
    return f'[{name}.deploy.parameters]\nstack_name = "etcd"\n{settings}parameter_overrides = {items}\n'


def write_file(*environments: str) -> None:
    FILE.write_text("version = 0.1\n" + "".join(environments), encoding="utf-8")


def read_parameters(name: str = "default") -> dict[str, str]:
    return read_environments(FILE)[name].parse_overrides()


def run(account: FakeAccount, line: str) -> str:
    terminal = account.run(f"etcd-resize {line} --yes")
    assert terminal.exit_status == 0, terminal.output
    return terminal.output


def get_sent_parameters(account: FakeAccount) -> dict[str, str]:
    sent = account.list_requests("create_change_set")[-1]["Parameters"]
    return {parameter["ParameterKey"]: parameter["ParameterValue"] for parameter in sent}


def edit_file_during_run(account: FakeAccount, *environments: str) -> None:
    account.before_call = lambda *_: write_file(*environments)


# --- Updates ---


def test_deployment_of_one_environment_saves_only_its_arguments_in_the_other(
    cluster: SimulatedCluster,
) -> None:
    other = format_environment("other", f'{PROOF}tags = ["team=b"]\n', StabilizationSeconds="8")
    chosen = format_environment("ci", f'{PROOF}tags = ["team=a"]\n', StabilizationSeconds="7")
    write_file(chosen, other)

    run(cluster.account, "deploy --config-env ci ClusterSize=2")

    assert cluster.stack.parameters["StabilizationSeconds"] == "7"
    assert {"Key": "team", "Value": "a"} in cluster.stack.details["Tags"]
    assert read_parameters("other") == {"StabilizationSeconds": "8", "ClusterSize": "2"}
    assert "team=b" in FILE.read_text(encoding="utf-8")


def test_deployment_of_an_environment_keeps_an_edit_that_is_made_meanwhile(cluster: SimulatedCluster) -> None:
    write_file(format_environment(StabilizationSeconds="7"))
    cluster.stack.after_status_change = lambda: write_file(format_environment(StabilizationSeconds="9"))

    run(cluster.account, "deploy --config-env default")

    assert read_parameters() == {"StabilizationSeconds": "9"}


@pytest.mark.parametrize(("edited", "shown"), [({"ClusterSize": "5"}, "5"), ({}, "unset")])
def test_value_that_has_changed_since_the_run_began_stays(
    cluster: SimulatedCluster, edited: dict[str, str], shown: str
) -> None:
    write_file(format_environment(ClusterSize="1"))
    edit_file_during_run(cluster.account, format_environment(**edited))

    output = run(cluster.account, "resize 2 --tag team=a")

    assert read_parameters() == edited
    assert f"ClusterSize {shown} (stack: 2)" in output
    assert "the tag team unset → a" in output


def test_second_step_of_a_run_replaces_the_value_of_the_first() -> None:
    write_file(format_environment(EtcdVersion="3.5.16"))
    options = GlobalOptions(baseline=read_baseline(GlobalOptions(), "etcd"))
    environment = read_environments(FILE)["default"]

    for version in ("3.5.37", "3.6.9"):
        assert not save_in_environment(environment, {"EtcdVersion": version}, options=options).warnings

    assert read_parameters() == {"EtcdVersion": "3.6.9"}


def test_secret_is_only_named_in_a_save_a_conflict_and_a_difference() -> None:
    write_file(format_environment(EtcdRelease="hunter1"))
    environment = read_environments(FILE)["default"]

    reports = [
        save_in_environment(environment, {"EtcdRelease": "hunter2"}),
        save_in_environment(environment, {"EtcdRelease": "hunter3"}, options=GlobalOptions(baseline={})),
        save_in_environment(environment, {}, others={"parameter_overrides": {"EtcdRelease": "hunter4"}}),
    ]

    assert all("EtcdRelease" in str(report) for report in reports)
    assert "hunter" not in str(reports)
    assert read_parameters() == {"EtcdRelease": "hunter2"}


# --- Deletion ---


@pytest.mark.parametrize(
    ("listed", "added"),
    [
        ({"VpcId": "vpc-1"}, {"Tls", "SubnetIds", "ClientCidr"}),
        ({"VpcId": "vpc-2", "Tls": "on"}, set()),
        ({"VpcId": "vpc-2"}, {"Tls"}),
        ({"VpcId": "vpc-1", "Tls": "on"}, {"SubnetIds"}),
        ({"VpcId": "vpc-1", "ClientSecurityGroupId": "sg-1"}, {"Tls", "SubnetIds"}),
    ],
)
def test_deletion_adds_only_what_fits_the_file(
    account: FakeAccount, listed: dict[str, str], added: set[str]
) -> None:
    network = {
        "VpcId": "vpc-1",
        "SubnetIds": "subnet-a",
        "ClientCidr": NARROW_RANGE,
        "ClientSecurityGroupId": "",
    }
    parameters = {"ClusterSize": "3", "Tls": "off", **network}
    account.lambda_.functions["etcd-etcd-health"] = lambda _: {"state": "healthy", "members": []}
    account.cloudformation.add_stack(parameters=parameters).details["RoleARN"] = ROLE
    write_file(format_environment(**listed))

    output = run(account, "delete")

    assert read_parameters() == listed | {name: parameters[name] for name in added}
    assert ("Tls on (stack: off)" in output) == ("Tls" in listed)


def test_printed_restore_names_the_stack_and_the_region_instead_of_the_environment(
    account: FakeAccount,
) -> None:
    account.s3.add_object("snapshots", "etcd/snapshots/last-20270201T120000Z-r9-etcd-1.db", b"data")
    account.lambda_.functions["etcd-etcd-health"] = lambda _: {"state": "healthy", "members": []}
    account.cloudformation.add_stack(
        parameters={"ClusterSize": "3"}, outputs={"SnapshotsBucket": "snapshots"}
    )
    write_file(format_environment("prod", ""))

    command = account.run("etcd-resize delete --config-env prod --yes").stdout.splitlines()[-1]

    assert command.startswith(f"etcd-resize --stack etcd --region {REGION} restore s3://snapshots/")
    assert "--config" not in command


# --- Creation ---


def test_creation_saves_its_arguments_and_keeps_a_narrow_client_range(account: FakeAccount) -> None:
    write_file(format_environment(ClusterSize="5", ClientCidr=NARROW_RANGE, VolumeSize="77"))

    output = run(account, f"deploy ClusterSize=1 --role-arn {ROLE}")

    sent = get_sent_parameters(account)
    assert read_parameters() == sent | {"ClientCidr": NARROW_RANGE, "VolumeSize": "77"}
    assert f"ClientCidr {NARROW_RANGE} (stack: {sent['ClientCidr']})" in output
    assert "VolumeSize 77 (stack: " in output


def test_creation_does_not_add_the_range_of_the_vpc_to_a_file_without_tls(account: FakeAccount) -> None:
    write_file(format_environment(Tls="off"))

    run(account, f"deploy --role-arn {ROLE}")

    assert get_sent_parameters(account)["ClientCidr"]
    assert "ClientCidr" not in read_parameters()


def test_range_of_the_vpc_is_not_added_if_the_user_turns_tls_off_during_the_run() -> None:
    offered = StackValues(asked={"Tls": "on"}, others={"Tls": "on", "ClientCidr": "10.0.0.0/16"})

    plan = plan_save(offered, listed={"Tls": "off"}, initial={}, are_parameters=True)

    assert (plan.writes, plan.withheld) == ({}, ("ClientCidr",))


def test_argument_is_saved_instead_of_the_value_that_the_stack_reports() -> None:
    offered = StackValues(asked={"VolumeSize": "30"}, others={"VolumeSize": "20"})

    assert plan_save(offered, listed={}, initial={}, are_parameters=True).writes == {"VolumeSize": "30"}


def test_creation_replaces_an_old_snapshot_in_the_file_without_an_argument(account: FakeAccount) -> None:
    write_file(format_environment(RestoreFrom="s3://bucket/old.db"))
    before = Stack("etcd", f"arn:aws:cloudformation:{REGION}:{ACCOUNT_ID}:stack/etcd/1", "", {}, {})
    account.cloudformation.add_stack(parameters={"RestoreFrom": SNAPSHOT}, details={"RoleARN": ROLE})
    after = get_stack(account.connect(), "etcd")

    save_change(before, after, {}, {}, GlobalOptions(), REGION)

    assert read_parameters()["RestoreFrom"] == SNAPSHOT


def test_restore_creates_the_stack_of_the_chosen_environment(account: FakeAccount) -> None:
    listed = {"ClusterSize": "5", "ClientCidr": NARROW_RANGE, "RestoreFrom": "s3://bucket/old.db"}
    listed |= {"ExistingEndpoints": "https://10.0.0.5:2379", "ExistingTlsBucketKey": "bucket/ca.pem"}
    write_file(format_environment("prod", f'{PROOF}tags = ["team=a", "stage=a"]\n', **listed))

    output = run(account, f"restore {SNAPSHOT} ClusterSize=1 --tag stage=b --config-env prod")

    asked = {"ClusterSize": "1", "RestoreFrom": SNAPSHOT}
    sent = get_sent_parameters(account)
    request = account.list_requests("create_change_set")[-1]
    assert sent.items() >= {**asked, "ClientCidr": NARROW_RANGE}.items()
    assert not [name for name in sent if name.startswith("Existing")]
    assert request["RoleARN"] == ROLE
    assert {tag["Key"]: tag["Value"] for tag in request["Tags"]} == {"team": "a", "stage": "b"}
    assert read_parameters("prod").items() >= (listed | asked).items()
    assert "ExistingEndpoints https://10.0.0.5:2379 (stack: '')" in output


@pytest.mark.parametrize(
    "settings",
    [PROOF.replace(REGION, "ap-south-1"), PROOF.replace(ACCOUNT_ID, "222222222222"), 'profile = "other"\n'],
)
def test_restore_in_another_region_or_account_ignores_the_environment(
    account: FakeAccount, settings: str
) -> None:
    write_file(format_environment("prod", settings, VolumeSize="77"))

    output = run(account, f"restore {SNAPSHOT} --config-env prod --region {REGION} --profile default")

    assert "VolumeSize" not in get_sent_parameters(account)
    assert "RoleARN" not in account.list_requests("create_change_set")[-1]
    assert "does not get its parameters" in output


def add_copy(account: FakeAccount, monkeypatch: pytest.MonkeyPatch, **stored: str) -> None:
    """Add the bucket ``copies`` with a snapshot, a certificate authority and the ``stored`` parameters."""
    folder = f"{ACCOUNT_ID}/us-east-1/etcd/"
    account.s3.add_object("copies", f"{folder}snapshots/20270104T140000Z-r1-etcd-1.db", b"data")
    account.s3.add_object("copies", f"{folder}parameters.json", json.dumps(stored).encode())
    account.s3.add_object("copies", f"{folder}authority.json", b"{}")
    monkeypatch.setattr("etcd_resize_cli.cloud.s3.snapshots.open_snapshot", lambda *_: None)


def test_command_line_wins_over_the_environment_and_that_over_a_copy(
    account: FakeAccount, monkeypatch: pytest.MonkeyPatch
) -> None:
    stored = {"ClusterSize": "5", "VolumeSize": "40", "ProxyMemory": "1024", "SnapshotRetentionDays": "9"}
    stored |= {"ClientCidr": "172.31.0.0/16", "AlarmEmail": "pager@example.com"}
    add_copy(account, monkeypatch, **stored)
    configured = {"VolumeSize": "77", "ProxyMemory": "1024", "ClientCidr": NARROW_RANGE}
    write_file(format_environment(ClusterSize="3", AlarmEmail='""', **configured))

    output = run(account, "restore s3://copies ClusterSize=1 --config-env default")

    expected = stored | configured | {"ClusterSize": "1", "AlarmEmail": ""}
    assert get_sent_parameters(account).items() >= expected.items()
    assert "overrides these parameters of the copy: VolumeSize, ClientCidr, AlarmEmail\n" in output
    assert "is kept" not in output
    assert "left out" not in output


def test_name_and_authorities_stay_the_copys_and_do_not_replace_those_in_the_file(
    account: FakeAccount, monkeypatch: pytest.MonkeyPatch
) -> None:
    stored = {"ClusterName": "orders", "TlsAuthorities": "2"}
    configured = {"ClusterName": "drill", "TlsAuthorities": "1"}
    add_copy(account, monkeypatch, **stored)
    write_file(format_environment(**configured))

    output = run(account, "restore s3://copies --config-env default")

    assert get_sent_parameters(account).items() >= stored.items()
    assert get_sent_parameters(account)["ExistingTlsBucketKey"].endswith("/authority.json")
    assert read_parameters().items() >= configured.items()
    assert "The copy's ClusterName=orders is kept" in output
    assert "The copy's TlsAuthorities=2 is kept" in output
    assert "overrides these" not in output


@pytest.mark.parametrize("arguments", ["--config-env default", "Tls=off"])
def test_stack_without_tls_does_not_get_the_authority_of_a_copy(
    account: FakeAccount, monkeypatch: pytest.MonkeyPatch, arguments: str
) -> None:
    add_copy(account, monkeypatch, Tls="on", ClientCidr="172.31.0.0/16")
    write_file(format_environment(Tls="off"))

    output = run(account, f"restore s3://copies {arguments}")

    assert get_sent_parameters(account)["Tls"] == "off"
    assert "ExistingTlsBucketKey" not in get_sent_parameters(account)
    assert "every host of the VPC can read and change all data" in output


def test_environment_of_another_region_does_not_override_a_copy(
    account: FakeAccount, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_copy(account, monkeypatch, VolumeSize="40")
    write_file(format_environment("prod", PROOF.replace(REGION, "ap-south-1"), VolumeSize="77"))

    run(account, f"restore s3://copies --config-env prod --region {REGION}")

    assert get_sent_parameters(account)["VolumeSize"] == "40"
