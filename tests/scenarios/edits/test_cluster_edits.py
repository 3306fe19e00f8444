"""Test the edits of a template that create or delete a ``Custom::EtcdCluster``, while the stack stays."""

from __future__ import annotations

import json
from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Refused
from etcd_resize.model.aws.stack_status import StackStatus
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.certificates import YEAR_SECONDS, TlsCluster
from tests.support.fakes.stacks.cloudformation import get_entry_instance
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.fakes.stacks.template_edits import (
    CLEANUP,
    CLUSTER_ID,
    DELETION,
    MADE_UP_ID,
    ROLLBACK_CLEANUP,
    TemplateEditor,
)

EXISTING = {"old-1": "10.9.0.1", "old-2": "10.9.0.2"}


@pytest.fixture(params=["whole", "joined"])
def world(request: pytest.FixtureRequest) -> FakeStack:
    world = FakeStack(existing=EXISTING if request.param == "joined" else {})
    world.resize(2)
    return world


@pytest.fixture(params=["this release", "0.16"])
def release(request: pytest.FixtureRequest) -> str:
    """Return the release that has handled the events so far."""
    return str(request.param)


@pytest.fixture
def editor(world: FakeStack, release: str) -> TemplateEditor:
    editor = TemplateEditor(world)
    store_as(editor, release)
    return editor


def store_as(editor: TemplateEditor, release: str) -> None:
    if release == "0.16":
        editor.write_state_as_release_0_16()


def assert_cluster_is_managed(world: FakeStack) -> None:
    assert world.list_member_names() == ["etcd-1", "etcd-2", *world.existing]
    assert world.list_termination_protected_members() == ["etcd-1", "etcd-2"]
    state = world.stack().state
    assert (state.deleting, state.deletion_verdict) == (False, None)


def assert_cluster_is_deleted(world: FakeStack) -> None:
    assert world.instances.protected == set()
    if world.existing:
        assert world.list_member_names() == [*world.existing]
    else:
        assert world.bucket.snapshots[-1].startswith("etcd/last-")


def test_rename_is_refused_and_its_rollback_changes_nothing(world: FakeStack, editor: TemplateEditor) -> None:
    stored = dict(world.bucket.s3.objects)

    refusal = editor.create_cluster("Renamed")
    assert not refusal.succeeded
    assert "logical ID" in refusal.reason
    assert editor.delete_cluster("Renamed", ROLLBACK_CLEANUP, refusal.physical_id).succeeded
    assert world.bucket.s3.objects == stored
    assert_cluster_is_managed(world)

    world.resize(3)
    assert editor.delete_cluster("Cluster", DELETION).succeeded
    assert_cluster_is_deleted(world)


def test_refusal_names_the_logical_id_that_an_update_has_shown(
    world: FakeStack, editor: TemplateEditor
) -> None:
    assert editor.update_cluster("Cluster", world.member_entries).physical_id == CLUSTER_ID
    assert "keep the logical ID Cluster," in editor.create_cluster("Renamed").reason


@pytest.mark.parametrize("has_arrived", [True, False], ids=["response lost", "event lost"])
def test_rename_without_a_response_changes_nothing(
    world: FakeStack, editor: TemplateEditor, *, has_arrived: bool
) -> None:
    if has_arrived:
        editor.create_cluster("Renamed")
    assert editor.delete_cluster("Renamed", ROLLBACK_CLEANUP, MADE_UP_ID).succeeded
    assert_cluster_is_managed(world)


