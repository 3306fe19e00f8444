"""Copy the steps that the command prints for Patroni into the two pages that explain them.

Run ``make patroni-steps``. Only the pages' blocks of the language ``text`` are generated.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

from etcd_resize_cli.repair.messages import patroni_steps
from playground.host.tools import ROOT

EXAMPLE_PREFIXES = ("/service/orders/",)
_BLOCK_PATTERN = re.compile(r"^```text\n.*?^```$", re.DOTALL | re.MULTILINE)


def render_pages() -> dict[Path, str]:
    """Return the text of each page, with the current steps in its blocks."""
    paused, unpaused = ROOT / patroni_steps.PATRONI_PAGE, ROOT / patroni_steps.SAFE_ORDER_PAGE
    return {
        paused: _replace_blocks(
            paused,
            patroni_steps.describe_steps_before_pause(),
            patroni_steps.describe_steps_after_pause(EXAMPLE_PREFIXES, is_new_stack=True),
        ),
        unpaused: _replace_blocks(
            unpaused,
            patroni_steps.describe_start_of_safe_order(),
            patroni_steps.describe_end_of_safe_order(EXAMPLE_PREFIXES, is_new_stack=True),
        ),
    }


def _replace_blocks(file: Path, *blocks: Iterable[str]) -> str:
    """Return a page with these lines in its blocks. Raise ValueError if a block was added or removed."""
    page, *sections = _BLOCK_PATTERN.split(file.read_text(encoding="utf-8"))
    for lines, section in zip(blocks, sections, strict=True):
        page += "\n".join(["```text", *lines, "```"]) + section
    return page


def main() -> None:
    """Write the pages."""
    for file, text in render_pages().items():
        file.write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
