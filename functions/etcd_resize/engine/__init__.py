"""Observe a cluster, and apply the plans of ``planning`` to it.

The modules at the top carry out a resize. Start with ``control_loop``, which alternates between ``observation`` and
``executor``. The subpackages have the steps of other subjects that CloudFormation's events need. Scheduled work
belongs in ``etcd_resize.maintenance``, and a repair or restore in ``etcd_resize.recovery``.
"""
