"""Test what ``etcd-resize user`` prints, and where it stores the password."""

from __future__ import annotations

import json
import re
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
import yaml

from etcd_resize.errors import Refused
from etcd_resize.planning.access.users import ROOT_ACCESS
from etcd_resize_cli.__main__ import main
from etcd_resize_cli.access.client_certificates import Application
from etcd_resize_cli.access.passwords import generate_password
from tests.support.account.clusters import add_maintenance_function
from tests.support.account.fake_account import FakeAccount
from tests.support.account.late_answers import confirm_late, read_late_refusal
from tests.support.account.services.secrets_manager import SecretsManagerService
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.account.terminal import Terminal
from tests.support.fakes.builders.described_stack import STACK
from tests.support.fakes.recovery.recovery_steps import create_stack
from tests.support.fakes.stacks.certificates import invoke_action


@pytest.fixture
def manager(account: FakeAccount) -> SecretsManagerService:
    account.cloudformation.add_stack(outputs={**STACK.outputs})
    return account.secretsmanager


@pytest.fixture
def events(account: FakeAccount) -> list[dict[str, str]]:
    """Add the maintenance function, and return a list that records its events."""
    requests: list[dict[str, str]] = []

    def invoke(event: dict[str, str]) -> dict[str, str]:
        requests.append(event)
        if event.get("user") == "taken":
            raise Refused("the user taken exists", remedy="")
        return {"Authentication": "disabled", "Others": ""}

    account.lambda_.functions["etcd-etcd-upkeep"] = invoke
    return requests


def test_user_add_prints_patroni_configuration(
    manager: SecretsManagerService, events: list[dict[str, str]], capsys: pytest.CaptureFixture[str]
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
    assert "each client can read and write all keys" in printed.err
    assert manager.secrets == {}


@pytest.mark.usefixtures("manager")
def test_administrator_gets_only_its_login(account: FakeAccount, events: list[dict[str, str]]) -> None:
    terminal = account.run("etcd-resize user add admin --root")
    assert terminal.stdout == f"username: admin\npassword: {events[0]['password']}\n"
    assert "Patroni" not in terminal.output


@pytest.mark.usefixtures("manager")
def test_password_of_an_administrator_is_not_printed_if_it_has_a_secret(
    account: FakeAccount, events: list[dict[str, str]]
) -> None:
    terminal = account.run("etcd-resize user add admin --root --secret admin")
    assert terminal.stdout == "username: admin\n"
    assert events[0]["password"] not in terminal.output
    assert "below" not in terminal.output


def test_password_secret_is_not_printed_and_is_deleted_if_adding_the_user_fails(
    manager: SecretsManagerService, events: list[dict[str, str]], capsys: pytest.CaptureFixture[str]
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


def add_user_with_used_secret(account: FakeAccount, *users: str) -> str:
    """Return the refusal to add the user orders to a cluster with these users, whose secret has a password."""
    listing = {"Authentication": "disabled", "Others": "", "Users": dict.fromkeys(users, "/"), "Unowned": []}
    account.lambda_.functions["etcd-etcd-upkeep"] = lambda _: listing
    account.secretsmanager.secrets["db"] = "earlier"
    return account.run("etcd-resize user add orders --prefix /orders/ --secret db").error


def test_refused_secret_takes_a_password_after_the_printed_command(
    account: FakeAccount, manager: SecretsManagerService
) -> None:
    refusal = add_user_with_used_secret(account)
    assert "cuts off every application that reads it" in refusal
    assert manager.secrets == {"db": "earlier"}

    account.run(refusal.splitlines()[-1])

    assert account.run("etcd-resize user add orders --prefix /orders/ --secret db").exit_status == 0
    assert manager.secrets["db"] not in {"earlier", "{}"}


@pytest.mark.usefixtures("manager")
def test_secret_that_may_have_the_password_of_a_restored_user_is_not_to_be_emptied(
    account: FakeAccount,
) -> None:
    refusal = add_user_with_used_secret(account, "orders")

    assert "the user orders exists, and keeps its password" in refusal
    assert "put-secret-value" not in refusal


class UserFunction:
    """A maintenance function that knows only the names of the users."""

    def __init__(self, account: FakeAccount) -> None:
        self.names = set[str]()
        self.changes: list[dict[str, Any]] = []
        self.refusal = ""
        account.lambda_.functions["etcd-etcd-upkeep"] = self._invoke

    def _invoke(self, event: dict[str, Any]) -> dict[str, Any]:
        if event["action"] == "list-users":
            users = dict.fromkeys(self.names, "/a/")
            return {"Authentication": "disabled", "Users": users, "Unowned": []}
        if self.refusal:
            return {"Refused": self.refusal}

        self.changes.append(event)
        self.names.add(event["user"])
        return {"Authentication": "disabled", "Others": ""}


@pytest.mark.usefixtures("manager")
@pytest.mark.parametrize(
    ("options", "prefixes", "note"),
    [
        ("--prefix /a/ --prefix /b/", {"prefixes": ["/a/", "/b/"]}, "can read and write /a/, /b/."),
        ("--read-prefix /a/ --read-prefix /b/", {"read_prefixes": ["/a/", "/b/"]}, "can only read /a/, /b/."),
        ("--prefix /a/ --prefix /a/", {"prefixes": ["/a/"]}, "can read and write /a/."),
        (
            "--read-prefix /a/ --prefix /a/b/",
            {"prefixes": ["/a/b/"], "read_prefixes": ["/a/"]},
            "can read and write /a/b/, and only read /a/.",
        ),
    ],
)
def test_user_gets_all_prefixes(
    account: FakeAccount, options: str, prefixes: dict[str, object], note: str
) -> None:
    function = UserFunction(account)

    terminal = account.run(f"etcd-resize user add orders {options}")

    assert {key: value for key, value in function.changes[0].items() if "prefix" in key} == prefixes
    assert note in terminal.stderr


@pytest.mark.parametrize("store", ["--secret db", "--secret db --certificate"])
@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ("--prefix /a/ --read-prefix /a/b/", "cannot be read-only"),
        ("--prefix ''", "the prefix is empty"),
    ],
)
def test_prefixes_that_cannot_be_granted_are_refused_before_anything_is_created(
    account: FakeAccount, manager: SecretsManagerService, options: str, reason: str, store: str
) -> None:
    function = UserFunction(account)

    terminal = account.run(f"etcd-resize user add orders {options} {store}")

    assert terminal.exit_status != 0
    assert reason in " ".join(terminal.stderr.split())
    assert (function.changes, manager.secrets) == ([], {})


