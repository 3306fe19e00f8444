"""Which members an update replaces: each that somebody asks for, exactly once, and no other."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import settings as profile
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from etcd_resize import settings
from etcd_resize.cloudformation.forms import replacements
from etcd_resize.errors import Overtaken, Refused
from etcd_resize.model.records import MEMBERS, AutomaticReplacement, Deployed, Markers
from etcd_resize.planning.replacing import OTHER, all_at_once, next_markers, one_by_one
from etcd_resize.upkeep.healing import automatic_replacement
from tests.support import events
from tests.support.fake_stack import FakeStack

BLUE, GREEN = ["blue"] * 7, ["green"] * 7
ENDS = st.sampled_from(["succeeds", "succeeds", "fails", "fails early", "is cancelled"])


def text(members: list[str], single: list[str]) -> str:
    """The property ``Replacements`` for these parameters."""
    return " ".join([members[0] if len({*members}) == 1 else ",".join(members), *single])


@pytest.fixture(autouse=True)
def _unchecked(monkeypatch: pytest.MonkeyPatch) -> None:
    """The markers do not depend on the checks of the settings."""
    monkeypatch.setattr(settings, "_checked", lambda _, __, now, ___: now)


def current(world: FakeStack) -> list[str]:
    """The markers that the members' stacks get."""
    answer = world.set()
    return [answer[f"Marker{number}"] for number in MEMBERS]


# --- any order of deploys, heals, refreshes and failures ---


class Updates(RuleBasedStateMachine):
    """A stack whose users keep all parameters in a file, and which also replaces members itself.

    ``markers``: those that the members' nested stacks have.
    """

    @initialize()
    def create(self) -> None:
        """Create the stack with the file."""
        self.world = FakeStack()
        self.members, self.single, self.automatic = [*BLUE], [*BLUE], [""]
        self.deployed = dict(events.SETTINGS)
        self.markers = current(self.world)

    @rule(number=st.integers(1, 7))
    def ask_for_one(self, number: int) -> None:
        """Change ``Replace<number>`` in the file."""
        self.single[number - 1] = OTHER[self.single[number - 1]]

    @rule(numbers=st.sets(st.integers(1, 7)))
    def ask_for_several(self, numbers: set[int]) -> None:
        """Change ``Members`` in the file."""
        self.members = [
            OTHER[marker] if at in numbers else marker for at, marker in enumerate(self.members, 1)
        ]

    @rule(end=ENDS, size=st.sampled_from("135"), age=st.integers(0, 3))
    def deploy(self, end: str, size: str, age: int) -> None:
        """Deploy the file, with another size.

        The file may also have an ``AutomaticReplacement``, because somebody has exported all parameters of the stack.
        """
        before = replacements(self.deployed["Replacements"])
        properties = {
            "Replacements": text(self.members, self.single),
            "AutomaticReplacement": self.automatic[-age:][0],
        }
        markers = replacements(properties["Replacements"])
        replaced = {number for number in MEMBERS if before[number - 1] != markers[number - 1]}
        self._update({**properties, "ClusterSize": size}, replaced, end)

    @rule(end=ENDS, numbers=st.sets(st.integers(1, 7)))
    def replace(self, end: str, numbers: set[int]) -> None:
        """The stack or ``etcd-resize`` replaces some members, or all."""
        stack = Deployed("UPDATE_COMPLETE", parameters=self.deployed)
        changed = automatic_replacement(self.world.stack(), stack, *numbers)
        self._update(changed, numbers or {*MEMBERS}, end)

    def _update(self, changed: dict[str, str], replaced: set[int], end: str) -> None:
        """Update the stack, or try to. Only an update that succeeds may replace anybody."""
        before, after = self.deployed, self.deployed | changed
        if end == "fails early" or before == after:  # CloudFormation sends no event
            return
        sent = events.event("Update", "Custom::EtcdSettings", after, physical_id=events.PREFIX)
        answer = self.world.handle(sent)
        assert self.world.handle(sent) == answer, "Lambda runs the event twice"
        self.automatic.append(after["AutomaticReplacement"])
        new = [answer[f"Marker{number}"] for number in MEMBERS]
        assert {n for n in MEMBERS if new[n - 1] != self.markers[n - 1]} == replaced
        if end == "succeeds":
            self.deployed, self.markers = after, new
            return
        answer = self.world.roll_back_to(before)
        assert [answer[f"Marker{number}"] for number in MEMBERS] == self.markers
        if end == "is cancelled":
            with pytest.raises(Overtaken):
                self.world.handle(sent)

    @invariant()
    def a_deploy_without_changes_replaces_nobody(self) -> None:
        """Whatever has happened, the stack's own parameters lead to the markers of now."""
        stored = self.world.bucket.kept_settings[events.PREFIX]
        assert [*stored.markers.current] == self.markers


