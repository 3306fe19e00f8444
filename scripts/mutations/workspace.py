"""Run the tests that reach a mutant in a copy of the checkout. The checkout itself is never changed."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from enum import StrEnum, auto
from importlib.util import cache_from_source
from itertools import accumulate
from multiprocessing import Pipe
from pathlib import Path
from typing import Any

from coverage import CoverageData

from scripts.mutations import recorder, runner
from scripts.mutations.mutants import Mutant

QUICK_TESTS = "not integration and not stack and not artifact and not ci and not long"
"""The marks of ``make test-unit``. These tests use no real service that a mutant could harm."""
PYTEST = (sys.executable, "-m", "pytest", "--quiet", "--tb=no")
MIN_TIMEOUT_SECONDS, TIMEOUT_FACTOR = 10, 3
"""A test counts as an endless loop after this time, plus this multiple of the usual duration of the slowest test."""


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
        self._tests_by_line: dict[Path, dict[int, set[str]]] = {}
        self._killers: set[tuple[Path, str]] = set()
        self._environment = {**os.environ, "PYTHONPATH": str(folder / "functions")}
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
        results = self._record_test_run([*options, "-m", QUICK_TESTS, *tests])
        failed: list[str] = results["failed"]
        self._seconds = {test: seconds for test, seconds in results["seconds"].items() if test not in failed}
        if not self._seconds:
            sys.exit(f"mutations: no test passes without a mutation: fix {', '.join(failed)}")
        self._coverage.read()
        return failed

    @contextmanager
    def start_runner(self, tests: Sequence[str]) -> Iterator[None]:
        """Keep a pytest process running that has collected the tests, as ``test_mutant`` needs it."""
        self._runner, runner_end = Pipe()
        options = ["--continue-on-collection-errors", "--basetemp=.mutations-temp", "-m", QUICK_TESTS]
        with (
            subprocess.Popen(
                [*PYTEST, "-p", runner.__name__, *options, *tests],
                cwd=self.folder,
                env={**self._environment, runner.CONNECTION_VARIABLE: str(runner_end.fileno())},
                pass_fds=[runner_end.fileno()],
                stdout=subprocess.DEVNULL,
            ),
            self._runner,
        ):
            runner_end.close()
            self._seconds = {
                test: self._seconds[test] for test in self._runner.recv() if test in self._seconds
            }
            yield

    def test_mutant(self, mutant: Mutant, budget_seconds: float) -> tuple[Outcome, str]:
        """Run the tests that reach the mutant and fit into the budget. Return the outcome with an explanation.

        A test kills a mutant only if it then passes on its own without the mutant. Otherwise, a test that depends on
        earlier tests would seem to kill every mutant.
        """
        if not (tests := self._rank_covering_tests(mutant)):
            return Outcome.UNCOVERED, "no test reaches this line"
        start_times = accumulate((self._seconds[test] for test in tests), initial=0.0)
        chosen = [test for test, start in zip(tests, start_times, strict=False) if start <= budget_seconds]
        self._write_module(mutant.module, mutant.build_source())
        try:
            failure = self._find_first_failure(chosen, self.folder / mutant.module)
        finally:
            self._write_module(mutant.module, mutant.original)
        if failure is None:
            return Outcome.TIMEOUT, "a test does not end"
        if not failure:
            return Outcome.SURVIVED, f"ran {len(chosen)} of the {len(tests)} tests that reach this line"
        if failure not in self._seconds:
            return Outcome.SURVIVED, "it could not be loaded into the running tests, so try it by hand"
        if self._find_first_failure([failure]) == "":
            self._killers.add((mutant.module, failure))
            return Outcome.KILLED, failure
        print(f"mutations: ignoring {failure}, which fails without a mutation", flush=True)
        del self._seconds[failure]
        return self.test_mutant(mutant, budget_seconds)

    def _find_first_failure(self, tests: Sequence[str], changed_module: Path | None = None) -> str | None:
        """Return the first test that fails, an empty string if all pass, or None if one does not end."""
        timeout = MIN_TIMEOUT_SECONDS + TIMEOUT_FACTOR * max(self._seconds[test] for test in tests)
        self._runner.send(runner.Request(tests, timeout, changed_module))
        failure: str | None = self._runner.recv()
        return failure

    def _rank_covering_tests(self, mutant: Mutant) -> list[str]:
        """Return the tests that reach the mutant, with the likeliest to notice it first.

        A test that reaches a rarely reached line near the mutant was probably written for that code. It comes early if
        it is also quick. Only the tests that have killed another mutant of the module precede it.
        """
        if mutant.module not in self._tests_by_line:
            contexts = self._coverage.contexts_by_lineno(str(self.folder / mutant.module))
            self._tests_by_line[mutant.module] = {
                line: {context.rpartition("|")[0] for context in names} for line, names in contexts.items()
            }
        tests_by_line, rarity = self._tests_by_line[mutant.module], defaultdict[str, float](float)
        for line, tests in tests_by_line.items():
            for test in tests:
                rarity[test] += 1 / len(tests) ** 2 / (1 + abs(line - mutant.line))

        def rank(test: str) -> tuple[bool, float]:
            return (mutant.module, test) not in self._killers, self._seconds[test] / rarity[test]

        return sorted(sorted(tests_by_line.get(mutant.line, set()) & self._seconds.keys()), key=rank)

    def _write_module(self, module: Path, source: str) -> None:
        path = self.folder / module
        path.write_text(source, encoding="utf-8")
        # Python would reuse the bytecode of a source that has the same size, and was written in the same second.
        Path(cache_from_source(str(path))).unlink(missing_ok=True)

    def _record_test_run(self, arguments: Sequence[str]) -> dict[str, Any]:
        """Return the recorded results. Exit if pytest fails without a failed test, which is no verdict."""
        process = subprocess.run(
            [*PYTEST, "-p", recorder.__name__, *arguments],
            cwd=self.folder,
            env=self._environment,
            capture_output=True,
            text=True,
            check=False,
        )
        results_file = self.folder / recorder.RESULTS_FILE
        results: dict[str, Any] = json.loads(results_file.read_text()) if results_file.exists() else {}
        if process.returncode and not results.get("failed"):
            sys.exit(f"mutations: pytest could not run the tests:\n{process.stdout}{process.stderr}")
        return results
