"""A certificate for each application, with the commands of docs/tls.md, real etcd and real clients."""

from __future__ import annotations

import json
import re
import shutil
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from etcd_resize.model.membership import Credentials
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load import client_bundle
from playground.load.connections import Connections
from playground.load.world import World
from tests.support.applications import accepted, files_of, in_folder, writes
from tests.support.clients import BUNDLE, PATRONI_WRITES, Program, program
from tests.support.desk import Desk
from tests.support.pages import blocks, inline
from tests.support.permissions import FUNCTIONS, Role, calls

pytestmark = [pytest.mark.stack, pytest.mark.timeout(900)]

NewWorld = Callable[[Playground, str], World]

PAGE = blocks("docs/tls.md")
((ADD, LIST, RENEW, REVOKE_OLD),) = PAGE["Application certificates"]
((REVOKE, DISCONNECT),) = PAGE["Revocation"]
(RENEW_SHARED,) = inline("docs/tls.md", "etcd-resize client")
(ADD_USER,), (ADD_KUBERNETES,), _, (ENABLE,) = blocks("docs/etcd-auth.md")["Enable authentication"]


def listed(desk: Desk) -> list[tuple[str, str]]:
    """The name and the state of each certificate."""
    return [(line.split()[0], line.split()[1]) for line in desk.type([LIST]).splitlines()[1:]]


def patroni(desk: Desk, playground: Playground, command: str) -> Program:
    """Patroni's own client, with the settings that a command prints, as they are."""
    if not playground.in_vpc:
        pytest.skip("a name server needs port 53, and so root")
    desk.type([f"{command} > patroni.yml"])
    words: list[str | Path] = [program("python"), "-P", PATRONI_WRITES, desk.folder / "patroni.yml"]
    return Program(desk.folder / "patroni.log", [*playground.in_vpc, *words])


