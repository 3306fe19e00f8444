"""Test that ``status`` names the goal of an update, marks who joins and who leaves, and shows the instance types."""

from __future__ import annotations

import re
from collections.abc import Collection
from datetime import UTC, datetime

import pytest

from tests.support.account.clusters import REPORT
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED
from tests.support.account.services.ec2 import InstanceRecord

ROLLBACK = "UPDATE_ROLLBACK_IN_PROGRESS"


def start_update(
    before: int, after: int, *, voters: Collection[str], new: Collection[int] = ()
) -> FakeAccount:
    """Return an account whose update has launched the members ``new``. Instances have IDs like ``i-old1``."""
    account = FakeAccount()
    stack = account.cloudformation.add_stack(
        parameters={"ClusterSize": str(after)}, outputs={"Provider": "etcd"}
    )
    account.clock.sleep(3600)
    stack.set_status("UPDATE_IN_PROGRESS")
    account.clock.sleep(60)

    members = []
    for subnet, (generation, numbers) in enumerate((("old", range(1, before + 1)), ("new", new))):
        for number in numbers:
            instance = account.ec2.instances[f"i-{generation}{number}"] = InstanceRecord(
                name=f"etcd-{number}",
                address=f"10.0.{subnet}.{number}",
                stack_id=stack.id.replace("/etcd/", f"/etcd-Member{number}-ABCDEF/"),
                started_at=account.clock.now,  # A restart does not make an old instance a new one.
                tags={"etcd-resize:provider": "etcd"},
            )
            if generation == "new":
                volumes = [{"Ebs": {"AttachTime": datetime.fromtimestamp(account.clock.now, UTC)}}]
                instance.details = {"BlockDeviceMappings": volumes, "InstanceType": "m7g.large"}
            if f"{generation}{number}" in voters:
                identity = {"id": f"{subnet}{number}", "name": instance.name, "leader": not members}
                members.append(
                    REPORT["members"][0] | identity | {"endpoint": f"https://{instance.address}:2379"}
                )

    managed = [
        {"name": f"etcd-{number}", "address": f"10.0.0.{number}", "instance": f"i-old{number}"}
        for number in range(1, before + 1)
    ]
    report = REPORT | {"wanted": after, "members": members, "managed": managed}
    account.lambda_.functions["etcd-etcd-health"] = lambda _: report
    account.clock.sleep(60)
    return account


def read_goal(account: FakeAccount) -> tuple[list[str], dict[str, str]]:
    output = account.run("etcd-resize status").stdout
    marks = re.findall(r" i-(\w+) (joins|leaves)$", output, re.MULTILINE)
    return re.findall(r"^Goal: (.*)\.$", output, re.MULTILINE), dict(marks)


def test_shrink_names_its_goal_and_keeps_the_verdict() -> None:
    account = start_update(5, 3, voters=[f"old{number}" for number in range(1, 6)])
    assert read_goal(account) == (["from 5 to 3 members"], {"old4": "leaves", "old5": "leaves"})

    terminal = account.run("etcd-resize status")
    assert terminal.stdout.startswith("etcd is fine: 5 of 5")
    assert "\nInstance type: t4g.small\n" in terminal.stdout
    assert terminal.exit_status == 0
    assert "Goal: from 5 to 3 members." in account.run("etcd-resize status --wait 5").stderr


def test_goal_of_a_shrink_stays_when_a_member_has_left() -> None:
    account = start_update(3, 1, voters=["old1", "old2"])
    assert read_goal(account) == (["from 3 to 1 member"], {"old2": "leaves"})


def test_growth_marks_only_the_members_that_have_no_vote_yet() -> None:
    account = start_update(1, 3, voters=["old1", "new2"], new=[2, 3])
    assert read_goal(account) == (["from 1 to 3 members"], {"new3": "joins"})


def test_replacement_is_recognized_by_its_instances() -> None:
    account = start_update(2, 2, voters=["old1", "old2"], new=[2])
    assert read_goal(account) == (["2 members, replacing etcd-2"], {"old2": "leaves", "new2": "joins"})
    assert (
        "\nInstance type: t4g.small (etcd-1, etcd-2 at 10.0.0.2)\nInstance type: m7g.large (etcd-2 at 10.0.1.2)\n"
    ) in account.run("etcd-resize status").stdout


def test_update_that_changes_no_member_has_no_goal() -> None:
    assert read_goal(start_update(1, 1, voters=["old1"])) == ([], {})


@pytest.mark.parametrize("is_description_reset", [False, True])
@pytest.mark.parametrize(
    ("before", "after", "voters", "new", "goal", "marks"),
    [
        (1, 3, ["old1", "new2"], [2, 3], "back to 1 member", {"new2": "leaves"}),
        (3, 1, ["old1", "old2"], [], "back to 3 members", {"old3": "joins"}),
        (
            *(1, 1, ["new1"], [1]),
            "back to 1 member, undoing the replacement of etcd-1",
            {"old1": "joins", "new1": "leaves"},
        ),
    ],
)
def test_rollback_has_the_opposite_goal_whichever_parameters_the_stack_shows(
    *,
    before: int,
    after: int,
    voters: list[str],
    new: list[int],
    goal: str,
    marks: dict[str, str],
    is_description_reset: bool,
) -> None:
    account = start_update(before, after, voters=voters, new=new)
    stack = account.cloudformation.find_stack("etcd")
    stack.set_status(ROLLBACK)
    if is_description_reset:
        stack.parameters["ClusterSize"] = str(before)
        stack.details["LastUpdatedTime"] = stack.events[-1]["Timestamp"]

    assert read_goal(account) == ([goal], marks)


def test_rollback_has_no_goal_if_its_events_cannot_be_read() -> None:
    def deny_events(operation: str, _: object) -> None:
        if operation == "describe_stack_events":
            raise ACCESS_DENIED

    account = start_update(1, 2, voters=["old1", "new2"], new=[2])
    account.cloudformation.find_stack("etcd").set_status(ROLLBACK)
    account.before_call = deny_events

    assert read_goal(account) == ([], {})
    assert ROLLBACK in account.run("etcd-resize status").stdout
