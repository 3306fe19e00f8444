"""Fixtures for all tests: the etcd versions, and loopback addresses that no other test uses."""

from __future__ import annotations

import gc
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest
from hypothesis import settings
from xdist.remote import Producer
from xdist.scheduler import LoadScopeScheduling
from xdist.workermanage import WorkerController

import etcd_resize  # noqa: F401 — before etcd3 and protobuf, see there
from tests.support.addresses import TESTS
from tests.support.etcd import VERSIONS, HandMade, program

_subnets = count(1)

settings.register_profile("few", deadline=None, max_examples=15, derandomize=True)
settings.register_profile("many", deadline=None)
"""``make test`` draws few examples, the same each time. ``make test-long`` draws many. There is no deadline, because a
busy machine is not a failure."""

SLOWEST = ("stack", "faults", "playground", "load", "demo", "artifact")
"""Folders of tests, the slowest first."""
TOGETHER = ("playground", "artifact")
"""The tests of such a folder share something that is slow to make, so each folder runs on one worker."""


def _folder(item: str) -> str:
    return item.split("/")[1] if item.count("/") > 1 else ""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Begin with the slowest tests, so that the last worker does not run long after the others."""
    items.sort(key=lambda item: [*SLOWEST, _folder(item.nodeid)].index(_folder(item.nodeid)))


def pytest_collection_finish() -> None:
    """Keep the garbage collector from scanning all modules and tests again and again."""
    gc.freeze()
    gc.set_threshold(50_000)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> LoadScopeScheduling:
    """Keep a folder of ``TOGETHER``, or else a file, on one worker. `xdist_group` marks do not work with pytest 9."""

    class Together(LoadScopeScheduling):  # type: ignore[misc]
        def _split_scope(self, nodeid: str) -> str:
            folder = _folder(nodeid)
            return folder if folder in TOGETHER else nodeid.partition("::")[0]

        def remove_node(self, node: WorkerController) -> str | None:
            """A test that ends its worker has failed. xdist would repeat it, on eight new workers."""
            tests = {test: unit for unit in self.assigned_work[node].values() for test in unit}
            crashed = next((test for test, unit in tests.items() if not unit[test]), None)
            if crashed:
                tests[crashed][crashed] = True
            super().remove_node(node)
            return crashed

    return Together(config, log)


@pytest.fixture(scope="session", autouse=True)
def _own_settings(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """The command writes no file into the home of whoever runs the tests."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CONFIG_HOME", str(tmp_path_factory.mktemp("settings")))
        yield


@pytest.fixture
def etcd() -> Path:
    """The default etcd, for tests that do not depend on the version."""
    return program()


@pytest.fixture(params=VERSIONS)
def each_etcd(request: pytest.FixtureRequest) -> Path:
    """Each supported etcd, for tests that depend on etcd's answers."""
    return program(request.param)


@pytest.fixture
def addresses() -> list[str]:
    """Nine addresses for this test alone, so that it gets no late packets of another test."""
    number = next(_subnets)
    return [f"{TESTS}.{number}.{last}" for last in range(11, 20)]


@pytest.fixture
def hand_made(etcd: Path, addresses: list[str], tmp_path: Path) -> Iterator[Callable[[int], HandMade]]:
    """Start a healthy cluster ``m1``, ``m2`` … of this size, without a stack."""
    with ExitStack() as ending:

        def make(size: int) -> HandMade:
            names = {f"m{number}": addresses[number - 1] for number in range(1, size + 1)}
            made = HandMade(etcd, tmp_path / "hand", names)
            ending.callback(made.stop)
            made.wait_healthy()
            return made

        yield make


@pytest.fixture
def own_signals() -> Iterator[None]:
    """Restore the signal handlers that a command replaces."""
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)
