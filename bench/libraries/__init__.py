"""Measure what client libraries and Patroni see while the cluster changes."""
