"""Test that an update replaces each requested member exactly once, and no other member."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from etcd_resize.cloudformation.validators import parse_replacement_markers
from etcd_resize.errors import Overtaken, Refused
from etcd_resize.maintenance.healing import build_replacement_parameters
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.replacement import (
    MEMBER_NUMBERS,
    OPPOSITE_MARKER,
    AutomaticReplacement,
    ReplacementMarkers,
)
from etcd_resize.planning.replacement.markers import (
    compute_next_markers,
    format_replace_all_output,
    format_replace_one_output,
)
from etcd_resize.resources.settings import handler
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.stack import FakeStack

BLUE, GREEN = ["blue"] * 7, ["green"] * 7
UPDATE_OUTCOMES = st.sampled_from(["succeeds", "succeeds", "fails", "fails early", "is cancelled"])


def format_replacements(members: list[str], single: list[str]) -> str:
    """Return the value of the property ``Replacements`` for these parameters."""
    return " ".join([members[0] if len({*members}) == 1 else ",".join(members), *single])


@pytest.fixture(autouse=True)
def _skip_validation(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip the validation of the settings, on which the markers do not depend."""
    monkeypatch.setattr(handler, "validate_and_prepare_settings", lambda _, __, record, *___: record)


def deploy_and_read_markers(world: FakeStack) -> list[str]:
    """Deploy the settings, and return the markers that the members' nested stacks receive."""
    answer = world.send_settings_event()
    return [answer[f"Marker{number}"] for number in MEMBER_NUMBERS]


# --- any order of deploys, heals, refreshes and failures ---


class UpdateStateMachine(RuleBasedStateMachine):
    """A stack whose users keep all parameters in a file, and which also replaces members automatically.

    ``markers`` holds the current markers of the members' nested stacks.
    """

    @initialize()
    def create(self) -> None:
        """Create the stack from the parameter file."""
        self.world = FakeStack()
        self.members, self.single, self.automatic = [*BLUE], [*BLUE], [""]
        self.deployed = dict(events.SETTINGS)
        self.markers = deploy_and_read_markers(self.world)

    @rule(number=st.integers(1, 7))
    def request_one_replacement(self, number: int) -> None:
        """Change ``Replace<number>`` in the parameter file."""
        self.single[number - 1] = OPPOSITE_MARKER[self.single[number - 1]]

    @rule(numbers=st.sets(st.integers(1, 7)))
    def request_several_replacements(self, numbers: set[int]) -> None:
        """Change ``Members`` in the parameter file."""
        self.members = [
            OPPOSITE_MARKER[marker] if at in numbers else marker for at, marker in enumerate(self.members, 1)
        ]

    @rule(end=UPDATE_OUTCOMES, size=st.sampled_from("135"), age=st.integers(0, 3))
    def deploy(self, end: str, size: str, age: int) -> None:
        """Deploy the parameter file with another cluster size.

        The file may also contain an ``AutomaticReplacement``, because a user exported all parameters of the stack.
        """
        before = parse_replacement_markers(self.deployed["Replacements"])
        properties = {
            "Replacements": format_replacements(self.members, self.single),
            "AutomaticReplacement": self.automatic[-age:][0],
        }
        markers = parse_replacement_markers(properties["Replacements"])
        replaced = {number for number in MEMBER_NUMBERS if before[number - 1] != markers[number - 1]}
        self._update({**properties, "ClusterSize": size}, replaced, end)

    @rule(end=UPDATE_OUTCOMES, numbers=st.sets(st.integers(1, 7)))
    def replace_automatically(self, end: str, numbers: set[int]) -> None:
        """Replace some or all members, as the stack itself or ``etcd-resize`` does."""
        stack = StackDescription("UPDATE_COMPLETE", parameters=self.deployed)
        changed = build_replacement_parameters(self.world.stack(), stack, *numbers)
        self._update(changed, numbers or {*MEMBER_NUMBERS}, end)

    def _update(self, changed: dict[str, str], replaced: set[int], end: str) -> None:
        """Attempt a stack update, and assert that only a successful one replaces members."""
        before, after = self.deployed, self.deployed | changed
        if end == "fails early" or before == after:  # CloudFormation sends no event
            return
        sent = events.build_event("Update", "Custom::EtcdSettings", after, physical_id=events.STATE_PREFIX)
        answer = self.world.dispatch_event(sent)
        assert self.world.dispatch_event(sent) == answer, "Lambda runs the event twice"
        self.automatic.append(after["AutomaticReplacement"])
        new = [answer[f"Marker{number}"] for number in MEMBER_NUMBERS]
        assert {n for n in MEMBER_NUMBERS if new[n - 1] != self.markers[n - 1]} == replaced
        if end == "succeeds":
            self.deployed, self.markers = after, new
            return
        answer = self.world.roll_back_settings(before)
        assert [answer[f"Marker{number}"] for number in MEMBER_NUMBERS] == self.markers
        if end == "is cancelled":
            with pytest.raises(Overtaken):
                self.world.dispatch_event(sent)

    @invariant()
    def assert_stored_markers_are_current(self) -> None:
        """Assert that the stored markers match the nested stacks, so an unchanged deploy replaces no member."""
        stored = self.world.bucket.kept_settings[events.STATE_PREFIX]
        assert [*stored.markers.current] == self.markers


UpdateStateMachine.TestCase.settings = hypothesis_settings(
    max_examples=30, stateful_step_count=25, deadline=None
)
TestUpdates = UpdateStateMachine.TestCase


# --- the first update to this release ---


