"""Write to a cluster in the background while a test changes or breaks it."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from playground.host.waiting import wait_until
from playground.load.client_bundle import ClientBundleLoader
from playground.load.connections import Connections
from playground.load.observer import Observer, select_write_endpoints
from playground.load.writer import KeySequence, Writer, WriterTiming, find_lost_writes

POLL_INTERVAL_SECONDS = 0.4


class WriteStream:
    """A background writer, together with the observer that finds its endpoints.

    Call ``close`` at the end, even if the stream was never started.
    """

    def __init__(
        self,
        seeds: Callable[[], Sequence[str]],
        client_bundle: ClientBundleLoader,
        run: str,
        timing: WriterTiming = WriterTiming(),  # noqa: B008 - a frozen value
    ) -> None:
        self._connections = Connections(client_bundle)
        self.observer = Observer(seeds, client_bundle, poll_interval=POLL_INTERVAL_SECONDS)
        self._get_names: Callable[[], Sequence[str]] = tuple
        self._writer = Writer(self._connections, self._get_write_endpoints, KeySequence(run), timing=timing)
        self.ledger, self.keys = self._writer.ledger, self._writer.keys

    def write_through_names(self, get_names: Callable[[], Sequence[str]], name_server: str) -> None:
        """Make the writer use only the URLs that ``get_names`` returns, for as long as it returns any."""
        self._get_names, self._connections.name_server = get_names, name_server

    def _get_write_endpoints(self) -> Sequence[str]:
        return self._get_names() or self.observer.get_write_endpoints()

    def start(self) -> None:
        """Start the observer and the writer, and wait until etcd has acknowledged the first write."""
        self.observer.start()
        self._writer.start()
        wait_until(lambda: self.ledger.acked_numbers, "the first write is acknowledged")

    def stop(self) -> None:
        """Stop the writer and the observer."""
        self._writer.stop()
        self.observer.stop()

    def stop_and_find_lost_writes(self) -> list[int]:
        """Stop writing, and return the numbers of the acknowledged writes that the cluster has lost."""
        self.stop()
        return self.find_lost_writes()

    def find_lost_writes(self) -> list[int]:
        """Return the numbers of the writes that were acknowledged so far, and that the cluster has lost.

        Raise NoResponseError if no member responds.
        """
        numbers = [*self.ledger.acked_numbers]
        urls = select_write_endpoints(self.observer.poll_cluster())
        return find_lost_writes(self._connections, urls, self.keys, numbers)

    def close(self) -> None:
        """Stop writing, and close the connections."""
        self.stop()
        self._connections.close()
