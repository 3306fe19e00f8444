"""Provide the fixtures that the tests on booted machines share."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from playground.machines import network, rootfs
from playground.machines.network import Network


@pytest.fixture
def net(tmp_path: Path) -> Iterator[Network]:
    """Create a separate network for the machines of one test."""
    if skip_reason := rootfs.describe_missing_requirement():
        pytest.skip(skip_reason)
    with network.create_temporary_network(tmp_path) as created:
        yield created
