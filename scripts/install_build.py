"""Lay the command's package out as its wheel does, with the output of ``sam build`` as its release.

    python -m scripts.install_build BUILD_FOLDER TARGET_FOLDER

The playground runs this, because it is much quicker than building and installing a wheel.
"""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

from scripts import release


def install_package(built: Path, folder: Path) -> None:
    """Copy the command's package into a folder that does not have it yet, and add the release."""
    package = folder / "etcd_resize_cli"
    shutil.copytree(release.ROOT / package.name, package, ignore=shutil.ignore_patterns("__pycache__"))
    (folder / release.WHEEL_CHECKSUM_FILE).write_text(release.compute_source_checksum(), encoding="utf-8")
    release.write_zips_templates_and_release_files(built, package / "release")


if __name__ == "__main__":
    match sys.argv[1:]:
        case [build_folder, target_folder] if build_folder and target_folder:
            install_package(Path(build_folder), Path(target_folder))
        case _:
            sys.exit("name the folder of the build, and the target folder")
