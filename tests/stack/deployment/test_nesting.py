"""Nest the cluster with CloudFormation, sam and the real CDK, as docs/guides/nesting.md describes."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World
from scripts import release
from tests.support.account.advice import find_advice
from tests.support.checkout.doc_pages import read_code_samples, read_command_blocks, read_commands_inline
from tests.support.checkout.doc_shell import DocShell
from tests.support.processes.cdk import EXAMPLE_DIR, build_cdk_variables, require_cdk_tool

pytestmark = [pytest.mark.long, pytest.mark.stack]

STACK_NAME, RELEASE_BUCKET = "Platform", "nested-releases"
ENDPOINT = "https://etcd.platform.internal:2379"


class NestingUser:
    """A user who has uploaded the release, and follows the page in a folder of their own."""

    def __init__(self, world: World, folder: Path, template_url: str) -> None:
        self.world, self.playground, self._template_url = world, world.playground, template_url
        self.shell = DocShell(world, folder)
        (folder / "samconfig.toml").unlink()

    def save(self, name: str, text: str) -> None:
        """Save a file of the page, with the release's URL, and with addresses that the playground can use."""
        text = re.sub(
            r"10\.0\.(\d)\.0/", lambda match: f"{self.playground.network}.{128 + int(match[1])}.0/", text
        )
        (self.shell.folder / name).write_text(text.replace("<URL>", self._template_url), encoding="utf-8")

    def edit(self, name: str, old: str, new: str) -> None:
        text = (self.shell.folder / name).read_text(encoding="utf-8")
        assert text.count(old) == 1
        self.save(name, text.replace(old, new))

    def run(self, commands: Sequence[str], size: int = 3, answers: str = "") -> str:
        """Run commands of the page for a cluster of this size."""
        script = "\n".join(commands).replace("<URL>", self._template_url)
        return self.shell.run_verbatim([script.replace("ClusterSize=3", f"ClusterSize={size}")], answers)

    def run_etcdctl(self, arguments: str) -> str:
        connect = f'eval "$(etcd-resize connect --stack {self.get_cluster_stack()} 2>/dev/null)"'
        return self.run([connect, f"etcdctl {arguments}"])

    def get_cluster_stack(self) -> str:
        return self.playground.get_physical_ids(STACK_NAME)["Etcd"]

    def list_instance_types(self) -> list[str]:
        """Return the type of each of the cluster's instances, as EC2 reports it."""
        physical_ids = self.playground.get_physical_ids(STACK_NAME)
        instance_ids = [value for path, value in physical_ids.items() if path.endswith("Instance")]
        reservations = self.playground.client("ec2").describe_instances(InstanceIds=instance_ids)[
            "Reservations"
        ]
        return [instance["InstanceType"] for entry in reservations for instance in entry["Instances"]]

    def assert_cluster_has_its_key(self, size: int) -> None:
        (check_commands,) = read_command_blocks("docs/guides/nesting.md")["Check the cluster"]
        (add_client,) = read_command_blocks("docs/guides/nesting.md")["Connect your clients"]
        printed = self.run([*check_commands, *add_client])
        assert "client-key.pem" in printed
        assert "arn:aws:cloudformation" not in printed
        assert self.run_etcdctl("member list").count(", started, ") == size
        assert self.run_etcdctl("get kept --print-value-only") == "value\n"
        assert (
            self.run([f"etcd-resize etcdctl --stack {self.get_cluster_stack()} get kept"]) == "kept\nvalue\n"
        )
        assert self.playground.get_outputs(STACK_NAME)["EtcdEndpoint"] == ENDPOINT

    @contextmanager
    def expect_deletion(self) -> Iterator[None]:
        """Assert that the block deletes the stack after a last snapshot, and keeps the uploaded release."""
        bucket = self.playground.get_outputs(self.get_cluster_stack())["SnapshotsBucket"]
        snapshots, uploads = self._list_keys(bucket, "etcd/snapshots/"), self._list_keys(RELEASE_BUCKET)
        stack_id = self.playground.get_stack_id(STACK_NAME)

        yield

        assert self.playground.wait_for_stack_operation(stack_id) == "DELETE_COMPLETE"
        assert self._list_keys(bucket, "etcd/snapshots/") > snapshots
        assert self._list_keys(RELEASE_BUCKET) == uploads

    def _list_keys(self, bucket: str, prefix: str = "") -> set[str]:
        listed = self.playground.client("s3").list_objects_v2(Bucket=bucket, Prefix=prefix)
        return {entry["Key"] for entry in listed.get("Contents", ())}


