"""Test the refusal of an update that skips the bridge, or that would leave members with old agents."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from etcd_resize.cloudformation.properties import SETTINGS_RESOURCE_TYPE
from etcd_resize.cloudformation.response import name_stack_in_reason
from etcd_resize.cloudformation.stored_settings import hash_properties
from etcd_resize.errors import Refused
from etcd_resize.model.bridge import INSTALL_BRIDGE_COMMAND
from etcd_resize.model.records import ManagedMember, State
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.stack import FakeStack

BRIDGE = "0.19.0"
CURRENT = events.SETTINGS["Release"]
SETTINGS_KEY = f"{events.STATE_PREFIX}/settings.json"
BORROWER_ID = events.STACK_ID.replace("stack/etcd/", "stack/more/")
BORROWER_PREFIX = "etcd/stacks/more"


def create_stack(release: str) -> FakeStack:
    world = FakeStack(settings={"Release": release})
    assert world.deploy(3).ok
    return world


def with_agent(member: ManagedMember, release: str) -> ManagedMember:
    return replace(member, settings=tuple((dict(member.settings) | {"Release": release}).items()))


def give_second_member_an_agent(world: FakeStack, release: str) -> None:
    state = world.bucket.read_state(events.STATE_PREFIX)[0]
    members = tuple(
        with_agent(member, release) if member.name == "etcd-2" else member for member in state.members
    )
    world.bucket.write_state(events.STATE_PREFIX, replace(state, members=members), read_version(world))


def read_version(world: FakeStack) -> str:
    return world.bucket.read_state(events.STATE_PREFIX)[1]


def add_borrower_with_old_member(world: FakeStack) -> ManagedMember:
    """Store the state of a stack that borrows the functions, and return its member."""
    template = world.bucket.read_state(events.STATE_PREFIX)[0].members[0]
    desired = template.desired.parse(world.launch_member("more"))
    assert desired
    member = with_agent(replace(template, desired=desired), "0.15.0")
    world.bucket.write_state(BORROWER_PREFIX, State(BORROWER_ID, members=(member,)), "")
    return member


@pytest.mark.parametrize("release", ["0.3.0", "0.9.0", "0.18.0"])
def test_direct_update_is_refused_and_its_rollback_writes_nothing(release: str) -> None:
    world = create_stack(release)
    # The old functions may need a field that this release does not know.
    stored = json.loads(world.bucket.s3.objects[SETTINGS_KEY]) | {"only_in_the_old_release": 1}
    world.bucket.s3.objects[SETTINGS_KEY] = json.dumps(stored).encode()
    objects, instances, digest = dict(world.bucket.s3.objects), set(world.machines), world.digest

    with pytest.raises(Refused, match=r"a release before 0\.19") as refusal:
        world.send_settings_event(Release=CURRENT)
    attributes = world.roll_back_settings(world.settings | {"Release": release})

    assert name_stack_in_reason(str(refusal.value), events.FUNCTION_ARN).endswith(INSTALL_BRIDGE_COMMAND)
    assert attributes["Digest"] == digest
    assert (world.bucket.s3.objects, set(world.machines)) == (objects, instances)


def test_rollback_of_a_direct_update_repeats_the_old_response() -> None:
    world = create_stack("0.16.0")
    before = world.send_settings_event()
    stored = world.bucket.kept_settings[events.STATE_PREFIX]
    properties = tuple(sorted((*stored.properties, ("RestoreLeases", "auto"))))
    world.bucket.kept_settings[events.STATE_PREFIX] = replace(stored, properties=properties)

    with pytest.raises(Refused):
        world.send_settings_event(Release=CURRENT)
    after = world.roll_back_settings(world.settings | {"Release": "0.16.0"})

    assert after == {**before, "Digest": hash_properties(properties)}


def test_stored_settings_without_a_release_count_as_old() -> None:
    world = create_stack(BRIDGE)
    stored = world.bucket.kept_settings[events.STATE_PREFIX]
    properties = tuple(pair for pair in stored.properties if pair[0] != "Release")
    world.bucket.kept_settings[events.STATE_PREFIX] = replace(stored, properties=properties)

    with pytest.raises(Refused, match=r"a release before 0\.19"):
        world.send_settings_event(Release=CURRENT)


def test_direct_update_is_refused_if_the_stored_settings_are_lost() -> None:
    world = create_stack("0.18.0")
    del world.bucket.s3.objects[SETTINGS_KEY]

    with pytest.raises(Refused, match=r"a release before 0\.19"):
        world.send_settings_event(Release=CURRENT)


def test_update_from_the_bridge_and_its_rollback_keep_the_members() -> None:
    world = create_stack(BRIDGE)
    before, instances = world.send_settings_event(), set(world.machines)

    updated = world.send_settings_event(Release=CURRENT)
    assert {**updated, "Digest": before["Digest"]} == before
    assert world.roll_back_settings(world.settings | {"Release": BRIDGE}) == before

    assert world.deploy(3, Release=CURRENT).ok
    assert set(world.machines) == instances


@pytest.mark.parametrize("agent", ["", "0.15.0"])
def test_update_is_refused_until_the_old_members_are_replaced(agent: str) -> None:
    world = create_stack(BRIDGE)
    give_second_member_an_agent(world, agent)

    with pytest.raises(
        Refused, match=r"0\.17 or later: etcd-2\b.*run etcd-resize replace --stack etcd --all"
    ):
        world.send_settings_event(Release=CURRENT)
    world.roll_back_settings(world.settings | {"Release": BRIDGE})

    assert world.deploy(3, Replace2="green").ok
    assert world.deploy(3, Release=CURRENT).ok


def test_old_member_of_a_borrowing_stack_counts_until_it_is_terminated() -> None:
    world = create_stack(BRIDGE)
    member = add_borrower_with_old_member(world)

    with pytest.raises(Refused, match=r"more of the stack more.*changing their Colour"):
        world.send_settings_event(Release=CURRENT)
    world.roll_back_settings(world.settings | {"Release": BRIDGE})

    world.terminate(str(member.desired))
    assert world.deploy(3, Release=CURRENT).ok


def test_rollback_and_deletion_are_not_refused_because_of_old_members() -> None:
    world = create_stack(CURRENT)
    world.send_settings_event(StabilizationSeconds="6")
    give_second_member_an_agent(world, "0.15.0")

    assert world.roll_back_settings(world.settings | {"StabilizationSeconds": "5"})["Digest"]
    assert world.send_settings_event("Delete") == {}


def test_recovery_on_new_instances_is_not_refused_because_of_old_members() -> None:
    world = create_stack(BRIDGE)
    give_second_member_an_agent(world, "0.15.0")
    state = world.bucket.read_state(events.STATE_PREFIX)[0]
    waiting = replace(state, cluster_id=0, recovery=replace(state.recovery, number=1))
    world.bucket.write_state(events.STATE_PREFIX, waiting, read_version(world))

    world.send_settings_event(Release=CURRENT, Replacements=" ".join(["green"] + ["blue"] * 7))

    assert dict(world.bucket.kept_settings[events.STATE_PREFIX].properties)["Release"] == CURRENT


@pytest.mark.parametrize("release", ["0.3.0", CURRENT])
def test_template_that_borrows_the_functions_may_keep_or_raise_an_old_release(release: str) -> None:
    world = FakeStack()

    for action, changes in (
        ("Create", {"Release": "0.3.0"}),
        ("Update", {"Release": release, "VolumeSize": "30"}),
    ):
        event = events.build_event(
            action,
            SETTINGS_RESOURCE_TYPE,
            events.SETTINGS | changes,
            physical_id=BORROWER_PREFIX,
            stack_id=BORROWER_ID,
        )
        world.dispatch_event(event)

    assert dict(world.bucket.kept_settings[BORROWER_PREFIX].properties)["VolumeSize"] == "30"
