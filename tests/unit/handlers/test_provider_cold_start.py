"""Test which modules the provider imports before the first event, because they slow down every cold start."""

from __future__ import annotations

import subprocess
import sys


def test_modules_for_rare_events_are_imported_lazily() -> None:
    command = [sys.executable, "-c", "import sys, etcd_resize.handlers.provider; print(*sys.modules)"]
    loaded = set(subprocess.run(command, check=True, capture_output=True, text=True).stdout.split())
    assert {"boto3", "crhelper", "etcd_resize.instance.userdata"} <= loaded
    assert loaded.isdisjoint({"cryptography", "email.generator", "etcd3", "grpc", "yaml"})
