"""Deploy an unchanged file again with sam."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize.etcd.client import create_client
from playground.client.local import Playground
from playground.host.tools import SUPPORTED_ETCD_VERSIONS
from playground.load.world import World
from tests.support.checkout.doc_pages import read_code_samples
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.cluster_keys import read_test_keys

pytestmark = [pytest.mark.stack, pytest.mark.long]

NewWorld = Callable[[Playground, str], World]
OPTIONS_PAGE = "docs/reference/parameters.md"
OPTIONS = "max-txn-ops=1024 metrics=extensive"


def assert_can_recover(shell: DocShell, world: World) -> None:
    """Take a snapshot, replace a member, and restore the snapshot."""
    (snapshot,) = re.findall(r"s3://\S+\.db", shell.run_commands(["etcd-resize snapshot"]))
    shell.run_commands([f"etcd-resize replace {world.stack}-1", f"etcd-resize restore {snapshot} --yes"])
    assert read_test_keys(world) == {b"kept"}


def test_outdated_file_is_refused_with_the_line_to_correct(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "piped")
    shell, (before, after) = (
        DocShell(world, tmp_path),
        map(playground.format_etcd_version_parameter, SUPPORTED_ETCD_VERSIONS[:2]),
    )
    world.resize(1, EtcdVersion=before)
    with create_client(world.endpoints[0], world.client_bundle(), timeout=10) as etcd:
        etcd.put("kept", "a")
    (overrides,) = read_code_samples(OPTIONS_PAGE, "toml")
    file, header = shell.folder / "samconfig.toml", "[default.deploy.parameters]\n"
    pinned = overrides.replace("[", f'["ClusterSize=1", "EtcdVersion={before}", ')
    file.write_text(file.read_text().replace(header, header + pinned))
    shell.run_commands(["! sam deploy"])
    (marker,) = re.findall(r"add (\S+) to the same update", world.failure_reason)
    file.write_text(file.read_text().replace('"ClusterSize=1"', f'"ClusterSize=1", "{marker}"'))
    shell.deploy(["sam deploy"])
    assert playground.get_stack_parameters(world.stack)["EtcdOptions"] == OPTIONS
    assert playground.get_outputs(world.stack)["Outdated"] == "none"

    shell.run_commands([f"etcd-resize upgrade {after}", "! sam deploy"])
    (line,) = re.findall(r": set (EtcdVersion=\S+)", world.failure_reason)
    assert (world.status, line) == ("UPDATE_ROLLBACK_COMPLETE", f"EtcdVersion={after}")
    file.write_text(file.read_text().replace(f"EtcdVersion={before}", line))
    shell.run_commands(["sam deploy"])
    assert_can_recover(shell, world)

    name, _, value = playground.get_outputs(world.stack)["ReplaceAll"].partition("=")
    rejected = world.deploy(1, EtcdOptions="feature-gates=Typo=true", **{name: value}).reason
    assert ("Typo" in rejected, "EtcdOptions" in rejected) == (True, True), rejected
    assert "must name the members" not in rejected

    shell.deploy(["etcd-resize replace --all EtcdOptions="])
    (command,) = (sample for sample in read_code_samples(OPTIONS_PAGE, "text") if sample.startswith("sam "))
    shell.deploy([f"{command.strip()} {playground.get_outputs(world.stack)['ReplaceAll']}"])
    assert playground.get_stack_parameters(world.stack)["EtcdOptions"] == OPTIONS
