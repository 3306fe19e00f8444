"""Collect the worlds of the sweep, with one module for each kind of operation."""

from tests.support.sweep.worlds import recovery

WORLDS = (*recovery.WORLDS,)