@pytest.fixture(scope="module")
def template_url(playground: Playground, tmp_path_factory: pytest.TempPathFactory) -> str:
    """Upload a release of the playground's build, and return the URL that ``upload.sh`` prints."""
    if playground.kind == "container":
        pytest.skip("a container checks the sum of its etcd, which the page's templates do not pass")
    folder = tmp_path_factory.mktemp("release")
    release.write_zips_templates_and_release_files(playground.directory / "build", folder / "release")
    script = str(folder / "release/upload.sh")
    printed = playground.run_command("sh", script, RELEASE_BUCKET, timeout=300).stdout
    return str(re.findall(r"https://\S+/template\.yaml", printed)[0])


@pytest.fixture
def user(
    playground: Playground, new_world: Callable[[Playground, str], World], template_url: str, tmp_path: Path
) -> NestingUser:
    return NestingUser(new_world(playground, STACK_NAME), tmp_path / "project", template_url)


@contextmanager
def import_endpoint(playground: Playground) -> Iterator[None]:
    """Let another stack import the exported endpoint while the block runs."""
    template = {
        "Resources": {"Nothing": {"Type": "AWS::CloudFormation::WaitConditionHandle"}},
        "Outputs": {"Endpoint": {"Value": {"Fn::ImportValue": f"{STACK_NAME}-EtcdEndpoint"}}},
    }
    playground.client("cloudformation").create_stack(StackName="importer", TemplateBody=json.dumps(template))
    try:
        assert playground.wait_for_stack_operation("importer") == "CREATE_COMPLETE"
        yield
    finally:
        World(playground, "importer").delete()


def test_template_for_cloudformation_is_resized_while_imported_and_restored_after_its_deletion(
    user: NestingUser,
) -> None:
    template, _ = read_code_samples("docs/guides/nesting.md", "yaml")
    deploy, delete = read_command_blocks("docs/guides/nesting.md")["CloudFormation"]
    user.save("platform.yaml", template)

    user.run(deploy, size=1)
    user.run_etcdctl("put kept value")
    with import_endpoint(user.playground):
        user.run(deploy)
    user.assert_cluster_has_its_key(3)

    with user.expect_deletion():
        user.run(delete)

    (list_snapshots,) = read_command_blocks("docs/guides/nesting.md")["Restore a deleted cluster"]
    printed = user.run(list_snapshots)
    assert "VpcId=" not in printed
    (snapshot,) = re.findall(r"RestoreFrom=(\S+)", printed)

    user.edit("platform.yaml", "        Domain:", f"        RestoreFrom: {snapshot}\n        Domain:")
    user.run(deploy, size=1)
    user.save("platform.yaml", template)
    user.run(deploy, size=1)
    user.assert_cluster_has_its_key(1)

    with user.expect_deletion():
        user.run(delete)


def test_parent_changes_the_instance_type_and_cannot_take_it_back_by_omitting_it(user: NestingUser) -> None:
    template, _ = read_code_samples("docs/guides/nesting.md", "yaml")
    deploy, delete = read_command_blocks("docs/guides/nesting.md")["CloudFormation"]
    user.save("platform.yaml", template)
    user.run(deploy, size=1)
    user.run_etcdctl("put kept value")

    user.edit("platform.yaml", "        Domain:", "        InstanceType: t4g.medium\n        Domain:")
    user.run(deploy, size=1)
    assert user.list_instance_types() == ["t4g.medium"]

    user.save("platform.yaml", template)
    user.run(["! " + "\n".join(deploy)], size=1)
    assert user.world.wait_for_stack_operation() == "UPDATE_ROLLBACK_COMPLETE"
    explanation = " ".join(user.run([f"etcd-resize why --stack {STACK_NAME}"]).split())
    assert "would go from InstanceType=t4g.medium to t4g.small" in explanation
    assert user.list_instance_types() == ["t4g.medium"]
    user.assert_cluster_has_its_key(1)

    with user.expect_deletion():
        user.run(delete)


def test_rollback_that_a_terminated_instance_has_stopped_is_repaired(user: NestingUser) -> None:
    template, _ = read_code_samples("docs/guides/nesting.md", "yaml")
    deploy, delete = read_command_blocks("docs/guides/nesting.md")["CloudFormation"]
    deploy_with_tag = "\n".join(deploy) + " --tags team=orders"
    user.save("platform.yaml", template)
    user.run(deploy)
    user.run_etcdctl("put kept value")

    instance = user.playground.get_physical_ids(STACK_NAME)["Etcd/Member2/Instance"]
    user.playground.unprotect_instances(instance)
    ec2 = user.playground.client("ec2")
    ec2.terminate_instances(InstanceIds=[instance])
    ec2.get_waiter("instance_terminated").wait(InstanceIds=[instance], WaiterConfig={"Delay": 1})
    user.run([f"! {deploy_with_tag}"])
    assert user.world.wait_for_stack_operation() == "UPDATE_ROLLBACK_FAILED"

    (command,) = read_commands_inline("docs/guides/nesting.md", "etcd-resize repair")
    repair = command.replace("$nested", user.get_cluster_stack()) + " --yes"
    (continue_rollback,) = re.findall("run (aws .+)", user.run([f"! {repair}"]))
    user.run([continue_rollback])
    assert user.world.wait_for_stack_operation() == "UPDATE_ROLLBACK_COMPLETE"

    status = user.run([f"! etcd-resize status --stack {user.get_cluster_stack()}"])
    user.run([find_advice(status), deploy_with_tag])
    user.assert_cluster_has_its_key(3)

    with user.expect_deletion():
        user.run(delete)


