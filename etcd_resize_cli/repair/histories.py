"""The versions of the objects in a bucket: which ones were deleted, and which version is the right one. PURE."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any


@dataclass(frozen=True)
class Version:
    """One version of an object."""

    id: str
    at: datetime
    """When it was written."""


@dataclass
class History:
    """An object with all its versions."""

    key: str
    versions: list[Version] = field(default_factory=list)
    """The newest first."""
    markers: list[str] = field(default_factory=list)
    """IDs of its delete markers."""
    deleted: bool = False
    """Whether a delete marker is newer than all versions."""

    @property
    def can_be_undeleted(self) -> bool:
        """Whether the object comes back when its delete markers are deleted."""
        return self.deleted and bool(self.versions)


def histories(pages: Iterable[Mapping[str, Any]]) -> dict[str, History]:
    """The objects in the answers of ListObjectVersions, by key."""
    by_key: dict[str, History] = {}
    for page in pages:
        for version in page.get("Versions", ()):
            history = by_key.setdefault(version["Key"], History(version["Key"]))
            history.versions.append(Version(version["VersionId"], version["LastModified"]))
        for version in page.get("DeleteMarkers", ()):
            history = by_key.setdefault(version["Key"], History(version["Key"]))
            history.markers.append(version["VersionId"])
            history.deleted |= version["IsLatest"]
    return by_key


def wrong_authorities(
    authority: History, signed: Iterable[tuple[datetime, Collection[str]]], trusted: Collection[str]
) -> list[Version]:
    """The newest versions of a certificate authority that no member trusts: another one was made in its place.

    Only the function can decrypt an authority. But right after it has written one, it signs its own certificate anew.
    ``signed``: when it did that, and the certificates of the authorities at that time, the newest first. ``trusted``:
    the certificates that the members trust. If these are not known, no version is wrong.
    """
    trusted_at = next((at for at, authorities in signed if {*authorities} & {*trusted}), None)
    if trusted_at is None or not any(version.at <= trusted_at for version in authority.versions):
        return []
    return [version for version in authority.versions if version.at > trusted_at]
