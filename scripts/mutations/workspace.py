"""Run the tests that reach a mutant in a copy of the checkout. The checkout itself is never changed."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Iterable, Sequence
from enum import StrEnum, auto
from importlib.util import cache_from_source
from itertools import accumulate
from pathlib import Path
from typing import Any

from coverage import CoverageData

from scripts.mutations import recorder
from scripts.mutations.mutants import Mutant

QUICK_TESTS = "not integration and not stack and not artifact and not ci and not long"
"""The marks of ``make test-unit``. These tests use no real service that a mutant could harm."""
FIRST_BATCH_SIZE = 40
"""How many tests run before the others are even collected, which takes longer than most tests."""
STARTUP_TIMEOUT_SECONDS, TIMEOUT_FACTOR = 120, 5
"""A run counts as an endless loop after this time, plus this multiple of the usual duration of its tests."""


class Outcome(StrEnum):
    """The result of testing a mutant."""

    KILLED = auto()
    TIMEOUT = auto()
    SURVIVED = auto()
    UNCOVERED = auto()


class Workspace:
    """A copy of the checkout with its uncommitted changes, which shares the installed tools."""

    def __init__(self, checkout: Path, folder: Path) -> None:
        self.folder = folder
        self._coverage = CoverageData(str(folder / ".coverage"))
        self._seconds: dict[str, float] = {}
        """The duration of each test that passes without a mutation."""
        self._confirmed: set[str] = set()
        """The tests that have killed a mutant, and have then passed on their own without it."""
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        for name in subprocess.check_output(command, cwd=checkout, text=True).split("\0"):
            if (checkout / name).is_file():
                (folder / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(checkout / name, folder / name)
        for name in (".venv", ".tools"):
            (folder / name).symlink_to(checkout / name)

    def measure_baseline(self, modules: Iterable[Path], tests: Sequence[str]) -> list[str]:
        """Record which tests reach each line of the modules. Return the tests that fail, which are not used again."""
        configuration = self.folder / "mutations.coveragerc"
        configuration.write_text(f"[run]\ncore = ctrace\ninclude = {','.join(map(str, modules))}\n")
        options = ["--cov", f"--cov-config={configuration}", "--cov-context=test", "--cov-report="]
        results = self._run_pytest([*options, "-m", QUICK_TESTS, *tests])
        failed: list[str] = results["failed"]
        self._seconds = {test: seconds for test, seconds in results["seconds"].items() if test not in failed}
        if not self._seconds:
            sys.exit(f"mutations: no test passes without a mutation: fix {', '.join(failed)}")
        self._coverage.read()
        return failed

    def test_mutant(self, mutant: Mutant, budget_seconds: float) -> tuple[Outcome, str]:
        """Run the tests that reach the mutant and fit into the budget. Return the outcome with an explanation."""
        if not (tests := self._rank_covering_tests(mutant)):
            return Outcome.UNCOVERED, "no test reaches this line"
        start_times = accumulate((self._seconds[test] for test in tests), initial=0.0)
        chosen = [test for test, start in zip(tests, start_times, strict=False) if start <= budget_seconds]
        try:
            failure = self._find_first_failure(mutant, chosen)
        except subprocess.TimeoutExpired:
            return Outcome.TIMEOUT, "the tests do not end"
        if not failure:
            return Outcome.SURVIVED, f"ran {len(chosen)} of the {len(tests)} tests that reach this line"
        if self._confirm_or_ignore_test(failure):
            return Outcome.KILLED, failure
        return self.test_mutant(mutant, budget_seconds)

    def _find_first_failure(self, mutant: Mutant, tests: Sequence[str]) -> str:
        """Return the first test or test module that fails with the mutant, or an empty string."""
        self._write_module(mutant.module, mutant.build_source())
        try:
            for batch in filter(None, (tests[:FIRST_BATCH_SIZE], tests[FIRST_BATCH_SIZE:])):
                timeout = STARTUP_TIMEOUT_SECONDS + TIMEOUT_FACTOR * sum(
                    self._seconds[test] for test in batch
                )
                if failed := self._run_pytest(["--exitfirst", *batch], timeout)["failed"]:
                    return str(failed[0])
        finally:
            self._write_module(mutant.module, mutant.original)
        return ""

    def _confirm_or_ignore_test(self, name: str) -> bool:
        """Return whether a test or a test module still passes without a mutation. If not, never use it again.

        The first run does not prove that, because a test can depend on the tests before it, or on files that have
        appeared since. Such a test would seem to kill every mutant.
        """
        if name in self._confirmed or not self._run_pytest(["-m", QUICK_TESTS, name])["failed"]:
            self._confirmed.add(name)
            return True
        print(f"mutations: ignoring {name}, which fails without a mutation", flush=True)
        self._seconds = {
            test: seconds
            for test, seconds in self._seconds.items()
            if name not in {test, test.partition("::")[0]}
        }
        return False

    def _rank_covering_tests(self, mutant: Mutant) -> list[str]:
        """Return the tests that reach the mutant, with the likeliest to notice it first.

        The tests whose path has the module's name come first. Then one case of each test function precedes the further
        cases, and quick tests precede slow ones.
        """
        contexts = self._coverage.contexts_by_lineno(str(self.folder / mutant.module))
        tests = {context.rpartition("|")[0] for context in contexts.get(mutant.line, ())}
        case_counts, ranks = Counter[str](), {}
        for test in sorted(tests & self._seconds.keys()):
            path, function = test.partition("::")[0], test.partition("[")[0]
            case_counts[function] += 1
            ranks[test] = (mutant.module.stem not in path, case_counts[function], self._seconds[test])
        return sorted(ranks, key=ranks.__getitem__)

    def _write_module(self, module: Path, source: str) -> None:
        path = self.folder / module
        path.write_text(source, encoding="utf-8")
        # Python would reuse the bytecode of a source that has the same size, and was written in the same second.
        Path(cache_from_source(str(path))).unlink(missing_ok=True)

    def _run_pytest(self, arguments: Sequence[str], timeout: float | None = None) -> dict[str, Any]:
        """Return the recorded results. Exit if pytest fails without a failed test, which is no verdict."""
        results_file = self.folder / recorder.RESULTS_FILE
        results_file.unlink(missing_ok=True)
        process = subprocess.run(
            [sys.executable, "-m", "pytest", "-p", recorder.__name__, "--quiet", "--tb=no", *arguments],
            cwd=self.folder,
            env={**os.environ, "PYTHONPATH": str(self.folder / "functions")},
            capture_output=True,
            text=True,
            timeout=timeout,
            check=False,
        )
        results: dict[str, Any] = json.loads(results_file.read_text()) if results_file.exists() else {}
        if process.returncode and not results.get("failed"):
            sys.exit(f"mutations: pytest could not run the tests:\n{process.stdout}{process.stderr}")
        return results
