"""Observe a cluster, and apply the plans of ``planning`` to it.

The modules at the top carry out a resize. Start with ``control_loop``, which alternates between ``observation`` and
``executor``. The I/O for any other subject belongs in the subpackage of that name.
"""