ADD_COMMAND = "etcd-resize user add orders --prefix /orders/ --secret db"


def test_secret_of_a_removed_user_gets_its_new_password(
    account: FakeAccount, manager: SecretsManagerService
) -> None:
    function = UserFunction(account)
    account.run(ADD_COMMAND).check_exit_status()
    function.names.clear()

    account.run(ADD_COMMAND).check_exit_status()

    first, second = (change["password"] for change in function.changes)
    assert manager.secrets["db"] == second != first


@pytest.mark.parametrize("case", ["user exists", "other user", "other stack", "refused"])
def test_secret_keeps_a_password_that_may_be_needed(
    account: FakeAccount, manager: SecretsManagerService, case: str
) -> None:
    stack_id = "another" if case == "other stack" else account.cloudformation.find_stack("etcd").id
    password = generate_password(stack_id, "billing" if case == "other user" else "orders")
    manager.secrets["db"] = password
    function = UserFunction(account)
    function.names = {"orders"} if case == "user exists" else set()
    function.refusal = "the prefix is taken" if case == "refused" else ""

    assert account.run(ADD_COMMAND).exit_status == 1
    assert (function.changes, manager.secrets) == ([], {"db": password})


def test_removed_user_can_get_a_certificate_in_its_secret_and_keeps_it_afterwards() -> None:
    account = SimulatedCluster(create_stack(1, Tls="on")).account
    function = UserFunction(account)
    contents = []

    for options in ("", "--certificate", ""):
        function.names.clear()
        terminal = account.run(f"{ADD_COMMAND} {options}")
        terminal.check_exit_status()
        contents.append(account.secretsmanager.secrets["db"])

        # Without jq, the printed command would also show the private key.
        has_key = "client-key.pem" in contents[-1]
        assert ("| jq -r .password" in terminal.stderr) == has_key

    with_certificate, last = map(json.loads, contents[1:])
    assert with_certificate["password"] == function.changes[1]["password"]
    assert last == with_certificate | {"password": function.changes[2]["password"]}


@pytest.mark.usefixtures("manager")
@pytest.mark.parametrize("action", ["enable-auth --yes", "list", "remove former-admin"])
@pytest.mark.parametrize(
    "root_users", [[], ["root", "etcd-resize", "resizer", "k8s"], ["root", "k8s", "admin"]]
)
def test_missing_administrator_causes_a_warning_but_no_failure(
    account: FakeAccount,
    action: str,
    root_users: list[str],
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    users = {"orders": "/orders/", **dict.fromkeys(root_users, "everything (role root)")}
    listing = {"Authentication": "enabled", "Users": users, "Unowned": []}
    certificates = [SimpleNamespace(name=name, kubernetes=name == "k8s") for name in ("k8s", "admin")]
    account.lambda_.functions["etcd-etcd-upkeep"] = lambda event: {} if event.get("user") else listing
    monkeypatch.setattr(Application, "list_certificates", lambda _: certificates)
    account.cloudformation.find_stack("etcd").parameters["EtcdUser"] = "resizer"
    assert main(["user", *action.split()]) == 0
    assert ("\n  etcd-resize user add NAME --root\n" in capsys.readouterr().err) == (
        "admin" not in root_users
    )


LISTING = {
    "Authentication": "disabled",
    "Users": {"admin": ROOT_ACCESS, "orders": "/orders/"},
    "Unowned": ["/old/"],
    "LockedOut": [],
}


@pytest.mark.usefixtures("manager")
@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"Unowned": ["/new/", "/old/"]}, "no user that can write the keys under /new/"),
        ({"LockedOut": ["Kubernetes has no user"]}, "Kubernetes has no user"),
        ({"Users": {"orders": "/orders/"}}, "that admin has the role root"),
    ],
)
def test_authentication_is_not_enabled_if_it_would_lock_out_more_than_was_shown(
    account: FakeAccount, change: dict[str, object], message: str
) -> None:
    listing = dict(LISTING)
    requests = add_maintenance_function(account, listing)

    refusal = read_late_refusal(account, "etcd-resize user enable-auth", lambda: listing.update(change))

    assert message in refusal
    assert "enable-auth" not in [request["action"] for request in requests]


