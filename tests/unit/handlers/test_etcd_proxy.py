"""Test the proxy function, through which the other functions reach etcd. Its responses may be late or lost."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any
from unittest.mock import Mock

import pytest

from etcd_resize.engine.services import Services
from etcd_resize.engine.snapshots import take_snapshot
from etcd_resize.errors import LockedOut, Refused, Retryable, Unanswered, Unreached
from etcd_resize.etcd.proxy_client import BUSY_TIMEOUT_SECONDS, CHANGE_START_TIMEOUT_SECONDS, ProxyClient
from etcd_resize.handlers.etcd_proxy import EtcdProxy
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.model.credentials import Credentials, User
from etcd_resize.model.identity import Identity
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.etcd import FakeCluster, FakeGateway
from tests.support.fakes.services.in_process_proxy import create_invoker
from tests.support.fakes.stacks.stack import FakeStack

OPERATIONS = [*("add_learner", "promote", "remove", "move_leader"), "copy", "order", "view", "ask"]


@dataclass
class LossyStack(FakeStack):
    """A stack whose invocations of the proxy function can fail.

    ``problems`` holds the errors of the next invocations, keyed by operation. The proxy function still runs before
    ``Unanswered`` is raised, but not before any other error.
    """

    problems: dict[str, list[Retryable]] = field(default_factory=dict)

    def create_services(self) -> Services:
        real = super().create_services()

        def invoke(event: Mapping[str, Any], seconds: float) -> Mapping[str, Any]:
            problems = self.problems.get(event["do"], [])
            problem = problems.pop(0) if problems else None
            if problem and not isinstance(problem, Unanswered):
                raise problem
            answer = real.proxy.invoke(event, seconds)
            if problem:
                raise problem
            return answer

        return replace(real, proxy=ProxyClient(invoke, self.clock))

    def inject_errors(self, operation: str, *problems: Retryable) -> None:
        self.problems[operation] = [*problems]


@pytest.mark.parametrize("operation", OPERATIONS)
def test_lost_response_repeats_no_change(operation: str) -> None:
    world = LossyStack()
    world.create_cluster(1)
    world.inject_errors(operation, Unanswered("no answer"))
    world.resize(3)
    world.inject_errors(operation, Unanswered("no answer"))
    world.resize(1)
    assert world.list_member_names() == ["etcd-1"]
    assert world.etcd.history == [
        *("add http://10.0.0.3:2380", "promote etcd-2", "add http://10.0.0.4:2380", "promote etcd-3"),
        *("snapshot etcd-2", "remove etcd-2", "remove etcd-3"),
    ]


def test_throttled_function_is_retried() -> None:
    world = LossyStack()
    world.create_cluster(1)
    for operation in ("view", "order", "add_learner", "resolves"):
        world.inject_errors(operation, *[Unreached("TooManyRequestsException")] * 3)
    world.resize(2)
    assert world.list_member_names() == ["etcd-1", "etcd-2"]


def test_unreachable_function_sends_no_false_alarm() -> None:
    world = LossyStack()
    world.create_cluster(3)
    world.inject_errors("examine", *[Unreached("TooManyRequestsException")] * 3)
    report = check_cluster_health(world.stack())
    assert report
    assert report.state == "healthy"
    world.inject_errors("examine", *[Unreached("TooManyRequestsException")] * 1000)
    with pytest.raises(Unreached):
        check_cluster_health(world.stack())


def test_delete_is_refused_if_function_in_vpc_is_unreachable() -> None:
    world = LossyStack()
    world.create_cluster(3)
    world.inject_errors("examine", *[Unreached("TooManyRequestsException")] * 5000)
    with pytest.raises(Unreached):
        world.delete()
    assert world.list_termination_protected_members() == ["etcd-1", "etcd-2", "etcd-3"]
    world.inject_errors("examine")
    world.delete()
    assert [name for name in world.bucket.snapshots if "/last-" in name]


def test_snapshot_with_lost_response_is_found_in_bucket() -> None:
    world = LossyStack()
    world.create_cluster(3)
    world.inject_errors("copy", Unanswered("no answer"))
    answer = run_maintenance_action(world.stack(), {"action": "snapshot"}, 600.0)
    assert [answer["Snapshot"]] == world.bucket.snapshots


def test_older_snapshot_does_not_pass_for_one_whose_response_was_lost() -> None:
    world = LossyStack()
    world.create_cluster(3)
    run_maintenance_action(world.stack(), {"action": "snapshot"}, 600.0)
    world.clock.sleep(60)
    world.etcd.failing_snapshots = 1
    world.inject_errors("copy", Unanswered("no answer"))
    gateway = world.stack().connect(world.stack().state)
    with pytest.raises(Unanswered):
        take_snapshot(world.stack(), gateway, gateway.view().members[1])


def test_password_that_changes_during_a_resize_is_read_again() -> None:
    world = FakeStack()
    world.secrets.texts["etcd/root"] = "then"
    world.settings |= {"EtcdUser": "root", "EtcdPasswordSecret": "etcd/root"}
    world.send_settings_event("Update")
    world.create_cluster(3)
    world.etcd.root = User("root", "then")
    endpoints = world.bucket.states[STATE_PREFIX][0].endpoints
    gateway = world.stack().connect_to_endpoints(endpoints)
    member = gateway.view().members[2]
    world.etcd.root = User("root", "now")
    with pytest.raises(LockedOut):
        gateway.remove(member)
    world.secrets.texts["etcd/root"] = "now"
    gateway.remove(member)
    assert len(gateway.view().members) == 2


# --- the function itself ---


class ProxyEnvironment:
    """A proxy function and a healthy cluster of three members."""

    def __init__(self) -> None:
        self.clock = FakeClock()
        self.etcd = FakeCluster.bootstrap(self.clock, [f"10.0.0.{number}" for number in (1, 2, 3)])
        self.connection_count = 0
        self.proxy = EtcdProxy(self.connect, None, None, self.clock)  # type: ignore[arg-type]
        self.members = ProxyClient(create_invoker(lambda: self.proxy), self.clock)

    def connect(self, *arguments: Any) -> Any:
        self.connection_count += 1
        return self.etcd.connect(*arguments)

    def create_gateway(self, user: User | None = None) -> Any:
        return self.members.connect([member.client_urls[0] for member in self.etcd.members], None, user)


def test_connection_is_reused_until_idle() -> None:
    environment = ProxyEnvironment()
    gateway = environment.create_gateway()
    for _ in range(5):
        gateway.view()
        environment.clock.now += 20
    assert environment.connection_count == 1
    environment.clock.now += 20  # 40 s without a call: Lambda may have frozen the function
    gateway.view()
    assert environment.connection_count == 2
    environment.create_gateway(User("root", "another")).view()
    assert environment.connection_count == 3


def test_late_change_is_refused() -> None:
    environment = ProxyEnvironment()
    gateway = environment.create_gateway()
    view = gateway.view()
    real = environment.members.invoke

    def invoke_late(event: Mapping[str, Any], seconds: float) -> Mapping[str, Any]:
        environment.clock.now += CHANGE_START_TIMEOUT_SECONDS + 0.1
        return real(event, seconds)

    environment.members.invoke = invoke_late
    with pytest.raises(Retryable, match="it is too late to remove, so nothing was changed"):
        gateway.remove(view.members[2])
    assert environment.etcd.history == []


def test_late_command_does_not_reach_the_agent() -> None:
    environment = ProxyEnvironment()
    environment.proxy.agent_client = agents = Mock()
    environment.create_gateway().view()
    environment.proxy.clock = FakeClock(environment.clock.now + CHANGE_START_TIMEOUT_SECONDS + 0.1)
    with pytest.raises(Retryable, match="too late"):
        environment.members.send_command(Identity("etcd", "m3", "10.0.0.3"), "REST\n")
    agents.send_command.assert_not_called()


def test_member_is_not_removed_if_its_drain_has_outlasted_the_deadline() -> None:
    environment = ProxyEnvironment()
    environment.proxy.agent_client = Mock(
        send_command=lambda *_: environment.clock.sleep(CHANGE_START_TIMEOUT_SECONDS)
    )
    gateway = environment.create_gateway()
    with pytest.raises(Retryable, match="too late to remove"):
        gateway.remove(gateway.view().members[2], Identity("etcd", "m3", "10.0.0.3"))
    assert environment.etcd.history == []


def test_removal_is_refused_if_remaining_member_hangs() -> None:
    """etcd still considers the hanging member connected, so it would allow a removal that loses the quorum."""
    environment = ProxyEnvironment()
    gateway = environment.create_gateway()
    view = gateway.view()
    environment.etcd.hidden = {view.members[0].id}
    with pytest.raises(
        Retryable,
        match=r"without m3 .* the cluster would have no quorum: 1 of 2 voting members would answer",
    ):
        gateway.remove(view.members[2])
    assert environment.etcd.history == []
    environment.etcd.hidden = set()
    gateway.remove(view.members[2])
    assert environment.etcd.history == ["remove m3"]


def test_repeated_removal_does_not_rely_on_a_cached_view() -> None:
    """Only the first attempt changes the endpoints, which discards the cache anyway."""
    environment = ProxyEnvironment()
    gateway = environment.create_gateway()
    for _ in range(2):
        environment.etcd.hidden = set()
        _, staying, leaving = gateway.view().members
        environment.etcd.hidden = {staying.id}
        with pytest.raises(Retryable, match="would have no quorum"):
            gateway.remove(leaving)
    assert environment.etcd.history == []


def test_hanging_learner_is_not_promoted() -> None:
    environment = ProxyEnvironment()
    gateway = environment.create_gateway()
    gateway.add_learner("http://10.0.0.4:2380")
    environment.etcd.start_member("10.0.0.4", "m4")
    learner = gateway.view().learners[0]
    environment.etcd.hidden = {learner.id, environment.etcd.members[0].id}
    environment.clock.now += 1
    with pytest.raises(
        Retryable,
        match=r"with m4 as a voter the cluster would have no quorum: 2 of 4 voting members would answer",
    ):
        gateway.promote(learner)
    environment.etcd.hidden = {environment.etcd.members[0].id}
    gateway.promote(learner)
    assert len(environment.etcd.voters) == 4


@pytest.mark.parametrize(
    ("wait_seconds", "reason"), [(1, "would have no quorum"), (6, "too late to promote")]
)
def test_promotion_is_checked_again_after_the_wait_for_the_learner(
    wait_seconds: int, reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    environment = ProxyEnvironment()
    gateway = environment.create_gateway()
    gateway.add_learner("http://10.0.0.4:2380")
    environment.etcd.start_member("10.0.0.4", "m4")
    learner = gateway.view().learners[0]

    def lose_members_during_wait(*_: object) -> None:
        environment.clock.now += wait_seconds
        environment.etcd.hidden = {learner.id, environment.etcd.members[0].id}

    monkeypatch.setattr(FakeGateway, "_wait_for_learner", lose_members_during_wait)
    with pytest.raises(Retryable, match=reason):
        gateway.promote(learner)
    assert len(environment.etcd.voters) == 3


def test_clock_skew_between_functions_is_tolerated() -> None:
    environment = ProxyEnvironment()
    ahead = FakeClock(now=environment.clock.now - 7200)
    gateway = ProxyClient(environment.members.invoke, ahead).connect(
        [environment.etcd.members[0].client_urls[0]], None, None
    )
    gateway.remove(gateway.view().members[2])
    assert environment.etcd.history == ["remove m3"]


def test_permanently_throttled_function_is_reported() -> None:
    clock, requested = FakeClock(), []

    def raise_throttled(event: Mapping[str, Any], _: float) -> Mapping[str, Any]:
        requested.append(event["do"])
        raise Unreached("cannot invoke etcd-inside: TooManyRequestsException")

    with pytest.raises(Unreached, match="TooManyRequestsException"):
        ProxyClient(raise_throttled, clock).can_resolve("etcd.internal")
    assert clock.now - 1000 == pytest.approx(BUSY_TIMEOUT_SECONDS, abs=1)


def test_logs_and_errors_contain_no_secrets(caplog: pytest.LogCaptureFixture) -> None:
    environment = ProxyEnvironment()

    def raise_with_arguments(*arguments: Any) -> Any:
        raise ValueError(f"{arguments}")

    environment.proxy.connect = raise_with_arguments
    gateway = environment.members.connect(
        ["https://10.0.0.1:2379"], Credentials("a", "b", "hidden"), User("root", "hidden")
    )
    with (
        caplog.at_level(logging.DEBUG),
        pytest.raises(Refused, match=r"a defect of the function .* ValueError") as refusal,
    ):
        gateway.view()
    assert "a bug: ValueError in " in caplog.text
    assert "hidden" not in caplog.text + str(refusal.value)
    assert "hidden" not in repr(gateway) + repr(environment.members)
