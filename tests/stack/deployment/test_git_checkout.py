"""Test the documented ways to deploy from a real clone: with sam as AWS ships it, and with the sam of `make build`."""

from __future__ import annotations

import os
import re
import shlex
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.host.tools import TOOLS_DIR, find_sam
from playground.host.waiting import wait_until
from playground.load.world import World
from scripts.history import LATEST_RELEASE, read_release_files
from tests.support.checkout.doc_pages import read_code_samples, read_command_blocks, read_commands_inline
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.git_origin import OriginRepository
from tests.support.processes.addresses import COMMAND_NETWORK, find_free_port
from tests.support.processes.etcd import require_etcd
from tests.support.stacks.sam_uploads import list_uploaded_objects

pytestmark = pytest.mark.stack

NewWorld = Callable[[Playground, str], World]

STACK_NAME = "etcd"
"""The stack name in samconfig.toml."""
PROD_ENVIRONMENT = """
[prod.deploy.parameters]
stack_name = "etcd"
resolve_s3 = true
capabilities = "CAPABILITY_IAM CAPABILITY_AUTO_EXPAND"
fail_on_empty_changeset = false
"""
UPLOAD_BUCKET = "etcd-etcd-resize-000000000000-us-east-1"
"""The bucket to which the command uploads the files of the default role's stacks."""
UP_TO_DATE_MESSAGE = "Stack etcd is up to date"
ROLLBACK_TIMEOUT_SECONDS = 30
GUIDED_ANSWER_COUNT = 200
"""More answers than ``sam deploy --guided`` has questions. It asks for each parameter."""


@pytest.fixture
def new_account(tmp_path: Path) -> Iterator[Playground]:
    """Start a playground that has none of the roles, stacks and buckets of other tests."""
    with Playground(
        tmp_path / "playground", network=COMMAND_NETWORK, port=find_free_port(), etcd=require_etcd()
    ) as playground:
        yield playground


def edit_size_and_preview(desk: DocShell, old_line: str, new_line: str) -> None:
    """Set five members in samconfig.toml, and assert that the manual's preview for sam shows the growth."""
    file = desk.folder / "samconfig.toml"
    file.write_text(file.read_text(encoding="utf-8").replace(old_line, new_line), encoding="utf-8")
    preview_commands = read_commands_inline("docs/guides/resizing.md", "etcd-resize deploy")
    assert f"from 3 to 5. To preview that, run {preview_commands[0]}\n" in desk.run_verbatim(
        ["etcd-resize status 2>&1"]
    )
    assert "joining: etcd-4, etcd-5\n" in desk.run_commands(preview_commands)


def assert_pages_show_the_progress(progress: str) -> None:
    _, readme_sample, _, _ = read_code_samples("README.md", "text")
    guide_sample, _ = read_code_samples("docs/guides/resizing.md", "text")
    for sample in (readme_sample, guide_sample):
        assert_output_matches(progress, sample)


def write_first_key(desk: DocShell) -> None:
    """Write the README's key, and leave the shell set up for etcdctl."""
    (key_step,) = read_command_blocks("README.md")["Write a key"]
    _, _, key_output, _ = read_code_samples("README.md", "text")
    assert desk.run_commands(key_step).endswith(key_output)

    (connect_commands,) = read_command_blocks("docs/guides/clients.md")["Set up etcdctl"]
    desk.run_and_keep_environment(connect_commands)


