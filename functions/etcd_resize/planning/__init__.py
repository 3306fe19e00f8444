"""Turn the observed state and the desired state into a plan that can be printed. This package does no I/O.

- ``admission``: decide whether CloudFormation still waits for an event, and whether it is rolling back.
- ``resize``: reconcile the cluster's members with the desired members.
- ``replacement``: decide when the stack replaces members automatically.
- ``housekeeping``: plan snapshots, defragmentation and CA rotation.
- ``changes``: decide whether a change of the cluster is running.
- ``health``: judge the health of the cluster and its members.
- ``safety``: decide whether a member may be stopped, removed, promoted or given the leadership.
- ``deletion``: decide what a deletion saves, and whether it may terminate the members.
- ``departure``: decide whether a deleted stack can leave the cluster that it has joined.
- ``recovery``: plan repairs and restores.
- ``clients``: decide which client certificates to issue and revoke.
- ``check_memory``: size the memory of the snapshot check.
- ``vpc``: plan DNS records and the S3 endpoint.
- ``users``: manage the users of the databases that share a cluster.
- ``v2_api``: guard the upgrade to etcd 3.6.
- ``join_version``: keep a migration from changing the cluster's minor version.
- ``advertised_urls``: validate the URLs of an existing cluster.
- ``rules``: detect the conditions that block a change. These are etcd's own rules, and the source is cited where a
  rule is not obvious.

No function in this package uses a clock, the network or a logger. Each function can be called again after every
step, and returns what remains to be done. A repeated event, a second attempt and a crash in the middle of a change
therefore all take the same code path.
"""
