"""Test per-application certificates with the commands of docs/guides/tls.md, real etcd and real clients."""

from __future__ import annotations

import json
import re
import shutil
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from etcd_resize.model.credentials import Credentials
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load import client_bundle
from playground.load.connections import Connections
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks, read_commands_inline
from tests.support.checkout.doc_shell import DocShell
from tests.support.processes.clients import (
    DOCUMENTED_BUNDLE_FOLDER,
    PATRONI_WRITER_PATH,
    ClientProgram,
    require_client_program,
)
from tests.support.stacks.client_certificates import (
    read_credentials,
    read_issued_credentials,
    try_credentials_on_each_member,
    try_write_to_each_member,
)
from tests.support.stacks.playground_files import find_files_containing

pytestmark = [pytest.mark.long, pytest.mark.stack]

NewWorld = Callable[[Playground, str], World]


def list_certificates(desk: DocShell) -> list[tuple[str, str]]:
    """Return the name and the state of each certificate."""
    ((_, list_command, _, _),) = read_command_blocks("docs/guides/tls.md")["Application certificates"]
    return [(line.split()[0], line.split()[1]) for line in desk.run_commands([list_command]).splitlines()[1:]]


def build_patroni_client(desk: DocShell, playground: Playground, command: str) -> ClientProgram:
    """Return a program that runs Patroni's own etcd client with exactly the settings that a command prints."""
    if not playground.in_vpc_prefix:
        pytest.skip("a name server needs port 53, and so root")
    desk.run_commands([f"{command} > patroni.yml"])
    arguments: list[str | Path] = [
        require_client_program("python"),
        "-P",
        PATRONI_WRITER_PATH,
        desk.folder / "patroni.yml",
    ]
    return ClientProgram(desk.folder / "patroni.log", [*playground.in_vpc_prefix, *arguments])


