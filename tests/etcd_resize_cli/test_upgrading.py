"""Where ``etcd-resize upgrade`` gets the release and its checksum from."""

from __future__ import annotations

from types import SimpleNamespace
from typing import cast

import pytest

from etcd_resize.etcd import releases
from etcd_resize_cli import commands
from etcd_resize_cli.__main__ import parser
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment import upgrading
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.problem import Failed

SUMS = {"amd64": "a" * 64, "arm64": "b" * 64}
SOURCE = "https://github.com/etcd-io/etcd/releases/download/v3.7.99/SHA256SUMS"


@pytest.fixture(autouse=True)
def _github(monkeypatch: pytest.MonkeyPatch) -> None:
    """Has only the release 3.7.99."""
    monkeypatch.setattr(upgrading.published, "checksums", lambda version: {"3.7.99": SUMS}[version])
    monkeypatch.setattr(upgrading.published, "newer", lambda _: {"3.7.99": SUMS})
    monkeypatch.setattr(members, "architecture", lambda *_: "arm64")


def upgrade(
    monkeypatch: pytest.MonkeyPatch, typed: str, dialect: str = "cloud-init", current: str = "3.7.4"
) -> tuple[list[str], list[str]]:
    """The values of EtcdVersion, and what the command says."""
    stack = Stack("etcd", "arn:etcd", "UPDATE_COMPLETE", {"Dialect": dialect}, {"EtcdVersion": current})
    said, versions = list[str](), list[str]()

    def update(before: Stack, parameters: dict[str, str], **_: str) -> Stack:
        versions.append(parameters["EtcdVersion"])
        return before

    monkeypatch.setattr(commands, "existing", lambda *_: stack)
    monkeypatch.setattr(commands, "_updater", lambda *_: SimpleNamespace(say=said.append, update=update))
    monkeypatch.setattr(commands.members, "replacement", lambda *_: {"Members": "green"})
    assert commands.upgrade(cast("Account", None), "etcd", parser().parse_args(typed.split())) == 0
    return versions, said


@pytest.mark.parametrize("typed", ["upgrade 3.7.99", "upgrade v3.7.99", "upgrade"])
def test_a_release_that_is_not_known_here_comes_with_the_sum_that_etcd_publishes(
    typed: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    versions, said = upgrade(monkeypatch, typed)
    assert versions == [f"3.7.99#sha256={SUMS['arm64']}"]
    assert f"The sha256 of etcd 3.7.99 for arm64 is from {SOURCE}" in said


def test_a_sum_of_the_user_counts_first(monkeypatch: pytest.MonkeyPatch) -> None:
    own = f"3.7.99#sha256={'c' * 64}"
    assert upgrade(monkeypatch, f"upgrade {own}")[0] == [own]


@pytest.mark.parametrize(
    ("typed", "dialect", "architecture", "reason"),
    [
        (
            "upgrade",
            "ignition",
            "arm64",
            "docker buildx imagetools inspect quay.io/coreos/etcd:v3.7.99, then run",
        ),
        ("upgrade 3.7.99", "cloud-init", "s390x", f"{SOURCE} has no archive for Linux on s390x"),
        (
            "upgrade 3.7.99",
            "cloud-init",
            "",
            "on the unknown architecture of the members: run etcd-resize upgrade",
        ),
        (
            "upgrade 3.8.0-rc.0",
            "cloud-init",
            "arm64",
            "'3.8.0-rc.0' must be a whole release, like 3.7.4, and no",
        ),
    ],
)
def test_without_a_sum_nothing_is_changed(
    typed: str, dialect: str, architecture: str, reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(members, "architecture", lambda *_: architecture)
    with pytest.raises(Failed) as refused:
        upgrade(monkeypatch, typed, dialect)
    assert reason in str(refused.value)


def test_without_a_newer_release_the_newest_known_one_is_chosen(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(upgrading.published, "newer", lambda _: {})
    assert upgrading.newest_patch("3.6.5") == releases.FIRST
    assert upgrade(monkeypatch, "upgrade") == ([], ["etcd runs etcd 3.7.4 already."])


@pytest.mark.parametrize("mirror", ["EtcdRelease", "EtcdImage"])
def test_upgrade_replaces_no_member_that_would_get_the_etcd_of_a_mirror(
    mirror: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    stack = Stack(
        "etcd", "arn:etcd", "UPDATE_COMPLETE", {mirror: "https://a.example"}, {"EtcdVersion": "3.6.17"}
    )
    monkeypatch.setattr(commands, "existing", lambda *_: stack)
    with pytest.raises(Failed, match=f"replace --all {mirror}=…"):
        commands.upgrade(cast("Account", None), "etcd", parser().parse_args(["upgrade", "3.7.4"]))


def test_v2_api_is_refused_before_the_step_to_a_newer_3_5(monkeypatch: pytest.MonkeyPatch) -> None:
    reported = [{"name": "etcd-1", "serves_v2": False}, {"name": "etcd-2", "serves_v2": True}]
    monkeypatch.setattr(upgrading, "health_report", lambda *_: {"members": reported})
    with pytest.raises(Failed, match=r"^nothing was changed, because .* v2 API, which is served by etcd-2:"):
        upgrade(monkeypatch, "upgrade 3.7.4", current="3.5.16")
    assert upgrade(monkeypatch, "upgrade 3.5.36", current="3.5.16")[0] == ["3.5.36"]


def test_upgrade_says_that_a_stack_of_an_earlier_release_does_not_report_the_v2_api(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(upgrading, "health_report", lambda *_: {"members": [{"name": "etcd-1"}]})
    versions, said = upgrade(monkeypatch, "upgrade 3.6.17", current="3.5.36")
    assert versions == ["3.6.17"]
    assert said[0].startswith("The stack does not report whether a member serves the v2 API")
