"""Add the release's templates, functions and layers, and the manual, to the wheel. hatchling calls this build hook.

The wheel of an editable install contains no release, because it uses the checkout.
"""

from __future__ import annotations

import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class ReleaseHook(BuildHookInterface):  # type: ignore[misc]
    """A build hook that builds the release in a temporary folder, and tells hatchling to include it."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Build the release before hatchling writes the wheel. ``version`` is either standard or editable."""
        if sys.version_info < (3, 11):  # noqa: UP036 - pip compares requires-python only after it has built the wheel
            sys.exit("etcd-resize needs Python 3.11 or newer")
        if version == "editable":
            return
        sys.path[:0] = [self.root, str(Path(self.root, "functions"))]
        from etcd_resize_cli.manual.topics import load_manual  # noqa: PLC0415 - it needs the extended sys.path
        from layers.build import BuildError  # noqa: PLC0415 - importable only after sys.path is extended
        from scripts import release  # noqa: PLC0415 - importable only after sys.path is extended

        self._scratch = TemporaryDirectory(prefix="etcd-resize-")
        release_folder = Path(self._scratch.name, "release")
        try:
            release.build_and_write_artifacts(release_folder)
        except BuildError as error:
            sys.exit(str(error))
        checksum = Path(self._scratch.name, "checksum")
        checksum.write_text(release.compute_source_checksum(), encoding="utf-8")
        build_data["force_include"] |= {
            str(checksum): release.WHEEL_CHECKSUM_FILE,
            str(release_folder): release.WHEEL_RELEASE_FOLDER,
            **{path: f"{release.WHEEL_MANUAL_FOLDER}{path}" for path in load_manual().pages},
        }

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:  # noqa: ARG002 - hatchling's
        """Delete the scratch folder after hatchling has written the wheel."""
        if version != "editable":
            self._scratch.cleanup()
