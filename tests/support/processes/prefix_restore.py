"""Run the function's side of ``etcd-resize restore --prefix`` against a real etcd, with files as the bucket."""

from __future__ import annotations

import hashlib
import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any
from uuid import uuid4

from etcd_resize.aws.prefix_restore_folder import PrefixRestoreFolder
from etcd_resize.engine.services import Services
from etcd_resize.etcd.client import create_client
from etcd_resize.model.formats.serialization import from_dict, to_dict
from etcd_resize.model.identity import Identity
from etcd_resize.model.probes.key_values import encode_key
from etcd_resize.model.records import StoredSettings
from etcd_resize.model.recovery.prefix_restore import (
    SNAPSHOT_FILE,
    PrefixRestorePlan,
    PrefixRestoreProgress,
    format_proof_key,
    format_run_folder,
)
from etcd_resize.model.specs import MemberSpec
from etcd_resize.recovery.prefix_restore import handle_prefix_restore_request
from tests.support.fakes.builders import events
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.processes.etcd import EtcdProcess, UnmanagedCluster, build_etcd_environment
from tests.support.processes.process_stack import create_services_for_cluster

LAMBDA_BUDGET_SECONDS = 885.0
PREFIX = b"/config/orders/"


class RefusalError(Exception):
    """The function has refused a request."""


class LocalRestoreFolder(PrefixRestoreFolder):
    """A stand-in for the bucket that keeps its objects in files."""

    def __init__(self, root: Path) -> None:
        super().__init__("bucket")
        self.root = root

    def read_object(self, key: str) -> bytes | None:
        return (self.root / key).read_bytes() if (self.root / key).exists() else None

    def stream_object(self, key: str) -> Iterator[bytes]:
        with (self.root / key).open("rb") as file:
            yield from iter(lambda: file.read(1024**2), b"")

    def write_object(self, key: str, content: bytes) -> None:
        (self.root / key).parent.mkdir(parents=True, exist_ok=True)
        (self.root / key).write_bytes(content)

    write_secret = write_object  # type: ignore[assignment]

    def presign_object(self, key: str) -> str:
        return (self.root / key).as_uri()


class RestoreRun:
    """One run of the command, whose requests the test sends one at a time. Each gets ``budget`` seconds."""

    plan: PrefixRestorePlan

    def __init__(
        self,
        services: Services,
        bucket: Path,
        snapshot: Path,
        prefix: bytes,
        *,
        overwrite: bool = False,
        before: int | None = None,
    ) -> None:
        self.services, self.folder = services, LocalRestoreFolder(bucket)
        run = uuid4().hex
        self.run_folder = bucket / format_run_folder("etcd", run)
        self.run_folder.mkdir(parents=True)
        (self.run_folder / SNAPSHOT_FILE).symlink_to(snapshot)
        self.arguments: dict[str, Any] = {
            "stack": STATE_PREFIX,
            "run": run,
            "proof": "",
            "prefix": encode_key(prefix),
            "source": snapshot.name,
            "overwrite": overwrite,
            "before": before,
        }
        """The arguments of each request. The function ignores those that a request does not have."""
        event = {**self.arguments, "action": "create-secret"}
        handle_prefix_restore_request(services, self.folder, event, LAMBDA_BUDGET_SECONDS)
        secret = self.folder.read_object(format_proof_key("etcd")) or b""
        self.arguments["proof"] = hashlib.sha256(secret).hexdigest()
        self.progress = PrefixRestoreProgress()
        self.budget, self.obstacle = LAMBDA_BUDGET_SECONDS, ""
        self.actions = list[str]()
        """The action of each request that was sent."""

    def send(self, action: Any, **fields: Any) -> dict[str, Any]:
        """Send one request, and return the reply. Raise RefusalError if the function refuses it."""
        self.actions.append(action)
        event = to_dict({**self.arguments, "action": action, **fields})
        reply = to_dict(handle_prefix_restore_request(self.services, self.folder, event, self.budget))
        if "Refused" in reply:
            raise RefusalError(reply["Refused"])
        return reply

    def begin(self) -> None:
        self.plan = from_dict(PrefixRestorePlan, self.send("begin")["Plan"])

    def compare(self) -> dict[str, int]:
        """Complete the plan, and return the number of keys in each category that has any."""
        if not self.actions:
            self.begin()
        while self.plan.next_key is not None:
            reply = self.send("compare", plan=self.plan)
            self.plan, self.obstacle = from_dict(PrefixRestorePlan, reply["Plan"]), reply.get("Obstacle", "")
        return {category: tally.count for category, tally in self.plan.tallies.items() if tally.count}

    def write_once(self) -> None:
        reply = self.send("write", plan=self.plan, progress=self.progress)
        self.progress = from_dict(PrefixRestoreProgress, reply["Progress"])

    def write(self) -> PrefixRestoreProgress:
        """Apply the rest of the plan, and return the outcome."""
        while self.progress.finished_batches < len(self.plan.batches):
            self.write_once()
        return self.progress


