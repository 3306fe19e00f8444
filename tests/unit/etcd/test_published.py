"""Test the lookup of checksums and unknown patch releases of etcd, with a fake in place of GitHub."""

from __future__ import annotations

import io
from email.message import Message
from urllib.error import HTTPError, URLError

import pytest

from etcd_resize.errors import Refused
from etcd_resize.etcd import published
from etcd_resize.etcd.published import (
    Unpublished,
    fetch_checksums,
    fetch_newer_releases,
    fetch_newer_releases_cached,
)
from etcd_resize.handlers import health
from tests.support.fakes.clock import FakeClock

AMD64_CHECKSUM, ARM64_CHECKSUM = "a" * 64, "b" * 64


def build_checksum_file(version: str) -> str:
    names = [f"etcd-v{version}-linux-amd64.tar.gz", f"etcd-v{version}-linux-arm64.tar.gz"]
    return f"{'0' * 64}  etcd-v{version}-darwin-amd64.zip\n{AMD64_CHECKSUM}  {names[0]}\n{ARM64_CHECKSUM}  {names[1]}\n"


class FakeGitHub(dict[str, str]):
    """A mapping from each version to its ``SHA256SUMS`` file, which records the requested versions."""

    def __init__(self) -> None:
        self.requested_versions: list[str] = []
        self.error: Exception | None = None

    def publish(self, *versions: str) -> None:
        self.update({version: build_checksum_file(version) for version in versions})

    def open(self, url: str, timeout: float, **_: object) -> io.BytesIO:
        assert timeout < 10
        version = url.removeprefix("https://github.com/etcd-io/etcd/releases/download/v").split("/")[0]
        self.requested_versions.append(version)
        if self.error:
            raise self.error
        if version not in self:
            raise HTTPError(url, 404, "Not Found", Message(), None)
        return io.BytesIO(self[version].encode())


@pytest.fixture
def github(monkeypatch: pytest.MonkeyPatch) -> FakeGitHub:
    fake = FakeGitHub()
    monkeypatch.setattr("urllib.request.urlopen", fake.open)
    monkeypatch.setattr(published, "_release_cache", {})
    monkeypatch.setattr("etcd_resize.instance.reachability.RETRY_DELAYS_SECONDS", (0, 0))
    return fake


def test_checksums_are_those_of_linux_archives(github: FakeGitHub) -> None:
    github.publish("3.7.6")
    assert fetch_checksums("3.7.6") == {"amd64": AMD64_CHECKSUM, "arm64": ARM64_CHECKSUM}


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (None, "etcd has no release 3.7.6, because there is no https://github.com/"),
        ("<html>Sign in</html>", "SHA256SUMS is not a list of SHA-256 checksums"),
        (f"{AMD64_CHECKSUM}  etcd-v3.7.6-darwin-amd64.zip\n", "SHA256SUMS has no archive for Linux"),
        (build_checksum_file("3.7.5"), "SHA256SUMS has no archive for Linux"),
    ],
)
def test_response_without_linux_archives_is_refused_with_reason(
    github: FakeGitHub, text: str | None, reason: str
) -> None:
    if text is not None:
        github["3.7.6"] = text
    with pytest.raises(Unpublished) as refused:
        fetch_checksums("3.7.6")
    assert reason in str(refused.value)


def test_only_newer_patch_releases_of_the_same_minor_version_are_looked_for(github: FakeGitHub) -> None:
    github.publish("3.7.6", "3.7.8", "3.7.11", "3.8.0")
    assert [*fetch_newer_releases("3.7.5")] == ["3.7.6", "3.7.8"]  # one number may be missing
    assert github.requested_versions == ["3.7.6", "3.7.7", "3.7.8", "3.7.9", "3.7.10"]


@pytest.mark.parametrize(
    ("version", "first"),
    [
        ("3.6.5", "3.6.19"),
        ("3.6.18", "3.6.19"),
        ("3.6.20", "3.6.20"),
        ("3.8.2", "3.8.2"),
        ("3.4.23", ""),
        ("", ""),
    ],
)
def test_the_search_begins_after_the_known_releases_or_with_that_of_the_cluster(
    github: FakeGitHub, version: str, first: str
) -> None:
    assert fetch_newer_releases(version) == {}
    assert github.requested_versions[:1] == ([first] if first else [])


def test_lookup_is_cached_for_an_hour_even_after_failure(
    github: FakeGitHub, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = 1e9
    monkeypatch.setattr("time.time", lambda: now)

    def look_up_and_count_requests(version: str = "3.7.5") -> tuple[list[str], int]:
        github.requested_versions.clear()
        return [*fetch_newer_releases_cached(version)], len(github.requested_versions)

    github.error = URLError("timed out")
    assert [look_up_and_count_requests(), look_up_and_count_requests()] == [([], 1), ([], 0)]
    github.error = None
    github.publish("3.7.6")
    now += 3601
    assert [look_up_and_count_requests(), look_up_and_count_requests()] == [(["3.7.6"], 3), (["3.7.6"], 0)]
    github.error = HTTPError("", 503, "Unavailable", Message(), None)
    now += 3601
    assert look_up_and_count_requests() == (["3.7.6"], 3)  # A server error is retried twice.


def test_unreachable_github_is_reported_with_reason(github: FakeGitHub) -> None:
    github.error = URLError("timed out")
    for call in (fetch_checksums, fetch_newer_releases):
        with pytest.raises(Refused, match=r"cannot read https://github\.com/.*timed out.*: try again later"):
            call("3.7.5")


def test_health_check_limits_its_search_and_the_next_one_continues(
    github: FakeGitHub, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, versions = FakeClock(), [f"3.7.{patch}" for patch in range(6, 16)]

    def open_slowly(url: str, timeout: float, **_: object) -> io.BytesIO:
        clock.sleep(1)
        return github.open(url, timeout)

    monkeypatch.setattr("urllib.request.urlopen", open_slowly)
    monkeypatch.setattr(published, "time", clock)
    monkeypatch.setenv("BUCKET", "b")
    github.publish(*versions)
    look_up = health.create_services().find_published_releases
    for count in (3, 6, 9, 10):
        assert [*look_up("3.7.5")] == [*look_up("3.7.5")] == versions[:count]
        clock.sleep(60)
