"""Test the repairs of a running cluster, and how the command sends them to etcd."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext, suppress
from dataclasses import replace
from unittest.mock import Mock

import grpc
import pytest
from botocore.exceptions import ReadTimeoutError

from etcd_resize.errors import Problem, Retryable
from etcd_resize.etcd.client.rpc_errors import call_and_translate_errors
from etcd_resize.model.certificates.certificate_operations import RenewStackCertificates
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.membership import ClusterView, Health, Member
from etcd_resize.model.restart_lock import RestartLock
from etcd_resize.planning.health.assessment import Assessment, assess_view
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, get_cluster_stack
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair import cluster_repair
from etcd_resize_cli.repair.state import cluster_connection
from tests.support.account.damaged_cluster import DamagedCluster
from tests.support.account.fake_account import FakeAccount
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.builders.health_reports import (
    SLOW_READ,
    build_health_report,
    build_problems,
    build_report,
)
from tests.support.fakes.builders.situations import parse_situation
from tests.support.fakes.recovery.recovery_steps import (
    create_stack,
    get_instance,
    observe_cluster,
    open_operations,
)
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack
from tests.support.fakes.services.etcd import FakeGateway

FOLLOWS_FIRST = Health(serving=False, reachable=True, leader=1)
FOLLOWS_SECOND = Health(serving=True, reachable=True, leader=2)
SILENT = Health(serving=False)
STACK = Stack("etcd", "id", "UPDATE_COMPLETE", {}, {})
READ_VERBS = {"describe", "filter", "get", "head", "invoke", "list"}
"""The first words of the calls with which the command observes a cluster."""


def repair_slow_leader(
    *healths: Health, slow_volumes: str = "1", abandoned_transfers: int = 0
) -> list[tuple[int, ...]]:
    """Plan the repair of the slow leader 1, and perform it on members with this health. Return the transfers."""
    members = tuple(
        Member(number, f"etcd-{number}", (), health=health) for number, health in enumerate(healths, 1)
    )
    gateway = Mock(view=lambda: ClusterView(1, members, has_quorum=True))
    gateway.move_leader.side_effect = [*[Retryable("no answer in time")] * abandoned_transfers, None]
    report = build_report(SLOW_READ, SLOW_READ, SLOW_READ, slow_volumes=slow_volumes)
    with open_operations(create_stack(1)) as operations, pytest.MonkeyPatch.context() as patch:
        (repair,) = cluster_repair.plan_cluster_repairs(
            operations.account, operations.stack, parse_situation(report)
        )
        patch.setattr(
            cluster_repair, "ClusterConnection", lambda *_: Mock(connect_to_cluster=lambda: gateway)
        )
        patch.setattr(cluster_repair, "fetch_health_report", lambda *_: assess_view(gateway.view()).report)
        repair.perform()
    return [tuple(member.id for member in call.args) for call in gateway.move_leader.call_args_list]


@pytest.mark.parametrize(("slow_volumes", "successor"), [("12", 3), ("13", 2)])
def test_leadership_moves_to_a_voter_without_a_slow_volume(slow_volumes: str, successor: int) -> None:
    assert repair_slow_leader(*[FOLLOWS_FIRST] * 3, slow_volumes=slow_volumes) == [(1, successor)]


def test_transfer_that_etcd_abandons_is_repeated_a_few_times() -> None:
    assert repair_slow_leader(*[FOLLOWS_FIRST] * 3, slow_volumes="12", abandoned_transfers=3) == [(1, 3)] * 4
    with pytest.raises(CommandError, match="no answer in time"):
        repair_slow_leader(*[FOLLOWS_FIRST] * 3, abandoned_transfers=4)


def test_leadership_stays_if_another_member_was_elected_during_the_confirmation() -> None:
    assert repair_slow_leader(FOLLOWS_FIRST, FOLLOWS_SECOND, FOLLOWS_SECOND) == []


def test_transfer_is_refused_if_the_other_voters_have_stopped_responding() -> None:
    with pytest.raises(CommandError, match="no other voter can take over"):
        repair_slow_leader(FOLLOWS_FIRST, SILENT, SILENT)


def plan_removal_of_corrupt_member(world: SimulatedStack) -> Assessment:
    """Return the assessment of a cluster whose health report names etcd-3 as corrupt."""
    planned = observe_cluster(world).assessment
    problem = Problem("corrupt", "its data differ", member=planned.voters[2].id)
    findings = replace(planned.report.findings, problems=(problem,))
    return replace(planned, report=replace(planned.report, findings=findings))


def test_member_is_not_removed_if_another_one_has_failed_during_the_confirmation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_stack(3)
    planned = plan_removal_of_corrupt_member(world)
    world.destroy(get_instance(world, 2))
    # The mock keeps the proxy function's own check from hiding a missing one in the command.
    gateway = Mock(view=world.stack().connect(world.state).view)
    monkeypatch.setattr(
        cluster_repair, "ClusterConnection", lambda *_: Mock(connect_to_cluster=lambda: gateway)
    )
    with (
        open_operations(world) as operations,
        pytest.raises(CommandError, match="the cluster would have no quorum"),
    ):
        cluster_repair._remove_member_and_disarm_corrupt_alarm(
            operations.account, operations.stack, planned, planned.voters[2].id
        )
    gateway.remove.assert_not_called()


class RefusedRemoval:
    """A cluster of three in which ``repair`` removes etcd-3 as corrupt, and whose etcd first fails with errors."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *errors: Exception) -> None:
        self.world = create_stack(3)
        self.errors = list(errors)
        self.attempts = 0
        self.after_failure: Callable[[], object] = lambda: None

        self.planned = plan_removal_of_corrupt_member(self.world)
        remove = FakeGateway.remove

        def fail_or_remove(gateway: FakeGateway, member: Member) -> None:
            self.attempts += 1
            if self.errors:
                self.after_failure()
                raise self.errors.pop(0)
            remove(gateway, member)

        monkeypatch.setattr(FakeGateway, "remove", fail_or_remove)

    def perform(self) -> None:
        with open_operations(self.world) as operations:
            cluster_repair._remove_member_and_disarm_corrupt_alarm(
                operations.account, operations.stack, self.planned, self.planned.voters[2].id
            )


