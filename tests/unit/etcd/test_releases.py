"""Test which etcd a new member gets, given the cluster's version, the settings and the known checksums."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_resize.errors import InvalidRequest
from etcd_resize.etcd import releases
from etcd_resize.etcd.releases import (
    ARCHIVE_CHECKSUMS,
    DISTRIBUTION,
    IMAGE_DIGESTS,
    build_corruption_check_settings,
    choose_etcd_source,
)
from etcd_resize.model.specs import EtcdSource, EtcdVersion, ReleaseArchive

UNPINNED = EtcdVersion()
CHECKSUM = "5" * 64
DOWNLOAD_URL = "https://github.com/etcd-io/etcd/releases/download"


@pytest.mark.parametrize(
    ("form", "voters", "version"),
    [
        ("archive", None, "3.6.18"),
        ("archive", ["3.5.16", "3.5.16"], "3.5.37"),
        ("archive", ["3.6.5"], "3.6.18"),
        ("archive", ["3.7.4"], "3.7.5"),
        ("archive", ["3.6.17", "3.5.37", ""], "3.5.37"),  # during an upgrade, with a dead member
        ("archive", ["3.4.23"], ""),
        ("archive", ["", ""], ""),
        ("image", None, "3.6.17"),
        ("image", ["3.6.17"], "3.6.17"),
        ("image", ["3.6.18"], "3.6.17"),
        ("image", ["3.7.5"], "3.7.4"),
        ("image", ["3.5.33"], ""),
        ("", None, ""),
        ("", ["3.6.17"], ""),
    ],
)
def test_a_member_gets_the_minor_version_of_its_cluster_and_a_new_cluster_gets_3_6(
    form: str, voters: Sequence[str] | None, version: str
) -> None:
    assert choose_etcd_source(UNPINNED, form, b"", voters).version == version


@given(minor=st.sampled_from([5, 6, 7]), patch=st.integers(0, 99))
def test_chosen_release_can_join_cluster(minor: int, patch: int) -> None:
    voters = [f"3.{minor}.{patch}"]
    assert (
        releases.find_version_conflict(choose_etcd_source(UNPINNED, "archive", b"", voters).version, voters)
        is None
    )


def test_archive_has_checksums_for_all_architectures() -> None:
    """Only the instance knows its own architecture."""
    archive = ReleaseArchive(
        f"{DOWNLOAD_URL}/v3.6.17/etcd-v3.6.17-linux-{{arch}}.tar.gz",
        tuple(ARCHIVE_CHECKSUMS["3.6.17"].values()),
    )
    assert choose_etcd_source(EtcdVersion("3.6.17"), "archive", b"", ["3.5.37"]) == EtcdSource(
        "3.6.17", release=archive
    )
    assert len(archive.checksums) == len(releases.ARCHITECTURES)


def test_an_image_comes_with_its_digest() -> None:
    image = f"quay.io/coreos/etcd@sha256:{IMAGE_DIGESTS['3.7.4']}"
    assert choose_etcd_source(EtcdVersion("3.7.4"), "image", b"", ["3.6.17"]) == EtcdSource(
        "3.7.4", image=image
    )


def test_unknown_release_is_accepted_with_checksum() -> None:
    newer = EtcdVersion("3.9.1", CHECKSUM)
    archive = ReleaseArchive(f"{DOWNLOAD_URL}/v3.9.1/etcd-v3.9.1-linux-{{arch}}.tar.gz", (CHECKSUM,))
    assert choose_etcd_source(newer, "archive", b"", ["3.8.2"]) == EtcdSource("3.9.1", release=archive)
    assert (
        choose_etcd_source(newer, "image", b"", ["3.8.2"]).image == f"quay.io/coreos/etcd@sha256:{CHECKSUM}"
    )


@pytest.mark.parametrize("form", ["archive", "image", ""])
def test_distribution_etcd_is_default_source(form: str) -> None:
    assert choose_etcd_source(EtcdVersion(DISTRIBUTION), form, b"", None) == EtcdSource()


@pytest.mark.parametrize(
    ("form", "base"),
    [
        ("archive", b"#cloud-config\npackages: [[etcd-server, 3.5.16-4]]\n"),
        ("image", b'Environment=\\"ETCD_IMAGE_TAG=v3.6.5\\"'),
    ],
)
def test_etcd_from_base_user_data_is_used_until_version_is_set(form: str, base: bytes) -> None:
    assert choose_etcd_source(UNPINNED, form, base, ["3.6.5"]) == EtcdSource()
    assert choose_etcd_source(EtcdVersion("3.6.17"), form, base, ["3.6.5"]).version == "3.6.17"


@pytest.mark.parametrize(
    "line", [b"curl http://etcd-server:2379", b"- etcd-server-x", b"hostname: etcd-server"]
)
def test_host_named_like_etcd_package_is_not_mistaken_for_it(line: bytes) -> None:
    assert choose_etcd_source(UNPINNED, "archive", line, None).release


@pytest.mark.parametrize(
    ("wanted", "form", "voters", "sentence"),
    [
        (
            "3.6.99",
            "archive",
            None,
            "set EtcdVersion=3.6.99#sha256=... with the checksum from the release's SHA256SUMS",
        ),
        ("3.5.37", "image", None, "3.5.37#sha256=... with the checksum from the digest of quay.io/coreos/etcd:v3.5.37"),
        ("", "archive", ["3.8.2"], "the cluster runs etcd 3.8, and no sha256 of its releases is known"),
        ("3.6.17", "", None, "EtcdVersion 3.6.17 does not work with this Dialect"),
    ],
)  # fmt: skip
def test_release_without_known_checksum_is_refused_with_remedy(
    wanted: str, form: str, voters: Sequence[str] | None, sentence: str
) -> None:
    with pytest.raises(InvalidRequest) as refused:
        choose_etcd_source(EtcdVersion(wanted), form, b"", voters)
    assert sentence in str(refused.value)


@pytest.mark.parametrize("version", ["3.5.6", "3.5.9"])
def test_corruption_check_stays_off_where_a_restart_can_raise_a_false_alarm(version: str) -> None:
    assert build_corruption_check_settings(version, b"") == ()


@pytest.mark.parametrize(
    ("version", "variable"),
    [
        ("3.5.10", ("ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED", "true")),
        ("3.7.4", ("ETCD_FEATURE_GATES", "CompactHashCheck=true")),
        ("3.6.0", ("ETCD_FEATURE_GATES", "CompactHashCheck=true")),
        ("3.5.37", ("ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED", "true")),
        ("", ("ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED", "true")),
    ],
)
def test_corruption_check_runs_at_compaction_and_not_at_startup(
    version: str, variable: tuple[str, str]
) -> None:
    """A check at startup stops all writes."""
    assert build_corruption_check_settings(version, b"") == (variable,)
    assert build_corruption_check_settings(version, b"path: /etc/etcd/a\nARGS=--feature-gates=Fast=true") == (
        variable,
    )


@pytest.mark.parametrize(
    "own",
    [
        b"ETCD_FEATURE_GATES=LeaseCheckpoint=true",
        b"--experimental-initial-corrupt-check",
        b"DAEMON_ARGS=--feature-gates=A=true",
        b"  --feature-gates=CompactHashCheck=false",
        b"--compact-hash-check-time=2m --experimental-compact-hash-check-enabled=false",
    ],
)
def test_corruption_checks_of_user_win(own: bytes) -> None:
    assert build_corruption_check_settings("3.6.17", own) == ()


@pytest.mark.parametrize(
    "own", [b"ETCD_COMPACT_HASH_CHECK_TIME=2m", b"etcdutl snapshot restore --skip-hash-check backup.db"]
)
def test_option_with_a_similar_name_keeps_the_corruption_check_on(own: bytes) -> None:
    assert build_corruption_check_settings("3.6.17", own) == (
        ("ETCD_FEATURE_GATES", "CompactHashCheck=true"),
    )
