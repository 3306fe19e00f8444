"""Run the guide on pipelines in a fresh clone, with its samconfig.toml and the real sam."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_pages import read_code_samples, read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.git_origin import OriginRepository

pytestmark = [pytest.mark.stack, pytest.mark.long, pytest.mark.timeout(900)]

PAGE = read_command_blocks("docs/guides/pipelines.md")
(PREVIEW_COMMANDS,), (DEPLOY_COMMANDS,) = PAGE["Preview a change"], PAGE["Deploy and wait for health"]
(RESIZE_COMMANDS,) = PAGE["Change the cluster by hand"]
(ENVIRONMENTS,) = read_code_samples("docs/guides/pipelines.md", "toml")
NETWORK_PLACEHOLDER = "VpcId=… SubnetIds=… ClientCidr=… RouteTableIds=… PermissionsBoundary=…"


def add_environments(desk: DocShell) -> Path:
    """Append the guide's environments to the clone's samconfig.toml, as the guide says, and return that file."""
    role = desk.run_commands(["etcd-resize role 2>/dev/null"]).split()[-1]
    network = desk.run_commands(["etcd-resize vpc 2>/dev/null"]).strip()
    # This adds the playground's version of etcd, and short timeouts.
    additions = desk.build_substitutions()[" $(etcd-resize vpc"].removesuffix("$(etcd-resize vpc")
    text = ENVIRONMENTS.replace(NETWORK_PLACEHOLDER, f"{network}{additions}")
    file = desk.folder / "samconfig.toml"
    with file.open("a", encoding="utf-8") as stream:
        stream.write("\n" + text.replace("arn:aws:iam::123456789012:role/etcd-resize", role))
    return file


def test_pipeline_previews_and_deploys_two_environments_and_keeps_a_committed_resize(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    staging, prod = new_world(playground, "etcd-staging"), new_world(playground, "etcd-prod")
    desk = DocShell(prod, tmp_path / "clone", OriginRepository(tmp_path / "origin"))
    file = add_environments(desk)
    for stage, members in (("staging", "staging-1"), ("prod", "prod-1, prod-2, prod-3")):
        assert f"joining: {members}\n" in desk.run_commands([f"STAGE={stage}", *PREVIEW_COMMANDS])
        assert f"etcd-{stage} is fine" in desk.run_commands([f"STAGE={stage}", *DEPLOY_COMMANDS])
        desk.use_policy("deploy")  # This policy covers only the stack of production.
    assert playground.get_stack_parameters(prod.stack)["EtcdOptions"] == "max-txn-ops=256 metrics=extensive"
    preview = ["STAGE=prod", *PREVIEW_COMMANDS]
    unchanged = desk.run_commands(preview)
    assert "no member joins, leaves or is replaced" in unchanged
    assert not re.findall(r"^\w+: .* → .*", unchanged, re.MULTILINE), "sam has set the values that we read"

    staging_machines, committed = staging.fingerprint_machines(), file.read_text(encoding="utf-8")
    printed = desk.deploy(RESIZE_COMMANDS, {"resize 5": "resize 4"})
    assert file.read_text(encoding="utf-8") == committed
    assert "leaving: prod-4\n" in desk.run_commands(preview)

    (line,) = re.findall(r"^parameter_overrides = .*", printed, re.MULTILINE)
    committed = committed[: committed.rindex("parameter_overrides")] + line
    file.write_text(committed, encoding="utf-8")
    before = playground.get_stack_parameters(prod.stack), prod.fingerprint_machines()
    assert "4 of 4 members are healthy" in desk.run_commands(["STAGE=prod", *DEPLOY_COMMANDS])

    file.write_text(committed.replace("ClusterSize=4", "ClusterSize=4 Members=green"), encoding="utf-8")
    assert "replaced: prod-1, prod-2, prod-3, prod-4\n" in desk.run_commands(preview)
    assert (playground.get_stack_parameters(prod.stack), prod.fingerprint_machines()) == before
    assert staging.fingerprint_machines() == staging_machines


def test_status_prints_the_way_out_of_an_update_without_a_rollback(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "half-done")
    world.resize(1)
    desk = DocShell(world, tmp_path / "desk")
    desk.run_commands(["! sam deploy --disable-rollback --parameter-overrides ClusterName=refused"])
    assert world.status == "UPDATE_FAILED"
    printed = desk.run_commands([f"etcd-resize status --region {playground.region} || true"])
    (command,) = re.findall(r"run (aws --region .* rollback-stack .*)", printed)
    desk.run_commands([command])
    assert world.wait_for_stack_operation() == "UPDATE_ROLLBACK_COMPLETE"
    desk.deploy(["etcd-resize resize 2"])
