"""Let a test end the waiting period of a KMS key, which ministack never deletes."""

from __future__ import annotations

from pathlib import Path

from playground.server import internals
from playground.server.control_files import read_if_exists
from playground.server.internals import Record


def install_key_deletion(control_dir: Path) -> None:
    """Delete each key that is pending deletion as soon as the control file ``deleted-keys`` has its ARN."""
    resolve_key = internals.kms._resolve_key

    def resolve_existing_key(name: str) -> Record | None:
        key: Record | None = resolve_key(name)
        if key and key["KeyState"] == "PendingDeletion":
            return None if key["Arn"] in read_if_exists(control_dir / "deleted-keys").split() else key
        return key

    internals.kms._resolve_key = resolve_existing_key
