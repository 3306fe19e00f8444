"""Test ``etcd-resize user change``, and the restarts after each command that takes a user's access away."""

from __future__ import annotations

import re
from typing import Any
from unittest.mock import Mock

import pytest

from etcd_resize_cli.confirmation import countdown
from tests.support.account.late_answers import read_late_refusal, run_during_countdown
from tests.support.account.services import build_error
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.account.terminal import Terminal
from tests.support.fakes.recovery.recovery_steps import create_stack
from tests.support.fakes.stacks.certificates import invoke_action

NARROWING = "etcd-resize user change orders --prefix /a/"
REMOVAL = "etcd-resize user remove orders"
ENABLING = "etcd-resize user enable-auth"
COMMANDS = [NARROWING, REMOVAL, ENABLING]


class ClusterWithUser(SimulatedCluster):
    """A cluster with the real provider function, whose maintenance function reports the user ``orders``."""

    def __init__(self, size: int = 3, authentication: str = "enabled", tls: str = "on") -> None:
        super().__init__(create_stack(size, Tls=tls))
        self.changes: list[dict[str, Any]] = []
        self.loses_responses = False
        self.response: dict[str, Any] = {
            "Authentication": authentication,
            "AcceptsUserChanges": True,
            "Users": {"orders": "/a/, /b/, /c/ (read-only)"},
            "Unowned": [],
            "Others": "",
            "OldPrefixes": ["/a/", "/b/"],
            "OldReadPrefixes": ["/c/"],
        }
        self.account.lambda_.functions["etcd-etcd-upkeep"] = self._respond

    def _respond(self, event: dict[str, Any]) -> dict[str, Any]:
        if event["action"] != "list-users" and not event.get("dry_run"):
            self.changes.append(event)
            if self.loses_responses:
                raise build_error("ServiceException", status=500)
        if event["action"] == "enable-auth":
            self.response["Authentication"] = "enabled"
        return {"Removed": "orders"} if event["action"] == "remove-user" else self.response

    def count_restarts(self) -> int:
        return sum(change.startswith("restart ") for change in self.world.etcd.history)


def create_cluster_for(command: str, size: int = 3, tls: str = "on") -> ClusterWithUser:
    return ClusterWithUser(size, "disabled" if command == ENABLING else "enabled", tls)


@pytest.mark.parametrize("command", COMMANDS)
def test_loss_of_access_restarts_each_member_after_a_warning(command: str) -> None:
    cluster = create_cluster_for(command)

    terminal = cluster.account.run(command, Terminal(lambda _: "etcd"))

    assert (terminal.exit_status, cluster.count_restarts()) == (0, 3), terminal.output
    assert "If Patroni uses" in terminal.output.partition("The members restart")[0]
    assert "etcd-resize restart" not in terminal.output


def test_advised_revocation_after_a_removal_restarts_no_member_again() -> None:
    cluster = ClusterWithUser()
    invoke_action(cluster.world, "add", "orders")

    (command,) = re.findall(r"^  (etcd-resize .*)", cluster.account.run(REMOVAL).stdout, re.MULTILINE)
    cluster.account.run(command).check_exit_status()

    assert "client revoke orders" in command
    assert cluster.count_restarts() == 3


def test_removal_names_what_older_functions_may_have_skipped() -> None:
    cluster = ClusterWithUser()
    cluster.account.lambda_.functions["etcd-etcd-resize"] = Mock(return_value={"Restarted": ["etcd-1"]})

    terminal = cluster.account.run(REMOVAL)

    assert terminal.exit_status == 0, terminal.output
    assert "etcd-resize restart etcd-1 etcd-2 etcd-3" in terminal.stderr


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize(
    ("size", "tls", "option"), [(2, "on", ""), (3, "off", ""), (3, "on", "--no-disconnect")]
)
def test_command_without_restarts_advises_them(command: str, size: int, tls: str, option: str) -> None:
    cluster = create_cluster_for(command, size, tls)

    terminal = cluster.account.run(f"{command} --yes {option}")

    assert (terminal.exit_status, cluster.count_restarts()) == (0, 0), terminal.output
    assert "  etcd-resize restart etcd-1 etcd-2" in terminal.output


@pytest.mark.parametrize(
    ("command", "authentication"),
    [
        (NARROWING, "disabled"),
        (REMOVAL, "disabled"),
        (ENABLING, "enabled"),
        (f"{NARROWING} --prefix /", "enabled"),
    ],
)
def test_nothing_restarts_unless_access_has_ended(command: str, authentication: str) -> None:
    cluster = ClusterWithUser(authentication=authentication)

    terminal = cluster.account.run(f"{command} --yes")

    assert (terminal.exit_status, cluster.count_restarts()) == (0, 0), terminal.output


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("function", ["resize", "health"])
def test_change_holds_if_the_restarts_fail(command: str, function: str) -> None:
    cluster = create_cluster_for(command)
    cluster.account.lambda_.functions[f"etcd-etcd-{function}"] = Mock(return_value={"Refused": "no"})

    terminal = cluster.account.run(f"{command} --yes")

    assert (terminal.exit_status, len(cluster.changes)) == (1, 1), terminal.output
    assert "etcd-resize restart etcd-1 etcd-2 etcd-3" in terminal.error


