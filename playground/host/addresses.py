"""Find and reserve free ports and free ranges of loopback addresses on the host."""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Iterable
from pathlib import Path

OBSERVER_USER_AGENT = "playground-observer"
"""The word in the user agent of a client that always gets complete and current descriptions of stacks."""
FIRST_SUBNET_BY_REGION = {"us-east-1": 1, "eu-west-1": 51}
"""The third octet of the first subnet, for each region that has a default VPC. All these VPCs use the same address
range."""
MAX_PORT = 65535
TCP_LISTEN_STATE = "0A"
"""The state of a listening socket in /proc/net/tcp."""
RESERVATION_PORT = 2379
"""The port that is bound to reserve an address range. It is etcd's client port, so the reservation also fails if an
etcd listens on all addresses."""


def parse_port(text: str) -> int:
    """Parse a port number from the command line, and raise ValueError if it is invalid."""
    number = int(text)
    if not 0 <= number <= MAX_PORT:
        raise ValueError
    return number


def listen_on_free_port(host: str, ports: Iterable[int]) -> socket.socket:
    """Return a socket that listens on the first free port in ``ports``, or raise OSError if none is free."""
    for number in ports:
        try:
            return socket.create_server((host, number))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    raise OSError(errno.EADDRINUSE, "it is taken")


def is_etcd_listening_in_range(prefix: str) -> bool:
    """Return whether any process listens on etcd's client port at an address in the range <prefix>.x.y.

    Members can keep running after their playground was killed.
    """
    return any(address.startswith(f"{prefix}.") for address in _find_listening_addresses(RESERVATION_PORT))


def reserve_address_range(prefix: str) -> socket.socket:
    """Reserve the addresses <prefix>.x.y by binding a socket to the first one, and return that socket.

    The reservation lasts as long as any process keeps the socket open. Raise OSError if the range is already
    reserved.
    """
    reservation = socket.socket()
    try:
        reservation.bind((f"{prefix}.0.1", RESERVATION_PORT))
    except OSError:
        reservation.close()
        raise
    return reservation


def _find_listening_addresses(port: int) -> Iterable[str]:
    """Yield the local IPv4 addresses on which a process listens on this port."""
    for row in Path("/proc/net/tcp").read_text(encoding="utf-8").splitlines()[1:]:
        _, local, _, state, *_ = row.split()
        address, _, hex_port = local.partition(":")
        if state == TCP_LISTEN_STATE and int(hex_port, 16) == port:
            yield socket.inet_ntoa(struct.pack("=I", int(address, 16)))
