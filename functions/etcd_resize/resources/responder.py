"""Adapt crhelper, which sends the responses to CloudFormation, to events that Lambda retries."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from crhelper import CfnResource

from etcd_resize.cloudformation import response
from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE
from etcd_resize.errors import (
    Unfinished,
)


def create_responder() -> Responder:
    """Create the object that passes an event to its callback, and sends the result to CloudFormation."""
    with _skip_crhelper_clients():
        return Responder(log_level="INFO", boto_level="ERROR", sleep_on_delete=0)


class Responder(CfnResource):
    """A crhelper resource that stops retrying a response before Lambda times out, and that can skip the response."""

    no_response_reason: Exception | None = None
    """The reason why no response is sent to CloudFormation, or why the response did not arrive."""

    def _send(self, status: Any = None, reason: str = "", _: object = None) -> None:
        """Send the response to CloudFormation, unless ``no_response_reason`` is set.

        Unlike crhelper's own method, this does not truncate the reason of a failure.
        """
        if self.no_response_reason:
            return
        remaining_millis = self._context.get_remaining_time_in_millis  # type: ignore[attr-defined]
        function_arn = self._context.invoked_function_arn  # type: ignore[attr-defined]
        # crhelper would keep only the last 240 characters.
        full_reason = {
            "Reason": response.name_stack_in_reason(reason if status else self.Reason, function_arn)
        }

        def send(url: str, body: dict[str, object], _: object) -> None:
            if not response.send_response(url, body | full_reason, lambda: remaining_millis() / 1000):
                self.no_response_reason = Unfinished("CloudFormation did not get the answer")

        super()._send(status, reason, send)  # type: ignore[misc]

    def _timeout(self) -> None:
        """Send a FAILED response just before Lambda times out, unless the resource is ``Custom::EtcdCluster``.

        Lambda retries an event of that resource, and the next attempt continues the change.
        """
        if self._event["ResourceType"] != CLUSTER_RESOURCE_TYPE:  # type: ignore[attr-defined]
            super()._timeout()  # type: ignore[misc]


@contextmanager
def _skip_crhelper_clients() -> Iterator[None]:
    """Keep crhelper from creating three unused AWS clients, by setting ``AWS_SAM_LOCAL`` temporarily."""
    previous_value = os.environ.get("AWS_SAM_LOCAL")
    os.environ["AWS_SAM_LOCAL"] = previous_value or "true"
    try:
        yield
    finally:
        if previous_value is None:
            del os.environ["AWS_SAM_LOCAL"]
