"""Test the manual's way to try a document on a cluster of one, on machines with real cloud-init."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell

pytestmark = [pytest.mark.long, pytest.mark.stack]

DOCUMENT = """\
#cloud-config
runcmd: ["{program} --token hunter2"]
power_state: {{mode: reboot, delay: now}}
"""


def test_failed_document_is_named_read_and_corrected(
    playground_containers: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    blocks = read_command_blocks("docs/guides/user-data.md")["Try your document on a cluster of one"]
    (encode, deploy), read_log, delete = blocks
    world = new_world(playground_containers, "etcd-trial")
    desk = DocShell(world, tmp_path)
    playground_parameters = {"ClusterSize=1": "ClusterSize=1 …"}
    file = tmp_path / "user-data.yaml"

    file.write_text(DOCUMENT.format(program="install-agent"))
    refusal = desk.run_commands([encode, f"! {deploy}"], playground_parameters)
    assert "BaseUserData has failed on trial-1, in cloud-init's scripts-user (script runcmd)" in refusal
    assert "hunter2" not in refusal
    assert "install-agent: not found" in desk.run_verbatim(read_log)

    file.write_text(DOCUMENT.format(program="true"))
    desk.run_commands([encode, deploy], playground_parameters, answers="y\n")
    assert "BaseUserData" not in desk.run_commands(["etcd-resize status"])

    desk.run_verbatim(delete, answers=f"{world.stack}\n")
