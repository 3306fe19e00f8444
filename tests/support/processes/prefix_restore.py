"""Run the function's side of ``etcd-resize restore --prefix`` against a real etcd, with files as the bucket."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from uuid import uuid4

from etcd_resize.aws.prefix_restore_folder import PrefixRestoreFolder
from etcd_resize.engine.services import Services
from etcd_resize.model.formats.serialization import from_dict, to_dict
from etcd_resize.model.probes.key_values import encode_key
from etcd_resize.model.recovery.prefix_restore import (
    SNAPSHOT_FILE,
    PrefixRestorePlan,
    PrefixRestoreProgress,
    PrefixRestoreRequest,
    format_proof_key,
    format_run_folder,
)
from etcd_resize.recovery.prefix_restore import handle_prefix_restore_request
from tests.support.fakes.builders.events import STATE_PREFIX

LAMBDA_BUDGET_SECONDS = 885.0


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
        self, services: Services, bucket: Path, snapshot: Path, prefix: bytes, *, overwrite: bool = False
    ) -> None:
        self.services, self.folder = services, LocalRestoreFolder(bucket)
        run = uuid4().hex
        self.run_folder = bucket / format_run_folder("etcd", run)
        self.run_folder.mkdir(parents=True)
        (self.run_folder / SNAPSHOT_FILE).symlink_to(snapshot)
        request = PrefixRestoreRequest(
            STATE_PREFIX, run, "create-secret", "", encode_key(prefix), snapshot.name, overwrite
        )
        handle_prefix_restore_request(services, self.folder, to_dict(request), LAMBDA_BUDGET_SECONDS)
        secret = self.folder.read_object(format_proof_key("etcd")) or b""
        self.request = replace(request, proof=hashlib.sha256(secret).hexdigest())
        self.progress = PrefixRestoreProgress()
        self.budget, self.obstacle = LAMBDA_BUDGET_SECONDS, ""
        self.actions = list[str]()
        """The action of each request that was sent."""

    def send(self, action: Any, **fields: Any) -> dict[str, Any]:
        """Send one request, and return the reply. Raise RefusalError if the function refuses it."""
        self.actions.append(action)
        event = to_dict(replace(self.request, action=action, **fields))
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
