"""Repair or restore a cluster, starting from a snapshot or from the data of one of its members."""
