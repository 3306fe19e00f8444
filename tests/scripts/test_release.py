"""Test that `make release` writes every file of a release, and refuses a checkout that is not ready."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from playground.host.tools import ROOT
from scripts import release
from tests.support.checkout.git_origin import GIT_AUTHOR_ENVIRONMENT, NO_GIT_CONFIG_ENVIRONMENT
from tests.support.processes.terraform import Terraform

LOCAL_ARTIFACT_PATTERN = re.compile(r"(?:CodeUri|ContentUri|TemplateURL): (?!s3://RELEASE/|https://RELEASE/)")


@pytest.fixture
def built(tmp_path: Path) -> Path:
    """Create a stand-in for the output of `sam build`, with one small file for each package."""
    for name in release.ARCHIVE_PREFIXES:
        (tmp_path / "built" / name / "python").mkdir(parents=True)
        (tmp_path / "built" / name / "python/code.py").write_text(name, encoding="utf-8")
    return tmp_path / "built"


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Create a repository without commits that has only the files that decide whether it can be released."""
    folder = tmp_path / "checkout"
    folder.mkdir()
    shutil.copy(ROOT / "template.yaml", folder)
    (folder / "CHANGELOG.md").write_text("# Changelog\n\n## [Unreleased]\n\n- a change\n", encoding="utf-8")
    run_git(folder, "init", "--quiet")
    return folder


def run_git(folder: Path, *arguments: str) -> None:
    subprocess.run(
        ["git", *arguments],
        cwd=folder,
        env=os.environ | GIT_AUTHOR_ENVIRONMENT | NO_GIT_CONFIG_ENVIRONMENT,
        check=True,
    )


def test_templates_refer_only_to_files_of_the_release(built: Path, tmp_path: Path) -> None:
    folder = tmp_path / "release"
    release.write_zips_templates_and_release_files(built, folder)
    present = {file.name for file in folder.iterdir()}
    referenced = set()
    for name in release.TEMPLATE_NAMES:
        text = (folder / name).read_text(encoding="utf-8")
        assert not LOCAL_ARTIFACT_PATTERN.search(text)
        referenced |= set(re.findall(r"(?:s3|https)://RELEASE/(\S+)", text))
    assert referenced <= present
    assert {name for name in present if name.endswith(".zip")} <= referenced
    assert present - referenced == {
        "template.yaml",
        "network.yaml",
        "role.yaml",
        "prefix-role.yaml",
        "upload.sh",
        "LICENSE",
        "NOTES.md",
    }


@pytest.mark.ci
def test_terraform_aws_provider_parses_each_template(built: Path, tmp_path: Path) -> None:
    """The provider rejects an unquoted name like AWS::Region in braces, but only after it has created the stack."""
    release.write_zips_templates_and_release_files(built, tmp_path / "release")
    templates = [*(tmp_path / "release").glob("*.yaml"), *ROOT.glob("examples/*.yaml")]
    terraform = Terraform(tmp_path / "terraform")
    stack = 'resource "aws_cloudformation_stack" "{0.stem}" {{\n name = "{0.stem}"\n template_body = file("{0}")\n}}\n'
    (terraform.folder / "stacks.tf").write_text("".join(map(stack.format, templates)), encoding="utf-8")
    assert "The configuration is valid" in terraform.run("validate")


def test_release_is_reproducible(built: Path, tmp_path: Path) -> None:
    release.write_zips_templates_and_release_files(built, tmp_path / "one")
    for file in built.rglob("*.py"):
        os.utime(file, (1, 1))
        file.chmod(0o600)
    release.write_zips_templates_and_release_files(built, tmp_path / "two")
    first, second = (
        {file.name: file.read_bytes() for file in (tmp_path / name).iterdir()} for name in ("one", "two")
    )
    assert first == second


def test_unready_checkout_is_refused_with_all_reasons(checkout: Path) -> None:
    changes, versions = release.list_release_blockers(checkout)
    assert changes == "Commit your changes first: CHANGELOG.md, template.yaml."
    version = release.read_version(checkout)
    assert f"SemanticVersion {version}, and CHANGELOG.md begins with [Unreleased]" in versions

    changelog = checkout / "CHANGELOG.md"
    text = changelog.read_text(encoding="utf-8").replace("[Unreleased]", f"[{version}] - 2026-12-19")
    changelog.write_text(text, encoding="utf-8")
    run_git(checkout, "add", "--all")
    run_git(checkout, "commit", "--quiet", "--message", "test: a release")
    assert release.list_release_blockers(checkout) == []
    assert "- a change\n" in release.render_release_notes(checkout)


def test_edited_samconfig_file_does_not_block_a_release(checkout: Path) -> None:
    run_git(checkout, "add", "--all")
    run_git(checkout, "commit", "--quiet", "--message", "test: a release")
    blockers = release.list_release_blockers(checkout)

    (checkout / "samconfig.toml").write_text("version = 0.1\n", encoding="utf-8")
    run_git(checkout, "add", "--all")

    assert release.list_release_blockers(checkout) == blockers