@pytest.mark.ci
def test_readme_commands_work_from_a_fresh_clone_to_deletion(new_account: Playground, tmp_path: Path) -> None:
    playground, buckets_before = new_account, list_buckets(new_account)
    (*install_step, role_command, save_command), create_step, resize_step = read_command_blocks("README.md")[
        "Create and resize a cluster"
    ]
    create_output, *_ = read_code_samples("README.md", "text")
    resize_diff, _ = read_code_samples("README.md", "diff")
    ((build_example_command, *_),) = read_command_blocks("examples/README.md")["Without TLS"]
    (delete_command, delete_role_command), purge_step = read_command_blocks("README.md")["Delete the cluster"]
    (preview_commands,) = read_command_blocks("docs/guides/resizing.md")["Preview a change"]
    world, origin = World(playground, STACK_NAME), OriginRepository(tmp_path / "origin")
    desk = DocShell(world, tmp_path / "clone", origin)
    file = desk.folder / "samconfig.toml"
    remove_from_path(desk, "uv")
    desk.run_and_keep_environment(install_step, {"~/.venvs/etcd-resize": str(tmp_path / "python")})
    desk.run_verbatim([role_command])
    assert desk.run_verbatim(["command -v etcd-resize"]) == f"{tmp_path}/python/bin/etcd-resize\n"
    assert "Saved in [default.deploy.parameters]" in desk.run_verbatim([save_command])
    old_line, new_line = (line[1:] for line in resize_diff.splitlines())
    assert old_line in file.read_text(encoding="utf-8").splitlines()
    desk.add_playground_parameters()
    assert_nothing_is_deployed(world, desk, "sam deploy")

    desk.use_printed_policy(
        "deploy"
    )  # Only the creation of the role and of sam's bucket needs an administrator.
    assert_output_matches(desk.run_verbatim(create_step), create_output)
    assert (desk.folder / ".tools/uv/bin/uv").exists()
    assert desk.run_commands(["git status --short --untracked-files=no"]) == " M samconfig.toml\n"
    assert (playground.describe_stack(STACK_NAME) or {})["RoleARN"].endswith(":role/etcd-resize-etcd")
    before = playground.get_stack_parameters(STACK_NAME), world.fingerprint_machines()
    desk.run_commands(["etcd-resize samconfig --save --config-env again --stack etcd"])
    assert UP_TO_DATE_MESSAGE in desk.run_commands(["sam deploy --config-env again"])
    assert "joining: etcd-4, etcd-5\n" in desk.run_commands(preview_commands)
    assert (playground.get_stack_parameters(STACK_NAME), world.fingerprint_machines()) == before, (
        "neither an environment for the existing stack nor a dry run changes anything"
    )
    edit_size_and_preview(desk, old_line, new_line)
    assert_pages_show_the_progress(follow_resize(world, desk, resize_step))

    before = playground.get_stack_parameters(STACK_NAME), world.fingerprint_machines()
    with pytest.raises(AssertionError, match="UPDATE_ROLLBACK_COMPLETE"):
        desk.run_commands([build_example_command, "sam deploy"])
    assert "Update of resource type is not permitted" in playground.get_failure_reason(STACK_NAME)
    assert (playground.get_stack_parameters(STACK_NAME), world.fingerprint_machines()) == before, (
        "the build of an example does not replace the cluster"
    )
    write_first_key(desk)
    assert_bundle_is_private(desk.config_folder)
    assert "pem" not in desk.run_commands(["git status --short"]), "nobody may commit a client's private key"
    assert desk.run_commands(["etcdctl get hello --print-value-only"]) == "world\n"

    snapshots_bucket = playground.get_outputs(STACK_NAME)["SnapshotsBucket"]
    desk.run_verbatim([delete_command], answers=f"{STACK_NAME}\n")
    desk.run_verbatim(["unset AWS_SESSION_TOKEN", delete_role_command])
    assert_only_the_data_remains(world, snapshots_bucket)
    (sam_bucket,) = {path.partition("/")[0] for path in list_uploaded_objects(playground)}
    assert list_buckets(playground) - buckets_before == {UPLOAD_BUCKET, sam_bucket, snapshots_bucket}
    assert snapshots_bucket.startswith("etcd-snapshots-")

    desk.run_verbatim(["unset AWS_SESSION_TOKEN", *purge_step], answers=f"{STACK_NAME}\n")
    assert list_buckets(playground) - buckets_before == {UPLOAD_BUCKET, sam_bucket}


