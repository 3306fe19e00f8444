"""Test that the command refuses an instance type of another CPU architecture than the image, as the stack does."""

from __future__ import annotations

import pytest

from etcd_resize_cli.deployment.release_template import get_parameter_defaults
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.fakes.stacks.stack import FakeStack

AMD64 = "/aws/service/debian/release/13/latest/amd64"


def create_account(**parameters: str) -> FakeAccount:
    """Create a cluster whose stack shows the default image and instance type, or else these parameters."""
    world = FakeStack()
    world.resize(1)
    cluster = SimulatedCluster(world)
    cluster.account.run("etcd-resize status --parameters")  # This publishes the parameters.

    defaults = {name: get_parameter_defaults()[name] for name in ("ImageId", "InstanceType", "VolumeSize")}
    cluster.stack.parameters |= {**defaults, "VpcId": "vpc-1", "SubnetIds": "subnet-a", **parameters}
    return cluster.account


@pytest.mark.parametrize("command", ["deploy --dry-run", "deploy --yes", "replace --all --dry-run"])
@pytest.mark.parametrize(
    ("assignments", "reason"),
    [
        ("InstanceType=t3.small", "x86_64, and the image has arm64: set InstanceType=t4g.small, or"),
        ("InstanceType=t3.small ImageId=/my/image", "x86_64, and the image has arm64"),
        (f"ImageId={AMD64}", "arm64, and the image has x86_64: set InstanceType=t3.small, or"),
    ],
)
def test_other_architecture_is_refused_before_any_change_set(
    command: str, assignments: str, reason: str
) -> None:
    account = create_account()
    assert reason in account.run(f"etcd-resize {command} {assignments}").error
    assert not account.list_requests("create_change_set")


@pytest.mark.parametrize(
    ("present_type", "assignments"),
    [
        ("t4g.small", f"InstanceType=t3.small ImageId={AMD64} Members=green"),
        ("t3.small", "StabilizationSeconds=7"),
        ("t3.small", "ImageId=/my/image"),
        ("t3.small", "InstanceType=t4g.small"),
    ],
)
def test_change_that_brings_no_new_mismatch_is_accepted(present_type: str, assignments: str) -> None:
    terminal = create_account(InstanceType=present_type).run(f"etcd-resize deploy --dry-run {assignments}")
    assert terminal.exit_status == 0, terminal.output


def test_image_that_cannot_be_read_refuses_nothing() -> None:
    account = create_account(ImageId="/my/image")
    account.responses["describe_images"] = ACCESS_DENIED
    terminal = account.run("etcd-resize replace --all --dry-run InstanceType=t3.small")
    assert terminal.exit_status == 0, terminal.output