@pytest.mark.parametrize("command", COMMANDS)
def test_restarts_are_advised_if_the_response_to_the_change_is_lost(command: str) -> None:
    cluster = create_cluster_for(command)
    cluster.loses_responses = True

    terminal = cluster.account.run(f"{command} --yes")

    assert (terminal.exit_status, cluster.count_restarts()) == (1, 0), terminal.output
    assert "etcd-resize restart etcd-1 etcd-2 etcd-3" in terminal.error


@pytest.mark.parametrize(("options", "exit_status", "changes"), [("", 1, 0), ("--yes", 0, 1)])
def test_removal_can_be_cancelled_unless_it_is_confirmed(
    options: str, exit_status: int, changes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = ClusterWithUser()
    monkeypatch.setattr(countdown, "_can_read_terminal", lambda: True)
    monkeypatch.setattr(countdown, "_wait_for_cancellation", Mock(return_value=True))

    terminal = cluster.account.run(f"{REMOVAL} {options}")

    assert terminal.exit_status == exit_status, terminal.output
    assert (len(cluster.changes), cluster.count_restarts()) == (changes, 3 * changes)


def test_removal_stops_if_the_stack_is_updated_during_the_countdown(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = ClusterWithUser()
    run_during_countdown(
        monkeypatch, lambda: cluster.account.run("etcd-resize resize 5 --yes").check_exit_status()
    )

    assert "no longer holds" in cluster.account.run(REMOVAL).error
    assert (cluster.changes, cluster.count_restarts()) == ([], 0)


def test_restarts_are_only_advised_if_the_cluster_shrinks_during_the_question() -> None:
    cluster = ClusterWithUser()

    def remove_voter_and_confirm(_question: str) -> str:
        etcd = cluster.world.etcd
        etcd.members = etcd.members[:2]
        return "etcd"

    terminal = cluster.account.run(NARROWING, Terminal(remove_voter_and_confirm))

    assert (terminal.exit_status, cluster.count_restarts()) == (0, 0), terminal.output
    assert "Its open watches still receive changes" in terminal.stdout


def test_nothing_restarts_if_a_colleague_enables_authentication_during_the_question() -> None:
    cluster = create_cluster_for(ENABLING)

    def enable_and_confirm(_question: str) -> str:
        cluster.response = cluster.response | {"Authentication": "enabled"}
        return "etcd"

    terminal = cluster.account.run(ENABLING, Terminal(enable_and_confirm))

    assert cluster.count_restarts() == 0, terminal.output


def test_change_names_the_users_that_share_the_added_keys() -> None:
    cluster = ClusterWithUser()
    cluster.response["Others"] = "billing"

    assert "billing" in cluster.account.run(f"{NARROWING} --prefix /d/ --yes").stderr


def test_printed_command_keeps_all_permissions() -> None:
    cluster = ClusterWithUser()

    terminal = cluster.account.run(f"{NARROWING} --read-prefix /b/ --prefix /d/", Terminal(lambda _: "no"))
    assert "  write /b/\n  read /c/\n" in terminal.stdout
    assert not cluster.changes

    (command,) = re.findall(r"^  (etcd-resize .*)", terminal.stdout, re.MULTILINE)
    cluster.account.run(command, Terminal(pytest.fail)).check_exit_status()

    (change,) = cluster.changes
    assert (change["prefixes"], change["read_prefixes"]) == (["/a/", "/d/", "/b/"], ["/c/"])
    assert cluster.count_restarts() == 0


@pytest.mark.parametrize(("field", "access"), [("OldPrefixes", "write"), ("OldReadPrefixes", "read")])
def test_prefix_that_is_granted_during_the_question_is_not_taken_away(field: str, access: str) -> None:
    cluster = ClusterWithUser()

    refusal = read_late_refusal(cluster.account, NARROWING, lambda: cluster.response[field].append("/new/"))

    assert f"{access} access to /new/" in refusal
    assert not cluster.changes


def test_older_functions_do_not_get_the_request() -> None:
    cluster = ClusterWithUser()
    del cluster.response["AcceptsUserChanges"]

    assert "update the stack" in cluster.account.run(f"{NARROWING} --yes").error
    assert not cluster.changes
