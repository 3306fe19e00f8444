"""The function ``Provider``: takes the events of the custom resources. Read this first.

    resource   event            what the function does                            module
    Settings   Create, Update   checks the stack's settings, and stores them      settings
    Member     Create           writes the UserData of an instance                member
    Cluster    Create, Update   adds new members, and removes those that leave    cluster
    Cluster    Delete           takes a last snapshot, releases the instances     cluster

A Delete of the others has nothing to do in etcd. CloudFormation sends the events of an update in this order, and
deletes instances only after ``Cluster`` has answered.

crhelper answers CloudFormation, also when Lambda's time runs out. It is told the resource's ID before anything is
changed. So even after a Create that failed, CloudFormation sends a Delete with that ID.
"""

from __future__ import annotations

import gc
import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from crhelper import CfnResource

from etcd_resize import cluster, member, recovery, settings
from etcd_resize.aws import heartbeat
from etcd_resize.cloudformation import response
from etcd_resize.cloudformation.request import CLUSTER, MEMBER, SETTINGS, Request, answerable, parse
from etcd_resize.cluster import find_members
from etcd_resize.errors import BUG, EtcdResizeError, InvalidRequest, Overtaken, Refused, Unfinished
from etcd_resize.model.issued import CLIENT
from etcd_resize.model.records import RECOVER, RENEW, State, stack_name
from etcd_resize.services import Answer, Services, budget_of, real_services
from etcd_resize.stack import Stack, rolls_back
from etcd_resize.upkeep import applications
from etcd_resize.upkeep.renewal import renew

logger = logging.getLogger(__name__)


def dispatch(services: Services, request: Request, budget: float) -> Answer:
    """The attributes to answer with. ``budget``: seconds that are left for this event.

    Raises Refused, Retryable or InvalidRequest; the text is the reason for the stack's events. Raises Overtaken or
    Unfinished if nobody is to be answered. Without its stored state, no event changes a cluster.
    """
    room = partial(response.room, request.physical_id, request.stack_id, request.logical_id)
    return response.fitted(_handle(services, request, budget), room)


def _handle(services: Services, request: Request, budget: float) -> Answer:
    if request.resource == SETTINGS:
        return _handle_settings(services, request, budget)
    if request.resource == MEMBER:
        return member.handle(services, request)
    if request.resource == CLUSTER:
        stack = Stack(services, request.prefix)
        if request.action == "Delete":
            find_members(stack, request)
        elif not _may_change(stack, request):
            stack.read()  # a rollback adds no new member, so it needs less
        return cluster.handle(services, request, budget)
    logger.info("nothing to delete: its member left when the list of members was made true")
    return {}


def _may_change(stack: Stack, request: Request) -> bool:
    """Whether the stored state allows a change. If it does not, this raises Refused, except in a rollback."""
    try:
        stack.check_for_change()
    except Refused as reason:
        if not rolls_back(stack.services, request, None):
            raise
        logger.warning("the rollback goes on, although %s", reason)
        return False
    return True


def _handle_settings(services: Services, request: Request, budget: float) -> Answer:
    """The settings come first in each deploy. So with them, the stored state begins, and a deploy without it ends."""
    updates = request.action == "Update" and request.previous_physical_id == request.prefix
    if updates and not _may_change(Stack(services, request.prefix), request):
        return settings.unchanged(services, request)
    answer = settings.handle(services, request, budget)
    if request.action == "Create" and not services.state_store.state(request.prefix)[1]:
        with suppress(Overtaken):  # then another event has written one
            services.state_store.write_state(request.prefix, State(stack_id=request.stack_id), "")
    if request.action == "Create":
        heartbeat.send(stack_name(request.stack_id), services.clock.time())
    return answer


@contextmanager
def _without_clients() -> Iterator[None]:
    """crhelper makes three clients of AWS for polling, which we do not use, unless this variable is set."""
    before = os.environ.get("AWS_SAM_LOCAL")
    os.environ["AWS_SAM_LOCAL"] = before or "true"
    try:
        yield
    finally:
        if before is None:
            del os.environ["AWS_SAM_LOCAL"]


class _Helper(CfnResource):
    """crhelper with a sender that gives up in time, and that need not answer."""

    unanswered: Exception | None = None
    """Why CloudFormation gets no answer now, or could not be reached."""

    def _send(self, status: Any = None, reason: str = "", _: object = None) -> None:
        if self.unanswered:
            return
        remaining = self._context.get_remaining_time_in_millis  # type: ignore[attr-defined]
        whole = {"Reason": reason if status else self.Reason}  # crhelper keeps only its last 240 characters

        def send(url: str, answer: dict[str, object], _: object) -> None:
            if not response.send(url, answer | whole, lambda: remaining() / 1000):
                self.unanswered = Unfinished("CloudFormation did not get the answer")

        super()._send(status, reason, send)  # type: ignore[misc]

    def _timeout(self) -> None:
        """Half a second before Lambda ends the function. It runs the event of ``Cluster`` again, which then goes on."""
        if self._event["ResourceType"] != CLUSTER:  # type: ignore[attr-defined]
            super()._timeout()  # type: ignore[misc]


with _without_clients():
    helper = _Helper(log_level="INFO", boto_level="ERROR", sleep_on_delete=0)

gc.freeze()  # keeps the garbage collector from scanning imported modules


def handler(event: object, context: Any) -> Answer | None:
    """Lambda's entry point. What it returns is for those who invoke it by hand.

    Raises InvalidRequest, and answers nobody, if the event is not from a stack of this function's account. Raises
    Unfinished if Lambda must run the event again.
    """
    if event == RENEW:
        return renew(real_services())
    if isinstance(event, dict) and RECOVER in event:
        return recovery.handle(real_services(), event[RECOVER], budget_of(context))
    if isinstance(event, dict) and CLIENT in event:
        return applications.handle(real_services(), event[CLIENT], budget_of(context))
    try:
        response.check(event, context.invoked_function_arn, local=response.LOCAL in os.environ)
    except InvalidRequest as reason:
        logger.warning("%s", reason)
        raise
    helper.unanswered = None
    helper(answerable(event), context)
    if isinstance(helper.unanswered, Unfinished):  # then Lambda runs the event again, after a minute or two
        raise helper.unanswered
    return None


@helper.create
@helper.update
@helper.delete
def handle(event: dict[str, Any], context: Any) -> str:
    """One event; the physical resource ID. What is raised becomes the reason of a FAILED answer."""
    helper.PhysicalResourceId = event.get("PhysicalResourceId", "")
    try:
        request = parse(event)
        helper.PhysicalResourceId = request.physical_id
        logger.info("%s %s %s", request.action, request.resource, request.physical_id)
        budget = budget_of(context)
        helper.Data.update(dispatch(real_services(), request, budget))
    except (Overtaken, Unfinished) as reason:
        logger.info("not answered: %s", reason)
        helper.unanswered = reason
        raise
    except EtcdResizeError as reason:
        logger.info("refused: %s", reason.whole)
        raise
    except Exception as bug:
        logger.exception("a defect of this function")
        raise Refused(f"the function has a bug ({type(bug).__name__})", BUG) from bug
    return request.physical_id
