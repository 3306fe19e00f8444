"""Test that a member does not join if a new BaseUserData has failed on it, unless the cluster needs that member."""

from __future__ import annotations

from base64 import b64encode

import pytest

from etcd_resize.errors import Refused
from etcd_resize.handlers.health import check_cluster_health
from tests.support.fakes.recovery.recovery_stacks import (
    create_damaged_stack,
    get_member_machine,
    request_recovery,
    take_fake_snapshot,
    terminate_members,
)
from tests.support.fakes.services.restore_source import SNAPSHOT_URI, BucketWithSnapshot
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.fakes.stacks.unapplied_values import leave_values_unapplied

DOCUMENT = b64encode(b"#!/bin/sh\nexit 1\n").decode()
OTHER_DOCUMENT = b64encode(b"#!/bin/sh\nexit 2\n").decode()
ERRORS = ("bootcmd", "scripts-user/part-001", "scripts-user/runcmd")
REPLACE_ALL = {"Replace1": "1", "Replace2": "1", "Replace3": "1"}


def describe_failure(members: str) -> str:
    return (
        f"BaseUserData has failed on {members},"
        " in cloud-init's bootcmd and scripts-user (script part-001, script runcmd)"
    )


def list_user_data_warnings(world: FakeStack) -> list[str]:
    report = check_cluster_health(world.stack(), None, None)
    assert report
    return [warning.text for warning in report.warnings if warning.kind == "user-data"]


def create_stack_with_untried_document() -> FakeStack:
    """Create three members, and then set a document that no member runs, and that fails on each new instance."""
    world = create_damaged_stack()
    world.boot_errors = ERRORS
    with leave_values_unapplied():
        assert world.deploy(3, BaseUserData=DOCUMENT).ok
    return world


@pytest.mark.parametrize(
    ("size", "parameters", "members"),
    [
        (5, {"Replace1": "1"}, "etcd-1, etcd-4, etcd-5"),
        (3, {"Replace2": "1"}, "etcd-2"),
        (3, REPLACE_ALL, "etcd-1, etcd-2, etcd-3"),
    ],
)
@pytest.mark.parametrize("previous_document", ["", OTHER_DOCUMENT])
def test_update_rolls_back_before_it_changes_the_cluster(
    size: int, parameters: dict[str, str], members: str, previous_document: str
) -> None:
    world = FakeStack(settings={"BaseUserData": previous_document})
    world.create_cluster(3)
    world.etcd.history.clear()
    world.boot_errors = ERRORS

    deployment = world.deploy(size, BaseUserData=DOCUMENT, **parameters)

    assert deployment.status == "UPDATE_ROLLBACK_COMPLETE"
    assert describe_failure(members) in deployment.reason
    assert world.etcd.history == []


def test_creation_rolls_back() -> None:
    world = FakeStack(boot_errors=ERRORS)

    deployment = world.deploy(3, BaseUserData=DOCUMENT)

    assert describe_failure("etcd-1, etcd-2, etcd-3") in deployment.reason
    assert world.etcd.members == []


def test_failure_on_the_slowest_instance_keeps_the_others_from_joining() -> None:
    world = create_damaged_stack(1)
    with leave_values_unapplied():
        world.send_settings_event(BaseUserData=DOCUMENT)
    members = [*world.member_entries, world.launch_member("etcd-2")]
    world.boot_errors, world.boot_seconds = ERRORS, 100.0
    members.append(world.launch_member("etcd-3"))

    with pytest.raises(Refused, match="has failed on etcd-3,"):
        world.reconcile(members)

    assert world.etcd.history == []


def test_instance_is_judged_by_its_own_document_after_the_parameter_has_changed() -> None:
    world = create_stack_with_untried_document()
    members = [*world.member_entries, world.launch_member("etcd-4")]
    world.send_settings_event(BaseUserData="")

    with pytest.raises(Refused, match="has failed on etcd-4,"):
        world.reconcile(members)


@pytest.mark.parametrize(("delay", "waits_for_reboot"), [(20.0, True), (86_400.0, False)])
def test_refusal_waits_only_for_an_imminent_reboot(delay: float, *, waits_for_reboot: bool) -> None:
    world = create_stack_with_untried_document()
    world.reboot_delay = delay
    began_at = world.clock.now

    deployment = world.deploy(4)

    assert describe_failure("etcd-4") in deployment.reason
    assert (world.clock.now - began_at > world.reboot_seconds) == waits_for_reboot


def test_errors_without_a_document_are_neither_refused_nor_reported() -> None:
    world = FakeStack(boot_errors=ERRORS)

    assert world.deploy(1).ok
    assert world.deploy(3).ok
    assert list_user_data_warnings(world) == []


@pytest.mark.parametrize(
    ("size", "parameters", "members"), [(4, {}, "etcd-4"), (3, REPLACE_ALL, "etcd-1, etcd-2, etcd-3")]
)
def test_document_that_the_cluster_runs_is_only_reported(
    size: int, parameters: dict[str, str], members: str
) -> None:
    world = FakeStack(settings={"BaseUserData": DOCUMENT})
    world.create_cluster(3)
    assert list_user_data_warnings(world) == []
    world.boot_errors = ERRORS

    assert world.deploy(size, **parameters).ok
    assert list_user_data_warnings(world) == [describe_failure(members)]


def test_document_that_only_a_dead_member_has_is_new() -> None:
    world = create_damaged_stack()
    assert world.deploy(3, Replace2="1", BaseUserData=DOCUMENT).ok
    world.kill(2)
    world.boot_errors = ERRORS
    members = [world.launch_member(f"etcd-{number}") for number in (1, 2, 3)]
    world.etcd.history.clear()

    with pytest.raises(Refused, match="BaseUserData has failed"):
        world.reconcile(members)
    assert world.etcd.history == []