Updates.TestCase.settings = profile(max_examples=30, stateful_step_count=25, deadline=None)
TestUpdates = Updates.TestCase


# --- the first update to this release ---


def older(world: FakeStack, overrides: dict[int, str]) -> None:
    """Let the journal be that of release 0.4, whose members' stacks have these markers."""
    stored = world.bucket.kept_settings[events.PREFIX]
    properties = tuple((name, value) for name, value in stored.properties if "Replacement" not in name)
    world.bucket.kept_settings[events.PREFIX] = replace(stored, properties=properties, markers=Markers())
    for number, marker in overrides.items():
        world.instances.nested.add(events.nested(number))
        world.stacks.nested[events.nested(number)] = Deployed(
            "UPDATE_COMPLETE", parameters={"Colour": marker}
        )


@pytest.mark.parametrize(
    "parameter", [text(BLUE, BLUE), text(BLUE, ["blue", "green", *BLUE[2:]]), text(GREEN, BLUE)]
)
def test_first_update_replaces_no_member_whatever_the_parameters_say(parameter: str) -> None:
    """Release 0.4 has healed member 2 by ``Replace2=green``, and the user's file may not know that."""
    world = FakeStack()
    world.grown(3)
    older(world, {1: "blue", 2: "green", 3: "blue"})
    world.settings["Replacements"] = parameter
    assert current(world)[:3] == ["blue", "green", "blue"]
    world.settings["ClusterSize"] = "5"
    assert current(world)[:3] == ["blue", "green", "blue"]


def test_deleted_stack_of_an_instance_that_ec2_still_shows_has_no_marker() -> None:
    world = FakeStack()
    world.grown(1)
    older(world, {1: "blue", 2: "green"})
    world.stacks.nested[events.nested(2)] = Deployed("DELETE_COMPLETE", parameters={"Colour": "green"})
    assert current(world)[:2] == ["blue", "blue"]


def test_markers_that_the_bucket_has_lost_are_found_again_and_a_request_still_counts() -> None:
    """``etcd-resize repair`` writes the settings again, but does not know the markers."""
    world = FakeStack()
    world.grown(3)
    older(world, {1: "green", 2: "green", 3: "blue"})
    stored = world.bucket.kept_settings[events.PREFIX]
    properties = tuple(sorted({**dict(stored.properties), "Replacements": text(BLUE, BLUE)}.items()))
    world.bucket.kept_settings[events.PREFIX] = replace(stored, properties=properties)
    old = dict(world.settings)
    world.settings["Replacements"] = text(BLUE, ["green", *BLUE[1:]])
    assert current(world)[:3] == ["blue", "green", "blue"]
    assert world.roll_back_to(old)["Marker1"] == "green"


def test_rollback_without_the_stored_settings_replaces_no_member() -> None:
    world = FakeStack()
    world.grown(3)
    older(world, {1: "green", 2: "blue", 3: "green"})
    world.bucket.kept_settings.clear()
    answer = world.roll_back_to(dict(world.settings))
    assert [answer[f"Marker{number}"] for number in (1, 2, 3)] == ["green", "blue", "green"]


def test_first_update_waits_for_the_permission_to_read_the_markers(monkeypatch: pytest.MonkeyPatch) -> None:
    world = FakeStack()
    world.grown(1)
    older(world, {1: "green"})
    nested = world.stacks.nested.copy()
    world.stacks.nested.clear()
    with pytest.raises(Refused, match="AccessDenied"):
        world.set()
    monkeypatch.setattr(world.clock, "sleep", lambda _: world.stacks.nested.update(nested))
    assert current(world)[0] == "green"


def test_template_without_the_parameters_gets_no_markers() -> None:
    """A template of a user's own has ``Custom::EtcdSettings`` of an earlier release."""
    world = FakeStack()
    raw = {name: value for name, value in events.SETTINGS.items() if "Replacement" not in name}
    answer = world.handle(events.event("Update", "Custom::EtcdSettings", raw, physical_id=events.PREFIX))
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
    markers = replacements(text(members, single))
    assert all_at_once(markers, size) == advice
    before = Markers(tuple(BLUE), markers)
    advised = replacements(" ".join([advice.removeprefix("Members="), *single]))
    assert next_markers(before, advised, AutomaticReplacement()).current[:size] == tuple(GREEN[:size])
    steps = one_by_one(markers, size).split()
    assert steps == ["Replace1=green", "Replace2=blue", "Replace3=green", "Replace4=green"][:size]
