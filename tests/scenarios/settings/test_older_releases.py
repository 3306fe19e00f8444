"""Test that a stack updates only from the previous minor release, or from its own."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from etcd_resize.cloudformation.properties import SETTINGS_RESOURCE_TYPE
from etcd_resize.cloudformation.response import name_stack_in_reason
from etcd_resize.cloudformation.stored_settings import hash_properties
from etcd_resize.errors import Refused
from etcd_resize.model.formats.versions import parse_release_number
from etcd_resize.model.previous_release import (
    INSTALL_PREVIOUS_COMMAND,
    PREVIOUS_RELEASE_COMMIT,
    PREVIOUS_RELEASE_NAME,
)
from etcd_resize.resources.settings import handler
from scripts.history import RELEASED_COMMITS
from scripts.release import read_version
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.stack import FakeStack

PREVIOUS = f"{PREVIOUS_RELEASE_NAME}.0"
CURRENT = events.SETTINGS["Release"]
REFUSAL = f"a release before {PREVIOUS_RELEASE_NAME},"
SETTINGS_KEY = f"{events.STATE_PREFIX}/settings.json"
BORROWER_ID = events.STACK_ID.replace("stack/etcd/", "stack/more/")
BORROWER_PREFIX = "etcd/stacks/more"


def create_stack(release: str) -> FakeStack:
    world = FakeStack(settings={"Release": release})
    assert world.deploy(3).ok
    return world


def test_constants_name_the_last_release_of_the_previous_minor_version() -> None:
    minor_version = parse_release_number(read_version())[:2]
    *_, release = (number for number in RELEASED_COMMITS if parse_release_number(number)[:2] < minor_version)

    assert release.rpartition(".")[0] == PREVIOUS_RELEASE_NAME
    assert RELEASED_COMMITS[release][:8] == PREVIOUS_RELEASE_COMMIT

    # The history must not lack the release before this one.
    major, minor = minor_version
    assert minor == 0 or parse_release_number(release)[:2] == (major, minor - 1)


@pytest.mark.parametrize("release", ["0.3.0", "0.9.0", "0.19.0"])
def test_direct_update_is_refused_and_its_rollback_writes_nothing(release: str) -> None:
    world = create_stack(release)
    # The old functions may need a field that this release does not know.
    stored = json.loads(world.bucket.s3.objects[SETTINGS_KEY]) | {"only_in_the_old_release": 1}
    world.bucket.s3.objects[SETTINGS_KEY] = json.dumps(stored).encode()
    objects, instances, digest = dict(world.bucket.s3.objects), set(world.machines), world.digest

    with pytest.raises(Refused, match=REFUSAL) as refusal:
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
    world = create_stack(PREVIOUS)
    stored = world.bucket.kept_settings[events.STATE_PREFIX]
    properties = tuple(pair for pair in stored.properties if pair[0] != "Release")
    world.bucket.kept_settings[events.STATE_PREFIX] = replace(stored, properties=properties)

    with pytest.raises(Refused, match=REFUSAL):
        world.send_settings_event(Release=CURRENT)


def test_direct_update_is_refused_if_the_stored_settings_are_lost() -> None:
    world = create_stack("0.18.0")
    del world.bucket.s3.objects[SETTINGS_KEY]

    with pytest.raises(Refused, match=REFUSAL):
        world.send_settings_event(Release=CURRENT)


def test_stored_settings_of_another_stack_allow_no_direct_update() -> None:
    world = create_stack("0.18.0")
    stored = world.bucket.kept_settings[events.STATE_PREFIX]
    properties = tuple((dict(stored.properties) | {"Release": CURRENT}).items())
    world.bucket.kept_settings[events.STATE_PREFIX] = replace(
        stored, stack_id=f"{events.STACK_ID}1", properties=properties
    )

    with pytest.raises(Refused, match=REFUSAL):
        world.send_settings_event(Release=CURRENT)


def test_downgrade_is_not_taken_for_the_rollback_of_a_direct_update() -> None:
    world = create_stack(CURRENT)

    with pytest.raises(Refused, match="update your checkout"):
        world.send_settings_event(Release="0.19.0")


def test_downgrade_that_old_functions_have_accepted_can_be_taken_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_stack(CURRENT)
    with monkeypatch.context() as old_functions:
        old_functions.setattr(handler, "check_no_etcd_resize_downgrade", lambda *_: None)
        world.send_settings_event(Release="0.19.0")

    world.send_settings_event(Release=CURRENT)

    stored = world.bucket.kept_settings[events.STATE_PREFIX]
    assert dict(stored.properties)["Release"] == CURRENT


@pytest.mark.parametrize("release", [PREVIOUS, f"{PREVIOUS_RELEASE_NAME}.1"])
def test_update_from_the_previous_release_and_its_rollback_keep_the_members(release: str) -> None:
    world = create_stack(release)
    before, instances = world.send_settings_event(), set(world.machines)

    updated = world.send_settings_event(Release=CURRENT)
    assert {**updated, "Digest": before["Digest"]} == before
    assert world.roll_back_settings(world.settings | {"Release": release}) == before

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
