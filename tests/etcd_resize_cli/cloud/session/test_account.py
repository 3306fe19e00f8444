"""Test how the command connects to AWS."""

from __future__ import annotations

import socket

import pytest

from etcd_resize_cli.cloud.session.account import Account


def test_lambda_connection_sends_keepalives_before_nat_gateway_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A NAT gateway drops a connection after 350 idle seconds. A snapshot can take 15 minutes."""
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "x")
    session = Account("eu-west-1").client("lambda")._endpoint.http_session
    options = {option: value for _, option, value in session._socket_options}
    assert options[socket.SO_KEEPALIVE]
    assert options[socket.TCP_KEEPIDLE] < 350
