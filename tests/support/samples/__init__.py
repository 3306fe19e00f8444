"""Produce the sample output that the manual shows, by running the command on the fakes.

On a page, the comment ``<!-- sample: MODULE.FUNCTION -->`` names a function in this package. The code block after
the comment holds what that function returns, wrapped as the command wraps it on a terminal. To add a sample, put
the comment directly above an empty ``text`` block, and run tests/manual/test_samples.py with ``UPDATE_SAMPLES=1``.
"""

from __future__ import annotations

import importlib
import re
import textwrap

from etcd_resize_cli.terminal.screen import wrap_text

SAMPLE_PATTERN = re.compile(
    r"^(?P<opening>(?P<indent> *)<!-- sample: (?P<module>\w+)\.(?P<function>\w+) -->\n *```\w+\n)"
    r"(?s:.*?)(?=^ *```$)",
    re.MULTILINE,
)
OMISSION = "…"
TERMINAL_WIDTH = 120


def render_samples(page: str) -> str:
    """Return the text of a page, with the current output in each of its samples."""

    def render_sample(sample: re.Match[str]) -> str:
        module = importlib.import_module(f"{__name__}.{sample['module']}")
        output = wrap_text(getattr(module, sample["function"])(), TERMINAL_WIDTH)
        text = "\n".join(line.rstrip() for line in output.strip("\n").splitlines())
        assert text, f"the sample {sample['function']} is empty"
        return sample["opening"] + textwrap.indent(text, sample["indent"]) + "\n"

    return SAMPLE_PATTERN.sub(render_sample, page)


def select_lines(output: str, *patterns: str) -> str:
    """Shorten an output to the lines that match a pattern, and mark each gap. Each pattern must match a line."""
    lines = output.strip("\n").splitlines()
    for pattern in patterns:
        assert any(re.search(pattern, line) for line in lines), f"no line matches {pattern!r}:\n{output}"

    selected: list[str] = []
    for line in lines:
        if any(re.search(pattern, line) for pattern in patterns):
            selected.append(line)
        elif line.strip() and selected[-1:] != [OMISSION]:
            selected.append(OMISSION)
    return "\n".join(selected)


def cut_line_after(output: str, text: str) -> str:
    """Omit the rest of the line that contains ``text``, such as a remedy that the page explains itself."""
    before, found, after = output.partition(text)
    assert found, f"no line contains {text!r}:\n{output}"

    _, line_break, later_lines = after.partition("\n")
    return f"{before}{text} {OMISSION}{line_break}{later_lines.removeprefix(OMISSION).lstrip()}"
