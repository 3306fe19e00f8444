"""Record the results of a test run for ``workspace.py``. pytest loads this module as a plugin."""

from __future__ import annotations

import json
from collections import defaultdict
from itertools import chain

import pytest

RESULTS_FILE = "test-results.json"


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Write the duration of each test, and the IDs of the tests and modules that have failed."""
    seconds, failed = defaultdict[str, float](float), []
    for report in chain.from_iterable(terminalreporter.stats.values()):
        if isinstance(report, pytest.TestReport):
            seconds[report.nodeid] += report.duration
        if isinstance(report, pytest.TestReport | pytest.CollectReport) and report.failed:
            failed.append(report.nodeid)
    (config.rootpath / RESULTS_FILE).write_text(json.dumps({"seconds": seconds, "failed": failed}))
