"""The figures that the bench calculates from its measurements. `make bench` does the measurements."""

from __future__ import annotations

from typing import Any

import pytest

from bench.figures import OWN, SAM, SCRIPT, STACK, of_commands, result
from bench.page import BEGIN, COMMANDS, END, PAGE, lines, put, tables


def measured(way: str, *growths: tuple[float, float], megabytes: int = 50) -> list[dict[str, Any]]:
    """``growths``: the seconds and the longest write of each."""
    about = {"megabytes": megabytes, "way": way}
    return [about | {"seconds": seconds, "longest_write": longest} for seconds, longest in growths]


def test_medians_are_compared_so_one_slow_growth_does_not_count() -> None:
    script = measured(SCRIPT, (6, 0.3), (30, 0.3), (6, 0.3))
    (row,) = result([*script, *measured(STACK, (6.8, 0.2), (6.8, 0.2), (40, 3))])["growths"]
    assert (row["script_seconds"], row["stack_seconds"], row["reached"]) == (6, 6.8, True)
    assert (row["stack_write"], row["stack_longest_write"]) == (0.2, 3)


@pytest.mark.parametrize(("stack", "reached"), [((11.4, 0.5), True), ((11.6, 0.5), False), ((9, 0.6), False)])
def test_the_stack_may_take_little_longer_than_the_script_and_its_writes_no_longer(
    *, stack: tuple[float, float], reached: bool
) -> None:
    (row,) = result([*measured(SCRIPT, (10, 0.5)), *measured(STACK, stack)])["growths"]
    assert row["reached"] is reached


def test_the_page_has_the_figures_between_its_marks_and_keeps_the_rest() -> None:
    growths = [*measured(SCRIPT, (20, 1.5), megabytes=2000), *measured(STACK, (21, 0.4), megabytes=2000)]
    page_lines = lines(result(growths) | {"day": "2026-12-20", "machine": "2 cores", "etcd": "3.6.17"})
    row = "| 2000 MB | 1 | 20.0 | **21.0** | 1.50 (at most 1.50) | **0.40** (at most 0.40) | yes |"
    assert row in page_lines
    page = PAGE.read_text(encoding="utf-8")
    written = put(page, page_lines)
    assert row in written
    assert written.partition(BEGIN)[0] == page.partition(BEGIN)[0]
    assert written.partition(END)[2] == page.partition(END)[2] != ""


@pytest.mark.parametrize(("seconds", "reached"), [(27, True), (27.2, False)])
def test_a_run_of_the_commands_alone_replaces_only_their_table(*, seconds: float, reached: bool) -> None:
    commands = of_commands(
        [
            {"way": SAM, "seconds": seconds, "processor_seconds": 8},
            {"way": OWN, "seconds": 20, "processor_seconds": 2},
        ]
    )
    assert commands["reached"] is reached
    about = {"commands": commands, "day": "2026-12-20", "machine": "2 cores", "etcd": "3.6.17"}
    ((mark, table),) = tables(result([]) | about).items()
    page = PAGE.read_text(encoding="utf-8")
    before, _, after = put(page, table, mark).partition(COMMANDS)
    assert before == page.partition(COMMANDS)[0] != page
    assert f"| `sam deploy` | 1 | {seconds:.1f} | 8.0 |" in after
