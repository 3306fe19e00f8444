"""Locate the release that is installed with the command, and that the command deploys.

The package build generates the release. In a checkout, the release is assembled from the sources on demand.
"""

from __future__ import annotations

import atexit
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import yaml

from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.templates import TemplateLoader
from etcd_resize_cli.terminal.activity import report_activity

PACKAGE_DIR = Path(__file__).parent
CHECKOUT_DIR = PACKAGE_DIR.parent
MAIN_TEMPLATE_NAME = "template.yaml"


def is_clone(folder: Path) -> bool:
    """Return whether the folder has the project's sources. A template alone may belong to another application."""
    return (folder / MAIN_TEMPLATE_NAME).is_file() and (folder / PACKAGE_DIR.name).is_dir()


def get_or_build_release_folder() -> Path:
    """Return the folder with the templates, the function code and the layers of the release.

    In a checkout, build the release first, and raise CommandError if that fails.
    """
    folder = PACKAGE_DIR / "release"
    return folder if (folder / MAIN_TEMPLATE_NAME).exists() else _build_release_from_checkout()


@cache
def _build_release_from_checkout() -> Path:
    """Build the templates, functions and layers from the source checkout, and return the output folder.

    Each process builds into its own temporary folder, and never reads the output of ``sam build``, because another
    deployment from the same checkout could replace a shared folder at any time. Raise CommandError if the build fails.
    """
    from layers.build import BuildError  # noqa: PLC0415 - only a checkout has this module
    from scripts import release  # noqa: PLC0415 - only a checkout has this module

    scratch = TemporaryDirectory(prefix="etcd-resize-")
    atexit.register(scratch.cleanup)
    folder = Path(scratch.name, "release")
    try:
        with report_activity("building the release"):
            release.build_and_write_artifacts(folder)
    except BuildError as error:
        raise CommandError(str(error)) from error
    return folder


def load_template(name: str = MAIN_TEMPLATE_NAME) -> Mapping[str, Any]:
    """Return a parsed template of the release."""
    return _parse_template(read_template_text(name))


@cache
def _parse_template(document: str) -> Mapping[str, Any]:
    parsed: Mapping[str, Any] = yaml.load(document, TemplateLoader)  # noqa: S506 - a SafeLoader
    return parsed


def read_template_text(name: str) -> str:
    """Return the unparsed text of a template of the release."""
    folder = PACKAGE_DIR / "release"
    return ((folder if folder.exists() else CHECKOUT_DIR) / name).read_text(encoding="utf-8")


def get_build_checksum() -> str:
    """Return the checksum of the sources, which distinguishes builds that have the same version."""
    if (checksum_file := PACKAGE_DIR / "build.txt").exists():
        return checksum_file.read_text(encoding="utf-8")
    from scripts import release  # noqa: PLC0415 - only a checkout has this module

    return release.compute_source_checksum(CHECKOUT_DIR)
