"""Test how ``etcd-resize help`` lays out the pages of the manual in a terminal."""

from __future__ import annotations

import re
from collections import Counter

import pytest
from markdown_it import MarkdownIt

from etcd_resize_cli.__main__ import main
from etcd_resize_cli.manual.page_layout import render_page
from etcd_resize_cli.manual.topics import load_manual
from tests.support.processes.terminal import run_on_terminal

MANUAL = load_manual()
STYLE_PATTERN = re.compile(r"\x1b\[[\d;]*m")
CODE_BLOCK_PATTERN = re.compile(r"^┌─+\n(.*?)^└─+$", re.MULTILINE | re.DOTALL)
TABLE = """| Alarm | Default | Can it wait? |
|---|---|---|
| `DiskAlarm` | | **No.** etcd stops. |
| `QuotaAlarm` | 80% | Yes. |
"""


@pytest.fixture(autouse=True)
def colour_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")
    for name in ("NO_COLOR", "FORCE_COLOR", "TTY_COMPATIBLE"):
        monkeypatch.delenv(name, raising=False)


def read_screen(topic: str, columns: int, encoding: str = "utf-8") -> str:
    return STYLE_PATTERN.sub("", "\n".join(run_on_terminal(lambda: main(["help", topic]), columns, encoding)))


def count_words(text: str) -> Counter[str]:
    return Counter(re.findall(r"\w+", text))


@pytest.mark.parametrize("columns", [80, 120])
@pytest.mark.parametrize("topic", MANUAL.topics)
def test_page_fits_the_terminal_and_keeps_its_words_and_its_code(topic: str, columns: int) -> None:
    screen = read_screen(topic, columns)
    blocks = MarkdownIt().enable("table").parse(MANUAL.format_topic(topic, "{label} `{target}`"))
    tokens = [token for block in blocks for token in block.children or ()]
    assert CODE_BLOCK_PATTERN.findall(screen) == [block.content for block in blocks if block.type == "fence"]

    prose = CODE_BLOCK_PATTERN.sub("", screen)
    copyable = [token.content for token in tokens if token.type == "code_inline"]
    copyable += [str(token.attrs["href"]) for token in tokens if token.type == "link_open"]
    assert [text for text in copyable if text not in prose] == []
    assert not count_words(" ".join(token.content for token in tokens)) - count_words(prose)
    for line in prose.splitlines():
        if len(line) > columns:  # Only a single piece of code or an address may be too long.
            piece = max((text for text in copyable if text in line), key=len)
            assert len(line.replace(piece, "code").lstrip(" •").split()) == 1, line
    assert not re.findall(r"(?m)^#+ .*|^\|.*|\]\(|\*\*\w.*", prose)


def test_paragraphs_flow_and_a_link_shows_its_topic() -> None:
    text = "## Steps\n\n1. Read\n   the [guide](https://etcd.io), and run `etcd-resize status`.\n2. Wait."
    assert render_page(text, 36).splitlines() == [
        "Steps",
        "─────",
        "",
        "1. Read the guide (https://etcd.io),",
        "   and run etcd-resize status.",
        "2. Wait.",
    ]
    assert " (help lost-quorum)" in read_screen("runbook", 80)


def test_table_becomes_a_list_only_if_it_does_not_fit() -> None:
    header, _, *rows = map(str.rstrip, render_page(TABLE, 38).splitlines())
    assert [header, *rows] == [
        "Alarm        Default   Can it wait?",
        "DiskAlarm              No. etcd stops.",
        "QuotaAlarm   80%       Yes.",
    ]
    assert render_page(TABLE, 37).splitlines() == [
        "• Alarm: DiskAlarm",
        "  Can it wait? No. etcd stops.",
        "",
        "• Alarm: QuotaAlarm",
        "  Default: 80%",
        "  Can it wait? Yes.",
    ]


def test_heading_is_bold_unless_the_terminal_is_dumb(monkeypatch: pytest.MonkeyPatch) -> None:
    assert run_on_terminal(lambda: main(["help", "runbook"]))[0] == "\x1b[1mRunbook\x1b[0m"
    monkeypatch.setenv("TERM", "dumb")
    lines = run_on_terminal(lambda: main(["help", "runbook"]), 120)
    assert lines == read_screen("runbook", 120).splitlines()
    assert lines[:2] == ["Runbook", "═══════"]
    assert len(lines[3]) > 100


def test_terminal_without_unicode_shows_the_text() -> None:
    assert "\netcd-resize repair\n" in read_screen("lost-quorum", 80, "latin-1")


def test_pipe_gets_markdown(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["help", "runbook"]) == 0
    output = capsys.readouterr().out
    assert "](help lost-quorum)" in output
    lines = MANUAL.pages["docs/incidents/README.md"].splitlines()
    assert len(output.splitlines()) == len([line for line in lines if not line.startswith("<!--")])
