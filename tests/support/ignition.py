"""Finds the programs of Ignition and podman that judge documents for instances, and runs Ignition."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import MemberSpec
from playground.host import tools
from tests.support.events import TUNED

GOLDEN = tools.ROOT / "tests/unit/golden"
BASE = (GOLDEN / "ignition-base.json").read_bytes()
"""A document of the user."""
FLATCAR = MemberSpec(Identity("etcd", "etcd-2", "10.0.0.2"), "etcd", settings=TUNED)
FEDORA = replace(FLATCAR, image=f"registry.example/coreos/etcd@sha256:{'0123456789abcdef' * 4}")
SETFILES = '#!/bin/sh\nexec cat > "$RELABELED"\n'
"""Replaces the program that labels files for SELinux. It writes down the paths that Ignition gives it."""
OWN = {"etc/selinux", "etc/selinux/config", "etc/.ignition-result.json"}
"""Files that the stage ``files`` needs, or writes about itself."""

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


def ignition(program: str) -> str:
    """The path of a program of Ignition. If it is not installed, the test is skipped with the reason."""
    return _path(lambda: tools.ignition(program))


def podman(program: str) -> str:
    """The same for a program of podman."""
    return _path(lambda: tools.podman(program))


def _path(find: Callable[[], Path]) -> str:
    try:
        return str(find())
    except tools.ToolMissing as reason:
        pytest.skip(str(reason))


class Machine:
    """A machine that Ignition sets up. ``root`` has its files, and ``folder`` the files that Ignition itself needs."""

    def __init__(self, folder: Path, root: Path | None = None) -> None:
        if os.geteuid():
            pytest.skip("Ignition gives files to root, so it must run as root")
        self.folder, self.root = folder, root or folder / "root"
        self.root.mkdir(parents=True, exist_ok=True)
        self.folder.mkdir(parents=True, exist_ok=True)
        self.log = folder / "ignition.log"

    def fetch(self, document: bytes) -> bool:
        """Run the stage that reads the document, and what it refers to. Return whether Ignition accepts it."""
        (self.folder / "config.ign").write_bytes(document)
        return self._stage("fetch")

    def apply(self, document: bytes) -> None:
        """Run both stages. Afterwards, ``root`` has the files that the document describes."""
        selinux = self.root / "etc/selinux"
        selinux.mkdir(parents=True, exist_ok=True)
        (selinux / "config").write_text("SELINUXTYPE=targeted\n")
        assert self.fetch(document), self.log.read_text()
        assert self._stage("files"), self.log.read_text()

    @property
    def config(self) -> dict[str, Any]:
        """The document as Ignition reads it, merged with all that it refers to."""
        actual: dict[str, Any] = json.loads((self.folder / "config.json").read_bytes())
        return actual

    @property
    def relabeled(self) -> set[str]:
        """The paths for which Ignition asked for SELinux labels."""
        patterns = (self.folder / "relabeled").read_text().split("\0")
        return {pattern.removeprefix(str(self.root)) for pattern in patterns}

    def tree(self) -> dict[str, str]:
        """All that is in ``root``, by path: a text with the mode, the owner, and the content or the link's target."""
        files = {}
        for path in sorted(self.root.rglob("*")):
            name, status = str(path.relative_to(self.root)), path.lstat()
            if name in OWN:
                continue
            inside = (
                f" -> {path.readlink()}"
                if path.is_symlink()
                else f" {path.read_bytes().decode()}"
                if path.is_file()
                else ""
            )
            files[name] = f"{status.st_mode:o} {status.st_uid}:{status.st_gid}{inside}"
        return files

    def _stage(self, stage: str) -> bool:
        programs = self.folder / "programs"
        programs.mkdir(exist_ok=True)
        (programs / "setfiles").write_text(SETFILES)
        (programs / "setfiles").chmod(0o755)
        with self.log.open("ab") as log:
            process = subprocess.run(
                [
                    ignition("usr/lib/dracut/modules.d/30ignition/ignition"),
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
