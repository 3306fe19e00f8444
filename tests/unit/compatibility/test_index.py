"""Check that the indexes of the compatibility code are complete, and name only modules that exist.

Code for an earlier release names that release in a comment, a docstring or a message. The index must then list the
module under that release. Code that speaks only of "an earlier release" may be listed anywhere.
"""

from __future__ import annotations

import re
from pathlib import Path
from types import ModuleType

import pytest

from etcd_resize import compatibility as functions_compatibility
from etcd_resize_cli import compatibility as command_compatibility

ANY_RELEASE = "any"
RELEASE_PATTERN = re.compile(
    r"\b(?:releases?|etcd-resize) (?:up to |before |after |since )?(0\.\d+)", re.IGNORECASE
)
UNNUMBERED_PATTERN = re.compile(
    r"\b(?:earlier|older) releases?\b(?! of etcd\b(?!-))|FIRST_RELEASE_", re.IGNORECASE
)
MODULE_PATTERN = re.compile(r"``([a-z_]+(?:\.[a-z_]+)*)(?:\.[A-Z]\w*)?``")
SECTION_PATTERN = re.compile(r"^(?:Release (0\.\d+)|All releases).*:$", re.MULTILINE)

each_index = pytest.mark.parametrize(
    "index", [functions_compatibility, command_compatibility], ids=lambda index: index.__name__
)


def find_releases(source: str) -> set[str]:
    """Return the releases that a module names, even if a line break divides the words."""
    text = re.sub(r"[\s#]+", " ", source)
    releases = set(RELEASE_PATTERN.findall(text))
    return releases | {ANY_RELEASE} if UNNUMBERED_PATTERN.search(text) else releases


def list_special_cases(package: Path) -> set[tuple[str, str]]:
    """Return each release that a module outside the compatibility package names, together with that module."""
    cases = set()
    for path in package.rglob("*.py"):
        parts = path.relative_to(package).with_suffix("").parts
        if parts[0] == "compatibility" or parts == ("__init__",):
            continue
        module = ".".join(parts).removesuffix(".__init__")
        cases |= {(release, module) for release in find_releases(path.read_text(encoding="utf-8"))}
    return cases


def parse_index(text: str) -> set[tuple[str, str]]:
    """Return each release of an index, together with each name that its section has."""
    _, *parts = SECTION_PATTERN.split(text)
    entries = set()
    for release, section in zip(parts[::2], parts[1::2], strict=True):
        for module in MODULE_PATTERN.findall(section):
            entries |= {(release or ANY_RELEASE, module), (ANY_RELEASE, module)}
    return entries


@each_index
def test_each_special_case_is_listed_under_its_release(index: ModuleType) -> None:
    cases = list_special_cases(Path(index.__file__).parents[1])

    assert cases
    assert sorted(cases - parse_index(index.__doc__)) == [], f"add these to {index.__file__}"


@each_index
def test_each_module_of_the_package_is_listed(index: ModuleType) -> None:
    modules = {path.stem for path in Path(index.__file__).parent.glob("[a-z]*.py")}

    assert set(re.findall(r"^    (\w+)  ", index.__doc__, re.MULTILINE)) == modules


@each_index
def test_each_listed_module_exists(index: ModuleType) -> None:
    package = Path(index.__file__).parents[1]
    paths = [package.joinpath(*name.split(".")) for _, name in parse_index(index.__doc__) if "." in name]

    assert paths
    assert [path for path in paths if not path.is_dir() and not path.with_suffix(".py").exists()] == []


@pytest.mark.parametrize(
    ("source", "releases"),
    [
        ("# Release 0.17 drops this field.", {"0.17"}),
        ("# It is None if release\n    # 0.16 has written it.", {"0.16"}),
        ('"""Releases up to 0.13 list none."""', {"0.13"}),
        ("# An earlier release has stored this.", {ANY_RELEASE}),
        ("# Older releases of etcd compact it.", set()),
        ("FIRST_RELEASE_WITH_KEYS = (0, 15)", {ANY_RELEASE}),
        ("PAUSE_SECONDS = 0.17", set()),
    ],
)
def test_check_notices_a_named_release(source: str, releases: set[str]) -> None:
    assert find_releases(source) == releases


def test_entry_under_another_release_does_not_count() -> None:
    entries = parse_index(
        "Release 0.2:\n\n- ``aws.bucket`` reads it.\n\nRelease 0.17:\n\n- ``gate`` waits.\n"
    )

    assert ("0.2", "aws.bucket") in entries
    assert ("0.17", "aws.bucket") not in entries
