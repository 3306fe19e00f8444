"""Follow the manual's answers to the questions of the first month, beside a production stack that must not change."""

from __future__ import annotations

import json
import re
import shlex
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from playground.client.local import Playground
from playground.host.tools import ROOT
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load.world import World
from tests.support.checkout.doc_pages import read_code_samples, read_command_blocks, read_commands_inline
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.git_origin import OriginRepository
from tests.support.fakes.stacks.same_name_stack import SameNameWorld
from tests.support.stacks.permissions import create_client, create_role

pytestmark = [pytest.mark.long, pytest.mark.stack]

SNAPSHOT_PLACEHOLDER = "s3://<bucket>/etcd/snapshots/<name>.db"


@pytest.fixture(scope="module")
def playground(empty_account: Playground) -> Playground:
    """Return a new account, in which the README creates the confined role."""
    return empty_account


@pytest.fixture(scope="module")
def production(playground: Playground) -> Iterator[World]:
    """Prepare the stack that the README creates."""
    world = SameNameWorld(playground, "etcd")
    yield world
    world.tear_down()


@pytest.fixture(scope="module")
def desk(production: World, tmp_path_factory: pytest.TempPathFactory) -> DocShell:
    """Create production with one member by the README's steps, and return the shell in that clone."""
    (*install_step, role_command, save_command), create_step, _ = read_command_blocks("README.md")[
        "Create and resize a cluster"
    ]
    folder = tmp_path_factory.mktemp("desk")
    shell = DocShell(production, folder / "clone", OriginRepository(folder / "origin"))
    shell.run_and_keep_environment(install_step, {"~/.venvs/etcd-resize": str(folder / "python")})
    shell.run_verbatim([role_command, save_command])

    shell.add_playground_parameters()
    shell.run_verbatim(["sed -i s/ClusterSize=3/ClusterSize=1/ samconfig.toml", *create_step])
    return shell


def run_etcdctl(desk: DocShell, stack: str, arguments: str) -> str:
    return desk.run_verbatim([f'eval "$(etcd-resize connect --stack {stack})"', f"etcdctl {arguments}"])


def test_development_cluster_is_created_from_the_clone_of_production(
    production: World, desk: DocShell, new_world: Callable[[Playground, str], World]
) -> None:
    playground = production.playground
    save_step, create_step = read_command_blocks("docs/guides/environments.md")[
        "A cheap cluster for development"
    ]
    cheap_parameters, _ = read_code_samples("docs/guides/environments.md", "toml")
    development = new_world(playground, "etcd-dev")
    before = playground.get_stack_parameters(production.stack), production.fingerprint_machines()

    desk.run_verbatim(save_step)
    desk.add_playground_parameters()
    file = desk.folder / "samconfig.toml"
    text = file.read_text(encoding="utf-8")
    file.write_text(text.replace('    "ClusterSize=3",', cheap_parameters.rstrip()), encoding="utf-8")

    assert "etcd-dev is fine: 1 of 1" in desk.run_verbatim(create_step)
    assert playground.get_stack_parameters(development.stack)["InstanceType"] == "t4g.micro"
    if playground.in_vpc_prefix:
        endpoints = playground.get_outputs(development.stack)["ClientEndpoints"]
        assert f"`{endpoints}`" in (ROOT / "docs/guides/environments.md").read_text(encoding="utf-8")
    assert (playground.get_stack_parameters(production.stack), production.fingerprint_machines()) == before


def test_data_of_production_is_copied_into_staging(
    production: World, desk: DocShell, new_world: Callable[[Playground, str], World]
) -> None:
    blocks = read_command_blocks("docs/guides/environments.md")
    (snapshot_step,) = blocks["Copy production's data into staging"]
    (copy_prefix_step,) = blocks["Copy some keys into an existing cluster"]
    delete_step, create_step = blocks["Copy the whole database"]
    staging = new_world(production.playground, "etcd-staging")
    staging.resize(1)
    run_etcdctl(desk, staging.stack, "put /config/color red")
    run_etcdctl(desk, production.stack, "put /config/color blue")
    run_etcdctl(desk, production.stack, "put /other/size 1")
    machines_before = production.fingerprint_machines()

    (snapshot,) = re.findall(r"s3://\S+\.db", desk.run_verbatim(snapshot_step))
    desk.run_commands(copy_prefix_step, {SNAPSHOT_PLACEHOLDER: snapshot}, answers=f"{staging.stack}\n")
    assert run_etcdctl(desk, staging.stack, "get --prefix /config/ --print-value-only").endswith("blue\n")
    assert "/other/size" not in run_etcdctl(desk, staging.stack, "get --prefix /other/")

    desk.run_verbatim(delete_step, answers=f"{staging.stack}\n")
    desk.run_commands(create_step, {SNAPSHOT_PLACEHOLDER: snapshot, "ClusterSize=1": "ClusterSize=1 …"})
    assert "/other/size" in run_etcdctl(desk, staging.stack, "get --prefix /other/")
    assert production.fingerprint_machines() == machines_before


