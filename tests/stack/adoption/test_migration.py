"""Follow docs/guides/migrating.md into a stack and out of it, while real clients write."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from etcd_resize.model.maintenance.adoption import SHARED_CA_WARNING
from playground.client.local import Playground
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.machines.containers import provide_host_addresses
from tests.support.patroni.servers import Primary, Settings
from tests.support.processes.addresses import TESTS_NETWORK
from tests.support.processes.etcd import require_etcd
from tests.support.processes.installers import KUBEADM, PIGSTY, InstallerCluster, run_installer_cluster
from tests.support.processes.kubernetes import ApiServer, Traffic

pytestmark = pytest.mark.stack

MEMBER_NAMES = ["etcd-1", "etcd-2", "etcd-3"]
PEER_NOTICE = "do not check their peers' names"


@pytest.fixture
def cleanup() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def world(playground: Playground, cleanup: ExitStack) -> Iterator[World]:
    """Yield the stack ``etcd``. It is deleted before ``cleanup`` stops the other members, on whose votes it depends."""
    del cleanup
    world = World(playground, "etcd")
    yield world
    world.tear_down()


@pytest.fixture
def shell(world: World, tmp_path: Path) -> DocShell:
    return DocShell(world, tmp_path / "shell")


def list_new_endpoints(world: World, old: InstallerCluster) -> list[str]:
    endpoints = world.playground.get_outputs(world.stack)["ClientEndpoints"].split(",")
    return [url for url in endpoints if url not in old.endpoints]


def list_members(world: World, old: InstallerCluster) -> dict[str, int]:
    """Return the member IDs by name, as the stack's members tell them to a client with the old credentials."""
    listing = json.loads(old.run_etcdctl("member", "list", "-w", "json", endpoints=world.endpoints))
    return {member["name"]: member["ID"] for member in listing["members"]}


def run_until_accepted(shell: DocShell, lines: Sequence[str], replacements: dict[str, str]) -> str:
    """Repeat commands that the page says to try again, and return their output."""
    outputs: list[str] = []

    def try_commands() -> bool:
        try:
            outputs.append(shell.run_commands(lines, replacements))
        except AssertionError as error:
            if not re.search(r"unhealthy cluster|in sync with leader|not supported for learner", str(error)):
                raise
        return bool(outputs)

    wait_until(try_commands, f"etcd accepts {lines[-1]}", interval=SLOW_POLL_INTERVAL_SECONDS)
    return outputs[0]


@pytest.mark.ci
def test_adopted_cluster_can_be_restored_in_place(
    world: World, shell: DocShell, cleanup: ExitStack, tmp_path: Path
) -> None:
    ((_, adopt_command),) = read_command_blocks("docs/guides/migrating.md")["Move a cluster into a stack"]
    old = cleanup.enter_context(run_installer_cluster(KUBEADM, world.playground, tmp_path / "old", size=1))
    old.run_etcdctl("put", "key", "before")
    parameters = old.prepare_join_parameters(world.playground)
    world.resize(1, **parameters)
    machines = world.fingerprint_machines()
    printed = shell.use_policy("deploy").run_commands([adopt_command], answers="etcd\n")
    preview = printed.partition("Type the name")[0]
    for text in (
        "no client was seen",
        "revisions 1 to",
        "does not compact the history",
        "/etcd/pki/authority",
        SHARED_CA_WARNING,
    ):
        assert text in preview
    assert (world.list_member_names(), world.fingerprint_machines()) == (["etcd-1"], machines)
    assert PEER_NOTICE in shell.run_commands(["etcd-resize status"])

    bucket, _, key = parameters["ExistingTlsBucketKey"].partition("/")
    world.playground.client("s3").delete_object(Bucket=bucket, Key=key)
    old.run_etcdctl("put", "key", "after", endpoints=world.endpoints)
    (snapshot,) = re.findall(r"s3://\S+\.db", printed)
    shell.use_policy("on-call").run_commands([f"etcd-resize restore {snapshot} --yes"])
    assert old.run_etcdctl("get", "key", endpoints=world.endpoints).split() == ["key", "before"]


