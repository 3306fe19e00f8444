"""Provide connections to etcd that are closed after each test."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from playground.load.connections import Connections


@pytest.fixture
def connections() -> Iterator[Connections]:
    opened = Connections()
    yield opened
    opened.close()
