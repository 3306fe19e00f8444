"""Repair a cluster, its stack or its stored state, and restore snapshots."""
