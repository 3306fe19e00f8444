"""Test that a confirmation holds only for what it has shown, whichever command asks for it."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from etcd_resize_cli.cloud.cloudformation.stacks import get_cluster_stack
from etcd_resize_cli.confirmation.prompt import Prompt
from etcd_resize_cli.confirmation.terms import Consequence, Terms
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.terminal.console import create_console
from tests.support.account.clusters import add_maintenance_function, create_account
from tests.support.account.fake_account import FakeAccount
from tests.support.account.late_answers import read_late_refusal, run_during_countdown
from tests.support.account.services import ACCESS_DENIED, build_error
from tests.support.account.terminal import Terminal, create_late_terminal
from tests.support.sweep.stack import SweptCluster
from tests.support.sweep.worlds import situations

STOP_FIRST = Consequence("stop", "i-1", "etcd-1 (i-1)")
STOP_SECOND = Consequence("stop", "i-2", "etcd-2 (i-2)")
NO_QUORUM = "the cluster has no quorum"
SHOWN = Terms([STOP_FIRST, STOP_SECOND], [NO_QUORUM])
COMPACT = "etcd-resize defragment --compact"
UPKEEP_RESPONSE = {"Snapshot": "s3://bucket/etcd/snapshots/a.db"}
OUTAGE = build_error("ServiceUnavailable", status=503)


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
        question = Prompt(account, get_cluster_stack(account, "etcd"), needs_confirmation=True)
        return question.confirm(SHOWN, observe, lambda terms: terms)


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


def test_update_that_has_begun_before_the_question_is_noticed(cluster: SweptCluster) -> None:
    with cluster.account.replace_edges(), Terminal().attach():
        account = cluster.account.connect()
        question = Prompt(account, get_cluster_stack(account, "etcd"), needs_confirmation=True)
        cluster.stack.set_status("UPDATE_IN_PROGRESS")

        with pytest.raises(CommandError, match="now in UPDATE_IN_PROGRESS"):
            question.confirm_fixed_terms()


def test_update_that_begins_during_the_second_observation_is_noticed(cluster: SweptCluster) -> None:
    def observe_slowly() -> Terms:
        cluster.stack.set_status("UPDATE_IN_PROGRESS")
        return SHOWN

    with pytest.raises(CommandError, match="now in UPDATE_IN_PROGRESS"):
        confirm_late(cluster, observe=observe_slowly)


# --- Failed calls, with a command whose terms are fixed ---


@pytest.mark.parametrize("operation", ["describe_stacks", "get_object"])
@pytest.mark.parametrize("error", [OUTAGE, ACCESS_DENIED], ids=["outage", "denial"])
def test_check_that_keeps_failing_changes_nothing(
    cluster: SweptCluster, operation: str, error: Exception
) -> None:
    requests = add_maintenance_function(cluster.account, UPKEEP_RESPONSE)

    refusal = read_late_refusal(
        cluster.account, COMPACT, lambda: cluster.account.responses.update({operation: error})
    )

    assert "nothing was changed" in refusal
    assert not requests


@pytest.mark.parametrize("operation", ["describe_stacks", "get_object"])
def test_one_failed_call_outdates_nothing(cluster: SweptCluster, operation: str) -> None:
    requests = add_maintenance_function(cluster.account, UPKEEP_RESPONSE)

    cluster.account.run(COMPACT, create_late_terminal(lambda: cluster.account.fail_once(operation, OUTAGE)))

    assert requests[-1] == {"action": "compact"}


def test_user_without_access_to_the_bucket_can_confirm(cluster: SweptCluster) -> None:
    requests = add_maintenance_function(cluster.account, UPKEEP_RESPONSE)
    cluster.account.responses["get_object"] = ACCESS_DENIED

    terminal = cluster.account.run(COMPACT)

    assert requests[-1] == {"action": "compact"}
    assert "s3:GetObject" not in terminal.output


def test_history_of_a_restored_cluster_is_not_discarded(cluster: SweptCluster) -> None:
    requests = add_maintenance_function(cluster.account, UPKEEP_RESPONSE)
    restore = f"etcd-resize restore {cluster.world.bucket.snapshots[0]}"

    refusal = read_late_refusal(
        cluster.account, COMPACT, lambda: cluster.account.run(restore).check_exit_status()
    )

    assert "another repair or restore" in refusal
    assert not requests


# --- The countdown ---


def test_update_during_the_countdown_is_not_overwritten(
    cluster: SweptCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_during_countdown(
        monkeypatch, lambda: cluster.account.run("etcd-resize resize 5 --yes").check_exit_status()
    )

    assert "no longer holds" in cluster.account.run("etcd-resize resize 1").error
    assert len(cluster.world.member_entries) == 5


def test_writes_during_the_countdown_outdate_nothing(
    cluster: SweptCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_during_countdown(monkeypatch, cluster.world.write)

    terminal = cluster.account.run("etcd-resize resize 1")

    assert "This starts in" in terminal.output
    assert len(cluster.world.member_entries) == 1


def test_stack_that_is_created_during_the_countdown_is_not_updated(monkeypatch: pytest.MonkeyPatch) -> None:
    account = FakeAccount()
    run_during_countdown(monkeypatch, account.cloudformation.add_stack)
    changer = StackChanger(account.connect(), "etcd", create_console())

    with pytest.raises(CommandError, match="a stack with the name etcd has been created"):
        changer.announce(["this restore creates a new stack."])


def test_risk_that_arises_during_the_countdown_is_not_covered(monkeypatch: pytest.MonkeyPatch) -> None:
    risks = ["etcd-2 may have writes."]
    run_during_countdown(monkeypatch, lambda: risks.append("etcd-3 may have writes."))
    changer = StackChanger(create_account("etcd").connect(), "etcd", create_console())

    with pytest.raises(CommandError, match="would now take this risk: etcd-3"):
        changer.announce(risks, lambda: risks)