@pytest.mark.long
def test_sam_and_the_aws_cli_alone_lead_to_a_resize_a_first_key_and_the_clean_up(
    new_account: Playground, tmp_path: Path
) -> None:
    if not new_account.in_vpc_prefix:
        pytest.skip("the first key needs the cluster's DNS name, and only root can open port 53")
    look_up_step, deploy_step, host_step, clean_up_step = read_command_blocks(
        "docs/guides/deployment-tools.md"
    )["sam alone"]
    # A process machine has neither sshd nor cloud-init. test_first_key.py runs these commands on a host that boots.
    _, (_, *write_commands), _ = read_command_blocks("docs/guides/clients.md")["Write your first key"]
    world, host, ec2 = (
        World(new_account, STACK_NAME),
        World(new_account, "trial-host"),
        new_account.client("ec2"),
    )
    buckets_before = list_buckets(new_account)
    (endpoint,) = ec2.describe_vpc_endpoints()["VpcEndpoints"]
    ec2.delete_vpc_endpoints(VpcEndpointIds=[endpoint["VpcEndpointId"]])
    desk = DocShell(world, tmp_path / "clone", OriginRepository(tmp_path / "origin"))
    remove_from_path(desk, "etcd-resize")
    desk.run_and_keep_environment(["unset AWS_REGION"])
    assert desk.run_verbatim(["! command -v etcd-resize && command -v sam"]) == f"{find_sam()}\n"
    assert desk.run_verbatim([*look_up_step, 'echo "$subnets"']).count("subnet-") == 3

    (new_account.control_dir / "not-offered").write_text("t4g.small us-east-1b\n", encoding="utf-8")
    printed = desk.run_verbatim(
        [*look_up_step, *deploy_step, *host_step, 'echo "$host"', 'cd "$keys"', *write_commands]
    )
    assert printed.split()[-4:] == [new_account.get_outputs(host.stack)["Address"], "OK", "hello", "world"]
    assert len(world.list_member_names()) == 5
    assert "RoleARN" not in (new_account.describe_stack(STACK_NAME) or {})
    subnet_ids = new_account.get_stack_parameters(STACK_NAME)["SubnetIds"].split(",")
    subnets = ec2.describe_subnets(SubnetIds=subnet_ids)["Subnets"]
    assert sorted(subnet["AvailabilityZone"] for subnet in subnets) == ["us-east-1a", "us-east-1c"]
    assert_bundle_is_private(desk.folder / "etcd-client")

    snapshots_bucket = new_account.get_outputs(STACK_NAME)["SnapshotsBucket"]
    desk.run_verbatim(clean_up_step, answers="y\n" * 5)
    wait_until(lambda: not host.exists, "the host's stack is deleted")
    assert not world.exists
    assert_only_the_data_remains(world, snapshots_bucket)
    assert len(list_buckets(new_account) - buckets_before) == 2


@pytest.mark.long
def test_route_with_a_prefix_works_from_a_fresh_clone_to_deletion(
    new_account: Playground, tmp_path: Path
) -> None:
    set_up_step, *_ = read_command_blocks("README.md")["Create and resize a cluster"]
    (role_command, save_command, create_command), resize_step, delete_step = read_command_blocks(
        "docs/guides/deployment-tools.md"
    )["sam with a role for one prefix"]
    world = World(new_account, "orders-etcd")
    desk = DocShell(world, tmp_path / "clone", OriginRepository(tmp_path / "origin"))
    desk.run_and_keep_environment(set_up_step[:3], {"~/.venvs/etcd-resize": str(tmp_path / "python")})
    refusal = desk.run_verbatim([role_command, "! etcd-resize samconfig --save"])
    assert refusal.splitlines()[-1].strip() == save_command, "the README's next step leads to this route"
    desk.run_verbatim([save_command])
    desk.add_playground_parameters()
    desk.run_verbatim([create_command])
    assert list_service_roles(new_account) == ["etcd-resize-orders"]

    first_machines = world.fingerprint_machines()
    desk.run_verbatim(["sed -i s/ClusterSize=3/ClusterSize=5/ samconfig.toml"])
    assert "orders-etcd is fine: 5 of 5" in desk.run_verbatim(resize_step)
    assert first_machines.items() <= world.fingerprint_machines().items()

    snapshots_bucket = new_account.get_outputs(world.stack)["SnapshotsBucket"]
    desk.run_verbatim(delete_step, answers=f"{world.stack}\n")
    assert_only_the_data_remains(world, snapshots_bucket)
    assert "orders-etcd-resize-000000000000-us-east-1" in list_buckets(new_account)


