"""Restore one prefix, or restore into a new stack. ``repair.recovery`` restores a whole cluster in place."""
