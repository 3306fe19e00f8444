"""Test a CA in the files that OpenSSL writes, with real etcd, in this release and after release 0.12."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize.instance import userdata
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec
from playground.client.account import DeploymentResult
from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.releases import BuiltRelease, build_release

pytestmark = [pytest.mark.stack, pytest.mark.long]

NewWorld = Callable[[Playground, str], World]

CREATE_CA = (
    "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=theirs -days 3650"
    " -addext keyUsage=critical,keyCertSign,cRLSign -keyout ca-key.pem -out plain.pem"
)
SAVE_WITH_KEY = (
    "openssl pkcs12 -export -in plain.pem -inkey ca-key.pem -passout pass: |"
    " openssl pkcs12 -nodes -passin pass: >ca.pem"
)


@pytest.fixture(scope="module")
def release(playground: Playground, tmp_path_factory: pytest.TempPathFactory) -> BuiltRelease:
    return build_release("0.12.0", playground, tmp_path_factory.mktemp("release"))


def upload_ca(shell: DocShell, world: World, save_command: str) -> None:
    ((*upload_commands, _),) = read_command_blocks("docs/guides/tls.md")["Use your own CA"]
    commands = [CREATE_CA, save_command, "aws s3 mb s3://my-bucket", *upload_commands]
    shell.run_commands(commands, {"my-bucket": world.stack})


def deploy_release(release: BuiltRelease, world: World, **parameters: str) -> DeploymentResult:
    own_ca = {
        "ClusterName": world.stack,
        "ClusterSize": "1",
        "ExistingTlsBucketKey": f"{world.stack}/authority.json",
    }
    return release.playground.deploy(
        world.stack, {**world.timeout_parameters, **own_ca, **parameters}, template=release.template
    )


def read_search_commands() -> list[list[str]]:
    return read_command_blocks("docs/guides/tls.md")["Find a published CA key"]


def find_bucket(shell: DocShell, world: World) -> str:
    list_commands, _, _ = read_search_commands()
    (bucket,) = re.findall(rf"{world.stack}-snapshots-\S+", shell.run_commands(list_commands))
    return str(bucket)


def search_bucket(shell: DocShell, world: World) -> list[tuple[str, str]]:
    """Follow the manual, and return the verdict and the folder of each object version."""
    _, search_commands, _ = read_search_commands()
    output = shell.run_commands(
        search_commands, {"<bucket>": find_bucket(shell, world), "etcd/": f"{world.stack}/"}
    )
    return sorted(re.findall(rf"(?m)^(\w+): {world.stack}/(\w+)/", output))


def test_manual_finds_the_key_that_a_failed_creation_of_release_0_12_has_published(
    release: BuiltRelease, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(release.playground, "exposed")
    shell, s3 = DocShell(world, tmp_path), release.playground.client("s3")
    upload_ca(shell, world, SAVE_WITH_KEY)
    # That release cannot read an object that has a KMS key.
    document = {"Bucket": world.stack, "Key": "authority.json"}
    s3.put_object(**document, Body=s3.get_object(**document)["Body"].read())

    assert not deploy_release(release, world, TimeoutSeconds="10").ok
    bucket = find_bucket(shell, world)
    for file in ("ca.pem", "plain.pem"):
        s3.put_object(Bucket=bucket, Key="exposed/client/ca.pem", Body=(tmp_path / file).read_bytes())
        for dialect in ("ignition", "coreos-cloudinit"):
            identity = Identity("exposed", "exposed-1", "10.0.0.1", tls=True)
            spec = MemberSpec(identity, "token", ca_certificate=(tmp_path / file).read_text())
            s3.put_object(
                Bucket=bucket, Key=f"exposed/userdata/{dialect}", Body=userdata.render(dialect, spec, b"")
            )
    assert search_bucket(shell, world) == [
        ("clean", "client"),
        *[("clean", "userdata")] * 2,
        ("published", "client"),
        *[("published", "userdata")] * 3,
        ("unknown", "client"),  # The rollback has deleted the KMS key of the stack's own ca.pem.
    ]
    _, _, count_commands = read_search_commands()
    assert shell.run_commands(count_commands, {"/etc/etcd-resize/": ""}) == "2\n"


def test_new_cluster_publishes_no_key(playground: Playground, new_world: NewWorld, tmp_path: Path) -> None:
    world = new_world(playground, "combined")
    shell = DocShell(world, tmp_path)
    upload_ca(shell, world, SAVE_WITH_KEY)
    ((*_, deploy_command),) = read_command_blocks("docs/guides/tls.md")["Use your own CA"]
    shell.deploy([f"{deploy_command} ClusterName=combined ClusterSize=1 …"], {"my-bucket": world.stack})
    assert search_bucket(shell, world) == [("clean", "client"), ("clean", "userdata")]
