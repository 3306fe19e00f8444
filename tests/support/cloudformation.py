"""Plays CloudFormation for the stack ``etcd``: sends the events in the right order, and rolls back after an error.

``tests/stack/test_contract.py`` runs the same tests here and in the playground, so both behave the same.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from etcd_resize import provider
from etcd_resize.cloudformation.request import CLUSTER, MEMBER, SETTINGS, parse
from etcd_resize.errors import EtcdResizeError
from etcd_resize.model.membership import Identity
from etcd_resize.services import Answer, Services
from etcd_resize.stack import Stack
from playground.client.account import Deployment
from tests.support import events
from tests.support.fake_aws import FakeImages, FakeInstances, FakeSecrets, FakeStacks
from tests.support.fake_bucket import FakeBucket


@dataclass
class CloudFormation:
    """One stack. A subclass defines what is ``outside`` of the function, and how instances ``run``."""

    settings: dict[str, str] = field(default_factory=dict)
    """The settings that differ from ``events.SETTINGS``."""
    bucket: FakeBucket = field(default_factory=FakeBucket)
    instances: FakeInstances = field(default_factory=FakeInstances)
    images: FakeImages = field(default_factory=FakeImages)
    stacks: FakeStacks = field(default_factory=FakeStacks)
    secrets: FakeSecrets = field(default_factory=FakeSecrets)
    listed: list[str] = field(default_factory=list)
    """The stack's list of members. An entry looks like ``etcd-1@10.0.0.5/i-0123456789abcdef0``."""
    digest: str = ""
    """The digest of the settings that the function kept last."""
    fails: str = ""
    """The error message of the next instances, which cannot install etcd; empty if they can."""
    budget: float = 800.0
    """How many seconds the function has for an event."""
    story: list[str] = field(default_factory=list)
    """The events, and the starts and stops of instances, in a few words each."""

    # --- what a subclass defines ---

    def services(self) -> Services:
        """All that the function can talk to."""
        raise NotImplementedError

    def identity(self, name: str) -> Identity:
        """A new member with that name, at a free address."""
        raise NotImplementedError

    def run(self, identity: Identity, answer: Answer) -> str:
        """Start a member's instance with the answer of ``Custom::EtcdMember``. Return the entry for the list."""
        raise NotImplementedError

    def terminate(self, entry: str) -> None:
        """Terminate an instance, unless EC2 refuses."""
        raise NotImplementedError

    def kill(self, number: int) -> None:
        """Kill a member's instance, as a power cut does."""
        raise NotImplementedError

    def restart(self, number: int) -> None:
        """Start a member's instance again after ``kill``."""
        raise NotImplementedError

    def names(self) -> list[str]:
        """The names of the voters, once all are healthy."""
        raise NotImplementedError

    def stack(self) -> Stack:
        """The cluster, as a function sees it that is invoked now."""
        return Stack(self.services(), events.PREFIX)

    # --- what a user does ---

    def deploy(self, size: int, **parameters: str) -> Deployment:
        """Create the stack, or update its size or settings. ``Replace2`` gives the second member a new instance."""
        before, were, begun = self.listed, dict(self.settings), len(self.story)
        state = "UPDATE" if before else "CREATE"
        replaced = [name for name in parameters if name.startswith("Replace")]
        settings = {name: value for name, value in parameters.items() if name not in replaced}
        unchanged = {
            number: entry for number, entry in enumerate(before, 1) if f"Replace{number}" not in replaced
        }
        members: list[str] = []
        try:
            self.set("Update" if self.digest else "Create", ClusterSize=str(size), **settings)
            members = [unchanged.get(number) or self.create(number, before) for number in range(1, size + 1)]
            self.reach_list(members)
        except EtcdResizeError as refused:
            if before:
                self.roll_back_to(were)
                if f"{state.title()} Cluster" in self.story[begun:]:
                    self.reach_list(before)
            self.clean_up(members)
            return _ended(f"{state}_ROLLBACK_COMPLETE", str(refused))
        self.clean_up(before)
        return _ended(f"{state}_COMPLETE")

    def resize(self, size: int, **parameters: str) -> None:
        """A deploy that must succeed."""
        deployment = self.deploy(size, **parameters)
        assert deployment.ok, deployment.reason

    def delete(self) -> None:
        self.send(self.listed, action="Delete")
        before, self.listed = self.listed, []
        self.clean_up(before)
        self._event("Delete", SETTINGS, events.SETTINGS | self.settings, events.PREFIX)
        self.digest = ""

    def protected(self) -> list[str]:
        """The members whose instances EC2 refuses to terminate."""
        names = {instance_of(entry): name_of(entry) for entry in self.listed}
        return sorted(names.get(instance, instance) for instance in self.instances.protected)

    # --- what CloudFormation does for that ---

    def set(self, action: str = "Update", **changes: str) -> Answer:
        """Send an event of the resource ``Settings``."""
        self.settings = self.settings | changes
        answer = self._event(action, SETTINGS, events.SETTINGS | self.settings, events.PREFIX)
        self.digest = answer.get("Digest", self.digest)
        return answer

    def roll_back_to(self, settings: dict[str, str]) -> Answer:
        """Send the event of the resource ``Settings`` that is part of a rollback to these settings."""
        self.settings, last = settings, self.stacks.stack
        self.stacks.stack = replace(last, status="UPDATE_ROLLBACK_IN_PROGRESS")
        try:
            return self.set()
        finally:
            self.stacks.stack = last

    def create(self, number: int, before: Sequence[str] = ()) -> str:
        """Start an instance for a member. It replaces the one in the list ``before``. Return the entry for the list."""
        identity = self.identity(f"etcd-{number}")
        elder = identity_of(before[number - 1]) if number <= len(before) else None
        answer = self.member(identity, "Update" if elder else "Create", elder)
        self.story.append(f"start {number}")
        return self.run(identity, answer)

    def member(self, identity: Identity, action: str = "Create", elder: Identity | None = None) -> Answer:
        """Send an event of the resource ``Member``. In an update, the member replaces the ``elder`` one."""
        physical_id = None if action == "Create" else str(elder or identity)
        return self._event(action, MEMBER, events.member_properties(identity), physical_id)

    def reach_list(self, members: list[str]) -> None:
        """Send the event of the resource ``Cluster`` with a new list, and keep the list."""
        self.send(members, action="Update" if self.listed else "Create")
        self.listed = members

    def send(
        self, members: Iterable[str], event: str = "", action: str = "Update", budget: float = 0
    ) -> Answer:
        """Send an event of the resource ``Cluster``. If ``event`` is the same as before, Lambda repeats that event."""
        properties = events.cluster_properties([*members], SettingsDigest=self.digest)
        return self._event(action, CLUSTER, properties, "etcd/cluster", budget, event)

    def clean_up(self, entries: Iterable[str]) -> None:
        """Terminate the instances of entries that are not in the list, and delete their members."""
        for entry in entries:
            if entry not in self.listed:
                identity = identity_of(entry)
                self.terminate(entry)
                self.story.append(f"stop {number_of(entry)}")
                self.member(identity, "Delete")

    def handle(self, event: dict[str, Any], budget: float = 0) -> Answer:
        """Give any event to the function."""
        return provider.dispatch(self.services(), parse(event), budget or self.budget)

    def _event(
        self,
        action: str,
        resource: str,
        properties: dict[str, Any],
        physical_id: str | None,
        budget: float = 0,
        name: str = "",
    ) -> Answer:
        number = properties["Name"].rpartition("-")[2] if resource == MEMBER else ""
        self.story.append(f"{action} {resource.removeprefix('Custom::Etcd')}{number}")
        sent = events.event(action, resource, properties, physical_id=physical_id)
        return self.handle({**sent, "ResponseURL": f"https://{name}"} if name else sent, budget)


def _ended(status: str, reason: str = "") -> Deployment:
    return Deployment(not reason, status, reason, 0, reason)


def name_of(entry: str) -> str:
    return entry.partition("@")[0]


def number_of(entry: str) -> int:
    return int(name_of(entry).rpartition("-")[2])


def address_of(entry: str) -> str:
    return entry.partition("@")[2].partition("/")[0]


def instance_of(entry: str) -> str:
    return entry.rpartition("/")[2]


def identity_of(entry: str) -> Identity:
    return Identity("etcd", name_of(entry), address_of(entry))