def test_dead_member_is_replaced() -> None:
    world = create_stack_with_untried_document()
    world.kill(2)
    world.settings["Replacements"] = "blue blue green blue blue blue blue blue"

    deployment = world.deploy(3, Replace2="1")

    assert deployment.ok, deployment.reason
    assert list_user_data_warnings(world) == [describe_failure("etcd-2")]


def test_rollback_brings_back_the_only_member_with_a_failed_document() -> None:
    world = create_damaged_stack()
    with leave_values_unapplied():
        assert world.deploy(4, BaseUserData=DOCUMENT).ok
    get_member_machine(world, 4).boot_errors = ERRORS
    members = world.member_entries
    world.reconcile(members[:3])

    world.roll_back_cluster(members)

    assert list_user_data_warnings(world) == [describe_failure("etcd-4")]


def test_repair_and_its_replacements_succeed() -> None:
    world = create_stack_with_untried_document()
    terminate_members(world, 1, 3)

    assert request_recovery(world) == {"Replace": "etcd-1, etcd-3"}
    survivor = world.member_entries[1]
    world.reconcile([world.launch_member("etcd-1"), survivor, world.launch_member("etcd-3")])

    assert list_user_data_warnings(world) == [describe_failure("etcd-1, etcd-3")]


def test_new_document_is_refused_again_after_a_recovery() -> None:
    world = create_damaged_stack()
    request_recovery(world, snapshot=take_fake_snapshot(world, 100))
    world.boot_errors = ERRORS

    assert describe_failure("etcd-3") in world.deploy(3, BaseUserData=DOCUMENT, Replace3="1").reason


def test_restore_in_place_succeeds() -> None:
    world = FakeStack(settings={"BaseUserData": DOCUMENT})
    world.create_cluster(3)
    for machine in world.machines.values():
        machine.boot_errors = ERRORS

    request_recovery(world, snapshot=take_fake_snapshot(world, 100))

    assert world.stack().state.recovery.number == 1
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]


@pytest.mark.parametrize("size", [3, 5])
def test_recovery_on_new_instances_succeeds(size: int) -> None:
    world = create_stack_with_untried_document()
    snapshot_uri = take_fake_snapshot(world, 100)
    terminate_members(world, 1, 2, 3)

    assert request_recovery(world, snapshot=snapshot_uri) == {"Replace": "all"}
    world.create_cluster(size)

    assert len(world.list_member_names()) == size


def test_creation_from_a_snapshot_succeeds_but_the_next_new_document_is_refused() -> None:
    settings = {"RestoreFrom": SNAPSHOT_URI, "BaseUserData": DOCUMENT}
    world = FakeStack(settings=settings, bucket=BucketWithSnapshot(), boot_errors=ERRORS)

    world.create_cluster(3)

    assert len(world.list_member_names()) == 3
    assert describe_failure("etcd-3") in world.deploy(3, BaseUserData=OTHER_DOCUMENT, Replace3="1").reason


def create_stack_with_document_on_one_member(errors: tuple[str, ...]) -> FakeStack:
    """Create three members, of which only the successor of a dead one runs the document, with these errors."""
    world = create_stack_with_untried_document()
    world.boot_errors = errors
    world.kill(2)
    assert world.deploy(3, Replace2="1").ok

    world.boot_errors = ERRORS
    return world


@pytest.mark.parametrize(("errors", "is_proven"), [(ERRORS, False), ((), True), (("locale",), True)])
@pytest.mark.parametrize(("size", "parameters"), [(4, {}), (3, {"Replace1": "1", "Replace3": "1"})])
def test_member_proves_its_document_only_if_that_has_worked(
    errors: tuple[str, ...], size: int, parameters: dict[str, str], *, is_proven: bool
) -> None:
    world = create_stack_with_document_on_one_member(errors)

    deployment = world.deploy(size, **parameters)

    assert deployment.ok == is_proven
    assert is_proven or "BaseUserData has failed" in deployment.reason


def test_member_whose_agent_is_silent_does_not_prove_its_document() -> None:
    world = create_stack_with_document_on_one_member(())
    get_member_machine(world, 2).is_silent = True

    assert "BaseUserData has failed" in world.deploy(4).reason


def test_document_that_has_failed_on_all_members_does_not_block_a_growth() -> None:
    world = FakeStack(settings={"BaseUserData": DOCUMENT})
    world.create_cluster(3)
    for number in (1, 2, 3):
        get_member_machine(world, number).boot_errors = ERRORS
    world.boot_errors = ERRORS

    assert world.deploy(4).ok


def test_corrected_document_replaces_one_that_has_failed_on_one_member() -> None:
    world = create_stack_with_document_on_one_member(ERRORS)
    world.boot_errors = ()

    assert world.deploy(3, BaseUserData=OTHER_DOCUMENT, Replace1="2", Replace2="2", Replace3="2").ok
    assert list_user_data_warnings(world) == []


def test_error_of_locale_is_only_reported() -> None:
    world = FakeStack(boot_errors=("locale",))

    assert world.deploy(1, BaseUserData=DOCUMENT).ok
    assert list_user_data_warnings(world) == ["BaseUserData has failed on etcd-1, in cloud-init's locale"]


@pytest.mark.parametrize(
    ("error", "is_script"),
    [("scripts-user/runcmd", True), ("scripts_user", True), ("bootcmd", True), ("write_files", False)],
)
def test_exit_statuses_are_mentioned_only_if_a_script_has_failed(error: str, *, is_script: bool) -> None:
    world = FakeStack(boot_errors=("locale", error))

    reason = world.deploy(1, BaseUserData=DOCUMENT).reason

    assert "correct BaseUserData" in reason
    assert "locale" not in reason
    assert ("exits with 0" in reason) == is_script