class SingleMember(UnmanagedCluster):
    """A cluster of one member with additional etcd options, a client, and the services of a stack that owns it."""

    def __init__(self, etcd: Path, folder: Path, address: str, options: Mapping[str, str]) -> None:
        identity = Identity("etcd", "etcd-1", address)
        environment = build_etcd_environment(MemberSpec(identity, address), {"etcd-1": identity.peer_url})
        self.members = [EtcdProcess(etcd, folder, {**environment, **options})]
        self.endpoints, self.folder, self._etcdctl = (identity.client_url,), folder, etcd.with_name("etcdctl")
        self.client = create_client(identity.client_url, None, [("grpc.max_receive_message_length", -1)], 60)

    def create_stack(self) -> None:
        self.services = create_services_for_cluster(self)
        self.bucket: Any = self.services.state_store

    def stop(self) -> None:
        self.client.close()
        super().stop()

    def store_settings(self, **settings: str) -> None:
        """Store these settings for the stack and its member, as a deployment would."""
        properties = tuple({**events.SETTINGS, **settings}.items())
        self.bucket.kept_settings[STATE_PREFIX] = StoredSettings(events.STACK_ID, properties)
        state, version = self.bucket.read_state(STATE_PREFIX)
        members = tuple(replace(member, settings=tuple(settings.items())) for member in state.members)
        self.bucket.write_state(STATE_PREFIX, replace(state, members=members), version)

    def run_etcdctl(self, *arguments: str) -> str:
        command = [
            str(self._etcdctl),
            f"--endpoints={self.endpoints[0]}",
            "--command-timeout=60s",
            *arguments,
        ]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout

    def put(self, values: Mapping[bytes, bytes]) -> None:
        puts = [self.client.transactions.put(key, value) for key, value in values.items()]
        step = 100 if max(map(len, values.values())) < 10_000 else 1
        for start in range(0, len(puts), step):
            self.client.transaction([], puts[start : start + step], [])

    def save_snapshot(self) -> Path:
        path = self.folder / "monday.db"
        self.run_etcdctl("snapshot", "save", str(path))
        return path

    def save_snapshot_and_delete(self, values: Mapping[bytes, bytes]) -> Path:
        """Return a snapshot with these keys, after which all keys under ``PREFIX`` were deleted."""
        self.put(values)
        snapshot = self.save_snapshot()
        self.client.delete_prefix(PREFIX)
        return snapshot

    def read_values(self) -> dict[bytes, bytes]:
        return {pair.key: pair.value for pair in self.client.get_all_response().kvs}

    def read_revisions(self) -> dict[bytes, int]:
        return {pair.key: pair.mod_revision for pair in self.client.get_all_response().kvs}

    def start_restore(self, snapshot: Path, prefix: bytes = PREFIX, *, overwrite: bool = False) -> RestoreRun:
        return RestoreRun(self.services, self.folder / "bucket", snapshot, prefix, overwrite=overwrite)
