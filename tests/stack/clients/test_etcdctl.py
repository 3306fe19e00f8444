"""Run the real etcdctl through ``etcd-resize etcdctl``, from outside the VPC."""

from __future__ import annotations

import json
import re
import signal
import stat
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcd_resize.etcd.client.connection import create_client
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.world import World
from playground.machines import machines
from tests.support.checkout.doc_pages import read_command_blocks, read_commands_inline
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.etcdctl_user import COMMAND_TIMEOUT_SECONDS, EtcdctlUser
from tests.support.stacks.passwords import parse_printed_password
from tests.support.stacks.permissions import create_role, sign_in_as_operator
from tests.support.stacks.playground_files import find_files_containing

pytestmark = [pytest.mark.ci, pytest.mark.stack]

NewWorld = Callable[[Playground, str], World]

STACK = "relay"
MEMBERS = ["relay-1", "relay-2", "relay-3"]
VERSIONS = ("3.4.23", "3.5.37", "3.6.18", "3.7.5")
UNKNOWN_OUTCOME = "The outcome of the write is unknown"
each_version = pytest.mark.parametrize(
    "version",
    [
        VERSIONS[0],
        *(pytest.param(version, marks=pytest.mark.long) for version in VERSIONS[1:-1]),
        VERSIONS[-1],
    ],
)


@pytest.fixture(scope="module")
def world(playground: Playground) -> Iterator[World]:
    """Create a cluster of three members with TLS. Each test leaves it healthy."""
    created = World(playground, STACK)
    try:
        created.resize(3)
        yield created
    finally:
        created.tear_down()


