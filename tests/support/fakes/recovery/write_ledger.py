"""Check the promise about data: each acknowledged write is served or saved.

A write may be missing only if the test has destroyed its last copy, if the user has given up all its copies, or if the
manual lists that loss. The ledger looks at the simulated disks and snapshots, and never asks the product's data gate.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import pairwise

from etcd_resize.model.formats.s3_uris import get_file_name
from etcd_resize.model.records import REPLACING
from etcd_resize.model.recovery.snapshot_names import is_permanent
from tests.support.account.terminal import Terminal
from tests.support.fakes.recovery.simulated_recovery import Database, Host, SimulatedStack

EARLY_SNAPSHOT_PATTERN = re.compile(r"lacks\s+the\s+writes\s+of\s+the\s+last\s+seconds")
"""Matches the warning of a restore that must take its last snapshot while clients still write."""


class WriteLedger:
    """The writes that a simulated stack owes its clients, beginning with those that it keeps now."""

    def __init__(self, world: SimulatedStack) -> None:
        self._world = world
        self.is_stack_deleted = False
        self._given_up: set[str] = set()
        """The IDs of the instances and the names of the snapshots that the user has given up."""
        self._running_consents: list[set[str]] = []
        """What each running command has given up. A colleague's command can run during a question."""
        self._lasting_consent: set[str] = set()
        """What stays given up after its recovery has ended."""
        self._running_terminals: list[Terminal] = []
        self._out_of_service: set[str] = set()
        """The given-up instances that were not seen to serve at that time."""
        self._set_aside: set[str] = set()
        """The snapshots that the user has passed over with a restore. They are the way to undo it."""
        self._waived: set[float] = set()
        """The writes that may be missing."""
        self._late_writes: set[float] = set()
        """The writes that a cluster has acknowledged after its last snapshot."""
        self._earlier_snapshots = set(self._list_snapshots())
        self._acknowledged = self._collect_kept_writes()
        world.after_write = self._record_write

    def find_lost_writes(self) -> set[float]:
        """Return the acknowledged writes that are neither served nor saved, and for whose loss there is no excuse."""
        lost_writes = self._acknowledged - self._waived - self._collect_kept_writes()
        has_warned = any(
            EARLY_SNAPSHOT_PATTERN.search(terminal.output) for terminal in self._running_terminals
        )
        # Unless a deletion claims to have saved all writes, the command says that later ones may be missing.
        has_warned |= self.is_deleting() and not self._world.state.deletion_stop.is_complete
        return lost_writes - self._late_writes if has_warned else lost_writes

    def check(self) -> None:
        """Assert that the promise holds."""
        lost_writes = self.find_lost_writes()
        assert not lost_writes, f"acknowledged writes are lost: {sorted(lost_writes)}"

    @contextmanager
    def excuse_destruction(self) -> Iterator[None]:
        """Excuse the writes whose last copy the test destroys in this block. No command may run in it."""
        kept_before = self._collect_kept_writes(self._given_up)
        yield
        self._waived |= kept_before - self._collect_kept_writes(self._given_up)

    def excuse_unnoticed_damage(self, database: Database) -> None:
        """Excuse the writes of a last snapshot whose member has not shown that its database is damaged."""
        self._waived |= database.writes

    @contextmanager
    def watch_command(self, line: str, terminal: Terminal) -> Iterator[None]:
        """Apply the options of a command line that runs in this block. They last until its recovery has finished."""
        self.set_snapshots_aside_if_restoring(line)
        words = shlex.split(line)
        with self.excuse_destruction():
            given_up = self._resolve_consent(words)
            self._given_up |= given_up
        self._out_of_service |= given_up & (self._world.hosts.keys() - self._list_visibly_serving_instances())

        self._running_consents.append(given_up)
        self._running_terminals.append(terminal)
        try:
            yield
        finally:
            self._running_consents.remove(given_up)
            self._running_terminals.pop()
            if EARLY_SNAPSHOT_PATTERN.search(terminal.output):
                self._waived |= self._late_writes
            if not (self._world.state.recovery.unfinished or self.is_deleting()):
                ended = self._given_up.difference(self._lasting_consent, *self._running_consents)
                self._withdraw_consent(ended)

    def keep_consent_after_recovery(self) -> None:
        """Let the present consent outlast its recovery, whose record no longer shows which disks are abandoned."""
        self._lasting_consent |= self._given_up

    def set_snapshots_aside_if_restoring(self, line: str) -> None:
        """Count the present snapshots as kept if the command line goes back to one. The user can restore them."""
        words = shlex.split(line)
        if "restore" in words and "--prefix" not in words:
            self._set_aside |= self._list_snapshots().keys()

    def withdraw_consent_for_returned_members(self) -> None:
        """Owe the writes of the given-up members that serve again, because the user has not given up a working one."""
        self._withdraw_consent(self._out_of_service & self._list_visibly_serving_instances())

    def list_copies(self) -> dict[str, Database]:
        """Return the intact databases that keep their writes, by the ID of the instance or the name of the snapshot."""
        disks = {
            instance: host.database
            for instance, host in self._world.hosts.items()
            if not self._is_disk_doomed(host)
        }
        snapshots = {
            name: database
            for name, database in self._list_snapshots().items()
            if self._is_snapshot_kept(name, database)
        }
        return {key: database for key, database in (disks | snapshots).items() if not database.is_damaged}

    # --- Copies ---

    def _collect_kept_writes(self, excluded: Iterable[str] = ()) -> set[float]:
        copies = self.list_copies()
        return set[float]().union(*(copies[key].writes for key in copies.keys() - excluded))

    def _list_snapshots(self) -> dict[str, Database]:
        names = map(get_file_name, self._world.bucket.snapshots)
        return {name: self._world.files[name] for name in names}

    def _is_disk_doomed(self, host: Host) -> bool:
        """Return whether a disk only awaits its termination, or the data of another cluster."""
        world = self._world
        if self.is_deleting() or host.database.cluster_id in world.former_clusters:
            return True

        recovery = world.state.recovery
        is_awaiting_replacement = recovery.phase == REPLACING and not any(
            write > recovery.started_at for write in host.database.writes
        )
        is_superseded = is_awaiting_replacement or host.database.cluster_id != world.etcd.cluster_id
        return is_superseded and host.machine.identity.address in recovery.abandoned_addresses

    def _is_snapshot_kept(self, name: str, database: Database) -> bool:
        """Return whether a snapshot keeps its writes. One that expires does only until a repair passes it over."""
        if is_permanent(name):
            return True
        if self.is_deleting():
            return False
        return name in self._set_aside or database.cluster_id not in self._world.former_clusters

    def is_deleting(self) -> bool:
        """Return whether the stack's deletion has passed its point of no return."""
        return self.is_stack_deleted or self._world.state.deleting

    # --- Excuses ---

    def _record_write(self, write: float) -> None:
        self._acknowledged.add(write)
        if self._given_up and write not in self._collect_kept_writes(self._given_up):
            self._waived.add(write)

        for name, database in self._list_snapshots().items():
            is_last_snapshot = is_permanent(name) and name not in self._earlier_snapshots
            if is_last_snapshot and database.cluster_id == self._world.etcd.cluster_id:
                self._late_writes.add(write)

    def _resolve_consent(self, words: list[str]) -> set[str]:
        """Return the instances and the snapshots that a command line gives up. A name means today's instance."""
        hosts = self._world.hosts
        if "--without-snapshot" in words:
            return hosts.keys() | self._list_snapshots().keys()

        given_up = _list_option_values(words, "--give-up")
        abandoned = _list_option_values(words, "--abandon")
        instances = {
            instance
            for instance, host in hosts.items()
            if {instance, host.name} & (given_up | abandoned if host.is_in_failed_zone else given_up)
        }
        return instances | (self._list_snapshots().keys() & map(get_file_name, given_up))

    def _withdraw_consent(self, keys: set[str]) -> None:
        self._given_up -= keys
        self._out_of_service -= keys
        self._waived -= self._collect_kept_writes(self._given_up)

    def _list_visibly_serving_instances(self) -> set[str]:
        world = self._world
        serving_hosts = world.list_serving_hosts() if world.read_database() else []
        return {
            instance
            for instance, host in world.hosts.items()
            if host in serving_hosts and not (host.is_firewalled or host.is_client_port_firewalled)
        }


def _list_option_values(words: list[str], option: str) -> set[str]:
    return {value for word, values in pairwise(words) if word == option for value in values.split(",")}
