"""Define the immutable values that all other modules use. This package does no I/O.

- ``membership``: the members of a cluster, and their health.
- ``specs``: what an instance needs to become a member.
- ``instance_status``: what the agent of an instance reports.
- ``etcd_options``: the options of etcd that are properties of the stack.
- ``plan``: the steps of a plan.
- ``records``: the stored state.
- ``client_registry``: the client certificates that a stack has issued.
- ``recovery_request``: what the command asks of a restore or a repair.
- ``recovery_preview``: what a restore or a repair would do.
- ``snapshot_names``: the format of a snapshot's name.
- ``serialization``: the conversion of these values to and from JSON.
"""
