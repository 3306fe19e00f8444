"""Choose the folder that a service role's ``Buckets`` must name for an object. This module does no I/O.

An entry of ``Buckets`` lets the role's stacks and operators read everything below it. The advice therefore never names
a whole bucket, or a folder in which a stack keeps private keys.
"""

from __future__ import annotations

import re

from etcd_resize.model.formats.s3_uris import parse_s3_uri
from etcd_resize.model.recovery.snapshots import SNAPSHOTS_PREFIX, STACK_BUCKET_PATTERN

CA_PARAMETER = "ExistingTlsBucketKey"
"""The cluster's parameter that names a private key on purpose."""
FOLDER_PATTERN = re.compile(r"[\w.=+@-]+(/[\w.=+@-]+)*", re.ASCII)
"""The folders that prefix-role.yaml accepts in ``Buckets``."""
STACK_SNAPSHOTS_PATTERN = re.compile(rf"[^/]+/{SNAPSHOTS_PREFIX}.+")
"""The keys in a stack's bucket whose folder has only snapshots. ``pki/`` and ``client/`` are beside that folder."""
COPY_FOLDER_PATTERN = re.compile(r"[0-9]{12}(/[^/]+(?P<stack>/[^/]+)?)?")
"""The folder ``ACCOUNT/REGION/STACK`` in ``SnapshotCopyBucket``, which has the stack's CA, and its parent folders."""


def get_folder_entry(location: str) -> str:
    """Return the entry of ``Buckets`` for the folder of an object, which is given as an S3 URI or as ``bucket/key``."""
    return location.removeprefix("s3://").rpartition("/")[0]


def find_folder_obstacle(parameter: str, location: str) -> str:
    """Return why the role should not name the folder of a parameter's object, or an empty string if it can."""
    bucket, key = parse_s3_uri(location)
    folder = key.rpartition("/")[0]
    if not folder:
        return "is in no folder, and a grant for the whole bucket would reach any private key in it"
    if not FOLDER_PATTERN.fullmatch(folder):
        return "is in a folder that the role cannot name, because it accepts only letters, digits and _ . = + @ -"

    is_beside_stack_keys = STACK_BUCKET_PATTERN.fullmatch(bucket) and not STACK_SNAPSHOTS_PATTERN.fullmatch(
        key
    )
    copy_folder = COPY_FOLDER_PATTERN.fullmatch(folder)
    is_copied_ca = parameter == CA_PARAMETER and copy_folder and copy_folder["stack"]
    if is_beside_stack_keys or (copy_folder and not is_copied_ca):
        return "is in a folder that may also hold the private keys of a stack"
    return ""


def describe_ca_grant(location: str, *, is_restore: bool) -> str:
    """Return the warning about the entry of ``Buckets`` for the object in ``ExistingTlsBucketKey``."""
    warning = (
        f"The entry {get_folder_entry(location)} is for {CA_PARAMETER}. It lets the role's stacks and operators read"
        " the private key of that CA, and so gives them full access to every cluster that trusts it"
    )
    if is_restore:
        warning += f". To restore without that key and that entry, add {CA_PARAMETER}= to your command"
    return warning
