"""Test the results that the benchmark calculates from the measurements of `make bench`."""

from __future__ import annotations

from itertools import combinations
from typing import Any

import pytest

from bench.figures.page import (
    END_MARKER,
    GROWTH_TABLE_MARKER,
    PAGE_FILE,
    RESTORE_TABLE_MARKER,
    render_analysis,
    render_comparisons,
    render_growth_table,
    render_tables,
    replace_between_markers,
)
from bench.figures.restore_profile import STEPS, CpuSample, build_profile
from bench.figures.results import (
    ETCD_RESIZE_COMMAND,
    KMS_KEY_METHOD,
    SAM_COMMAND,
    SCRIPT_METHOD,
    STACK_METHOD,
    is_slower_beyond_noise,
    summarize_command_measurements,
    summarize_growth_measurements,
    summarize_restore_measurements,
)
from bench.figures.sampling import rotate_for_round


def build_measurements(
    method: str, *growths: tuple[float, float], megabytes: int = 50
) -> list[dict[str, Any]]:
    """Build measurement records. Each item of ``growths`` is the duration and the longest write, in seconds."""
    common_fields = {"megabytes": megabytes, "way": method}
    return [common_fields | {"seconds": seconds, "longest_write": longest} for seconds, longest in growths]


def test_medians_are_compared_so_an_outlier_is_ignored() -> None:
    script = build_measurements(SCRIPT_METHOD, (6, 0.3), (30, 0.3), (6, 0.3))
    (row,) = summarize_growth_measurements(
        [*script, *build_measurements(STACK_METHOD, (6.8, 0.2), (6.8, 0.2), (40, 3))]
    )["growths"]
    assert row["reached"]
    table = render_growth_table(
        {"growths": [row], "release": "0.9.0", "machine": "2 cores", "etcd": "3.6.17"}
    )
    assert (
        "| 6.0 (6.0 to 30.0) | 6.8 (6.8 to 40.0) | **1.13** | 0.30 (0.30 to 0.30) | 0.20 (0.20 to 3.00) |"
        in table[-1]
    )


def test_methods_take_turns_at_going_first() -> None:
    assert ["".join(rotate_for_round("abc", number)) for number in (1, 2, 3, 4)] == [
        "abc",
        "bca",
        "cab",
        "abc",
    ]


@pytest.mark.parametrize(("stack", "reached"), [((30, 0.5), True), ((9, 0.6), False)])
def test_target_allows_slower_resize_but_no_slower_writes(
    *, stack: tuple[float, float], reached: bool
) -> None:
    (row,) = summarize_growth_measurements(
        [*build_measurements(SCRIPT_METHOD, (10, 0.5)), *build_measurements(STACK_METHOD, stack)]
    )["growths"]
    assert row["reached"] is reached


@pytest.mark.parametrize(
    ("script", "stack", "reached"),
    [
        pytest.param((0.14, 0.15, 0.16), (0.08, 0.10, 0.12), True, id="faster"),
        pytest.param((0.14, 0.15, 0.16), (0.13, 0.17, 0.18), True, id="higher median"),
        pytest.param((0.14, 0.15, 0.16), (0.17, 0.18, 0.19), True, id="within the tolerance"),
        pytest.param((1.7, 2.8, 3.7), (3.0, 3.5, 4.0), True, id="wide ranges that overlap"),
        pytest.param((0.14, 0.15, 0.16), (0.25, 0.30, 0.35), False, id="slower in each round"),
        pytest.param((0.14, 0.15, 0.16), (0.50, 0.50, 9.00), False, id="slower with an outlier"),
    ],
)
def test_longest_write_misses_the_goal_only_beyond_the_noise(
    script: tuple[float, ...], stack: tuple[float, ...], *, reached: bool
) -> None:
    result = summarize_growth_measurements(
        [
            *build_measurements(SCRIPT_METHOD, *((3, write) for write in script)),
            *build_measurements(STACK_METHOD, *((8, write) for write in stack)),
        ]
    )
    assert result["growths"][0]["reached"] is reached
    assert any("Goal missed with 50 MB" in line for line in render_analysis(result)) is not reached


