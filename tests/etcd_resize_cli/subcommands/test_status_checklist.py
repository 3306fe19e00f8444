"""Test ``etcd-resize status --checklist`` through the whole command."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest

from tests.support.account.clusters import add_cluster, create_account
from tests.support.account.fake_account import FakeAccount
from tests.support.account.round_trips import list_round_trips
from tests.support.account.services import build_error
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.fakes.stacks.stack import FakeStack


def create_cluster(size: int = 3) -> SimulatedCluster:
    world = FakeStack()
    world.create_cluster(size)
    return SimulatedCluster(world)


def set_database_size(account: FakeAccount, size: int) -> None:
    report = account.lambda_.functions["etcd-etcd-health"]({})
    members = [member | {"db_size": size} for member in report["members"]]
    account.lambda_.functions["etcd-etcd-health"] = lambda _: report | {"members": members}


def read_items(account: FakeAccount, options: str = "") -> dict[str, dict[str, Any]]:
    document = json.loads(account.run(f"etcd-resize status --checklist --json {options}").stdout)
    return {item["name"]: item for item in document["items"]}


def test_open_items_have_commands_with_the_users_options() -> None:
    account = create_account("orders")
    options = "--stack orders --region eu-west-1"
    terminal = account.run(f"etcd-resize status --checklist {options}")
    lines = [line.strip() for line in terminal.stdout.splitlines()]

    assert terminal.exit_status == 1
    assert f"etcd-resize {options} resize 3" in lines
    assert read_items(account, options)["protection"]["command"].endswith(
        "--stack-name orders --region eu-west-1"
    )
    assert {item["command"] for item in read_items(account, options).values()} <= set(lines)


def test_json_makes_no_test_write() -> None:
    account = create_account("etcd")
    account.run("etcd-resize status")
    account.run("etcd-resize status --checklist --json")

    plain, checklist = account.list_requests("invoke")
    assert checklist == plain


def test_checklist_takes_no_more_round_trips_than_status() -> None:
    account = create_cluster().account
    plain = list_round_trips(account, lambda: account.run("etcd-resize status"))
    checklist = list_round_trips(account, lambda: account.run("etcd-resize status --checklist"))

    assert len(checklist) <= len(plain)


def test_command_for_a_disabled_schedule_enables_it() -> None:
    account = create_cluster().account
    account.events.rules["etcd-etcd-check"] = "DISABLED"
    account.responses["enable_rule"] = {}

    command = read_items(account)["snapshot-check"]["command"]
    assert len(account.list_requests("list_rules")) == 1

    account.run(command).check_exit_status()
    assert account.list_requests("enable_rule") == [{"Name": "etcd-etcd-check"}]


def test_protection_of_a_nested_stack_is_that_of_its_root(account: FakeAccount) -> None:
    root = account.cloudformation.add_stack("Platform")
    add_cluster(account).details["RootId"] = root.id
    items = read_items(account)
    assert items["protection"]["command"].endswith("--stack-name Platform")
    assert items["size"]["remedy"] == "In the template of Platform, set ClusterSize=3."

    root.is_protected = True
    assert read_items(account)["protection"]["state"] == "done"


def test_alarms_are_done_only_if_their_actions_are_known_to_be_enabled(account: FakeAccount) -> None:
    topic = "arn:aws:sns:eu-west-1:123456789012:pager"
    alarm = "etcd-Watch-ABC-QuotaAlarm-DEF"
    add_cluster(account).parameters["AlarmTopicArn"] = topic
    account.sns.topics[topic] = {"SubscriptionsConfirmed": "1"}
    account.cloudwatch.alarms[alarm] = "OK"
    assert read_items(account)["alarms"]["state"] == "unknown"  # No schedule of the health check is listed.

    account.events.rules["etcd-etcd-health"] = "ENABLED"
    assert read_items(account)["alarms"]["state"] == "done"

    account.cloudwatch.muted_alarms.add(alarm)
    assert read_items(account)["alarms"]["state"] == "open"

    account.responses["describe_alarms"] = build_error("AccessDenied", "denied", 403)
    assert read_items(account)["alarms"]["state"] == "unknown"


def test_cost_is_estimated_for_the_real_database(account: FakeAccount) -> None:
    add_cluster(account)

    def estimate_cost(size: int) -> dict[str, Any]:
        set_database_size(account, size)
        return json.loads(account.run("etcd-resize status --checklist --json").stdout)["cost"]

    small, large = estimate_cost(60 * 1024), estimate_cost(1024**3)
    assert "for a database of 60 KiB" in small["text"]
    assert large["monthly_dollars"] - small["monthly_dollars"] == pytest.approx(22, abs=1)
    assert estimate_cost(0)["monthly_dollars"] is None


@pytest.mark.parametrize("option", ["--wait", "--parameters", "--by-prefix"])
def test_other_views_are_refused(option: str) -> None:
    terminal = create_account("etcd").run(f"etcd-resize status --checklist {option}")
    assert (terminal.exit_status, terminal.stdout) == (1, "")
    assert "--checklist cannot be combined" in terminal.stderr


def test_stack_without_a_cluster_is_refused(account: FakeAccount) -> None:
    add_cluster(account).status = "ROLLBACK_COMPLETE"
    assert "has no cluster to check" in account.run("etcd-resize status --checklist").stderr


def test_preview_of_a_resize_prices_the_same_database_as_the_checklist() -> None:
    account = create_cluster().account
    set_database_size(account, 60 * 1024)
    account.responses["describe_change_set"] = {
        "Status": "CREATE_COMPLETE",
        "Changes": [{"ResourceChange": {"LogicalResourceId": "Member4", "Action": "Add"}}],
    }
    checklist = account.run("etcd-resize status --checklist").stdout
    preview = account.run("etcd-resize resize 4 --dry-run").stdout

    ((price, database),) = re.findall(r"(\$\d+), for a database of (\d+ [KM]iB)", checklist)
    assert re.search(rf"{re.escape(price)} → \$\d+, for a database of {database}", preview)