@pytest.mark.ci
def test_the_life_of_a_certificate_while_patroni_keeps_its_lock(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world, begin = new_world(playground, "apps"), time.time()
    world.resize(3)
    desk, everywhere, nowhere = Desk(world, tmp_path), [True] * 3, [False] * 3
    bystander = patroni(
        desk, playground, "etcd-resize user add app --prefix /app/ --certificate --folder app"
    )
    desk.type([ADD])
    old = files_of(desk, "orders")
    snapshot = desk.type(["etcd-resize snapshot"]).strip()
    with ExitStack() as ending:
        ending.callback(bystander.end)
        bystander.start()
        desk.type([RENEW])
        new, runs = files_of(desk, "orders"), world.frozen()
        assert accepted(old, world) == accepted(new, world) == everywhere
        desk.type([REVOKE_OLD])
        assert (accepted(old, world), accepted(new, world)) == (nowhere, everywhere)

        connected = ending.enter_context(closing(Connections(lambda: new)))
        assert writes(connected, world) == everywhere
        assert "Open connections stay" in desk.type([REVOKE])
        assert (accepted(new, world), writes(connected, world)) == (nowhere, everywhere)
        assert world.frozen() == runs, "an etcd has restarted"
        with world.written_to():  # with the shared bundle
            desk.type([DISCONNECT])
        assert writes(connected, world) == nowhere
        bystander.assert_unharmed()

    assert "the certificate of orders is revoked" in desk.type([f"! {RENEW}"])
    assert_a_member_that_was_down_is_named(world, desk)
    desk.type([f"etcd-resize restore {snapshot} --yes"])
    desk.type([RENEW_SHARED])
    assert (accepted(new, world), accepted(files_of(desk, "shared"), world)) == (nowhere, everywhere)
    assert listed(desk) == [("app", "valid"), *[("orders", "revoked")] * 3, ("shared", "valid")]
    assert_an_end_is_announced(world, desk)
    assert_kubernetes_and_patroni_log_in(desk, bystander)

    roles = [Role.of_stack(playground, "apps", name) for name in FUNCTIONS]
    ours = [
        call
        for call in calls(playground, begin)
        if re.search("/apps/(client/|.*/clients.json)", call.resource)
    ]
    assert ours
    assert [call for call in ours if not any(role.granting(call) for role in roles)] == []
    key = new.key.splitlines()[-2].encode()
    stored = (path for path in playground.directory.rglob("*") if path.is_file())
    assert [path for path in stored if key in path.read_bytes()] == []


def assert_a_member_that_was_down_is_named(world: World, desk: Desk) -> None:
    desk.type([ADD])
    shown, warning = files_of(desk, "orders"), "the revocation list has not reached apps-3,"
    world.kill(3)
    assert warning in desk.type([f"! {REVOKE}"])
    world.restart(3)
    world.wait_whole(3)
    assert accepted(shown, world) == [False, False, True]
    status = desk.type(["etcd-resize status"])
    assert (warning in status, status.endswith("Next: etcd-resize --stack apps repair\n")) == (True, True), (
        status
    )
    assert warning not in desk.type(["etcd-resize repair --yes"])
    assert accepted(shown, world) == [False] * 3


def assert_an_end_is_announced(world: World, desk: Desk) -> None:
    """The record says that a certificate ends in ten days. CloudWatch has no metrics here, but the log has them."""
    playground = world.playground
    s3 = playground.client("s3")
    record = {"Bucket": client_bundle.bucket(playground, "apps"), "Key": "apps/stacks/apps/clients.json"}
    clients = json.loads(s3.get_object(**record)["Body"].read())
    (issued,) = (issued for issued in clients["certificates"] if issued["name"] == "app")
    issued["expires"] = time.time() + 10.2 * 86400
    s3.put_object(**record, Body=json.dumps(clients).encode())
    assert "the certificate of app expires in 10 days" in desk.type(["etcd-resize status"])
    playground.invoke("apps", "Watch/ClusterHealth")
    logs = playground.client("logs")

    def is_sent() -> bool:
        events = logs.filter_log_events(logGroupName="/aws/lambda/apps-etcd-health")["events"]
        return any(re.search(r'"CertificateDays": ?\[10\.', event["message"]) for event in events)

    wait_until(is_sent, "the metric of CertificateAlarm", 20)
    desk.type(["etcd-resize client renew app --folder app"])
    assert "expires" not in desk.type(["etcd-resize status"])


def assert_kubernetes_and_patroni_log_in(desk: Desk, with_password: Program) -> None:
    """etcdctl does what kube-apiserver does. One certificate is from before authentication, and one from after."""
    desk.keep(
        [
            'eval "$(etcd-resize connect)"',
            "etcdctl put /registry/pods/one x",
            "etcd-resize client add billing",
        ]
    )
    asked = desk.type([f"! {ENABLE}"], answers="no\n")
    assert re.findall(r"^(\w+) would be locked out", asked, re.MULTILINE) == ["billing", "Kubernetes"]
    desk.type([f"{ADD_KUBERNETES} --folder k8s", "etcd-resize client revoke billing"])
    asked = desk.type([ENABLE], answers="apps\n")
    assert ("locked out" in asked, "/registry/" in asked) == (False, False)
    desk.type(["etcd-resize client add later --kubernetes --folder later", "etcd-resize client revoke later"])
    (advised,) = re.findall(
        "run (etcd-resize client add .*)", desk.type(["! etcd-resize client renew later"])
    )
    desk.type([f"{advised} --folder later"])
    assert "client later" in desk.type(["! etcd-resize client renew k8s --folder later"])
    assert "  username: payments\n" in desk.type(["etcd-resize client add payments"])
    for name in ("k8s", "later"):
        etcdctl = f"ETCDCTL_CERT={name}/client.pem ETCDCTL_KEY={name}/client-key.pem etcdctl"
        written = json.loads(desk.type([f"{etcdctl} put /registry/pods/one {name} -w json"]))
        assert "compacted" in desk.type([f"{etcdctl} compact {written['header']['revision']}"])
    desk.type(["! etcdctl get /registry/pods/one"])
    try:
        with_password.start()
    finally:
        with_password.end()


@pytest.mark.long
def test_an_application_with_a_secret_goes_through_a_change_of_the_authority(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    if not shutil.which("jq"):
        pytest.skip("the command that reads the secret needs jq")
    world = new_world(playground, "secrets")
    world.resize(1)
    desk = Desk(world, tmp_path)

    def installed(command: str) -> Credentials:
        """Run the line that the command prints for the client's machine."""
        (line,) = (line for line in desk.type([command]).splitlines() if line.startswith("(umask"))
        desk.type([line], {BUNDLE: str(tmp_path)})
        return in_folder(tmp_path)

    first = installed(f"{ADD_USER} --secret etcd/orders")
    desk.type(["etcd-resize client add leaked", "etcd-resize client add forgotten"])
    assert "is not that of this client" in desk.type(["! etcd-resize client add other --secret etcd/orders"])
    desk.deploy(["etcd-resize deploy TlsAuthorities=1,2"])
    second = installed(RENEW)
    assert accepted(first, world) == accepted(second, world) == [True]
    desk.type(["etcd-resize client renew leaked"])
    desk.deploy(["etcd-resize deploy TlsAuthorities=2,1"])
    third = installed(RENEW)
    assert (
        accepted(second, world)
        == accepted(third, world)
        == accepted(files_of(desk, "leaked"), world)
        == [True]
    )
    desk.type(["etcd-resize client revoke leaked"])  # the other authority signs the list
    assert accepted(files_of(desk, "leaked"), world) == [False]
    desk.deploy(["etcd-resize deploy TlsAuthorities=2"])
    assert (accepted(second, world), accepted(third, world)) == ([False], [True])
    assert "forgotten cannot connect" in desk.type(["etcd-resize status"])
    secret = playground.client("secretsmanager").get_secret_value(SecretId="etcd/orders")["SecretString"]
    assert re.fullmatch("[0-9a-f]{48}", json.loads(secret)["password"])


@pytest.mark.long
def test_bad_input_changes_nothing_and_a_new_stack_accepts_no_revoked_certificate(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "typos")
    world.resize(1)
    desk = Desk(world, tmp_path / "desk")
    desk.type([ADD, "etcd-resize user add db --prefix /db/"])
    snapshot = desk.type(["etcd-resize snapshot"]).strip()

    def everything() -> object:
        secrets = playground.client("secretsmanager").list_secrets()["SecretList"]
        folders = [path for path in tmp_path.rglob("*") if path.is_dir()]
        return desk.type([LIST, "etcd-resize user list"]), [secret["Name"] for secret in secrets], folders

    before = everything()
    for words, reason in {
        "client add orders --secret typo": "the client orders exists",
        "client add root": "the cluster itself uses the name root",
        "client add 'etcd-resize'": "the cluster itself uses the name etcd-resize",
        "client add typos-member --kubernetes": "the cluster itself uses the name typos-member",
        "client add a/b": "the name 'a/b' is not valid",
        "client add a,b --folder typo": "the name 'a,b' is not valid",
        "client add db --kubernetes": "the user db exists without it",
        "user add orders --prefix /orders/ --certificate": "the client orders exists",
        "user add db --prefix /db/ --certificate": "the user db exists",
        "user add new --prefix /new --certificate --secret typo": "end it with a slash",
    }.items():
        assert reason in desk.type([f"! etcd-resize {words}"]).splitlines()[0]
    assert everything() == before

    desk.type([REVOKE])
    other = new_world(playground, "typos-2")
    desk.type([f"etcd-resize restore {snapshot} --stack typos-2 ClusterName=typos-2 ClusterSize=1 …"])
    trusting = other.client_bundle()
    assert trusting
    revoked = files_of(desk, "orders")
    assert accepted(trusting, other) == [True]
    assert accepted(Credentials(trusting.authority, revoked.certificate, revoked.key), other) == [False]