@pytest.mark.usefixtures("manager")
def test_whatever_authentication_would_lock_out_is_shown_before_the_question(account: FakeAccount) -> None:
    requests = add_maintenance_function(account, LISTING | {"LockedOut": ["billing has no user"]})

    terminal = account.run("etcd-resize user enable-auth", Terminal(lambda _: "no"))

    assert "billing has no user" in terminal.stdout
    assert "/old/" in terminal.stdout
    assert "enable-auth" not in [request["action"] for request in requests]


@pytest.mark.usefixtures("manager")
def test_user_that_is_added_during_the_question_outdates_nothing(account: FakeAccount) -> None:
    listing = dict(LISTING)
    requests = add_maintenance_function(account, listing)
    change = {"Users": {"admin": ROOT_ACCESS, "orders": "/orders/", "old": "/old/"}, "Unowned": []}

    confirm_late(account, "etcd-resize user enable-auth", lambda: listing.update(change))

    assert requests[-1]["action"] == "enable-auth"


@pytest.mark.usefixtures("manager")
def test_authentication_of_another_stack_of_the_same_name_is_not_disabled(account: FakeAccount) -> None:
    requests = add_maintenance_function(account, LISTING)

    def create_stack_again() -> None:
        account.cloudformation.find_stack("etcd").delete()
        account.cloudformation.add_stack(outputs={**STACK.outputs})

    refusal = read_late_refusal(account, "etcd-resize user disable-auth", create_stack_again)

    assert "another stack has its name" in refusal
    assert not requests


# Test what ``etcd-resize user remove`` says about the access that remains.

DISCONNECT = "etcd-resize client revoke orders --disconnect"
ENABLE_AUTH = "etcd-resize user enable-auth"
RESTART = "etcd-resize restart etcd-1 etcd-2 etcd-3"


def find_advised_commands(output: str) -> list[str]:
    return re.findall(r"^  (etcd-resize .*)", output, re.MULTILINE)


@pytest.mark.parametrize(
    ("authentication", "access"),
    [
        ("enabled", "its open watches still receive changes"),
        ("disabled", "Authentication is disabled, so its application can still read and write all keys"),
        ("unknown", "If authentication is disabled, its application can still read and write all keys"),
    ],
)
@pytest.mark.parametrize("certificate", ["own", "revoked", "shared", "no TLS"])
def test_removal_prints_the_commands_that_lock_the_application_out(
    authentication: str, access: str, certificate: str
) -> None:
    world = create_stack(3, Tls="off" if certificate == "no TLS" else "on")
    for action in {"own": ["add"], "revoked": ["add", "revoke"]}.get(certificate, []):
        invoke_action(world, action, "orders")

    account = SimulatedCluster(world).account
    listing = LISTING | {"Authentication": authentication}
    list_response = Refused("no quorum", remedy="") if authentication == "unknown" else listing
    responses = [list_response, {"Removed": "orders"}, list_response]
    account.lambda_.functions["etcd-etcd-upkeep"] = Mock(side_effect=responses)

    terminal = account.run("etcd-resize user remove orders --no-disconnect")
    assert (terminal.exit_status, access in terminal.stdout) == (0, True), terminal.output

    commands = find_advised_commands(terminal.stdout)
    if certificate == "own":
        assert commands == [DISCONNECT]
    else:
        assert commands == ([RESTART] if authentication == "enabled" else [ENABLE_AUTH, RESTART])

    add_maintenance_function(account, LISTING | {"Authentication": "enabled"})
    for command in commands:
        account.run(command).check_exit_status()


def test_enabling_authentication_says_that_open_watches_continue(account: FakeAccount) -> None:
    parameters = {"ClusterSize": "3", "Tls": "off", "ExistingEndpoints": "http://10.9.0.1:2379"}
    account.cloudformation.add_stack(parameters=parameters, outputs={**STACK.outputs})
    add_maintenance_function(account, LISTING | {"Authentication": "enabled"})

    terminal = account.run("etcd-resize user enable-auth --yes")

    assert find_advised_commands(terminal.stderr) == [RESTART]
    assert "the members that this stack has not launched" in terminal.stderr
