"""Speed up the scenarios on the fake stack without changing their results."""

from collections.abc import Iterator

import pytest

from tests.support.fakes.speedups import speed_up_fake_stacks


@pytest.fixture(autouse=True, scope="module")
def _speed_up_tests() -> Iterator[None]:
    with speed_up_fake_stacks():
        yield


@pytest.fixture
def rare_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the pauses of a long wait keep growing, so that minutes on the fake clock cost only a few polls."""
    monkeypatch.setattr("etcd_resize.engine.control_loop.MAX_BACKOFF_SECONDS", 20.0)
