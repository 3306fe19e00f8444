"""Test a new logical ID for ``Custom::EtcdMember`` and ``Custom::EtcdSettings``, and a new name for a member."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.model.identity import Identity
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.cloudformation import get_entry_identity, get_entry_instance
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.fakes.stacks.template_edits import CLEANUP, ROLLBACK_CLEANUP, TemplateEditor
from tests.support.fakes.stacks.unapplied_values import leave_values_unapplied


@pytest.fixture(params=["whole", "joined"])
def world(request: pytest.FixtureRequest) -> FakeStack:
    """Return a cluster whose settings have changed since its members were launched."""
    world = FakeStack(existing={"old": "10.9.0.1"} if request.param == "joined" else {})
    world.resize(2)
    with leave_values_unapplied():
        world.resize(2, InstanceType="t4g.large")
    return world


@pytest.fixture
def editor(world: FakeStack) -> TemplateEditor:
    editor = TemplateEditor(world)
    editor.write_state_as_release_0_16()
    return editor


@pytest.fixture
def member(world: FakeStack) -> Identity:
    return get_entry_identity(world.member_entries[0])


def read_attributes(editor: TemplateEditor, member: Identity) -> dict[str, str]:
    attributes = editor.send_member("Update", "Member", member, member).attributes
    assert attributes["InstanceType"] == "t4g.small"
    return attributes


@pytest.mark.parametrize("deleted", ["Member", "Rename"], ids=["completed", "rolled back"])
def test_renamed_member_keeps_its_instance(editor: TemplateEditor, member: Identity, deleted: str) -> None:
    attributes = read_attributes(editor, member)

    created = editor.send_member("Create", "Rename", member)
    assert (created.physical_id, created.attributes) == (str(member), attributes)
    assert editor.send_member("Delete", deleted, member, member).succeeded
    assert read_attributes(editor, member) == attributes

    successor = replace(member, address="10.0.9.9")
    editor.send_member("Update", "Member", successor, member)
    assert editor.send_member("Update", "Member", member, successor).attributes == attributes


@pytest.mark.parametrize("is_terminated", [False, True], ids=["rollback", "later update"])
def test_return_to_a_renamed_member_that_has_left_keeps_only_an_existing_instance(
    world: FakeStack, editor: TemplateEditor, member: Identity, *, is_terminated: bool
) -> None:
    attributes = editor.send_member("Create", "Rename", member).attributes
    editor.send_member("Delete", "Member", member, member)
    first, second = world.member_entries

    successor = world.allocate_identity(member.name)
    updated = editor.send_member("Update", "Rename", successor, member)
    world.reconcile([world.start_instance(successor, updated.attributes), second])
    if is_terminated:
        world.instances.terminated.add(get_entry_instance(first))

    returned = editor.send_member("Update", "Rename", member, successor)
    assert returned.succeeded
    assert (returned.attributes == attributes) != is_terminated


def test_renamed_member_keeps_its_instance_while_ec2_is_silent(
    world: FakeStack, editor: TemplateEditor, member: Identity
) -> None:
    attributes = read_attributes(editor, member)
    world.instances.broken = "RequestLimitExceeded"
    assert editor.send_member("Create", "Rename", member).attributes == attributes


def test_rename_of_a_member_without_a_record_is_refused(
    world: FakeStack, editor: TemplateEditor, member: Identity
) -> None:
    del world.bucket.members[str(member)]
    assert "the bucket has no etcd/members/" in editor.send_member("Create", "Rename", member).reason


@pytest.mark.parametrize("name", ["etcd-1", "other"])
def test_new_member_may_have_the_address_of_a_terminated_one(
    world: FakeStack, editor: TemplateEditor, member: Identity, name: str
) -> None:
    world.instances.terminated.add(get_entry_instance(world.member_entries[0]))
    created = editor.send_member("Create", "Successor", replace(member, name=name))
    assert created.attributes["InstanceType"] == "t4g.large"


@pytest.mark.parametrize("is_marked_as_left", [False, True])
def test_new_name_at_the_same_address_is_refused_and_rolled_back(
    editor: TemplateEditor, member: Identity, *, is_marked_as_left: bool
) -> None:
    attributes = read_attributes(editor, member)
    if is_marked_as_left:  # An earlier update has changed the logical ID.
        editor.send_member("Delete", "Earlier", member, member)
    renamed = replace(member, name="other")

    refusal = editor.send_member("Update", "Member", renamed, member)
    assert (refusal.succeeded, refusal.physical_id) == (False, str(member))
    assert "set its name to etcd-1 again" in refusal.reason
    for physical_id in (member, renamed):
        assert editor.send_member("Update", "Member", member, physical_id).attributes == attributes


def test_new_name_with_a_new_logical_id_is_refused(editor: TemplateEditor, member: Identity) -> None:
    refusal = editor.send_member("Create", "Rename", replace(member, name="other"))
    assert "set its name to etcd-1 again" in refusal.reason
    assert editor.send_member("Delete", "Rename", member, refusal.physical_id).succeeded
    read_attributes(editor, member)


def test_name_of_an_earlier_member_at_that_address_is_refused_too(
    world: FakeStack, editor: TemplateEditor, member: Identity
) -> None:
    earlier = replace(member, name="earlier")
    world.bucket.members[str(earlier)] = replace(world.bucket.members[str(member)], state="left")
    assert not editor.send_member("Update", "Member", earlier, member).succeeded


def test_new_cluster_name_at_the_same_address_is_refused(editor: TemplateEditor, member: Identity) -> None:
    refusal = editor.send_member("Update", "Member", replace(member, cluster="other"), member)
    assert "ClusterName cannot be changed: set it to etcd again" in refusal.reason


def test_new_name_at_a_new_address_replaces_the_member(
    world: FakeStack, editor: TemplateEditor, member: Identity
) -> None:
    successor = world.allocate_identity("other")
    updated = editor.send_member("Update", "Member", successor, member)
    assert updated.physical_id == str(successor)

    world.reconcile([world.start_instance(successor, updated.attributes), world.member_entries[1]])
    assert world.list_member_names() == sorted(["etcd-2", "other", *world.existing])


@pytest.mark.parametrize("rolls_back", [False, True], ids=["completed", "rolled back"])
def test_renamed_settings_keep_what_is_stored(
    world: FakeStack, editor: TemplateEditor, *, rolls_back: bool
) -> None:
    before = world.bucket.kept_settings[events.STATE_PREFIX]
    world.kill(1)  # A rename changes nothing, so it needs no healthy cluster.

    created = editor.send_settings("Create", "Renamed")
    assert (created.physical_id, created.attributes["Digest"]) == (events.STATE_PREFIX, world.digest)
    deleted, status = ("Renamed", ROLLBACK_CLEANUP) if rolls_back else ("Settings", CLEANUP)
    assert editor.send_settings("Delete", deleted, status).succeeded
    after = world.bucket.kept_settings[events.STATE_PREFIX]
    assert replace(after, lock=before.lock, origin=before.origin) == before

    world.restart(1)
    world.resize(3)


def test_rename_that_also_changes_the_settings_is_refused(world: FakeStack, editor: TemplateEditor) -> None:
    stored = dict(world.bucket.s3.objects)

    refusal = editor.send_settings("Create", "Renamed", ProtectMachines="false")
    assert "would change ProtectMachines: keep the previous logical ID for this change" in refusal.reason
    assert editor.send_settings("Delete", "Renamed", ROLLBACK_CLEANUP).succeeded
    assert world.bucket.s3.objects == stored

    world.resize(2, ProtectMachines="false")
    assert editor.send_settings("Create", "Renamed").succeeded
