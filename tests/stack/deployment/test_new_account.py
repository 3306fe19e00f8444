"""Test that a cluster works within the quotas of a new AWS account, and under the restrictions of Lambda's sandbox."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.client.profiles import apply_quota_profile
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks import lambda_sandbox
from tests.support.stacks.cluster_keys import put_key, read_test_keys

pytestmark = [pytest.mark.long, pytest.mark.stack, pytest.mark.timeout(900)]


@pytest.fixture
def new_account(playground: Playground) -> Iterator[Playground]:
    if os.geteuid():
        pytest.skip("Lambda's restrictions need root")
    control_file = playground.control_dir / "lambda-sandbox"
    control_file.touch()
    with apply_quota_profile(playground.control_dir, "new"):
        yield playground
    control_file.unlink()


def test_cluster_is_created_grown_replaced_checked_and_restored_in_a_new_account(
    new_account: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    lambda_sandbox.assert_restrictions_are_in_force(new_account)
    world = new_world(new_account, "novice")
    desk, functions = DocShell(world, tmp_path / "desk"), new_account.client("lambda")
    etcd = new_account.format_etcd_version_parameter(new_account.default_etcd_version)
    world.resize(1, InstanceType="c6g.medium", EtcdVersion=etcd)
    assert functions.get_function_configuration(FunctionName="novice-etcd-check")["MemorySize"] == 512

    with world.write_in_background_and_verify():
        desk.run_commands(["etcd-resize resize 3"])
        old = world.get_machine(2)
        desk.run_commands(["etcd-resize replace novice-2"])
    assert world.is_machine_replaced(old)
    assert world.has_healthy_voters(3)

    put_key(world, b"k-before")
    with world.inject_fault("throttle", "novice-etcd-check"):
        output = desk.run_commands(["etcd-resize snapshot --check"])
    snapshot = output.partition("Checked: ")[2].split()[0]
    put_key(world, b"k-after")
    desk.run_commands([f"etcd-resize restore {snapshot} --yes"])
    assert read_test_keys(world) == {b"k-before"}
    assert lambda_sandbox.list_restricted_functions(new_account) >= {
        f"novice-etcd-{function}" for function in ("resize", "inside", "net", "health", "upkeep", "check")
    }

    refused = world.deploy(3, SnapshotCheckMemory="1024")
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
    explanation = " ".join(desk.run_commands(["etcd-resize why || true"]).split())
    assert "Member must have value less than or equal to 512" in explanation
    assert "Deploy again with SnapshotCheckMemory=512" in explanation
