"""Test stacks that add members to a cluster which they did not create, and that leave it or take it over."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from unittest.mock import patch

import etcd3
import pytest
from botocore.exceptions import ClientError

from etcd_resize.certificates import pki
from etcd_resize_cli.cloud.cloudformation.stacks import find_stack
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis.members import list_owned_instance_ids
from playground.client.local import Playground
from playground.host.tools import find_etcd
from playground.host.waiting import wait_until
from playground.load import client_bundle
from playground.load.world import World
from playground.machines import images
from scripts.history import LATEST_RELEASE
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.git_origin import OriginRepository
from tests.support.checkout.releases import build_release
from tests.support.machines.containers import provide_host_addresses
from tests.support.processes import etcdctl_writes
from tests.support.processes.addresses import TESTS_NETWORK
from tests.support.processes.clients import DOCUMENTED_BUNDLE_FOLDER, ClientProgram, DocumentedClients
from tests.support.processes.etcd import UnmanagedCluster, read_cluster_view, require_etcd
from tests.support.processes.tls import Issuer
from tests.support.stacks.dns_lookup import resolve_records

pytestmark = [pytest.mark.long, pytest.mark.stack]

NewWorld = Callable[[Playground, str], World]

EXAMPLE_ENDPOINTS = "http://10.0.0.5:2379,http://10.0.0.6:2379,http://10.0.0.7:2379"
EXAMPLE_TLS_ENDPOINTS = "https://10.0.0.5:2379,https://10.0.0.6:2379"
MIGRATED_MEMBER_NAMES = ["moved-1", "moved-2", "moved-3"]


@pytest.fixture
def three(
    playground: Playground, tmp_path: Path, request: pytest.FixtureRequest
) -> Iterator[UnmanagedCluster]:
    """Start three members with the etcd version of Debian 13's package, unless the test asks for the default one."""
    binary = require_etcd() if hasattr(request, "param") else require_etcd(images.TRIXIE.etcd_version)
    with provide_host_addresses(playground, TESTS_NETWORK, 3) as addresses:
        names = {f"instance{number}": address for number, address in enumerate(addresses, 1)}
        cluster = UnmanagedCluster(binary, tmp_path, names)
        cluster.wait_until_healthy()
        yield cluster
        cluster.stop()


def capture_cluster_state(cluster: UnmanagedCluster) -> dict[str, object]:
    """Return all keys with their values and revisions, and the URLs of the three original members."""
    with etcd3.client(host=cluster.endpoints[0].split("/")[2].split(":")[0]) as client:
        keys = {meta.key: (value, meta.mod_revision, meta.version) for value, meta in client.get_all()}
        members = {
            member.name: (list(member.peer_urls), list(member.client_urls)) for member in client.members
        }
    original_members = {name: urls for name, urls in members.items() if name.startswith("instance")}
    return {"keys": keys, "members": original_members}


def write_test_keys(cluster: UnmanagedCluster) -> None:
    with etcd3.client(host=cluster.endpoints[0].split("/")[2].split(":")[0]) as client:
        for number in range(500):
            client.put(f"/data/{number}", f"value {number}")


def test_stack_adds_and_removes_a_fourth_member_without_changing_the_others(
    playground: Playground, new_world: NewWorld, three: UnmanagedCluster, tmp_path: Path
) -> None:
    (join_commands,) = read_command_blocks("docs/guides/migrating.md")["Add members to an existing cluster"]
    write_test_keys(three)
    before = capture_cluster_state(three)
    pids = [member.process.pid for member in three.members]
    world = new_world(playground, "core")
    replacements = {"etcd-core": world.stack, EXAMPLE_ENDPOINTS: ",".join(three.endpoints)}
    DocShell(world, tmp_path).deploy(join_commands, replacements)
    assert world.list_member_names(three.endpoints) == ["core-1", "instance1", "instance2", "instance3"]
    assert capture_cluster_state(three) == before
    outputs = playground.get_outputs("core")
    assert "name=core-1" in outputs["MemberList"]
    assert set(three.endpoints) < set(outputs["ClientEndpoints"].split(","))

    world.delete()
    assert world.list_member_names(three.endpoints) == ["instance1", "instance2", "instance3"]
    assert capture_cluster_state(three) == before
    assert [member.process.pid for member in three.members if member.is_running] == pids
    assert world.machines == []


