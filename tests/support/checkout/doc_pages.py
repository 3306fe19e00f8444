"""Extract commands and code blocks from the documentation, for the tests that run them."""

from __future__ import annotations

import re
from typing import NamedTuple

from playground.host.tools import ROOT

DOC_PAGES = tuple(
    str(page.relative_to(ROOT))
    for page in (
        *(ROOT / name for name in ("README.md", "CONTRIBUTING.md", "SECURITY.md", "tests/README.md")),
        *sorted(ROOT.glob("docs/**/*.md")),
        *sorted(ROOT.glob("examples/*.md")),
    )
)
"""The paths, relative to the checkout, of the pages that contain commands for readers."""
FENCE = "```"
INLINE_CODE_PATTERN = re.compile(r"`([^`]+)`")


def read_command_blocks(page: str) -> dict[str, list[list[str]]]:
    """Return a page's command blocks by the heading above them, each as a list of lines.

    A block whose fence names a language, such as ``text``, is not a command block.
    """
    blocks_by_heading: dict[str, list[list[str]]] = {}
    heading, fence = "", ""
    for line in _read_lines(page):
        text = line.strip()
        if fence and text == FENCE:
            fence = ""
        elif not fence and text.startswith(FENCE):
            fence = text
            if fence == FENCE:
                blocks_by_heading.setdefault(heading, []).append([])
        elif not fence and line.startswith("#"):
            heading = line.lstrip("# ")
        elif fence == FENCE:
            blocks_by_heading[heading][-1].append(text)
    return blocks_by_heading


def read_code_samples(page: str, language: str) -> list[str]:
    """Return the text of a page's code blocks in the given language, such as ``yaml``, in order.

    The blocks that ``tests.support.samples`` fills are left out. A comment stands above each of them.
    """
    matches = re.findall(
        rf"(?<!-->\n)^{FENCE}{language}\n(.*?)^{FENCE}$",
        (ROOT / page).read_text(encoding="utf-8"),
        re.DOTALL | re.MULTILINE,
    )
    return [str(text) for text in matches]


class PatroniSamples(NamedTuple):
    """The YAML samples of docs/guides/patroni.md, in the order of the page."""

    by_name: str
    recommended: str
    hosts_for_many_nodes: str
    by_srv: str


def read_patroni_samples() -> PatroniSamples:
    """Return the samples of Patroni's configuration from the manual."""
    return PatroniSamples(*read_code_samples("docs/guides/patroni.md", "yaml"))


def read_commands_inline(page: str, prefix: str) -> list[str]:
    """Return the distinct inline commands of a page that begin with ``prefix``, in order."""
    text, fenced = [], False
    for line in _read_lines(page):
        fence = line.strip().startswith(FENCE)
        fenced ^= fence
        if not fenced and not fence:
            text.append(line)
    commands = (" ".join(command.split()) for command in INLINE_CODE_PATTERN.findall("\n".join(text)))
    return list(dict.fromkeys(command for command in commands if f"{command} ".startswith(f"{prefix} ")))


def _read_lines(page: str) -> list[str]:
    return (ROOT / page).read_text(encoding="utf-8").splitlines()
