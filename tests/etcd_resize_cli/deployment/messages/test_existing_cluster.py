"""Test that ``deploy`` joins a cluster only with a retention of the history that the user has chosen."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from etcd_resize_cli.deployment.messages.existing_cluster import describe_join
from etcd_resize_cli.deployment.release_template import get_parameter_defaults
from etcd_resize_cli.stack_parameters import StackParameters
from tests.support.account.fake_account import FakeAccount

NETWORK = {"VpcId": "vpc-1", "SubnetIds": "subnet-a,subnet-b,subnet-c", "Domain": "off", "Tls": "off"}
JOIN = {**NETWORK, "ExistingEndpoints": "http://10.0.0.5:2379"}
JOIN_WORDS = " ".join(f"{name}={value}" for name, value in JOIN.items())
REFUSAL = "a stack that joins a cluster needs AutoCompactionRetention"


class ChangeSetRequested(Exception):
    """An exception that ends a command which has passed all checks."""


@pytest.fixture
def account(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeAccount:
    monkeypatch.chdir(tmp_path)
    account = FakeAccount()
    account.ec2.image_architecture = "x86_64"
    account.responses["create_change_set"] = ChangeSetRequested()
    return account


def deploy(account: FakeAccount, words: str = "") -> dict[str, str | None]:
    """Run ``deploy``, and return the parameters of its change set."""
    with pytest.raises(ChangeSetRequested):
        account.run(f"etcd-resize deploy {words} --yes").check_exit_status()

    parameters = account.list_requests("create_change_set")[-1]["Parameters"]
    return {parameter["ParameterKey"]: parameter.get("ParameterValue") for parameter in parameters}


def write_samconfig(overrides: str) -> None:
    header = 'version = 0.1\n[default.deploy.parameters]\nstack_name = "etcd"\n'
    Path("samconfig.toml").write_text(f'{header}parameter_overrides = "{overrides}"\n', encoding="utf-8")


@pytest.mark.parametrize("options", ["--yes", "--dry-run"])
def test_first_join_is_refused_until_the_user_follows_the_advice(account: FakeAccount, options: str) -> None:
    error = account.run(f"etcd-resize deploy {JOIN_WORDS} {options}").error
    assert REFUSAL in error
    assert account.list_requests("put_object") == account.list_requests("create_change_set") == []

    choices = re.findall(r"^  (AutoCompaction.*?) if ", error, re.MULTILINE)
    retentions = [deploy(account, f"{JOIN_WORDS} {choice}")["AutoCompactionRetention"] for choice in choices]
    assert retentions == ["0", "8h", "1000"]


def test_samconfig_can_name_the_cluster_and_the_default_retention(account: FakeAccount) -> None:
    write_samconfig(JOIN_WORDS)
    assert REFUSAL in account.run("etcd-resize deploy --config-env default --yes").error

    write_samconfig(f"{JOIN_WORDS} AutoCompactionRetention=1h")
    assert deploy(account, "--config-env default")["AutoCompactionRetention"] == "1h"


@pytest.mark.parametrize("retention", ["", "1h"])
def test_default_retention_of_a_failed_join_is_no_choice(account: FakeAccount, retention: str) -> None:
    parameters = get_parameter_defaults() | JOIN | {"AutoCompactionRetention": retention}
    account.cloudformation.add_stack(status="ROLLBACK_COMPLETE", parameters=parameters)

    assert REFUSAL in account.run("etcd-resize deploy --yes").error
    assert account.list_requests("delete_stack") == []


def test_retention_that_was_chosen_for_a_failed_join_is_kept(account: FakeAccount) -> None:
    parameters = get_parameter_defaults() | JOIN | {"AutoCompactionRetention": "0"}
    account.cloudformation.add_stack(status="ROLLBACK_COMPLETE", parameters=parameters)

    assert deploy(account)["AutoCompactionRetention"] == "0"


@pytest.mark.parametrize("before", [JOIN, NETWORK], ids=["has joined", "hands its cluster over"])
def test_existing_stack_needs_no_retention(account: FakeAccount, before: dict[str, str]) -> None:
    account.cloudformation.add_stack(parameters=get_parameter_defaults() | before)

    assert deploy(account, JOIN_WORDS)["AutoCompactionRetention"] is None


def test_warning_of_a_joined_stack_names_the_period_of_an_empty_retention() -> None:
    warning, _ = describe_join(StackParameters(get_parameter_defaults() | JOIN))
    assert " AutoCompactionRetention=1h " in warning
