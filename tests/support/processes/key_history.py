"""Run the whole command and the real handlers on a real etcd, in a fake account whose clock the test sets."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from etcd_resize.model.probes.key_values import HEALTH_KEY
from etcd_resize.model.records import RecoveryRecord
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.model.recovery.prefix_restore import PrefixRestoreRequest, format_proof_key
from etcd_resize.recovery.prefix_restore import handle_prefix_restore_request
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import Document
from tests.support.account.terminal import Terminal
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.processes.prefix_restore import (
    LAMBDA_BUDGET_SECONDS,
    PREFIX,
    LocalRestoreFolder,
    SingleMember,
)

RESTORE = f"etcd-resize restore --prefix {PREFIX.decode()}"


class AccountFolder(LocalRestoreFolder):
    """A folder that reads the command's copy of the snapshot from the fake account."""

    def __init__(self, root: Path, account: FakeAccount) -> None:
        super().__init__(root)
        self._account = account

    def stream_object(self, key: str) -> Iterator[bytes]:
        yield self._account.s3.get_object({"Bucket": "bucket", "Key": key})["Body"].read()


class Cluster:
    """A stack in a fake account whose functions work on a real etcd."""

    def __init__(self, etcd: Path, folder: Path, address: str, **options: str) -> None:
        self.member = SingleMember(etcd, folder, address, options)
        self.client = self.member.client
        self.account = FakeAccount()
        self.clock = self.account.clock
        self.snapshots = list[str]()
        self._folder = AccountFolder(folder / "bucket", self.account)

    def create_stack(self) -> None:
        self.member.create_stack()
        self.account.cloudformation.add_stack(
            parameters={"Tls": "off"}, outputs={"SnapshotsBucket": "bucket"}
        )
        self.account.lambda_.functions["etcd-etcd-resize"] = self._invoke_provider
        self.account.lambda_.functions["etcd-etcd-upkeep"] = lambda _: {"Snapshot": self.take_snapshot()}
        self.account.s3.add_object("bucket", format_proof_key("etcd"), b"secret")
        self._folder.write_object(format_proof_key("etcd"), b"secret")

    def close(self) -> None:
        self.member.stop()

    def _invoke_provider(self, event: Document) -> object:
        request = event[PrefixRestoreRequest.envelope] | {"stack": STATE_PREFIX}
        return handle_prefix_restore_request(
            self.member.services, self._folder, request, LAMBDA_BUDGET_SECONDS
        )

    def put(self, key: bytes, value: bytes) -> int:
        return int(self.client.put(key, value).header.revision)

    def record_time(self, time: float) -> int:
        """Write a time as the health check does, and return the revision."""
        return self.put(HEALTH_KEY.encode(), f"{time:.0f}".encode())

    def pass_minutes(self, minutes: int) -> None:
        """Let time pass, with a health check in the middle of each minute."""
        for _ in range(minutes):
            self.record_time(self.clock.now + 30)
            self.clock.now += 60

    def compact(self) -> None:
        self.client.compact(self.put(b"/other", b""), physical=True)

    def take_snapshot(self) -> str:
        prefix = snapshot_names.format_name_prefix(self.clock.now, last=False)
        name = snapshot_names.format_name(prefix, self.client.get_response("/").header.revision, "etcd-1")
        self.account.s3.add_object(
            "bucket", f"etcd/snapshots/{name}.db", self.member.save_snapshot().read_bytes()
        )
        self.snapshots.append(f"s3://bucket/etcd/snapshots/{name}.db")
        return self.snapshots[-1]

    def record_recovery(self) -> None:
        """Store the record of a recovery that keeps the history, as one with etcd 3.4 does."""
        state, version = self.member.bucket.read_state(STATE_PREFIX)
        recovered = replace(state, recovery=RecoveryRecord(1, started_at=self.clock.now))
        self.member.bucket.write_state(STATE_PREFIX, recovered, version)

    def read_keys(self) -> dict[bytes, bytes]:
        return {pair.key: pair.value for pair in self.client.get_prefix_response(PREFIX).kvs}

    def restore(self, before: float, options: str = "--yes") -> Terminal:
        return self.account.run(
            f"{RESTORE} --before {datetime.fromtimestamp(before, UTC).isoformat()} {options}"
        )

    def follow(self, command: str) -> dict[bytes, bytes]:
        """Delete the keys, run a printed command, and return the keys that it has restored."""
        self.client.delete_prefix(PREFIX)
        terminal = self.account.run(f"{command} --yes")
        assert terminal.exit_status == 0, terminal.stderr
        return self.read_keys()


def list_commands(text: str) -> list[str]:
    return re.findall(r"^  (etcd-resize .*)$", text, re.MULTILINE)
