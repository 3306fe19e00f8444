"""Analyze the S3 versions of objects, to find deleted objects and invalid versions. This module does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any


@dataclass(frozen=True)
class ObjectVersion:
    """One version of an S3 object."""

    id: str
    last_modified: datetime
    """The time at which the version was written."""
    etag: str = ""


@dataclass
class ObjectHistory:
    """An S3 object with all its versions and delete markers."""

    key: str
    versions: list[ObjectVersion] = field(default_factory=list)
    """The versions of the object, newest first."""
    delete_markers: list[str] = field(default_factory=list)
    """The version IDs of the object's delete markers."""
    is_deleted: bool = False
    """Whether a delete marker is newer than all versions."""

    @property
    def can_be_undeleted(self) -> bool:
        """Return whether the object is deleted, and removing its delete markers would bring it back."""
        return self.is_deleted and bool(self.versions)


def parse_object_histories(pages: Iterable[Mapping[str, Any]]) -> dict[str, ObjectHistory]:
    """Group the pages of a ListObjectVersions response into one history per object key."""
    by_key: dict[str, ObjectHistory] = {}
    for page in pages:
        for version in page.get("Versions", ()):
            history = by_key.setdefault(version["Key"], ObjectHistory(version["Key"]))
            history.versions.append(
                ObjectVersion(version["VersionId"], version["LastModified"], version.get("ETag", ""))
            )
        for version in page.get("DeleteMarkers", ()):
            history = by_key.setdefault(version["Key"], ObjectHistory(version["Key"]))
            history.delete_markers.append(version["VersionId"])
            history.is_deleted |= version["IsLatest"]
    return by_key


def find_untrusted_ca_versions(
    ca_history: ObjectHistory, signed: Iterable[tuple[datetime, Collection[str]]], trusted: Collection[str]
) -> list[ObjectVersion]:
    """Return the S3 versions of the stored CA that have overwritten the CA which the members trust.

    Such versions exist if a new CA has overwritten the real one. Only the provider function can decrypt the CA
    object, so the versions are identified by time: the function reissues its own certificate right after it writes
    a CA.

    ``signed`` lists the time of each reissue with the CA certificates of that time, newest first. ``trusted`` holds
    the CA certificates that the members trust. If these are unknown, no version is returned.
    """
    trusted_at = next(
        (signed_at for signed_at, ca_certificates in signed if set(ca_certificates) & set(trusted)), None
    )
    if trusted_at is None or not any(version.last_modified <= trusted_at for version in ca_history.versions):
        return []
    return [version for version in ca_history.versions if version.last_modified > trusted_at]
