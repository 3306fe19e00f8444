"""Test which etcd versions may be mixed in one cluster, and the error message for those that may not."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from etcd_resize.etcd import releases

DOWNGRADE_GUIDE_URL = "https://etcd.io/docs/v3.6/downgrades/"
UPGRADE_GUIDE_URL = "https://etcd.io/docs/v3.4/upgrades/upgrade_3_4/"


@pytest.mark.parametrize(
    ("newcomer", "voters"),
    [
        ("3.5.30", ["3.5.16", "3.5.16"]),
        ("3.5.16", ["3.5.30"]),  # an older patch release does not downgrade the cluster
        ("3.5.16", ["3.4.23", "3.4.23"]),
        ("3.4.23", ["3.4.23", "3.5.16"]),  # during an upgrade, the cluster's version is still 3.4
        ("3.6.5", ["3.5.26", "3.5.30"]),
        ("3.6.5", ["3.6.0", "3.6.5"]),
        ("", ["3.5.16"]),
        ("3.5.16", ["", ""]),
        ("unknown", ["3.5.16"]),
    ],
)
def test_a_skew_of_one_minor_upwards_is_allowed(newcomer: str, voters: list[str]) -> None:
    assert releases.find_version_conflict(newcomer, voters) is None


@pytest.mark.parametrize(
    ("newcomer", "voters", "message"),
    [
        (
            "3.7.4",
            ["3.5.16"],
            "etcd 3.7.4 is more than one minor version above 3.5.16: replace all members with 3.5.37 first",
        ),
        (
            "3.7.4",
            ["3.5.37", "3.6.17"],
            "etcd 3.7.4 is more than one minor version above 3.5.37: replace all members with 3.6.18 first",
        ),
        (
            "3.6.5",
            ["3.5.25", "3.5.30"],
            "etcd 3.6.5 beside 3.5.25 could bring removed members back: replace all members with 3.5.37 first",
        ),
        (
            "3.5.16",  # a distribution's package, in the middle of an upgrade
            ["3.5.37", "3.6.17"],
            "etcd 3.6.17 beside 3.5.16 could bring removed members back: use 3.5.37",
        ),
        (
            "3.7.4",
            ["3.6.10", "3.6.17"],
            "etcd 3.7.4 beside 3.6.10 is not supported by etcd: replace all members with 3.6.18 first",
        ),
        (
            "3.5.37",
            ["3.6.17"],
            (
                "etcd 3.5.37 is older than the cluster's 3.6.17, and a new member cannot downgrade a cluster"
                f" ({DOWNGRADE_GUIDE_URL}): use 3.6.18"
            ),
        ),
        ("3.5.5", ["3.4.23"], "etcd 3.5.5 can lose data in a crash: use 3.5.37"),
        ("3.6.3", [], "etcd 3.6.3 may not start again after members were replaced: use 3.6.18"),
        ("3.7.3", ["3.6.17"], "etcd 3.7.3 can panic when it reads the log of an older etcd: use 3.7.5"),
        (
            "4.0.0",
            ["3.7.5"],
            "etcd 4.0.0 is more than one minor version above 3.7.5: use 3.7.5",
        ),
        (
            "",  # etcd 3.3 would make any new member a voter immediately.
            ["3.3.25"],
            (
                "etcd 3.3.25 has no learners, so no member can join safely: upgrade the cluster to 3.4 first,"
                f" see {UPGRADE_GUIDE_URL}"
            ),
        ),
    ],
)
def test_a_refusal_says_why_and_names_the_next_step(newcomer: str, voters: list[str], message: str) -> None:
    assert str(releases.find_version_conflict(newcomer, voters)) == message


@pytest.mark.parametrize(
    ("etcd", "data", "message"),
    [
        ("3.6.17", "3.7.0", "its data is from etcd 3.7.0, too new for 3.6.17: set EtcdVersion to 3.7.5"),
        ("3.5.37", "3.6.0", "its data is from etcd 3.6.0, too new for 3.5.37: set EtcdVersion to 3.6.18"),
        ("3.7.4", "3.8.0", "its data is from etcd 3.8.0, too new for 3.7.4: set EtcdVersion to 3.8.0"),
        ("3.6.17", "3.6.0", ""),
        ("3.7.4", "3.6.0", ""),
        ("3.6.17", "", ""),
        ("", "3.7.0", ""),
    ],
)
def test_no_cluster_starts_from_the_data_of_a_newer_minor_version(etcd: str, data: str, message: str) -> None:
    assert str(releases.find_data_version_conflict(etcd, data) or "") == message


def build_version_strategy(*minors: int) -> st.SearchStrategy[str]:
    return st.builds("3.{}.{}".format, st.sampled_from(minors), st.integers(0, 50))


@given(
    build_version_strategy(3, 4, 5, 6, 7, 8, 9) | st.just("4.0.0"),
    build_version_strategy(4, 5, 6, 7, 8),
    st.lists(build_version_strategy(4, 5, 6, 7, 8)),
)
@example("3.7.4", "3.5.16", ["3.5.16", "3.5.16"])
def test_suggested_upgrade_steps_reach_requested_version_or_clear_refusal(
    goal: str, first: str, joined: list[str]
) -> None:
    """The steps replace one member at a time, starting from any allowed mix of versions."""
    voters = [first]
    for version in joined:
        voters += [] if releases.find_version_conflict(version, voters) else [version]
    steps: list[str] = []
    while (step := releases.choose_next_upgrade_version(goal, voters)) not in steps:
        steps.append(step)
        for replaced in range(len(voters)):
            assert releases.find_version_conflict(step, voters) is None
            voters[replaced] = step
    assert len(steps) <= 4
    end = str(releases.find_version_conflict(goal, voters) or "")
    assert end == "" if step == goal else end.endswith(f": use {step}")


@pytest.mark.parametrize(
    ("name", "version"),
    [
        ("https://mirror/etcd-v3.5.30-linux-arm64.tar.gz", "3.5.30"),
        ("quay.io/coreos/etcd:v3.6.5@sha256:0123", "3.6.5"),
        ("https://mirror/10.0.0.5/etcd.tar.gz", ""),
        ("quay.io/coreos/etcd@sha256:0123", ""),
        ("", ""),
    ],
)
def test_version_is_parsed_from_release_name(name: str, version: str) -> None:
    assert releases.extract_version_from_url(name) == version
