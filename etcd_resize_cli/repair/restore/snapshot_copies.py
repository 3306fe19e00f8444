"""Find the newest snapshot copy in a bucket, and build the parameters that recreate its lost stack elsewhere."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from botocore.exceptions import ClientError

from etcd_resize.aws import ACCESS_DENIED_CODES, format_aws_error, get_error_code, paginate
from etcd_resize.aws.queries import get_bucket_region
from etcd_resize.model.formats.s3_uris import parse_s3_uri
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.model.recovery.snapshots import AUTHORITY_EXPORT_FILE, PARAMETERS_FILE, SNAPSHOTS_PREFIX
from etcd_resize.model.replacement import REPLACEMENT_MARKER_PARAMETERS
from etcd_resize_cli.cloud.network import networks
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment import parameters, release_template
from etcd_resize_cli.deployment.hcl import MANAGED_BY_PARAMETER
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.stack_parameters import StackParameters

BUCKET_NAME_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,254}")
"""The name of a bucket. Old buckets can have long names, uppercase letters and underscores."""
SNAPSHOT_KEY_PATTERN = re.compile(rf"(?:.*/)?{SNAPSHOTS_PREFIX}[^/]+")
COPY_KEY_PATTERN = re.compile(rf"[0-9]{{12}}/[a-z0-9-]+/[^/]+/{SNAPSHOTS_PREFIX}[^/]+")
"""The key of a snapshot copy in ``SnapshotCopyBucket``."""
NON_TRANSFERABLE_PARAMETERS = {
    # Without the copy's ClientCidr, the new stack would admit its whole VPC.
    *(name for name in networks.VPC_SPECIFIC_PARAMETERS if name != "ClientCidr"),
    *REPLACEMENT_MARKER_PARAMETERS,
    MANAGED_BY_PARAMETER,
    *("ExistingEndpoints", "ExistingTlsBucketKey", "RestoreFrom", "RestoreLeases", "SnapshotCopyBucket"),
    "SnapshotCopyKeyArn",
}
"""The parameters of the lost stack that do not apply to the new stack."""
IDENTITY_PARAMETERS = {"ClusterName", "TlsAuthorities"}
"""The parameters that must match the copy's certificate authority, so that no environment overrides them."""


