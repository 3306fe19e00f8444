"""Follow the guide on pipelines in an empty git repository, and the ways out of a failed ``sam deploy``."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize_cli.diagnosis.remedies.advice import look_up_remedy
from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_pages import read_code_samples, read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.git_origin import (
    GIT_AUTHOR_ENVIRONMENT,
    NO_GIT_CONFIG_ENVIRONMENT,
    OriginRepository,
)
from tests.support.checkout.user_computer import UserComputer
from tests.support.stacks.instances import list_instance_types
from tests.support.stacks.permissions import create_role, read_denials

pytestmark = [pytest.mark.stack, pytest.mark.long]

PIPELINE_ROLE = "pipeline"


def create_repository(world: World, folder: Path) -> DocShell:
    """Return a shell in an empty git repository."""
    desk = DocShell(world, folder)
    git_variables = GIT_AUTHOR_ENVIRONMENT | NO_GIT_CONFIG_ENVIRONMENT
    desk.run_and_keep_environment([f"export {name}={value}" for name, value in git_variables.items()])
    desk.run_verbatim(["rm samconfig.toml exported", "git init --quiet"])
    return desk


def install_pinned_release(desk: DocShell, folder: Path) -> None:
    """Pin a commit of the project as the guide does, install it with the real pip, and use that command from now on."""
    (pin_commands,) = read_command_blocks("docs/guides/deployment-tools.md")["Pin the release"]
    origin, computer = OriginRepository(folder / "origin"), UserComputer(folder / "computer")
    commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=origin.folder, text=True).strip()

    script = "\n".join(pin_commands).replace("<url>", origin.folder.as_uri()).replace("<commit>", commit)
    computer.run(f"cd {shlex.quote(str(desk.folder))}\n{script}")

    program = Path(computer.run("command -v etcd-resize").strip())
    desk.run_and_keep_environment([f"export PATH={shlex.quote(str(program.parent))}:$PATH"])


def sign_in_as_pipeline(playground: Playground, desk: DocShell) -> None:
    """Create the guide's service role as an administrator, and run all further commands under the printed policy."""
    (role_commands,) = read_command_blocks("docs/guides/deployment-tools.md")[
        "Create the role and the policy"
    ]
    desk.run_verbatim(role_commands)
    create_role(playground, PIPELINE_ROLE, json.loads((desk.folder / "payments-deploy.json").read_bytes()))
    desk.run_and_keep_environment([f"export AWS_SESSION_TOKEN=role/{PIPELINE_ROLE}"])


def add_environments(desk: DocShell) -> None:
    """Save the guide's environments, complete them like its sample, and commit them with one member each."""
    (save_commands,) = read_command_blocks("docs/guides/deployment-tools.md")["Describe the environments"]
    (documented_sample,) = read_code_samples("docs/guides/deployment-tools.md", "toml")
    assert re.search(r"Next: etcd-resize .*deploy --config-env prod\n$", desk.run_verbatim(save_commands))

    file = desk.folder / "samconfig.toml"
    (documented_line,) = re.findall(r' +"PermissionsBoundary=.*\n', documented_sample)
    last_saved_line = documented_line.replace("123456789012", "000000000000")
    prod_lines = documented_sample.partition(documented_line)[2].removesuffix("]\n")
    staging_lines = '    "ClusterName=payments-staging",\n'
    start, middle, end = file.read_text(encoding="utf-8").split(last_saved_line)
    text = f"{start}{last_saved_line}{staging_lines}{middle}{last_saved_line}{prod_lines}{end}"

    sample = re.escape(documented_sample.replace("123456789012", "000000000000")).replace("…", '[^"]+')
    assert re.search(sample, text), text
    file.write_text(text, encoding="utf-8")

    desk.add_playground_parameters()
    desk.run_verbatim(
        [
            "sed -i s/ClusterSize=3/ClusterSize=1/ samconfig.toml",
            "git add requirements.txt samconfig.toml",
            "git commit --quiet --message 'Add the clusters'",
        ]
    )


def commit_change(desk: DocShell, old: str, new: str) -> None:
    """Replace a text in the file's last environment, which is prod, and commit the file."""
    file = desk.folder / "samconfig.toml"
    start, match, end = file.read_text(encoding="utf-8").rpartition(old)
    assert match, f"the file lacks {old}"

    file.write_text(start + new + end, encoding="utf-8")
    desk.run_verbatim(["git commit --quiet --all --message 'Change prod'"])


