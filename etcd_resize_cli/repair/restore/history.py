"""Search the stack's snapshots for deleted and overwritten keys, for ``etcd-resize history``. This changes no key."""

from __future__ import annotations

from rich.console import Console

from etcd_resize.model.recovery.key_history import SnapshotHistory
from etcd_resize.model.recovery.prefix_restore import ReadHistory
from etcd_resize.model.recovery.snapshot_names import extract_time
from etcd_resize.planning.recovery.history_search import choose_older_snapshot, list_periods, trace_lineage
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.functions.invocations import request_snapshot, send_request
from etcd_resize_cli.cloud.s3.snapshots import list_snapshots
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.messages.history_texts import SearchResult
from etcd_resize_cli.repair.restore.session import RestoreSession


class HistorySearch:
    """One run of the command, which prints its progress on ``console``."""

    def __init__(self, account: Account, stack: Stack, console: Console, prefix: bytes) -> None:
        """Raise CommandError unless the user has access to the keys, and the stack's functions can list them."""
        self._account = account
        self._stack = stack
        self._console = console
        self._session = RestoreSession(account, stack, prefix)
        self._recovered_at = self._session.begin_history()

    def search(self, since: float | None) -> SearchResult:
        """Read a new snapshot or else the newest one, and then the older ones back to the time ``since``."""
        new_snapshot = self._try_take_snapshot()
        stored = list_snapshots(self._account, self._stack)
        lineage = trace_lineage([*stored, new_snapshot], self._recovered_at, self._stack.created_at)

        newest = new_snapshot or next(iter(lineage.snapshots), "")
        if not newest:
            raise CommandError(
                "the stack has no snapshot of its present data either, so it is unknown which keys were deleted:"
                " run etcd-resize status"
            )

        histories = {newest: self._read_snapshot(newest, None)}
        periods = list_periods(histories, self._recovered_at)
        unread = [
            uri for uri in lineage.snapshots if uri != newest and extract_time(uri) <= extract_time(newest)
        ]

        while since is not None and (snapshot := choose_older_snapshot(unread, periods[-1], since)):
            try:
                histories[snapshot] = self._read_snapshot(snapshot, periods[-1].first_revision)
            except denials.CALL_ERRORS as error:
                denials.dismiss(error)
                self._console.print(f"Warning: {error}")
                unread = [uri for uri in unread if uri != snapshot]
            else:
                periods = list_periods(histories, self._recovered_at)
                unread = unread[unread.index(snapshot) + 1 :]

        return SearchResult(
            changes={uri: history.changes for uri, history in histories.items()},
            periods=periods,
            is_current=bool(new_snapshot),
            has_older_snapshots=bool(unread),
            ends_at_recovery=lineage.ends_at_recovery,
        )

    def _try_take_snapshot(self) -> str:
        """Return the URI of a new snapshot, or warn and return an empty string."""
        try:
            with self._console.status("taking a snapshot"):
                return request_snapshot(self._account, self._stack)
        except denials.CALL_ERRORS as error:
            denials.dismiss(error)
            self._console.print(f"Warning: no new snapshot was taken: {error}")
            return ""

    def _read_snapshot(self, snapshot: str, before_revision: int | None) -> SnapshotHistory:
        self._console.print(f"Reading {snapshot}")
        request = ReadHistory(
            **self._session.arguments, source=snapshot, before_revision=before_revision, with_ranges=True
        )
        with self._console.status("reading the snapshot's history"):
            self._session.copy_into_folder(snapshot)
            return send_request(self._account, self._stack, request)["History"]
