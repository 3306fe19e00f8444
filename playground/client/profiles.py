"""Give the playground the quotas and restrictions of one kind of AWS account.

A profile is a set of control files, which `playground.server.control_files` describes.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from playground.client.account import DEFAULT_REGION

NEW_ACCOUNT_QUOTAS = {"lambda-memory": 512, "lambda-concurrency": 10, "vcpus": 5}
PROFILES: Mapping[str, Mapping[str, int | str]] = {
    "established": {},
    "new": NEW_ACCOUNT_QUOTAS,
    "restricted": {**NEW_ACCOUNT_QUOTAS, "plan": "FREE", "allowed-regions": DEFAULT_REGION},
}


@contextmanager
def apply_quota_profile(control_dir: Path, profile: str) -> Iterator[None]:
    """Give the playground the limits of one kind of AWS account until the context exits.

    The limits are written as files to `control_dir`, where the local AWS reads them.
    """
    try:
        for file_name, value in PROFILES[profile].items():
            (control_dir / file_name).write_text(f"{value}\n", encoding="utf-8")
        yield
    finally:
        for file_name in PROFILES[profile]:
            (control_dir / file_name).unlink(missing_ok=True)
