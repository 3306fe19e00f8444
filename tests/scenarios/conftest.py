"""Speed up the scenarios on the fake stack without changing their results."""

from collections.abc import Iterator

import pytest

from tests.support.fakes.speedups import poll_rarely, speed_up_fake_stacks


@pytest.fixture(autouse=True, scope="module")
def _speed_up_tests() -> Iterator[None]:
    with speed_up_fake_stacks():
        yield


@pytest.fixture
def rare_polls() -> Iterator[None]:
    with poll_rarely():
        yield
