"""Test that ``etcd-resize help`` searches the text of the manual if no page has the name."""

from __future__ import annotations

import re
import sys

import pytest

from etcd_resize_cli.__main__ import main
from etcd_resize_cli.manual.search import MAX_LISTED_PAGES, search_manual
from etcd_resize_cli.manual.topics import Manual
from tests.support.checkout.doc_pages import read_command_blocks

PRINTED_TOPIC_PATTERN = re.compile(r"^  etcd-resize help (\S+)$", re.MULTILINE)


def list_found_paths(pages: dict[str, str], words: str) -> list[str]:
    return [match.path for match in search_manual(Manual(pages), words)]


@pytest.mark.parametrize(
    ("words", "topic"),
    [
        ("quota", "database-full#raise-the-quota"),
        ("raise the quota", "database-full#raise-the-quota"),
        ("ssh", "manual-repair#log-in-to-an-instance"),
        ("login", "manual-repair#log-in-to-an-instance"),
        ("cdk", "nesting#the-aws-cdk"),
        ("ECS", "clients#ecs-and-other-containers"),
        ("tls renewal", "tls#renewal"),
        ("backup", "snapshots"),
        ("hanging", "stuck-deployment"),
        ("set etcd flag", "etcd-options"),
    ],
)
def test_best_match_is_the_section_that_explains_the_word(
    words: str, topic: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["help", *words.split()]) == 0
    assert PRINTED_TOPIC_PATTERN.findall(capsys.readouterr().out)[0] == topic


def test_each_command_that_the_documented_search_prints_opens_its_section(
    capsys: pytest.CaptureFixture[str],
) -> None:
    ((*_, search_command),) = read_command_blocks("docs/README.md")["Manual"]
    assert main(search_command.split()[1:]) == 0
    topics = PRINTED_TOPIC_PATTERN.findall(capsys.readouterr().out)
    assert len(topics) == MAX_LISTED_PAGES

    for topic in topics:
        assert main(["help", topic]) == 0
        assert capsys.readouterr().out.startswith("##" if "#" in topic else "# ")


def test_python_without_sqlite_still_suggests_a_topic(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(sys.modules, "sqlite3", None)
    monkeypatch.delitem(sys.modules, "etcd_resize_cli.manual.search")
    monkeypatch.delattr("etcd_resize_cli.manual.search")

    assert main(["help", "lost-qourum"]) == 1
    message = capsys.readouterr().err
    assert "Do you mean lost-quorum" in message
    assert "cannot search" in message


@pytest.mark.parametrize(
    ("question", "topic"),
    [
        ("why is my deployment stuck", "stuck-deployment"),
        ("how do I restore a backup", "restore"),
        ("My wretched certificate is about to expire!", "expiring-certificate"),
        ("can I use it with terraform?", "deployment-tools"),
        ("third zone", "networks"),
        ("rename domain", "networks"),
        ("encrypted at rest", "security"),
        ("own kms key", "replacing"),
        ("own kms key", "snapshots"),
    ],
)
def test_question_finds_its_page(question: str, topic: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["help", *question.split()]) == 0
    found_topics = PRINTED_TOPIC_PATTERN.findall(capsys.readouterr().out)
    assert topic in [found.partition("#")[0] for found in found_topics]


def test_pages_for_contributors_and_their_links_are_not_searched() -> None:
    pages = {
        "docs/contributing/design.md": "# Design\n\nA lease has [an expiry](../guides/keys.md).",
        "docs/guides/keys.md": "# Keys\n\nA key can have a lease.",
    }

    assert list_found_paths(pages, "lease") == ["docs/guides/keys.md"]
    assert list_found_paths(pages, "expiry") == []


def test_heading_ranks_above_text() -> None:
    pages = {
        "first.md": "# First\n\n## Keys\n\nLeases expire.",
        "second.md": "# Second\n\n## Leases\n\nKeys expire.",
    }
    assert list_found_paths(pages, "lease") == ["second.md", "first.md"]


def test_phrase_ranks_above_its_words_and_these_above_one_word() -> None:
    pages = {
        "one.md": "# Title\n\nA lease ends.",
        "both.md": "# Title\n\nA lease, expired.",
        "phrase.md": "# Title\n\nAn expired lease.",
        "none.md": "# Title\n\nA key stays.",
    }
    assert list_found_paths(pages, "my expired lease") == ["phrase.md", "both.md", "one.md"]


@pytest.mark.parametrize("words", ["max request bytes", "request", "MaxRequestBytes", "maxrequestbytes"])
def test_parameter_is_found_by_its_name_and_by_the_words_in_it(words: str) -> None:
    pages = {"first.md": "# Title\n\nSet `ClusterSize`.", "second.md": "# Title\n\nSet `MaxRequestBytes`."}

    (match,) = search_manual(Manual(pages), words)

    assert (match.path, match.excerpt) == ("second.md", "Set MaxRequestBytes.")


@pytest.mark.parametrize("words", ["max request bytes", "auto compaction", "heal after minutes"])
def test_words_of_a_parameter_find_the_reference(words: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["help", *words.split()]) == 0
    assert "  etcd-resize help parameters#" in capsys.readouterr().out


def test_excerpt_drops_the_bars_of_a_table_and_keeps_those_of_a_pipeline() -> None:
    page = "# Title\n\n| Plan | Quota |\n|---|---|\n| Paid | Five. |\n| Free | |\n\nRun `ls | wc`."

    (match,) = search_manual(Manual({"page.md": page}), "quota")

    assert match.excerpt == "Plan; Quota. Paid; Five. Free. Run ls | wc."


def test_link_counts_by_its_label_and_not_by_its_address() -> None:
    pages = {"docs/first.md": "# First\n\nTake a [backup](snapshots.md).", "docs/snapshots.md": "# Copies\n"}
    assert list_found_paths(pages, "backup") == ["docs/snapshots.md", "docs/first.md"]
    assert list_found_paths(pages, "snapshot") == ["docs/snapshots.md"]


@pytest.mark.parametrize(
    "words",
    [
        '"lease',
        "lease*",
        "(lease",
        "-lease",
        "lease: NOT",
        "NEAR( ^lease AND",
        "lease\udcff",
        "¿qué lease 租约?",
    ],
)
def test_no_input_is_an_operator_of_the_query(words: str) -> None:
    assert list_found_paths({"page.md": "# Title\n\nA lease does not last."}, words) == ["page.md"]


@pytest.mark.parametrize("words", ["*", "_ ?", '""', "zebra giraffe", "租约", "\u19b0"])
def test_question_without_a_known_word_gets_one_message(
    words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["help", words]) == 1
    assert capsys.readouterr() == (
        "",
        f"there is no topic {words}. Run etcd-resize help to list all topics\n",
    )


def test_only_the_first_words_of_a_pasted_log_count() -> None:
    pages = {"first.md": "# Title\n\nA lease.", "last.md": "# Title\n\nA zebra."}

    assert list_found_paths(pages, "lease " * 10_000 + "zebra") == ["first.md"]