def build_etcd_error(details: str) -> Retryable:
    """Return what the functions make of an error of etcd that has the status ``UNAVAILABLE``."""
    error = grpc.RpcError()
    vars(error).update(code=lambda: grpc.StatusCode.UNAVAILABLE, details=lambda: f"etcdserver: {details}")
    with pytest.raises(Retryable) as raised:
        call_and_translate_errors("remove etcd-3", Mock(side_effect=error), None)
    return raised.value


def test_removal_that_etcd_refuses_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    removal = RefusedRemoval(monkeypatch, *[build_etcd_error("unhealthy cluster")] * 3)
    removal.perform()
    assert [voter.name for voter in removal.world.etcd.voters] == ["etcd-1", "etcd-2"]


def test_lasting_refusal_of_a_removal_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    removal = RefusedRemoval(monkeypatch, *[build_etcd_error("unhealthy cluster")] * 100)
    with pytest.raises(CommandError, match="unhealthy cluster"):
        removal.perform()
    assert removal.attempts > 1


@pytest.mark.parametrize("details", ["request timed out", "leader changed"])
def test_removal_with_an_unknown_outcome_is_not_repeated(
    monkeypatch: pytest.MonkeyPatch, details: str
) -> None:
    removal = RefusedRemoval(monkeypatch, build_etcd_error(details))
    with pytest.raises(CommandError, match=details):
        removal.perform()
    assert removal.attempts == 1


def test_refused_removal_is_not_repeated_once_it_is_unsafe(monkeypatch: pytest.MonkeyPatch) -> None:
    removal = RefusedRemoval(monkeypatch, build_etcd_error("unhealthy cluster"))
    removal.after_failure = lambda: removal.world.destroy(get_instance(removal.world, 2))
    with pytest.raises(CommandError, match="the cluster would have no quorum"):
        removal.perform()
    assert removal.attempts == 1


