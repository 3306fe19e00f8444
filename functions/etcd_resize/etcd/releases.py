"""Describe etcd's releases: compatible versions, upgrade paths and known checksums. This module does no I/O.

etcd's own rule is to upgrade one minor version at a time, and never to go back
(https://etcd.io/docs/v3.6/upgrades/upgrade_3_6/). A new member that is older than the cluster does not start, even
after ``etcdctl downgrade enable``, because etcd's downgrade procedure applies only to existing members.
``MINOR_VERSIONS`` lists the other rules with their sources.

This module must depend only on the standard library, because ``scripts/tools/etcd.py`` reads the table of checksums
before anything is installed. A checksum is added to the table if independent projects agree on it, or if one of
them took it from the release's own ``SHA256SUMS``. ``make etcd-sums`` compares the table with those files.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from etcd_resize.errors import InvalidRequest, Refused
from etcd_resize.model.formats.versions import Version, parse_minor_version, parse_version
from etcd_resize.model.specs import EtcdSource, EtcdVersion, ReleaseArchive

FIRST_WITH_LEARNERS: Version = (3, 4, 0)
"""The first version that supports learners. Earlier versions add a voter when a learner is requested
(https://etcd.io/docs/v3.4/learning/design-learner/)."""


@dataclass(frozen=True)
class MinorVersion:
    """The newest release and the known issues of one minor version of etcd."""

    newest: Version
    first_safe: Version = FIRST_WITH_LEARNERS
    """The first release that does not have the ``known_bug``."""
    known_bug: str = ""
    """A description of what can go wrong in releases before ``first_safe``, for error messages."""
    min_upgrade_from: Version = FIRST_WITH_LEARNERS
    """The first release of the previous minor version that can run in the same cluster as this minor version."""
    upgrade_risk: str = ""
    """A description of what can go wrong next to a release before ``min_upgrade_from``, for error messages."""


MINOR_VERSIONS = {
    (3, 4): MinorVersion(newest=(3, 4, 45)),
    (3, 5): MinorVersion(
        newest=(3, 5, 37),
        # https://github.com/etcd-io/etcd/pull/13908, and after it https://github.com/etcd-io/etcd/pull/14733
        first_safe=(3, 5, 6),
        known_bug="can lose data in a crash",
    ),
    (3, 6): MinorVersion(
        newest=(3, 6, 18),
        # https://github.com/etcd-io/etcd/issues/20340
        first_safe=(3, 6, 4),
        known_bug="may not start again after members were replaced",
        # etcd 3.6 reads the members from a different store, in which earlier versions have lost promotions and
        # removals: https://etcd.io/blog/2025/upgrade_from_3.5_to_3.6_issue/
        # https://etcd.io/blog/2025/zombie_members_upgrade/
        min_upgrade_from=(3, 5, 26),
        upgrade_risk="could bring removed members back",
    ),
    (3, 7): MinorVersion(
        newest=(3, 7, 5),
        # https://github.com/etcd-io/etcd/pull/22804
        first_safe=(3, 7, 4),
        known_bug="can panic when it reads the log of an older etcd",
        # https://etcd.io/docs/v3.7/upgrades/upgrade_3_7/
        min_upgrade_from=(3, 6, 11),
        upgrade_risk="is not supported by etcd",
    ),
}

FIRST_WITH_SAFE_DEFRAGMENTATION: dict[tuple[int, int], Version] = {(3, 5): (3, 5, 23), (3, 6): (3, 6, 5)}
"""The first release of each minor version in which a member does not corrupt its data if it receives a snapshot
during a defragmentation (https://github.com/etcd-io/etcd/blob/main/CHANGELOG/CHANGELOG-3.6.md)."""


def is_3_4(version_text: str) -> bool:
    """Return whether a version is known to be etcd 3.4, whose authentication differs from that of later versions."""
    return parse_minor_version(version_text) == (3, 4)


def is_newer_than_3_4(version_text: str) -> bool:
    """Return whether a version is known to be etcd 3.5 or newer."""
    return (parse_minor_version(version_text) or (0, 0)) > (3, 4)


def extract_version_from_url(url: str) -> str:
    """Extract the version from the name of an archive or image, such as ``etcd-v3.5.30-linux-arm64.tar.gz``.

    The result is empty if the name contains no version.
    """
    match = re.search(r"[-:]v([0-9]+\.[0-9]+\.[0-9]+)(?=[-.@]|$)", url)
    return match[1] if match else ""


def find_version_conflict(
    new_member: str, voters: Iterable[str], install_method: str = "archive"
) -> Refused | None:
    """Return an error if a member of the version ``new_member`` must not join the cluster, or otherwise None.

    ``voters`` contains the versions of the cluster's voters, and is empty if the member bootstraps a cluster. An
    unknown version is never a conflict. The remedy names a release that is known for ``install_method``.
    """
    new = parse_version(new_member)
    versions = _parse_versions(voters)
    if versions and min(versions) < FIRST_WITH_LEARNERS:
        return Refused(
            f"etcd {_format_version(min(versions))} has no learners, so no member can join safely",
            "upgrade the cluster to 3.4 first, see https://etcd.io/docs/v3.4/upgrades/upgrade_3_4/",
        )
    if new is None or not (reason := _describe_incompatibility(new, versions)):
        return None
    step = _choose_next_version(new, versions, install_method)
    if min(versions, default=step) < step and step[:2] < new[:2]:
        return Refused(reason, f"replace all members with {_format_version(step)} first")
    return Refused(reason, f"use {_format_version(step)}")


def find_version_conflict_in_deployment(
    new_member: str, voters: Iterable[str], install_method: str = "archive"
) -> Refused | None:
    """Return the result of ``find_version_conflict``, with a remedy that names the stack's parameters."""
    if not (error := find_version_conflict(new_member, voters, install_method)):
        return None
    return error.with_remedy(
        f"{error.problem.remedy} (EtcdVersion selects the version of new members, unless EtcdRelease or EtcdImage does)"
    )


def choose_next_upgrade_version(
    requested: str, voters: Iterable[str], install_method: str = "archive"
) -> str:
    """Return the next version on the upgrade path from the versions of ``voters`` to ``requested``.

    Call this again once all members run the returned version. If they already run it, there is no known path to
    ``requested``.
    """
    new = parse_version(requested)
    versions = _parse_versions(voters)
    return _format_version(_choose_next_version(new, versions, install_method)) if new else requested


def describe_untested_version(version_text: str) -> str:
    """Return a warning if an etcd version is newer than all tested minor versions, or else an empty string."""
    version = parse_version(version_text)
    major, minor = max(MINOR_VERSIONS)
    if version is None or version[:2] <= (major, minor):
        return ""
    return (
        f"this release of etcd-resize has not been tested with etcd {_format_version(version)}, only up to"
        f" {major}.{minor}: look for a newer release of etcd-resize, or rehearse a resize and a restore on a"
        " test cluster"
    )


def can_defragment_safely(version_text: str) -> bool:
    """Return whether a member of this etcd version is safe to defragment automatically."""
    version = parse_version(version_text)
    return version is not None and version >= FIRST_WITH_SAFE_DEFRAGMENTATION.get(
        version[:2], max(FIRST_WITH_SAFE_DEFRAGMENTATION.values())
    )


def can_copy_deleted_database(version_text: str) -> bool:
    """Return whether this etcd version can send a snapshot after its database file was deleted.

    Older versions open the file again by its name (https://github.com/etcd-io/bbolt/pull/1057), and then hang or
    panic. The correction came with the same releases as the safe defragmentation.
    """
    return can_defragment_safely(version_text)


def describe_defragmentation_risk(versions: Iterable[str]) -> str:
    """Return a warning if a defragmentation is risky in one of these etcd versions, or else an empty string.

    An empty version, which is that of a member that does not respond, is ignored.
    """
    risky = sorted({version for version in versions if version and not can_defragment_safely(version)})
    fixed = " and ".join(map(_format_version, FIRST_WITH_SAFE_DEFRAGMENTATION.values()))
    return (
        f"etcd {', '.join(risky)} can corrupt the data of a member that falls far behind during its defragmentation."
        f" That is fixed in {fixed}, so run etcd-resize upgrade, or defragment while clients write little"
        if risky
        else ""
    )


def find_data_version_conflict(
    etcd_version: str, data_version: str, setting: str = "EtcdVersion", install_method: str = "archive"
) -> Refused | None:
    """Return an error if etcd of ``etcd_version`` cannot start from data of ``data_version``, or otherwise None.

    Since 3.6, etcd does not start on the data of a newer minor version (``Validate`` in its
    ``storage/schema/schema.go``). etcd 3.5 does start, but then cannot be upgraded to 3.6. An unknown version is
    never a conflict.

    ``setting`` is the name of the parameter that selects the etcd version of new members.
    """
    new = parse_version(etcd_version)
    old = parse_version(data_version)
    if new is None or old is None or new[:2] >= old[:2]:
        return None
    return Refused(
        f"its data is from etcd {_format_version(old)}, too new for {_format_version(new)}",
        f"set {setting} to {find_newest_release_of_series(data_version, install_method)}",
    )


def find_newest_release_of_series(version: str, install_method: str) -> str:
    """Return the newest known release with the same minor version, or ``version`` itself if none is known."""
    minor = parse_minor_version(version)
    newest = _find_newest_releases(install_method).get(minor) if minor else None
    return _format_version(newest) if newest else version


def _find_newest_releases(install_method: str) -> dict[tuple[int, int], Version]:
    """Return the newest known release of each minor version.

    For the container image, this is the newest release with a known digest, if the minor version has one.
    """
    newest = {minor: series.newest for minor, series in MINOR_VERSIONS.items()}
    if install_method == "image":
        newest |= {release[:2]: release for release in sorted(_parse_versions(IMAGE_DIGESTS))}
    return newest


def _choose_next_version(target: Version, versions: Collection[Version], install_method: str) -> Version:
    """Choose the next etcd version on the upgrade path from the cluster's ``versions`` to ``target``.

    Return ``target`` if a member of that version can join. Otherwise, return the highest known release that can
    join, up to the minor version of ``target``. If there is none, return the cluster's lowest version.
    """
    lowest = min(versions, default=target)
    highest = max(target, lowest)
    releases = [
        release
        for minor, release in _find_newest_releases(install_method).items()
        if lowest[:2] <= minor <= highest[:2]
    ]
    candidates = [target, *sorted((release for release in releases if release > lowest), reverse=True)]
    return next(
        (candidate for candidate in candidates if not _describe_incompatibility(candidate, versions)), lowest
    )


def _describe_incompatibility(new: Version, versions: Collection[Version]) -> str:
    """Explain why the version ``new`` cannot join members of ``versions``. Return an empty string if it can."""
    lowest = min(versions, default=new)
    highest = max(versions, default=new)
    if new[:2] < lowest[:2]:
        return (
            f"etcd {_format_version(new)} is older than the cluster's {_format_version(lowest)},"
            " and a new member cannot downgrade a cluster (https://etcd.io/docs/v3.6/downgrades/)"
        )
    if new[:2] > (lowest[0], lowest[1] + 1):
        return f"etcd {_format_version(new)} is more than one minor version above {_format_version(lowest)}"

    for older, newer in ((lowest, new), (new, highest)):
        series = MINOR_VERSIONS.get(newer[:2])
        if series and older[:2] < newer[:2] and older < series.min_upgrade_from:
            return f"etcd {_format_version(newer)} beside {_format_version(older)} {series.upgrade_risk}"

    series = MINOR_VERSIONS.get(new[:2])
    return f"etcd {_format_version(new)} {series.known_bug}" if series and new < series.first_safe else ""


def _parse_versions(texts: Iterable[str]) -> list[Version]:
    return [version for text in texts if (version := parse_version(text))]


def _format_version(version: Version) -> str:
    return ".".join(map(str, version))


RELEASE_URL_TEMPLATE = "https://github.com/etcd-io/etcd/releases/download/v{version}"
CHECKSUMS_FILE = "SHA256SUMS"
"""The file of a release that lists the checksum of each archive."""
ARCHITECTURES = ("amd64", "arm64")

ARCHIVE_CHECKSUMS: dict[str, dict[str, str]] = {
    "3.7.5": {
        "amd64": "c94423a71b2fd7ce4f291968ae7d7bc76194ee16b99d2d8a83001f25f64712b4",
        "arm64": "f213bf7cad661ff125d07dae8f9453425861a214e27946eab7d71babba20b9db",
    },
    "3.7.4": {
        "amd64": "a0d47d07d081c12611fe69dc81a16ae8dd758401c0fe3a83d508823a1dac558e",
        "arm64": "3f5d12a3b4119141bd5bc80a0a895100d049d6c85a2c76b1bb767204a899024a",
    },
    "3.6.18": {
        "amd64": "3482439e0971c6f538b477356fc86825c3a792d2a8d5e67b15550b552e35f3cb",
        "arm64": "99804bec39d07ab315e28e37c0428d6da995908d81b8a21a5cfd91b2f3a5c577",
    },
    "3.6.17": {
        "amd64": "5c6365e03d0c81f605458f3f9a115f6daaebca08d1fb42d3ab0f1a38fd30909c",
        "arm64": "cb49ad3c3a722957c8ddfd77870539f7db89d00c2a970c014dead2cb62792814",
    },
    "3.6.14": {
        "amd64": "ffe840ff9295808e88cce2794a18a5ac87f12a5203c8314d0bf6aa119b41bac5",
        "arm64": "fa1b80565ee6fc2df1ae6f57a508b221f3ecc7d591c317c581cd8281b0842b3e",
    },
    "3.5.37": {
        "amd64": "0efac60d0d5546b1745a52856fd7d3317b1485a2b5f4abbed0f45a2d39cd8974",
        "arm64": "36cb9db788a32623dcdd2695d2f69eed46ea308907e00d37fe057710bf841aa0",
    },
    "3.5.36": {
        "amd64": "2733753e388c044b178290dd35fb1263f919254b882f602425848b8c13b54e6d",
        "arm64": "f1b93e5089b3f4b3e6d40b8377475e8ee675bbcc971de553daa9a79143441993",
    },
    "3.5.33": {
        "amd64": "5025b5b24d81a9616b6e284ccd439b9a3df055ef8fdcdc142af3ec8f6a3b3c95",
        "arm64": "0764c5c0acef155f4bfa0487791cc5776adef66315bf16ec0653883bfd463a90",
    },
}
"""The checksums of the releases that are known without querying GitHub."""

IMAGE_DIGESTS: dict[str, str] = {
    "3.7.4": "641c8cb2492aedf4c693b20029a56f325f9b18754bb7dc9f6eac22c99786228c",
    "3.6.17": "316f5d367455f75a327f9dc72f669cbf645651859fa2e272f692a1f2dee6f5c9",
}
"""The digest of each release's container image in ``IMAGE_NAME``. One digest covers all architectures.

etcd does not publish these digests, so this table can lag behind ``ARCHIVE_CHECKSUMS``."""
IMAGE_NAME = "quay.io/coreos/etcd"

DEFAULT_VERSION = "3.6.18"
"""The etcd version of a new cluster, unless a newer patch release has been published. A cluster that runs the
container image gets the newest release of this minor version in ``IMAGE_DIGESTS``."""
DISTRIBUTION = "distribution"
"""The name for the etcd of the instance's operating system: Debian's package, or the image in Flatcar's systemd
unit."""

_DEBIAN_ETCD_VERSIONS = {"12": "3.4.23", "13": "3.5.16"}
"""The version of the package etcd-server, by Debian release. It stays the same for the life of a release."""
_DEBIAN_IMAGE_NAME_PATTERN = re.compile(r"debian-([0-9]+)-(?:arm64|amd64)-[0-9-]+")

_INSTALLS_PACKAGE_PATTERN = (
    rb"""^(?:packages:|.{0,999}\binstall\b|\s*-\s)(?:.{0,999}[\s\["',])?etcd-server(?=[\s"',\]=/]|$)"""
)
_USER_INSTALL_PATTERNS = {
    "archive": re.compile(_INSTALLS_PACKAGE_PATTERN, re.MULTILINE),
    "image": re.compile(rb"\bETCD_IMAGE"),
}
"""The patterns that show that ``BaseUserData`` installs etcd itself, as was necessary before EtcdVersion existed."""
_CORRUPTION_CHECK_PATTERN = re.compile(
    rb"^(?=.*(?:etcd|DAEMON_ARGS)).*feature.gates|corrupt.?check|compact.?hash.?check(?!.time)",
    re.IGNORECASE | re.MULTILINE,
)
"""The pattern for corruption checks in ``BaseUserData``. Feature gates count only on a line about etcd, because
Kubernetes and other programs also have them. The interval of the hash check does not count, because it turns
nothing on or off."""
_FIRST_WITH_HASH_CHECK: Version = (3, 5, 5)
_FIRST_WITH_RELIABLE_HASH_CHECK: Version = (3, 5, 10)
"""Earlier versions can raise a false CORRUPT alarm if a member restarts during a compaction, and then refuse all
writes (https://github.com/etcd-io/etcd/issues/15919)."""
_FIRST_WITH_FEATURE_GATES: Version = (3, 6, 0)


def find_debian_package_version(image_name: str) -> str:
    """Return the version of etcd's package for one of Debian's images, or an empty string for any other image."""
    name = _DEBIAN_IMAGE_NAME_PATTERN.fullmatch(image_name)
    return _DEBIAN_ETCD_VERSIONS.get(name[1], "") if name else ""


def build_archive_name(version: str, architecture: str) -> str:
    """Build the file name of a release's Linux archive."""
    return f"etcd-v{version}-linux-{architecture}.tar.gz"


def build_archive_url(version: str, architecture: str) -> str:
    """Build the download URL of a release's Linux archive."""
    return f"{RELEASE_URL_TEMPLATE.format(version=version)}/{build_archive_name(version, architecture)}"


def parse_checksums(text: str, version: str) -> dict[str, str]:
    """Parse a release's ``SHA256SUMS`` file, and return the checksums of its Linux archives by architecture.

    Raises ValueError if the file lists no such archive.
    """
    entries = re.findall(r"^([0-9a-f]{64})\s+\*?(\S+)", text, re.MULTILINE)
    if not entries:
        raise ValueError("is not a list of SHA-256 checksums")

    by_architecture = {
        file.partition("-linux-")[2].partition(".")[0]: (file, checksum) for checksum, file in entries
    }
    archives = {
        architecture: checksum
        for architecture, (file, checksum) in by_architecture.items()
        if file == build_archive_name(version, architecture)
    }
    if not archives:
        raise ValueError("has no archive for Linux")
    return archives


def find_newer_patch_release(version: str, known: Iterable[str]) -> str:
    """Return the newest release in ``known`` that is a later patch of ``version``, or an empty string."""
    current = parse_version(version)
    newer = [
        release
        for release in _parse_versions(known)
        if current and release[:2] == current[:2] and release > current
    ]
    return _format_version(max(newer)) if newer else ""


def uses_archives_by_default(version: str) -> bool:
    """Return whether a cluster of this version installs etcd's official archives by default.

    An older cluster uses the etcd of its Linux distribution.
    """
    current = parse_version(version)
    return current is not None and current[:2] >= min(_parse_versions(ARCHIVE_CHECKSUMS))[:2]


def substitute_architecture_in_url(url: str, architecture: str) -> str:
    """Replace the placeholder ``{arch}`` in an archive's URL with etcd's name for a CPU architecture.

    ``architecture`` is the name that EC2 or ``uname -m`` uses, such as ``x86_64``.
    """
    return url.replace("{arch}", {"x86_64": "amd64", "aarch64": "arm64"}.get(architecture, architecture))


def choose_etcd_source(
    requested: EtcdVersion, install_method: str, user_config: bytes, voters: Iterable[str] | None
) -> EtcdSource:
    """Choose the version and the source of a new member's etcd.

    ``install_method`` is what the instance can install: ``archive``, ``image``, or nothing. ``user_config`` is the
    part of ``BaseUserData`` that configures etcd. ``voters`` contains the versions in the cluster that the member
    joins, or is None if the member bootstraps a cluster.

    Raises InvalidRequest if the instance cannot install the release, or if its checksum is unknown.
    """
    archives = {**requested.published, **ARCHIVE_CHECKSUMS}
    if requested.name:
        name = requested.name
    elif install_method in _USER_INSTALL_PATTERNS and not _USER_INSTALL_PATTERNS[install_method].search(
        user_config
    ):
        known = archives if install_method == "archive" else IMAGE_DIGESTS
        versions = _parse_versions([DEFAULT_VERSION] if voters is None else voters)
        name = _choose_release_of_same_minor_version(known, versions)
    else:
        name = DISTRIBUTION

    if name == DISTRIBUTION:
        return EtcdSource()
    if install_method == "archive" and (
        accepted_checksums := _select_checksums(requested.sha256, archives.get(name, {}))
    ):
        return EtcdSource(name, release=ReleaseArchive(build_archive_url(name, "{arch}"), accepted_checksums))
    if install_method == "image" and (digest := requested.sha256 or IMAGE_DIGESTS.get(name)):
        return EtcdSource(name, image=f"{IMAGE_NAME}@sha256:{digest}")
    raise InvalidRequest(_describe_uninstallable_version(name, install_method))


def choose_release_for_snapshot(
    written_by: str, requested: EtcdVersion, install_method: str
) -> ReleaseArchive:
    """Choose an etcd release that can read a snapshot, and return its archive.

    ``written_by`` is the version of the etcd that wrote the snapshot. The same release is preferred if its checksum
    is known, either from the built-in table or from ``requested``. The checksum that the user has set counts only
    if ``install_method`` is ``archive``. The fallback is the newest known release of the same minor version, or of
    the next one.

    Raises Refused if all known releases are older, because they cannot read the data.
    """
    version = parse_version(written_by) or (0, 0, 0)
    archives = {
        name: _select_checksums("", by_architecture) for name, by_architecture in ARCHIVE_CHECKSUMS.items()
    }
    # The archives of etcd 3.4 lack etcdutl.
    if install_method == "archive" and requested.sha256 and not is_3_4(requested.name):
        archives[requested.name] = (requested.sha256,)
    # Published releases have a checksum for each architecture. This matters because the function's architecture may
    # differ from that of the members.
    archives |= {
        name: _select_checksums("", by_architecture) for name, by_architecture in requested.published.items()
    }

    versions = {release: name for name in archives if (release := parse_version(name))}
    minor = min((release[:2] for release in versions if release[:2] >= version[:2]), default=None)
    if minor is None:
        raise Refused(
            f"it cannot be checked, because the sha256 of etcd {written_by} is not known",
            f"deploy a newer release of the stack, or set EtcdVersion={written_by}#sha256=...",
        )

    name = (
        written_by
        if written_by in archives
        else versions[max(version for version in versions if version[:2] == minor)]
    )
    return ReleaseArchive(build_archive_url(name, "{arch}"), archives[name])


def _select_checksums(user_checksum: str, known_checksums: Mapping[str, str]) -> tuple[str, ...]:
    """Return the user's checksum if there is one, or otherwise the known checksums of all architectures."""
    return (user_checksum,) if user_checksum else tuple(known_checksums.values())


def _choose_release_of_same_minor_version(known: Iterable[str], voters: list[Version]) -> str:
    """Return the newest release in ``known`` that has the lowest minor version among the cluster's voters.

    A new member with that release does not upgrade the cluster. If the cluster is older than all known releases,
    the result is ``DISTRIBUTION``. That is also the result if no voter responds, but no member can join in that
    case.

    Raises InvalidRequest if no release of a newer cluster's minor version is known.
    """
    releases = {version: name for name in known if (version := parse_version(name))}
    minor = min(voters, default=(0, 0, 0))[:2]
    if minor < min(releases)[:2]:
        return DISTRIBUTION
    if matching := [version for version in releases if version[:2] == minor]:
        return releases[max(matching)]
    text = ".".join(map(str, minor))
    raise InvalidRequest(
        f"the cluster runs etcd {text}, and no sha256 of its releases is known: set EtcdVersion to a release with its"
        f" sha256, like {text}.1#sha256=..."
    )


def describe_upgrade_with_digest(version: str) -> str:
    """Describe how to upgrade to a release of the container image whose digest is not built in."""
    image = f"{IMAGE_NAME}:v{version}"
    return (
        f"etcd publishes no digest of its image {image}. Read it with docker buildx imagetools inspect {image},"
        f" then run etcd-resize upgrade {version}#sha256=<the digest>"
    )


def _describe_uninstallable_version(name: str, install_method: str) -> str:
    if install_method not in _USER_INSTALL_PATTERNS:
        return f"EtcdVersion {name} does not work with this Dialect, whose image has its own etcd: leave it empty"
    source = (
        f"the release's {CHECKSUMS_FILE}"
        if install_method == "archive"
        else f"the digest of {IMAGE_NAME}:v{name}"
    )
    return (
        f"the sha256 of etcd {name} is not known:"
        f" set EtcdVersion={name}#sha256=... with the checksum from {source}"
    )


def build_corruption_check_settings(version: str, user_config: bytes) -> tuple[tuple[str, str], ...]:
    """Build the environment variable that makes etcd compare its data with its peers at each compaction.

    The variable depends on ``version``. etcd 3.5 ignores the new form, and 3.7 ignores the old form. etcd 3.6
    accepts either, but does not start with both. The result is therefore empty if ``user_config`` already
    configures a check (https://etcd.io/docs/v3.6/op-guide/data_corruption/).

    etcd's other check, which runs at startup, stays disabled. It makes all other members hash their whole database,
    during which they accept no writes. It also makes members that start at the same time wait several seconds for
    each other.
    """
    if _CORRUPTION_CHECK_PATTERN.search(user_config):
        return ()

    parsed = parse_version(version)
    if parsed and _FIRST_WITH_HASH_CHECK <= parsed < _FIRST_WITH_RELIABLE_HASH_CHECK:
        return ()
    if parsed and parsed >= _FIRST_WITH_FEATURE_GATES:
        return (("ETCD_FEATURE_GATES", "CompactHashCheck=true"),)
    return (("ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED", "true"),)
