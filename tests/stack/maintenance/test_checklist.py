"""Follow the commands that ``status --checklist`` prints, from the README's cluster until no item is open."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.git_origin import OriginRepository
from tests.support.fakes.stacks.same_name_stack import SameNameWorld
from tests.support.stacks.emails import open_newest_link

pytestmark = [pytest.mark.long, pytest.mark.stack]

COPIES_PAGE = "docs/guides/snapshots.md"


@pytest.fixture
def world(empty_account: Playground) -> Iterator[World]:
    """Prepare the stack that the README creates."""
    created = SameNameWorld(empty_account, "etcd")
    yield created
    created.tear_down()


def read_open_items(desk: DocShell) -> dict[str, dict[str, Any]]:
    document = json.loads(desk.run_verbatim(["etcd-resize status --checklist --json || test $? = 1"]))
    return {item["name"]: item for item in document["items"] if item["state"] in {"open", "unknown"}}


def test_printed_commands_close_all_items_of_the_readmes_cluster(world: World, tmp_path: Path) -> None:
    (*install_step, role_command, save_command), create_step, _ = read_command_blocks("README.md")[
        "Create and resize a cluster"
    ]
    ((checklist_command,),) = read_command_blocks("docs/guides/production.md")["Checklist"]
    (copy_commands,) = read_command_blocks(COPIES_PAGE)["Copy snapshots to another region"]

    desk = DocShell(world, tmp_path / "clone", OriginRepository(tmp_path / "origin"))
    desk.run_and_keep_environment(install_step, {"~/.venvs/etcd-resize": str(tmp_path / "python")})
    desk.run_verbatim([role_command, save_command])
    desk.add_playground_parameters()
    desk.run_verbatim(create_step)

    printed = desk.run_verbatim([f"! {checklist_command}"])
    items = read_open_items(desk)
    assert items.keys() - {"snapshots"} == {"alarms", "snapshot-check", "copies", "protection"}, printed

    commands = re.findall(r"^ +((?:etcd-resize (?!help)|aws ).*)", printed, re.MULTILINE)
    desk.run_verbatim(commands)
    assert "has no confirmed subscription" in read_open_items(desk)["alarms"]["text"]
    open_newest_link(world.playground, "you@example.com")

    assert read_open_items(desk).keys() == {"copies"}
    assert "CopyBuckets=my-copies" in desk.run_verbatim([f"etcd-resize help {items['copies']['page']}"])
    desk.run_verbatim(["etcd-resize role CopyBuckets=my-copies", *copy_commands])

    (alarm, *_) = world.playground.client("cloudwatch").describe_alarms()["MetricAlarms"]
    desk.run_verbatim([f"aws cloudwatch disable-alarm-actions --alarm-names {alarm['AlarmName']}"])
    desk.run_verbatim(["aws events disable-rule --name etcd-etcd-check"])
    items = read_open_items(desk)
    assert items.keys() == {"alarms", "snapshot-check"}
    desk.run_verbatim([item["command"] for item in items.values()], answers="etcd\n")

    printed = desk.use_printed_policy("read-only").run_verbatim([checklist_command])
    assert "etcd passes the checklist" in printed
    assert re.search(r"snapshot-check: s3://\S+\.db was verified at", printed)
    assert re.search(r"Estimated price of a month.*for a database of \d+ KiB", printed)

    world.playground.client("cloudformation").update_termination_protection(
        StackName=world.stack, EnableTerminationProtection=False
    )