def test_silent_member_is_not_removed_once_it_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    removal = RefusedRemoval(monkeypatch, build_etcd_error("unhealthy cluster"))
    world = removal.world
    world.set_power(get_instance(world, 3), is_powered=False)
    removal.planned = observe_cluster(world).assessment
    removal.after_failure = lambda: world.set_power(get_instance(world, 3), is_powered=True)
    with pytest.raises(CommandError, match="answers again, so it was not removed"):
        removal.perform()
    assert removal.attempts == 1


def test_corrupt_member_is_not_removed_once_it_has_unsaved_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    removal = RefusedRemoval(monkeypatch, build_etcd_error("unhealthy cluster"))
    world = removal.world
    divergence = Divergence("etcd-3", get_instance(world, 3), "ahead")
    report = replace(removal.planned.report, divergences=(divergence,))
    removal.after_failure = lambda: monkeypatch.setattr(
        cluster_repair, "fetch_health_report", lambda *_: report
    )
    with pytest.raises(CommandError, match="may have writes that the cluster lacks, so it was not removed"):
        removal.perform()
    assert removal.attempts == 1


def test_orphaned_instance_is_not_terminated_if_it_has_joined_during_the_confirmation() -> None:
    world = create_stack(3)
    account = DamagedCluster(world).account
    stack = get_cluster_stack(account.connect(), "etcd")
    with account.replace_edges(), pytest.raises(CommandError, match="no instance was deleted"):
        cluster_repair.delete_orphaned_instances_and_their_stacks(
            account.connect(), stack, [get_instance(world, 3)]
        )
    assert {operation.partition("_")[0] for operation, _ in account.calls} <= READ_VERBS


def test_expired_certificates_are_renewed_although_they_hide_the_quorum(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    report = build_health_report(problems=build_problems("certificate", ""), has_quorum=False)
    send_request, fetch_report = Mock(), Mock(return_value=Mock(has_quorum=True))
    monkeypatch.setattr(cluster_repair, "send_request", send_request)
    monkeypatch.setattr(cluster_repair, "fetch_health_report", fetch_report)
    (repair,) = cluster_repair.plan_cluster_repairs(FakeAccount().connect(), STACK, parse_situation(report))
    repair.perform()
    assert isinstance(send_request.call_args.args[2], RenewStackCertificates)
    assert fetch_report.called


@pytest.mark.parametrize("is_change", [True, False], ids=["removal", "read"])
def test_only_a_read_is_sent_again_after_a_lost_response(account: FakeAccount, *, is_change: bool) -> None:
    """The cluster may have changed since the safety rule has allowed the removal."""
    account.responses["invoke"] = invoke = Mock(side_effect=ReadTimeoutError(endpoint_url="lambda"))
    gateway = cluster_connection.create_etcd_proxy_client(account.connect(), STACK).connect(
        ["http://10.0.0.2:2379"], None, None
    )
    with suppress(ReadTimeoutError, Retryable):
        gateway.remove(Member(2, "etcd-2", ())) if is_change else gateway.view()
    assert invoke.call_count == 1 if is_change else invoke.call_count > 1


@pytest.mark.parametrize("has_quorum", [True, False])
def test_lock_blocks_the_transfer_of_the_leadership_only_while_there_is_a_quorum(*, has_quorum: bool) -> None:
    world = create_stack(3)
    planned = observe_cluster(world).assessment
    planned = replace(planned, report=replace(planned.report, has_quorum=has_quorum))
    world.bucket.write_restart_lock(STATE_PREFIX, RestartLock(world.clock.now + 100))
    leader = world.etcd.leader
    with (
        open_operations(world) as operations,
        pytest.raises(CommandError, match="is restarting or removing") if has_quorum else nullcontext(),
    ):
        cluster_repair._move_leadership_away(
            operations.account, operations.stack, planned, planned.voters[1].id
        )
    assert (world.etcd.leader == leader) == has_quorum
