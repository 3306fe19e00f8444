"""Write small JSON files that other processes may read at any time."""

from __future__ import annotations

import json
import threading
from pathlib import Path


def write_atomically(path: Path, value: object) -> None:
    """Write ``value`` as JSON, so that no reader sees a partial file, even if the disk is full."""
    temporary_file = path.with_suffix(f".{threading.get_ident()}")
    temporary_file.write_text(json.dumps(value, indent=1), encoding="utf-8")
    temporary_file.replace(path)
