"""A stack whose cluster uses etcd's authentication. Only Secrets Manager may have the password."""

from __future__ import annotations

import base64
import gzip
import json
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import ClusterView, User
from playground.client.local import Playground
from playground.host.tools import etcd
from playground.load import client_bundle
from playground.load.world import World
from tests.support import etcdctl_writes
from tests.support.clients import Program
from tests.support.desk import Desk
from tests.support.pages import blocks, inline
from tests.support.permissions import FUNCTIONS, Role, calls

pytestmark = [pytest.mark.stack, pytest.mark.timeout(400)]

(SETUP,) = blocks("docs/operations.md")["Set up etcdctl"]
PAGE = blocks("docs/etcd-auth.md")
ADD, _, CHECK, ENABLE = PAGE["Enable authentication"]
(MANAGE,) = PAGE["Manage users"]
(BY_PREFIX,) = PAGE["Database size by prefix"]
PASSWORD_MADE, TELL, CHANGE = PAGE["Password of the functions"]
(BACK,) = inline("docs/etcd-auth.md", "etcd-resize user")

PASSWORD = 'n0-One:may_$ee"this"'  # noqa: S105 — what must be nowhere
CHANGED = PASSWORD[::-1]
WRONG = "another one altogether"
READERS = FUNCTIONS.keys() - {"Inside", "Network"}
"""The roles that may read the secret. The function inside the VPC gets the password with each call."""
SECRET = "auth/json:SecretString:password"  # noqa: S105 — where it is, too


