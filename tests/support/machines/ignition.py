"""Find the Ignition and podman programs that validate instance documents, and run Ignition."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec
from playground.host import tools
from tests.support.fakes.builders.events import DEFAULT_TUNING_VARIABLES

GOLDEN_FOLDER = tools.ROOT / "tests/unit/golden"
BASE_DOCUMENT = (GOLDEN_FOLDER / "ignition-base.json").read_bytes()
"""A sample Ignition document of a user."""
FLATCAR_SPEC = MemberSpec(Identity("etcd", "etcd-2", "10.0.0.2"), "etcd", settings=DEFAULT_TUNING_VARIABLES)
FEDORA_SPEC = replace(FLATCAR_SPEC, image=f"registry.example/coreos/etcd@sha256:{'0123456789abcdef' * 4}")
SETFILES_STUB = '#!/bin/sh\nexec cat > "$RELABELED"\n'
"""A stub for the program that labels files for SELinux. It records the paths that Ignition passes to it."""
IGNITION_INTERNAL_PATHS = {"etc/selinux", "etc/selinux/config", "etc/.ignition-result.json"}
"""The files that Ignition's stage ``files`` requires, or writes for its own bookkeeping."""

FLATCAR_UNIT = """\
[Unit]
Wants=network-online.target
After=network-online.target
Conflicts=etcd.service
Conflicts=etcd2.service
[Service]
Type=notify
NotifyAccess=all
Restart=always
RestartSec=10s
TimeoutStartSec=0
LimitNOFILE=40000
Environment="ETCD_IMAGE_URL=registry.example/coreos/etcd" "ETCD_IMAGE_TAG=v3.5.0"
Environment="ETCD_NAME=%m" "ETCD_USER=etcd" "ETCD_DATA_DIR=/var/lib/etcd" "ETCD_SSL_DIR=/etc/ssl/certs"
ExecStart=/usr/lib/flatcar/etcd-wrapper $ETCD_OPTS
[Install]
WantedBy=multi-user.target
"""
"""The settings in Flatcar's own ``etcd-member.service``, from its etcd-wrapper for 3.5."""


def require_ignition_program(program: str) -> str:
    """Return the path of an Ignition program, or skip the test if it is not installed."""
    return _find_or_skip(lambda: tools.find_ignition_program(program))


def require_podman_program(program: str) -> str:
    """Return the path of a podman program, or skip the test if it is not installed."""
    return _find_or_skip(lambda: tools.find_podman_program(program))


def _find_or_skip(find: Callable[[], Path]) -> str:
    try:
        return str(find())
    except tools.ToolMissing as reason:
        pytest.skip(str(reason))


class IgnitionMachine:
    """A machine that Ignition provisions. ``root`` holds its files, and ``folder`` holds Ignition's working files."""

    def __init__(self, folder: Path, root: Path | None = None) -> None:
        if os.geteuid():
            pytest.skip("Ignition gives files to root, so it must run as root")
        self.folder, self.root = folder, root or folder / "root"
        self.root.mkdir(parents=True, exist_ok=True)
        self.folder.mkdir(parents=True, exist_ok=True)
        self.log = folder / "ignition.log"

    def run_fetch_stage(self, document: bytes) -> bool:
        """Run the stage that reads the document and its references, and return whether Ignition accepts it."""
        (self.folder / "config.ign").write_bytes(document)
        return self._run_stage("fetch")

    def apply(self, document: bytes) -> None:
        """Run the fetch and files stages, so that ``root`` contains the files that the document describes."""
        selinux = self.root / "etc/selinux"
        selinux.mkdir(parents=True, exist_ok=True)
        (selinux / "config").write_text("SELINUXTYPE=targeted\n")
        assert self.run_fetch_stage(document), self.log.read_text()
        assert self._run_stage("files"), self.log.read_text()

    @property
    def config(self) -> dict[str, Any]:
        """Return the document as Ignition read it, merged with everything that it refers to."""
        merged: dict[str, Any] = json.loads((self.folder / "config.json").read_bytes())
        return merged

    @property
    def relabeled_paths(self) -> set[str]:
        """Return the paths for which Ignition requested SELinux labels."""
        patterns = (self.folder / "relabeled").read_text().split("\0")
        return {pattern.removeprefix(str(self.root)) for pattern in patterns}

    def describe_files(self) -> dict[str, str]:
        """Map each path in ``root`` to a text with its mode, its owner, and its content or link target."""
        files = {}
        for path in sorted(self.root.rglob("*")):
            name, status = str(path.relative_to(self.root)), path.lstat()
            if name in IGNITION_INTERNAL_PATHS:
                continue
            content = (
                f" -> {path.readlink()}"
                if path.is_symlink()
                else f" {path.read_bytes().decode()}"
                if path.is_file()
                else ""
            )
            files[name] = f"{status.st_mode:o} {status.st_uid}:{status.st_gid}{content}"
        return files

    def _run_stage(self, stage: str) -> bool:
        programs = self.folder / "programs"
        programs.mkdir(exist_ok=True)
        (programs / "setfiles").write_text(SETFILES_STUB)
        (programs / "setfiles").chmod(0o755)
        with self.log.open("ab") as log:
            process = subprocess.run(
                [
                    require_ignition_program("usr/lib/dracut/modules.d/30ignition/ignition"),
                    *("--platform", "file", "--stage", stage, "--root", str(self.root), "--log-to-stdout"),
                    *("--config-cache", str(self.folder / "config.json")),
                    *("--state-file", str(self.folder / "state"), "--fetch-timeout", "10s"),
                ],
                env={
                    "PATH": f"{programs}:/usr/sbin:/usr/bin:/sbin:/bin",
                    "IGNITION_CONFIG_FILE": str(self.folder / "config.ign"),
                    "RELABELED": str(self.folder / "relabeled"),
                    "SSL_CERT_FILE": os.environ.get("SSL_CERT_FILE", ""),
                },
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                timeout=60,
                check=False,
            )
        return not process.returncode
