"""Hold the examples that docs/reference/commands.md shows for each subcommand."""

from __future__ import annotations

EXAMPLES = {
    "status": {
        "Check the cluster of the stack etcd": "etcd-resize status",
        "Follow an update of another stack to its end": "etcd-resize status --stack etcd-dev --wait",
    },
    "list": {"Check every cluster of the account": "etcd-resize list --all-regions"},
    "why": {"Find out why a deployment has rolled back": "etcd-resize why"},
    "logs": {
        "Read what a member has logged in the last six hours": "etcd-resize logs etcd-2 --hours 6",
        "Read the log of the function that takes snapshots": "etcd-resize logs maintenance",
    },
    "deploy": {
        "Create a cluster of three members in the default VPC": "etcd-resize deploy ClusterSize=3",
        "Preview the change of a parameter": "etcd-resize deploy SnapshotRetentionDays=30 --dry-run",
    },
    "resize": {"Grow or shrink the cluster to five members": "etcd-resize resize 5"},
    "replace": {
        "Replace one member": "etcd-resize replace etcd-2",
        "Move all members to larger instances": "etcd-resize replace --all InstanceType=t4g.medium",
    },
    "upgrade": {
        "Install the newest patch release of the cluster's minor version": "etcd-resize upgrade",
        "Preview the steps to another version": "etcd-resize upgrade 3.7.5 --dry-run",
    },
    "adopt": {
        "Check whether the old members can leave": "etcd-resize adopt --dry-run",
        "Remove them": "etcd-resize adopt",
    },
    "delete": {"Delete the stack etcd-test, after a last snapshot": "etcd-resize delete --stack etcd-test"},
    "connect": {"Set up etcdctl in this shell": 'eval "$(etcd-resize connect)"'},
    "etcdctl": {
        "Read a key": "etcd-resize etcdctl get hello",
        "Show the members of another stack": "etcd-resize etcdctl --stack etcd-dev member list",
    },
    "client add": {
        "Write a certificate and its key into a folder": "etcd-resize client add orders --folder orders-tls",
        "Store them in Secrets Manager instead": "etcd-resize client add orders --secret etcd/orders",
    },
    "client list": {"See when each certificate expires": "etcd-resize client list"},
    "client renew": {
        "Write a new certificate into the folder": "etcd-resize client renew orders --folder orders-tls",
    },
    "client revoke": {
        "After a renewal, revoke all but the newest certificate": "etcd-resize client revoke orders --old",
        "Lock the application out": "etcd-resize client revoke orders --disconnect",
    },
    "user add": {
        "Add a user for the keys under one prefix": "etcd-resize user add orders --prefix /service/orders/",
        "Add an administrator": "etcd-resize user add admin --root",
    },
    "user list": {"See who has access to which keys": "etcd-resize user list"},
    "user remove": {"Remove the user orders": "etcd-resize user remove orders"},
    "user enable-auth": {"Require a login, once every client has a user": "etcd-resize user enable-auth"},
    "user disable-auth": {"Let clients in without a login again": "etcd-resize user disable-auth"},
    "snapshot": {
        "Take a snapshot now": "etcd-resize snapshot",
        "Find the address of a snapshot for a restore": "etcd-resize snapshot --list",
    },
    "history": {
        "See which keys were deleted, and how to restore them": "etcd-resize history",
        "Find a wrong write of the last day": "etcd-resize history --prefix /config/orders/ --hours 24",
    },
    "restore": {
        "Bring back keys that were deleted in the last 20 minutes": (
            "etcd-resize restore --prefix /config/orders/ --before 20m"
        ),
        "Bring back only the keys that were deleted in a range of revisions, as history prints it": (
            "etcd-resize restore s3://my-bucket/etcd/snapshots/monday.db --prefix /config/ --before r48214-48230"
        ),
        "Replace all data with that of a snapshot": "etcd-resize restore s3://my-bucket/etcd/snapshots/monday.db",
        "Create the stack etcd-test from a snapshot, and leave the cluster alone": (
            "etcd-resize restore s3://my-bucket/etcd/snapshots/monday.db ClusterSize=1 --stack etcd-test"
        ),
    },
    "defragment": {"Discard the old revisions, and free their space": "etcd-resize defragment --compact"},
    "restart": {"Restart a member that does not answer": "etcd-resize restart etcd-2"},
    "repair": {
        "See what a repair would do": "etcd-resize repair --dry-run",
        "Make the repair": "etcd-resize repair",
    },
    "vpc": {"Print the parameters for one of your VPCs": "etcd-resize vpc vpc-0123456789abcdef0"},
    "samconfig": {"Prepare sam deploy for a cluster in the default VPC": "etcd-resize samconfig --save"},
    "terraform": {"Write the configuration into a file": "etcd-resize terraform > etcd.tf"},
    "role": {
        "Create or update the default role": "etcd-resize role",
        "Print the IAM policy for those who are on call": "etcd-resize role --policy on-call > on-call.json",
    },
    "user-data": {"See how the stack combines your document with its own": "etcd-resize user-data mine.yaml"},
    "help": {
        "Read the page for a lost quorum": "etcd-resize help lost-quorum",
        "Read about a command": "etcd-resize help repair",
        "Find the pages that mention a word": "etcd-resize help quota",
    },
    "completion": {"Print the script for bash": "etcd-resize completion bash"},
}
"""The command lines by their purposes, for each subcommand. The commonest use comes first."""
