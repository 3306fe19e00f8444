"""Test the names of a cluster, of its functions, and of the local folder for its certificates."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize_cli.access import connection
from etcd_resize_cli.cloud import stacks
from etcd_resize_cli.cloud.account import Account
from playground.client.account import PlaygroundError
from playground.client.local import Playground
from playground.load.world import World

pytestmark = [pytest.mark.long, pytest.mark.stack, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def world(playground: Playground) -> Iterator[World]:
    """Create one cluster for all tests in this module, because none of them changes its members."""
    world = World(playground, "named")
    world.resize(1)
    yield world
    world.tear_down()


def test_renaming_the_cluster_is_refused_and_rolled_back(world: World) -> None:
    """The KMS key's policy must let CloudFormation change the key's description, including during the rollback."""
    before = world.fingerprint_machines()
    refused = world.deploy(1, ClusterName="other")
    assert refused.reason == "ClusterName cannot be changed: set it to named again"
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
    assert world.fingerprint_machines() == before


def test_functions_can_be_invoked_by_their_names_from_release_0_2(
    playground: Playground, world: World
) -> None:
    invoke = ("sam", "remote", "invoke", "ClusterHealth", "--stack-name", world.stack)
    output = playground.run_command(*invoke, timeout=120).stdout
    now = playground.invoke_function(world.stack, "Watch/ClusterHealth")
    assert json.loads(output[output.index("{") :]).keys() == now.keys()
    assert playground.get_physical_ids(world.stack)["ClusterMaintenance"] == "named-maintenance"
    assert playground.invoke_function(world.stack, "ClusterMaintenance", {"action": "snapshot"})
    failures = []
    for function in ("ClusterMaintenance", "Watch/ClusterMaintenance"):
        with pytest.raises(PlaygroundError) as caught:
            playground.invoke_function(world.stack, function, {"action": "dance"})
        failures.append(str(caught.value).partition("failed: ")[2])
    assert failures[0] == failures[1] != ""


def test_connect_reuses_a_legacy_folder_and_separates_accounts(
    playground: Playground, world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The user has stacks with the same name in two accounts."""
    for name, value in playground.aws_variables.items():
        monkeypatch.setenv(name, value)
    account = Account()
    stack = stacks.get_cluster_stack(account, world.stack)
    other_account_stack = replace(stack, id=stack.id.replace(account.account_id, "210987654321"))
    ca_object = {"Bucket": stack.outputs["SnapshotsBucket"], "Key": "named/client/ca.pem"}
    before = playground.client("s3").get_object(**ca_object)["Body"].read()
    changed = b"# after a change of the authority\n" + before
    playground.client("s3").put_object(**ca_object, Body=changed)

    def connect(to: stacks.Stack) -> Path:
        return Path(
            connection.download_certificates_and_build_etcdctl_exports(account, to)[2].removeprefix(
                "export ETCDCTL_CACERT="
            )
        )

    def create_release_0_5_folder(user: str, authorities: bytes | None) -> Path:
        monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / user))
        file = tmp_path / user / "etcd-resize" / playground.region / "named/ca.pem"
        if authorities:
            file.parent.mkdir(parents=True)
            file.write_bytes(authorities)
        return file

    for user, authorities in {"new": None, "current": changed, "outdated": before}.items():
        ca_file = create_release_0_5_folder(user, authorities)
        assert connect(stack) == ca_file
        assert ca_file.read_bytes() == changed
        assert connect(other_account_stack).parent.name == "named@210987654321"
        assert connect(stack) == ca_file

    ca_file = create_release_0_5_folder("stranger", b"the authority of another account")
    assert connect(stack).parent.name == f"named@{account.account_id}"
    assert ca_file.read_bytes() == b"the authority of another account"
    assert connection.read_local_certificate_files(account, stack)[0].encode() == changed
