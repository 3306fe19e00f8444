"""Run one random history. The smallest case of each fault that the histories have found is a row of the table."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest

from playground.faults.histories.__main__ import main
from playground.host import tools
from tests.support.checkout.doc_pages import read_commands_inline
from tests.support.processes.addresses import FAULTS_NETWORK
from tests.support.processes.etcd import require_etcd

pytestmark = pytest.mark.stack


@pytest.mark.parametrize(
    ("selection", "step_count", "min_faults"),
    [
        pytest.param(["--steps", "1"], 1, 1, marks=pytest.mark.long, id="first-step"),
        pytest.param([], 4, 2, marks=pytest.mark.long, id="all-steps"),
    ],
)
def test_a_generated_history_passes_all_checks(
    selection: list[str], step_count: int, min_faults: int, tmp_path: Path
) -> None:
    """The history is the one that docs/contributing/promises.md gives as an example."""
    for version in tools.SUPPORTED_ETCD_VERSIONS:
        require_etcd(version)
    (command,) = read_commands_inline("docs/contributing/promises.md", "make histories")[1:]
    options = shlex.split(shlex.split(command)[-1].removeprefix("OPTIONS="))
    result = tmp_path / "result.json"
    status = main(
        [
            *options,
            *selection,
            "--directory",
            str(tmp_path / "cloud"),
            "--result",
            str(result),
            "--network",
            FAULTS_NETWORK,
        ]
    )
    (history,) = json.loads(result.read_text()).values()
    assert (status, history["problems"]) == (0, [])
    assert history["steps"] == step_count
    assert history["faults"] >= min_faults
    assert history["acked"] > 0
    assert "awkward" in history["transcript"][0]
    assert any("the schedules fire" in line for line in history["transcript"]) == (step_count > 1)
    assert any("Next: " in line for line in history["transcript"])
