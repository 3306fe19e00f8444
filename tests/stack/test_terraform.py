"""The real Terraform or OpenTofu, with the real AWS provider, does what docs/terraform.md says."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World
from scripts.release import version
from tests.support.addresses import COMMAND, free_port
from tests.support.desk import Desk
from tests.support.etcd import program
from tests.support.installed import installed
from tests.support.pages import blocks, inline, texts
from tests.support.terraform import Terraform

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(1500)]

((ROLE, PRINT, _, APPLY),) = blocks("docs/terraform.md")["Create or import a cluster"]
(SNIPPET,) = texts("docs/terraform.md", "hcl")
(DESTROY,) = inline("docs/terraform.md", "terraform destroy")
(LIST,) = blocks("docs/production.md")["List all clusters"]
PROVIDER = 'provider "aws" {\n  skip_metadata_api_check = true\n}\n'
"""The variables of the playground give it its region and its endpoint."""
IDS = re.compile(r'(?<== )"(?:https:|arn:|vpc-|subnet-|rtb-|[0-9.]+/).*"|(?<=a provider in ).*')


class Configuration:
    """The file that `etcd-resize terraform` prints, in a working directory of Terraform."""

    def __init__(self, world: World, folder: Path) -> None:
        self.terraform = Terraform(folder, world.playground.settings)
        self.desk, self._file = Desk(world, folder), folder / "etcd.tf"
        (folder / "provider.tf").write_text(PROVIDER, encoding="utf-8")

    @property
    def text(self) -> str:
        return self._file.read_text(encoding="utf-8")

    def edit(self, old: str, new: str) -> None:
        assert old in self.text
        self._file.write_text(self.text.replace(old, new, 1), encoding="utf-8")

    def set(self, **parameters: object) -> None:
        for name, value in parameters.items():
            line = re.search(rf"    {name} += .*\n", self.text)
            new = f'    {name} = "{value}"\n'
            self.edit(line[0], new) if line else self.edit("parameters = {\n", f"parameters = {{\n{new}")

    def run(self, command: str, status: int = 0) -> str:
        return self.terraform.run(*command.split()[1:], "-auto-approve", status=status)

    def assert_empty_plan(self) -> None:
        assert "No changes." in self.terraform.run("plan", "-detailed-exitcode")


def instances(world: World) -> list[str]:
    return [machine.instance for machine in world.machines]


@pytest.fixture
def playground(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Playground]:
    """A new account: other tests must not find its service role."""
    folder = tmp_path_factory.mktemp("account")
    with Playground(folder, network=COMMAND, port=free_port(), etcd=program(tools.ETCD)) as running:
        running.build()
        running.remove_endpoint()
        yield running


def test_terraform_creates_changes_imports_and_deletes_a_cluster(
    playground: Playground, tmp_path: Path
) -> None:
    newer = tools.SUPPORTED[-1]
    program(newer)
    world = World(playground, "etcd")
    first = Configuration(world, tmp_path / "first")
    with pytest.raises(AssertionError, match="run etcd-resize role"):
        first.desk.type([PRINT])
    first.desk.type([ROLE, PRINT])
    assert IDS.sub("", first.text) == IDS.sub("", SNIPPET), "the page has what the command prints"
    first.terraform.run("fmt", "-check", "etcd.tf")
    printed = first.run(APPLY)
    assert playground.outputs("etcd")["ClientEndpoints"] in printed
    assert (playground.given("etcd")["EtcdVersion"], playground.outputs("etcd")["EtcdVersion"]) == (
        "",
        tools.ETCD,
    )
    first.assert_empty_plan()
    row = first.desk.type(LIST).splitlines()[1].split()
    assert row[:6] == ["etcd", playground.region, "3", "healthy", tools.ETCD, version()]
    (data,) = json.loads(first.desk.type(["etcd-resize list --all-regions --json"]))
    assert (data["stack"], data["health"], data["next"]) == ("etcd", "healthy", "")

    with world.written_to():
        for size in (5, 3):
            first.set(ClusterSize=size, StabilizationSeconds=0)
            first.run(APPLY)
            assert world.is_whole(size)
    change_with_the_command_and_import(world, first, second := Configuration(world, tmp_path / "second"))
    replace_upgrade_and_release(world, second, newer)
    delete(world, second)


def change_with_the_command_and_import(world: World, first: Configuration, second: Configuration) -> None:
    """One member is left, which shows all the rest faster."""
    printed = first.desk.type(["etcd-resize resize 1 --tag cost:center=a+b"])
    warning, _, update = printed.partition("UPDATE_")
    assert "its next apply will undo this change" in warning
    assert 'parameters = {\n    ClusterSize = 1\n  }\n  tags = {\n    "cost:center" = "a+b"\n' in warning
    assert update
    printed = first.desk.type(["etcd-resize replace --all AutoCompactionRetention=1m"])
    assert 'parameters = {\n    AutoCompactionRetention = "1m"\n  }' in printed

    assert world.playground.deploy("etcd", {"ManagedBy": ""}).ok, "now it is a stack of sam"
    before, machines = world.playground.given("etcd"), world.frozen()
    second.desk.type([PRINT])
    assert "1 imported, 0 added, 1 changed, 0 destroyed" in second.run(APPLY)
    assert world.playground.given("etcd") == before | {"ManagedBy": "terraform", "AutomaticReplacement": ""}
    assert (world.playground.describe("etcd") or {})["Tags"] == [{"Key": "cost:center", "Value": "a+b"}]
    assert world.frozen() == machines
    second.assert_empty_plan()


def replace_upgrade_and_release(world: World, configuration: Configuration, newer: str) -> None:
    before = instances(world)
    configuration.set(Replace1="green")
    configuration.run(APPLY)
    assert instances(world) != before
    configuration.set(EtcdVersion=world.playground.etcd_version(newer), Members="green")
    configuration.run(APPLY)
    assert world.playground.outputs("etcd")["EtcdVersion"] == newer
    assert world.names() == ["etcd-1"]

    machines, template = world.frozen(), installed(world.playground) / "etcd_resize_cli/release/template.yaml"
    template.write_text(
        template.read_text(encoding="utf-8").replace("An etcd cluster", "A new release", 1), "utf-8"
    )
    url = re.compile(r"template_url = .*")
    configuration.edit(*url.findall(configuration.text + configuration.desk.type(["etcd-resize terraform"])))
    configuration.run(APPLY)
    deployed = world.playground.client("cloudformation").get_template(StackName="etcd")["TemplateBody"]
    assert "A new release" in str(deployed)

    configuration.set(Tls="off")
    configuration.run(APPLY, status=1)
    assert "Tls" in configuration.desk.type(["etcd-resize why"])
    assert world.frozen() == machines
    configuration.set(Tls="on")


def delete(world: World, configuration: Configuration) -> None:
    s3, bucket = world.playground.client("s3"), world.playground.outputs("etcd")["SnapshotsBucket"]

    def snapshots() -> set[str]:
        return {
            entry["Key"]
            for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]
            if entry["Key"].endswith(".db")
        }

    before = snapshots()
    assert "prevent_destroy" in configuration.run(DESTROY, status=1)
    assert world.is_whole(1)
    configuration.edit("prevent_destroy = true", "prevent_destroy = false")
    configuration.run(DESTROY)
    assert (world.exists, world.machines) == (False, [])
    assert snapshots() - before, "there is a last snapshot"
