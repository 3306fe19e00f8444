"""List the snapshots in a stack's bucket, and check a snapshot without downloading it."""

from __future__ import annotations

from functools import partial

from botocore.exceptions import ClientError

from etcd_resize.aws import get_error_code, paginate
from etcd_resize.aws.queries import read_object_range
from etcd_resize.errors import Refused
from etcd_resize.etcd.snapshot_file import open_snapshot
from etcd_resize.model.formats.s3_uris import parse_s3_uri
from etcd_resize.model.recovery.snapshot_names import get_time_taken, is_split_snapshot, parse_name
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError


def list_snapshots(account: Account, stack: Stack) -> dict[str, str]:
    """Return a mapping from the S3 URI of each snapshot to a text with its time and size, oldest first.

    The saved databases of diverged members come before all others, so that the last entry is a snapshot of the cluster.
    The offset from UTC follows the time without a space, because scripts count the columns.
    """
    bucket = stack.get_output("SnapshotsBucket")
    prefix = f"{stack.cluster_name}/snapshots/"
    objects = paginate(account.client("s3"), "list_objects_v2", "Contents", Bucket=bucket, Prefix=prefix)
    sorted_objects = sorted((entry["LastModified"], entry["Key"], entry["Size"]) for entry in objects)
    sorted_objects.sort(key=lambda entry: not is_split_snapshot(entry[1]))
    return {
        f"s3://{bucket}/{key}": f"{get_time_taken(key, modified).astimezone():%Y-%m-%d %H:%M:%S%z}"
        f"  {size / 1024**2:8.1f} MiB"
        for modified, key, size in sorted_objects
    }


def find_object_size(account: Account, bucket: str, key: str) -> int | None:
    """Return the size of an object in bytes, or None if it is missing. That needs no permission to read it.

    HeadObject would report a missing object as forbidden to a user who may list only some folders of the bucket.
    """
    # A key is listed before all longer keys that begin with it.
    listing = account.client("s3").list_objects_v2(Bucket=bucket, Prefix=key, MaxKeys=1)
    return next((int(entry["Size"]) for entry in listing.get("Contents", ()) if entry["Key"] == key), None)


def is_in_bucket(account: Account, stack: Stack, uri: str) -> bool:
    """Return whether the stack's bucket is known to have this object. That needs no permission to read it."""
    bucket, key = parse_s3_uri(uri)
    with denials.skip_on_error("list the snapshots", CommandError):
        if bucket == stack.get_output("SnapshotsBucket"):
            return find_object_size(account, bucket, key) is not None
    return False


def try_read_size(account: Account, uri: str) -> int | None:
    """Return the size of a snapshot in bytes, or None if it is unknown. That needs no permission to read it."""
    bucket, key = parse_s3_uri(uri)
    with denials.skip_on_error("compare the snapshot with the quota"):
        return find_object_size(account, bucket, key)
    return None


def try_list_last_snapshots(account: Account, stack: Stack) -> dict[str, int] | None:
    """Return the revision of each last snapshot by its URI, oldest first, or None if they cannot be listed."""
    with denials.skip_on_error("name the last snapshot", CommandError):
        names = {uri: parse_name(uri) for uri in list_snapshots(account, stack)}
        return {uri: name.revision for uri, name in names.items() if name and name.is_final}
    return None


def check_snapshot_format(account: Account, uri: str) -> None:
    """Read the headers of an S3 object, and raise CommandError unless they are those of a complete snapshot.

    An unreadable object passes, because the stack's function may have a permission that the user lacks.
    """
    bucket, key = parse_s3_uri(uri)
    if not (bucket and key):
        return
    s3 = account.client("s3")

    def read_size() -> int:
        try:
            response = s3.get_object(Bucket=bucket, Key=key, Range="bytes=0-0")
        except ClientError as error:
            if get_error_code(error) == "InvalidRange":
                return 0
            raise
        response["Body"].close()
        return int(response["ContentRange"].rpartition("/")[2])

    with denials.skip_on_error("check the snapshot in advance", warn_if_denied=False):
        try:
            open_snapshot(partial(read_object_range, s3, uri), read_size())
        except Refused as error:
            raise CommandError(f"cannot restore {uri}: {error}") from error
