"""Access the stack's S3 bucket, which holds the stored ``state``, the ``snapshots``, and the ``keys`` and certificates.

The functions never delete an object. They replace an object with a conditional write, which S3 accepts only if the
object has not changed since it was read. Otherwise, nothing is written.
"""

from __future__ import annotations

from etcd_resize.aws.bucket.keys import KeyStore
from etcd_resize.aws.bucket.snapshots import SnapshotStore
from etcd_resize.aws.bucket.state import StateStore


class Bucket(StateStore, SnapshotStore, KeyStore):
    """The stack's bucket, with everything that the functions store. See docs/contributing/design-state.md."""