def find_snapshot_and_build_new_stack_parameters(
    account: Account,
    address: str,
    assignments: Sequence[str],
    echo: Callable[[str], None],
    configured: Mapping[str, str] | None = None,
) -> list[str]:
    """Return the ``NAME=VALUE`` parameters for a new stack that starts from a snapshot.

    ``address`` is the S3 URI of a snapshot, or of a folder whose newest snapshot is used. If the snapshot is a copy
    in a ``SnapshotCopyBucket``, the new stack inherits the parameters and the CA of the stack that made the copy.
    The user's ``assignments`` take precedence. The result omits the copy's values for the parameters that the chosen
    environment has ``configured``, except for ``IDENTITY_PARAMETERS``.

    Raise CommandError if the bucket cannot be read, or is in another region.
    """
    bucket, key = parse_s3_uri(address)
    if key and not key.endswith("/") and not COPY_KEY_PATTERN.fullmatch(key):
        return [f"RestoreFrom={address}", *assignments]

    requested = parameters.parse_assignments(assignments, release_template.get_parameter_types())
    s3 = account.client("s3")
    try:
        if (region := get_bucket_region(s3, bucket)) not in {"", account.region}:
            raise CommandError(
                f"the bucket {bucket} is in {region}, so the cluster must be, too: add --region {region}"
            )

        prefix = key if key.endswith("/") else key.partition(SNAPSHOTS_PREFIX)[0]
        keys = [
            entry["Key"]
            for entry in paginate(s3, "list_objects_v2", "Contents", Bucket=bucket, Prefix=prefix)
        ]
        snapshot = key if key in keys else find_newest_snapshot_key(f"s3://{bucket}/", prefix, keys)

        folder = snapshot.rpartition(SNAPSHOTS_PREFIX)[0]
        parameters_key = f"{folder}{PARAMETERS_FILE}"
        lost_parameters = _read_lost_parameters(s3, bucket, parameters_key) if parameters_key in keys else {}
    except ClientError as error:
        raise CommandError(f"cannot read the bucket {bucket}: {format_aws_error(error)}") from error

    if lost_parameters is None:
        _require_restore_of_data_only(f"s3://{bucket}/{parameters_key}", requested, echo)
        lost_parameters = {}

    cluster = lost_parameters.get("ClusterName", "")
    if cluster and requested.get("ClusterName", cluster) != cluster:
        raise CommandError(
            f"s3://{bucket}/{folder} has copies of the cluster {cluster}: leave out ClusterName"
        )

    echo(f"The cluster starts from s3://{bucket}/{snapshot}")
    stored = filter_transferable_parameters(lost_parameters, account)
    configured = {name: value for name, value in (configured or {}).items() if name not in requested}
    inherited = _omit_overridden_parameters(stored, configured, echo)
    new_parameters = {"RestoreFrom": f"s3://{bucket}/{snapshot}", **inherited}

    # A stack without TLS refuses a certificate authority.
    wants_tls = StackParameters(configured | requested).has_tls
    if wants_tls and f"{folder}{AUTHORITY_EXPORT_FILE}" in keys:
        new_parameters["ExistingTlsBucketKey"] = f"{bucket}/{folder}{AUTHORITY_EXPORT_FILE}"
    elif wants_tls and StackParameters(lost_parameters).has_tls:
        echo("There is no copy of its certificate authority, so clients need the new client certificate.")

    if left_out := [
        name
        for name, value in lost_parameters.items()
        if value and name not in {*stored, *new_parameters, *REPLACEMENT_MARKER_PARAMETERS}
    ]:
        echo(f"Parameters of the lost region are left out: {', '.join(left_out)}")

    if new_parameters.get("ClientCidr") and "ClientCidr" not in requested:
        echo(
            f"The copy's ClientCidr={new_parameters['ClientCidr']} is kept. If the clients have other addresses here,"
            " set ClientCidr to these."
        )

    return [
        *(f"{name}={value}" for name, value in new_parameters.items() if name not in requested),
        *assignments,
    ]


def _omit_overridden_parameters(
    stored: Mapping[str, str], configured: Mapping[str, str], echo: Callable[[str], None]
) -> dict[str, str]:
    """Return the parameters of a copy that the environment does not override, and report where the two differ."""
    overridden = configured.keys() - IDENTITY_PARAMETERS
    different = [name for name, value in stored.items() if configured.get(name, value) != value]

    # The values are not shown, because some of them can hold a secret.
    if names := [name for name in different if name in overridden]:
        echo(f"The environment overrides these parameters of the copy: {', '.join(names)}")

    for name in sorted(IDENTITY_PARAMETERS.intersection(different)):
        echo(f"The copy's {name}={stored[name]} is kept, although the environment has another value.")

    return {name: value for name, value in stored.items() if name not in overridden}


def _require_restore_of_data_only(
    parameters_uri: str, requested: Mapping[str, str], echo: Callable[[str], None]
) -> None:
    """Raise CommandError unless the user has chosen to do without a copy's unreadable parameters and CA."""
    denial = f"you may not read the parameters of the stack that made the copy, in {parameters_uri}"
    if requested.get("ExistingTlsBucketKey") != "":
        raise CommandError(
            f"{denial}. To restore only the data, without those parameters and without that stack's CA, add"
            " ExistingTlsBucketKey= and the parameters that the new stack needs"
        )

    echo(f"Warning: {denial}, so the new stack does not inherit them.")


def _read_lost_parameters(s3: Any, bucket: str, key: str) -> dict[str, Any] | None:
    """Return the parameters that a stack has stored beside its copies, or None if the user may not read them.

    A grant for the folder of the snapshots does not reach them, because they are in the same folder as the CA.
    """
    try:
        return dict(json.loads(s3.get_object(Bucket=bucket, Key=key)["Body"].read()))
    except ClientError as error:
        if get_error_code(error) not in ACCESS_DENIED_CODES:
            raise
        denials.dismiss(error)
        return None


