"""Test how this machine's apt sources are adapted to another Debian release, without network or apt."""

from __future__ import annotations

import pytest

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
