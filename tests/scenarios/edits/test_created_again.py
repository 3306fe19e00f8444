"""Test a cluster that is deleted and created again, with its stack or by a condition, in a bucket that stays."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.model.aws.stack_status import StackStatus
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.cloudformation import get_entry_instance
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.fakes.stacks.template_edits import (
    CLEANUP,
    DELETION,
    MADE_UP_ID,
    ROLLBACK_CLEANUP,
    TemplateEditor,
)

NEW_STACK_ID = events.STACK_ID.replace("4f2f7e10", "5f2f7e10")
EXISTING = {"old-1": "10.9.0.1", "old-2": "10.9.0.2"}


def create_world(kind: str = "whole") -> tuple[FakeStack, TemplateEditor]:
    world = FakeStack(existing=EXISTING if kind == "joined" else {})
    world.resize(1)
    return world, TemplateEditor(world)


def terminate_instances(world: FakeStack) -> None:
    world.instances.protected.clear()
    world.event_summaries.append(
        "Delete Cluster"
    )  # Otherwise, the fake objects to the termination of a voter.
    for entry in world.member_entries:
        world.terminate(entry)


def create_again(
    world: FakeStack, editor: TemplateEditor, settings_action: str = "Create", **changes: str
) -> None:
    """Create a member and its cluster, and assert that they replace the stored ones."""
    if settings_action:
        settings = editor.send_settings(settings_action, "Settings", **changes)
        assert settings.succeeded, settings.reason
        world.digest = settings.attributes["Digest"]

    world.member_entries = [world.launch_member("etcd-1")]
    created = editor.create_cluster("Cluster")
    assert created.succeeded, created.reason
    assert world.list_member_names() == ["etcd-1", *world.existing]
    assert world.list_termination_protected_members() == ["etcd-1"]
    state = world.stack().state
    assert [str(managed.desired) for managed in state.members] == world.member_entries
    assert not state.deleting


@pytest.mark.parametrize("kind", ["whole", "joined"])
@pytest.mark.parametrize("stack_id", [events.STACK_ID, NEW_STACK_ID], ids=["condition", "new stack"])
@pytest.mark.parametrize("release", ["this release", "0.16"])
def test_deleted_cluster_is_created_again(kind: str, stack_id: str, release: str) -> None:
    world, editor = create_world(kind)
    editor.delete_cluster("Cluster", DELETION)
    terminate_instances(world)
    snapshots = list(world.bucket.snapshots)
    if release == "0.16":
        editor.write_state_as_release_0_16()

    editor.stack_id = stack_id
    create_again(world, editor)
    assert world.bucket.snapshots == snapshots


@pytest.mark.parametrize("kind", ["whole", "joined"])
@pytest.mark.parametrize("settings_action", ["", "Update"], ids=["same settings", "changed settings"])
@pytest.mark.parametrize("release", ["this release", "0.16"])
def test_condition_spares_the_settings(kind: str, settings_action: str, release: str) -> None:
    world, editor = create_world(kind)
    editor.delete_cluster("Cluster", CLEANUP)
    terminate_instances(world)
    if release == "0.16":
        editor.write_state_as_release_0_16()

    create_again(world, editor, settings_action, InstanceType="t4g.large")


@pytest.mark.parametrize("kind", ["whole", "joined"])
def test_second_creation_is_rolled_back_and_repeated(kind: str) -> None:
    world, editor = create_world(kind)
    editor.delete_cluster("Cluster", CLEANUP)
    terminate_instances(world)

    editor.send_settings("Create", "Settings")
    world.install_error = "no space left"
    world.member_entries = [world.launch_member("etcd-1")]
    failure = editor.create_cluster("Cluster")
    assert "no space left" in failure.reason
    assert editor.delete_cluster("Cluster", ROLLBACK_CLEANUP, failure.physical_id).succeeded
    terminate_instances(world)

    world.install_error = ""
    create_again(world, editor)


@pytest.mark.parametrize("kind", ["whole", "joined"])
def test_new_stack_follows_one_that_has_sent_no_delete(kind: str) -> None:
    """The member that could not leave a shared cluster must not stay in it as a dead voter."""
    world, editor = create_world(kind)
    terminate_instances(world)

    editor.stack_id = NEW_STACK_ID
    create_again(world, editor)


def test_cluster_without_a_delete_is_not_forgotten() -> None:
    world, editor = create_world()
    terminate_instances(world)
    state = world.stack().state

    editor.send_settings("Create", "Renamed")
    editor.create_cluster("Renamed", [world.launch_member("etcd-1")])
    assert world.stack().state == state


def test_update_forgets_no_cluster() -> None:
    world, editor = create_world()
    editor.delete_cluster("Cluster", CLEANUP)
    terminate_instances(world)
    state = world.stack().state

    assert editor.send_settings("Update", "Settings", InstanceType="t4g.large").succeeded
    assert world.stack().state == state


def test_cluster_with_a_stopped_instance_is_not_forgotten_until_that_is_terminated() -> None:
    world, editor = create_world()
    editor.delete_cluster("Cluster", DELETION)
    instance = get_entry_instance(world.member_entries[0])
    world.instances.stopped.add(instance)
    world.kill(1)
    state = world.stack().state

    editor.stack_id = NEW_STACK_ID
    assert f"terminate {instance} if you need none of" in editor.send_settings("Create", "Settings").reason
    assert world.stack().state == state

    terminate_instances(world)
    create_again(world, editor)


def test_cluster_is_not_forgotten_while_ec2_is_silent() -> None:
    world, editor = create_world()
    editor.delete_cluster("Cluster", DELETION)
    terminate_instances(world)
    state = world.stack().state

    world.instances.broken = "RequestLimitExceeded"
    assert "RequestLimitExceeded" in editor.send_settings("Create", "Settings").reason
    assert "RequestLimitExceeded" in editor.create_cluster("Cluster").reason
    assert world.stack().state == state


def test_rollback_of_a_new_stack_spares_the_members_that_an_earlier_one_has_retained() -> None:
    world, editor = create_world("joined")
    editor.stack_id = NEW_STACK_ID

    assert editor.delete_cluster("Cluster", StackStatus.ROLLBACK_IN_PROGRESS, MADE_UP_ID).succeeded
    assert world.list_member_names() == ["etcd-1", *EXISTING]


@pytest.mark.parametrize("has_taken_lock", [True, False])
def test_late_delete_of_the_earlier_stack_spares_the_new_cluster(*, has_taken_lock: bool) -> None:
    world, editor = create_world()
    editor.delete_cluster("Cluster", DELETION)
    delete = editor.last_event
    terminate_instances(world)
    editor.stack_id = NEW_STACK_ID
    create_again(world, editor)
    if not has_taken_lock:
        state, version = world.bucket.states[events.STATE_PREFIX]
        lock = replace(state.lock, previous_event_ids=())
        world.bucket.states[events.STATE_PREFIX] = replace(state, lock=lock), version
    state = world.stack().state

    editor.deliver(delete)
    assert world.stack().state == state
    assert world.list_termination_protected_members() == ["etcd-1"]