def validate_snapshot_location(location: str) -> None:
    """Raise CommandError unless ``location`` names a bucket, a folder or an object in S3.

    The scheme ``s3://`` is optional. The path of a local file is refused even if it looks like ``bucket/key``,
    because a bucket of that name may belong to another account.
    """
    path = location if os.path.lexists(location) else os.path.expanduser(location)  # noqa: PTH111
    if os.path.isfile(path):  # noqa: PTH113 - Path.is_file raises an error for a long S3 key.
        raise CommandError(
            f"{location} is a local file, but the snapshot must be in S3. Upload it to one of your buckets in the"
            " stack's region, with one of your KMS keys, and restore it from there:\n"
            f"  aws s3 cp {format_command(path)} s3://YOUR_BUCKET/snapshots/snapshot.db --sse aws:kms"
            " --sse-kms-key-id YOUR_KEY"
        )
    if "/" not in location and snapshot_names.extract_timestamp(location):
        raise CommandError(
            f"{location!r} is only the name of a file: give the snapshot's whole address, which begins with s3://,"
            " as etcd-resize snapshot --list prints it"
        )
    if not BUCKET_NAME_PATTERN.fullmatch(parse_s3_uri(location).bucket):
        raise CommandError(
            f"{location!r} is not a location in S3: name a snapshot like s3://my-bucket/etcd/snapshots/monday.db,"
            " as etcd-resize snapshot --list prints them"
        )


def require_single_snapshot_uri(uri: str, stack: str) -> None:
    """Raise CommandError if an S3 URI names a bucket or a folder instead of one snapshot.

    A restore into an existing stack needs the URI of one snapshot.
    """
    if not parse_s3_uri(uri).key or uri.endswith("/"):
        raise CommandError(
            f"the stack {stack} exists, so name one snapshot by its whole address, like s3://BUCKET/FOLDER/FILE, as"
            " etcd-resize snapshot --list prints it. If the stack's region is lost, add --region with that of the"
            " bucket"
        )


def find_newest_snapshot_key(bucket: str, prefix: str, keys: Iterable[str]) -> str:
    """Return the S3 key of the newest snapshot among ``keys``, judging by the timestamps in their names.

    A name counts even if it contains no revision. Raise CommandError if there is no snapshot, or if there are
    snapshots of several clusters.
    """
    timestamps = {
        key: timestamp
        for key in keys
        if SNAPSHOT_KEY_PATTERN.fullmatch(key) and (timestamp := snapshot_names.extract_timestamp(key))
    }

    folders = sorted({key.rpartition(SNAPSHOTS_PREFIX)[0] for key in timestamps})
    if not folders:
        raise CommandError(f"{bucket}{prefix} has no snapshot of a cluster: name another bucket or folder")
    if len(folders) > 1:
        folder_list = ", ".join(f"{bucket}{folder}" for folder in folders)
        raise CommandError(
            f"{bucket}{prefix} has snapshots of several clusters, so name one of them: {folder_list}"
        )

    return snapshot_names.choose_newest(sorted(timestamps, key=lambda key: (timestamps[key], key)))


def filter_transferable_parameters(lost_parameters: Mapping[str, Any], account: Account) -> dict[str, str]:
    """Return the parameters of a lost stack that can be reused for its replacement in this account and region.

    Omitted are unknown parameters, those in ``NON_TRANSFERABLE_PARAMETERS``, and ARNs of other regions or accounts.
    """
    declared = release_template.get_parameter_types()

    def is_usable_in_account(value: str) -> bool:
        _, _, _, region, account_id, *_ = [*value.split(":", 5), *[""] * 5]
        is_elsewhere = region not in {"", account.region} or account_id not in {"", "aws", account.account_id}
        return not (value.startswith("arn:") and is_elsewhere)

    return {
        name: value
        for name, value in lost_parameters.items()
        if name in declared and name not in NON_TRANSFERABLE_PARAMETERS and is_usable_in_account(value)
    }
