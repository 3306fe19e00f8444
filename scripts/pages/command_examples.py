"""Hold the examples that docs/reference/commands.md shows for each subcommand."""

from __future__ import annotations

EXAMPLES = {
    "status": {
        "": "etcd-resize status",
        "Follow an update of another stack to its end": "etcd-resize status --stack etcd-dev --wait",
    },
    "list": {"": "etcd-resize list --all-regions"},
    "why": {"": "etcd-resize why"},
    "logs": {
        "": "etcd-resize logs etcd-2 --hours 6",
        "Show the health checks of the last week": "etcd-resize logs health --since 7d",
    },
    "deploy": {
        "Create a cluster of three members in the default VPC": "etcd-resize deploy ClusterSize=3",
        "Preview the change of a parameter": "etcd-resize deploy SnapshotRetentionDays=30 --dry-run",
    },
    "resize": {"": "etcd-resize resize 5"},
    "replace": {
        "": "etcd-resize replace etcd-2",
        "Move all members to larger instances": "etcd-resize replace --all InstanceType=t4g.medium",
    },
    "upgrade": {
        "": "etcd-resize upgrade",
        "Preview the steps to another version": "etcd-resize upgrade 3.7.5 --dry-run",
    },
    "adopt": {
        "": "etcd-resize adopt --dry-run",
    },
    "delete": {"": "etcd-resize delete --stack etcd-test"},
    "purge": {
        "": "etcd-resize purge --stack etcd-test --dry-run",
        "Remove one bucket from that list": "etcd-resize purge --stack etcd-test etcd-test-snapshots-1a2b3c4d5e6f",
    },
    "connect": {"": 'eval "$(etcd-resize connect)"'},
    "etcdctl": {
        "": "etcd-resize etcdctl get hello",
        "Show the members of another stack": "etcd-resize etcdctl --stack etcd-dev member list",
    },
    "client add": {
        "": "etcd-resize client add orders --folder orders-tls",
        "Store the files in Secrets Manager instead": "etcd-resize client add orders --secret etcd/orders",
    },
    "client list": {"": "etcd-resize client list"},
    "client renew": {
        "": "etcd-resize client renew orders --folder orders-tls",
    },
    "client revoke": {
        "After a renewal, revoke all but the newest certificate": "etcd-resize client revoke orders --old",
        "Revoke all certificates of a retired application": "etcd-resize client revoke orders",
    },
    "user add": {
        "": "etcd-resize user add orders --prefix /service/orders/",
        "Let it also read shared keys": "etcd-resize user add orders --prefix /service/orders/ --read-prefix /flags/",
        "Add an administrator": "etcd-resize user add admin --root",
    },
    "user change": {
        "Name all that it needs": "etcd-resize user change orders --prefix /service/orders/ --read-prefix /flags/",
    },
    "user list": {"": "etcd-resize user list"},
    "user remove": {"": "etcd-resize user remove orders"},
    "user enable-auth": {"Require a login, once every client has a user": "etcd-resize user enable-auth"},
    "user disable-auth": {"": "etcd-resize user disable-auth"},
    "snapshot": {
        "": "etcd-resize snapshot",
        "Find the address of a snapshot for a restore": "etcd-resize snapshot --list",
    },
    "history": {
        "": "etcd-resize history",
        "Find a wrong write of the last day": "etcd-resize history --prefix /config/orders/ --hours 24",
    },
    "restore": {
        "Bring back keys that were deleted in the last 20 minutes": (
            "etcd-resize restore --prefix /config/orders/ --before 20m"
        ),
        "Replace all data with that of a snapshot": "etcd-resize restore s3://my-bucket/etcd/snapshots/monday.db",
        "Create the stack etcd-test from a snapshot, and leave the cluster alone": (
            "etcd-resize restore s3://my-bucket/etcd/snapshots/monday.db ClusterSize=1 --stack etcd-test"
        ),
    },
    "defragment": {"": "etcd-resize defragment --compact"},
    "restart": {"": "etcd-resize restart etcd-2"},
    "repair": {
        "": "etcd-resize repair",
    },
    "vpc": {"": "etcd-resize vpc vpc-0123456789abcdef0"},
    "samconfig": {"": "etcd-resize samconfig --save"},
    "terraform": {"": "etcd-resize terraform > etcd.tf"},
    "role": {
        "": "etcd-resize role",
        "Print the IAM policy for those who are on call": "etcd-resize role --policy on-call > on-call.json",
    },
    "user-data": {"": "etcd-resize user-data mine.yaml"},
    "help": {
        "": "etcd-resize help lost-quorum",
        "Read about a command": "etcd-resize help repair",
        "Find the pages that mention a word": "etcd-resize help quota",
    },
    "completion": {"": "etcd-resize completion bash"},
}
"""The command lines by their purposes, for each subcommand. The commonest use comes first.

The purpose is empty if the descriptions of the subcommand and its options already say it.
"""
