"""Test docs/guides/deployment-tools.md with the real Terraform or OpenTofu and the real AWS provider."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from playground.client.installed_cli import install_cli
from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World
from scripts.release import read_version
from tests.support.checkout.doc_pages import read_command_blocks, read_commands_inline
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.shared_build import install_shared_build
from tests.support.processes.addresses import COMMAND_NETWORK, find_free_port
from tests.support.processes.etcd import require_etcd
from tests.support.processes.terraform import Terraform
from tests.support.stacks.instances import list_instance_types

pytestmark = [pytest.mark.long, pytest.mark.stack]

PROVIDER_BLOCK = 'provider "aws" {\n  skip_metadata_api_check = true\n}\n'
"""The provider gets its region and endpoint from the playground's environment variables."""
RESOURCE_ID_PATTERN = re.compile(
    r'(?<== )"(?:https:|arn:|vpc-|subnet-|rtb-|[0-9.]+/).*"|(?<=a provider in ).*'
)


class TerraformConfiguration:
    """The file that `etcd-resize terraform` prints, in a Terraform working directory."""

    def __init__(self, world: World, folder: Path) -> None:
        self.terraform = Terraform(folder, world.playground.aws_variables)
        self.desk, self._file = DocShell(world, folder), folder / "etcd.tf"
        (folder / "provider.tf").write_text(PROVIDER_BLOCK, encoding="utf-8")

    @property
    def text(self) -> str:
        return self._file.read_text(encoding="utf-8")

    def edit(self, old: str, new: str) -> None:
        assert old in self.text
        self._file.write_text(self.text.replace(old, new, 1), encoding="utf-8")

    def set_parameters(self, **parameters: object) -> None:
        for name, value in parameters.items():
            line = re.search(rf"    {name} += .*\n", self.text)
            new = f'    {name} = "{value}"\n'
            self.edit(line[0], new) if line else self.edit("parameters = {\n", f"parameters = {{\n{new}")

    def run(self, command: str, status: int = 0) -> str:
        return self.terraform.run(*command.split()[1:], "-auto-approve", status=status)

    def assert_empty_plan(self) -> None:
        assert "No changes." in self.terraform.run("plan", "-detailed-exitcode")


def list_instance_ids(world: World) -> list[str]:
    return [machine.instance for machine in world.machines]


@pytest.fixture
def playground(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Playground]:
    """Start a separate playground, because other tests must not find this account's service role."""
    folder = tmp_path_factory.mktemp("account")
    with Playground(
        folder, network=COMMAND_NETWORK, port=find_free_port(), etcd=require_etcd(tools.DEFAULT_ETCD_VERSION)
    ) as running:
        install_shared_build(running, tmp_path_factory)
        running.delete_s3_endpoint()
        yield running


@pytest.mark.parametrize("changes", ["resizes", "upgrades"])
def test_terraform_creates_changes_imports_and_deletes_a_cluster(
    playground: Playground, tmp_path: Path, changes: str
) -> None:
    ((role_command, generate_command, _, apply_command),) = read_command_blocks(
        "docs/guides/deployment-tools.md"
    )["Create or import a cluster"]
    documented_configuration = (tools.ROOT / "examples/etcd.tf").read_text(encoding="utf-8")
    (list_commands,) = read_command_blocks("docs/guides/monitoring.md")["List all clusters"]
    newer = tools.SUPPORTED_ETCD_VERSIONS[-1]
    require_etcd(newer)
    world = World(playground, "etcd")
    first = TerraformConfiguration(world, tmp_path / "first")
    with pytest.raises(AssertionError, match=r"run etcd-resize --stack \S+ role"):
        first.desk.run_commands([generate_command])
    first.desk.run_commands([role_command, generate_command])
    assert RESOURCE_ID_PATTERN.sub("", first.text) == RESOURCE_ID_PATTERN.sub("", documented_configuration), (
        "the example has what the command prints"
    )
    first.terraform.run("fmt", "-check", "etcd.tf")
    printed = first.run(apply_command)
    assert playground.get_outputs("etcd")["ClientEndpoints"] in printed
    assert (
        playground.get_stack_parameters("etcd")["EtcdVersion"],
        playground.get_outputs("etcd")["EtcdVersion"],
    ) == (
        "",
        tools.DEFAULT_ETCD_VERSION,
    )
    first.assert_empty_plan()
    row = first.desk.run_commands(list_commands).splitlines()[1].split()
    assert row[:6] == ["etcd", playground.region, "3", "healthy", tools.DEFAULT_ETCD_VERSION, read_version()]
    (data,) = json.loads(first.desk.run_commands(["etcd-resize list --all-regions --json"]))
    assert (data["stack"], data["health"], data["next"]) == ("etcd", "healthy", "")

    with world.write_in_background_and_verify():
        for size in (5, 3):
            first.set_parameters(ClusterSize=size, StabilizationSeconds=0)
            first.run(apply_command)
            assert world.has_healthy_voters(size)
    change_with_cli_and_import(world, first, second := TerraformConfiguration(world, tmp_path / "second"))
    if changes == "upgrades":
        replace_upgrade_and_change_release(world, second, newer)
    destroy_and_verify(world, second)