@pytest.mark.long
def test_sam_delete_spares_the_other_stack_of_a_samconfig_outside_the_clone(
    new_account: Playground, tmp_path: Path
) -> None:
    desk = DocShell(
        World(new_account, "orders-prod"), tmp_path / "clone", OriginRepository(tmp_path / "origin")
    )
    (desk.folder / ".tools").symlink_to(TOOLS_DIR)
    file, names = tmp_path / "samconfig.toml", ("prod", "test")
    select = f"--config-file {file} --config-env"
    desk.run_verbatim(["etcd-resize role --prefix orders"])
    desk.run_verbatim(
        [f"etcd-resize samconfig --save {select} {name} --stack orders-{name}" for name in names]
    )
    desk.add_playground_parameters(file)
    desk.run_verbatim([f"sed -i s/ClusterSize=3/ClusterSize=1/ {file}", f"sam build {select} test"])
    desk.run_verbatim([f"sam deploy {select} {name}" for name in names])
    assert "Deleting S3 object" in desk.run_verbatim([f"sam delete {select} test --no-prompts"])
    desk.run_verbatim([f"etcd-resize resize 2 {select} prod --yes"])
    assert "orders-prod works, but needs attention: 2 of 2" in desk.run_verbatim(
        [f"etcd-resize status {select} prod"]
    )


@pytest.mark.long
def test_guided_deployment_creates_a_stack_that_survives_sam_delete_of_other_stacks(
    new_account: Playground, tmp_path: Path
) -> None:
    (*_, role_command, save_command), *_ = read_command_blocks("README.md")["Create and resize a cluster"]
    desk = DocShell(World(new_account, STACK_NAME), tmp_path / "clone", OriginRepository(tmp_path / "origin"))
    (desk.folder / ".tools").symlink_to(TOOLS_DIR)
    desk.run_verbatim([role_command, save_command, f"{save_command} --config-env dev --stack etcd-dev"])
    desk.add_playground_parameters()
    desk.run_verbatim(["sed -i s/ClusterSize=3/ClusterSize=1/ samconfig.toml", "sam build"])

    desk.run_verbatim(["sam deploy --guided --config-env dev"], answers="\n" * GUIDED_ANSWER_COUNT)
    desk.run_verbatim(["sam deploy --config-env dev"])

    for deploy_command, selector in (
        ("etcd-resize deploy", "--config-env default"),
        ("sam deploy", "--config-env dev --stack-name etcd-test"),
    ):
        desk.run_verbatim([f"{deploy_command} {selector}"])
        uploads = list_uploads(new_account)
        desk.run_verbatim([f"sam delete {selector} --no-prompts"])
        assert list_uploads(new_account) == uploads, deploy_command

    desk.run_verbatim(["etcd-resize resize 2 --config-env dev --yes"])


