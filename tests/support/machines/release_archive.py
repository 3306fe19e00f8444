"""Build the archive of etcd that an instance downloads when it boots."""

from __future__ import annotations

import tarfile
from pathlib import Path

from tests.support.processes.etcd import require_etcd


def build_release_archive(folder: Path, programs: tuple[str, ...] = ("etcd", "etcdctl")) -> bytes:
    """Build an archive like etcd's releases, with all files in a folder named etcd-vX-linux-ARCH."""
    name = "etcd-v3.5.1-linux-amd64"
    etcd = require_etcd()
    (folder / "README.md").write_text("not a program")
    path = folder / f"{name}.tar.gz"
    with tarfile.open(path, "w:gz", compresslevel=1) as archive:
        archive.add(folder / "README.md", f"{name}/README.md")
        for binary in programs:
            archive.add(etcd.parent / binary, f"{name}/{binary}")
    return path.read_bytes()
