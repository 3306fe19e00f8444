"""Derive the phase of a recovery that release 0.5 or 0.6 has stored. This module does no I/O.

Release 0.6 ignores the phase and reads older fields, so later releases write those, too. If release 0.6 wrote the
record last, the phase is derived from them.
"""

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

    Release 0.6 drops both whenever it writes the state, so a stored phase is never outdated. Its fields do not tell a
    repair that is stopping the members from one whose members are joining. Both become ``JOINING``, which is safe
    because that phase is never undone.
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