@pytest.mark.parametrize("three", ["default etcd"], indirect=True)
@pytest.mark.parametrize("case", ["failed", "older", "current"])
def test_advice_of_delete_keeps_the_quorum_beside_a_member_that_is_down(
    playground: Playground, new_world: NewWorld, three: UnmanagedCluster, tmp_path: Path, case: str
) -> None:
    """The user calls a migration off, and skips each step that may be skipped."""
    world = new_world(playground, f"leaves-{case}")
    parameters = {
        "Tls": "off",
        "ExistingEndpoints": ",".join(three.endpoints),
        "AutoCompactionRetention": "0",
    }
    if case == "older":
        release = build_release(LATEST_RELEASE, playground, tmp_path)
        parameters |= {**world.timeout_parameters, "ClusterName": world.stack, "ClusterSize": "2"}
        deployment = playground.deploy(world.stack, parameters, template=release.template)
        assert deployment.ok, deployment.reason
        world.tls = False
    else:
        world.resize(2, **parameters)
    with world.connect() as client:
        view = client.observe_cluster()
        client.move_leader(view.leader, view.find_member_by_name(f"{world.stack}-1"))
    three.get_member("instance3").process.kill()
    if case == "failed":
        bucket = playground.get_outputs(world.stack)["SnapshotsBucket"]
        key = f"{world.stack}/stacks/{world.stack}/settings.json"
        playground.client("s3").delete_object(Bucket=bucket, Key=key)
        assert world.try_delete() == "DELETE_FAILED"
    desk = DocShell(world, tmp_path / "desk").use_policy("on-call")
    printed = desk.run_commands([f"{'! ' if case == 'failed' else ''}etcd-resize delete --yes"])
    introduction, *steps = re.split(r"^\d\. ", printed, flags=re.MULTILINE)
    for number, step in enumerate(steps, 1):
        if f"step {number}" not in introduction:
            desk.run_verbatim(re.findall(r"^ {5}(.*)", step, re.MULTILINE), f"{world.stack}\n")
    assert (world.machines, world.exists) == ([], False)
    view = read_cluster_view(three.endpoints[:2])
    assert (len(view.members), view.has_quorum) == (3, True)


@contextmanager
def write_with_etcdctl(world: World, environment: Mapping[str, str]) -> Iterator[None]:
    """Run etcdctl writes in a tight loop during the block, and assert that none fails."""
    loop = f"while {find_etcd().with_name('etcdctl')} put from/etcdctl value > /dev/null; do :; done"
    command = [*world.playground.in_vpc_prefix, "sh", "-c", loop]
    with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, start_new_session=True) as writer:
        try:
            yield
            assert writer.poll() is None, writer.communicate()[1].decode()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(writer.pid, signal.SIGKILL)


def adapt_commands(lines: Sequence[str]) -> list[str]:
    """Rewrite the page's commands for the stack ``moved`` with three members."""
    return [re.sub("(etcd-)?core", "moved", line).replace("ClusterSize=1", "ClusterSize=3") for line in lines]


def test_a_cluster_moves_into_the_stack_while_a_client_writes(
    playground: Playground, three: UnmanagedCluster, new_world: NewWorld, tmp_path: Path
) -> None:
    """The test runs the commands of docs/guides/migrating.md."""
    (join_commands,) = read_command_blocks("docs/guides/migrating.md")["Add members to an existing cluster"]
    if not playground.in_vpc_prefix:
        pytest.skip("a name server needs port 53, and so root")
    world = new_world(playground, "moved")
    desk = DocShell(world, tmp_path / "desk")
    old, new = (
        ",".join(three.endpoints),
        ",".join(f"http://{name}.moved.internal:2379" for name in MIGRATED_MEMBER_NAMES),
    )
    with write_with_etcdctl(world, {"ETCDCTL_ENDPOINTS": old}):
        desk.deploy(adapt_commands(join_commands), {EXAMPLE_ENDPOINTS: old})
    with write_with_etcdctl(world, {"ETCDCTL_ENDPOINTS": new}):
        desk.run_commands(["etcd-resize adopt --yes"])
    assert world.list_member_names() == MIGRATED_MEMBER_NAMES
    assert playground.get_outputs("moved")["ClientEndpoints"] == new
    world.delete()
    assert world.machines == []