def read_documented_change() -> tuple[str, str]:
    """Return the lines that the guide's diff removes, and those that it adds."""
    (diff,) = read_code_samples("docs/guides/deployment-tools.md", "diff")
    removed = "".join(re.findall(r"^-(.*\n)", diff, re.MULTILINE))
    added = "".join(re.findall(r"^\+(.*\n)", diff, re.MULTILINE))
    return removed, added


def preview_commit(desk: DocShell, stage: str) -> str:
    """Run the pipeline's step for a pull request, and return its output."""
    (preview_commands,) = read_command_blocks("docs/guides/deployment-tools.md")["Preview a change"]
    return desk.run_verbatim([f"STAGE={stage}", *preview_commands])


def deploy_commit(desk: DocShell, stage: str) -> str:
    """Run the pipeline's step for a merge, assert that it leaves the committed files alone, and return its output."""
    (deploy_commands,) = read_command_blocks("docs/guides/deployment-tools.md")["Deploy and wait for health"]
    printed = desk.run_verbatim([f"STAGE={stage}", *deploy_commands])

    assert desk.run_verbatim(["git diff"]) == ""
    return printed


@pytest.mark.usefixtures("without_endpoint")
def test_pipeline_creates_resizes_replaces_and_reverts_without_a_clone(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    (revert_commands,) = read_command_blocks("docs/guides/deployment-tools.md")["Revert a commit"]
    (resize_commands,) = read_command_blocks("docs/guides/deployment-tools.md")["Change the cluster by hand"]
    staging, prod = new_world(playground, "payments-staging"), new_world(playground, "payments-prod")

    desk = create_repository(prod, tmp_path / "team")
    install_pinned_release(desk, tmp_path)
    desk.run_verbatim(["etcd-resize role --whole-account"])  # The pipeline must not prefer this role.
    sign_in_as_pipeline(playground, desk)
    add_environments(desk)

    for stage in ("staging", "prod"):
        assert f"joining: payments-{stage}-1\n" in preview_commit(desk, stage)
        deploy_commit(desk, stage)
    assert playground.get_stack_parameters(prod.stack)["EtcdOptions"] == "max-txn-ops=256 metrics=extensive"
    staging_machines = staging.fingerprint_machines()

    commit_change(desk, "ClusterSize=1", "ClusterSize=2")
    assert "joining: payments-prod-2\n" in preview_commit(desk, "prod")
    assert "2 of 2 members are healthy" in deploy_commit(desk, "prod")
    desk.run_verbatim(["etcd-resize etcdctl --config-env prod put /color blue"])

    # The pipeline keeps a change by hand once it is committed.
    desk.deploy(resize_commands, {"resize 5": "resize 1"})
    desk.run_verbatim(["git commit --quiet --all --message 'Resize by hand'"])
    prod_machines = prod.fingerprint_machines()
    deploy_commit(desk, "prod")
    assert prod.fingerprint_machines() == prod_machines

    commit_change(desk, "t4g.small", "t4g.medium")
    assert "replaced: payments-prod-1" in preview_commit(desk, "prod")
    desk.run_verbatim(revert_commands)

    commit_change(desk, "'EtcdOptions=", "# 'EtcdOptions=")
    assert re.search(r"the file does not list: .EtcdOptions=max-txn-ops", preview_commit(desk, "prod"))
    desk.run_verbatim(revert_commands)

    commit_change(desk, *read_documented_change())
    preview = preview_commit(desk, "prod")
    assert "replaced: payments-prod-1\n" in preview
    assert not re.search("old settings|cannot compare", preview), preview
    assert prod.fingerprint_machines() == prod_machines
    deploy_commit(desk, "prod")
    assert list_instance_types(prod) == ["t4g.medium"]

    desk.run_verbatim(revert_commands)
    assert "replaced: payments-prod-1\n" in preview_commit(desk, "prod")
    deploy_commit(desk, "prod")
    assert list_instance_types(prod) == ["t4g.small"]
    assert "blue" in desk.run_verbatim(["etcd-resize etcdctl --config-env prod get /color"])

    # sam deploys the same file from elsewhere, under the same policy.
    built_template = playground.directory.absolute() / "build/template.yaml"
    sam_options = f'--template-file {built_template} --config-file "$PWD/samconfig.toml"'
    desk.run_verbatim([f"sam deploy {sam_options} --config-env staging"])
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
