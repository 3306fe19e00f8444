"""Build earlier releases from git's history, so that the playground can run them."""

from __future__ import annotations

import shlex
import shutil
import sys
from dataclasses import dataclass
from pathlib import Path

from etcd_resize.model.formats.versions import parse_release_number
from playground.client.local import Playground
from scripts import prepack
from scripts.history import extract_release
from scripts.release import (
    ARCHIVE_PREFIXES,
    TEMPLATE_NAMES,
    WHEEL_CHECKSUM_FILE,
    WHEEL_RELEASE_FOLDER,
    hash_files,
    replace_local_paths_with_s3_urls,
    zip_folder,
)


@dataclass(frozen=True)
class BuiltRelease:
    """One release, with its files, its template as ``sam build`` produced it, and the playground that runs it."""

    number: str
    folder: Path
    template: Path
    playground: Playground

    @property
    def version(self) -> tuple[int, ...]:
        """Return the release's number in a form that can be ordered."""
        return parse_release_number(self.number)


def build_release(number: str, playground: Playground, folder: Path) -> BuiltRelease:
    """Extract a release into ``folder``, and build it with sam."""
    folder.mkdir(exist_ok=True)
    extract_release(number, folder)

    template, build = str(folder / "template.yaml"), folder / "build"
    playground.run_command(
        "sam", "build", "--template-file", template, "--build-dir", str(build), timeout=300
    )
    if parse_release_number(number) >= (0, 6):
        # The release's `make build` does this too, so that sam need not zip the layers for each deployment.
        prepack.zip_code_and_convert_templates_to_json(build / "template.yaml")
    return BuiltRelease(number, folder, build / "template.yaml", playground)


def install_released_command(release: BuiltRelease, folder: Path) -> str:
    """Install a release's ``etcd-resize`` into ``folder``, and return the shell command that runs it.

    Like the release's wheel, the installation contains the templates and packages that ``deploy`` uploads.
    """
    shutil.copytree(release.folder / "etcd_resize_cli", folder / "etcd_resize_cli")
    (folder / WHEEL_CHECKSUM_FILE).write_text(hash_files(folder), encoding="utf-8")
    bundle = folder / WHEEL_RELEASE_FOLDER
    bundle.mkdir()
    packages = {}
    for resource, prefix in ARCHIVE_PREFIXES.items():
        built = release.template.parent / resource
        packages[resource] = f"{prefix}-{hash_files(built)}.zip"
        (bundle / packages[resource]).write_bytes(zip_folder(built))
    for name in TEMPLATE_NAMES:
        text = (release.folder / name).read_text(encoding="utf-8")
        (bundle / name).write_text(replace_local_paths_with_s3_urls(text, packages), encoding="utf-8")
    start = "import sys; from etcd_resize_cli.__main__ import main; sys.exit(main())"
    return shlex.join(
        ["env", f"PYTHONPATH={folder}:{release.folder}/functions", sys.executable, "-P", "-c", start]
    )