@pytest.mark.long
def test_patroni_keeps_its_primary_while_a_pigsty_cluster_is_adopted(
    world: World, shell: DocShell, cleanup: ExitStack, addresses: list[str], tmp_path: Path
) -> None:
    ((preview_command, adopt_command),) = read_command_blocks("docs/guides/migrating.md")[
        "Move a cluster into a stack"
    ]
    old = cleanup.enter_context(run_installer_cluster(PIGSTY, world.playground, tmp_path / "old"))
    old.add_user("pg-meta", "secret", "/service/pg-meta/")

    def build_etcd_section(endpoints: Sequence[str], **options: bool) -> str:
        files = {"cacert": old.ca_file, "cert": old.client_certificate_file, "key": old.client_key_file}
        section = {
            "hosts": [url.removeprefix("https://") for url in endpoints],
            "protocol": "https",
            "username": "pg-meta",
            "password": "secret",
            **{name: str(path) for name, path in files.items()},
        }
        return yaml.safe_dump({"etcd3": {**section, **options}})

    settings = Settings("pg-meta", build_etcd_section(old.endpoints), in_vpc=world.playground.in_vpc_prefix)
    primary = Primary(settings, tmp_path / "primary", addresses[0])
    cleanup.callback(primary.tear_down)
    primary.start()
    world.resize(3, **old.prepare_join_parameters(world.playground))
    assert "clients still use old-" in shell.run_commands([f"! {adopt_command} --yes"])

    primary.run_commands(["patronictl pause --wait"])
    section = build_etcd_section(list_new_endpoints(world, old), use_proxies=True)
    primary.write_configuration(replace(settings, etcd=section))
    primary.stop()
    primary.start()
    primary.run_commands(["patronictl resume --wait"])
    shell.run_commands([preview_command])
    assert len(list_members(world, old)) == 6
    shell.run_commands([adopt_command], answers="etcd\n")
    assert sorted(list_members(world, old)) == MEMBER_NAMES
    assert "nothing to adopt" in shell.run_commands([adopt_command])

    shell.run_commands(["etcd-resize replace --all"])
    assert PEER_NOTICE not in shell.run_commands(["etcd-resize status"])
    primary.wait_for_renewal()
    primary.assert_still_writing()


@pytest.mark.long
def test_kubernetes_loses_no_write_while_a_kubeadm_cluster_is_adopted(
    world: World, shell: DocShell, cleanup: ExitStack, addresses: list[str], tmp_path: Path
) -> None:
    """The control plane moves one server at a time, and the first attempt at the adoption ends after one removal."""
    ((_, adopt_command),) = read_command_blocks("docs/guides/migrating.md")["Move a cluster into a stack"]
    playground = world.playground
    old = cleanup.enter_context(run_installer_cluster(KUBEADM, playground, tmp_path / "old"))

    def start_server(name: str, endpoints: Sequence[str]) -> ApiServer:
        files = {
            "caFile": old.ca_file,
            "certFile": old.client_certificate_file,
            "keyFile": old.client_key_file,
        }
        external = {"endpoints": [*endpoints], **{field: str(path) for field, path in files.items()}}
        configuration = {
            "apiVersion": "kubeadm.k8s.io/v1beta4",
            "kind": "ClusterConfiguration",
            "etcd": {"external": external},
        }
        server = ApiServer(
            yaml.safe_dump(configuration), tmp_path / name, addresses.pop(), playground.in_vpc_prefix
        )
        cleanup.callback(server.kill)
        server.start()
        return server

    first = start_server("first", old.endpoints)
    with Traffic(first, "join") as joining:
        world.resize(3, **old.prepare_join_parameters(playground))
        assert "clients still use old-" in shell.run_commands([f"! {adopt_command} --yes"])
        second = start_server("second", list_new_endpoints(world, old))
    first.kill()
    with Traffic(second, "adopt") as adopting:
        old_ids = [number for name, number in list_members(world, old).items() if name not in MEMBER_NAMES]
        playground.invoke_function(
            "etcd", "Watch/ClusterMaintenance", {"action": "remove-old-member", "members": old_ids}
        )
        assert len(list_members(world, old)) == 5
        shell.run_commands([adopt_command], answers="etcd\n")
    assert world.list_member_names() == MEMBER_NAMES
    assert joining.given_up == adopting.given_up == []
    assert {*joining.acknowledged, *adopting.acknowledged} <= second.read_stored_names()


@pytest.mark.long
def test_import_survives_a_rollback_and_allows_a_repair_and_a_new_ca(
    world: World, shell: DocShell, cleanup: ExitStack, tmp_path: Path
) -> None:
    (import_commands,) = read_command_blocks("docs/guides/migrating.md")["The import of the CA"]
    old = cleanup.enter_context(run_installer_cluster(KUBEADM, world.playground, tmp_path / "old", size=1))
    world.resize(2, **old.prepare_join_parameters(world.playground))
    event = {"action": "remove-old-member", "members": [list_members(world, old)["old-1"]]}
    world.playground.invoke_function("etcd", "Watch/ClusterMaintenance", event)
    machines = world.fingerprint_machines()
    with world.inject_fault("never-boot"):
        assert world.deploy(3, ExistingEndpoints="", TimeoutSeconds="5").status == "UPDATE_ROLLBACK_COMPLETE"
    (snapshot,) = shell.run_commands(["etcd-resize snapshot"]).split()
    refusal = shell.run_commands([f"! etcd-resize restore {snapshot} --yes"])
    (adopt_command,) = re.findall(r"to take it over, run (etcd-resize .*?adopt)\.", refusal, re.IGNORECASE)
    shell.run_verbatim([f"{adopt_command} --dry-run"])
    assert SHARED_CA_WARNING in shell.deploy(import_commands)
    assert world.fingerprint_machines() == machines

    old.run_etcdctl("put", "key", "value", endpoints=world.endpoints)
    world.playground.unprotect_instances(instance := world.get_machine(2).instance)
    world.playground.client("ec2").terminate_instances(InstanceIds=[instance])
    wait_until(lambda: not world.read_cluster_view().has_quorum, "the quorum is lost")
    shell.run_commands(["etcd-resize repair --yes"])
    assert "value" in old.run_etcdctl("get", "key", endpoints=world.endpoints)
    for numbers in ("1,2", "2,1", "2"):
        world.resize(2, TlsAuthorities=numbers)
    shell.run_commands(["etcd-resize snapshot"])


