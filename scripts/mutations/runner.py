"""Collect the tests once, and run them in a forked process for each mutant. pytest loads this module as a plugin.

Starting pytest and importing the tests takes seconds, whereas most mutants fail a test within a fraction of one.
"""

from __future__ import annotations

import gc
import multiprocessing
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from multiprocessing.connection import Connection
from pathlib import Path
from types import CodeType, FunctionType
from typing import NamedTuple

import pytest

CONNECTION_VARIABLE = "MUTATIONS_CONNECTION"
"""The environment variable with the file descriptor on which the requests arrive."""


class Request(NamedTuple):
    """The tests to run. The response is the first one that fails, an empty string, or None after the timeout."""

    tests: Sequence[str]
    timeout_seconds: float
    changed_module: Path | None = None
    """The file that has changed since the tests were collected."""


def pytest_runtestloop(session: pytest.Session) -> bool:
    """Answer requests instead of running all tests, until the connection is closed."""
    items, context = {item.nodeid: item for item in session.items}, multiprocessing.get_context("fork")
    functions = [value for value in _list_all_objects() if type(value) is FunctionType]
    with Connection(int(os.environ.pop(CONNECTION_VARIABLE))) as connection, suppress(EOFError):
        connection.send(list(items))
        while request := connection.recv():
            reader, writer = context.Pipe(duplex=False)
            tests = [items[name] for name in request.tests]
            child = context.Process(
                target=_run_tests, args=(tests, functions, request.changed_module, writer)
            )
            child.start()
            writer.close()
            connection.send(_wait_for_failure(reader, request.timeout_seconds))
            child.kill()
            child.join()
    return True


def _list_all_objects() -> list[object]:
    """Return the objects of this process, including those that the tests' configuration has frozen."""
    gc.unfreeze()
    objects = gc.get_objects()
    gc.freeze()
    return objects


def _wait_for_failure(reader: Connection, timeout_seconds: float) -> str | None:
    """Return the test at which the child has stopped, because it has failed or crashed, or None after the timeout."""
    current = ""
    with reader, suppress(EOFError):
        while reader.poll(timeout_seconds):
            current = reader.recv()
        return None
    return current


def _run_tests(
    tests: Sequence[pytest.Item], functions: Sequence[FunctionType], module: Path | None, writer: Connection
) -> None:
    """Send the name of each test before it runs, and stop at a failure. Send an empty name if all have passed."""
    writer.send("(the change cannot be loaded)")
    if module:
        _reload_functions(module, functions)
    for test, next_test in pairwise([*tests, None]):
        assert test  # noqa: S101 - This narrows the type for mypy.
        writer.send(test.nodeid)
        failures = test.session.testsfailed
        test.ihook.pytest_runtest_protocol(item=test, nextitem=next_test)
        if test.session.testsfailed > failures:
            os._exit(1)
    writer.send("")
    os._exit(0)


def _reload_functions(module: Path, functions: Sequence[FunctionType]) -> None:
    """Give the imported functions of a module the code that its file has now.

    Unlike ``importlib.reload``, this also reaches the modules that have imported a function by its name.
    """
    compiled = compile(module.read_text(encoding="utf-8"), str(module), "exec", dont_inherit=True)
    code_by_name = {code.co_qualname: code for code in _iter_nested_code(compiled)}
    for function in functions:
        old = function.__code__
        if old.co_filename == str(module) and old.co_qualname in code_by_name:
            function.__code__ = code_by_name[old.co_qualname]


def _iter_nested_code(code: CodeType) -> Iterator[CodeType]:
    """Yield the code of the functions and methods. An inner function or a lambda is a part of the outer code."""
    for constant in code.co_consts:
        if isinstance(constant, CodeType) and "<" not in constant.co_qualname:
            yield constant
            yield from _iter_nested_code(constant)
