"""Copy the steps that the command prints for Patroni into docs/incidents/patroni-recovery.md.

Run ``make patroni-steps``. Only the page's blocks of the language ``text`` are generated.
"""

from __future__ import annotations

import re

from etcd_resize_cli.repair import patroni_steps
from playground.host.tools import ROOT

PAGE_FILE = ROOT / patroni_steps.PATRONI_PAGE
EXAMPLE_PREFIXES = ("/service/orders/",)
_BLOCK_PATTERN = re.compile(r"^```text\n.*?^```$", re.DOTALL | re.MULTILINE)


def render_page() -> str:
    """Return the page with the current steps in its blocks. Raise ValueError if a block was added or removed."""
    blocks = (
        patroni_steps.describe_steps_before_pause(),
        patroni_steps.describe_steps_after_pause(EXAMPLE_PREFIXES),
        patroni_steps.describe_start_of_safe_order(),
        patroni_steps.describe_end_of_safe_order(EXAMPLE_PREFIXES),
    )
    page, *sections = _BLOCK_PATTERN.split(PAGE_FILE.read_text(encoding="utf-8"))
    for lines, section in zip(blocks, sections, strict=True):
        page += "\n".join(["```text", *lines, "```"]) + section
    return page


def main() -> None:
    """Write docs/incidents/patroni-recovery.md."""
    PAGE_FILE.write_text(render_page(), encoding="utf-8")


if __name__ == "__main__":
    main()
