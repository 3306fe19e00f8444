"""Test that a confirmation holds only for what it has shown, whichever command asks for it."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from etcd_resize_cli.cloud.cloudformation.stacks import get_cluster_stack
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.prompt import Prompt
from etcd_resize_cli.terms import Consequence, Terms
from tests.support.account.terminal import create_late_terminal
from tests.support.sweep.stack import SweptCluster
from tests.support.sweep.worlds import situations

STOP_FIRST = Consequence("stop", "i-1", "etcd-1 (i-1)")
STOP_SECOND = Consequence("stop", "i-2", "etcd-2 (i-2)")
NO_QUORUM = "the cluster has no quorum"
SHOWN = Terms([STOP_FIRST, STOP_SECOND], [NO_QUORUM])


@pytest.fixture
def cluster() -> SweptCluster:
    return SweptCluster(situations.create_healthy_stack())


def confirm_late(
    cluster: SweptCluster,
    meanwhile: Callable[[], object] = lambda: None,
    observe: Callable[[], Terms] = lambda: SHOWN,
) -> Terms:
    """Confirm ``SHOWN`` after ``meanwhile`` has run, and return the observation that the caller would act on."""
    with cluster.account.replace_edges(), create_late_terminal(meanwhile).attach():
        account = cluster.account.connect()
        prompt = Prompt(account, get_cluster_stack(account, "etcd"), needs_confirmation=True)
        return prompt.confirm(SHOWN, observe, lambda terms: terms)


def test_caller_acts_on_the_second_observation_if_it_does_less(cluster: SweptCluster) -> None:
    current = Terms([STOP_SECOND], [NO_QUORUM, "etcd-2 is silent"])

    assert confirm_late(cluster, observe=lambda: current) is current


def test_new_instance_of_the_same_member_is_not_covered(cluster: SweptCluster) -> None:
    current = Terms([Consequence("stop", "i-9", "etcd-1 (i-9)")], [NO_QUORUM])

    with pytest.raises(CommandError, match=r"nothing was changed.*\n.*would now stop etcd-1 \(i-9\)"):
        confirm_late(cluster, observe=lambda: current)


def test_lost_reason_is_named(cluster: SweptCluster) -> None:
    with pytest.raises(CommandError, match=f"no longer certain that {NO_QUORUM}"):
        confirm_late(cluster, observe=lambda: Terms(SHOWN.consequences))


def test_running_update_outdates_the_confirmation(cluster: SweptCluster) -> None:
    with pytest.raises(CommandError, match="now in UPDATE_IN_PROGRESS"):
        confirm_late(cluster, lambda: cluster.stack.set_status("UPDATE_IN_PROGRESS"))


def test_finished_update_outdates_the_confirmation(cluster: SweptCluster) -> None:
    with pytest.raises(CommandError, match="has taken the cluster's lock"):
        confirm_late(cluster, lambda: cluster.world.deploy(5))


def test_finished_restore_outdates_the_confirmation(cluster: SweptCluster) -> None:
    line = f"etcd-resize restore {cluster.world.bucket.snapshots[0]}"

    with pytest.raises(CommandError, match="another repair or restore"):
        confirm_late(cluster, lambda: cluster.account.run(line).check_exit_status())


def test_writes_and_snapshots_outdate_nothing(cluster: SweptCluster) -> None:
    def work() -> None:
        cluster.world.write()
        cluster.world.clock.sleep(3600)
        cluster.account.run("etcd-resize snapshot").check_exit_status()

    assert confirm_late(cluster, work) == SHOWN
