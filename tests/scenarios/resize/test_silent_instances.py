"""Test that a timeout is explained from all that an instance has answered, and not from the last poll."""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterator
from unittest.mock import Mock

import pytest

from etcd_resize.errors import LearnerBehind, Refused, Unfinished
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import (
    INSTALLING,
    READY,
    RUNNING_SCRIPTS_MESSAGE,
    UNKNOWN,
    InstanceStatus,
)
from tests.support.fakes.recovery.recovery_stacks import create_damaged_stack, request_recovery
from tests.support.fakes.services.etcd import FakeGateway
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.fakes.stacks.unapplied_values import leave_values_unapplied

UFW_DOCUMENT = base64.b64encode(b"#cloud-config\nruncmd:\n- ufw --force enable\n").decode()
FIREWALL_REMEDY = "check that the firewall in BaseUserData (ufw) allows the TCP ports 2378, 2379 and 2380"
RUNS_SCRIPTS = InstanceStatus(INSTALLING, last_message=RUNNING_SCRIPTS_MESSAGE)
SILENT_IN_SCRIPTS = "etcd-2 had answered, but has fallen silent (last report: it is still running the scripts"


class SilencedStack(FakeStack):
    """A stack in which a test can replace the answers of one agent."""

    silenced_name = "etcd-2"
    answer: Callable[[], InstanceStatus | None] = staticmethod(lambda: None)

    def _build_status(self, identity: Identity) -> InstanceStatus:
        status = self.answer() if identity.name == self.silenced_name else None
        return status or super()._build_status(identity)

    def fall_silent_after(self, *statuses: InstanceStatus) -> None:
        """Give these answers, and then none."""
        answers = iter(statuses)
        self.answer = lambda: next(answers, InstanceStatus())

    def cut_off_newest_member(self) -> None:
        """Silence both the agent and the etcd of the member that was added last."""
        self.fall_silent_after()
        self.etcd.down.add(self.etcd.members[-1].id)


@pytest.fixture
def world() -> Iterator[SilencedStack]:
    """Yield a stack with one member, which stays when a growth changes ``BaseUserData``."""
    world = SilencedStack()
    world.create_cluster(1)
    with leave_values_unapplied():
        yield world


@pytest.mark.parametrize("document", ["", UFW_DOCUMENT])
def test_silence_after_an_answer_is_not_blamed_on_the_image(world: SilencedStack, document: str) -> None:
    world.fall_silent_after(RUNS_SCRIPTS)

    reason = world.deploy(2, BaseUserData=document).reason

    assert SILENT_IN_SCRIPTS in reason
    assert "image" not in reason
    assert ("firewall" in reason, FIREWALL_REMEDY in reason) == (bool(document),) * 2


@pytest.mark.parametrize(("size", "doubts_image"), [(2, True), (3, False)])
def test_image_is_doubted_only_if_no_instance_has_answered(
    world: SilencedStack, size: int, *, doubts_image: bool
) -> None:
    world.fall_silent_after()

    reason = world.deploy(size, BaseUserData=UFW_DOCUMENT).reason

    assert "etcd-2 does not answer yet" in reason
    assert FIREWALL_REMEDY in reason
    assert ("image" in reason) == doubts_image


def test_later_attempt_knows_the_answers_but_a_later_event_does_not(world: SilencedStack) -> None:
    members = [*world.member_entries, world.launch_member("etcd-2")]
    world.fall_silent_after(RUNS_SCRIPTS)

    for _ in range(2):
        with pytest.raises(Unfinished):
            world.send_cluster_event(members, "growth", budget=60)
    with pytest.raises(Refused) as failure:
        world.send_cluster_event(members, "growth")

    assert SILENT_IN_SCRIPTS in str(failure.value)
    with pytest.raises(Refused, match=r"^etcd-2 does not answer yet"):
        world.send_cluster_event(members, "another growth")