@pytest.mark.long
def test_members_of_another_stack_are_not_adopted(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    ((_, adopt_command),) = read_command_blocks("docs/guides/migrating.md")["Move a cluster into a stack"]
    _, _, _, _, _, leave_commands = read_command_blocks("docs/guides/migrating.md")[
        "Move a cluster out of a stack"
    ]
    first, second = new_world(playground, "giver"), new_world(playground, "taker")
    first.resize(1, Tls="off")
    second.resize(2, Tls="off", ExistingEndpoints=first.endpoints[0], AutoCompactionRetention="1h")
    shell = DocShell(second, tmp_path / "shell")
    first.kill(1)  # Without its agent, only EC2 can tell whose member this is.
    assert "another stack manages giver-1" in shell.run_commands([f"! {adopt_command} --yes --force"])
    first.restart(1)
    first.wait_for_healthy_voters(3)
    DocShell(first, tmp_path / "giver").run_commands(
        leave_commands, {"https://10.0.0.5:2379": second.endpoints[0]}, answers="giver\n"
    )
    shell.run_commands([adopt_command], answers="taker\n")
    assert second.list_member_names() == ["taker-1", "taker-2"]


@pytest.mark.long
def test_cluster_on_the_users_ca_moves_out_and_survives_the_deletion(
    world: World, shell: DocShell, cleanup: ExitStack, tmp_path: Path
) -> None:
    ((_, _, *own_ca_commands),) = read_command_blocks("docs/guides/tls.md")["Use your own CA"]
    (get_ca_commands, issue_commands, add_commands, start_command, promote_commands, leave_commands) = (
        read_command_blocks("docs/guides/migrating.md")["Move a cluster out of a stack"]
    )
    (copy_bucket_commands,) = read_command_blocks("docs/guides/snapshots.md")[
        "Copy snapshots to another region"
    ]
    playground = world.playground
    addresses = cleanup.enter_context(provide_host_addresses(playground, TESTS_NETWORK, 3))
    own = InstallerCluster(KUBEADM, tmp_path / "ca", addresses)
    location = own.prepare_join_parameters(playground)["ExistingTlsBucketKey"]
    assert SHARED_CA_WARNING in shell.deploy(
        own_ca_commands, {"my-bucket/ca/authority.json": f"{location} …"}
    )
    own.run_etcdctl("put", "key", "value", endpoints=world.endpoints)
    shell.run_commands(copy_bucket_commands, {"my-copies": "way-out"})
    region, account = playground.get_stack_id("etcd").split(":")[3:5]
    shell.run_commands(get_ca_commands, {"my-copies": "way-out", "<account>": account, "<region>": region})

    for number, address in enumerate(addresses, 1):
        names = {"own-1": f"own-{number}", "10.0.0.5": address}
        shell.run_commands(issue_commands, names)
        printed = run_until_accepted(shell, add_commands, names)
        (members,) = re.findall(r'ETCD_INITIAL_CLUSTER="(.*)"', printed)
        command = " ".join(line.rstrip("\\") for line in start_command)
        for example, value in {**names, "<members>": members}.items():
            command = command.replace(example, value)
        with (tmp_path / f"own-{number}.log").open("wb") as log:
            process = subprocess.Popen(
                shlex.split(command), executable=require_etcd(), cwd=shell.folder, stderr=log
            )
        cleanup.callback(cleanup.enter_context(process).kill)
        (member_id,) = re.findall(r"Member +(\w+) added", printed)
        run_until_accepted(shell, [add_commands[0], *promote_commands], {"<id>": member_id})

    assert "docs/guides/migrating.md" in shell.run_commands(["! etcd-resize delete --yes"])
    credentials = world.client_bundle()
    world.client_bundle = lambda: credentials  # The bundle cannot be downloaded after the deletion.
    with world.write_in_background_and_verify(own.endpoints):
        printed = shell.run_commands(
            leave_commands, {"https://10.0.0.5:2379": ",".join(own.endpoints)}, "etcd\n"
        )
    assert "The cluster keeps running on own-1, own-2, own-3" in printed
    assert (world.machines, world.list_member_names(own.endpoints)) == ([], ["own-1", "own-2", "own-3"])
    assert "value" in own.run_etcdctl("get", "key")
