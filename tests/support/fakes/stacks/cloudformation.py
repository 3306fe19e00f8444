"""Simulate CloudFormation for the stack ``etcd``: send the events in order, and roll back after an error.

``tests/stack/resize/test_contract.py`` runs the same tests against this fake and the playground, so that both behave
the same.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

from etcd_resize.cloudformation.properties import (
    CLUSTER_RESOURCE_TYPE,
    MEMBER_RESOURCE_TYPE,
    SETTINGS_RESOURCE_TYPE,
)
from etcd_resize.cloudformation.request import parse_request
from etcd_resize.engine.services import Attributes, Services
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import EtcdResizeError, Overtaken, Unfinished
from etcd_resize.handlers import provider
from etcd_resize.model.aws.kms_keys import OWN_KEY_PLACEHOLDER
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.identity import Identity
from etcd_resize.model.plan import Clock
from etcd_resize.model.replacement import OPPOSITE_MARKER
from playground.client.account import DeploymentResult
from tests.support.fakes.builders import events
from tests.support.fakes.services.aws import FakeImages, FakeInstances, FakeSecrets, FakeStacks
from tests.support.fakes.services.bucket import FakeBucket

OWN_KEY = "arn:aws:kms:us-east-1:000000000000:key/created-by-etcd"
"""The KMS key that the stack creates if its settings ask for one."""


@dataclass
class PropertyHistory:
    """The properties that one resource has received, from which CloudFormation takes ``OldResourceProperties``."""

    accepted: dict[str, Any]
    """The properties of the last event that has succeeded."""
    attempted: dict[str, Any] | None = None
    """The properties of a later update that has failed, or is still running."""
    _old_by_response_url: dict[str, dict[str, Any]] = field(default_factory=dict)

    def begin_update(self, event: dict[str, Any]) -> dict[str, Any]:
        """Record an update, and return its old properties.

        A rollback gets the properties of the update that it undoes. A retry by Lambda gets the same ones as before.
        """
        url, properties = event["ResponseURL"], event["ResourceProperties"]
        if url not in self._old_by_response_url:
            if properties == self.accepted:
                self._old_by_response_url[url] = self.attempted or self.accepted
            else:
                self._old_by_response_url[url], self.attempted = self.accepted, properties
        return self._old_by_response_url[url]

    def record_success(self, event: dict[str, Any]) -> None:
        """Make the properties of this event the old properties of the next update."""
        self.accepted, self.attempted = event["ResourceProperties"], None


@dataclass
class FakeCloudFormation:
    """A simulated stack. A subclass provides the function's services and defines how instances run."""

    settings: dict[str, str] = field(default_factory=dict)
    """The settings that differ from ``events.SETTINGS``."""
    bucket: FakeBucket = field(default_factory=FakeBucket)
    instances: FakeInstances = field(default_factory=FakeInstances)
    images: FakeImages = field(default_factory=FakeImages)
    stacks: FakeStacks = field(default_factory=FakeStacks)
    secrets: FakeSecrets = field(default_factory=FakeSecrets)
    member_entries: list[str] = field(default_factory=list)
    """The stack's desired members. An entry looks like ``etcd-1@10.0.0.5/i-0123456789abcdef0``."""
    digest: str = ""
    """The digest of the settings that the function stored last."""
    install_error: str = ""
    """The error with which new instances fail to install etcd, or an empty string if they succeed."""
    budget: float = 800.0
    """The time in seconds that the function has for one event."""
    event_summaries: list[str] = field(default_factory=list)
    """A short summary of each event, and of each start and stop of an instance."""
    own_snapshot_key: str = field(init=False, default="")
    """The KMS key that the functions find in their environment."""
    _property_histories: dict[str, PropertyHistory] = field(init=False, default_factory=dict)
    _settings_attributes: Attributes = field(init=False, default_factory=dict)
    """The last response of the resource ``Settings``."""
    _launch_markers: dict[str, str] = field(init=False, default_factory=dict)
    """The replacement marker that each member entry was launched with."""

    # --- Methods that a subclass implements ---

    def create_services(self) -> Services:
        """Return the services that the function uses to reach AWS, etcd and the instances."""
        raise NotImplementedError

    def allocate_identity(self, name: str) -> Identity:
        """Return the identity of a new member with this name, at an unused address."""
        raise NotImplementedError

    def start_instance(self, identity: Identity, attributes: Attributes) -> str:
        """Start a member's instance from the attributes of ``Custom::EtcdMember``, and return its member entry."""
        raise NotImplementedError

    def terminate(self, entry: str) -> None:
        """Terminate the instance of a member entry, unless it has termination protection."""
        raise NotImplementedError

    def kill(self, number: int) -> None:
        """Kill a member's instance, as a power failure would."""
        raise NotImplementedError

    def restart(self, number: int) -> None:
        """Start a member's instance again after ``kill``."""
        raise NotImplementedError

    def list_member_names(self) -> list[str]:
        """Return the names of the voters, once all of them are healthy."""
        raise NotImplementedError

    def stack(self) -> ManagedStack:
        """Return the stack as a function that is invoked now would see it."""
        return ManagedStack(self.create_services(), events.STATE_PREFIX)

    # --- User actions ---

    def deploy(self, size: int, **parameters: str) -> DeploymentResult:
        """Create the stack or update its size or settings, roll back after an error, and return the outcome.

        A parameter such as ``Replace2`` gives that member a new instance, and so does another marker in the response
        of ``Settings``. That resource learns of the parameter only if the update changes other settings, too, and
        has no ``AutomaticReplacement``.
        """
        old_entries, old_settings, first_event_index = (
            self.member_entries,
            dict(self.settings),
            len(self.event_summaries),
        )
        state = "UPDATE" if old_entries else "CREATE"
        settings = {name: value for name, value in parameters.items() if not re.fullmatch(r"Replace\d", name)}
        named = [int(name[-1]) for name in parameters.keys() - settings.keys()]
        if named and settings and "AutomaticReplacement" not in settings:
            settings["Replacements"] = _switch_markers(events.SETTINGS | old_settings | settings, named)

        self._record_launch_markers(old_entries)
        members: list[str] = []
        try:
            self.send_settings_event("Update" if self.digest else "Create", ClusterSize=str(size), **settings)
            unchanged = {
                number: entry
                for number, entry in enumerate(old_entries, 1)
                if number not in named and not self._has_other_marker(entry)
            }
            members = [
                unchanged.get(number) or self.create_member(number, old_entries)
                for number in range(1, size + 1)
            ]
            self.reconcile(members)
        except EtcdResizeError as error:
            if old_entries:
                self.roll_back_settings(old_settings)
                if f"{state.title()} Cluster" in self.event_summaries[first_event_index:]:
                    self.roll_back_cluster(old_entries)
            self._clean_up(members, "UPDATE_ROLLBACK_COMPLETE" if old_entries else "ROLLBACK_COMPLETE")
            return _build_deployment(f"{state}_ROLLBACK_COMPLETE", str(error))
        self._clean_up(old_entries, f"{state}_COMPLETE")
        return _build_deployment(f"{state}_COMPLETE")

    def resize(self, size: int, **parameters: str) -> None:
        """Deploy the stack with the given size, and assert that the deployment succeeds."""
        deployment = self.deploy(size, **parameters)
        assert deployment.ok, deployment.reason

    def delete(self) -> None:
        """Delete the cluster, then its members, and then its settings."""
        self.send_cluster_event(self.member_entries, action="Delete")
        old_entries, self.member_entries = self.member_entries, []
        self.delete_obsolete_members(old_entries)
        self._send_event(
            "Delete", SETTINGS_RESOURCE_TYPE, events.SETTINGS | self.settings, events.STATE_PREFIX
        )
        self.digest = ""

    def list_termination_protected_members(self) -> list[str]:
        """Return the names of the members whose instances have termination protection."""
        names = {get_entry_instance(entry): get_entry_name(entry) for entry in self.member_entries}
        return sorted(names.get(instance, instance) for instance in self.instances.protected)

    # --- The steps that CloudFormation takes for these actions ---

    def apply_snapshot_key(self, settings: Mapping[str, str]) -> None:
        """Give the bucket and the functions the key of these settings. They are updated before ``Settings``."""
        key = settings.get("SnapshotKeyArn", "")
        self.own_snapshot_key = OWN_KEY if key == OWN_KEY_PLACEHOLDER else ""
        self.bucket.s3.default_key = self.own_snapshot_key or key

    def send_settings_event(self, action: str = "Update", **changes: str) -> Attributes:
        """Apply the changes to the settings, and send an event for the resource ``Settings``."""
        self.settings = self.settings | changes
        self.apply_snapshot_key(self.settings)
        attributes = self._send_event(
            action, SETTINGS_RESOURCE_TYPE, events.SETTINGS | self.settings, events.STATE_PREFIX
        )
        self.digest = attributes.get("Digest", self.digest)
        self._settings_attributes = attributes
        return attributes

    def _record_launch_markers(self, entries: Iterable[str]) -> None:
        """Give the current markers to the entries that have none, such as those that a test has launched itself."""
        for entry in entries:
            self._launch_markers.setdefault(entry, self._get_current_marker(entry))

    def _get_current_marker(self, entry: str) -> str:
        return self._settings_attributes.get(f"Marker{get_entry_number(entry)}", "")

    def _has_other_marker(self, entry: str) -> bool:
        """Return whether ``Settings`` has changed a member's marker since the launch of its instance."""
        launched, current = self._launch_markers[entry], self._get_current_marker(entry)
        return bool(launched and current) and launched != current

    def roll_back_settings(self, settings: dict[str, str]) -> Attributes:
        """Send the event for the resource ``Settings`` that a rollback to these settings would send."""
        self.settings = settings
        with self._rolling_back():
            return self.send_settings_event()

    def roll_back_cluster(self, members: list[str]) -> None:
        """Send the event for the resource ``Cluster`` that a rollback to these members would send."""
        with self._rolling_back():
            self.reconcile(members)

    def _clean_up(self, entries: Iterable[str], final_status: str) -> None:
        """Delete the obsolete members, and end the operation in the stack's history."""
        if final_status.startswith("UPDATE"):
            self.stacks.history.record_stack_status(f"{final_status}_CLEANUP_IN_PROGRESS", self._get_clock())
        self.delete_obsolete_members(entries)
        self.stacks.history.record_stack_status(final_status, self._get_clock())

    def _get_clock(self) -> Clock:
        """Return the clock of a subclass that simulates the time, or else the real one."""
        return getattr(self, "clock", time)

    def _rolling_back(self) -> AbstractContextManager[None]:
        return self._in_status("UPDATE_ROLLBACK_IN_PROGRESS")

    @contextmanager
    def _in_status(self, status: str) -> Iterator[None]:
        previous_status = self.stacks.stack.status
        self.stacks.stack = replace(self.stacks.stack, status=StackStatus(status))
        try:
            yield
        finally:
            if self.stacks.stack.status == status:  # Otherwise, the test has changed it meanwhile.
                self.stacks.stack = replace(self.stacks.stack, status=previous_status)

    def create_member(self, number: int, old_entries: Sequence[str] = ()) -> str:
        """Send a member's event, start its instance, and return its member entry.

        If ``old_entries`` has a member with this number, the new instance replaces it.
        """
        identity = self.allocate_identity(f"etcd-{number}")
        predecessor = get_entry_identity(old_entries[number - 1]) if number <= len(old_entries) else None
        attributes = self.send_member_event(identity, "Update" if predecessor else "Create", predecessor)
        self.event_summaries.append(f"start {number}")
        entry = self.start_instance(identity, attributes)
        self._record_launch_markers([entry])
        return entry

    def send_member_event(
        self, identity: Identity, action: str = "Create", predecessor: Identity | None = None
    ) -> Attributes:
        """Send an event for the resource ``Member``. In an update, the member replaces ``predecessor``."""
        physical_id = None if action == "Create" else str(predecessor or identity)
        # The rollback of a replacement sends no update, so the earlier events do not show the current member.
        old = events.build_member_properties(predecessor or identity) if action == "Update" else None
        return self._send_event(
            action, MEMBER_RESOURCE_TYPE, events.build_member_properties(identity), physical_id, old=old
        )

    def reconcile(self, members: list[str]) -> None:
        """Send an event for the resource ``Cluster`` with new desired members, and store them if it succeeds."""
        self.send_cluster_event(members, action="Update" if self.member_entries else "Create")
        self.member_entries = members

    def send_cluster_event(
        self, members: Iterable[str], event: str = "", action: str = "Update", budget: float = 0
    ) -> Attributes:
        """Send an event for the resource ``Cluster``. Reusing an ``event`` name simulates a retry by Lambda."""
        properties = events.build_cluster_properties([*members], SettingsDigest=self.digest)
        return self._send_event(action, CLUSTER_RESOURCE_TYPE, properties, "etcd/cluster", budget, event)

    def delete_obsolete_members(self, entries: Iterable[str]) -> None:
        """Terminate the instances of the entries that are no longer desired, and delete their member resources."""
        for entry in entries:
            if entry not in self.member_entries:
                identity = get_entry_identity(entry)
                self.terminate(entry)
                self.event_summaries.append(f"stop {get_entry_number(entry)}")
                self.send_member_event(identity, "Delete")

    def dispatch_event(self, event: dict[str, Any], budget: float = 0) -> Attributes:
        """Pass a raw event to the function, and return the resulting attributes."""
        with self.sending_events():
            services = self.create_services()
            if event["ResourceType"] != MEMBER_RESOURCE_TYPE:
                event = self.stacks.begin_turn(event, services.clock)
            return provider.dispatch_request(services, parse_request(event), budget or self.budget)

    def sending_events(self) -> AbstractContextManager[None]:
        """Give the stack the status of an update, unless the test has already set that of another operation."""
        status = self.stacks.stack.status
        return self._in_status(status if status.endswith("_IN_PROGRESS") else "UPDATE_IN_PROGRESS")

    def _send_event(
        self,
        action: str,
        resource: str,
        properties: dict[str, Any],
        physical_id: str | None,
        budget: float = 0,
        name: str = "",
        *,
        old: dict[str, Any] | None = None,
    ) -> Attributes:
        number = properties["Name"].rpartition("-")[2] if resource == MEMBER_RESOURCE_TYPE else ""
        self.event_summaries.append(f"{action} {resource.removeprefix('Custom::Etcd')}{number}")
        request = events.build_event(action, resource, properties, physical_id=physical_id, old=old)
        if name:
            request["ResponseURL"] = f"https://{name}"
        history = self._property_histories.setdefault(
            f"{resource}{number}", PropertyHistory(request["ResourceProperties"])
        )
        if action == "Update":
            request.setdefault("OldResourceProperties", history.begin_update(request))
        # The test may deliver a named event again, so its turn stays open.
        dispatch = self.dispatch_event if name else self._dispatch_and_record_response
        attributes = dispatch(request, budget)
        history.record_success(request)
        return attributes

    def _dispatch_and_record_response(self, request: dict[str, Any], budget: float) -> Attributes:
        try:
            attributes = self.dispatch_event(request, budget)
        except EtcdResizeError as error:
            if not isinstance(error, Overtaken | Unfinished):  # These two send no response.
                self.stacks.history.record_response(request, self._get_clock(), has_failed=True)
            raise
        self.stacks.history.record_response(request, self._get_clock(), has_failed=False)
        return attributes


def _switch_markers(settings: Mapping[str, str], numbers: Sequence[int]) -> str:
    """Return the property ``Replacements`` with the other value for each of these members' parameters."""
    markers = enumerate(settings["Replacements"].split())
    return " ".join(OPPOSITE_MARKER[marker] if number in numbers else marker for number, marker in markers)


def _build_deployment(status: str, reason: str = "") -> DeploymentResult:
    return DeploymentResult(not reason, status, reason, 0, reason)


def get_entry_name(entry: str) -> str:
    return entry.partition("@")[0]


def get_entry_number(entry: str) -> int:
    return int(get_entry_name(entry).rpartition("-")[2])


def get_entry_address(entry: str) -> str:
    return entry.partition("@")[2].partition("/")[0]


def get_entry_instance(entry: str) -> str:
    return entry.rpartition("/")[2]


def get_entry_identity(entry: str) -> Identity:
    return Identity("etcd", get_entry_name(entry), get_entry_address(entry))
