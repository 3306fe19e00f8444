"""Test the installation of the UserData validators from Debian packages, without network or apt."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest

from scripts.tools import validators
from scripts.tools.debian import UnavailableError

IGNITION_VALIDATOR = validators.Validator(
    ("ignition",), (None, "bookworm"), "usr/bin/ignition", min_version=(2, 11)
)


def install_ignition(
    versions: Mapping[str | None, str], folder: Path, monkeypatch: pytest.MonkeyPatch
) -> str | None:
    """Install Ignition from stub Debian releases with these versions, and return the error message, if any."""

    def unpack(packages: Sequence[str], folder: Path, release: str | None) -> None:
        if release not in versions:
            raise UnavailableError(f"nothing in {release}")
        program = folder / "root" / IGNITION_VALIDATOR.program
        program.parent.mkdir(parents=True)
        program.write_text(f"#!/bin/sh\necho 'Ignition {versions[release]}'\n")
        program.chmod(0o755)

    monkeypatch.setattr(validators, "TOOLS_DIR", folder)
    monkeypatch.setattr(validators, "VALIDATORS", {"ignition": IGNITION_VALIDATOR})
    monkeypatch.setattr(validators, "download_and_unpack_packages", unpack)
    return validators.main(["ignition"])


@pytest.mark.parametrize(
    ("versions", "expected"),
    [
        ({None: "2.14.0", "bookworm": "2.14.1"}, "2.14.0"),
        ({None: "2.9.0", "bookworm": "2.14.1"}, "2.14.1"),
        ({"bookworm": "2.11.0"}, "2.11.0"),
    ],
)
def test_the_first_release_that_is_new_enough_is_installed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, versions: dict[str | None, str], expected: str
) -> None:
    assert install_ignition(versions, tmp_path, monkeypatch) is None
    assert expected in (tmp_path / "ignition/root" / IGNITION_VALIDATOR.program).read_text()
    assert [path.name for path in tmp_path.iterdir()] == ["ignition"]


def test_each_reason_is_given_if_no_release_fits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert install_ignition({"bookworm": "2.10.0"}, tmp_path, monkeypatch) == (
        "ignition is not available here: nothing in None; bookworm has Ignition 2.10.0, which is too old"
    )
    assert not (tmp_path / "ignition/root").exists()


def test_unknown_validator_prints_usage() -> None:
    assert "python3 -m scripts.tools.validators ignition" in str(validators.main(["solomon"]))
