"""Follow the advice for an account that is on AWS's Free plan and locked to one region."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.client.profiles import apply_quota_profile
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell

pytestmark = [pytest.mark.stack, pytest.mark.long]


@pytest.fixture(autouse=True)
def _restricted_account(playground: Playground) -> Iterator[None]:
    with apply_quota_profile(playground.control_dir, "restricted"):
        yield


def get_suggested_commands(shell: DocShell, refused_command: str) -> list[str]:
    """Run a command that must fail, and return the commands that its error message suggests."""
    output = shell.run_commands([f"! {refused_command}"])
    return re.findall(r"^  ((?:etcd-resize|aws) .*)$", output, re.MULTILINE)


def test_one_member_fits_and_grows_after_the_suggested_quota_increase(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "frugal")
    shell, s3 = DocShell(world, tmp_path / "shell"), playground.client("s3")
    buckets = s3.list_buckets()["Buckets"]
    operator = DocShell(world, tmp_path / "operator").use_policy("deploy")
    assert "#a-low-vcpu-quota" in operator.run_commands(["! etcd-resize deploy ClusterName=frugal …"])
    assert not playground.get_stack_status("frugal")
    assert s3.list_buckets()["Buckets"] == buckets
    shell.deploy(["etcd-resize deploy ClusterName=frugal ClusterSize=1 …"])
    assert world.has_healthy_voters(1)

    (increase_quota,) = get_suggested_commands(shell, "etcd-resize resize 3")
    shell.deploy([increase_quota, "etcd-resize resize 3"])
    assert world.has_healthy_voters(3)

    replace = "etcd-resize replace frugal-2 InstanceType=t4g.medium"
    (upgrade_plan,) = get_suggested_commands(operator, replace)
    shell.deploy([upgrade_plan, replace])
    assert world.has_healthy_voters(3)


@pytest.mark.parametrize(
    ("instance_type", "error", "advice"),
    [
        ("c6g.medium", "not eligible for Free Tier", "such as t4g.small"),
        ("t4g.small", "more vCPU capacity", "deploy with ClusterSize=1"),
    ],
)
def test_advice_after_a_failed_sam_deploy_leads_to_a_cluster(
    instance_type: str,
    error: str,
    advice: str,
    playground: Playground,
    new_world: Callable[[Playground, str], World],
    tmp_path: Path,
) -> None:
    world = new_world(playground, f"hasty-{instance_type[:3]}")
    shell = DocShell(world, tmp_path / "shell")
    assert world.deploy(3, InstanceType=instance_type).status == "ROLLBACK_COMPLETE"
    explanation = " ".join(shell.run_commands(["etcd-resize why"]).split())
    assert error in explanation
    assert advice in explanation

    shell.deploy(["etcd-resize deploy InstanceType=t4g.small ClusterSize=1 …"])
    assert world.has_healthy_voters(1)
