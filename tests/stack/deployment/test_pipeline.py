"""Run the guide on pipelines in a fresh clone, with its samconfig.toml and the real sam."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize_cli.diagnosis.remedies.advice import look_up_remedy
from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_pages import read_code_samples, read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.git_origin import OriginRepository
from tests.support.fakes.stacks.same_name_stack import SameNameWorld
from tests.support.stacks.permissions import create_role, read_denials

pytestmark = [pytest.mark.stack, pytest.mark.long]

PIPELINE_ROLE = "pipeline"


def sign_in_as_pipeline(playground: Playground, desk: DocShell) -> None:
    """Create the guide's service role as an administrator, and run all further commands under the printed policy."""
    (role_commands,) = read_command_blocks("docs/guides/deployment-tools.md")[
        "Create the role and the policy"
    ]
    desk.run_verbatim(role_commands)
    create_role(playground, PIPELINE_ROLE, json.loads((desk.folder / "payments-deploy.json").read_bytes()))
    desk.run_and_keep_environment([f"export AWS_SESSION_TOKEN=role/{PIPELINE_ROLE}"])


def add_environments(desk: DocShell) -> Path:
    """Save the guide's environments in samconfig.toml, compare them with its sample, and return the file."""
    (save_commands,) = read_command_blocks("docs/guides/deployment-tools.md")["Describe the environments"]
    (documented_sample,) = read_code_samples("docs/guides/deployment-tools.md", "toml")
    desk.run_verbatim(save_commands)
    file = desk.folder / "samconfig.toml"
    (options,) = re.findall(r".*EtcdOptions.*\n", documented_sample)
    text = file.read_text(encoding="utf-8").removesuffix("]\n") + options + "]\n"
    sample = re.escape(documented_sample.replace("123456789012", "000000000000")).replace("…", '[^"]+')
    assert re.search(sample, text), text
    file.write_text(text, encoding="utf-8")
    desk.add_playground_parameters()
    return file


@pytest.mark.usefixtures("without_endpoint")
def test_pipeline_previews_and_deploys_two_environments_and_keeps_a_committed_resize(
    playground: Playground, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    (preview_commands,) = read_command_blocks("docs/guides/deployment-tools.md")["Preview a change"]
    (deploy_commands,) = read_command_blocks("docs/guides/deployment-tools.md")["Deploy and wait for health"]
    (resize_commands,) = read_command_blocks("docs/guides/deployment-tools.md")["Change the cluster by hand"]
    first, staging, prod = (
        SameNameWorld(playground, name) for name in ("etcd", "payments-staging", "payments-prod")
    )
    for world in (first, staging, prod):
        request.addfinalizer(world.tear_down)
    # The account already has the whole-account role, and a stack that uses it.
    DocShell(first, tmp_path / "first").deploy(
        [
            "sam deploy $(etcd-resize role --whole-account) --parameter-overrides ClusterSize=1 $(etcd-resize vpc)"
        ]
    )
    desk = DocShell(prod, tmp_path / "clone", OriginRepository(tmp_path / "origin"))
    sign_in_as_pipeline(playground, desk)
    file = add_environments(desk)
    for stage in ("staging", "prod"):
        assert "joining: etcd-1, etcd-2, etcd-3\n" in desk.run_verbatim([f"STAGE={stage}", *preview_commands])
        assert f"payments-{stage} is fine" in desk.run_verbatim([f"STAGE={stage}", *deploy_commands])
    assert playground.get_stack_parameters(prod.stack)["EtcdOptions"] == "max-txn-ops=256 metrics=extensive"
    preview = ["STAGE=prod", *preview_commands]
    unchanged = desk.run_commands(preview)
    assert "no member joins, leaves or is replaced" in unchanged
    assert not re.findall(r"^\w+: .* → .*", unchanged, re.MULTILINE), "sam has set the values that we read"

    staging_machines, committed = staging.fingerprint_machines(), file.read_text(encoding="utf-8")
    printed = desk.deploy(resize_commands, {"resize 5": "resize 4"})
    assert "Saved in the environment prod of samconfig.toml: ClusterSize" in printed
    saved = file.read_text(encoding="utf-8")
    assert saved == "ClusterSize=4".join(committed.rsplit("ClusterSize=3", 1))

    file.write_text(committed, encoding="utf-8")
    assert "leaving: etcd-4\n" in desk.run_commands(preview), "a stale copy still undoes the change"

    committed = saved
    file.write_text(committed, encoding="utf-8")
    before = playground.get_stack_parameters(prod.stack), prod.fingerprint_machines()
    assert "4 of 4 members are healthy" in desk.run_commands(["STAGE=prod", *deploy_commands])

    file.write_text(committed.replace("ClusterSize=4", "ClusterSize=4 Members=green"), encoding="utf-8")
    assert "replaced: etcd-1, etcd-2, etcd-3, etcd-4\n" in desk.run_commands(preview)
    assert (playground.get_stack_parameters(prod.stack), prod.fingerprint_machines()) == before
    assert staging.fingerprint_machines() == staging_machines
    assert read_denials(playground, PIPELINE_ROLE) == []


def test_status_names_a_missing_boundary_and_samconfig_supplies_it(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "unbounded")
    desk = DocShell(world, tmp_path / "desk")
    desk.run_commands(
        ["! sam deploy $(etcd-resize role --whole-account) --parameter-overrides ClusterSize=1 …"]
    )
    assert world.status == "ROLLBACK_COMPLETE"
    for command in ("! etcd-resize status", "etcd-resize why"):
        printed = desk.run_commands([command])
        assert "The parameter PermissionsBoundary is missing" in printed
        assert "lacks a permission" not in printed
    desk.run_commands(["etcd-resize delete --yes", "etcd-resize samconfig --save"])
    desk.add_playground_parameters()

    refusal = desk.run_commands(["! sam deploy --parameter-overrides ClusterSize=1"])
    assert "run sam deploy without the option" in look_up_remedy(" ".join(refusal.split())).remedy
    desk.deploy(["sed -i s/ClusterSize=3/ClusterSize=1/ samconfig.toml", "sam deploy"])


def test_status_prints_the_way_out_of_an_update_without_a_rollback(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "half-done")
    world.resize(1)
    desk = DocShell(world, tmp_path / "desk")
    desk.run_commands(["! sam deploy --disable-rollback --parameter-overrides ClusterName=refused"])
    assert world.status == "UPDATE_FAILED"
    printed = desk.run_commands([f"etcd-resize status --region {playground.region} || true"])
    (command,) = re.findall(r"Next: (aws cloudformation rollback-stack .* --region .*)", printed)
    desk.run_commands([command])
    assert world.wait_for_stack_operation() == "UPDATE_ROLLBACK_COMPLETE"
    desk.deploy(["etcd-resize resize 2"])
