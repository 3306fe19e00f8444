"""`make release` writes every file of a release, and refuses a checkout that is not ready."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from playground.host.tools import ROOT
from scripts import release
from tests.support.origin import AUTHOR, NO_SETTINGS
from tests.support.terraform import Terraform

LOCAL = re.compile(r"(?:CodeUri|ContentUri|TemplateURL): (?!s3://RELEASE/|https://RELEASE/)")


@pytest.fixture
def built(tmp_path: Path) -> Path:
    """A stand-in for the output of `sam build`, with one small file for each package."""
    for name in release.PACKAGES:
        (tmp_path / "built" / name / "python").mkdir(parents=True)
        (tmp_path / "built" / name / "python/code.py").write_text(name, encoding="utf-8")
    return tmp_path / "built"


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A repository with only the files that decide whether it is ready. Nothing is committed yet."""
    folder = tmp_path / "checkout"
    folder.mkdir()
    shutil.copy(ROOT / "template.yaml", folder)
    (folder / "CHANGELOG.md").write_text("# Changelog\n\n## [Unreleased]\n\n- a change\n", encoding="utf-8")
    git(folder, "init", "--quiet")
    return folder


def git(folder: Path, *words: str) -> None:
    subprocess.run(["git", *words], cwd=folder, env=os.environ | AUTHOR | NO_SETTINGS, check=True)


def test_the_templates_name_only_what_is_in_the_folder(built: Path, tmp_path: Path) -> None:
    folder = tmp_path / "release"
    release.write(built, folder)
    there = {file.name for file in folder.iterdir()}
    named = set()
    for name in release.TEMPLATES:
        text = (folder / name).read_text(encoding="utf-8")
        assert not LOCAL.search(text)
        named |= set(re.findall(r"(?:s3|https)://RELEASE/(\S+)", text))
    assert named <= there
    assert {name for name in there if name.endswith(".zip")} <= named
    assert there - named == {"template.yaml", "network.yaml", "role.yaml", "upload.sh", "LICENSE", "NOTES.md"}


@pytest.mark.ci
def test_the_aws_provider_of_terraform_reads_each_template(built: Path, tmp_path: Path) -> None:
    """Its parser refuses a name like AWS::Region without quotes between braces, after it has created the stack."""
    release.write(built, tmp_path / "release")
    templates = [*(tmp_path / "release").glob("*.yaml"), *ROOT.glob("examples/*.yaml")]
    terraform = Terraform(tmp_path / "terraform")
    stack = 'resource "aws_cloudformation_stack" "{0.stem}" {{\n name = "{0.stem}"\n template_body = file("{0}")\n}}\n'
    (terraform.folder / "stacks.tf").write_text("".join(map(stack.format, templates)), encoding="utf-8")
    assert "The configuration is valid" in terraform.run("validate")


def test_two_releases_of_one_build_have_the_same_bytes(built: Path, tmp_path: Path) -> None:
    release.write(built, tmp_path / "one")
    for file in built.rglob("*.py"):
        os.utime(file, (1, 1))
        file.chmod(0o600)
    release.write(built, tmp_path / "two")
    one, two = (
        {file.name: file.read_bytes() for file in (tmp_path / name).iterdir()} for name in ("one", "two")
    )
    assert one == two


def test_a_checkout_that_is_not_ready_is_refused_with_all_that_is_wrong(checkout: Path) -> None:
    changes, versions = release.obstacles(checkout)
    assert changes == "Commit your changes first: CHANGELOG.md, template.yaml."
    version = release.version(checkout)
    assert f"SemanticVersion {version}, and CHANGELOG.md begins with [Unreleased]" in versions

    changelog = checkout / "CHANGELOG.md"
    text = changelog.read_text(encoding="utf-8").replace("[Unreleased]", f"[{version}] - 2026-12-19")
    changelog.write_text(text, encoding="utf-8")
    git(checkout, "add", "--all")
    git(checkout, "commit", "--quiet", "--message", "test: a release")
    assert release.obstacles(checkout) == []
    assert "- a change\n" in release.notes(checkout)
