"""Add to the handling of ``Custom::EtcdSettings`` what falls to the first resource of a deployment."""

from __future__ import annotations

from contextlib import suppress

from etcd_resize.aws import heartbeat
from etcd_resize.cloudformation.request import (
    Request,
)
from etcd_resize.engine.services import Attributes, Services
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import (
    Overtaken,
)
from etcd_resize.model.aws.stack_description import parse_stack_name
from etcd_resize.model.records import State
from etcd_resize.resources.rollbacks import check_change_allowed_unless_rollback
from etcd_resize.resources.settings.handler import (
    handle_settings_resource,
    repeat_stored_response,
    roll_back_settings_only,
)
from etcd_resize.resources.settings.older_releases import (
    check_update_skips_no_release,
    find_settings_of_refused_old_stack,
)


def store_settings_and_initialize_state(services: Services, request: Request, budget: float) -> Attributes:
    """Validate and store the stack's settings, and on Create also write the cluster's initial state to S3.

    ``Custom::EtcdSettings`` is the first resource in every deployment. An Update is therefore refused here if the
    stored state is missing. A Create also sends the first sample of the health metric.
    """
    check_update_skips_no_release(services, request)
    if stored := find_settings_of_refused_old_stack(services, request):
        return repeat_stored_response(services, request, stored)

    is_update = request.action == "Update" and request.previous_physical_id == request.prefix
    if is_update:
        rollback = check_change_allowed_unless_rollback(ManagedStack(services, request.prefix), request)
        if rollback:
            return roll_back_settings_only(services, rollback)

    attributes = handle_settings_resource(services, request, budget)
    if request.action == "Create" and not services.state_store.read_state(request.prefix)[1]:
        with suppress(Overtaken):  # Another event has already written the state.
            services.state_store.write_state(request.prefix, State(stack_id=request.stack_id), "")
    if request.action == "Create":
        heartbeat.emit_heartbeat_metric(parse_stack_name(request.stack_id), services.clock.time())
    return attributes
