"""The files that are installed with the command: the release that it deploys, and the page of error messages.

The build of the package makes both. In a checkout, the command makes the release from the sources.
"""

from __future__ import annotations

import subprocess
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any

import yaml

from etcd_resize_cli.problem import Failed
from etcd_resize_cli.templates import Loader

PACKAGE = Path(__file__).parent
CHECKOUT = PACKAGE.parent
TEMPLATE = "template.yaml"


def release() -> Path:
    """The folder with the templates, the functions and their packages. Raises Failed if a checkout has no packages."""
    folder = PACKAGE / "release"
    return folder if (folder / TEMPLATE).exists() else _of_checkout()


def _of_checkout() -> Path:
    from layers.build import BuildError  # noqa: PLC0415 - a checkout alone has these
    from scripts import release  # noqa: PLC0415 - the same

    subprocess.run(["sh", "scripts/stale_build.sh"], cwd=CHECKOUT, check=True, capture_output=True)
    built = CHECKOUT / ".aws-sam/run-make-build-first"
    folder = CHECKOUT / "build/release"
    try:
        release.write(built, folder) if (built / TEMPLATE).exists() else release.assemble(folder)
    except BuildError as problem:
        raise Failed(str(problem)) from problem
    return folder


def template(name: str = TEMPLATE) -> Mapping[str, Any]:
    """A template of the release."""
    return _parsed(text(name))


@cache
def _parsed(document: str) -> Mapping[str, Any]:
    parsed: Mapping[str, Any] = yaml.load(document, Loader)  # noqa: S506 - a SafeLoader
    return parsed


def text(name: str) -> str:
    """The same as text."""
    folder = PACKAGE / "release"
    return ((folder if folder.exists() else CHECKOUT) / name).read_text(encoding="utf-8")


def build() -> str:
    """The checksum of the sources, which tells builds with the same version apart."""
    if (stored := PACKAGE / "build.txt").exists():
        return stored.read_text(encoding="utf-8")
    from scripts import release  # noqa: PLC0415 - a checkout alone has this

    return release.checksum(CHECKOUT)


def error_messages() -> str:
    """The page that says what to do about each error message."""
    page = PACKAGE / "errors.md"
    return (page if page.exists() else CHECKOUT / "docs/errors.md").read_text(encoding="utf-8")
