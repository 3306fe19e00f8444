"""Check that ruff's security rules (`S`, from bandit) cover the functions, the playground and the scripts.

Each suppression of such a rule must give its reason.
"""

from __future__ import annotations

import re
import tomllib

import pytest

from playground.host.tools import ROOT

SOURCES = sorted(
    path for folder in ("functions", "playground", "scripts") for path in (ROOT / folder).rglob("*.py")
)
NOQA_PATTERN = re.compile(r"# (?:ruff: )?noqa: ((?:[A-Z]+[0-9]+(?:, )?)+)(.*)")


def find_security_suppressions() -> list[tuple[str, str]]:
    """Return the location and the stated reason of each comment that suppresses a security rule."""
    return [
        (f"{path.relative_to(ROOT)}:{number}", match[2])
        for path in SOURCES
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
        if (match := NOQA_PATTERN.search(line)) and re.search(r"\bS[0-9]{3}\b", match[1])
    ]


def test_every_security_suppression_gives_a_reason() -> None:
    assert find_security_suppressions()
    unexplained = [
        location for location, reason in find_security_suppressions() if len(re.findall(r"\w+", reason)) < 2
    ]
    assert unexplained == []


@pytest.mark.parametrize("folder", ["functions", "playground", "scripts"])
def test_security_rules_are_not_disabled_for_a_whole_folder(folder: str) -> None:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["tool"]["ruff"]["lint"]
    assert settings["select"] == ["ALL"]
    ignored = [rules for pattern, rules in settings["per-file-ignores"].items() if pattern.startswith(folder)]
    assert not [rule for rules in ignored for rule in rules if re.fullmatch(r"S|S[0-9]+", rule)]
    assert {rule for rule in settings["ignore"] if re.fullmatch(r"S[0-9]*", rule)} == {"S603", "S607"}
