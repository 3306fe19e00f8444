"""Stop the etcd of diverged members, which keeps clients away from them, and save their databases in the bucket.

No member's data is changed, and a request can be repeated after any interruption.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any

from etcd_resize import change_log
from etcd_resize.engine.comparison import find_divergences
from etcd_resize.engine.recovery.member_data import MemberDataClient
from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import REPAIR_COMMAND, EtcdResizeError, Refused, Retryable, Unreached
from etcd_resize.gate import DisruptionGate
from etcd_resize.model.formats.serialization import from_dict
from etcd_resize.model.health.divergence import Divergence, IsolationRequest
from etcd_resize.model.health.history import HealthHistory
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.records import State
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.planning.disruptions import Disruption, Effect
from etcd_resize.planning.health.assessment import assess_view
from etcd_resize.planning.health.comparison import SPLIT_HELP

MAX_WRITE_ATTEMPTS = 5
"""How often the health history is read and written, if health checks keep changing it in between."""


def handle_isolation_request(services: Services, event: Mapping[str, Any], budget: float) -> dict[str, str]:
    """Isolate those of the requested members that are still diverged, and return the URI of each saved database.

    ``IsolationRequest`` describes the event. If a member cannot be isolated, the others still are, and the reason
    is returned under the key "Refused", because a raised error would fire an alarm.
    """
    try:
        return _isolate_members(services, from_dict(IsolationRequest, event), budget)
    except EtcdResizeError as error:
        change_log.record_error(error)
        return {"Refused": str(error)}


def _isolate_members(services: Services, request: IsolationRequest, budget: float) -> dict[str, str]:
    stack = ManagedStack(services, request.stack)
    state = stack.reload_state_and_check_ready_for_change()
    client = MemberDataClient(stack, state.stack_id, services.clock.monotonic() + budget)
    stopping, failures = _stop_diverged_members(client, state, request.members)

    saved = {}
    for divergence, member in stopping.items():
        try:
            saved[member.name] = _save_database(client, state, divergence, member)
        except (Refused, Retryable) as error:
            failures[member.name] = error.problem.text

    if failures:
        raise Refused(
            f"cannot save the data of {', '.join(failures)}: {'; '.join(failures.values())}",
            f"start the instance if it is stopped, and run {REPAIR_COMMAND} again, or see {SPLIT_HELP}",
        )
    return saved


def _stop_diverged_members(
    client: MemberDataClient, state: State, names: Collection[str]
) -> tuple[dict[Divergence, DesiredMember], dict[str, str]]:
    """Tell the named members to stop etcd, if they are diverged and not saved yet.

    Return the members that have accepted the command, and the reason for each of the others by its name.
    """
    stack = client.stack
    stopping = {}
    failures = {}
    with DisruptionGate(
        stack.services.state_store, stack.prefix, stack.services.clock, REPAIR_COMMAND
    ) as gate:
        members, disruption = _find_members_to_stop(stack, state, names)
        if gate.reserve(disruption):
            members, disruption = _find_members_to_stop(stack, state, names)
        # Without a quorum, the command has told the user that clients lose these members.
        gate.admit(disruption, is_confirmed=not disruption.assessment.report.has_quorum)

        # A member that has stopped no longer shows that it had split off.
        _record_divergences(stack, state, members)
        for divergence, member in members.items():
            try:
                client.stop_etcd(member)
                stopping[divergence] = member
            except (Refused, Retryable) as error:
                failures[member.name] = error.problem.text
    return stopping, failures


def _find_members_to_stop(
    stack: ManagedStack, state: State, names: Collection[str]
) -> tuple[dict[Divergence, DesiredMember], Disruption]:
    """Return the named members that are diverged and not saved, and what their stop means for the recorded cluster."""
    try:
        view = stack.connect(state).examine(state.cluster_id).view
    except Unreached:
        raise
    except Retryable:  # No member responds.
        view = None

    desired_by_instance = {managed.instance: managed.desired for managed in state.members}
    members = {
        divergence: desired_by_instance[divergence.instance]
        for divergence in find_divergences(stack, state, view)
        if divergence.member in names and not divergence.snapshot
    }

    if view is None or view.cluster_id != state.cluster_id:
        view = ClusterView(state.cluster_id, (), has_quorum=False)
    assessment = assess_view(view)
    listed = filter(None, (view.find_member_by_url(member.identity.peer_url) for member in members.values()))
    return members, Disruption(Effect.STOP, tuple(assessment.select(*listed)), assessment)


def _save_database(
    client: MemberDataClient, state: State, divergence: Divergence, member: DesiredMember
) -> str:
    """Wait until the member's etcd has stopped, store its database as a snapshot, and return the snapshot's URI."""
    stack = client.stack
    status = client.wait_until_stopped(member)
    prefix = snapshot_names.format_split_name_prefix(stack.services.clock.time())
    name = snapshot_names.format_name(prefix, status.revision, member.name)

    uri = client.save_database(member, name, status.version)
    _record_divergences(stack, state, [replace(divergence, revision=status.revision, snapshot=uri)])
    return uri


def _record_divergences(stack: ManagedStack, state: State, divergences: Collection[Divergence]) -> None:
    """Store these divergences in the health history, in place of earlier ones of the same instances."""
    store = stack.services.state_store
    instances = {divergence.instance for divergence in divergences}
    for _ in range(MAX_WRITE_ATTEMPTS):
        history = store.read_health_history(stack.prefix)
        if history.cluster_id != state.cluster_id:
            history = HealthHistory(state.cluster_id, names=history.names)
        others = (entry for entry in history.divergences if entry.instance not in instances)
        if store.write_health_history(stack.prefix, replace(history, divergences=(*others, *divergences))):
            return
    raise Refused("the history of the health checks keeps changing", f"run {REPAIR_COMMAND} again")
