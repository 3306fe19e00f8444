"""Finds the newest snapshot in a bucket, and the parameters that create its lost stack again elsewhere."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from botocore.exceptions import ClientError

from etcd_resize.aws import cause, entries
from etcd_resize.aws.bucket import region_of
from etcd_resize.model import snapshot_names
from etcd_resize.model.records import AUTOMATIC, MEMBERS
from etcd_resize.upkeep.copies import AUTHORITY, PARAMETERS, SNAPSHOTS
from etcd_resize_cli.cloud import networks
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.deployment import documents
from etcd_resize_cli.deployment.hcl import MANAGED_BY
from etcd_resize_cli.problem import Failed

IN_FOLDER = re.compile(rf"(?:.*/)?{SNAPSHOTS}[^/]+")
COPY = re.compile(rf"[0-9]{{12}}/[a-z0-9-]+/[^/]+/{SNAPSHOTS}[^/]+")
"""The key of a copy in ``SnapshotCopyBucket``."""
MARKERS = {"Members", AUTOMATIC, *(f"Replace{number}" for number in MEMBERS)}
OF_LOST_STACK = {
    *networks.OF_VPC,
    *MARKERS,
    MANAGED_BY,
    *("ExistingEndpoints", "ExistingTlsBucketKey", "RestoreFrom", "RestoreLeases", "SnapshotCopyBucket"),
}
"""Parameters that have no meaning for the new stack."""


def parameters(account: Account, address: str, words: Sequence[str], say: Callable[[str], None]) -> list[str]:
    """The parameters of a new stack from the snapshot at ``address``, or the newest one in that folder.

    From a copy, the stack gets the parameters and the certificate authority of the lost one, and ``words`` win.
    """
    bucket, _, key = address.removeprefix("s3://").partition("/")
    if key and not key.endswith("/") and not COPY.fullmatch(key):
        return [f"RestoreFrom={address}", *words]
    s3 = account.client("s3")
    try:
        if (region := region_of(s3, bucket)) not in {"", account.region}:
            raise Failed(
                f"the bucket {bucket} is in {region}, so the cluster must be, too: add --region {region}"
            )
        prefix = key if key.endswith("/") else key.partition(SNAPSHOTS)[0]
        keys = [
            entry["Key"] for entry in entries(s3, "list_objects_v2", "Contents", Bucket=bucket, Prefix=prefix)
        ]
        snapshot = key if key in keys else newest(f"s3://{bucket}/", prefix, keys)
        folder = snapshot.rpartition(SNAPSHOTS)[0]
        stored = f"{folder}{PARAMETERS}"
        before = json.loads(s3.get_object(Bucket=bucket, Key=stored)["Body"].read()) if stored in keys else {}
    except ClientError as error:
        raise Failed(f"cannot read the bucket {bucket}: {cause(error)}") from error
    requested = {word.partition("=")[0].strip(): word.partition("=")[2] for word in words}
    cluster = before.get("ClusterName", "")
    if cluster and requested.get("ClusterName", cluster) != cluster:
        raise Failed(f"s3://{bucket}/{folder} has copies of the cluster {cluster}: leave out ClusterName")
    say(f"The cluster starts from s3://{bucket}/{snapshot}")
    restored = {"RestoreFrom": f"s3://{bucket}/{snapshot}", **kept(before, account)}
    if f"{folder}{AUTHORITY}" in keys:
        restored["ExistingTlsBucketKey"] = f"{bucket}/{folder}{AUTHORITY}"
    elif before.get("Tls") != "off":
        say("There is no copy of its certificate authority, so clients need the new client certificate.")
    if left_out := [name for name, value in before.items() if value and name not in {*restored, *MARKERS}]:
        say(f"Parameters of the lost region are left out: {', '.join(left_out)}")
    return [*(f"{name}={value}" for name, value in restored.items() if name not in requested), *words]


def refuse_folder(address: str, stack: str) -> None:
    """Raise Failed for a bucket or a folder, because only a lost stack starts from the newest copy."""
    if "/" not in address.removeprefix("s3://").rstrip("/") or address.endswith("/"):
        raise Failed(
            f"the stack {stack} exists, so name one snapshot, as etcd-resize snapshot --list prints them. If"
            " its region is lost, add --region with that of the bucket"
        )


def newest(bucket: str, prefix: str, keys: Iterable[str]) -> str:
    """Return the key of the snapshot with the latest timestamp in its name. The name needs no revision.

    Raises Failed if there is no snapshot, or if there are snapshots of several clusters.
    """
    timestamps = {
        key: timestamp
        for key in keys
        if IN_FOLDER.fullmatch(key) and (timestamp := snapshot_names.extract_timestamp(key))
    }
    folders = sorted({key.rpartition(SNAPSHOTS)[0] for key in timestamps})
    if not folders:
        raise Failed(f"{bucket}{prefix} has no snapshot of a cluster: name another bucket or folder")
    if len(folders) > 1:
        named = ", ".join(f"{bucket}{folder}" for folder in folders)
        raise Failed(f"{bucket}{prefix} has snapshots of several clusters, so name one of them: {named}")
    return max(timestamps, key=lambda key: timestamps[key])


def kept(before: Mapping[str, Any], account: Account) -> dict[str, str]:
    """The parameters of the lost stack that also fit here: no ARN of another region or account."""
    declared = documents.declared()

    def fits(value: str) -> bool:
        _, _, _, region, number, *_ = [*value.split(":", 5), *[""] * 5]
        elsewhere = region not in {"", account.region} or number not in {"", "aws", account.number}
        return not (value.startswith("arn:") and elsewhere)

    return {
        name: value
        for name, value in before.items()
        if name in declared and name not in OF_LOST_STACK and fits(value)
    }