def test_equally_fast_methods_rarely_miss_the_goal_even_with_much_noise() -> None:
    writes = {0.1, 0.3, 0.5, 0.7, 0.9, 1.1, 1.3, 1.5, 1.7, 1.9}
    verdicts = [
        is_slower_beyond_noise(stack, list(writes.difference(stack))) for stack in combinations(writes, 5)
    ]
    assert (verdicts.count(True), len(verdicts)) == (1, 252)


def test_results_replace_only_the_text_between_the_page_markers() -> None:
    growths = [
        *build_measurements(SCRIPT_METHOD, (20, 1.5), megabytes=2000),
        *build_measurements(STACK_METHOD, (21, 0.4), megabytes=2000),
        *build_measurements("0.7.0", (30, 0.6), megabytes=2000),
    ]
    result = summarize_growth_measurements(growths) | {
        "release": "0.9.0",
        "machine": "2 cores",
        "etcd": "3.6.17",
    }
    page_lines = render_growth_table(result)
    row = "| 2000 MB | 1 | 20.0 (20.0 to 20.0) | 21.0 (21.0 to 21.0) | **1.05** |"
    assert page_lines[-1].startswith(row)
    (comparison,) = render_analysis(result)
    assert "release 0.7.0 took 30.0 (30.0 to 30.0) s with 2000 MB, and its longest write 0.60 " in comparison
    page = PAGE_FILE.read_text(encoding="utf-8")
    written = replace_between_markers(page, page_lines)
    assert row in written
    assert written.partition(GROWTH_TABLE_MARKER)[0] == page.partition(GROWTH_TABLE_MARKER)[0]
    assert written.partition(END_MARKER)[2] == page.partition(END_MARKER)[2] != ""


@pytest.mark.parametrize(("seconds", "reached"), [(27, True), (27.2, False)])
def test_command_benchmark_is_printed_but_not_written_to_the_page(*, seconds: float, reached: bool) -> None:
    commands = summarize_command_measurements(
        [
            {"way": SAM_COMMAND, "seconds": seconds, "processor_seconds": 8},
            {"way": ETCD_RESIZE_COMMAND, "seconds": 20, "processor_seconds": 2},
        ]
    )
    assert commands["reached"] is reached
    assert bool(render_analysis({"commands": commands})) is not reached
    run_details = {"commands": commands, "release": "0.9.0", "machine": "2 cores", "etcd": "3.6.17"}
    assert render_tables(run_details) == {}
    (table,) = render_comparisons(run_details)
    assert (
        f"| `sam deploy` | 1 | {seconds:.1f} ({seconds:.1f} to {seconds:.1f}) | 8.0 (8.0 to 8.0) |" in table
    )


@pytest.mark.parametrize(
    ("script", "ratio", "megabytes", "missed_goal"),
    [(4, "**2.00**", 130, ""), (7, "**1.14**", 600, "the functions fit into 512 MB")],
)
def test_restore_reports_the_ratio_of_the_gaps_and_a_lack_of_memory(
    script: float, ratio: str, megabytes: int, missed_goal: str
) -> None:
    profile = {step: {"seconds": 2, "function_cpu_seconds": 1, "server_cpu_seconds": 0.5} for step in STEPS}
    usage = {"function_cpu_seconds": 10, "function_peak_megabytes": megabytes, "profile": profile, "log": []}
    case = {"members": 3, "megabytes": 1000}
    restores = summarize_restore_measurements(
        [
            {**case, "way": SCRIPT_METHOD, "gap_seconds": script},
            *(
                {**case, "way": STACK_METHOD, "gap_seconds": gap, "seconds": 16, **usage}
                for gap in (7, 8, 20)
            ),
        ]
    )
    ((marker, lines),) = render_tables(
        {"restores": restores, "release": "0.9.0", "machine": "2 cores", "etcd": "3.6.17"}
    ).items()
    assert any(line.endswith(f"| 8.0 (7.0 to 20.0) | {ratio} | 16.0 (16.0 to 16.0) |") for line in lines)
    analysis = render_analysis({"restores": restores})
    misses = [line.partition(": ")[2] for line in analysis if "Goal missed with 3 x 1000 MB" in line]
    assert misses == ([f"{missed_goal}."] if missed_goal else [])
    assert restores[0]["reached"] == (not missed_goal)
    assert f"| 3 x 1000 MB | 10.0 | 35 | {megabytes} |" in lines
    assert f"| 1. {STEPS[0]} | 2.0 (1.0, 0.5) |" in analysis
    assert marker == RESTORE_TABLE_MARKER
    assert marker in PAGE_FILE.read_text(encoding="utf-8")