@pytest.mark.long
def test_a_cluster_with_auth_is_resized_and_the_password_is_nowhere(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """With the commands of docs/etcd-auth.md."""
    secrets = playground.client("secretsmanager")
    secrets.create_secret(Name="auth/json", SecretString=json.dumps({"password": CHANGED}))
    secrets.create_secret(Name="auth/wrong", SecretString=WRONG)
    world = new_world(playground, "auth")
    world.resize(1)
    desk = Desk(world, tmp_path)
    desk.keep(SETUP)
    admin = enable(desk)
    refused = world.deploy(2, EtcdPasswordSecret="auth/wrong")
    assert (refused.ok, refused.status) == (False, "UPDATE_ROLLBACK_COMPLETE")
    assert "etcd does not accept the user resizer with this password" in refused.reason
    assert len(view(world).members) == 1
    world.resize(2, EtcdPasswordSecret="etcd/resizer")
    assert len(view(world).voters) == 2
    change(desk, admin)
    begin = time.time()
    assert playground.invoke("auth", "Watch/ClusterMaintenance", {"action": "snapshot"})["Snapshot"]
    assert playground.invoke("auth", "Watch/ClusterHealth")["state"] == "healthy"
    read = [call for call in calls(playground, begin) if call.action == "secretsmanager:GetSecretValue"]
    roles = {name: Role.of_stack(playground, "auth", name) for name in FUNCTIONS}
    assert read
    assert {name for name, role in roles.items() if all(map(role.granting, read))} == READERS
    world.resize(1, EtcdPasswordSecret=SECRET)
    desk.type([BACK], answers="auth\n")
    world.resize(1, EtcdUser="", EtcdPasswordSecret="")
    assert world.names() == ["auth-1"]
    bucket = playground.outputs("auth")["SnapshotsBucket"]
    shown = [
        text for text in told(playground, "auth", bucket) if any(spelling in text for spelling in spellings())
    ]
    assert shown == []
    world.delete()
    assert found(playground) == []


@pytest.mark.long
def test_without_tls_the_cluster_is_resized_as_well(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    playground.client("secretsmanager").create_secret(Name="open/auth", SecretString=PASSWORD)
    world = new_world(playground, "open")
    world.resize(1, Tls="off")
    desk = Desk(world, tmp_path)
    assert "the functions need a user" in desk.type(["! etcd-resize user enable-auth --yes"])
    world.resize(1, EtcdUser="resizer", EtcdPasswordSecret="open/auth")
    desk.type(ENABLE, answers="open\n")
    world.resize(3)
    world.resize(1)
    world.delete()


@pytest.mark.ci
@pytest.mark.timeout(900)
def test_databases_have_their_own_users_also_after_a_restore(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """With TLS, the functions log in with their certificate."""
    world = new_world(playground, "shared")
    world.resize(1)
    desk = Desk(world, tmp_path)
    desk.keep(SETUP)
    password = printed_password(desk.type(ADD))
    listed, add_admin, remove = MANAGE
    admin = printed_password(desk.type([add_admin]))
    assert "etcd does not ask for users yet" in desk.type([listed])
    desk.type(ENABLE, answers="shared\n")
    write = f"etcdctl --user orders:{password} put /service/orders/leader one"
    assert "OK" in desk.type([write])
    assert "permission denied" in desk.type([f"! {write.replace('/service/orders/', '/service/')}"])
    assert "permission denied" in desk.type(["! etcdctl get --prefix /service/orders/"])
    world.resize(2)
    assert playground.invoke("shared", "Watch/ClusterHealth")["state"] == "healthy"
    snapshot = desk.type(["etcd-resize snapshot"]).strip()
    assert re.search(r"^/service/orders/ +1 +1 ", desk.type(BY_PREFIX), re.MULTILINE)
    desk.type([remove])
    assert "authentication failed" in desk.type([f"! {write}"])

    restored = new_world(playground, "again")
    restored.resize(1, RestoreFrom=snapshot)
    other = Desk(restored, tmp_path / "again")
    other.keep(SETUP)
    assert "one" in other.type([f"etcdctl --user orders:{password} get /service/orders/leader"])
    assert "/service/orders/" in other.type([listed])
    assert found(playground, [password, admin]) == []


@pytest.mark.long
def test_users_that_the_stack_was_not_told_of_are_reported_and_stay_while_the_authority_changes(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """A client with a user writes while the members get another certificate authority."""
    for name, text in (("resizer", PASSWORD), ("mistyped", WRONG)):
        playground.client("secretsmanager").create_secret(Name=f"users/{name}", SecretString=text)
    world = new_world(playground, "users")
    world.resize(3)

    def download() -> dict[str, str]:
        bundle = client_bundle.of_stack(playground, "users")()
        assert bundle
        return client_bundle.as_files(bundle, tmp_path / "bundle")

    environment = {
        **download(),
        "ETCDCTL_ENDPOINTS": ",".join(world.endpoints),
        "PATH": f"{etcd().parent}:{os.defpath}",
    }
    for words in (
        *(["user", "add", name, "--interactive=false"] for name in ("root", "resizer", "app")),
        *(["user", "grant-role", name, "root"] for name in ("root", "resizer")),
        ["role", "add", "app"],
        ["role", "grant-permission", "app", "--prefix=true", "readwrite", "/app/"],
        ["user", "grant-role", "app", "app"],
        ["auth", "enable"],
    ):
        subprocess.run(["etcdctl", *words], env=environment, input=PASSWORD, text=True, check=True)

    forbidden = "cannot take snapshots or change members"
    report = playground.invoke("users", "Watch/ClusterHealth")
    assert (report["state"], forbidden in report["problems"][0]) == ("degraded", True)
    status = Desk(world, tmp_path / "desk").type(["! etcd-resize status"])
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
    assert "start 4" not in world.story, "an instance was made in vain"
    world.resize(3, EtcdUser="resizer", EtcdPasswordSecret="users/resizer")
    assert playground.invoke("users", "Watch/ClusterHealth")["state"] == "healthy"

    environment["ETCDCTL_USER"] = f"app:{PASSWORD}"
    with ExitStack() as ending:
        client = Program(tmp_path / "client.log", etcdctl_writes.COMMAND, environment)
        ending.callback(client.end)
        client.start()
        for authorities in ("1,2", "2,1", "2"):
            world.resize(3, TlsAuthorities=authorities)
            client.assert_unharmed()
            download()
            client.assert_unharmed()
        assert playground.invoke("users", "Watch/ClusterHealth")["state"] == "healthy"


def printed_password(printed: str) -> str:
    """The password in the settings for Patroni."""
    return re.findall(r"^  password: (\w+)$", printed, re.MULTILINE)[0]


def enable(desk: Desk) -> str:
    """Do what the page says, but with special characters in the password, which logs may show in several ways.

    Returns the password of the administrator.
    """
    make, keep, remove = PASSWORD_MADE
    desk.type([make])
    password = desk.folder / "password"
    assert re.fullmatch("[0-9a-f]{48}", password.read_text())
    password.write_text(PASSWORD)
    desk.type([keep, remove])
    desk.deploy(TELL)
    admin = printed_password(desk.type(["etcd-resize user add admin --root"]))
    assert "O = client" in desk.type(CHECK, {"/etc/etcd-client/client.pem": '"$ETCDCTL_CERT"'})
    desk.type(ENABLE, answers="auth\n")
    return admin


def change(desk: Desk, admin: str) -> None:
    (desk.folder / "password").write_text(CHANGED)
    desk.type(CHANGE, answers=f"{CHANGED}\n{CHANGED}\n{admin}\n")


def view(world: World) -> ClusterView:
    """The cluster, as the page's user ``resizer`` sees it."""
    with closing(EtcdClient(world.endpoints, world.client_bundle(), User("resizer", PASSWORD))) as gateway:
        return gateway.view()


def told(playground: Playground, stack: str, bucket: str) -> Iterator[str]:
    """All that CloudFormation, S3 and EC2 show of a stack and its nested stacks, as text."""
    api, s3 = playground.client("cloudformation"), playground.client("s3")
    for one in api.describe_stacks()["Stacks"]:
        if one["StackName"].startswith(stack):
            yield json.dumps(one, default=str)
            yield json.dumps(api.get_template(StackName=one["StackId"])["TemplateBody"], default=str)
            for described in (api.describe_stack_events, api.describe_stack_resources):
                yield json.dumps(described(StackName=one["StackId"]), default=str)
    for version in s3.list_object_versions(Bucket=bucket)["Versions"]:
        if not re.match("[^/]+/(snapshots|etcd)/", version["Key"]):  # etcd's data has bcrypt hashes
            stored = s3.get_object(Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])[
                "Body"
            ].read()
            yield (gzip.decompress(stored) if stored.startswith(b"\x1f\x8b") else stored).decode()
    yield json.dumps(playground.client("ec2").describe_instances(), default=str)


def found(playground: Playground, secrets: Sequence[str] = ()) -> list[str]:
    """The files of the playground that contain a password: its journal, the functions' logs, or files of machines."""
    looked_for = [secret.encode() for secret in secrets or spellings()]
    files = (path for path in playground.directory.rglob("*") if path.is_file())
    return [
        str(path)
        for path in files
        if (content := path.read_bytes()) and any(spelling in content for spelling in looked_for)
    ]


def spellings() -> list[str]:
    """The passwords as plain text, in JSON, in JSON within JSON, and as a part of a text in base64."""
    texts = []
    for secret in (PASSWORD, CHANGED, WRONG):
        once = json.dumps(secret)[1:-1]
        texts += [secret, once, json.dumps(once)[1:-1]]
        for shift in range(3):  # the groups of four characters that only depend on the secret
            encoded = base64.b64encode(bytes(shift) + secret.encode()).decode()
            texts.append(encoded[4 * bool(shift) : -4])
    return texts
