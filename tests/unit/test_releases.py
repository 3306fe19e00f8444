"""Which etcd a new member gets. It depends on the cluster's version, the user's settings and the known sha256 sums."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_resize.errors import REASON_LIMIT, InvalidRequest
from etcd_resize.etcd import releases
from etcd_resize.etcd.releases import ARCHIVES, DISTRIBUTION, IMAGES, choose, corruption_checks
from etcd_resize.model.specs import EtcdSource, EtcdVersion, Release

ANY = EtcdVersion()
SUM = "5" * 64
FOLDER = "https://github.com/etcd-io/etcd/releases/download"


@pytest.mark.parametrize(
    ("form", "voters", "version"),
    [
        ("archive", None, "3.6.17"),
        ("archive", ["3.5.16", "3.5.16"], "3.5.36"),
        ("archive", ["3.6.5"], "3.6.17"),
        ("archive", ["3.7.4"], "3.7.4"),
        ("archive", ["3.6.17", "3.5.36", ""], "3.5.36"),  # during an upgrade, with a dead member
        ("archive", ["3.4.23"], ""),
        ("archive", ["", ""], ""),
        ("image", None, "3.6.17"),
        ("image", ["3.6.17"], "3.6.17"),
        ("image", ["3.5.33"], ""),
        ("", None, ""),
        ("", ["3.6.17"], ""),
    ],
)
def test_a_member_gets_the_minor_version_of_its_cluster_and_a_new_cluster_gets_3_6(
    form: str, voters: Sequence[str] | None, version: str
) -> None:
    assert choose(ANY, form, b"", voters).version == version


@given(minor=st.sampled_from([5, 6, 7]), patch=st.integers(0, 99))
def test_chosen_release_can_join_cluster(minor: int, patch: int) -> None:
    voters = [f"3.{minor}.{patch}"]
    assert releases.obstacle(choose(ANY, "archive", b"", voters).version, voters) is None


def test_an_archive_comes_with_the_sum_of_each_architecture_because_only_the_machine_knows_its_own() -> None:
    archive = Release(
        f"{FOLDER}/v3.6.17/etcd-v3.6.17-linux-{{arch}}.tar.gz", tuple(ARCHIVES["3.6.17"].values())
    )
    assert choose(EtcdVersion("3.6.17"), "archive", b"", ["3.5.36"]) == EtcdSource("3.6.17", release=archive)
    assert len(archive.sums) == len(releases.ARCHITECTURES)


def test_an_image_comes_with_its_digest() -> None:
    image = f"quay.io/coreos/etcd@sha256:{IMAGES['3.7.4']}"
    assert choose(EtcdVersion("3.7.4"), "image", b"", ["3.6.17"]) == EtcdSource("3.7.4", image=image)


def test_unknown_release_is_accepted_with_checksum() -> None:
    newer = EtcdVersion("3.9.1", SUM)
    archive = Release(f"{FOLDER}/v3.9.1/etcd-v3.9.1-linux-{{arch}}.tar.gz", (SUM,))
    assert choose(newer, "archive", b"", ["3.8.2"]) == EtcdSource("3.9.1", release=archive)
    assert choose(newer, "image", b"", ["3.8.2"]).image == f"quay.io/coreos/etcd@sha256:{SUM}"


@pytest.mark.parametrize("form", ["archive", "image", ""])
def test_distribution_etcd_is_default_source(form: str) -> None:
    assert choose(EtcdVersion(DISTRIBUTION), form, b"", None) == EtcdSource()


@pytest.mark.parametrize(
    ("form", "base"),
    [
        ("archive", b"#cloud-config\npackages: [[etcd-server, 3.5.16-4]]\n"),
        ("image", b'Environment=\\"ETCD_IMAGE_TAG=v3.6.5\\"'),
    ],
)
def test_a_document_that_brings_an_etcd_goes_on_doing_so_until_a_version_is_named(
    form: str, base: bytes
) -> None:
    assert choose(ANY, form, base, ["3.6.5"]) == EtcdSource()
    assert choose(EtcdVersion("3.6.17"), form, base, ["3.6.5"]).version == "3.6.17"


@pytest.mark.parametrize(
    "line", [b"curl http://etcd-server:2379", b"- etcd-server-x", b"hostname: etcd-server"]
)
def test_a_host_called_like_the_package_brings_no_etcd(line: bytes) -> None:
    assert choose(ANY, "archive", line, None).release


@pytest.mark.parametrize(
    ("wanted", "form", "voters", "sentence"),
    [
        ("3.6.99", "archive", None, "set EtcdVersion=3.6.99#sha256=... with the sum from the release's SHA256SUMS"),
        ("3.5.36", "image", None, "3.5.36#sha256=... with the sum from the digest of quay.io/coreos/etcd:v3.5.36"),
        ("", "archive", ["3.8.2"], "the cluster runs etcd 3.8, and no sha256 of its releases is known"),
        ("3.6.17", "", None, "EtcdVersion 3.6.17 does not work with this Dialect"),
    ],
)  # fmt: skip
def test_release_without_known_checksum_is_refused_with_remedy(
    wanted: str, form: str, voters: Sequence[str] | None, sentence: str
) -> None:
    with pytest.raises(InvalidRequest) as refused:
        choose(EtcdVersion(wanted), form, b"", voters)
    assert sentence in str(refused.value)
    assert len(str(refused.value)) < REASON_LIMIT


@pytest.mark.parametrize(
    ("version", "variable"),
    [
        ("3.7.4", ("ETCD_FEATURE_GATES", "CompactHashCheck=true")),
        ("3.6.0", ("ETCD_FEATURE_GATES", "CompactHashCheck=true")),
        ("3.5.36", ("ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED", "true")),
        ("", ("ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED", "true")),
    ],
)
def test_members_compare_their_data_at_a_compaction_and_not_at_a_start_which_stops_all_writes(
    version: str, variable: tuple[str, str]
) -> None:
    assert corruption_checks(version, b"") == (variable,)
    assert corruption_checks(version, b"path: /etc/etcd/a\nARGS=--feature-gates=Fast=true") == (variable,)


@pytest.mark.parametrize(
    "own",
    [
        b"ETCD_FEATURE_GATES=LeaseCheckpoint=true",
        b"--experimental-initial-corrupt-check",
        b"DAEMON_ARGS=--feature-gates=A=true",
    ],
)
def test_corruption_checks_of_user_win(own: bytes) -> None:
    assert corruption_checks("3.6.17", own) == ()
