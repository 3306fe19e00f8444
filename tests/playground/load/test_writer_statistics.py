"""Test the writer without etcd: percentiles, gaps, retries and lost keys."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from playground.host.waiting import wait_until
from playground.load.connections import NoResponseError
from playground.load.writer import (
    KeySequence,
    NonRetryingWriter,
    WriteLedger,
    Writer,
    WriterTiming,
    WriteStatistics,
    compute_percentile,
    find_lost_writes,
)

KEYS = KeySequence("test")


@pytest.mark.parametrize(
    ("values", "share", "expected"),
    [
        ([], 0.99, 0.0),
        ([7.0], 0.5, 7.0),
        ([7.0], 0.99, 7.0),
        ([1.0, 2.0], 0.5, 1.0),
        ([1.0, 2.0, 3.0], 0.5, 2.0),
        ([float(number) for number in range(1, 101)], 0.99, 99.0),
        ([float(number) for number in range(1, 102)], 0.99, 100.0),
        ([float(number) for number in range(1, 101)], 1.0, 100.0),
        ([1.0, 2.0], 0.0, 1.0),
    ],
)
def test_a_percentile_is_a_value_that_was_measured(
    values: list[float], share: float, expected: float
) -> None:
    assert compute_percentile(values, share) == expected


@given(st.lists(st.floats(0, 1e6), min_size=1), st.floats(0, 1))
def test_percentile_covers_at_least_its_share_of_the_values(values: list[float], share: float) -> None:
    result = compute_percentile(sorted(values), share)
    assert sum(value <= result for value in values) >= share * len(values) - 1e-6


def test_statistics_without_writes_are_zero() -> None:
    assert WriteLedger().compute_statistics() == WriteStatistics()


def test_statistics_report_latencies_and_longest_gap_in_milliseconds() -> None:
    ledger = WriteLedger()
    ledger.record_success(0, 10.000, 10.002, retried=False)
    ledger.record_success(1, 10.004, 10.104, retried=True)
    ledger.record_success(2, 10.106, 10.109, retried=False)
    ledger.record_failed_write(KEYS.build_key(3), "nobody")
    figures = ledger.compute_statistics()
    assert (figures.acked, figures.failed, figures.retried) == (3, 1, 1)
    assert figures.p50_ms == pytest.approx(3.0)
    assert figures.max_ms == pytest.approx(100.0)
    assert figures.p99_ms == pytest.approx(100.0)
    assert figures.longest_gap_ms == pytest.approx(102.0)
    assert ledger.slowest_ms == pytest.approx(100.0)


def test_statistics_since_a_mark_include_the_gap_that_spans_the_mark() -> None:
    ledger = WriteLedger()
    ledger.record_success(0, 0.0, 1.0, retried=True)
    ledger.record_failed_write(KEYS.build_key(1), "nobody")
    mark = ledger.get_write_counts()
    ledger.record_success(2, 3.0, 3.5, retried=False)
    ledger.record_success(3, 3.6, 3.7, retried=False)
    figures = ledger.compute_statistics(mark)
    assert (figures.acked, figures.failed, figures.retried) == (2, 0, 0)
    assert figures.max_ms == pytest.approx(500.0)
    assert figures.longest_gap_ms == pytest.approx(2500.0)


def test_keys_sort_as_their_numbers_and_lie_in_their_range() -> None:
    first, end = KEYS.key_range
    keys = [KEYS.build_key(number) for number in (0, 1, 999, 1000, 999_999_999)]
    assert keys == sorted(keys)
    assert all(first <= key < end for key in keys)
    assert not first <= KeySequence("test2").build_key(0) < end
    assert len({KEYS.build_value(number) for number in range(1000)}) == 1000


class FakeEndpoints:
    """Fake endpoints with a simulated clock that advances only during requests.

    Requests to the URLs in ``unresponsive`` time out.
    """

    def __init__(self, unresponsive: set[str], latency: float = 0.1) -> None:
        self.unresponsive = unresponsive
        self.requested_urls: list[str] = []
        self.now = 0.0
        self._latency = latency

    def put(self, url: str, key: bytes, value: bytes, timeout: float | None) -> None:
        self.requested_urls.append(url)
        if url in self.unresponsive:
            self.now += timeout or 0
            raise NoResponseError("silent")
        self.now += self._latency


def build_writer(endpoints: FakeEndpoints, urls: list[str]) -> Writer:
    return Writer(
        endpoints, lambda: urls, KEYS, timing=WriterTiming(retry_delay=0), clock=lambda: endpoints.now
    )


def test_writes_use_endpoints_round_robin() -> None:
    endpoints = FakeEndpoints(unresponsive=set())
    under_test = build_writer(endpoints, ["a", "b", "c"])
    for number in range(6):
        under_test.write_key(number)
    assert sorted(endpoints.requested_urls[:3]) == sorted(endpoints.requested_urls[3:]) == ["a", "b", "c"]
    assert under_test.ledger.compute_statistics().retried == 0


def test_writer_fails_over_and_avoids_the_unresponsive_endpoint_for_a_while() -> None:
    endpoints = FakeEndpoints(unresponsive={"b"})
    under_test = build_writer(endpoints, ["a", "b", "c"])
    for number in range(9):
        under_test.write_key(number)
    assert endpoints.requested_urls.count("b") == 1
    figures = under_test.ledger.compute_statistics()
    assert (figures.acked, figures.failed, figures.retried) == (9, 0, 1)
    assert figures.max_ms == pytest.approx(1100)
    assert under_test.ledger.errors == {"b: silent": 1}


def test_write_fails_without_acknowledgement_in_time() -> None:
    endpoints = FakeEndpoints(unresponsive={"a", "b"})
    under_test = build_writer(endpoints, ["a", "b"])
    under_test.write_key(0)
    assert endpoints.now == pytest.approx(5.0)
    assert under_test.ledger.compute_statistics() == WriteStatistics(failed=1)
    assert under_test.ledger.failures[0].startswith("/demo/test/000000000: ")


def test_plain_client_neither_retries_nor_sets_a_deadline() -> None:
    endpoints = FakeEndpoints(unresponsive={"b"})
    under_test = NonRetryingWriter(endpoints, lambda: ["a", "b"], KEYS)
    for number in range(4):
        under_test.write_key(number)
    assert endpoints.requested_urls == ["a", "b", "a", "b"]
    assert under_test.ledger.acked_numbers == [0, 2]
    assert under_test.ledger.failures[0].endswith("b: silent")


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_crash_of_writer_thread_is_recorded_as_a_failure() -> None:
    class BrokenEndpoints(FakeEndpoints):
        def put(self, url: str, key: bytes, value: bytes, timeout: float | None) -> None:
            raise ValueError("a mistake")

    under_test = Writer(BrokenEndpoints(unresponsive=set()), lambda: ["a"], KEYS)
    under_test.start()
    wait_until(lambda: bool(under_test.ledger.failures), "the broken writer is in the ledger")
    under_test.stop()
    assert "the writer crashed: ValueError('a mistake')" in under_test.ledger.failures[0]


class FakeKeyValueStore:
    """Fake endpoints that all serve the same keys. The URLs in ``down`` do not respond."""

    def __init__(self, keys: dict[bytes, bytes], down: set[str]) -> None:
        self.keys = keys
        self.down = down

    def read(self, url: str, first: bytes, end: bytes, timeout: float) -> dict[bytes, bytes]:
        if url in self.down:
            raise NoResponseError("down")
        return {key: value for key, value in self.keys.items() if first <= key < end}

    def count(self, url: str, first: bytes, end: bytes, timeout: float) -> int:
        return len(self.read(url, first, end, timeout))


def test_a_key_is_lost_when_it_is_absent_or_has_another_value() -> None:
    numbers = [0, 1, 999, 1000, 2500]
    store = FakeKeyValueStore(
        {KEYS.build_key(number): KEYS.build_value(number) for number in numbers}, down={"a"}
    )
    assert find_lost_writes(store, ["a", "b"], KEYS, numbers) == []
    del store.keys[KEYS.build_key(1000)]
    store.keys[KEYS.build_key(1)] = b"of someone else"
    assert find_lost_writes(store, ["a", "b"], KEYS, numbers) == [1, 1000]


@pytest.mark.parametrize(("urls", "said"), [(["a"], "a: down"), ([], "there is no endpoint")])
def test_reading_back_fails_without_endpoint(urls: list[str], said: str) -> None:
    with pytest.raises(NoResponseError, match=said):
        find_lost_writes(FakeKeyValueStore({}, down={"a"}), urls, KEYS, [1])
