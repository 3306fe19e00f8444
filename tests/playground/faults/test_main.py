"""Run a sample of the fault scenarios. `make faults` runs all of them."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest

from playground.faults.__main__ import main
from playground.host import tools
from tests.support.checkout.doc_pages import read_commands_inline
from tests.support.processes.addresses import FAULTS_NETWORK, find_free_port

pytestmark = pytest.mark.stack

SAMPLE_FAULTS = (
    "killed after-add in 1 → 2, and is run again",
    "denied ec2:ModifyInstanceAttribute to Provider in a creation by the role",
    "cancelled before-promote in a replacement",
    "answer lost in 1 → 2",
    "the one that leaves dies before-remove in 3 → 2",
    "the instance cannot install etcd",
    "EC2 refuses the protection",
    "certificates are renewed ten times",
    "denied nothing",
)
CI_FAULT_COUNT = 1
"""The number of faults, counted from the first, that run in CI."""


@pytest.mark.parametrize(
    "faults",
    [
        pytest.param(SAMPLE_FAULTS[:CI_FAULT_COUNT], marks=pytest.mark.ci, id="first"),
        pytest.param(SAMPLE_FAULTS[CI_FAULT_COUNT:], marks=pytest.mark.long, id="others"),
    ],
)
def test_a_resize_survives_one_fault_of_each_kind(faults: tuple[str, ...], tmp_path: Path) -> None:
    """The faults are selected with the option that docs/contributing/promises.md documents."""
    documented_commands = read_commands_inline("docs/contributing/promises.md", "python -m playground.faults")
    try:
        tools.find_etcd()
    except tools.ToolMissing as reason:
        pytest.skip(str(reason))
    *_, select_option, example = shlex.split(documented_commands[0])
    assert any(name.startswith(example) for name in SAMPLE_FAULTS)
    result = tmp_path / "result.json"
    path_options = ["--directory", str(tmp_path / "cloud"), "--result", str(result)]
    status = main(
        [
            select_option,
            *faults,
            *path_options,
            "--network",
            FAULTS_NETWORK,
            "--port",
            str(find_free_port()),
        ]
    )
    report = json.loads(result.read_text())
    rows = report["faults"]
    assert sorted(row["name"] for row in rows) == sorted(faults)
    assert {row["name"]: row["problems"] for row in rows if not row["held"]} == {}
    assert [row["lost"] for row in rows] == [0] * len(faults)
    assert all(row["acked"] > 0 for row in rows)
    assert (status, report["held"], report["skipped"]) == (0, len(faults), 0)
