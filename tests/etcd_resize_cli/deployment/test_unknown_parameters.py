"""Test that ``status`` and ``why`` name the parts of ``parameter_overrides`` that sam would silently ignore."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.account.clusters import add_cluster
from tests.support.account.fake_account import FakeAccount

each_command = pytest.mark.parametrize("command", ["etcd-resize status", "etcd-resize why"])


@pytest.fixture(autouse=True)
def _enter_folder(account: FakeAccount, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def write_overrides(overrides: str, stack: str = "etcd") -> None:
    Path("samconfig.toml").write_text(
        f'[default.deploy.parameters]\nstack_name = "{stack}"\nparameter_overrides = "{overrides}"\n'
    )


@each_command
@pytest.mark.parametrize(
    ("overrides", "warning"),
    [
        ("Clustersize=5", "no parameter Clustersize: do you mean ClusterSize?"),
        ("Quota=5 Tsl=on", "no parameter Tsl: do you mean Tls?"),
        ("TlsGeneration=1", "no parameter TlsGeneration any more: remove it"),
        ("Cluster=5 Zzz=1", "no parameter Zzz: do you mean "),
        ("ClusterSize=1 Volume_Size=30", "sam would ignore 'Volume_Size=30'"),
    ],
)
def test_typo_is_named_without_changing_the_exit_status(
    account: FakeAccount, command: str, overrides: str, warning: str
) -> None:
    add_cluster(account)
    write_overrides(overrides)
    terminal = account.run(command)
    assert terminal.exit_status == 0
    assert terminal.stderr.count(warning) == 1


@each_command
@pytest.mark.parametrize("status", ["", "ROLLBACK_COMPLETE", "UPDATE_IN_PROGRESS"])
def test_typo_is_named_whatever_the_state_of_the_stack_is(
    account: FakeAccount, command: str, status: str
) -> None:
    if status:
        add_cluster(account).status = status
    write_overrides("VpcID=vpc-1")
    assert "no parameter VpcID: do you mean VpcId?" in account.run(command).stderr


@each_command
def test_parameters_of_an_edited_template_and_of_this_release_are_known(
    account: FakeAccount, command: str
) -> None:
    stack = add_cluster(account)
    stack.parameters["TeamName"] = "data"
    stack.parameters.pop("RefreshDays", None)
    write_overrides("TeamName=data RefreshDays=30")
    assert "Warning" not in account.run(command).stderr


@each_command
def test_environment_of_another_stack_is_not_checked(account: FakeAccount, command: str) -> None:
    add_cluster(account)
    write_overrides("Clustersize=5", stack="other")
    assert "Clustersize" not in account.run(command).stderr
