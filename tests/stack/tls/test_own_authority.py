"""Test a CA in the files that OpenSSL writes, with real etcd."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell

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
SEARCH_BUCKET = r"""copy=$(mktemp)
aws s3api list-object-versions --bucket <bucket> --prefix etcd/ --output text --query 'Versions[].[Key,VersionId]' |
  grep -E '/client/ca.pem|/userdata/' | while read -r key version; do
    aws s3api get-object --bucket <bucket> --key "$key" --version-id="$version" "$copy" >/dev/null || exit 1
    { cat "$copy"; grep -o 'base64,[^"]*' "$copy" | tail -n 1 | cut -d, -f2 | base64 -d | gunzip; } 2>/dev/null |
      grep -Eq 'PRIVATE( |%20)KEY' && echo "published: $key $version" || echo "clean: $key $version"
  done
rm "$copy"
"""


def upload_ca(shell: DocShell, world: World, save_command: str) -> None:
    ((*upload_commands, _),) = read_command_blocks("docs/guides/tls.md")["Use your own CA"]
    commands = [CREATE_CA, save_command, "aws s3 mb s3://my-bucket", *upload_commands]
    shell.run_commands(commands, {"my-bucket": world.stack})


def search_bucket(shell: DocShell, world: World) -> list[tuple[str, str]]:
    """Search the files for clients and instances for a private key. Return each version's verdict and folder."""
    (bucket,) = re.findall(rf"{world.stack}-snapshots-\S+", shell.run_commands(["aws s3 ls"]))
    output = shell.run_commands(SEARCH_BUCKET.splitlines(), {"<bucket>": bucket, "etcd/": f"{world.stack}/"})
    return sorted(re.findall(rf"(?m)^(\w+): {world.stack}/(\w+)/", output))


def test_new_cluster_publishes_no_key(playground: Playground, new_world: NewWorld, tmp_path: Path) -> None:
    world = new_world(playground, "combined")
    shell = DocShell(world, tmp_path)
    upload_ca(shell, world, SAVE_WITH_KEY)
    ((*_, deploy_command),) = read_command_blocks("docs/guides/tls.md")["Use your own CA"]
    shell.deploy([f"{deploy_command} ClusterName=combined ClusterSize=1 …"], {"my-bucket": world.stack})
    assert search_bucket(shell, world) == [("clean", "client"), ("clean", "userdata")]
