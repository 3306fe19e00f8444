"""Test the benchmark that runs Patroni clusters as load, and the statistics that it reports."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from bench.libraries.patroni import NO_QUORUM_CHANGE, PhaseResult, build_etcd3_settings, summarize_phase
from playground.host import tools

ROTATED_NAMES = [f"etcd-{number}.etcd.internal:2379" for number in (2, 3, 1)]


def build_renewal_record(at: float, node: str = "db-0-0", seconds: float = 0.1) -> dict[str, object]:
    return {"at": at, "cluster": "db-0", "node": node, "what": "renewed", "seconds": seconds, "late": 0.0}


def test_renewal_gap_is_attributed_to_the_phase_in_which_it_ends() -> None:
    records = [
        build_renewal_record(10),
        build_renewal_record(12, "db-1-0"),
        build_renewal_record(35, seconds=4),
        build_renewal_record(22, "db-1-0"),
    ]
    records.append({"at": 36, "cluster": "db-0", "node": "db-0-0", "what": "demoted", "mode": "offline"})
    assert summarize_phase("a", 20, 31.5, records) == PhaseResult(
        "a", 11.5, 2, 4, longest_gap=25, longest_loop_delay=0, regained=0, demotions=1
    )
    assert summarize_phase("b", 37, 38, records) == PhaseResult(
        "b", 1, 0, 0, longest_gap=0, longest_loop_delay=0, regained=0, demotions=0
    )


@pytest.mark.parametrize(
    ("candidate", "expected"),
    [
        ("members", {"hosts": ROTATED_NAMES, "use_proxies": True}),
        ("domain-first", {"hosts": ["etcd.internal:2379", *ROTATED_NAMES], "use_proxies": True}),
        ("no-proxies", {"hosts": ["etcd.internal:2379", *ROTATED_NAMES]}),
        ("srv", {"srv": "etcd.internal"}),
    ],
)
def test_candidates_differ_in_how_patroni_finds_etcd(candidate: str, expected: dict[str, object]) -> None:
    settings = build_etcd3_settings(candidate, 1, Path("/bundle"))
    assert {name: settings[name] for name in ("hosts", "use_proxies", "srv") if name in settings} == expected
    assert settings["key"] == "/bundle/client-key.pem"


@pytest.mark.long
@pytest.mark.stack
def test_primaries_stay_during_a_resize_and_are_demoted_without_a_quorum(tmp_path: Path) -> None:
    options = ["--clusters=3", "--databases=1", f"--directory={tmp_path}"]
    command = [
        sys.executable,
        "-m",
        "bench.libraries.patroni",
        *options,
        "--changes",
        "1 → 3 members",
        NO_QUORUM_CHANGE,
    ]
    run = subprocess.run(command, cwd=tools.ROOT, capture_output=True, text=True, check=False)
    demotions = dict(re.findall(r"^ *\d+ s  (.+?): .* (\d+) demotions$", run.stdout, re.MULTILINE))
    assert (run.returncode, demotions) == (1, {"1 → 3 members": "0", NO_QUORUM_CHANGE: "3"}), (
        run.stdout + run.stderr
    )