@pytest.mark.parametrize("cause", ["outage", "bug", "invalid property"])
def test_rename_that_fails_for_another_reason_changes_nothing(
    world: FakeStack, editor: TemplateEditor, cause: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as failing:
        if cause == "outage":
            failing.setattr(world.bucket, "broken", "AccessDenied")
        elif cause == "bug":
            failing.setattr(world.bucket, "read_state", Mock(side_effect=KeyError))
        failure = editor.create_cluster("Renamed", **({"Member": "?"} if cause == "invalid property" else {}))

    assert not failure.succeeded
    assert editor.delete_cluster("Renamed", ROLLBACK_CLEANUP, failure.physical_id).succeeded
    assert_cluster_is_managed(world)


def test_delete_after_a_refusal_needs_no_bucket(world: FakeStack, editor: TemplateEditor) -> None:
    refusal = editor.create_cluster("Renamed")
    world.bucket.broken = "AccessDenied"
    assert editor.delete_cluster("Renamed", ROLLBACK_CLEANUP, refusal.physical_id).succeeded


def test_rollback_in_the_function_s_own_stack_spares_the_cluster_whatever_the_id_is(world: FakeStack) -> None:
    editor = TemplateEditor(world, borrows_function=False)
    assert not editor.create_cluster("Renamed").succeeded
    assert editor.delete_cluster("Renamed", ROLLBACK_CLEANUP).succeeded
    assert_cluster_is_managed(world)


def test_certificates_are_renewed_after_a_refused_rename() -> None:
    world = TlsCluster(1)
    editor = TemplateEditor(world)
    editor.write_state_as_release_0_16()
    before = world.read_certificates()

    editor.delete_cluster("Renamed", ROLLBACK_CLEANUP, editor.create_cluster("Renamed").physical_id)
    world.advance_and_renew(1.1 * YEAR_SECONDS)
    assert world.read_certificates() != before


def test_second_resource_does_not_evict_the_members(world: FakeStack, editor: TemplateEditor) -> None:
    refusal = editor.create_cluster("Second", [world.launch_member("other-1")])
    assert not refusal.succeeded
    editor.delete_cluster("Second", ROLLBACK_CLEANUP, refusal.physical_id)
    assert_cluster_is_managed(world)


def test_second_resource_is_refused_although_an_update_of_the_first_has_a_later_date(
    world: FakeStack, editor: TemplateEditor
) -> None:
    editor.create_cluster("Second")
    create = editor.last_event
    editor.update_cluster("Cluster", world.member_entries)

    refusal = editor.deliver(create)
    assert refusal
    assert "already has the resource Cluster" in refusal.reason


def test_delete_of_an_invalid_attempt_spares_the_corrected_resource(world: FakeStack) -> None:
    """Without a rollback, the failed resource stays in the stack until a later update."""
    editor = TemplateEditor(world)
    failure = editor.create_cluster("Cluster", Member="?")
    editor.create_cluster("Cluster")

    assert editor.delete_cluster("Cluster", CLEANUP, failure.physical_id).succeeded
    assert_cluster_is_managed(world)


def test_only_one_of_two_resources_in_a_new_stack_gets_the_cluster() -> None:
    world = FakeStack()
    editor = TemplateEditor(world)
    first, second = world.launch_member("etcd-1"), world.launch_member("other-1")
    world.bucket.s3.before_next_write = lambda: world.reconcile([first])

    assert "already has the resource Cluster" in editor.create_cluster("Second", [second]).reason
    assert world.list_member_names() == ["etcd-1"]


def test_second_resource_with_a_name_that_has_no_settings_leaves_no_state(
    world: FakeStack, editor: TemplateEditor
) -> None:
    failure = editor.create_cluster("Second", ClusterName="other")
    assert "the bucket has no other/stacks/etcd/settings.json" in failure.reason
    assert editor.delete_cluster(
        "Second", ROLLBACK_CLEANUP, failure.physical_id, ClusterName="other"
    ).succeeded
    assert world.bucket.list_stack_prefixes() == [events.STATE_PREFIX]


@pytest.mark.parametrize("logical_id", ["Cluster", "Renamed"])
def test_removed_resource_returns(
    world: FakeStack, editor: TemplateEditor, release: str, logical_id: str
) -> None:
    assert editor.delete_cluster("Cluster", CLEANUP).succeeded
    assert_cluster_is_deleted(world)
    store_as(editor, release)

    created = editor.create_cluster(logical_id)
    assert (created.succeeded, created.physical_id) == (True, CLUSTER_ID)
    assert_cluster_is_managed(world)

    world.bucket.snapshots.clear()
    assert editor.delete_cluster(logical_id, DELETION).succeeded
    assert_cluster_is_deleted(world)


def test_return_of_a_removed_resource_is_rolled_back_and_repeated(
    world: FakeStack, editor: TemplateEditor
) -> None:
    editor.delete_cluster("Cluster", CLEANUP)
    editor.create_cluster("Renamed")
    assert editor.delete_cluster("Renamed", ROLLBACK_CLEANUP).succeeded
    assert_cluster_is_deleted(world)

    assert editor.create_cluster("Third").succeeded
    assert_cluster_is_managed(world)


def test_resource_returns_after_its_delete_has_failed(
    world: FakeStack, editor: TemplateEditor, release: str
) -> None:
    world.instances.stopped |= {*map(get_entry_instance, world.member_entries)}
    world.etcd.down |= {member.id for member in world.etcd.members}
    assert not editor.delete_cluster("Cluster", CLEANUP).succeeded
    store_as(editor, release)
    world.instances.stopped.clear()
    world.etcd.down.clear()

    assert editor.create_cluster("Renamed").succeeded
    assert_cluster_is_managed(world)


def test_resource_returns_after_a_delete_that_has_failed_before_the_lock(
    world: FakeStack, editor: TemplateEditor
) -> None:
    settings = world.bucket.kept_settings.pop(events.STATE_PREFIX)
    assert not editor.delete_cluster("Cluster", CLEANUP).succeeded
    world.bucket.kept_settings[events.STATE_PREFIX] = settings

    assert editor.create_cluster("Renamed").succeeded


def test_retained_resource_returns_under_its_logical_id(world: FakeStack) -> None:
    """CloudFormation sends no Delete for a resource with ``DeletionPolicy: Retain``."""
    assert TemplateEditor(world).create_cluster("Cluster").succeeded
    assert_cluster_is_managed(world)


def test_resource_that_release_0_16_has_retained_returns_once_the_state_names_it(world: FakeStack) -> None:
    editor = TemplateEditor(world)
    editor.write_state_as_release_0_16()
    assert not editor.create_cluster("Cluster").succeeded

    key = f"{events.STATE_PREFIX}/state.json"
    state = json.loads(world.bucket.s3.objects[key]) | {"resource": {"logical_id": "Cluster"}}
    world.bucket.s3.objects[key] = json.dumps(state).encode()
    assert editor.create_cluster("Cluster").succeeded


def test_late_copy_of_a_delete_spares_the_resource_that_has_returned(
    world: FakeStack, editor: TemplateEditor
) -> None:
    settings = world.bucket.kept_settings.pop(events.STATE_PREFIX)
    editor.delete_cluster("Cluster", CLEANUP)
    delete = editor.last_event
    world.bucket.kept_settings[events.STATE_PREFIX] = settings
    editor.create_cluster("Renamed")

    editor.deliver(delete)
    assert_cluster_is_managed(world)


def test_late_copy_of_a_refused_create_does_not_take_a_deleted_cluster(
    world: FakeStack, editor: TemplateEditor
) -> None:
    editor.create_cluster("Renamed")
    create = editor.last_event
    editor.delete_cluster("Cluster", DELETION)

    assert editor.deliver(create) is None
    assert_cluster_is_deleted(world)


@pytest.mark.parametrize("existing", [{}, EXISTING], ids=["whole", "joined"])
def test_repeated_create_is_accepted(existing: dict[str, str], release: str) -> None:
    world = FakeStack(existing=existing)
    editor = TemplateEditor(world)
    first = editor.create_cluster("Cluster", [world.launch_member("etcd-1")])
    store_as(editor, release)

    assert first.succeeded
    assert editor.deliver(editor.last_event) == first


@pytest.mark.parametrize("existing", [{}, EXISTING], ids=["whole", "joined"])
def test_cluster_whose_create_has_lost_its_response_is_deleted(existing: dict[str, str]) -> None:
    world = FakeStack(existing=existing)
    editor = TemplateEditor(world)
    editor.create_cluster("Cluster", [world.launch_member("etcd-1")])

    assert editor.delete_cluster("Cluster", StackStatus.ROLLBACK_IN_PROGRESS, MADE_UP_ID).succeeded
    assert_cluster_is_deleted(world)


def test_members_of_a_create_that_has_timed_out_leave(release: str) -> None:
    world = FakeStack(existing=EXISTING)
    editor = TemplateEditor(world)
    world.call_after_change("promote etcd-1", Mock(side_effect=Refused("the time is up", "")))
    editor.create_cluster("Cluster", [world.launch_member("etcd-1")])
    assert "etcd-1" in world.list_member_names()
    store_as(editor, release)

    assert editor.delete_cluster("Cluster", StackStatus.ROLLBACK_IN_PROGRESS, MADE_UP_ID).succeeded
    assert_cluster_is_deleted(world)


def test_delete_under_an_unknown_logical_id_is_not_ignored(world: FakeStack, editor: TemplateEditor) -> None:
    assert editor.delete_cluster("Unknown", DELETION).succeeded
    assert_cluster_is_deleted(world)


def test_deletion_of_the_function_s_own_stack_is_never_ignored(
    world: FakeStack, editor: TemplateEditor
) -> None:
    editor.borrows_function = False
    assert editor.delete_cluster("Unknown", DELETION, MADE_UP_ID).succeeded
    assert_cluster_is_deleted(world)


def rename_with_release_0_16() -> tuple[FakeStack, TemplateEditor]:
    """Return a whole cluster that counts as deleted, because release 0.16 has handled the cleanup of a rename."""
    world = FakeStack()
    world.resize(2)
    editor = TemplateEditor(world)
    editor.delete_cluster("Cluster", CLEANUP)
    editor.write_state_as_release_0_16()
    return world, editor


def test_update_heals_a_cluster_that_release_0_16_has_renamed() -> None:
    world, editor = rename_with_release_0_16()
    assert editor.update_cluster("Renamed", world.member_entries).succeeded
    assert_cluster_is_managed(world)


def test_further_rename_heals_a_cluster_that_release_0_16_has_renamed() -> None:
    world, editor = rename_with_release_0_16()
    assert editor.create_cluster("Third").succeeded
    assert editor.delete_cluster("Renamed", CLEANUP).succeeded
    assert_cluster_is_managed(world)


def test_refused_update_of_release_0_16_does_not_count_as_a_delete(world: FakeStack) -> None:
    editor = TemplateEditor(world, borrows_function=False)
    world.install_error = "no space left"
    assert not editor.update_cluster(
        "Cluster", [*world.member_entries, world.launch_member("etcd-3")]
    ).succeeded
    editor.write_state_as_release_0_16()

    assert "logical ID" in editor.create_cluster("Renamed").reason


def test_rename_does_not_interrupt_a_recovery(world: FakeStack, editor: TemplateEditor) -> None:
    state, version = world.bucket.states[events.STATE_PREFIX]
    world.bucket.states[events.STATE_PREFIX] = (
        replace(state, recovery=replace(state.recovery, unfinished=True)),
        version,
    )
    stored = world.bucket.states[events.STATE_PREFIX]

    refusal = editor.create_cluster("Renamed")
    editor.delete_cluster("Renamed", ROLLBACK_CLEANUP, refusal.physical_id)
    assert world.bucket.states[events.STATE_PREFIX] == stored


def test_new_name_in_the_list_alone_removes_no_member(world: FakeStack, editor: TemplateEditor) -> None:
    first, second = world.member_entries
    assert editor.update_cluster("Cluster", [first, second.replace("etcd-2", "other")]).succeeded
    assert_cluster_is_managed(world)
