"""Read a stored recovery that has no phase, as releases 0.5 and 0.6 wrote it. This module does no I/O."""

from __future__ import annotations

from dataclasses import replace

from etcd_resize.model.records import (
    BOOTSTRAPPING,
    JOINING,
    REPLACING,
    STOPPING,
    RecoveryCheckpoint,
    State,
)


def backfill_recovery_phase(state: State) -> State:
    """Fill in the phase and the checkpoint of a recovery, which etcd-resize 0.6 did not store.

    The other fields do not distinguish a repair that is stopping the members from one whose members are joining. Both
    become ``JOINING``, which is safe because that phase is never undone.
    """
    recovery = state.recovery
    if recovery.phase or not (recovery.unfinished or state.restarts_on_new_instances):
        return state
    if not recovery.unfinished:
        return replace(state, recovery=replace(recovery, phase=REPLACING))
    if not recovery.paused_instances:
        return replace(
            state, recovery=replace(recovery, phase=JOINING if state.cluster_id else BOOTSTRAPPING)
        )

    checkpoint = RecoveryCheckpoint(
        state.cluster_id,
        state.bootstrap_member,
        recovery=replace(recovery, unfinished=False, paused_instances=()),
        stopped_instances=recovery.paused_instances,
        can_resume=True,
        had_quorum=True,
    )
    return replace(state, recovery=replace(recovery, phase=STOPPING), checkpoint=checkpoint)
