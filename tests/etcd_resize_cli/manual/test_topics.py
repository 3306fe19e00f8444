"""Test ``etcd-resize help``, and the messages that lead to it."""

from __future__ import annotations

import re

import pytest

from etcd_resize_cli.__main__ import main
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.manual.topics import extract_section, get_topic, load_manual
from etcd_resize_cli.subcommands import status as status_command
from tests.support.checkout.doc_pages import read_command_blocks


@pytest.mark.parametrize(
    ("command", "heading"),
    [
        (
            "etcd-resize help docs/guides/tls.md#change-the-certificate-authority",
            "## Change the certificate authority",
        ),
        ("etcd-resize help tls#section-of-a-later-release", "# TLS"),
        ("etcd-resize help repair", "## repair"),
        ("etcd-resize help client add", "### client add"),
        ("etcd-resize help lost quorum", "# Lost quorum"),
        ("etcd-resize help design-aws#kms-keys", "## KMS keys"),
        ("etcd-resize help docs/contributing/design-aws.md#kms-keys", "## KMS keys"),
    ],
)
def test_help_prints_a_topic_although_the_aws_profile_does_not_exist(
    command: str, heading: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("AWS_PROFILE", "does-not-exist")
    assert main(command.split()[1:]) == 0
    assert capsys.readouterr().out.splitlines()[0] == heading


def test_documented_help_commands_print_a_page_and_a_section(capsys: pytest.CaptureFixture[str]) -> None:
    ((_, page_command, section_command, _),) = read_command_blocks("docs/README.md")["Manual"]
    for command, heading in ((page_command, "# Lost quorum"), (section_command, "## Renewal")):
        assert main(command.split()[1:]) == 0
        assert capsys.readouterr().out.splitlines()[0] == heading


def test_list_has_a_topic_for_each_user_page_and_each_printed_link_is_a_topic(
    capsys: pytest.CaptureFixture[str],
) -> None:
    ((list_command, *_),) = read_command_blocks("docs/README.md")["Manual"]
    assert main(list_command.split()[1:]) == 0
    manual, topics = load_manual(), re.findall(r"(?m)^  (\S+)", capsys.readouterr().out)
    listed_paths = {manual.resolve_topic(topic)[0] for topic in topics}
    assert set(manual.pages) - listed_paths == {path for path in manual.pages if "/contributing/" in path}
    assert len(listed_paths) < len(manual.pages), "the wheel must still get the contributors' pages"
    assert len({get_topic(path) for path in manual.pages}) == len(manual.pages)

    links = {
        link for topic in topics for link in re.findall(r"\]\(help (\S+?)\)", manual.format_topic(topic))
    }
    assert len(links) > len(topics)
    for path, anchor in map(manual.resolve_topic, links):
        assert not anchor or extract_section(manual.pages[path], anchor)


@pytest.mark.parametrize(
    ("topic", "advice"),
    [("lost-qourum", "Do you mean lost-quorum"), ("../.importlinter", "list all topics"), ("#", "list all")],
)
def test_unknown_topic_fails_with_advice(topic: str, advice: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["help", topic]) == 1
    output = capsys.readouterr()
    assert not output.out
    assert advice in output.err


def test_section_includes_its_subsections_and_comments_in_code() -> None:
    section = "## First (one)\n\n```\n# comment\n```\n\n### Detail\n\ntext"
    assert extract_section(f"# Title\n\n{section}\n\n## Second\n", "first-one") == section


def test_error_that_names_a_page_ends_with_the_command_that_prints_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fail_with_a_link(*_: object) -> int:
        raise CommandError("make room as docs/incidents/disk-full.md says")

    monkeypatch.setattr(status_command, "run", fail_with_a_link)
    assert main(["status"]) == 1
    assert main(capsys.readouterr().err.partition("run: etcd-resize ")[2].split()) == 0
    assert capsys.readouterr().out.startswith("# Disk full")
