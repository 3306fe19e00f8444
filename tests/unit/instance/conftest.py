"""Provide an instance whose real agent listens on a free port."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_resize.instance import agent
from tests.support.fakes.instance import FakeInstance, serve_agent
from tests.support.processes.addresses import find_free_port


@pytest.fixture
def instance(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeInstance]:
    instance, port = FakeInstance(tmp_path), find_free_port()
    monkeypatch.setattr(agent, "AGENT_PORT", port)
    with serve_agent(instance, port):
        yield instance
