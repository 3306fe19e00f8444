"""Test the refusal of an update that skips the bridge, or that would leave members with old agents."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from etcd_resize.cloudformation.properties import SETTINGS_RESOURCE_TYPE
from etcd_resize.cloudformation.response import name_stack_in_reason
from etcd_resize.cloudformation.stored_settings import hash_properties
from etcd_resize.errors import Refused
from etcd_resize.model.previous_release import INSTALL_PREVIOUS_COMMAND
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.stack import FakeStack

BRIDGE = "0.20.0"
CURRENT = events.SETTINGS["Release"]
SETTINGS_KEY = f"{events.STATE_PREFIX}/settings.json"
BORROWER_ID = events.STACK_ID.replace("stack/etcd/", "stack/more/")
BORROWER_PREFIX = "etcd/stacks/more"


def create_stack(release: str) -> FakeStack:
    world = FakeStack(settings={"Release": release})
    assert world.deploy(3).ok
    return world


@pytest.mark.parametrize("release", ["0.3.0", "0.9.0", "0.19.0"])
def test_direct_update_is_refused_and_its_rollback_writes_nothing(release: str) -> None:
    world = create_stack(release)
    # The old functions may need a field that this release does not know.
    stored = json.loads(world.bucket.s3.objects[SETTINGS_KEY]) | {"only_in_the_old_release": 1}
    world.bucket.s3.objects[SETTINGS_KEY] = json.dumps(stored).encode()
    objects, instances, digest = dict(world.bucket.s3.objects), set(world.machines), world.digest

    with pytest.raises(Refused, match=r"a release before 0\.20") as refusal:
        world.send_settings_event(Release=CURRENT)
    attributes = world.roll_back_settings(world.settings | {"Release": release})

    assert name_stack_in_reason(str(refusal.value), events.FUNCTION_ARN).endswith(INSTALL_PREVIOUS_COMMAND)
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

    with pytest.raises(Refused, match=r"a release before 0\.20"):
        world.send_settings_event(Release=CURRENT)


def test_direct_update_is_refused_if_the_stored_settings_are_lost() -> None:
    world = create_stack("0.18.0")
    del world.bucket.s3.objects[SETTINGS_KEY]

    with pytest.raises(Refused, match=r"a release before 0\.20"):
        world.send_settings_event(Release=CURRENT)


def test_update_from_the_bridge_and_its_rollback_keep_the_members() -> None:
    world = create_stack(BRIDGE)
    before, instances = world.send_settings_event(), set(world.machines)

    updated = world.send_settings_event(Release=CURRENT)
    assert {**updated, "Digest": before["Digest"]} == before
    assert world.roll_back_settings(world.settings | {"Release": BRIDGE}) == before

    assert world.deploy(3, Release=CURRENT).ok
    assert set(world.machines) == instances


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
