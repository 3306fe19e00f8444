"""Decide whether the etcd version of new members fits the existing cluster that they join.

Once the last member of the older minor version has left, etcd raises the cluster's version for good. A migration
must therefore not change the minor version unless the user has asked for that.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from etcd_resize.etcd import releases
from etcd_resize.model.formats.versions import parse_minor_version, parse_version


@dataclass(frozen=True)
class NewEtcd:
    """The etcd that the stack's new members will run."""

    version: str
    """The version, or empty if only a running instance can tell it."""
    is_requested: bool
    """Whether the user has chosen it with EtcdVersion, EtcdRelease or EtcdImage."""
    can_pin_version: bool
    """Whether a release in EtcdVersion would take its place."""


def describe_unrequested_change(new: NewEtcd, cluster_version: str) -> str:
    """Describe how new members could change the cluster's minor version unasked, or return an empty string."""
    minor = parse_minor_version(cluster_version)
    # A cluster without learners cannot be joined with any version, which ``find_version_conflict`` reports.
    if new.is_requested or minor is None or minor < releases.FIRST_WITH_LEARNERS[:2]:
        return ""
    if parse_minor_version(new.version) == minor:
        return ""
    other = f"etcd {new.version}" if new.version else "an etcd of unknown version"
    return (
        f"the cluster runs etcd {cluster_version}, but new members would get {other} from their operating system or"
        " BaseUserData, and a newer minor version cannot be undone once the old members have left"
    )


def describe_token_conflict(new: NewEtcd, versions: Collection[str]) -> str:
    """Describe why clients with passwords would fail among members of these versions, or return an empty string.

    The name of a token contains a Raft index, which etcd 3.4 and 3.5 compute differently.
    """
    all_versions = {new.version, *versions}
    if not any(map(releases.is_3_4, all_versions)):
        return ""
    cause = "authentication is enabled, and members of etcd 3.4 and 3.5 reject each other's tokens"
    if any(map(releases.is_newer_than_3_4, all_versions)):
        return f"{cause}, so clients that log in with a password would fail"
    # If only the user's image can provide etcd, a refusal would leave no way to join.
    return (
        f"{cause}, but the version of new members is unknown"
        if new.can_pin_version and not new.version
        else ""
    )


def choose_matching_release(cluster_version: str, install_method: str) -> str:
    """Choose a release of the cluster's minor version: the newest one with a built-in checksum, or else its own."""
    newest = releases.find_newest_release_of_series(cluster_version, install_method)
    if newest not in releases.ARCHIVE_CHECKSUMS:
        return cluster_version
    return releases.find_newer_patch_release(cluster_version, [newest]) or cluster_version


def describe_release_parameter(release: str, install_method: str, checksum: str) -> str:
    """Describe the parameter with which new members get ``release``.

    ``checksum`` is the published checksum of the release's archive, or empty if it has not been looked up.
    """
    if not install_method:
        return f"use an image with etcd {release.rpartition('.')[0]}, and set EtcdVersion={releases.DISTRIBUTION}"
    if release in (releases.ARCHIVE_CHECKSUMS if install_method == "archive" else releases.IMAGE_DIGESTS):
        return f"set EtcdVersion={release}"
    if install_method == "image":
        return f"set EtcdVersion={release}#sha256=<the digest of {releases.IMAGE_NAME}:v{release}>"
    source = f"{releases.RELEASE_URL_TEMPLATE.format(version=release)}/{releases.CHECKSUMS_FILE}"
    return f"set EtcdVersion={release}#sha256={checksum or f'<the checksum in {source}>'}"


def describe_final_upgrade(cluster_version: str, own_versions: Collection[str]) -> str:
    """Return a warning if the removal of the old members raises the cluster's minor version, or an empty string.

    ``cluster_version`` is the lowest version in the cluster, and ``own_versions`` are those of the members that stay.
    """
    before = parse_minor_version(cluster_version)
    known = {parsed: version for version in own_versions if (parsed := parse_version(version))}
    if before is None or not known or min(known)[:2] <= before:
        return ""
    return (
        f"this upgrades the cluster from etcd {cluster_version} to {known[min(known)]} for good, because no member of"
        " the older minor version can join once the last one has left. To keep the older version, first replace"
        " the stack's members with that version in EtcdVersion"
    )
