"""Give the playground the quotas of a kind of AWS account. A profile is a set of orders of `server/orders.py`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

PROFILES: Mapping[str, Mapping[str, int]] = {
    "established": {},
    "new": {"lambda-memory": 512, "lambda-concurrency": 10, "vcpus": 5},
}


@contextmanager
def apply_profile(control: Path, profile: str) -> Iterator[None]:
    """Write the profile's orders into the folder ``control``, and remove them at the end of the block."""
    try:
        for order, value in PROFILES[profile].items():
            (control / order).write_text(f"{value}\n", encoding="utf-8")
        yield
    finally:
        for order in PROFILES[profile]:
            (control / order).unlink(missing_ok=True)