def test_staging_with_its_own_role_reads_the_snapshot_but_no_private_key(
    production: World, desk: DocShell, request: pytest.FixtureRequest
) -> None:
    playground = production.playground
    (allow_step,) = read_command_blocks("docs/guides/environments.md")[
        "If staging has its own role, region or account"
    ]
    staging = World(playground, "staging-etcd")
    request.addfinalizer(lambda: desk.run_verbatim(["etcd-resize role --delete --prefix staging"]))
    request.addfinalizer(staging.tear_down)
    run_etcdctl(desk, production.stack, "put /copied yes")
    (snapshot,) = re.findall(r"s3://\S+\.db", desk.run_verbatim(["etcd-resize snapshot"]))
    restore_command = f"etcd-resize restore {snapshot} --stack {staging.stack} ClusterSize=1 …"

    desk.run_verbatim(["etcd-resize role --prefix staging"])
    refusal = desk.run_commands([f"! {restore_command}"])
    (advice,) = re.findall(r"^  (etcd-resize .*role .*)", refusal, re.MULTILINE)
    bucket = playground.get_outputs(production.stack)["SnapshotsBucket"]
    assert [line.replace("<bucket>", bucket).split()[-1] for line in allow_step] == [advice.split()[-1]]

    desk.run_verbatim([advice, "etcd-resize role --prefix staging --policy deploy > staging.json"])
    create_role(playground, "staging-pipeline", json.loads((desk.folder / "staging.json").read_bytes()))
    desk.run_commands([f"AWS_SESSION_TOKEN=role/staging-pipeline {restore_command}"])
    assert "/copied" in run_etcdctl(desk, staging.stack, "get /copied")

    s3 = create_client(playground, "s3", "staging-pipeline")
    for key in ("client/client-key.pem", "pki/function", "pki/authority"):
        with pytest.raises(ClientError, match="AccessDenied"):
            s3.get_object(Bucket=bucket, Key=f"etcd/{key}")


def test_example_adds_a_member_to_the_cluster_of_the_confined_role(
    production: World, desk: DocShell, new_world: Callable[[Playground, str], World]
) -> None:
    playground = production.playground
    (example_step,) = read_command_blocks("examples/README.md")["Add one member to another stack"]
    example, outputs = new_world(playground, "more"), playground.get_outputs(production.stack)
    names = re.findall(r"<(\w+)>", " ".join(example_step))
    replacements = {f"<{name}>": outputs[name] for name in names}

    desk.run_commands(example_step, {**replacements, "subnet-0aaaaaaaaaaaaaaaa": playground.subnet_ids[1]})
    assert production.list_member_names() == ["etcd-1", "more"]

    desk.run_verbatim(["sam delete --config-env example --stack-name more --no-prompts"])
    assert not example.exists
    assert "etcd is fine: 1 of 1" in desk.run_verbatim(["etcd-resize status"])


def test_container_connects_with_the_files_from_the_secret(production: World, desk: DocShell) -> None:
    """The playground has no ECS, so this test sets the variables as the container definition tells ECS to."""
    if not production.playground.in_vpc_prefix:
        pytest.skip("the endpoints are DNS names, and only root can open port 53")
    store_step, entrypoint = read_command_blocks("docs/guides/clients.md")["ECS and other containers"]
    page = (ROOT / "docs/guides/clients.md").read_text(encoding="utf-8")
    (sample,) = re.findall(r"```json\n(.*?)```", page, re.DOTALL)
    definition = json.loads(textwrap.dedent(sample))

    arn = desk.run_verbatim(store_step).splitlines()[-1]
    secret = production.playground.client("secretsmanager").get_secret_value(SecretId=arn)
    content = json.loads(secret["SecretString"])
    variables = {entry["name"]: entry["value"] for entry in definition["environment"]}
    for entry in definition["secrets"]:
        _, json_key, _, _ = entry["valueFrom"].split(":")
        variables[entry["name"]] = content[json_key]

    folder = desk.config_folder / "container"
    script = [
        *(f"export {name}={shlex.quote(value)}" for name, value in variables.items()),
        *(line.replace("/etc/etcd-client", str(folder)) for line in entrypoint),
        f"cd {folder}",
        'etcdctl --endpoints "$ETCD_ENDPOINTS" --cacert ca.pem --cert client.pem --key client-key.pem put from ecs',
    ]
    assert desk.run_verbatim(script).endswith("OK\n")
    assert (folder / "client-key.pem").stat().st_mode & 0o077 == 0


