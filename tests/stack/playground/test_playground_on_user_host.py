"""Test the playground as on a user's computer: in a folder whose name has a space, and behind a proxy."""

from __future__ import annotations

import os
import socket
from pathlib import Path
from unittest.mock import patch

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell
from tests.support.processes.addresses import COMMAND_NETWORK, find_free_port
from tests.support.processes.etcd import require_etcd

pytestmark = [pytest.mark.long, pytest.mark.stack, pytest.mark.timeout(400)]


def test_a_cluster_starts_in_a_folder_with_a_space_and_behind_a_proxy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real, etcd, folder = dict(os.environ), require_etcd(), tmp_path / "my clone" / "playground"
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        for name in ("HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"):
            monkeypatch.setenv(name, f"http://127.0.0.1:{proxy.getsockname()[1]}")
        for name in ("NO_PROXY", "no_proxy"):
            monkeypatch.setenv(name, "example.org")
        with Playground(folder, network=COMMAND_NETWORK, port=find_free_port(), etcd=etcd) as playground:
            # The fake proxy cannot reach a package index.
            with patch.dict(os.environ, real, clear=True):
                playground.build()
            playground.package()
            world = World(playground, "spaced")
            world.resize(1)
            printed = DocShell(world, tmp_path / "desk").run_commands(
                ['eval "$(etcd-resize connect)"', "etcdctl put a b"]
            )
            assert "OK" in printed
        proxy.settimeout(0)
        with pytest.raises(BlockingIOError):
            proxy.accept()
    assert [path.name for path in tmp_path.iterdir() if path.name.startswith("my")] == ["my clone"]
