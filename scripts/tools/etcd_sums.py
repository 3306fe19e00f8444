"""Compares the SHA-256 checksums in `functions/etcd_resize/etcd/releases.py` with those that etcd publishes.

`make etcd-sums` needs access to github.com. The exit status is 0 only if all checksums were compared and match.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping

from etcd_resize.errors import Refused
from etcd_resize.etcd import releases
from etcd_resize.etcd.published import checksums


def differences(version: str, table: Mapping[str, str], sums: Mapping[str, str]) -> list[str]:
    """The checksums of one version that differ between the table and the release, one sentence each."""
    return [
        f"{version} {architecture}: the table has {known}, the release {sums.get(architecture, 'missing')}"
        for architecture, known in table.items()
        if sums.get(architecture) != known
    ]


def main(folder: str = releases.FOLDER) -> int:
    """Compare the whole table. Returns the exit status.

    `folder` is the URL of a release's files, with `{version}` in it.
    """
    status = 0
    for version, table in releases.ARCHIVES.items():
        try:
            problems = differences(version, table, checksums(version, folder))
        except Refused as error:
            problems = [f"{version}: not compared: {error.whole}"]
        status = 1 if problems else status
        print("\n".join(problems) or f"{version}: correct for {' and '.join(table)}")
    return status


if __name__ == "__main__":
    sys.exit(main())
