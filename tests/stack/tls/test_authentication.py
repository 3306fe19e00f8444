"""Test stacks whose cluster uses etcd's authentication. The password may be stored only in Secrets Manager."""

from __future__ import annotations

import base64
import gzip
import json
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.credentials import User
from etcd_resize.model.membership import ClusterView
from playground.client.local import Playground
from playground.host.tools import find_etcd
from playground.load import client_bundle
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks, read_commands_inline
from tests.support.checkout.doc_shell import DocShell
from tests.support.processes import etcdctl_writes
from tests.support.processes.clients import ClientProgram
from tests.support.stacks.passwords import parse_printed_password
from tests.support.stacks.permissions import FUNCTIONS_BY_ROLE, Role, read_aws_calls
from tests.support.stacks.playground_files import find_files_containing

pytestmark = [pytest.mark.long, pytest.mark.stack]


PASSWORD = 'n0-One:may_$ee"this"'  # noqa: S105 — what must be nowhere
CHANGED_PASSWORD = PASSWORD[::-1]
WRONG_CREDENTIAL = "another one altogether"
SECRET_READER_ROLES = FUNCTIONS_BY_ROLE.keys() - {"Inside", "Network", "Check"}
"""The roles that may read the secret. The proxy function receives the password with each call instead, and the snapshot
check function does not call the cluster."""
SECRET_REFERENCE = "auth/json:SecretString:password"  # noqa: S105 — where it is, too


