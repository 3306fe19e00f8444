"""What Python loads before the first event. Every cold start takes at least this time."""

from __future__ import annotations

import subprocess
import sys


def test_modules_for_rare_events_are_imported_late() -> None:
    command = [sys.executable, "-c", "import sys, etcd_resize.provider; print(*sys.modules)"]
    loaded = set(subprocess.run(command, check=True, capture_output=True, text=True).stdout.split())
    assert {"boto3", "crhelper", "etcd_resize.instance.userdata"} <= loaded
    assert loaded.isdisjoint({"cryptography", "email.generator", "etcd3", "grpc", "yaml"})