@pytest.mark.parametrize(
    ("variables", "errors"),
    [
        ("ETCDCTL_CACERT", "certificate signed by unknown authority"),
        ("ETCDCTL_CERT ETCDCTL_KEY", "certificate required|bad certificate|connection reset|broken pipe"),
    ],
)
def test_client_without_one_of_its_files_logs_the_documented_error(
    variables: str, errors: str, desk: DocShell
) -> None:
    printed = desk.run_verbatim(['eval "$(etcd-resize connect)"', f"unset {variables}", "! etcdctl get key"])

    assert re.search(errors, printed)
    assert "context deadline exceeded" in printed


def test_quota_is_raised_without_a_warning(production: World, desk: DocShell) -> None:
    (raise_step,) = read_command_blocks("docs/incidents/database-full.md")["Raise the quota"]
    assert raise_step == read_commands_inline(
        "README.md", "etcd-resize replace --all QuotaBackendBytes=4294967296"
    )
    run_etcdctl(desk, production.stack, "put /kept yes")

    desk.deploy(raise_step)

    (endpoint,) = json.loads(run_etcdctl(desk, production.stack, "endpoint status -w json").splitlines()[-1])
    assert endpoint["Status"]["dbSizeQuota"] == 4 * 2**30
    assert "etcd is fine" in desk.run_verbatim(["etcd-resize status"])
    assert "/kept" in run_etcdctl(desk, production.stack, "get /kept")


def wait_until_status_names_the_instance(desk: DocShell, world: World, member: str) -> None:
    """Run the page's first command until it says that the deployment waits for this member."""
    ((status_command,),) = read_command_blocks("docs/incidents/stuck-deployment.md")["Deployment hangs"]
    wait_until(
        lambda: re.search(
            f"Current step: .*waiting.*{member}",
            desk.run_verbatim([f"{status_command} --stack {world.stack} || true"]),
        ),
        f"status says that the stack waits for {member}",
        interval=SLOW_POLL_INTERVAL_SECONDS,
    )


def test_hanging_update_is_explained_and_cancelled(production: World, desk: DocShell) -> None:
    cancel_step, _ = read_command_blocks("docs/incidents/stuck-deployment.md")["Cancel the deployment"]
    machines_before = production.fingerprint_machines()

    with production.inject_fault("never-boot"):
        production.start_deploy(2)
        wait_until_status_names_the_instance(desk, production, "etcd-2")
        desk.run_verbatim(cancel_step)
        assert production.wait_for_stack_operation() == "UPDATE_ROLLBACK_COMPLETE"

    assert production.fingerprint_machines() == machines_before


def test_hanging_creation_is_explained_and_deleted(
    playground: Playground, desk: DocShell, new_world: Callable[[Playground, str], World]
) -> None:
    _, (delete_command,) = read_command_blocks("docs/incidents/stuck-deployment.md")["Cancel the deployment"]
    world = new_world(playground, "stuck")

    with world.inject_fault("never-boot"):
        world.start_deploy(1)
        wait_until_status_names_the_instance(desk, world, "stuck-1")
        assert world.status == "CREATE_IN_PROGRESS"
        desk.run_verbatim([f"{delete_command} --stack {world.stack}"], answers=f"{world.stack}\n")

    assert not world.exists
    assert world.machines == []


def test_deleted_stack_is_created_again_from_its_bucket(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    find_bucket, list_snapshots, restore = read_command_blocks("docs/incidents/deleted-stack.md")[
        "Find the snapshot without the stack"
    ]
    world = new_world(playground, "undone")
    world.resize(1)
    shell = DocShell(world, tmp_path)
    shell.run_commands(["etcd-resize etcdctl put /config/kept yes"])
    world.delete()

    bucket = shell.run_commands(find_bucket, {"etcd-snapshots-": "undone-snapshots-"}).split()[-1]
    location = {"<bucket>/etcd": f"{bucket}/undone"}
    name = shell.run_commands(list_snapshots, location).split()[-1]
    shell.run_commands(restore, {**location, "<name>.db": f"{name} ClusterSize=1 …"})

    read_keys = read_commands_inline("docs/guides/snapshots.md", "etcd-resize etcdctl")
    assert shell.run_commands(read_keys, {"etcd-restored": "undone"}) == "/config/kept\nyes\n"

    delete = read_commands_inline("docs/guides/snapshots.md", "etcd-resize delete")
    shell.run_commands(delete, {"etcd-restored": "undone"}, answers="undone\n")
    assert not world.exists
