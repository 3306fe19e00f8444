"""Test that the manual's steps bring back a cluster whose stack and role were deleted."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks, read_commands_inline
from tests.support.checkout.doc_shell import DocShell

pytestmark = pytest.mark.stack


@pytest.mark.long
def test_cluster_comes_back_as_it_was_after_each_deletion(
    empty_account: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """The role can only be deleted if no other stack uses it."""
    playground = empty_account
    create_role, list_snapshots, sam_deploy = read_command_blocks("docs/incidents/deleted-stack.md")[
        "The stack was deleted by mistake"
    ]
    world = new_world(playground, "etcd-back")
    shell = DocShell(world, tmp_path)

    # The role cannot read the bucket of the playground's packaged template, so sam uploads the build itself.
    samconfig = tmp_path / "samconfig.toml"
    build = playground.directory / "build/template.yaml"
    samconfig.write_text(samconfig.read_text().replace(str(playground.built_template), str(build)))

    def delete_cluster_and_role(month: str) -> None:
        shell.run_commands([f"etcd-resize etcdctl put /month {month}", "etcd-resize delete --yes"])
        shell.run_commands(["etcd-resize role --delete"])

    def assert_cluster_is_back(month: str) -> None:
        assert shell.run_commands(["etcd-resize etcdctl get /month --print-value-only"]).split()[-1] == month
        assert playground.get_stack_parameters(world.stack)["SnapshotRetentionDays"] == "365"
        assert (playground.describe_stack(world.stack) or {})["RoleARN"].endswith("/etcd-resize-etcd")

    shell.run_commands([*create_role, "etcd-resize samconfig --save"])
    shell.run_commands(["etcd-resize deploy ClusterSize=1 SnapshotRetentionDays=365 …"])
    shell.run_commands(["etcd-resize user add orders --prefix /orders/ --certificate"])
    delete_cluster_and_role("January")

    # The command brings the cluster back, and its client gets a new certificate.
    restore = shell.run_commands(list_snapshots).splitlines()[-1]
    assert "role --prefix etcd" in shell.run_verbatim([f"! {restore}"])
    shell.run_commands(create_role)
    assert "client add NAME" in shell.run_verbatim([restore])
    assert_cluster_is_back("January")

    refusal = shell.run_commands(["! etcd-resize user add orders --prefix /orders/ --certificate"])
    shell.run_verbatim([refusal.rpartition(", run ")[2]])

    # The file still names the first snapshot when the stack is deleted again.
    (snapshot,) = re.findall(r"s3://\S+\.db", restore)
    opening = "\nparameter_overrides = ["
    samconfig.write_text(samconfig.read_text().replace(opening, f'{opening}"RestoreFrom={snapshot}",'))
    delete_cluster_and_role("February")

    shell.run_commands([*create_role, *sam_deploy])
    assert_cluster_is_back("February")
    delete_cluster_and_role("March")


@pytest.mark.ci
def test_data_comes_back_after_an_empty_stack_has_taken_the_name(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "mistaken")
    shell = DocShell(world, tmp_path)
    samconfig = tmp_path / "samconfig.toml"

    def replace_in_samconfig(old: str, new: str) -> None:
        text = samconfig.read_text()
        assert old in text
        samconfig.write_text(text.replace(old, new))

    def deploy_and_get_bucket() -> str:
        shell.deploy(["sam deploy"])
        return playground.get_outputs(world.stack)["SnapshotsBucket"]

    parameters = ["ClusterSize=1", *shell.build_substitutions()[" …"].split()]
    section = "\n[default.deploy.parameters]\n"
    replace_in_samconfig(section, f"{section}parameter_overrides = {json.dumps(parameters)}\n")
    real_bucket = deploy_and_get_bucket()
    report = shell.run_commands(["etcd-resize etcdctl put /data production", "etcd-resize delete --yes"])
    (snapshot,) = re.findall(r"s3://\S+\.db", report.splitlines()[-1])

    empty_bucket = deploy_and_get_bucket()
    assert real_bucket in playground.get_outputs(world.stack)["Warnings"]

    replace_in_samconfig('"ClusterSize=1",', f'"ClusterSize=1", "RestoreFrom={snapshot}",')
    shell.run_commands(["! sam deploy"])
    assert f"restore {snapshot} " in shell.run_commands(["etcd-resize why"])
    assert f"would restore {snapshot}" in shell.run_commands(["etcd-resize delete --yes"])

    restored_bucket = deploy_and_get_bucket()
    value = shell.run_commands(["etcd-resize etcdctl get /data --print-value-only"])
    assert value.split()[-1] == "production"

    (purge,) = read_commands_inline("docs/incidents/deleted-stack.md", "etcd-resize purge")
    shell.run_commands([f"{purge} --yes"], {"BUCKET…": empty_bucket})
    assert set(world.list_buckets()) == {real_bucket, restored_bucket}
