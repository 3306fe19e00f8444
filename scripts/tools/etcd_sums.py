"""Compare the SHA-256 checksums in `functions/etcd_resize/etcd/releases.py` with those that etcd publishes.

`make etcd-sums` needs access to github.com. The exit status is 0 only if all checksums were compared and match.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping

from etcd_resize.errors import Refused
from etcd_resize.etcd import releases
from etcd_resize.etcd.published import fetch_checksums


def describe_checksum_mismatches(
    version: str, table: Mapping[str, str], published_checksums: Mapping[str, str]
) -> list[str]:
    """Return a message for each CPU architecture whose checksum in ``table`` differs from the published one."""
    return [
        f"{version} {architecture}: the table has {checksum},"
        f" the release {published_checksums.get(architecture, 'missing')}"
        for architecture, checksum in table.items()
        if published_checksums.get(architecture) != checksum
    ]


def main(folder: str = releases.RELEASE_URL_TEMPLATE) -> int:
    """Compare the checksums in ``etcd_resize.etcd.releases`` with those that etcd publishes, and print the results.

    Return 0 if all checksums match, and 1 otherwise. ``folder`` is the URL of a release's files, with the
    placeholder ``{version}``.
    """
    status = 0
    for version, table in releases.ARCHIVE_CHECKSUMS.items():
        try:
            problems = describe_checksum_mismatches(version, table, fetch_checksums(version, folder))
        except Refused as error:
            problems = [f"{version}: not compared: {error}"]
        status = 1 if problems else status
        print("\n".join(problems) or f"{version}: correct for {' and '.join(table)}")
    return status


if __name__ == "__main__":
    sys.exit(main())