def test_cluster_with_auth_is_resized_without_leaking_the_password(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """The test runs the commands of docs/guides/etcd-auth.md."""
    (setup_commands,) = read_command_blocks("docs/guides/clients.md")["Set up etcdctl"]
    (disable_auth_command,) = read_commands_inline(
        "docs/guides/etcd-auth.md", "etcd-resize user disable-auth"
    )
    secrets = playground.client("secretsmanager")
    secrets.create_secret(Name="auth/json", SecretString=json.dumps({"password": CHANGED_PASSWORD}))
    secrets.create_secret(Name="auth/wrong", SecretString=WRONG_CREDENTIAL)
    world = new_world(playground, "auth")
    world.resize(1)
    desk = DocShell(world, tmp_path)
    desk.run_and_keep_environment(setup_commands)
    admin = enable_auth(desk)
    refused = world.deploy(2, EtcdPasswordSecret="auth/wrong")
    assert (refused.ok, refused.status) == (False, "UPDATE_ROLLBACK_COMPLETE")
    assert "etcd does not accept the user resizer with this password" in refused.reason
    assert len(view_as_resizer(world).members) == 1
    world.resize(2, EtcdPasswordSecret="etcd/resizer")
    assert len(view_as_resizer(world).voters) == 2
    change_password(desk, admin)
    begin = time.time()
    assert playground.invoke_function("auth", "Watch/ClusterMaintenance", {"action": "snapshot"})["Snapshot"]
    assert playground.invoke_function("auth", "Watch/ClusterHealth")["state"] == "healthy"
    read = [
        call for call in read_aws_calls(playground, begin) if call.action == "secretsmanager:GetSecretValue"
    ]
    roles = {name: Role.from_stack(playground, "auth", name) for name in FUNCTIONS_BY_ROLE}
    assert read
    assert {
        name for name, role in roles.items() if all(map(role.find_allowing_grants, read))
    } == SECRET_READER_ROLES
    world.resize(1, EtcdPasswordSecret=SECRET_REFERENCE)
    desk.run_commands([disable_auth_command], answers="auth\n")
    world.resize(1, EtcdUser="", EtcdPasswordSecret="")
    assert world.list_member_names() == ["auth-1"]
    bucket = playground.get_outputs("auth")["SnapshotsBucket"]
    leaks = [
        text
        for text in dump_aws_records(playground, "auth", bucket)
        if any(spelling in text for spelling in list_password_encodings())
    ]
    assert leaks == []
    world.delete()
    assert find_files_containing(playground, list_password_encodings(), since=0) == []


def test_cluster_with_auth_is_resized_without_tls(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    _, _, enable_auth_commands = read_command_blocks("docs/guides/etcd-auth.md")["Enable authentication"]
    playground.client("secretsmanager").create_secret(Name="open/auth", SecretString=PASSWORD)
    world = new_world(playground, "open")
    world.resize(1, Tls="off")
    desk = DocShell(world, tmp_path)
    assert "the functions need a user" in desk.run_commands(["! etcd-resize user enable-auth --yes"])
    world.resize(1, EtcdUser="resizer", EtcdPasswordSecret="open/auth")
    assert "without credentials" in desk.run_commands(["etcd-resize status"])
    desk.run_commands(enable_auth_commands, answers="open\n")
    assert "without credentials" not in desk.run_commands(["etcd-resize status"])
    world.resize(3)
    world.resize(1)
    world.delete()


def test_database_users_are_isolated_and_survive_a_restore(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """With TLS, the functions log in with their certificate."""
    (setup_commands,) = read_command_blocks("docs/guides/clients.md")["Set up etcdctl"]
    add_user_commands, _, (add_admin, enable_auth_command) = read_command_blocks("docs/guides/etcd-auth.md")[
        "Enable authentication"
    ]
    (manage_users_commands,) = read_command_blocks("docs/guides/etcd-auth.md")["Manage users"]
    (change_commands,) = read_command_blocks("docs/guides/etcd-auth.md")["Change a user's prefixes"]
    (size_by_prefix_commands,) = read_command_blocks("docs/guides/monitoring.md")["Database size by prefix"]
    world, begin = new_world(playground, "shared"), time.time()
    world.resize(1)
    desk = DocShell(world, tmp_path)
    desk.run_and_keep_environment(setup_commands)
    password = parse_printed_password(desk.run_commands(add_user_commands))
    listed, remove = manage_users_commands
    admin = parse_printed_password(desk.run_commands([add_admin]))
    assert "Authentication is not enabled yet" in desk.run_commands([listed])
    assert "no administrator" not in desk.run_commands([enable_auth_command], answers="shared\n")
    desk.run_commands([f"ETCDCTL_USER=admin:{admin} etcdctl snapshot save rescued.db"])
    assert "only read /flags/" in desk.run_commands(change_commands)
    desk.run_commands(["etcd-resize user change orders --prefix /service/orders/ --yes"])
    write = f"etcdctl --user orders:{password} put /service/orders/leader one"
    assert "OK" in desk.run_commands([write])
    assert "permission denied" in desk.run_commands([f"! {write.replace('/service/orders/', '/service/')}"])
    assert "permission denied" in desk.run_commands(["! etcdctl get --prefix /service/orders/"])
    world.resize(2)
    assert playground.invoke_function("shared", "Watch/ClusterHealth")["state"] == "healthy"
    snapshot = desk.run_commands(["etcd-resize snapshot"]).strip()
    assert re.search(r"^/service/orders/ +1 +1 ", desk.run_commands(size_by_prefix_commands), re.MULTILINE)
    (lock_out_command,) = re.findall(r"^  (etcd-resize .*)", desk.run_commands([remove]), re.MULTILINE)
    assert "authentication failed" in desk.run_commands([f"! {write}"])
    assert "Restarted shared-" in desk.run_commands([lock_out_command])

    changes = desk.run_commands(read_command_blocks("docs/guides/monitoring.md")["See who changed what"][0])
    for change in (
        "add user +orders +done +arn:",
        "issue certificate +orders +done +arn:",
        "enable authentication +- +done +arn:",
        "add member +shared-2 +done +CloudFormation",
        "remove user +orders +done +arn:",
        "restart member +shared-1 +done +arn:",
    ):
        assert re.search(change, changes), changes
    assert "/service/" not in changes

    restored = new_world(playground, "again")
    restored.resize(1, RestoreFrom=snapshot)
    other = DocShell(restored, tmp_path / "again")
    other.run_and_keep_environment(setup_commands)
    assert "one" in other.run_commands([f"etcdctl --user orders:{password} get /service/orders/leader"])
    assert "/service/orders/" in other.run_commands([listed])
    assert find_files_containing(playground, [password, admin], begin) == []


def test_manually_enabled_auth_is_reported_and_users_survive_a_ca_rotation(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """A client that logs in as a user keeps writing while the certificate authority is rotated."""
    for name, text in (("resizer", PASSWORD), ("mistyped", WRONG_CREDENTIAL)):
        playground.client("secretsmanager").create_secret(Name=f"users/{name}", SecretString=text)
    world = new_world(playground, "users")
    world.resize(3)

    def download() -> dict[str, str]:
        bundle = client_bundle.create_bundle_loader(playground, "users")()
        assert bundle
        return client_bundle.write_bundle_files(bundle, tmp_path / "bundle")

    environment = {
        **download(),
        "ETCDCTL_ENDPOINTS": ",".join(world.endpoints),
        "PATH": f"{find_etcd().parent}:{os.defpath}",
    }
    for arguments in (
        *(["user", "add", name, "--interactive=false"] for name in ("root", "resizer", "app")),
        *(["user", "grant-role", name, "root"] for name in ("root", "resizer")),
        ["role", "add", "app"],
        ["role", "grant-permission", "app", "--prefix=true", "readwrite", "/app/"],
        ["user", "grant-role", "app", "app"],
        ["auth", "enable"],
    ):
        subprocess.run(["etcdctl", *arguments], env=environment, input=PASSWORD, text=True, check=True)

    forbidden = "cannot take snapshots or change members"
    report = playground.invoke_function("users", "Watch/ClusterHealth")
    assert (report["state"], forbidden in report["problems"][0]) == ("degraded", True)
    status = DocShell(world, tmp_path / "desk").run_commands(["! etcd-resize status"])
    assert (
        "Next: etcdctl --user root user add etcd-resize --no-password; etcdctl --user root user grant-role"
        in status
    )
    for parameters, reason in (
        ({}, forbidden),
        ({"EtcdUser": "resizer", "EtcdPasswordSecret": "users/mistyped"}, "does not accept the user resizer"),
    ):
        refused = world.deploy(4, **parameters)
        assert (refused.status, reason in refused.reason) == ("UPDATE_ROLLBACK_COMPLETE", True), refused
    assert "start 4" not in world.event_summaries, "an instance was made in vain"
    world.resize(3, EtcdUser="resizer", EtcdPasswordSecret="users/resizer")
    assert playground.invoke_function("users", "Watch/ClusterHealth")["state"] == "healthy"

    environment["ETCDCTL_USER"] = f"app:{PASSWORD}"
    with ExitStack() as cleanup:
        client = ClientProgram(tmp_path / "client.log", etcdctl_writes.WRITE_LOOP_COMMAND, environment)
        cleanup.callback(client.tear_down)
        client.start()
        for authorities in ("1,2", "2,1", "2"):
            world.resize(3, TlsAuthorities=authorities)
            client.assert_still_writing()
            download()
            client.assert_still_writing()
        assert playground.invoke_function("users", "Watch/ClusterHealth")["state"] == "healthy"


def enable_auth(desk: DocShell) -> str:
    """Enable authentication as the page describes, and return the administrator's password.

    Unlike on the page, the password contains special characters, which logs may encode in several ways.
    """
    _, _, enable_auth_commands = read_command_blocks("docs/guides/etcd-auth.md")["Enable authentication"]
    create_secret_commands, deploy_user_commands, _ = read_command_blocks("docs/guides/etcd-auth.md")[
        "Password of the functions"
    ]
    make, keep, remove = create_secret_commands
    desk.run_commands([make])
    password = desk.folder / "password"
    assert re.fullmatch("[0-9a-f]{48}", password.read_text())
    password.write_text(PASSWORD)
    desk.run_commands([keep, remove])
    desk.deploy(deploy_user_commands)
    return parse_printed_password(desk.run_commands(enable_auth_commands, answers="auth\n"))


def change_password(desk: DocShell, admin: str) -> None:
    _, _, change_password_commands = read_command_blocks("docs/guides/etcd-auth.md")[
        "Password of the functions"
    ]
    (desk.folder / "password").write_text(CHANGED_PASSWORD)
    desk.run_commands(change_password_commands, answers=f"{CHANGED_PASSWORD}\n{CHANGED_PASSWORD}\n{admin}\n")


def view_as_resizer(world: World) -> ClusterView:
    """Return the cluster as the page's user ``resizer`` sees it."""
    with closing(EtcdClient(world.endpoints, world.client_bundle(), User("resizer", PASSWORD))) as gateway:
        return gateway.observe_cluster()


def dump_aws_records(playground: Playground, stack: str, bucket: str) -> Iterator[str]:
    """Yield everything that CloudFormation, S3 and EC2 show about a stack and its nested stacks, as text."""
    api, s3 = playground.client("cloudformation"), playground.client("s3")
    for description in api.describe_stacks()["Stacks"]:
        if description["StackName"].startswith(stack):
            yield json.dumps(description, default=str)
            yield json.dumps(api.get_template(StackName=description["StackId"])["TemplateBody"], default=str)
            for describe in (api.describe_stack_events, api.describe_stack_resources):
                yield json.dumps(describe(StackName=description["StackId"]), default=str)
    for version in s3.list_object_versions(Bucket=bucket)["Versions"]:
        # etcd's data has only bcrypt hashes.
        if not re.match("[^/]+/(snapshots|etcd)/", version["Key"]):
            stored = s3.get_object(Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])[
                "Body"
            ].read()
            yield (gzip.decompress(stored) if stored.startswith(b"\x1f\x8b") else stored).decode()
    yield json.dumps(playground.client("ec2").describe_instances(), default=str)


def list_password_encodings() -> list[str]:
    """Return the passwords as plain text, as JSON, as JSON within JSON, and as fragments of base64."""
    texts = []
    for secret in (PASSWORD, CHANGED_PASSWORD, WRONG_CREDENTIAL):
        once = json.dumps(secret)[1:-1]
        texts += [secret, once, json.dumps(once)[1:-1]]
        for shift in range(3):  # Keep the groups of four characters that depend only on the secret.
            encoded = base64.b64encode(bytes(shift) + secret.encode()).decode()
            texts.append(encoded[4 * bool(shift) : -4])
    return texts