def test_certificate_is_issued_renewed_and_revoked_while_patroni_keeps_its_lock(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    ((add_command, _, renew_command, revoke_old_command),) = read_command_blocks("docs/guides/tls.md")[
        "Application certificates"
    ]
    (revoke_command,), _ = read_command_blocks("docs/guides/tls.md")["Revocation"]
    (renew_shared_command,) = read_commands_inline("docs/guides/tls.md", "etcd-resize client")
    world, begin = new_world(playground, "apps"), time.time()
    world.resize(3)
    desk, everywhere, nowhere = DocShell(world, tmp_path), [True] * 3, [False] * 3
    bystander = build_patroni_client(
        desk, playground, "etcd-resize user add app --prefix /app/ --certificate --folder app"
    )
    desk.run_commands([add_command])
    old = read_issued_credentials(desk, "orders")
    snapshot = desk.run_commands(["etcd-resize snapshot"]).strip()
    with ExitStack() as cleanup:
        cleanup.callback(bystander.tear_down)
        bystander.start()
        desk.run_commands([renew_command])
        new, machines_before = read_issued_credentials(desk, "orders"), world.fingerprint_machines()
        assert (
            try_credentials_on_each_member(old, world)
            == try_credentials_on_each_member(new, world)
            == everywhere
        )
        desk.run_commands([revoke_old_command])
        assert (try_credentials_on_each_member(old, world), try_credentials_on_each_member(new, world)) == (
            nowhere,
            everywhere,
        )

        connected = cleanup.enter_context(closing(Connections(lambda: new)))
        assert try_write_to_each_member(connected, world) == everywhere
        assert "Open connections stay" in desk.run_commands([f"{revoke_command} --no-disconnect"])
        assert (try_credentials_on_each_member(new, world), try_write_to_each_member(connected, world)) == (
            nowhere,
            everywhere,
        )
        assert world.fingerprint_machines() == machines_before, "an etcd has restarted"
        with world.write_in_background_and_verify():  # This writer uses the shared bundle.
            desk.run_commands([revoke_command])
        assert try_write_to_each_member(connected, world) == nowhere
        bystander.assert_still_writing()

    assert "the certificate of orders is revoked" in desk.run_commands([f"! {renew_command}"])
    assert_missed_crl_is_reported_and_repaired(world, desk)
    desk.run_commands([f"etcd-resize restore {snapshot} --yes"])
    desk.run_commands([renew_shared_command])
    assert (
        try_credentials_on_each_member(new, world),
        try_credentials_on_each_member(read_issued_credentials(desk, "shared"), world),
    ) == (nowhere, everywhere)
    assert list_certificates(desk) == [("app", "valid"), *[("orders", "revoked")] * 3, ("shared", "valid")]
    assert_expiry_is_reported(world, desk)
    assert_kubernetes_and_patroni_log_in(desk, bystander)

    assert find_files_containing(playground, [new.key.splitlines()[-2]], begin) == []


def assert_missed_crl_is_reported_and_repaired(world: World, desk: DocShell) -> None:
    ((add_command, _, _, _),) = read_command_blocks("docs/guides/tls.md")["Application certificates"]
    (revoke_command,), _ = read_command_blocks("docs/guides/tls.md")["Revocation"]
    desk.run_commands([add_command])
    credentials, warning = (
        read_issued_credentials(desk, "orders"),
        "the revocation list has not reached apps-3,",
    )
    world.kill(3)
    assert warning in desk.run_commands([f"! {revoke_command}"])
    world.restart(3)
    world.wait_for_healthy_voters(3)
    assert try_credentials_on_each_member(credentials, world) == [False, False, True]
    status = desk.run_commands(["etcd-resize status"])
    assert (warning in status, status.endswith("Next: etcd-resize --stack apps repair\n")) == (True, True), (
        status
    )
    assert warning not in desk.run_commands(["etcd-resize repair --yes"])
    assert try_credentials_on_each_member(credentials, world) == [False] * 3


def assert_expiry_is_reported(world: World, desk: DocShell) -> None:
    """Edit the record so that a certificate expires in ten days, and assert that this is reported.

    CloudWatch has no metrics here, so the metric is read from the function's log.
    """
    playground = world.playground
    s3 = playground.client("s3")
    record = {
        "Bucket": client_bundle.get_bucket_name(playground, "apps"),
        "Key": "apps/stacks/apps/clients.json",
    }
    clients = json.loads(s3.get_object(**record)["Body"].read())
    (issued,) = (issued for issued in clients["certificates"] if issued["name"] == "app")
    issued["expires"] = time.time() + 10.2 * 86400
    s3.put_object(**record, Body=json.dumps(clients).encode())
    assert "the certificate of app expires in 10 days" in desk.run_commands(["etcd-resize status"])
    playground.invoke_function("apps", "Watch/ClusterHealth")
    logs = playground.client("logs")

    def is_metric_logged() -> bool:
        events = logs.filter_log_events(logGroupName="/aws/lambda/apps-etcd-health")["events"]
        return any(re.search(r'"CertificateDays": ?\[10\.', event["message"]) for event in events)

    wait_until(is_metric_logged, "the metric of CertificateAlarm", 20)
    desk.run_commands(["etcd-resize client renew app --folder app"])
    revoke_old_command, *_ = re.findall(
        r"run (etcd-resize .* --old)", desk.run_commands(["etcd-resize status"])
    )
    desk.run_commands([revoke_old_command])
    assert "expires" not in desk.run_commands(["etcd-resize status"])


def assert_kubernetes_and_patroni_log_in(desk: DocShell, with_password: ClientProgram) -> None:
    """Assert that Kubernetes and Patroni can log in once authentication is enabled.

    etcdctl stands in for kube-apiserver. One certificate is issued before authentication is enabled, and one
    afterwards.
    """
    ((_,), (add_kubernetes_command,), (_, enable_auth_command)) = read_command_blocks(
        "docs/guides/etcd-auth.md"
    )["Enable authentication"]
    desk.run_and_keep_environment(
        [
            'eval "$(etcd-resize connect)"',
            "etcdctl put /registry/pods/one x",
            "etcd-resize client add billing",
        ]
    )
    prompt = desk.run_commands([f"! {enable_auth_command}"], answers="no\n")
    assert re.findall(r"^(\w+) would be locked out", prompt, re.MULTILINE) == ["billing", "Kubernetes"]
    desk.run_commands(
        [f"{add_kubernetes_command} --folder k8s", "etcd-resize client revoke billing --no-disconnect"]
    )
    prompt = desk.run_commands([enable_auth_command], answers="apps\n")
    assert ("would be locked out" in prompt, "/registry/" in prompt) == (False, False)
    desk.run_commands(
        [
            "etcd-resize client add later --kubernetes --folder later",
            "etcd-resize client revoke later --no-disconnect",
        ]
    )
    (advised,) = re.findall(
        r"run (etcd-resize --stack \S+ client add .*)",
        desk.run_commands(["! etcd-resize client renew later"]),
    )
    desk.run_commands([f"{advised} --folder later"])
    assert "client later" in desk.run_commands(["! etcd-resize client renew k8s --folder later"])
    assert "  username: payments\n" in desk.run_commands(["etcd-resize client add payments"])
    for name in ("k8s", "later"):
        etcdctl = f"ETCDCTL_CERT={name}/client.pem ETCDCTL_KEY={name}/client-key.pem etcdctl"
        written = json.loads(desk.run_commands([f"{etcdctl} put /registry/pods/one {name} -w json"]))
        assert "compacted" in desk.run_commands([f"{etcdctl} compact {written['header']['revision']}"])
    desk.run_commands(["! etcdctl get /registry/pods/one"])
    try:
        with_password.start()
    finally:
        with_password.tear_down()


def test_application_with_a_secret_survives_a_ca_rotation(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    ((_, _, renew_command, _),) = read_command_blocks("docs/guides/tls.md")["Application certificates"]
    ((renew_leaked_command,), (revoke_leaked_command,)) = read_command_blocks("docs/incidents/leaked-key.md")[
        "An application's certificate has leaked"
    ]
    ((add_user_command,), (_,), (_, _)) = read_command_blocks("docs/guides/etcd-auth.md")[
        "Enable authentication"
    ]
    if not shutil.which("jq"):
        pytest.skip("the command that reads the secret needs jq")
    world = new_world(playground, "secrets")
    world.resize(1)
    desk = DocShell(world, tmp_path)

    def install_bundle(command: str) -> Credentials:
        """Run the command, and then the installation line that it prints for the client's host."""
        (line,) = (line for line in desk.run_commands([command]).splitlines() if line.startswith("(umask"))
        desk.run_commands([line], {DOCUMENTED_BUNDLE_FOLDER: str(tmp_path)})
        return read_credentials(tmp_path)

    first = install_bundle(f"{add_user_command} --secret etcd/orders")
    desk.run_commands(["etcd-resize client add leaked", "etcd-resize client add forgotten"])
    assert "does not belong to this client" in desk.run_commands(
        ["! etcd-resize client add other --secret etcd/orders"]
    )
    desk.deploy(["etcd-resize deploy TlsAuthorities=1,2"])
    second = install_bundle(renew_command)
    assert (
        try_credentials_on_each_member(first, world)
        == try_credentials_on_each_member(second, world)
        == [True]
    )
    refusal = desk.run_commands(["! etcd-resize deploy TlsAuthorities=2,1 --dry-run"])
    assert "would lock out forgotten, leaked" in refusal
    desk.run_commands(["etcd-resize client renew leaked", "etcd-resize client renew forgotten"])
    desk.deploy(["etcd-resize deploy TlsAuthorities=2,1"])
    third = install_bundle(renew_command)
    assert (
        try_credentials_on_each_member(second, world)
        == try_credentials_on_each_member(third, world)
        == try_credentials_on_each_member(read_issued_credentials(desk, "leaked"), world)
        == [True]
    )
    desk.run_commands(["etcd-resize client revoke leaked"])  # The other CA signs the CRL.
    assert try_credentials_on_each_member(read_issued_credentials(desk, "leaked"), world) == [False]
    assert "would lock out forgotten" in world.deploy(1, TlsAuthorities="2").reason
    desk.run_commands(["etcd-resize client renew forgotten"])
    desk.deploy(["etcd-resize deploy TlsAuthorities=2"])
    assert (try_credentials_on_each_member(second, world), try_credentials_on_each_member(third, world)) == (
        [False],
        [True],
    )
    assert "authority 1 is retired" in world.deploy(1, TlsAuthorities="2,1").reason
    fourth = install_bundle(renew_leaked_command)
    assert "Restarted secrets-1" in desk.run_commands([revoke_leaked_command])
    assert (try_credentials_on_each_member(third, world), try_credentials_on_each_member(fourth, world)) == (
        [False],
        [True],
    )
    secret = playground.client("secretsmanager").get_secret_value(SecretId="etcd/orders")["SecretString"]
    assert re.fullmatch("[0-9a-f]{48}", json.loads(secret)["password"])


def test_bad_input_changes_nothing_and_a_new_stack_accepts_no_revoked_certificate(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    ((add_command, list_command, _, _),) = read_command_blocks("docs/guides/tls.md")[
        "Application certificates"
    ]
    _, (revoke_command,) = read_command_blocks("docs/guides/tls.md")["Revocation"]
    world = new_world(playground, "typos")
    world.resize(1)
    desk = DocShell(world, tmp_path / "desk")
    desk.run_commands([add_command, "etcd-resize user add db --prefix /db/"])
    snapshot = desk.run_commands(["etcd-resize snapshot"]).strip()

    def capture_state() -> object:
        secrets = playground.client("secretsmanager").list_secrets()["SecretList"]
        folders = [path for path in tmp_path.rglob("*") if path.is_dir()]
        return (
            desk.run_commands([list_command, "etcd-resize user list"]),
            [secret["Name"] for secret in secrets],
            folders,
        )

    before = capture_state()
    for arguments, reason in {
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
        assert reason in desk.run_commands([f"! etcd-resize {arguments}"]).splitlines()[0]
    assert capture_state() == before

    desk.run_commands([revoke_command])
    other = new_world(playground, "typos-2")
    desk.run_commands([f"etcd-resize restore {snapshot} --stack typos-2 ClusterName=typos-2 ClusterSize=1 …"])
    new_bundle = other.client_bundle()
    assert new_bundle
    revoked = read_issued_credentials(desk, "orders")
    assert try_credentials_on_each_member(new_bundle, other) == [True]
    assert try_credentials_on_each_member(
        Credentials(new_bundle.authority, revoked.certificate, revoked.key), other
    ) == [False]
