"""Measure the restore of a whole cluster and of a prefix, each against the manual way."""
