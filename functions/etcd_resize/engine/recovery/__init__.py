"""Validate snapshots, read members' data and repeat failed calls, for recoveries, new stacks and deletions alike.

The procedure of a repair or restore, with the choice of its source, is in ``etcd_resize.recovery``.
"""
