"""Test that two playgrounds on one computer get different ports and addresses."""

from __future__ import annotations

import errno
import socket

import pytest

from playground.host import addresses
from tests.support.processes.addresses import COMMAND_NETWORK


def test_listen_skips_ports_in_use_and_fails_if_none_is_free() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        used_port = other.getsockname()[1]
        with addresses.listen_on_free_port("127.0.0.1", [used_port, 0]) as listener:
            assert listener.getsockname()[1] != used_port
        with pytest.raises(OSError, match="taken") as refused:
            addresses.listen_on_free_port("127.0.0.1", [used_port])
    assert refused.value.errno == errno.EADDRINUSE


def test_address_range_is_free_again_after_its_claim_is_released() -> None:
    with addresses.reserve_address_range(COMMAND_NETWORK), pytest.raises(OSError, match="in use"):
        addresses.reserve_address_range(COMMAND_NETWORK)
    addresses.reserve_address_range(COMMAND_NETWORK).close()


def test_member_that_outlived_its_playground_is_detected() -> None:
    assert not addresses.is_etcd_listening_in_range(COMMAND_NETWORK)
    with socket.create_server((f"{COMMAND_NETWORK}.1.11", addresses.RESERVATION_PORT)):
        assert addresses.is_etcd_listening_in_range(COMMAND_NETWORK)


@pytest.mark.parametrize("typed", ["", "a", "-1", "65536", "4566.0"])
def test_invalid_port_number_is_rejected(typed: str) -> None:
    with pytest.raises(ValueError):  # noqa: PT011 - argparse says what it was
        addresses.parse_port(typed)
