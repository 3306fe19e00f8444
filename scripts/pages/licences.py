"""Generate docs/reference/licences.md, which lists the packages in the Lambda layers and their licences.

    python -m scripts.pages.licences

The names and versions come from the lock files in layers/. The licences come from the metadata of the same packages
in the current Python environment. A licence that is not in ``SPDX_NAMES`` is an error, so that a maintainer reads
it first.
"""

from __future__ import annotations

import re
import sys
from importlib import metadata
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LOCK_FILES = (ROOT / "layers/requirements.txt", ROOT / "layers/certificates.txt")
PAGE_FILE = ROOT / "docs/reference/licences.md"
SPDX_NAMES = {
    "3-Clause BSD License": "BSD-3-Clause",
    "Apache Software License 2.0": "Apache-2.0",
    "Apache-2.0": "Apache-2.0",
    "Apache-2.0 OR BSD-3-Clause": "Apache-2.0 OR BSD-3-Clause",
    "Apache2": "Apache-2.0",
    "BSD-3-Clause": "BSD-3-Clause",
    "MIT": "MIT",
    "MIT-0": "MIT-0",
    "PSF-2.0": "PSF-2.0",
}
"""The identifier at https://spdx.org/licenses for each name that packages give to their licence."""
PAGE_HEADER = """\
# Licences

This page lists the third-party Python packages that the stack deploys in the layers of its Lambda functions. The
text of each licence is in the package's folder `*.dist-info` in the layer. `make licences` generates this page.

| Package | Version | Licence |
|---|---|---|
"""


class UnknownLicenceError(Exception):
    """The licence of a package cannot be determined. The message says what to do."""


def read_lock_files() -> str:
    """Return the concatenated text of the layers' lock files."""
    return "".join(lock.read_text(encoding="utf-8") for lock in LOCK_FILES)


def render_page(lock_text: str) -> str:
    """Return the Markdown page for the packages in a lock file. Raise UnknownLicenceError if a licence is unclear."""
    packages = re.findall(r"^([A-Za-z0-9._-]+)==([^\s;]+)", lock_text, re.MULTILINE)
    return PAGE_HEADER + "".join(
        _render_package_row(name, version) for name, version in sorted(set(packages))
    )


def _render_package_row(name: str, version: str) -> str:
    """Return the Markdown table row with a package's name, version and licence.

    Raise UnknownLicenceError if this version is not installed, if its licence is unknown, or if it has no licence
    file.
    """
    try:
        package = metadata.metadata(name)
    except metadata.PackageNotFoundError as error:
        raise UnknownLicenceError(f"{name} is not installed here: run make tools") from error
    if package["Version"] != version:
        raise UnknownLicenceError(
            f"{name} {version} is locked, {package['Version']} is installed: run make tools"
        )
    fields = [package[field] for field in ("License-Expression", "License") if field in package]
    licence = next(filter(None, fields), "nothing")
    if licence not in SPDX_NAMES:
        raise UnknownLicenceError(
            f"{name} {version} gives {licence!r} as its licence: read it, and add it to scripts/pages/licences.py"
        )
    if not any(re.match("licen[cs]e", file.name, re.IGNORECASE) for file in metadata.files(name) or ()):
        raise UnknownLicenceError(
            f"{name} {version} does not bring its licence's text along: ship it some other way"
        )
    return f"| {name} | {version} | {SPDX_NAMES[licence]} |\n"


if __name__ == "__main__":
    try:
        PAGE_FILE.write_text(render_page(read_lock_files()), encoding="utf-8")
    except UnknownLicenceError as problem:
        sys.exit(str(problem))
