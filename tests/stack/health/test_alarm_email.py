"""Follow the manual from a stopped member to the email of its alarm, and to its automatic restart."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.emails import open_newest_link, read_emails

pytestmark = [pytest.mark.long, pytest.mark.stack]

NewWorld = Callable[[Playground, str], World]
ADDRESS, MISTYPED_ADDRESS = "on-call@example.com", "on-cal@example.com"
POLL_SECONDS = 10
RESTART_SECONDS = 360
"""The manual promises that a stopped member is healthy again within this time."""


def list_subscribers(playground: Playground, world: World) -> set[str]:
    subscriptions = playground.client("sns").list_subscriptions()["Subscriptions"]
    return {entry["Endpoint"] for entry in subscriptions if f":{world.stack}-" in entry["TopicArn"]}


def list_notified_topics(playground: Playground, world: World) -> set[tuple[str, ...]]:
    alarms = playground.client("cloudwatch").describe_alarms(AlarmNamePrefix=f"{world.stack}-")[
        "MetricAlarms"
    ]
    return {tuple(alarm.get(key, ())) for alarm in alarms for key in ("AlarmActions", "OKActions")}


def test_stopped_member_causes_an_email_and_is_restarted_unless_that_is_paused(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    ((set_email,),) = read_command_blocks("docs/guides/monitoring.md")["Get the alarms"]
    (turn_on,) = read_command_blocks("docs/guides/replacing.md")["Restart dead members automatically"]
    manual_repair = read_command_blocks("docs/incidents/manual-repair.md")
    (pause,), (stop, start) = manual_repair["Pause the automatic restarts"], manual_repair["Stop an instance"]
    world = new_world(playground, "pages")
    world.resize(3)
    desk, machine = DocShell(world, tmp_path), world.get_machine(2)
    stop_values = {"i-0123456789abcdef0": machine.instance, "sleep 30": "sleep 2"}
    assert "Nobody gets the alarms" in desk.run_commands(["etcd-resize status"])

    desk.run_commands([set_email], {ADDRESS: "pages@example.com"})
    open_newest_link(playground, "pages@example.com")
    assert len(desk.run_commands(["etcd-resize status"]).split("\n\n")) == 2, (
        "only the headline and the table"
    )

    def list_states(alarm: str) -> list[str]:
        """Return the state that each email about an alarm has announced."""
        subjects = (email["subject"] for email in read_emails(playground, "pages@example.com"))
        return [subject.partition(":")[0] for subject in subjects if alarm in subject]

    def wait_for_alarm_email(alarm: str) -> None:
        wait_until(lambda: "ALARM" in list_states(alarm), f"the email of {alarm}", timeout=480)

    list_values, turn_off = pause
    assert "RestartMembers" not in desk.run_commands([list_values])
    desk.run_commands([turn_off])
    assert "RestartMembers=off" in desk.run_commands([list_values])
    desk.run_commands(stop, stop_values)
    with world.inject_fault("alarms"):
        wait_for_alarm_email("UnhealthyMembersAlarm")
    assert not world.has_healthy_voters(3)

    desk.run_commands(turn_on)  # An update of this parameter must not need a healthy cluster.
    desk.run_commands(start, {"etcd-2": machine.name})
    world.wait_for_healthy_voters(3)

    desk.run_commands(stop, stop_values)
    wait_until(lambda: not world.has_healthy_voters(3), "the member is down")
    wait_until(
        lambda: world.has_healthy_voters(3), "its restart", timeout=RESTART_SECONDS, interval=POLL_SECONDS
    )
    assert world.get_machine(2).instance == machine.instance

    with world.inject_fault("alarms"):
        wait_for_alarm_email("AutomaticRestartAlarm")
    assert list_states("AutomaticRestartAlarm") == ["ALARM"]
    status = " ".join(desk.run_commands(["etcd-resize status"]).split())
    assert re.search(rf"{machine.name} was restarted automatically .* logs {machine.name} --hours", status)


def test_address_is_validated_confirmed_changed_and_removed_under_the_service_role(
    playground: Playground, new_world: NewWorld, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    (renew,) = read_command_blocks("docs/guides/monitoring.md")["Get a new request"]
    world = new_world(playground, "mails")
    assert not world.deploy(1, AlarmEmail="on-call@example").ok
    assert not world.exists

    world.resize(1)
    desk, machines = DocShell(world, tmp_path), world.fingerprint_machines()
    desk.run_commands(["etcd-resize role --whole-account"])
    request.addfinalizer(lambda: DocShell(world, tmp_path).run_commands(["etcd-resize role --delete"]))
    request.addfinalizer(world.delete)
    desk.use_policy("deploy").run_commands([f"etcd-resize deploy AlarmEmail={MISTYPED_ADDRESS}"])
    assert (playground.describe_stack(world.stack) or {})["RoleARN"].endswith("/etcd-resize")
    desk.run_commands([f"etcd-resize deploy AlarmEmail={ADDRESS}"])
    assert list_subscribers(playground, world) == {MISTYPED_ADDRESS, ADDRESS}, "a request cannot be withdrawn"
    desk.run_commands(renew)
    assert list_subscribers(playground, world) == {ADDRESS}

    email_count = len(read_emails(playground, ADDRESS))
    (advice,) = re.findall(r"no confirmed subscription.*Run: (.+)", desk.run_commands(["etcd-resize status"]))
    desk.run_commands([advice.replace(f"--stack {world.stack} ", "")])
    assert len(read_emails(playground, ADDRESS)) == email_count + 1
    open_newest_link(playground, ADDRESS)
    assert "mails is fine" in desk.run_commands(["etcd-resize status"])

    own_topic = playground.client("sns").create_topic(Name="pager")["TopicArn"]
    desk.run_commands(
        [f"etcd-resize deploy AlarmEmail=other@example.com AlarmTopicArn={own_topic} --tag team=a"]
    )
    email_topic = playground.get_outputs(world.stack)["AlarmEmailTopicArn"]
    assert list_subscribers(playground, world) == {"other@example.com"}
    assert list_notified_topics(playground, world) == {(email_topic, own_topic), (own_topic,)}

    playground.client("sns").delete_topic(TopicArn=email_topic)
    (advice,) = re.findall(r"topic does not exist.*Run: (.+)", desk.run_commands(["etcd-resize status"]))
    desk.run_commands([advice.replace(f"--stack {world.stack} ", "")])
    assert list_subscribers(playground, world) == {"other@example.com"}

    desk.run_commands(["etcd-resize deploy AlarmEmail="])
    assert (list_subscribers(playground, world), list_notified_topics(playground, world)) == (
        set(),
        {(own_topic,)},
    )
    desk.run_commands(["etcd-resize deploy AlarmTopicArn="])
    assert list_notified_topics(playground, world) == {()}
    assert world.fingerprint_machines() == machines
