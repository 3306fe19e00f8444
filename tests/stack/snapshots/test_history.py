"""Rehearse the recovery of deleted keys as a user would, with the commands of the runbook."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell

pytestmark = [pytest.mark.ci, pytest.mark.stack]

CONNECT = 'eval "$(etcd-resize connect)"'
KEY = "/config/orders/limits"


def test_printed_commands_undo_a_deletion_and_a_wrong_put_without_a_pause(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    sections = read_command_blocks("docs/incidents/deleted-keys.md")
    (history_commands,) = sections["Keys were deleted by mistake"]
    (search_commands,) = sections["If the deletion is not listed"]
    overwrite_commands, *_ = sections["Keys were overwritten"]
    world = new_world(playground, "history")
    world.resize(3)
    shell = DocShell(world, tmp_path).use_policy("on-call")

    def follow_last_command(report: str) -> str:
        """Run the last restore of a report, and return the key's value after it."""
        command = re.findall(r"^  (etcd-resize .*restore .*)$", report, re.MULTILINE)[-1]
        output = shell.run_commands([command, CONNECT, f"etcdctl get {KEY}"], answers=f"{world.stack}\n")
        return output.splitlines()[-1]

    report = shell.run_commands(
        [CONNECT, f"etcdctl put {KEY} confidential", "etcdctl del --prefix /config/", *history_commands]
    )
    assert f"1 key was deleted under /config/orders/ ({KEY})." in report
    assert "confidential" not in report
    assert follow_last_command(report) == "confidential"

    report = shell.run_commands([CONNECT, f"etcdctl put {KEY} wrong", *overwrite_commands])
    assert follow_last_command(report) == "confidential"

    revision = shell.run_commands([CONNECT, "etcdctl put other value --write-out fields"])
    compact = f"etcdctl compact {re.findall(r'Revision. : ([0-9]+)', revision)[0]}"
    report = shell.run_commands([CONNECT, compact, *search_commands])
    assert f"1 key was deleted under /config/orders/ ({KEY})." in report

    assert "/config/" not in shell.run_commands(["etcd-resize logs provider"])
    assert KEY not in shell.use_policy("read-only").run_commands([f"! {history_commands[0]}"])
