"""Check that docs/reference/licences.md lists the shipped packages with their licences."""

from __future__ import annotations

import re

import pytest

from scripts.pages import licences


def test_the_page_is_up_to_date_with_what_ships() -> None:
    lock = licences.read_lock_files()
    written = licences.PAGE_FILE.read_text()
    assert written == licences.render_page(lock), "run make licences"
    assert len(re.findall(r"^\| [a-z0-9-]+ \| [0-9]", written, re.MULTILINE)) == len(re.findall("==", lock))


def test_installed_version_that_differs_from_lock_file_is_an_error() -> None:
    with pytest.raises(
        licences.UnknownLicenceError, match=r"^six 0\.1 is locked, [0-9.]+ is installed: run make tools$"
    ):
        licences.render_page("six==0.1 \\\n")


def test_unreviewed_licence_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(licences.SPDX_NAMES, "MIT")
    with pytest.raises(
        licences.UnknownLicenceError,
        match=r"^aws-lambda-powertools \S+ gives 'MIT' as its licence: read it, and add",
    ):
        licences.render_page(licences.read_lock_files())
