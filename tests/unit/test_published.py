"""What etcd publishes on GitHub, here a dictionary: checksums, and patch releases that the table does not have."""

from __future__ import annotations

import io
from email.message import Message
from urllib.error import HTTPError, URLError

import pytest

from etcd_resize.errors import Refused
from etcd_resize.etcd import published
from etcd_resize.etcd.published import Unpublished, checksums, newer, newer_of_last_hour

AMD, ARM = "a" * 64, "b" * 64


def sums_of(version: str) -> str:
    names = [f"etcd-v{version}-linux-amd64.tar.gz", f"etcd-v{version}-linux-arm64.tar.gz"]
    return f"{'0' * 64}  etcd-v{version}-darwin-amd64.zip\n{AMD}  {names[0]}\n{ARM}  {names[1]}\n"


class GitHub(dict[str, str]):
    """The content of ``SHA256SUMS`` by version, and the versions that were asked for."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.broken: Exception | None = None

    def publish(self, *versions: str) -> None:
        self.update({version: sums_of(version) for version in versions})

    def open(self, url: str, timeout: float) -> io.BytesIO:
        assert timeout < 10
        version = url.removeprefix("https://github.com/etcd-io/etcd/releases/download/v").split("/")[0]
        self.asked.append(version)
        if self.broken:
            raise self.broken
        if version not in self:
            raise HTTPError(url, 404, "Not Found", Message(), None)
        return io.BytesIO(self[version].encode())


@pytest.fixture
def github(monkeypatch: pytest.MonkeyPatch) -> GitHub:
    fake = GitHub()
    monkeypatch.setattr("urllib.request.urlopen", fake.open)
    monkeypatch.setattr(published, "_answers", {})
    return fake


def test_the_sums_of_a_release_are_those_of_its_archives_for_linux(github: GitHub) -> None:
    github.publish("3.7.5")
    assert checksums("3.7.5") == {"amd64": AMD, "arm64": ARM}


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (None, "etcd has no release 3.7.5, because there is no https://github.com/"),
        ("<html>Sign in</html>", "SHA256SUMS is no list of sha256 sums"),
        (f"{AMD}  etcd-v3.7.5-darwin-amd64.zip\n", "SHA256SUMS has no archive for Linux"),
        (sums_of("3.7.4"), "SHA256SUMS has no archive for Linux"),
    ],
)
def test_an_answer_without_archives_for_linux_is_refused_with_the_reason(
    github: GitHub, text: str | None, reason: str
) -> None:
    if text is not None:
        github["3.7.5"] = text
    with pytest.raises(Unpublished) as refused:
        checksums("3.7.5")
    assert reason in refused.value.whole


def test_only_newer_patch_releases_of_the_same_minor_version_are_looked_for(github: GitHub) -> None:
    github.publish("3.7.5", "3.7.7", "3.7.10", "3.8.0")
    assert [*newer("3.7.4")] == ["3.7.5", "3.7.7"]  # one number may be missing
    assert github.asked == ["3.7.5", "3.7.6", "3.7.7", "3.7.8", "3.7.9"]


@pytest.mark.parametrize(
    ("version", "first"),
    [
        ("3.6.5", "3.6.18"),
        ("3.6.17", "3.6.18"),
        ("3.6.19", "3.6.19"),
        ("3.8.2", "3.8.2"),
        ("3.4.23", ""),
        ("", ""),
    ],
)
def test_the_search_begins_after_the_known_releases_or_with_that_of_the_cluster(
    github: GitHub, version: str, first: str
) -> None:
    assert newer(version) == {}
    assert github.asked[:1] == ([first] if first else [])


def test_a_function_asks_once_an_hour_whatever_the_answer_was(
    github: GitHub, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = 1e9
    monkeypatch.setattr("time.time", lambda: now)

    def asks(version: str = "3.7.4") -> tuple[list[str], int]:
        github.asked.clear()
        return [*newer_of_last_hour(version)], len(github.asked)

    github.broken = URLError("timed out")
    assert [asks(), asks()] == [([], 1), ([], 0)]
    github.broken = None
    github.publish("3.7.5")
    now += 3601
    assert [asks(), asks()] == [(["3.7.5"], 3), (["3.7.5"], 0)]
    github.broken = HTTPError("", 503, "Unavailable", Message(), None)
    now += 3601
    assert asks() == (["3.7.5"], 1)


def test_without_an_answer_of_github_the_reason_is_told(github: GitHub) -> None:
    github.broken = URLError("timed out")
    for call in (checksums, newer):
        with pytest.raises(Refused, match=r"cannot read https://github\.com/.*timed out.*: try again later"):
            call("3.7.4")
