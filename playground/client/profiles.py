"""Give the playground the quotas of a new or of an established AWS account.

A profile is a set of control files, which `playground.server.control_files` describes.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

PROFILES: Mapping[str, Mapping[str, int]] = {
    "established": {},
    "new": {"lambda-memory": 512, "lambda-concurrency": 10, "vcpus": 5},
}


@contextmanager
def apply_quota_profile(control_dir: Path, profile: str) -> Iterator[None]:
    """Give the playground the quotas of a new or an established AWS account until the context exits.

    The quotas are written as files to `control_dir`, where the local AWS reads them.
    """
    try:
        for file_name, value in PROFILES[profile].items():
            (control_dir / file_name).write_text(f"{value}\n", encoding="utf-8")
        yield
    finally:
        for file_name in PROFILES[profile]:
            (control_dir / file_name).unlink(missing_ok=True)
