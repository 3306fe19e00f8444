"""Test what ``etcd-resize user`` prints, and where it stores the password."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
import yaml

from etcd_resize_cli.__main__ import main
from etcd_resize_cli.access.client_certificates import Application
from etcd_resize_cli.access.secrets_manager import SecretVersion
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.subcommands import user as user_command
from tests.support.fakes.described_stack import STACK


class FakeSecretsManager:
    """A fake Secrets Manager client that keeps its secrets in memory."""

    def __init__(self) -> None:
        self.secrets: dict[str, str] = {}

    def create_secret(self, Name: str, SecretString: str, **_: str) -> None:  # noqa: N803 - boto3's names
        self.secrets[Name] = SecretString

    def get_secret_value(self, SecretId: str) -> dict[str, str]:  # noqa: N803
        return {"VersionId": SecretVersion().next_id, "SecretString": self.secrets[SecretId]}

    def delete_secret(self, SecretId: str, **_: Any) -> None:  # noqa: N803
        del self.secrets[SecretId]


@pytest.fixture
def manager(monkeypatch: pytest.MonkeyPatch) -> FakeSecretsManager:
    created = FakeSecretsManager()
    monkeypatch.setenv("AWS_REGION", "eu-west-1")
    monkeypatch.setattr(user_command, "get_cluster_stack", lambda *_: STACK)
    monkeypatch.setattr("etcd_resize_cli.cloud.account.Account._create_client", lambda *_: created)
    return created


@pytest.fixture
def events(monkeypatch: pytest.MonkeyPatch) -> list[dict[str, str]]:
    """Replace the Lambda invocations, and return a list that records their events."""
    requests: list[dict[str, str]] = []

    def invoke(_account: object, _stack: object, _name: str, event: dict[str, str]) -> dict[str, str]:
        requests.append(event)
        if event.get("user") == "taken":
            raise CommandError("the user taken exists")
        return {"Authentication": "disabled", "Others": ""}

    monkeypatch.setattr("etcd_resize_cli.cloud.invocations.invoke_function", invoke)
    return requests


def test_user_add_prints_patroni_configuration(
    manager: FakeSecretsManager, events: list[dict[str, str]], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["user", "add", "orders", "--prefix", "/service/orders/"]) == 0
    printed = capsys.readouterr()
    assert yaml.safe_load(printed.out)["etcd3"] == {
        "hosts": ["internal:2379", "a.internal:2379", "b.internal:2379"],
        "use_proxies": True,
        "protocol": "https",
        "username": "orders",
        "password": events[0]["password"],
        "cacert": "/etc/etcd-client/ca.pem",
        "cert": "/etc/etcd-client/client.pem",
        "key": "/etc/etcd-client/client-key.pem",
    }
    assert "run etcd-resize user enable-auth" in printed.err
    assert manager.secrets == {}


def test_password_secret_is_not_printed_and_is_deleted_if_adding_the_user_fails(
    manager: FakeSecretsManager, events: list[dict[str, str]], capsys: pytest.CaptureFixture[str]
) -> None:
    assert (
        main(
            [
                "user",
                "add",
                "orders",
                "--prefix",
                "/service/orders/",
                "--secret",
                "db",
                "--region",
                "eu-west-1",
            ]
        )
        == 0
    )
    assert manager.secrets == {"db": events[0]["password"]}
    printed = capsys.readouterr()
    assert manager.secrets["db"] not in printed.out + printed.err
    assert "aws --region eu-west-1 secretsmanager get-secret-value --secret-id db " in printed.err
    assert main(["user", "add", "taken", "--prefix", "/x/", "--secret", "other"]) == 1
    assert [*manager.secrets] == ["db"]


@pytest.mark.usefixtures("manager")
@pytest.mark.parametrize("action", ["enable-auth --yes", "list", "remove former-admin"])
@pytest.mark.parametrize(
    "root_users", [[], ["root", "etcd-resize", "resizer", "k8s"], ["root", "k8s", "admin"]]
)
def test_missing_administrator_causes_a_warning_but_no_failure(
    action: str, root_users: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    users = {"orders": "/orders/", **dict.fromkeys(root_users, "everything (role root)")}
    listing = {"Authentication": "enabled", "Users": users, "Unowned": []}
    certificates = [SimpleNamespace(name=name, kubernetes=name == "k8s") for name in ("k8s", "admin")]
    monkeypatch.setattr(
        "etcd_resize_cli.cloud.invocations.invoke_function",
        lambda *arguments, **_: {} if arguments[3].get("user") else listing,
    )
    monkeypatch.setattr(Application, "list_certificates", lambda _: certificates)
    monkeypatch.setattr(
        user_command, "get_cluster_stack", lambda *_: replace(STACK, parameters={"EtcdUser": "resizer"})
    )
    assert main(["user", *action.split()]) == 0
    assert ("\n  etcd-resize user add NAME --root\n" in capsys.readouterr().err) == (
        "admin" not in root_users
    )
