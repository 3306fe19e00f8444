"""The releases of etcd: which versions can be in one cluster, the steps of an upgrade, and known checksums. PURE.

etcd's own rule is to upgrade one minor version at a time, and never back
(https://etcd.io/docs/v3.6/upgrades/upgrade_3_6/). A new member that is older than the cluster does not start, not even
after ``etcdctl downgrade enable``: etcd's guide to downgrades is only for existing members. ``SERIES`` has the other
rules, with their sources.

This needs only Python's own library, because ``scripts/tools/etcd.py`` reads the table before anything is installed. A
checksum is in the table if independent projects have the same one, or if one of them took it from the release's own
``SHA256SUMS``. ``make etcd-sums`` compares the table with these files.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import TypeAlias

from etcd_resize.errors import InvalidRequest, Refused
from etcd_resize.model.specs import EtcdSource, EtcdVersion, Release

Version: TypeAlias = tuple[int, int, int]

FIRST_WITH_LEARNERS: Version = (3, 4, 0)
"""An earlier version adds a voter if it is asked for a learner (https://etcd.io/docs/v3.4/learning/design-learner/)."""


@dataclass(frozen=True)
class Series:
    """The releases of one minor version."""

    newest: Version
    sound: Version = FIRST_WITH_LEARNERS
    """The first release without the ``flaw``."""
    flaw: str = ""
    """What releases before ``sound`` can do, for an error message."""
    beside: Version = FIRST_WITH_LEARNERS
    """The first release of the previous minor version that can be in one cluster with this one."""
    danger: str = ""
    """What a release before ``beside`` would cause in that cluster, for an error message."""


SERIES = {
    (3, 4): Series(newest=(3, 4, 45)),
    (3, 5): Series(
        newest=(3, 5, 36),
        # https://github.com/etcd-io/etcd/pull/13908, and after it https://github.com/etcd-io/etcd/pull/14733
        sound=(3, 5, 6),
        flaw="can lose data in a crash",
    ),
    (3, 6): Series(
        newest=(3, 6, 17),
        # https://github.com/etcd-io/etcd/issues/20340
        sound=(3, 6, 4),
        flaw="may not start again after members were replaced",
        # 3.6 reads the members from another store, in which earlier releases have lost promotions and removals:
        # https://etcd.io/blog/2025/upgrade_from_3.5_to_3.6_issue/ https://etcd.io/blog/2025/zombie_members_upgrade/
        beside=(3, 5, 26),
        danger="could bring removed members back",
    ),
    (3, 7): Series(
        newest=(3, 7, 4),
        # https://github.com/etcd-io/etcd/pull/22804
        sound=(3, 7, 4),
        flaw="can panic when it reads the log of an older etcd",
        # https://etcd.io/docs/v3.7/upgrades/upgrade_3_7/
        beside=(3, 6, 11),
        danger="is not supported by etcd",
    ),
}

DEFRAGMENTS: dict[tuple[int, int], Version] = {(3, 5): (3, 5, 23), (3, 6): (3, 6, 5)}
"""From these releases on, a member does not damage its data if it receives a snapshot during a defragmentation
(https://github.com/etcd-io/etcd/blob/main/CHANGELOG/CHANGELOG-3.6.md)."""

_NUMBERS = re.compile(r"(?<![0-9.])v?([0-9]+)\.([0-9]+)\.([0-9]+)")


def parse(text: str) -> Version | None:
    """The version in an answer like ``3.5.16``; None if there is none."""
    match = _NUMBERS.match(text)
    return (int(match[1]), int(match[2]), int(match[3])) if match else None


def of_release(url: str) -> str:
    """The version that an archive or an image is named after, as in ``etcd-v3.5.30-linux-arm64.tar.gz``, or nothing."""
    named = re.search(r"[-:]v([0-9]+\.[0-9]+\.[0-9]+)(?=[-.@]|$)", url)
    return named[1] if named else ""


def obstacle(new_member: str, voters: Iterable[str]) -> Refused | None:
    """Why a member of the version ``new_member`` must not join ``voters``, and what to do; None if it may.

    Without ``voters``, it starts a cluster. An unknown version is no obstacle.
    """
    new, versions = parse(new_member), _parsed(voters)
    if versions and min(versions) < FIRST_WITH_LEARNERS:
        return Refused(
            f"etcd {_text(min(versions))} has no learners, so no member can join safely",
            "upgrade the cluster to 3.4 first, see https://etcd.io/docs/v3.4/upgrades/upgrade_3_4/",
        )
    if new is None or not (reason := _reason(new, versions)):
        return None
    step = _next(new, versions)
    if min(versions, default=step) < step and step[:2] < new[:2]:
        return Refused(reason, f"replace all members with {_text(step)} first")
    return Refused(reason, f"use {_text(step)}")


def next_step(requested: str, voters: Iterable[str]) -> str:
    """The version that new members can have now, on the way of the ``voters`` to ``requested``.

    When all members have it, ask again. If they have it already, no way to ``requested`` is known.
    """
    new, versions = parse(requested), _parsed(voters)
    return _text(_next(new, versions)) if new else requested


def defragments_safely(text: str) -> bool:
    """Whether a member of this version can be defragmented automatically."""
    version = parse(text)
    return version is not None and version >= DEFRAGMENTS.get(version[:2], max(DEFRAGMENTS.values()))


def data_obstacle(etcd: str, data: str, setting: str = "EtcdVersion") -> Refused | None:
    """Why a cluster of the version ``etcd`` cannot start from ``data`` of another version, and what to do; else None.

    From 3.6 on etcd does not start on data of a newer minor version (``Validate`` in its ``storage/schema/schema.go``).
    3.5 does, but cannot be upgraded to 3.6 after that. An unknown version is no obstacle.

    ``setting``: the parameter that decides the etcd of new members.
    """
    new, old = parse(etcd), parse(data)
    if new is None or old is None or new[:2] >= old[:2]:
        return None
    series = SERIES.get(old[:2])
    newest = _text(series.newest if series else old)
    return Refused(
        f"its data is from etcd {_text(old)}, too new for {_text(new)}", f"set {setting} to {newest}"
    )


def _next(target: Version, versions: Collection[Version]) -> Version:
    lowest = min(versions, default=target)
    highest = max(target, lowest)
    releases = [series.newest for minor, series in SERIES.items() if lowest[:2] <= minor <= highest[:2]]
    steps = [target, *sorted((release for release in releases if release > lowest), reverse=True)]
    return next((step for step in steps if not _reason(step, versions)), lowest)


def _reason(new: Version, versions: Collection[Version]) -> str:
    lowest, highest = min(versions, default=new), max(versions, default=new)
    if new[:2] < lowest[:2]:
        return (
            f"etcd {_text(new)} is older than the cluster's {_text(lowest)}, and a new member cannot downgrade a"
            " cluster (https://etcd.io/docs/v3.6/downgrades/)"
        )
    if new[:2] > (lowest[0], lowest[1] + 1):
        return f"etcd {_text(new)} is more than one minor version above {_text(lowest)}"
    for older, newer in ((lowest, new), (new, highest)):
        series = SERIES.get(newer[:2])
        if series and older[:2] < newer[:2] and older < series.beside:
            return f"etcd {_text(newer)} beside {_text(older)} {series.danger}"
    series = SERIES.get(new[:2])
    return f"etcd {_text(new)} {series.flaw}" if series and new < series.sound else ""


def _parsed(voters: Iterable[str]) -> list[Version]:
    return [version for text in voters if (version := parse(text))]


def _text(version: Version) -> str:
    return ".".join(map(str, version))


FOLDER = "https://github.com/etcd-io/etcd/releases/download/v{version}"
SUMS = "SHA256SUMS"
"""The file beside the archives of a release that has the sum of each."""
ARCHITECTURES = ("amd64", "arm64")

ARCHIVES: dict[str, dict[str, str]] = {
    "3.7.4": {
        "amd64": "a0d47d07d081c12611fe69dc81a16ae8dd758401c0fe3a83d508823a1dac558e",
        "arm64": "3f5d12a3b4119141bd5bc80a0a895100d049d6c85a2c76b1bb767204a899024a",
    },
    "3.6.17": {
        "amd64": "5c6365e03d0c81f605458f3f9a115f6daaebca08d1fb42d3ab0f1a38fd30909c",
        "arm64": "cb49ad3c3a722957c8ddfd77870539f7db89d00c2a970c014dead2cb62792814",
    },
    "3.6.14": {
        "amd64": "ffe840ff9295808e88cce2794a18a5ac87f12a5203c8314d0bf6aa119b41bac5",
        "arm64": "fa1b80565ee6fc2df1ae6f57a508b221f3ecc7d591c317c581cd8281b0842b3e",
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
"""The releases that are known without asking GitHub."""

IMAGES: dict[str, str] = {
    "3.7.4": "641c8cb2492aedf4c693b20029a56f325f9b18754bb7dc9f6eac22c99786228c",
    "3.6.17": "316f5d367455f75a327f9dc72f669cbf645651859fa2e272f692a1f2dee6f5c9",
}
"""The digest of each release's container image in ``IMAGE_NAME``. It is for all architectures."""
IMAGE_NAME = "quay.io/coreos/etcd"

FIRST = "3.6.17"
"""The etcd of a new cluster."""
DISTRIBUTION = "distribution"
"""The etcd of the instance's operating system: Debian's package, or the image that Flatcar's unit names."""

_INSTALLED = (
    rb"""^(?:packages:|.{0,999}\binstall\b|\s*-\s)(?:.{0,999}[\s\["',])?etcd-server(?=[\s"',\]=/]|$)"""
)
_OWN = {"archive": re.compile(_INSTALLED, re.MULTILINE), "image": re.compile(rb"\bETCD_IMAGE")}
"""What the user's own UserData contains if it installs etcd itself. It had to before there was an EtcdVersion."""
_CHECKS = re.compile(
    rb"^(?=.*(?:etcd|DAEMON_ARGS)).*feature.gates|corrupt.?check|hash.?check", re.IGNORECASE | re.MULTILINE
)
"""Kubernetes and other programs have feature gates, too."""
_FIRST_WITH_GATES: Version = (3, 6, 0)


def archive_name(version: str, architecture: str) -> str:
    """What the archive of a release for Linux is called."""
    return f"etcd-v{version}-linux-{architecture}.tar.gz"


def archive_url(version: str, architecture: str) -> str:
    """The URL of the archive of a release for Linux."""
    return f"{FOLDER.format(version=version)}/{archive_name(version, architecture)}"


def checksums(text: str, version: str) -> dict[str, str]:
    """The sha256 of a release's archives for Linux, by architecture. ``text``: the content of its ``SUMS``.

    Raises ValueError if it has none.
    """
    sums = re.findall(r"^([0-9a-f]{64})\s+\*?(\S+)", text, re.MULTILINE)
    if not sums:
        raise ValueError("is no list of sha256 sums")
    by_architecture = {
        file.partition("-linux-")[2].partition(".")[0]: (file, checksum) for checksum, file in sums
    }
    archives = {
        architecture: checksum
        for architecture, (file, checksum) in by_architecture.items()
        if file == archive_name(version, architecture)
    }
    if not archives:
        raise ValueError("has no archive for Linux")
    return archives


def newest_patch(version: str, known: Iterable[str]) -> str:
    """The newest ``known`` release of the same minor version; empty if none is newer than ``version``."""
    current = parse(version)
    newer = [
        release for release in _parsed(known) if current and release[:2] == current[:2] and release > current
    ]
    return _text(max(newer)) if newer else ""


def has_archives(version: str) -> bool:
    """Whether a cluster of this version gets etcd's archives by default. An older one has its distribution's etcd."""
    current = parse(version)
    return current is not None and current[:2] >= min(_parsed(ARCHIVES))[:2]


def of_machine(url: str, architecture: str) -> str:
    """The URL of an archive for one architecture, as EC2 or ``uname -m`` calls it."""
    return url.replace("{arch}", {"x86_64": "amd64", "aarch64": "arm64"}.get(architecture, architecture))


def choose(requested: EtcdVersion, form: str, base: bytes, voters: Iterable[str] | None) -> EtcdSource:
    """The etcd of a new member.

    ``form`` is what its instance can install: an ``archive``, an ``image``, or nothing. ``base`` is the part of the
    user's own UserData that configures etcd. ``voters`` are the versions in the cluster that it joins, None if it
    starts one. Raises InvalidRequest for a release that the instance cannot install, or whose sha256 is not known.
    """
    archives = {**requested.published, **ARCHIVES}
    if requested.name:
        name = requested.name
    elif form in _OWN and not _OWN[form].search(base):
        known = archives if form == "archive" else IMAGES
        name = FIRST if voters is None else _fitting(known, _parsed(voters))
    else:
        name = DISTRIBUTION
    if name == DISTRIBUTION:
        return EtcdSource()
    if form == "archive" and (sums := _sums(requested.sha256, archives.get(name, {}))):
        return EtcdSource(name, release=Release(archive_url(name, "{arch}"), sums))
    if form == "image" and (digest := requested.sha256 or IMAGES.get(name)):
        return EtcdSource(name, image=f"{IMAGE_NAME}@sha256:{digest}")
    raise InvalidRequest(_unknown(name, form))


def reading(written_by: str, requested: EtcdVersion, form: str) -> Release:
    """The archive of the etcd that restores a snapshot. An etcd of the version ``written_by`` has written the snapshot.

    It is the same release if its sha256 is known, here or in ``requested`` for new members that install an archive
    (``form``). Else it is the newest release of that minor version, or of the next one. Raises Refused if all known
    releases are older, because they cannot read the data.
    """
    version = parse(written_by) or (0, 0, 0)
    archives = {name: _sums("", sums) for name, sums in ARCHIVES.items()}
    if form == "archive" and requested.sha256:
        archives[requested.name] = (requested.sha256,)
    # they have a sum for each architecture: that of the function may differ from that of the members
    archives |= {name: _sums("", sums) for name, sums in requested.published.items()}
    versions = {release: name for name in archives if (release := parse(name))}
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
    return Release(archive_url(name, "{arch}"), archives[name])


def _sums(checksum: str, checksums: Mapping[str, str]) -> tuple[str, ...]:
    return (checksum,) if checksum else tuple(checksums.values())


def _fitting(known: Iterable[str], voters: list[Version]) -> str:
    """The newest release of the minor version that the cluster runs, so that a join is no upgrade.

    If the cluster is older than all known releases, it is the distribution's etcd. That is also so if no voter answers,
    but then nobody joins.
    """
    releases = {version: name for name in known if (version := parse(name))}
    minor = min(voters, default=(0, 0, 0))[:2]
    if minor < min(releases)[:2]:
        return DISTRIBUTION
    if fitting := [version for version in releases if version[:2] == minor]:
        return releases[max(fitting)]
    text = ".".join(map(str, minor))
    raise InvalidRequest(
        f"the cluster runs etcd {text}, and no sha256 of its releases is known: set EtcdVersion to a release with its"
        f" sha256, like {text}.1#sha256=..."
    )


def _unknown(name: str, form: str) -> str:
    if form not in _OWN:
        return f"EtcdVersion {name} does not work with this Dialect, whose image has its own etcd: leave it empty"
    source = f"the release's {SUMS}" if form == "archive" else f"the digest of {IMAGE_NAME}:v{name}"
    return f"the sha256 of etcd {name} is not known: set EtcdVersion={name}#sha256=... with the sum from {source}"


def corruption_checks(version: str, base: bytes) -> tuple[tuple[str, str], ...]:
    """The variable with which etcd compares its data with its peers at each compaction, as ``version`` wants it.

    3.7 ignores the old form and 3.5 the new one. 3.6 takes either, and does not start with both. So there is none if
    the user's own UserData has one (https://etcd.io/docs/v3.6/op-guide/data_corruption/).

    etcd's other check, at its start, stays off. For it, all other members hash their whole database, and take no writes
    meanwhile. And members that start at the same time wait for each other for seconds.
    """
    if _CHECKS.search(base):
        return ()
    parsed = parse(version)
    if parsed and parsed >= _FIRST_WITH_GATES:
        return (("ETCD_FEATURE_GATES", "CompactHashCheck=true"),)
    return (("ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED", "true"),)
