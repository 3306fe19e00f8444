"""Run the nodes of many Patroni clusters in one process, with Patroni's own code and a stub for PostgreSQL.

This program needs the Python in .tools/clients. Its argument is a JSON file that
``bench.libraries.patroni.PatroniLoad`` writes. It prints a line of JSON for each renewal of a leader lock, for each
demotion, and for each lock that a running primary lost and then regained.
"""

import json
import logging
import os
import ssl
import sys
import threading
import time
import traceback
from functools import cache, lru_cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import patroni.postgresql  # type: ignore[import-not-found] # noqa: F401 - else its modules import each other
import urllib3.connection
from patroni import global_config, thread_pool  # type: ignore[import-not-found]
from patroni.__main__ import Patroni  # type: ignore[import-not-found]
from patroni.dcs import get_dcs  # type: ignore[import-not-found]
from patroni.dcs.etcd import DnsCachingResolver  # type: ignore[import-not-found]
from patroni.ha import Ha  # type: ignore[import-not-found]
from patroni.watchdog import Watchdog  # type: ignore[import-not-found]
from urllib3.util.ssl_ import create_urllib3_context

NODES_PER_CLUSTER = 3
"""The number of nodes in each cluster. The first node starts as the primary."""
WAL_BYTES = 1_000_000
"""How much a primary writes between two reads of its position, so that each node has an update for etcd."""
nodes: dict[str, "Node"] = {}
"""All nodes of this process, by the URL of their REST API."""


def print_record(node: str, what: str, **values: object) -> None:
    """Print an event of a node as one line of JSON."""
    record = {"at": time.time(), "cluster": node.rpartition("-")[0], "node": node, "what": what, **values}
    os.write(1, f"{json.dumps(record)}\n".encode())


@lru_cache(maxsize=2)
def load_ssl_context(_changed: tuple[int, ...], authority: str, certificate: str, key: str) -> ssl.SSLContext:
    """Load an SSL context from the files. The files' modification times are passed only as a cache key."""
    context = create_urllib3_context()
    context.load_verify_locations(authority)
    context.load_cert_chain(certificate, key)
    context.set_alpn_protocols(["http/1.1"])
    return context


def wrap_socket(sock: Any, *, ca_certs: str, certfile: str, keyfile: str, **options: Any) -> ssl.SSLSocket:
    """Wrap a socket in TLS as urllib3 does, but read the certificate files only when they have changed.

    Reading them takes 3 ms for each connection. That is acceptable on a node's own machine, but here hundreds of
    nodes connect at once.
    """
    files = ca_certs, certfile, keyfile
    changed = tuple(Path(file).stat().st_mtime_ns for file in files)
    return load_ssl_context(changed, *files).wrap_socket(sock, server_hostname=options["server_hostname"])


def resolve_with_own_cache(newest_resolver: Any, host: str, port: int) -> Any:
    """Look up a name in the DNS cache of the node to which the current thread belongs.

    Each node patches urllib3 to use its own cache, so all nodes of a process would share the cache of the newest one.
    A node's main loop and its watcher both keep their etcd client in ``_client``. The main thread works only for the
    newest node.
    """
    client = getattr(threading.current_thread(), "_client", None)
    return resolve_with_cache(client._dns_resolver if client else newest_resolver, host, port)


resolve_with_cache, DnsCachingResolver.resolve = DnsCachingResolver.resolve, resolve_with_own_cache
urllib3.connection.ssl_wrap_socket = wrap_socket
urllib3.connection.create_urllib3_context = cache(create_urllib3_context)


class NullObject:
    """An object that has every attribute and method, all of which evaluate to false."""

    def __getattr__(self, name: str) -> Any:
        return self

    def __call__(self, *_: object, **__: object) -> Any:
        return self

    def __bool__(self) -> bool:
        return False


class Database:
    """The write-ahead log that the nodes of one cluster share."""

    def __init__(self) -> None:
        self.position, self.timeline = WAL_BYTES, 1


class Settings(NullObject):
    def check_recovery_conf(self, _leader: object) -> tuple[bool, bool]:
        return False, False


class Postgresql(NullObject):
    """A PostgreSQL stub that is always running and changes its role immediately."""

    sysid, state, cb_called, config = "7000000000000000000", "running", True, Settings()

    def __init__(self, name: str, role: str, database: Database) -> None:
        self.name, self.role, self.timeline, self._database = name, role, 1, database
        self.connection_string = f"postgres://{name}:5432/postgres"

    def is_running(self) -> bool:
        return True

    is_healthy = is_running

    def is_primary(self) -> bool:
        return self.role == "primary"

    def set_role(self, role: str) -> None:
        self.role = role

    def promote(self, *_: object) -> bool:
        self._database.timeline += 1
        self.role, self.timeline = "primary", self._database.timeline
        return True

    def follow(self, *_: object, **__: object) -> bool:
        self.role = "replica"
        return True

    def last_operation(self) -> int:
        self._database.position += WAL_BYTES if self.is_primary() else 0
        return self._database.position

    def timeline_wal_position(self) -> tuple[int, int, None, None, None]:
        return self.timeline if self.is_primary() else 0, self._database.position, None, None, None

    def slots(self) -> dict[str, int]:
        return {}

    def get_primary_timeline(self) -> int:
        return self.timeline

    def replica_cached_timeline(self, _leader: object) -> int:
        return self._database.timeline

    received_timeline = get_primary_timeline

    def get_history(self, timeline: int) -> list[list[object]]:
        return [
            [earlier, self._database.position, "no recovery target specified"]
            for earlier in range(1, timeline)
        ]


