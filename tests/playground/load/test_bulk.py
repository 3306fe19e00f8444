"""Test bulk loading of keys into real etcd, and the checksum over all keys and values of a cluster."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from playground.load.bulk import (
    CONCURRENT_TRANSACTIONS,
    KEYS_PER_PAGE,
    KEYS_PER_TRANSACTION,
    BulkWriter,
    compute_count_size_and_checksum,
    read_all_keys,
    split_into_batches,
)
from playground.load.connections import Connections, NoResponseError
from playground.load.writer import KeySequence, find_lost_writes
from tests.support.processes.etcd import UnmanagedCluster

PAIRS = [(b"a", b"1"), (b"ab", b"2")]


@pytest.mark.parametrize(
    "other",
    [
        [],
        PAIRS[:1],
        PAIRS[::-1],
        [(b"a", b"2"), (b"ab", b"1")],
        [(b"a", b"1a"), (b"b", b"2")],  # The same bytes, split differently.
        [(b"a1", b""), (b"ab", b"2")],
        [*PAIRS, (b"b", b"")],
    ],
)
def test_contents_are_equal_only_if_all_keys_and_values_are_equal(other: list[tuple[bytes, bytes]]) -> None:
    assert compute_count_size_and_checksum(PAIRS) == compute_count_size_and_checksum(iter(PAIRS))
    assert compute_count_size_and_checksum(PAIRS) != compute_count_size_and_checksum(other)
    assert compute_count_size_and_checksum(PAIRS).sha256 != compute_count_size_and_checksum(other).sha256


def test_batches_contain_every_key_number_exactly_once() -> None:
    transactions = split_into_batches(range(5, 5 + 2 * KEYS_PER_TRANSACTION + 1))
    assert [len(batch) for batch in transactions] == [KEYS_PER_TRANSACTION, KEYS_PER_TRANSACTION, 1]
    assert [number for batch in transactions for number in batch] == list(
        range(5, 5 + 2 * KEYS_PER_TRANSACTION + 1)
    )


@pytest.mark.integration
def test_loaded_keys_are_read_in_pages_without_excluded_ones(
    hand_made: Callable[[int], UnmanagedCluster], connections: Connections
) -> None:
    urls = hand_made(1).endpoints
    keys, numbers = KeySequence("bulk"), range(KEYS_PER_PAGE + 1)
    load = BulkWriter(keys)
    # Nothing listens at the first URL.
    load.write_keys(connections, ["http://127.0.0.1:1", *urls], numbers)
    assert load.written == len(numbers)
    connections.put(urls[0], b"/other", b"of someone else", 5)
    read = compute_count_size_and_checksum(read_all_keys(connections, urls, exclude=[b"/other"]))
    assert read == compute_count_size_and_checksum(
        (keys.build_key(number), keys.build_value(number)) for number in numbers
    )
    assert find_lost_writes(connections, urls, keys, numbers) == []
    # Each transaction adds one revision.
    assert connections.read_revision(urls[0], 5) == 1 + len(split_into_batches(numbers)) + 1


def test_load_fails_fast_without_a_reachable_endpoint() -> None:
    requests: list[str] = []

    class UnreachableEndpoints:
        def put_all(self, url: str, _pairs: object, _timeout: float) -> None:
            requests.append(url)
            raise NoResponseError(f"nobody at {url}")

        def read(self, *_: object) -> dict[bytes, bytes]:
            raise NotImplementedError

    load = BulkWriter(KeySequence("none"))
    with pytest.raises(NoResponseError, match="nobody at u"):
        load.write_keys(UnreachableEndpoints(), ["u"], range(10_000 * KEYS_PER_TRANSACTION))
    assert load.written == 0
    assert requests == ["u"] * len(requests)
    assert len(requests) <= CONCURRENT_TRANSACTIONS