def change_with_cli_and_import(
    world: World, first: TerraformConfiguration, second: TerraformConfiguration
) -> None:
    """Change the stack with the command, and then import it into a second configuration.

    The cluster shrinks to one member, which makes the remaining steps faster.
    """
    ((_, generate_command, _, apply_command),) = read_command_blocks("docs/guides/deployment-tools.md")[
        "Create or import a cluster"
    ]
    printed = first.desk.run_commands(["etcd-resize resize 1 --tag cost:center=a+b"])
    warning, _, update = printed.partition("UPDATE_")
    assert "its next apply will undo this change" in warning
    assert 'parameters = {\n    ClusterSize = 1\n  }\n  tags = {\n    "cost:center" = "a+b"\n' in warning
    assert update
    printed = first.desk.run_commands(["etcd-resize replace --all AutoCompactionRetention=1m"])
    assert 'parameters = {\n    AutoCompactionRetention = "1m"\n  }' in printed

    # This makes it a stack of sam, which removes the tags that a deployment does not repeat.
    deploy = world.playground.build_deploy_command("etcd", {"ManagedBy": ""}, world.playground.built_template)
    role_options = first.desk.run_commands(["etcd-resize role 2>/dev/null"]).split()
    world.playground.run_command(*deploy, *role_options, "--tags", "cost:center=a+b", timeout=600)
    before, machines = world.playground.get_stack_parameters("etcd"), world.fingerprint_machines()
    second.desk.run_commands([generate_command])
    assert "1 imported, 0 added, 1 changed, 0 destroyed" in second.run(apply_command)
    assert world.playground.get_stack_parameters("etcd") == before | {
        "ManagedBy": "terraform",
        "AutomaticReplacement": "",
    }
    assert (world.playground.describe_stack("etcd") or {})["Tags"] == [{"Key": "cost:center", "Value": "a+b"}]
    assert world.fingerprint_machines() == machines
    second.assert_empty_plan()


def replace_upgrade_and_change_release(
    world: World, configuration: TerraformConfiguration, newer: str
) -> None:
    ((_, _, _, apply_command),) = read_command_blocks("docs/guides/deployment-tools.md")[
        "Create or import a cluster"
    ]
    before = list_instance_ids(world)
    configuration.set_parameters(Replace1="green")
    configuration.run(apply_command)
    assert list_instance_ids(world) != before

    configuration.set_parameters(InstanceType="t4g.medium")
    with world.write_in_background_and_verify():
        configuration.run(apply_command)
    assert list_instance_types(world) == ["t4g.medium"]
    configuration.assert_empty_plan()

    # Terraform resets an omitted parameter to its default, which is the smaller type.
    configuration.edit('    InstanceType = "t4g.medium"\n', "")
    configuration.run(apply_command, status=1)
    assert "would go from InstanceType=t4g.medium to t4g.small" in world.failure_reason
    configuration.set_parameters(InstanceType="t4g.medium")

    configuration.set_parameters(EtcdVersion=world.playground.format_etcd_version_parameter(newer))
    configuration.run(apply_command)
    assert world.playground.get_outputs("etcd")["EtcdVersion"] == newer
    assert world.list_member_names() == ["etcd-1"]

    machines, template = (
        world.fingerprint_machines(),
        install_cli(world.playground) / "etcd_resize_cli/release/template.yaml",
    )
    template.write_text(
        template.read_text(encoding="utf-8").replace("An etcd cluster", "A new release", 1), "utf-8"
    )
    url = re.compile(r"template_url = .*")
    configuration.edit(
        *url.findall(configuration.text + configuration.desk.run_commands(["etcd-resize terraform"]))
    )
    configuration.run(apply_command)
    deployed = world.playground.client("cloudformation").get_template(StackName="etcd")["TemplateBody"]
    assert "A new release" in str(deployed)

    configuration.set_parameters(Tls="off")
    configuration.run(apply_command, status=1)
    assert "Tls" in configuration.desk.run_commands(["etcd-resize why"])
    assert world.fingerprint_machines() == machines
    configuration.set_parameters(Tls="on")


def destroy_and_verify(world: World, configuration: TerraformConfiguration) -> None:
    (destroy_command,) = read_commands_inline("docs/guides/deployment-tools.md", "terraform destroy")
    s3, bucket = world.playground.client("s3"), world.playground.get_outputs("etcd")["SnapshotsBucket"]

    def list_snapshots() -> set[str]:
        return {
            entry["Key"]
            for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]
            if entry["Key"].endswith(".db")
        }

    before = list_snapshots()
    assert "prevent_destroy" in configuration.run(destroy_command, status=1)
    assert world.has_healthy_voters(1)
    configuration.edit("prevent_destroy = true", "prevent_destroy = false")
    configuration.run(destroy_command)
    assert (world.exists, world.machines) == (False, [])
    assert list_snapshots() - before, "there is a last snapshot"