class RecordingHa(Ha):
    """Patroni's high-availability loop, extended to print its lock renewals, promotions and demotions."""

    def demote(self, mode: str) -> Any:
        print_record(self.state_handler.name, "demoted", mode=mode)
        return super().demote(mode)

    def update_lock(self, update_status: bool = False) -> Any:  # noqa: FBT001, FBT002 - as in Patroni
        lease, begun, held = self.dcs._lease, time.time(), False
        try:
            held = super().update_lock(update_status)
        finally:
            seconds, late = round(time.time() - begun, 3), round(self.patroni.late, 3)
            print_record(
                self.state_handler.name, "renewed" if held else "refused", seconds=seconds, late=late
            )
        if held and self.dcs._lease != lease:
            print_record(self.state_handler.name, "regained")
        return held

    def acquire_lock(self) -> Any:
        primary, acquired = self.state_handler.is_primary(), super().acquire_lock()
        if acquired:
            print_record(self.state_handler.name, "regained" if primary else "promoted")
        return acquired


class Config(dict[str, Any]):
    dynamic_configuration: dict[str, Any]


class Node(Patroni):
    """A node that runs Patroni's main loop. The nodes of a cluster call each other directly, without a network."""

    def __init__(self, cluster: str, number: int, database: Database, load: dict[str, Any]) -> None:
        name = f"{cluster}-{number}"
        etcd3 = {"etcd3": load["etcd3"][cluster], "scope": cluster, "name": name, "namespace": "/service/"}
        self.config = Config(load["dynamic"] | etcd3)
        self.config.dynamic_configuration = load["dynamic"]
        self.api = SimpleNamespace(connection_string=f"http://{name}:8008/patroni")
        self.version, self.scheduled_restart, self._tags, self.late = "4.1", {}, {}, 0.0
        self.dcs, self.watchdog = get_dcs(self.config), Watchdog(self.config)
        self.postgresql = Postgresql(name, "replica" if number else "primary", database)
        self.ha = RecordingHa(self)
        self.ha._rewind = NullObject()
        nodes[self.api.connection_string] = self

    def request(
        self, member: Any, _method: str = "get", endpoint: str = "", data: Any = None, **_: object
    ) -> SimpleNamespace:
        """Return the response that another node's REST API would give."""
        other = nodes[member.api_url]
        if endpoint == "failsafe":
            result = other.ha.update_failsafe(data)
            text = result if isinstance(result, str) else "Accepted"
            headers = {} if isinstance(result, str) else {"lsn": str(result)}
            return SimpleNamespace(
                status=200 if text == "Accepted" else 500, data=text.encode(), headers=headers
            )
        position = other.postgresql.timeline_wal_position()[1]
        wal = {"location": position} if other.postgresql.is_primary() else {"received_location": position}
        status = {"role": other.postgresql.role, "timeline": other.postgresql.replica_cached_timeline(None)}
        return SimpleNamespace(status=200, data=json.dumps({**status, "wal": wal}).encode())

    def run_loop_forever(self, offset: float) -> None:
        """Run Patroni's main loop forever, starting ``offset`` seconds after a multiple of its interval."""
        time.sleep((offset - time.time()) % self.dcs.loop_wait)
        self.next_run = time.time()
        while True:
            self.ha.run_cycle()
            due = self.next_run + self.dcs.loop_wait
            self.schedule_next_run()
            self.late = max(0.0, time.time() - due)


class NodeThread(threading.Thread):
    """The thread of a node's main loop."""

    def __init__(self, node: Node, offset: float) -> None:
        super().__init__(target=node.run_loop_forever, args=[offset], name=node.postgresql.name)
        self._client = node.dcs._client


def main() -> None:
    load = json.loads(Path(sys.argv[1]).read_text(encoding="utf-8"))
    logging.basicConfig(level=logging.WARNING, format="%(asctime)s %(threadName)s %(message)s")
    thread_pool.configure_global_pool(5)
    global_config.update(None, load["dynamic"])
    threads = list[threading.Thread]()
    for cluster, offset in load["clusters"].items():
        database = Database()
        for number in range(NODES_PER_CLUSTER):
            node = Node(cluster, number, database, load)
            # The primary must take the lock before another node can request it.
            node.ha.run_cycle()
            begin = offset + number * load["dynamic"]["loop_wait"] / NODES_PER_CLUSTER
            threads.append(NodeThread(node, begin))
            threads[-1].start()
    for thread in threads:  # Python shuts down Patroni's thread pool when the main thread exits.
        thread.join()


if __name__ == "__main__":
    try:
        main()
    except Exception:  # noqa: BLE001 - The nodes that have started would keep this process alive.
        traceback.print_exc()
        os._exit(1)
