"""Renew a lease, watch and write for the programs of the Python libraries, which renew no lease by themselves."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import NoReturn

LEASE_SECONDS = 10
RENEWAL_INTERVAL_SECONDS = 1
WRITE_TIMEOUT_SECONDS = 5
WRITE_PAUSE_SECONDS = 0.2


def print_event(kind: str, detail: str = "") -> None:
    """Print an event with a single write, so that the lines of several threads do not mix."""
    print(f"{time.time_ns() // 10**6} {kind} {' '.join(detail.split())}\n", end="", flush=True)


def run_forever(
    write: Callable[[], object], renew_lease: Callable[[], object], watched_values: Iterable[bytes]
) -> NoReturn:
    """Write in this thread, while two other threads renew the lease and print the watched values."""

    def keep_lease_alive() -> None:
        while True:
            with suppress(Exception):  # The benchmark asks etcd whether the lease has survived.
                renew_lease()
            time.sleep(RENEWAL_INTERVAL_SECONDS)

    def print_watched_values() -> None:
        for value in watched_values:
            print_event("watched", value.decode())

    for target in (keep_lease_alive, print_watched_values):
        threading.Thread(target=target, daemon=True).start()
    while True:
        try:
            write()
        except Exception as error:  # noqa: BLE001 - Every error of the library is a result.
            print_event("failed", f"{error!r} {error.__context__ or ''}")
        else:
            print_event("written")
        time.sleep(WRITE_PAUSE_SECONDS)