def simulate_release_0_4(world: FakeStack, overrides: dict[int, str]) -> None:
    """Store the settings as release 0.4 did, and give the members' nested stacks these markers."""
    stored = world.bucket.kept_settings[events.STATE_PREFIX]
    properties = tuple((name, value) for name, value in stored.properties if "Replacement" not in name)
    world.bucket.kept_settings[events.STATE_PREFIX] = replace(
        stored, properties=properties, markers=ReplacementMarkers()
    )
    for number, marker in overrides.items():
        world.instances.nested.add(events.build_nested_stack_id(number))
        world.stacks.nested[events.build_nested_stack_id(number)] = StackDescription(
            "UPDATE_COMPLETE", parameters={"Colour": marker}
        )


@pytest.mark.parametrize(
    "parameter",
    [
        format_replacements(BLUE, BLUE),
        format_replacements(BLUE, ["blue", "green", *BLUE[2:]]),
        format_replacements(GREEN, BLUE),
    ],
)
def test_first_update_replaces_no_member_whatever_the_parameters_say(parameter: str) -> None:
    """Release 0.4 healed member 2 by setting ``Replace2=green``, which the user's parameter file may lack."""
    world = FakeStack()
    world.create_cluster(3)
    simulate_release_0_4(world, {1: "blue", 2: "green", 3: "blue"})
    world.settings["Replacements"] = parameter
    assert deploy_and_read_markers(world)[:3] == ["blue", "green", "blue"]
    world.settings["ClusterSize"] = "5"
    assert deploy_and_read_markers(world)[:3] == ["blue", "green", "blue"]


def test_deleted_stack_of_an_instance_that_ec2_still_shows_has_no_marker() -> None:
    world = FakeStack()
    world.create_cluster(1)
    simulate_release_0_4(world, {1: "blue", 2: "green"})
    world.stacks.nested[events.build_nested_stack_id(2)] = StackDescription(
        "DELETE_COMPLETE", parameters={"Colour": "green"}
    )
    assert deploy_and_read_markers(world)[:2] == ["blue", "blue"]


def test_lost_markers_are_recovered_and_requested_replacement_still_applies() -> None:
    """``etcd-resize repair`` rewrites the settings, but does not know the markers."""
    world = FakeStack()
    world.create_cluster(3)
    simulate_release_0_4(world, {1: "green", 2: "green", 3: "blue"})
    stored = world.bucket.kept_settings[events.STATE_PREFIX]
    properties = tuple(
        sorted({**dict(stored.properties), "Replacements": format_replacements(BLUE, BLUE)}.items())
    )
    world.bucket.kept_settings[events.STATE_PREFIX] = replace(stored, properties=properties)
    old = dict(world.settings)
    world.settings["Replacements"] = format_replacements(BLUE, ["green", *BLUE[1:]])
    assert deploy_and_read_markers(world)[:3] == ["blue", "green", "blue"]
    assert world.roll_back_settings(old)["Marker1"] == "green"


def test_rollback_without_the_stored_settings_replaces_no_member() -> None:
    world = FakeStack()
    world.create_cluster(3)
    simulate_release_0_4(world, {1: "green", 2: "blue", 3: "green"})
    world.bucket.kept_settings.clear()
    answer = world.roll_back_settings(dict(world.settings))
    assert [answer[f"Marker{number}"] for number in (1, 2, 3)] == ["green", "blue", "green"]


def test_first_update_waits_for_the_permission_to_read_the_markers(monkeypatch: pytest.MonkeyPatch) -> None:
    world = FakeStack()
    world.create_cluster(1)
    simulate_release_0_4(world, {1: "green"})
    nested = world.stacks.nested.copy()
    world.stacks.nested.clear()
    with pytest.raises(Refused, match="AccessDenied"):
        world.send_settings_event(StabilizationSeconds="4")
    monkeypatch.setattr(world.clock, "sleep", lambda _: world.stacks.nested.update(nested))
    assert deploy_and_read_markers(world)[0] == "green"


def test_template_without_the_parameters_gets_no_markers() -> None:
    """A user's own template declares ``Custom::EtcdSettings`` with the properties of an earlier release."""
    world = FakeStack()
    raw = {name: value for name, value in events.SETTINGS.items() if "Replacement" not in name}
    answer = world.dispatch_event(
        events.build_event("Update", "Custom::EtcdSettings", raw, physical_id=events.STATE_PREFIX)
    )
    assert answer.keys() == {"Digest", "Domain"}


# --- the outputs ---


@pytest.mark.parametrize(
    ("size", "members", "advice"),
    [
        (3, BLUE, "Members=green"),
        (3, GREEN, "Members=blue"),
        (3, [*GREEN[:3], *BLUE[3:]], "Members=blue"),
        (4, [*GREEN[:3], *BLUE[3:]], "Members=blue,blue,blue,green,green,green,green"),
        (2, ["blue", "green", *BLUE[2:]], "Members=green,blue,green,green,green,green,green"),
    ],
)
def test_outputs_name_the_values_that_replace_one_member_and_all(
    size: int, members: list[str], advice: str
) -> None:
    single = ["blue", "green", *BLUE[2:]]
    markers = parse_replacement_markers(format_replacements(members, single))
    assert format_replace_all_output(markers, size) == advice
    before = ReplacementMarkers(tuple(BLUE), markers)
    advised = parse_replacement_markers(" ".join([advice.removeprefix("Members="), *single]))
    assert compute_next_markers(before, advised, AutomaticReplacement()).current[:size] == tuple(GREEN[:size])
    steps = format_replace_one_output(markers, size).split()
    assert steps == ["Replace1=green", "Replace2=blue", "Replace3=green", "Replace4=green"][:size]