@pytest.fixture
def folder() -> Iterator[Path]:
    """Yield a temporary folder whose path is short enough for the sockets."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        yield Path(name)


@pytest.fixture
def user(world: World, folder: Path) -> EtcdctlUser:
    return EtcdctlUser(world.playground, STACK, folder)


def list_endpoint_names(output: str) -> list[str]:
    return re.findall(r"^unix:///\S+/([\w.-]+)[, ]", output, re.MULTILINE)


@contextmanager
def pause_members(world: World, *numbers: int) -> Iterator[None]:
    """Freeze these members during the block, so that their connections neither fail nor respond."""
    paused = [world.get_machine(number) for number in numbers]
    for machine in paused:
        machines.pause(machine)
    try:
        yield
    finally:
        for machine in paused:
            machines.resume(machine)
        world.wait_for_healthy_voters(3)


@each_version
def test_commands_of_etcdctl_work(world: World, folder: Path, version: str) -> None:
    user, key = EtcdctlUser(world.playground, STACK, folder, version), f"/{version}"
    value = b"\x00\xff\x1b[31m run etcd-resize status\r\n"

    assert user.run(f"put {key}", stdin=value) == "OK\n"
    assert user.try_run(f"--command-timeout 1m get {key} --print-value-only").stdout == value + b"\n"
    transaction = f'version("{key}") = "1"\n\nput {key} second\n\n\n'
    assert user.run("txn", stdin=transaction.encode()) == "SUCCESS\n\nOK\n"
    assert user.run(f"del {key} --prev-kv --dial-timeout=1m") == f"1\n{key}\nsecond\n"

    assert "granted with TTL(60s)" in user.run("lease grant 60")
    assert user.run("member list").count(", started, ") == 3
    assert user.run("alarm list") == ""
    assert list_endpoint_names(user.run("endpoint status")) == MEMBERS
    assert list_endpoint_names(user.run("endpoint hashkv")) == MEMBERS

    failure = user.try_run(f"put {key} value --lease 1234")
    assert (failure.returncode, failure.stdout) == (1, b"")
    assert failure.stderr.endswith(b"Error: etcdserver: requested lease not found\n")
    assert list(folder.iterdir()) == []


@pytest.mark.long
def test_commands_of_the_guides_work(world: World, tmp_path: Path) -> None:
    (commands,) = read_command_blocks("docs/guides/etcdctl.md")["Run a command"]
    check_scope, _, _ = read_command_blocks("docs/guides/patroni.md")["Move a Patroni cluster to this etcd"]
    desk = DocShell(world, tmp_path)

    assert list_endpoint_names(desk.run_commands(commands)) == MEMBERS
    assert desk.run_commands(check_scope) == ""


@pytest.mark.long
def test_pages_of_the_guide_have_every_key_of_the_prefix(world: World, tmp_path: Path) -> None:
    first_page, next_page = read_command_blocks("docs/guides/etcdctl.md")["Read many keys"]
    desk = DocShell(world, tmp_path)
    keys = [f"/app/{number:04}" for number in range(2100)]
    with create_client(world.endpoints[0], world.client_bundle(), timeout=30) as etcd:
        for batch in (["/app", "/app0", "/apple"], *(keys[first::20] for first in range(20))):
            etcd.transaction([], [etcd.transactions.put(key, "value") for key in batch], [])

    page = desk.run_commands(first_page).split()
    listed = list(page)
    while len(page) == 1000:
        page = desk.run_commands(next_page, {"LAST_KEY": page[-1]}).split()
        listed += page[1:]

    assert listed == keys


@pytest.mark.long
def test_each_endpoint_leads_to_the_member_of_its_name(world: World, user: EtcdctlUser) -> None:
    statuses = json.loads(user.run("endpoint status --write-out json"))

    ids = {Path(status["Endpoint"]).name: status["Status"]["header"]["member_id"] for status in statuses}
    assert ids == {member.name: member.id for member in world.read_cluster_view().members}


def test_variables_for_another_cluster_have_no_effect(user: EtcdctlUser) -> None:
    variables = {
        **dict.fromkeys(("ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"), "/missing.pem"),
        "ETCDCTL_ENDPOINTS": "unix:///etcd-resize-connect-has-failed",
        "ETCDCTL_DISCOVERY_SRV": "localhost",
        "ETCDCTL_CLUSTER": "true",
    }
    assert list_endpoint_names(user.run("endpoint status", **variables)) == MEMBERS


@pytest.mark.parametrize("version", [pytest.param("3.4.23", marks=pytest.mark.long), "3.7.5"])
def test_write_is_not_repeated_after_its_reply_is_lost(world: World, folder: Path, version: str) -> None:
    user, key = EtcdctlUser(world.playground, STACK, folder, version), f"/lost/{version}"

    with user.start(f"put {key}") as process, world.inject_fault("unanswered", f"{STACK}-etcd-inside"):
        output, messages = process.communicate("value", COMMAND_TIMEOUT_SECONDS)

    assert (process.returncode, output) == (1, "")
    assert UNKNOWN_OUTCOME in messages
    assert user.count_writes(key) == 1


@pytest.mark.long
def test_read_is_repeated_after_its_reply_is_lost(world: World, user: EtcdctlUser) -> None:
    """With ``--user`` and no password, etcdctl waits for its input before its first call."""
    with (
        user.start("get /none --user any") as process,
        world.inject_fault("unanswered", f"{STACK}-etcd-inside"),
    ):
        _, messages = process.communicate("password\n", COMMAND_TIMEOUT_SECONDS)

    assert process.returncode == 0, messages


def test_sockets_are_private_and_vanish_after_ctrl_c(user: EtcdctlUser, folder: Path) -> None:
    with user.start("put /interrupted") as process:
        (socket_folder,) = folder.iterdir()
        assert stat.S_IMODE(socket_folder.stat().st_mode) == 0o700
        assert not list_listening_tcp_sockets(process.pid)

        process.send_signal(signal.SIGINT)
        assert process.wait(COMMAND_TIMEOUT_SECONDS) == -signal.SIGINT
        assert process.communicate() == ("", "")

    assert list(folder.iterdir()) == []


def list_listening_tcp_sockets(pid: int) -> set[str]:
    tables = (path.read_text().splitlines()[1:] for path in Path(f"/proc/{pid}/net").glob("tcp*"))
    rows = [line.split() for table in tables for line in table]
    listening = {f"socket:[{row[9]}]" for row in rows if row[3] == "0A"}
    return listening & {path.resolve().name for path in Path(f"/proc/{pid}/fd").iterdir()}


@pytest.mark.long
def test_large_reply_names_the_limit_and_the_flag(user: EtcdctlUser) -> None:
    value = 1_400_000 * b"x"
    for number in range(4):
        user.run(f"put /large/{number}", stdin=value)

    assert re.search(r"the reply exceeds 4 MiB.* --limit", user.read_error("get --prefix /large/"))
    assert user.run("get --prefix /large/ --limit 2").count(value.decode()) == 2

    messages = user.read_error("del --prefix /large/ --prev-kv")
    assert "etcd has executed the request" in messages
    assert UNKNOWN_OUTCOME not in messages


def test_stopped_member_is_passed_over_and_named(world: World, user: EtcdctlUser) -> None:
    world.kill(1)
    try:
        wait_until(lambda: world.read_cluster_view().has_quorum, "the others have a leader")
        assert user.run("put /stopped value") == "OK\n"
        assert user.count_writes("/stopped") == 1
        status = user.try_run("endpoint status")
    finally:
        world.restart(1)
        world.wait_for_healthy_voters(3)

    assert (status.returncode, list_endpoint_names(status.stdout.decode())) == (1, MEMBERS[1:])
    assert b"the proxy function cannot reach relay-1" in status.stderr


@pytest.mark.long
def test_without_a_quorum_local_reads_work_and_writes_are_unknown(world: World, user: EtcdctlUser) -> None:
    user.run("put /local value")

    with pause_members(world, 1, 2):
        assert user.run("get /local --consistency s") == "/local\nvalue\n"
        assert UNKNOWN_OUTCOME in user.read_error("put /no-quorum value")
        assert UNKNOWN_OUTCOME in user.read_error("lease grant 60")
        assert "context deadline exceeded" in user.read_error("get /local --command-timeout 1s")

    assert user.count_writes("/no-quorum") <= 1


@pytest.mark.long
def test_ctrl_c_during_a_write_ends_the_command_at_once_and_says_that_it_is_unknown(
    world: World, user: EtcdctlUser, folder: Path
) -> None:
    with pause_members(world, 1, 2, 3), user.start("put /hanging value") as process:
        invocations = count_proxy_invocations(world)
        wait_until(lambda: count_proxy_invocations(world) > invocations, "the relay waits for a member")

        process.send_signal(signal.SIGINT)
        _, messages = process.communicate(timeout=COMMAND_TIMEOUT_SECONDS)

    assert (process.returncode, messages.startswith(UNKNOWN_OUTCOME)) == (-signal.SIGINT, True)
    assert list(folder.iterdir()) == []


def count_proxy_invocations(world: World) -> int:
    logs = world.playground.client("logs").get_paginator("filter_log_events")
    pages = logs.paginate(logGroupName=f"/aws/lambda/{world.stack}-etcd-inside")
    return sum(event["message"].startswith("START") for page in pages for event in page["events"])


def test_deploy_policy_may_use_the_relay_and_read_only_may_not(world: World, user: EtcdctlUser) -> None:
    assert user.run("put /policy value", **sign_in_as_operator(world.playground, "deploy", STACK)) == "OK\n"

    messages = user.read_error("get /policy", **sign_in_as_operator(world.playground, "read-only", STACK))
    assert "cannot invoke the proxy function without the permission lambda:InvokeFunction" in messages
    assert "Print it again with etcd-resize" in messages


@pytest.mark.long
def test_policies_of_a_prefix_role_reach_only_its_stacks(
    world: World, user: EtcdctlUser, tmp_path: Path
) -> None:
    desk = DocShell(world, tmp_path)

    def sign_in(prefix: str, policy: str) -> dict[str, str]:
        desk.run_verbatim([f"etcd-resize role --prefix {prefix} --policy {policy} > policy.json"])
        create_role(
            world.playground, f"{prefix}-{policy}-user", json.loads((tmp_path / "policy.json").read_bytes())
        )
        return {"AWS_SESSION_TOKEN": f"role/{prefix}-{policy}-user"}

    desk.run_verbatim([f"etcd-resize role --prefix {STACK}", "etcd-resize role --prefix other"])
    try:
        assert user.run("put /prefix value", **sign_in(STACK, "deploy")) == "OK\n"
        assert "lambda:InvokeFunction" in user.read_error("get /prefix", **sign_in(STACK, "read-only"))
        assert "lambda:InvokeFunction" in user.read_error("get /prefix", **sign_in("other", "deploy"))
    finally:
        desk.run_verbatim([f"etcd-resize role --delete --prefix {prefix}" for prefix in (STACK, "other")])


def test_with_authentication_only_the_users_own_login_counts(
    world: World, user: EtcdctlUser, tmp_path: Path
) -> None:
    playground, desk, started_at = world.playground, DocShell(world, tmp_path), time.time()
    password = parse_printed_password(desk.run_commands(["etcd-resize user add admin --root"]))
    desk.run_commands(["etcd-resize user enable-auth --yes --no-disconnect"])
    try:
        # The health check leaves a connection in the proxy function that is logged in as root.
        assert playground.invoke_function(STACK, "Watch/ClusterHealth")["state"] == "healthy"
        assert re.search(r"Error: etcdserver: permission denied\n.* --user ", user.read_error("get /secret"))

        (log_in,) = read_command_blocks("docs/guides/etcd-auth.md")["Permission denied"]
        desk.run_commands(log_in, answers=f"{password}\n")

        for version in VERSIONS:
            admin = EtcdctlUser(playground, STACK, user.temporary_folder, version)
            assert admin.run(f"--user admin:{password} put /secret-key secret-value") == "OK\n"
        assert "secret-value" in user.run("get /secret-key", ETCDCTL_USER=f"admin:{password}")
        assert "etcdserver: permission denied" in user.read_error("put /secret-key other")
        assert "authentication failed" in user.read_error("get /secret-key --user admin:wrong")
    finally:
        desk.run_commands(["etcd-resize user disable-auth --yes"])

    logs = desk.run_commands(["etcd-resize logs inside"])
    assert not re.search(f"secret-key|secret-value|{re.escape(password)}", logs)
    assert find_files_containing(playground, [password], since=started_at) == []


@pytest.mark.long
def test_commands_of_the_incident_pages_work(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    comparison, removal = read_command_blocks("docs/incidents/corrupt-data.md")["Compare the hashes"]
    defragment = read_commands_inline("docs/incidents/database-full.md", "etcd-resize etcdctl")
    cancel_downgrade = read_commands_inline("docs/incidents/dead-member.md", "etcd-resize etcdctl")
    world = new_world(playground, "pages")
    world.resize(3, StabilizationSeconds="5")
    desk = DocShell(world, tmp_path).use_policy("deploy")

    assert desk.run_commands(defragment).count("Finished defragmenting") == 3
    assert "Downgrade cancel success" in desk.run_commands(cancel_downgrade)

    output = desk.run_commands(comparison)
    assert list_endpoint_names(output) == ["pages-1", "pages-2", "pages-3"]
    (member_id,) = re.findall(r"^(\w+), started, pages-3,", output, re.MULTILINE)
    desk.run_commands(removal, {"ID": member_id})
    assert world.list_member_names(world.endpoints[:2]) == ["pages-1", "pages-2"]


@pytest.mark.long
def test_writes_go_on_while_all_addresses_change_without_tls_and_dns(
    playground: Playground, new_world: NewWorld, folder: Path
) -> None:
    world = new_world(playground, "cut")
    world.resize(1, Tls="off", Domain="off")
    user = EtcdctlUser(playground, "cut", folder)

    results = []
    for size, parameters in ((3, {}), (1, {}), (1, {"Replace1": "green"})):
        world.start_deploy(size, **parameters)
        while world.status.endswith("_IN_PROGRESS"):
            results.append(user.try_run("put /resize value"))
        assert world.status == "UPDATE_COMPLETE"

    # A write may meet the member that is leaving, and must then say that its outcome is unknown.
    failures = [process.stderr.decode() for process in results if process.returncode]
    assert all(UNKNOWN_OUTCOME in messages for messages in failures), failures
    assert 3 <= len(results) - len(failures) <= user.count_writes("/resize") <= len(results)
    assert list_endpoint_names(user.run("endpoint status")) == ["cut-1"]

    playground.client("lambda").delete_function(FunctionName="cut-etcd-inside")
    assert "cut-etcd-inside, through which etcdctl reaches the members, does not exist" in user.read_error(
        "get /a"
    )