def test_restore_of_an_earlier_release_is_reported_beside_the_figures_of_the_current_one() -> None:
    profile = {step: {"seconds": 2, "function_cpu_seconds": 1, "server_cpu_seconds": 0.5} for step in STEPS}
    usage = {"function_cpu_seconds": 10, "function_peak_megabytes": 100, "profile": profile, "log": []}
    case = {"members": 3, "megabytes": 200, "seconds": 16}
    restores = summarize_restore_measurements(
        [
            {**case, "way": SCRIPT_METHOD, "gap_seconds": 2},
            *({**case, "way": way, "gap_seconds": 4, **usage} for way in (STACK_METHOD, KMS_KEY_METHOD)),
            *({**case, "way": "0.14.0", "gap_seconds": gap} for gap in (5, 9, 6)),
        ]
    )
    assert [line for line in render_analysis({"restores": restores}) if "release" in line] == [
        "In the same run, release 0.14.0 had a gap of 6.0 (5.0 to 9.0) s with 3 x 200 MB."
    ]
    assert "The whole command of 0.14.0 took 16.0 (16.0 to 16.0) s with 3 x 200 MB." in render_analysis(
        {"restores": restores}
    )
    assert (restores[0]["rounds"], restores[0]["script_ratio"]) == (1, 2)


def test_restore_with_a_key_is_compared_with_the_command_without_one() -> None:
    common = {"members": 3, "megabytes": 200, "function_peak_megabytes": 100, "profile": {}, "log": []}
    figures = {SCRIPT_METHOD: (2, 0, 0), STACK_METHOD: (4, 20, 3), KMS_KEY_METHOD: (5, 22, 6)}
    restores = summarize_restore_measurements(
        [
            {
                **common,
                "way": way,
                "gap_seconds": gap,
                "seconds": seconds,
                "function_cpu_seconds": cpu_seconds,
            }
            for way, (gap, seconds, cpu_seconds) in figures.items()
        ]
    )
    (table,) = render_comparisons(
        {"restores": restores, "release": "0.15.0", "machine": "2 cores", "etcd": "3.6.18"}
    )
    assert table[-1] == (
        "| 3 x 200 MB | 1 | 5.0 (5.0 to 5.0) | **1.25** | 22.0 (22.0 to 22.0) | **1.10** | 6.0 (6.0 to 6.0) |"
        " **2.00** |"
    )
    assert restores[0]["script_ratio"] == 2


def test_restore_profile_divides_the_whole_command_into_steps() -> None:
    log = [
        (103.0, "REPORT RequestId: 1\tDuration: 2000 ms\tBilled Duration: 2000 ms"),
        (106.0, "plan: recover (phase idle): record that the members will be stopped"),
        (107.0, "plan: stop all members: done"),
        (110.0, "plan: recover (phase stopped): save the newest data in a last snapshot"),
        (115.0, "plan: read the data of a member: done"),
        (121.0, "plan: recover (phase stopped): prepare the data of the new cluster"),
        (128.0, "REPORT RequestId: 2\tDuration: 24000 ms\tBilled Duration: 24000 ms"),
    ]
    samples = [CpuSample(100 + second, 2 * second, 50 + 3 * second) for second in range(37)]
    assert build_profile(100, 136, log, samples) == {
        step: {"seconds": seconds, "function_cpu_seconds": 2 * seconds, "server_cpu_seconds": 3 * seconds}
        for seconds, step in enumerate(STEPS, 1)
    }
