"""Let each call of a health check hang in turn, and expect the members' health before the function times out."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from etcd_resize.engine.comparison import compare_and_confirm
from etcd_resize.engine.services import Services
from etcd_resize.handlers import health
from etcd_resize.maintenance.report.results import Topic
from etcd_resize.model.dns import MemberNames
from etcd_resize.planning.health.comparison import ComparisonInput, compare_members
from playground.host.tools import ROOT
from tests.support.checkout.templates import load_template
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.recovery.recovery_steps import create_stack
from tests.support.fakes.stacks.failure_scenarios import MonitoredStack
from tests.support.fakes.stacks.offsite_copies import COPY_SETTINGS

HEALTH_FUNCTION = load_template(ROOT / "watch.yaml")["Resources"]["ClusterHealth"]["Properties"]
KEY = "arn:aws:kms:us-east-1:000000000000:key/first"
ENVIRONMENT = {
    "STATE_PREFIX": STATE_PREFIX,
    "SNAPSHOT_RATE": "off",
    "SNAPSHOT_MAX_AGE_HOURS": "0",
    "SNAPSHOT_CHECK": "on",
    "METRICS": "all",
    "HEAL_AFTER_MINUTES": "5",
    "REFRESH_DAYS": "30",
    "REFRESH_HOUR": "Tue 03:00",
}
CALLS_TO_MEMBERS = {"connect", "get_instance_statuses"}
CALLS_FOR_STORED_RECORDS = {
    *("read_state", "read_settings", "read_pki_object", "read_client_certificate_registry"),
    *("read_health_history", "write_health_history", "read_member_outages", "read_last_instance_refresh"),
}
"""The calls that the function needs to reach the members, or on which a guard relies. They are never abandoned."""


class Hanging(BaseException):
    """Ends the task of a call that never returns. Outside a background task, this fails the test."""


class SilentServicesStack(MonitoredStack):
    """A stack in which the chosen calls of the health function never return."""

    def __init__(self) -> None:
        super().__init__(settings={"Tls": "on", **COPY_SETTINGS, "SnapshotKeyArn": KEY})
        self.silent_calls: set[str] = set()
        self.made_calls: set[str] = set()

    def create_silent_services(self) -> Services:
        services = self.create_services()
        names = ("proxy", "state_store", "snapshots", "key_store", "instances", "images", "stacks")
        return replace(
            services,
            **{name: self._wrap(getattr(services, name)) for name in names},
            find_published_releases=self._wrap(services).find_published_releases,
            run_in_background=self._run_until_hanging,
        )

    def _wrap(self, service: object) -> Any:
        def call(name: str, *arguments: object, **options: object) -> object:
            self.made_calls.add(name)
            if name in self.silent_calls:
                raise Hanging(name)
            return getattr(service, name)(*arguments, **options)

        class Wrapper:
            def __getattr__(self, name: str) -> Any:
                return lambda *arguments, **options: call(name, *arguments, **options)

        return Wrapper()

    def _run_until_hanging(self, task: Callable[[], object]) -> Any:
        def wait_in_vain(timeout: float) -> None:
            self.clock.sleep(timeout)
            raise TimeoutError

        future = Future[object]()
        try:
            future.set_result(task())
        except Hanging:
            return SimpleNamespace(result=wait_in_vain)
        return future

    def invoke_health_function(self, **event: str) -> dict[str, Any]:
        """Return the report, and assert that it arrives within the function's timeout on the simulated clock."""
        started_at = self.clock.now
        report = health.handler(event, SimpleNamespace(aws_request_id="r-1"))
        assert self.clock.now - started_at < HEALTH_FUNCTION["Timeout"], self.silent_calls
        return report


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> SilentServicesStack:
    stack = SilentServicesStack()
    for name, value in ENVIRONMENT.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(health, "create_services", stack.create_silent_services)
    return stack


@pytest.mark.parametrize("event", [{}, {"action": "look"}], ids=["scheduled", "on demand"])
def test_silent_calls_only_make_their_topics_unknown(
    world: SilentServicesStack, event: dict[str, str]
) -> None:
    world.change_state(dns_names=(MemberNames("Z1", "etcd.internal", "etcd-1", "blue", "10.0.0.2"),))
    complete = world.invoke_health_function(**event)
    optional_calls = world.made_calls - CALLS_TO_MEMBERS - CALLS_FOR_STORED_RECORDS
    assert optional_calls >= {"probe_encryption", "describe", "get_state_and_scheduled_stop"}

    for calls in (*({name} for name in sorted(optional_calls)), optional_calls):
        world.silent_calls = calls
        report = world.invoke_health_function(**event)
        assert (report["state"], len(report["members"])) == ("healthy", 3), calls
        new_warnings = {*report["warnings"]} - {*complete["warnings"]}
        assert {"not answered in time" in warning for warning in new_warnings} == {True}, calls


def test_silent_test_of_the_key_hides_no_other_topic(world: SilentServicesStack) -> None:
    world.silent_calls = {"probe_encryption"}
    (warning,) = (text for text in world.invoke_health_function()["warnings"] if "not answered" in text)
    assert warning.startswith(f"{Topic.SNAPSHOT_KEY} is unknown")


def test_outage_is_reported_although_all_optional_services_are_silent(world: SilentServicesStack) -> None:
    for number in (1, 2, 3):
        world.kill(number)
    world.invoke_health_function()
    world.silent_calls = (
        world.made_calls - CALLS_TO_MEMBERS - CALLS_FOR_STORED_RECORDS - {"read_planned_restarts"}
    )
    assert world.invoke_health_function()["state"] == "unavailable"


@pytest.mark.parametrize(
    "call", ["find_newest_snapshot", "probe_encryption", "describe", "get_state_and_scheduled_stop"]
)
def test_healing_replaces_no_member_until_its_guards_get_their_answers(
    world: SilentServicesStack, call: str
) -> None:
    world.kill(3)
    world.instances.terminated.add(world.stack().state.members[2].instance)
    for silent_calls in ({call}, set()):
        assert not world.stacks.updates
        world.silent_calls = silent_calls
        for _ in range(8):
            world.clock.sleep(60)
            world.invoke_health_function()
    assert world.stacks.updates


def test_snapshot_that_is_listed_after_the_members_have_answered_is_no_sign_of_lost_writes() -> None:
    world = create_stack(3)
    view = world.stack().try_to_read_view()
    world.write()
    observed = ComparisonInput(world.state, view, newest_snapshot=world.take_snapshot())
    assert [warning.kind for warning in compare_members(observed).warnings] == ["rolled-back"]
    assert compare_and_confirm(world.stack(), observed).warnings == ()
