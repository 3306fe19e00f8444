"""Test how this machine's apt sources are adapted to another Debian release, without network or apt."""

from __future__ import annotations

from pathlib import Path

import pytest

from scripts.tools import debian
from scripts.tools.debian import UnavailableError, render_sources_list

pytestmark = pytest.mark.system_python

APT_INDEX_TARGETS = """\
bookworm|mirror://a/debian/|main|signed-by=/k.gpg trusted=$(TRUSTED)
bookworm|mirror://a/debian/|main|signed-by=/k.gpg trusted=$(TRUSTED)
bookworm|mirror://b/debian/|contrib|signed-by=$(SIGNED_BY) trusted=$(TRUSTED)
bookworm-updates|mirror://a/debian/|main|signed-by=$(SIGNED_BY) trusted=$(TRUSTED)
stable|mirror://other/repo/|main|signed-by=$(SIGNED_BY) trusted=yes
"""


def test_sources_of_host_release_keep_their_key_and_third_party_sources_are_dropped() -> None:
    assert render_sources_list(APT_INDEX_TARGETS, "bookworm", "trixie") == (
        "deb [signed-by=/k.gpg] mirror://a/debian/ trixie main\ndeb mirror://b/debian/ trixie contrib\n"
    )


def test_a_machine_without_sources_of_its_own_release_is_refused() -> None:
    with pytest.raises(UnavailableError, match=r"^apt has no source for noble$"):
        render_sources_list(APT_INDEX_TARGETS, "noble", "trixie")


@pytest.fixture
def ubuntu(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Provide the files and the apt sources of an Ubuntu that has debootstrap and Debian's keyring."""
    for constant, text in {
        "OS_RELEASE": "ID=ubuntu\nVERSION_CODENAME=noble\n",
        "DEBOOTSTRAP": '#!/bin/sh\nDEF_MIRROR="mirror://default/debian"\n',
        "DEBIAN_KEYRING": "",
    }.items():
        (tmp_path / constant).write_text(text)
        monkeypatch.setattr(debian, constant, tmp_path / constant)
    monkeypatch.setattr(debian, "run_command", lambda _: "Ubuntu|mirror://a/ubuntu/\n")


@pytest.mark.usefixtures("ubuntu")
def test_ubuntu_verifies_debians_packages_with_debians_keyring(tmp_path: Path) -> None:
    debian.write_sources_list(tmp_path / "sources.list", "trixie")
    assert (tmp_path / "sources.list").read_text() == (
        f"deb [signed-by={debian.DEBIAN_KEYRING}] mirror://default/debian trixie main\n"
    )


@pytest.mark.usefixtures("ubuntu")
@pytest.mark.parametrize("missing", ["DEBOOTSTRAP", "DEBIAN_KEYRING"])
def test_ubuntu_is_told_which_packages_it_lacks(tmp_path: Path, missing: str) -> None:
    (tmp_path / missing).unlink()
    with pytest.raises(UnavailableError, match="sudo apt install debootstrap debian-archive-keyring"):
        debian.write_sources_list(tmp_path / "sources.list", "trixie")
