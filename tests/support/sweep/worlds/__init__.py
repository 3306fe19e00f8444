"""Collect the worlds of the sweep, with one module for each kind of operation."""

from tests.support.sweep.worlds import deletion, enlargement, healing, prefix_restore, recovery, shrink

WORLDS = (
    *recovery.WORLDS,
    *prefix_restore.WORLDS,
    *healing.WORLDS,
    *shrink.WORLDS,
    *enlargement.WORLDS,
    *deletion.WORLDS,
)