def test_parent_deploys_a_stack_that_has_its_own_role_once_it_passes_the_boundary(user: NestingUser) -> None:
    template, _ = read_code_samples("docs/guides/nesting.md", "yaml")
    deploy, delete = read_command_blocks("docs/guides/nesting.md")["CloudFormation"]
    user.save("platform.yaml", template)
    user.run(deploy, size=1)
    nested = user.get_cluster_stack()

    user.run(["etcd-resize role --whole-account", f"etcd-resize deploy --stack {nested}"])
    assert "RoleARN" not in (user.playground.describe_stack(nested) or {})

    user.run([f"etcd-resize deploy --stack {nested} --role-arn etcd-resize LogRetentionDays=7"])
    assert "RoleARN" in (user.playground.describe_stack(nested) or {})
    assert f"nested in {STACK_NAME}" in " ".join(user.run(["! etcd-resize role --delete"]).split())

    boundary = user.playground.get_stack_parameters(nested)["PermissionsBoundary"]
    user.edit("platform.yaml", "AlarmEmail:", f"PermissionsBoundary: {boundary}\n        AlarmEmail:")
    user.run(deploy, size=2)

    with user.expect_deletion():
        user.run(delete)
    user.run(["etcd-resize role --delete"])


@pytest.mark.parametrize("is_application", [False, True])
def test_template_for_sam_is_resized_and_its_deletion_keeps_the_release(
    user: NestingUser, *, is_application: bool
) -> None:
    template, additions = read_code_samples("docs/guides/nesting.md", "yaml")
    deploy, delete = read_command_blocks("docs/guides/nesting.md")["sam"]
    user.save("template.yaml", template)
    user.edit("template.yaml", "Resources:\n", f"{additions}\n")
    if is_application:
        user.edit("template.yaml", "AWS::CloudFormation::Stack", "AWS::Serverless::Application")
        user.edit("template.yaml", "TemplateURL:", "Location:")

    user.run(deploy, size=1)
    user.run_etcdctl("put kept value")
    user.run(deploy)
    user.assert_cluster_has_its_key(3)

    with user.expect_deletion():
        user.run(delete, answers="y\n" * 5)


def install_cdk_example(user: NestingUser, home: Path) -> None:
    """Copy the example into the user's folder, and put the locked CDK on the shell's PATH."""
    folders = [require_cdk_tool(find).parent for find in (tools.find_cdk, tools.find_cdk_python)]
    variables = {**build_cdk_variables(home), "PATH": ":".join([*map(str, folders), "$PATH"])}
    user.shell.run_and_keep_environment([f'export {name}="{value}"' for name, value in variables.items()])

    shutil.copytree(EXAMPLE_DIR, user.shell.folder, dirs_exist_ok=True)
    user.save("app.py", (EXAMPLE_DIR / "app.py").read_text(encoding="utf-8"))
    # The CDK would download its notices, and ask questions that only a terminal can answer.
    user.edit("cdk.json", "{", '{"notices": false, "requireApproval": "never",')


def test_cdk_creates_resizes_renames_and_deletes_the_cluster(user: NestingUser, tmp_path: Path) -> None:
    (bootstrap, deploy), (destroy,) = read_command_blocks("docs/guides/nesting.md")["The AWS CDK"]
    install_cdk_example(user, tmp_path / "home")

    user.edit("app.py", "size=3", "size=1")
    user.run([bootstrap, deploy])
    user.run_etcdctl("put kept value")
    cluster_stack = user.get_cluster_stack()

    user.edit("app.py", "size=1", "size=3")
    user.edit("app.py", '"Database"', '"Renamed"')
    user.run([deploy])
    user.assert_cluster_has_its_key(3)

    user.edit("app.py", "size=3", 'size=3, logical_id="Other"')
    user.run([f"! {deploy}"])
    assert user.world.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "restore its logical ID" in " ".join(user.run([f"etcd-resize why --stack {STACK_NAME}"]).split())
    assert user.get_cluster_stack() == cluster_stack
    assert user.run_etcdctl("get kept --print-value-only") == "value\n"

    with user.expect_deletion():
        user.run([f"{destroy} --force"])
