"""Test how long the functions wait for an agent that is slow to respond."""

from __future__ import annotations

import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from etcd_resize.instance import agent
from etcd_resize.model.identity import Identity

SHORT_TIMEOUT_SECONDS = 0.5


def accept_command_slowly(server: socket.socket) -> str:
    """Accept one command after twice the timeout of a connection, and return its text."""
    connection, _ = server.accept()
    with connection, connection.makefile() as stream:
        command = stream.read()
        time.sleep(2 * SHORT_TIMEOUT_SECONDS)
        connection.sendall(b"taken\n")
    return command


@pytest.mark.parametrize("challenge", ["", "abc"], ids=["unsigned", "signed"])
def test_join_command_may_take_longer_than_a_connection(
    monkeypatch: pytest.MonkeyPatch, challenge: str
) -> None:
    identity = Identity("etcd", "etcd-1", "127.0.0.1")
    command = agent.build_join_command(f"etcd-1={identity.peer_url}", "existing")
    command = agent.sign_command(command, identity, challenge, lambda _: b"signature")
    with socket.create_server((identity.address, 0)) as server, ThreadPoolExecutor() as pool:
        server.settimeout(30)
        monkeypatch.setattr(agent, "AGENT_PORT", server.getsockname()[1])
        monkeypatch.setattr(agent, "CONNECTION_TIMEOUT_SECONDS", SHORT_TIMEOUT_SECONDS)
        received = pool.submit(accept_command_slowly, server)
        agent.AgentClient().send_command(identity, command)
        assert received.result() == command
