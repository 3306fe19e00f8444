"""Write and read keys of a stack's cluster, using its client bundle."""

from __future__ import annotations

from playground.load.connections import Connections
from playground.load.world import World


def put_key(world: World, key: bytes) -> None:
    """Write a key through the first member."""
    connections = Connections(world.client_bundle)
    try:
        connections.put(world.endpoints[0], key, b"value", 5)
    finally:
        connections.close()


def read_test_keys(world: World) -> set[bytes]:
    """Return the keys that begin with ``k``, read through the last member."""
    connections = Connections(world.client_bundle)
    try:
        return set(connections.read(world.endpoints[-1], b"k", b"l", 5))
    finally:
        connections.close()
