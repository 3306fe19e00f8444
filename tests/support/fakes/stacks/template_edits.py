"""Send the events with which CloudFormation applies the edit of a template, and read the responses as it does.

Unlike the other events of a fake stack, these pass through crhelper, because the physical ID of a response decides what
a later Delete means.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any
from unittest.mock import Mock, patch

from etcd_resize.cloudformation import response
from etcd_resize.cloudformation.properties import (
    CLUSTER_RESOURCE_TYPE,
    MEMBER_RESOURCE_TYPE,
    SETTINGS_RESOURCE_TYPE,
)
from etcd_resize.errors import Forbidden, Unfinished
from etcd_resize.handlers import provider
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.identity import Identity
from etcd_resize.model.records import ClusterResourceRecord
from tests.support.fakes.builders import events
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.stacks.cloudformation import FakeCloudFormation

UPDATE = StackStatus.UPDATE_IN_PROGRESS
CLEANUP = StackStatus.UPDATE_COMPLETE_CLEANUP_IN_PROGRESS
ROLLBACK_CLEANUP = StackStatus.UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS
DELETION = StackStatus.DELETE_IN_PROGRESS

LENDER_ARN = events.FUNCTION_ARN.replace(":function:etcd-", ":function:lender-")
CLUSTER_ID = "etcd/cluster"
MADE_UP_ID = "etcd-Resource-1RXMQ5GKK8CDT"
"""The physical ID that CloudFormation gives a resource whose Create has got no response."""


@dataclass(frozen=True)
class Response:
    """What CloudFormation has received for an event."""

    succeeded: bool
    physical_id: str
    reason: str = ""
    attributes: dict[str, str] = field(default_factory=dict)


@dataclass
class TemplateEditor:
    """The source of events for a stack's resources, under any logical ID."""

    world: FakeCloudFormation
    borrows_function: bool = True
    """Whether the function belongs to another stack, and so may read nothing about this one."""
    stack_id: str = events.STACK_ID
    last_event: dict[str, Any] = field(default_factory=dict)

    def create_cluster(self, logical_id: str, members: list[str] | None = None, **changes: str) -> Response:
        """Send the Create of a ``Custom::EtcdCluster``, by default with the stack's members."""
        properties = self._build_cluster_properties(members) | changes
        return self.send("Create", CLUSTER_RESOURCE_TYPE, logical_id, properties, UPDATE)

    def update_cluster(self, logical_id: str, members: list[str], status: StackStatus = UPDATE) -> Response:
        properties = self._build_cluster_properties(members)
        return self.send("Update", CLUSTER_RESOURCE_TYPE, logical_id, properties, status, CLUSTER_ID)

    def delete_cluster(
        self, logical_id: str, status: StackStatus, physical_id: str = CLUSTER_ID, **changes: str
    ) -> Response:
        properties = self._build_cluster_properties(None) | changes
        return self.send("Delete", CLUSTER_RESOURCE_TYPE, logical_id, properties, status, physical_id)

    def send_settings(
        self, action: str, logical_id: str, status: StackStatus = UPDATE, **changes: str
    ) -> Response:
        properties = events.SETTINGS | self.world.settings | changes
        physical_id = None if action == "Create" else events.STATE_PREFIX
        return self.send(action, SETTINGS_RESOURCE_TYPE, logical_id, properties, status, physical_id)

    def send_member(
        self, action: str, logical_id: str, identity: Identity, physical_id: Identity | str | None = None
    ) -> Response:
        properties = events.build_member_properties(identity)
        return self.send(
            action, MEMBER_RESOURCE_TYPE, logical_id, properties, UPDATE, physical_id and str(physical_id)
        )

    def send(
        self,
        action: str,
        resource_type: str,
        logical_id: str,
        properties: dict[str, Any],
        status: StackStatus,
        physical_id: str | None = None,
    ) -> Response:
        """Send an event while the stack has this status, and return its response."""
        # The fake stack has stored its settings with its own token, and only this resource asks whose function it is.
        if self.borrows_function and resource_type == CLUSTER_RESOURCE_TYPE:
            properties = properties | {"ServiceToken": LENDER_ARN}
        event = events.build_event(
            action, resource_type, properties, physical_id=physical_id, stack_id=self.stack_id
        )
        event["LogicalResourceId"] = logical_id

        clock = self.world.create_services().clock
        if isinstance(clock, FakeClock):
            clock.sleep(60)
        self.last_event = self.world.stacks.history.begin_turn(event, status, clock)
        result = self.deliver(self.last_event)
        assert result, "the function has sent no response"
        self.world.stacks.history.record_response(event, clock, has_failed=not result.succeeded)
        return result

    def deliver(self, event: dict[str, Any]) -> Response | None:
        """Invoke the function, as Lambda may also do a second time. Return None if it sends no response."""
        services = self.world.create_services()
        if self.borrows_function:
            denial = Mock(side_effect=Forbidden("cannot read the stack: AccessDenied", remedy=""))
            stacks = Mock(wraps=services.stacks, describe=denial, list_history=denial)
            services = replace(services, stacks=stacks)

        context = Mock(
            invoked_function_arn=event["ResourceProperties"]["ServiceToken"], aws_request_id="request"
        )
        context.get_remaining_time_in_millis.return_value = 900_000
        with (
            patch.dict("os.environ", {response.LOOPBACK_RESPONSES_VARIABLE: "1"}),
            patch.object(provider, "create_services", return_value=services),
            patch.object(response, "send_response", return_value=True) as send_response,
            suppress(Unfinished),
        ):
            provider.handler(event, context)

        if not send_response.called:
            return None
        body = send_response.call_args.args[1]
        return Response(body["Status"] == "SUCCESS", body["PhysicalResourceId"], body["Reason"], body["Data"])

    def write_state_as_release_0_16(self) -> None:
        """Drop what release 0.16 does not know from the stored state, as each of its writes does."""
        state, version = self.world.bucket.states[events.STATE_PREFIX]
        self.world.bucket.states[events.STATE_PREFIX] = (
            replace(state, resource=ClusterResourceRecord()),
            version,
        )

    def _build_cluster_properties(self, members: list[str] | None) -> dict[str, Any]:
        return events.build_cluster_properties(
            members or self.world.member_entries, SettingsDigest=self.world.digest
        )
