"""Test which subnets ``etcd-resize vpc --instance-type`` prints for a stack that exists."""

from __future__ import annotations

import pytest

from tests.support.account.fake_account import FakeAccount
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.fakes.recovery.recovery_steps import create_stack

COMMAND = "etcd-resize vpc --instance-type m7g.large"


def create_account(size: int, *zones_without_type: str) -> FakeAccount:
    account = SimulatedCluster(create_stack(size)).account
    account.ec2.is_offered = lambda _, zone_id: zone_id not in zones_without_type
    return account


def test_subnets_that_have_the_type_stay() -> None:
    terminal = create_account(3).run(COMMAND)

    assert "SubnetIds=subnet-a,subnet-b,subnet-c" in terminal.stdout.split()
    assert "Warning" not in terminal.stderr


@pytest.mark.parametrize(
    ("size", "subnets", "replaced"), [(1, "aac", ""), (3, "aac", "etcd-2"), (5, "acca", "etcd-2, etcd-5")]
)
def test_only_the_subnet_that_lacks_the_type_is_substituted(size: int, subnets: str, replaced: str) -> None:
    terminal = create_account(size, "euw1-az2").run(COMMAND)

    assert f"SubnetIds={','.join(f'subnet-{letter}' for letter in subnets)}" in terminal.stdout.split()
    assert "not in three zones" in terminal.stderr
    assert (f"replaces {replaced}" in terminal.stderr) == bool(replaced)


def test_type_that_no_zone_has_is_refused() -> None:
    terminal = create_account(3, "euw1-az1", "euw1-az2", "euw1-az3").run(COMMAND)

    assert terminal.exit_status == 1
    assert "SubnetIds" not in terminal.stdout
    assert "choose another InstanceType" in terminal.stderr