def test_tls_cluster_moves_into_the_stack_while_the_documented_clients_write(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    """The test runs the page's commands. The clients keep their certificates, and only their endpoints change."""
    (join_tls_commands,) = read_command_blocks("docs/guides/migrating.md")["With TLS"]
    if not playground.in_vpc_prefix:
        pytest.skip("a name server needs port 53, and so root")
    existing, bundle = Issuer("theirs", tmp_path / "theirs"), tmp_path / "bundle"
    existing.peers = ""
    certificates = client_bundle.write_bundle_files(
        existing.issue_client_credentials(pki.CLIENT_SUBJECT), bundle
    )
    playground.client("s3").create_bucket(Bucket="moving")
    world = new_world(playground, "moved")
    desk = DocShell(world, tmp_path / "desk")
    (desk.folder / "ca.pem").write_text(existing.authority.certificate)
    (desk.folder / "ca-key.pem").write_text(existing.authority.key)

    @contextmanager
    def run_writers(folder: Path, names: str, **endpoint_variables: str) -> Iterator[None]:
        def fill_placeholders(text: str) -> str:
            return re.sub(r"etcd-(\d|\{number\})\.etcd\.internal", names, text).replace(
                DOCUMENTED_BUNDLE_FOLDER, str(bundle)
            )

        folder.mkdir()
        environment = {
            **certificates,
            **endpoint_variables,
            "PATH": f"{find_etcd().parent}:{os.environ['PATH']}",
        }
        etcdctl = ClientProgram(
            folder / "etcdctl.log",
            [*playground.in_vpc_prefix, *etcdctl_writes.WRITE_LOOP_COMMAND],
            environment,
        )
        with ExitStack() as cleanup:
            writers = cleanup.enter_context(
                DocumentedClients(folder, fill_placeholders, command_prefix=playground.in_vpc_prefix)
            )
            cleanup.callback(etcdctl.tear_down)
            etcdctl.start()
            yield
            writers.assert_still_writing()
            etcdctl.assert_still_writing()

    with ExitStack() as cleanup:
        addresses = cleanup.enter_context(provide_host_addresses(playground, TESTS_NETWORK, 3))
        members = existing.start_cluster(
            require_etcd(images.TRIXIE.etcd_version), dict(zip("abc", addresses, strict=True))
        )
        for member in members:
            cleanup.callback(member.kill)
        old = ",".join(member.client_url for member in members)
        with run_writers(tmp_path / "before", rf"{addresses[0][:-1]}\g<1>", ETCDCTL_ENDPOINTS=old):
            desk.deploy(
                adapt_commands(join_tls_commands), {"my-bucket": "moving", EXAMPLE_TLS_ENDPOINTS: old}
            )
        with run_writers(
            tmp_path / "after", r"moved-\g<1>.moved.internal", ETCDCTL_DISCOVERY_SRV="moved.internal"
        ):
            desk.run_commands(["etcd-resize adopt --yes"])
            wait_until(lambda: not any(member.is_running for member in members), "the old members end")
            assert world.list_member_names() == MIGRATED_MEMBER_NAMES
            world.resize(4)
            world.resize(3)
    world.delete()


@pytest.mark.parametrize("tls", ["on", "off"])
def test_separate_stack_adds_a_member_through_another_stacks_function(
    playground: Playground, new_world: NewWorld, tmp_path: Path, tls: str
) -> None:
    """The test runs the commands of examples/README.md."""
    (add_one_member_commands,) = read_command_blocks("examples/README.md")["Add one member to another stack"]
    world, extra_stack = new_world(playground, f"tls-{tls}"), new_world(playground, f"more-{tls}")
    world.resize(1, Tls=tls)
    outputs, before = playground.get_outputs(world.stack), world.fingerprint_machines()
    substitutions = {
        "--stack-name more": f"--stack-name {extra_stack.stack}",
        "ClusterName=etcd": f"ClusterName={world.stack} Tls={tls}",
        "<Provider>": outputs["Provider"],
        "<ClientEndpoints>": outputs["ClientEndpoints"],
        "<MemberSecurityGroupId>": outputs["MemberSecurityGroupId"],
        "<Domain>": outputs["Domain"],
        "<HostedZoneId>": outputs["HostedZoneId"],
        "subnet-0aaaaaaaaaaaaaaaa": playground.subnet_ids[1],
    }
    desk = DocShell(extra_stack, tmp_path / "clone", OriginRepository(tmp_path / "origin"))
    with world.write_in_background_and_verify():
        desk.deploy(add_one_member_commands, substitutions)
        assert world.list_member_names() == [extra_stack.stack, f"{world.stack}-1"]
        if playground.in_vpc_prefix:
            members = [machine.address for stack in (world, extra_stack) for machine in stack.machines]
            assert resolve_records(playground, outputs["Domain"]) == sorted(members)
        assert [machine.protected for machine in extra_stack.machines] == [True]
        with patch.dict("os.environ", playground.aws_variables):
            account = Account()
            stack = find_stack(account, world.stack)
            assert stack
            assert list_owned_instance_ids(account, stack) == [machine.instance for machine in world.machines]
        with pytest.raises(ClientError, match=f"is imported by stack {extra_stack.stack}"):
            world.delete()  # The other stack would lose its function.
        world.resize(2)
        assert world.list_member_names() == [extra_stack.stack, f"{world.stack}-1", f"{world.stack}-2"]
        world.resize(1)
        extra_stack.delete()
    assert world.list_member_names() == [f"{world.stack}-1"]
    assert (world.fingerprint_machines(), extra_stack.machines) == (before, [])
