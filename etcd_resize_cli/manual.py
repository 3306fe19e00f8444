"""Find the pages of the manual, and format them for the terminal.

The wheel contains the pages under the same paths as the repository. A page that an earlier release names, and that
has moved since, is a forwarding file: the first link under each of its headings leads to the new place.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from pathlib import Path, PurePosixPath

from etcd_resize_cli.errors import CommandError

PAGE_GLOBS = ("docs/**/*.md", "examples/README.md", "README.md", "CHANGELOG.md", "SECURITY.md")
FORWARDING_TITLE = "# This page has moved"
COMMANDS_PAGE = "docs/reference/commands.md"
INDEX_TOPICS = {
    "docs/README.md": "manual",
    "docs/incidents/README.md": "runbook",
    "examples/README.md": "examples",
    "SECURITY.md": "security-policy",
}
"""The topics of the pages whose file names are not unique."""
GROUP_TITLES = {
    "docs/incidents": "Incidents",
    "docs/guides": "Guides",
    "docs/reference": "Reference",
    "docs/contributing": "For contributors",
}
PAGE_PATH_PATTERN = re.compile(r"\b(?:docs|examples)/[\w/-]+\.md(?:#[\w-]+)?")
_LINK_PATTERN = re.compile(r"\[(?P<label>[^]]+)\]\((?P<path>[^)#:\s]*)(?:#(?P<anchor>[^)]+))?\)")
_IMAGE_OR_COMMENT_PATTERN = re.compile(r"^(?:!\[|<!--).*\n+", re.MULTILINE)
_CODE_BLOCK_OR_HEADING_PATTERN = re.compile(
    r"^ *```(?s:.*?)^ *```|^(?P<level>#+) (?P<title>.+)", re.MULTILINE
)


class Manual:
    """The text of all pages, by their paths in the repository."""

    def __init__(self, pages: Mapping[str, str]) -> None:
        self.pages = pages
        self.topics = {
            get_topic(path): path for path, text in pages.items() if not text.startswith(FORWARDING_TITLE)
        }

    def resolve_topic(self, topic: str) -> tuple[str, str]:
        """Return the path and the anchor for a topic, a subcommand, or a path that a message has printed.

        Raise CommandError if there is no such page.
        """
        name, _, anchor = topic.strip("()., ").partition("#")
        stem = get_topic(name)
        for path in (name, self.topics.get(stem, ""), f"docs/{stem}.md"):
            if path in self.pages:
                return self._follow_forwarding(path, anchor)
        if extract_section(self.pages[COMMANDS_PAGE], name):
            return COMMANDS_PAGE, name
        similar = " or ".join(get_close_matches(stem, self.topics))
        suggestion = f" Do you mean {similar}?" if similar else ""
        raise CommandError(f"there is no topic {topic}.{suggestion} Run etcd-resize help to list all topics")

    def format_topic(self, topic: str) -> str:
        """Return a page or one of its sections as Markdown, with topics as the targets of its links."""
        path, anchor = self.resolve_topic(topic)

        def format_link(link: re.Match[str]) -> str:
            target, target_anchor = _resolve_link(path, link)
            name = f"help {get_topic(target)}" if target in self.pages else target
            return f"[{link['label']}]({name}{target_anchor and '#'}{target_anchor})"

        text = self.pages[path]
        if section := extract_section(text, anchor):
            text = f"{section}\n\nTo read the whole page, run: etcd-resize help {get_topic(path)}"
        return _LINK_PATTERN.sub(format_link, _IMAGE_OR_COMMENT_PATTERN.sub("", text)).rstrip()

    def format_topic_list(self) -> Iterator[str]:
        """Yield the lines that list each topic with its title, grouped by the parts of the manual."""
        yield "To read a page, run: etcd-resize help TOPIC. In an incident, start with the topic runbook."
        width = max(map(len, self.topics))
        for group in (*GROUP_TITLES.values(), "Other"):
            yield f"\n{group}:"
            for topic, path in self.topics.items():
                if GROUP_TITLES.get(posixpath.dirname(path), "Other") == group:
                    yield f"  {topic:{width}}  {self.pages[path].splitlines()[0].lstrip('# ')}"

    def _follow_forwarding(self, path: str, anchor: str) -> tuple[str, str]:
        text = self.pages[path]
        link = _LINK_PATTERN.search(extract_section(text, anchor) or text)
        return _resolve_link(path, link) if link and text.startswith(FORWARDING_TITLE) else (path, anchor)


def load_manual() -> Manual:
    """Read the pages that are installed with the command, or those of the checkout."""
    package = Path(__file__).parent
    root = package / "pages" if (package / "pages").exists() else package.parent
    files = sorted(file for pattern in PAGE_GLOBS for file in root.glob(pattern))
    return Manual({file.relative_to(root).as_posix(): file.read_text(encoding="utf-8") for file in files})


def get_topic(path: str) -> str:
    """Return the name by which ``etcd-resize help`` knows a page."""
    return INDEX_TOPICS.get(path, PurePosixPath(path).stem.lower())


def extract_section(text: str, anchor: str) -> str:
    """Return the section with GitHub's ``anchor``, including its subsections, or an empty string."""
    headings = [match for match in _CODE_BLOCK_OR_HEADING_PATTERN.finditer(text) if match["level"]]
    for index, heading in enumerate(headings):
        if re.sub(r"[^\w -]", "", heading["title"].lower()).replace(" ", "-") == anchor:
            ends = [later.start() for later in headings[index + 1 :] if later["level"] <= heading["level"]]
            return text[heading.start() : min(ends, default=len(text))].rstrip()
    return ""


def format_reading_hints(message: str) -> list[str]:
    """Return one line with the ``help`` command for each page that a message names."""
    paths = dict.fromkeys(PAGE_PATH_PATTERN.findall(message))
    return [
        f"To read the page, run: etcd-resize help {path}"
        for path in paths
        if f"etcd-resize help {path}" not in message
    ]


def _resolve_link(page: str, link: re.Match[str]) -> tuple[str, str]:
    """Return the path in the repository, and the anchor, to which a link on a page leads."""
    path = posixpath.join(posixpath.dirname(page), link["path"]) if link["path"] else page
    return posixpath.normpath(path), link["anchor"] or ""
