"""Repair a cluster, its stack or its stored state, and restore snapshots.

The modules at the top bring the cluster itself back. Start with ``workflow``, which has the stages of ``repair``.
"""