def test_error_outlasts_an_incomplete_answer_and_the_silence(world: SilencedStack) -> None:
    out_of_memory = InstanceStatus(READY, "3.5.16", fatal_error="fatal error: out of memory")
    world.fall_silent_after(out_of_memory, InstanceStatus(UNKNOWN, last_message="the response is incomplete"))

    reason = world.deploy(2).reason

    assert "fallen silent (last report: the instance has too little memory" in reason
    assert "choose an InstanceType that has more memory" in reason


@pytest.mark.parametrize(
    ("line", "document", "is_quoted"),
    [
        ("cloud-init[512]: + login --password secret", UFW_DOCUMENT, False),
        ("Kernel panic - not syncing", UFW_DOCUMENT, True),
        ("[FAILED] no route", "", True),
    ],
)
def test_reason_quotes_no_output_of_a_script_from_the_console(
    world: SilencedStack, monkeypatch: pytest.MonkeyPatch, line: str, document: str, *, is_quoted: bool
) -> None:
    monkeypatch.setattr(world.instances, "read_console_line", lambda _: line)
    world.fall_silent_after()

    assert (line in world.deploy(2, BaseUserData=document).reason) == is_quoted


def test_denied_download_of_a_script_is_not_blamed_on_the_role(
    world: SilencedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    line = "curl: (22) The requested URL returned error: 403"
    monkeypatch.setattr(world.instances, "read_console_line", lambda _: line)
    world.fall_silent_after(RUNS_SCRIPTS)

    reason = world.deploy(2).reason

    assert (line in reason, "ProviderRole" in reason) == (True, False)


def test_learner_that_has_served_is_reported_as_fallen_silent(
    world: SilencedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    def cut_off_learner(*_: object) -> None:
        world.cut_off_newest_member()
        raise LearnerBehind("it is still catching up", "wait", 1)

    monkeypatch.setattr(FakeGateway, "promote", Mock(side_effect=cut_off_learner))

    reason = world.deploy(2, BaseUserData=UFW_DOCUMENT).reason

    assert (
        "etcd-2 had answered, but has fallen silent (last report: its etcd was serving as a learner)"
        in reason
    )
    assert FIREWALL_REMEDY in reason


def test_new_voter_is_reported_as_fallen_silent(world: SilencedStack) -> None:
    def cut_off_third_voter() -> None:
        if len(world.etcd.voters) == 3:
            world.cut_off_newest_member()

    world.silenced_name = "etcd-3"
    world.clock.ticks.append(cut_off_third_voter)

    reason = world.deploy(3, BaseUserData=UFW_DOCUMENT, StabilizationSeconds="30").reason

    assert (
        "etcd-3 had answered, but has fallen silent (last report: its etcd was serving as a voter)" in reason
    )
    assert FIREWALL_REMEDY in reason


def test_only_member_of_a_new_cluster_is_reported_as_fallen_silent() -> None:
    def cut_off_once_the_cluster_has_answered() -> None:
        if world.etcd.members and world.stack().state.cluster_id:
            world.cut_off_newest_member()

    world = SilencedStack()
    world.silenced_name = "etcd-1"
    world.clock.ticks.append(cut_off_once_the_cluster_has_answered)

    reason = world.deploy(1, BaseUserData=UFW_DOCUMENT, StabilizationSeconds="30").reason

    assert "etcd-1 had answered, but has fallen silent" in reason
    assert FIREWALL_REMEDY in reason


def test_repair_says_that_an_agent_fell_silent_after_its_command(monkeypatch: pytest.MonkeyPatch) -> None:
    def fall_silent_once_stopped(identity: Identity) -> InstanceStatus:
        status = build_status(identity)
        return InstanceStatus() if status.stopped and identity.name == "etcd-3" else status

    world = create_damaged_stack(3, dead=(1, 2))
    build_status = world._build_status
    monkeypatch.setattr(world, "_build_status", fall_silent_once_stopped)

    reason = request_recovery(world)["Refused"]

    assert "etcd-3 had accepted the command to stop etcd, but does not answer any more" in reason