@pytest.mark.long
def test_sam_of_make_build_and_the_samconfig_of_the_last_release_keep_working(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    ((*make_build_commands, create_command),) = read_command_blocks("CONTRIBUTING.md")[
        "Deploy with the clone's own sam"
    ]
    (stack_options_commands,) = read_command_blocks("docs/guides/deployment-tools.md")[
        "Tags and other stack options"
    ]
    redeploy_commands = read_commands_inline(
        "docs/reference/parameters.md", "sam deploy --parameter-overrides"
    )
    world, origin = new_world(playground, STACK_NAME), OriginRepository(tmp_path / "origin")
    desk = DocShell(world, tmp_path / "clone", origin)
    old_config = desk.folder / "old.toml"
    old_config.write_text(
        read_release_files(LATEST_RELEASE)["samconfig.toml"] + PROD_ENVIRONMENT, encoding="utf-8"
    )
    plain_sam, deploy_old = shlex.quote(str(find_sam())), "deploy --config-file old.toml"
    (desk.folder / ".tools").symlink_to(TOOLS_DIR)
    built = desk.run_and_keep_environment(
        make_build_commands, {"make build": "make --old-file .tools/sam/stamp build"}
    )
    assert "--guided" not in built, "it writes the size into samconfig.toml"
    desk.run_commands(["etcd-resize role --whole-account"])  # The account of the last release has this role.
    desk.deploy([create_command], {"ClusterSize=3": "ClusterSize=1"})
    before = world.fingerprint_machines()
    desk.run_commands(redeploy_commands, {"ClusterSize=3": "ClusterSize=1"})
    assert UP_TO_DATE_MESSAGE in desk.run_commands([f"{plain_sam} {deploy_old}"])

    desk.run_commands(stack_options_commands)
    (origin.folder / "functions/etcd_resize/new.py").touch()
    origin.commit()
    desk.run_commands(["git pull --quiet"])
    assert_nothing_is_deployed(world, desk, "sam deploy")

    desk.deploy(["sam build", f"sam {deploy_old}"])
    assert read_tag_names(playground) == {"team", "cost-center"}, "this sam keeps the tags"
    assert (playground.describe_stack(STACK_NAME) or {})["EnableTerminationProtection"]
    assert UP_TO_DATE_MESSAGE in desk.run_commands(
        ["sam build --config-file old.toml", f"sam {deploy_old} --config-env prod"]
    )
    assert world.fingerprint_machines() == before
    desk.run_commands(["etcd-resize deploy --termination-protection off"])


@pytest.mark.long
def test_function_without_its_packages_reports_that_and_rolls_back_quickly(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    (resize_commands,) = read_command_blocks("docs/guides/deployment-tools.md")["sam"]
    world = new_world(playground, STACK_NAME)
    world.resize(1)
    before = world.fingerprint_machines()
    desk = DocShell(world, tmp_path / "clone", OriginRepository(tmp_path / "origin"))
    (desk.folder / "run-sam-build-first").touch()  # This disables the template's own guard.
    sources = {"sam deploy": "sam deploy --template-file template.yaml", "ClusterSize=5": "ClusterSize=2"}
    with pytest.raises(AssertionError, match="UPDATE_ROLLBACK_COMPLETE"):
        desk.run_commands(resize_commands, sources)
    assert "without its packages" in playground.get_failure_reason(STACK_NAME)
    stack_records = [
        record
        for record in world.journal_records
        if (record["kind"], record.get("stack")) == ("stack", STACK_NAME)
    ]
    status_times = {record["status"]: record["at"] for record in stack_records}
    assert (
        status_times["UPDATE_ROLLBACK_COMPLETE"] - status_times["UPDATE_IN_PROGRESS"]
        < ROLLBACK_TIMEOUT_SECONDS
    )
    assert world.fingerprint_machines() == before


@pytest.mark.long
def test_a_resize_without_a_checkout_changes_nothing_but_the_size(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    (cli_resize_commands,) = read_command_blocks("docs/guides/resizing.md")["Change the number of members"]
    world = new_world(playground, STACK_NAME)
    world.resize(1, Members="green", VolumeSize="30", ClientCidr="127.0.0.0/9")
    before, first = world.playground.get_stack_parameters(world.stack), world.fingerprint_machines()
    commands = [playground.get_outputs(STACK_NAME)["ResizeCommand"]]
    desk = DocShell(world, tmp_path / "desk")
    desk.run_commands(commands, {"ParameterValue=5": "ParameterValue=2"})
    wait_until(lambda: playground.get_stack_status(STACK_NAME) == "UPDATE_COMPLETE", "the update")
    assert world.playground.get_stack_parameters(world.stack) == {**before, "ClusterSize": "2"}
    assert world.list_member_names() == ["etcd-1", "etcd-2"]
    assert world.fingerprint_machines()["etcd-1"] == first["etcd-1"]

    desk.deploy(cli_resize_commands, {"resize 5": "resize 1"})
    assert (world.playground.get_stack_parameters(world.stack), world.fingerprint_machines()) == (
        before,
        first,
    )


def follow_resize(world: World, desk: DocShell, resize_step: list[str]) -> str:
    """Resize in one shell and follow it in another, assert that nothing is replaced, and return the progress."""
    (status_step,) = read_command_blocks("docs/guides/resizing.md")["Follow an update"]
    first_machines = world.fingerprint_machines()
    with ThreadPoolExecutor() as pool:
        deployment = pool.submit(desk.run_verbatim, resize_step)
        wait_until(lambda: deployment.done() or world.status == "UPDATE_IN_PROGRESS", "the update")
        progress = desk.run_verbatim(status_step)
    assert re.search(r"Modify +Cluster +Custom::EtcdCluster +Conditional", deployment.result())
    assert first_machines.items() <= world.fingerprint_machines().items(), "a resize replaces nothing"
    return progress


def remove_from_path(desk: DocShell, program: str) -> None:
    """Remove each folder that contains a program from the shell's PATH, because a user need not have that program."""
    entries = desk.run_commands(['printf %s "$PATH"']).split(os.pathsep)
    path = [entry for entry in entries if not shutil.which(program, path=entry)]
    desk.run_and_keep_environment([f"export PATH={shlex.quote(os.pathsep.join(path))} UV="])


def assert_output_matches(output: str, sample: str) -> None:
    """Assert that the output has the lines of the manual's sample in the same order, with any timestamps."""
    printed, expected = (re.sub(r"\d\d:\d\d:\d\d", "TIME", text).splitlines() for text in (output, sample))
    remaining = iter(printed)
    assert all(line in remaining for line in expected if line != "…"), output


def assert_only_the_data_remains(world: World, bucket: str) -> None:
    """Assert that the instances and the service role are gone, and that the bucket has the last snapshot."""
    assert (world.machines, list_service_roles(world.playground)) == ([], [])
    assert world.playground.client("s3").list_objects_v2(Bucket=bucket, Prefix="etcd/snapshots/last-")[
        "KeyCount"
    ]


def list_service_roles(playground: Playground) -> list[str]:
    roles = playground.client("iam").list_roles()["Roles"]
    return [role["RoleName"] for role in roles if role["RoleName"].startswith("etcd-resize")]


def list_buckets(playground: Playground) -> set[str]:
    return {bucket["Name"] for bucket in playground.client("s3").list_buckets()["Buckets"]}


def list_uploads(playground: Playground) -> set[str]:
    """Return the files that the command and sam have uploaded."""
    objects = playground.client("s3").list_objects_v2(Bucket=UPLOAD_BUCKET).get("Contents", [])
    return {item["Key"] for item in objects} | list_uploaded_objects(playground)


def read_tag_names(playground: Playground) -> set[str]:
    return {tag["Key"] for tag in (playground.describe_stack(STACK_NAME) or {})["Tags"]}


def assert_nothing_is_deployed(world: World, desk: DocShell, command: str) -> None:
    """Assert that a deployment fails with a message that says what to do, and leaves the stack as it is."""
    before = world.playground.describe_stack(STACK_NAME)
    with pytest.raises(AssertionError, match=r"does not exist \S+/run-sam-build-first"):
        desk.run_commands([command])
    assert world.playground.describe_stack(STACK_NAME) == before


def assert_bundle_is_private(folder: Path) -> None:
    """Assert that only the owner can access the client's key, its certificates and their folder."""
    bundle = sorted(folder.rglob("*.pem"))
    assert [file.name for file in bundle] == ["ca.pem", "client-key.pem", "client.pem"]
    assert {path.stat().st_mode & 0o077 for path in (bundle[0].parent, *bundle)} == {0}
