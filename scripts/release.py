"""Writes a release: a folder with all that users need to create a cluster, without this checkout and without sam.

    python3 -m scripts.release    write build/etcd-resize-VERSION, if this checkout is ready for a release

The folder has a wheel, which installs the command `etcd-resize`. It also has the templates, functions and layers that
are in the wheel. CloudFormation creates stacks from a bucket, and this program does not know its name. So
`etcd-resize deploy` or upload.sh puts the name into the templates. Standard library only, because scripts/wheel.py
imports this while pip builds the wheel.
"""

from __future__ import annotations

import hashlib
import io
import re
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

from layers.build import build, uv

ROOT = Path(__file__).resolve().parent.parent
TEMPLATES = ("template.yaml", "member.yaml", "watch.yaml", "network.yaml", "role.yaml")
PACKAGES = {
    "Provider": "functions",  # all functions have the same code
    "PackagesArm64": "packages-arm64",
    "PackagesX8664": "packages-x86_64",
    "CertificatesArm64": "certificates-arm64",
    "CertificatesX8664": "certificates-x86_64",
}
"""What layers/build.py builds: each resource of the template, and how the name of its zip file begins."""
PLACE = "RELEASE"
"""Placeholder in the templates and in upload.sh for the place of the release in the bucket."""
INSTALLED = "etcd_resize_cli/release/"
"""The folder of the release in the wheel."""
BUILD = "etcd_resize_cli/build.txt"
"""The file in the wheel with the ``checksum`` of its sources."""
SOURCES = (
    "etcd_resize_cli/**/*.py",
    "functions/**/*.py",
    "functions/**/*.sh",
    "layers/*.txt",
    "docs/errors.md",
)
"""What the command and the stack are made of, besides the templates."""
SECTION = re.compile(
    r"^## \[(?P<version>.+?)\](?P<date> - \d{4}-\d\d-\d\d)?\n(?P<text>.*?)(?=^## |\Z)",
    re.MULTILINE | re.DOTALL,
)
"""A section of the changelog."""


def version(checkout: Path = ROOT) -> str:
    """The version in template.yaml."""
    (number,) = re.findall(r"^ +SemanticVersion: (\S+)$", _read(checkout / "template.yaml"), re.MULTILINE)
    return str(number)


def checksum(checkout: Path = ROOT) -> str:
    """Names a build. It needs no git, so a clone, a wheel and an archive of the same sources have the same one."""
    return fingerprint(
        checkout, [file for pattern in (*SOURCES, *TEMPLATES) for file in checkout.glob(pattern)]
    )


def obstacles(checkout: Path = ROOT) -> list[str]:
    """Everything that keeps this checkout from being released, one sentence each."""
    problems = []
    command = ["git", "status", "--porcelain"]
    changed = subprocess.run(command, cwd=checkout, capture_output=True, text=True, check=True).stdout
    if changed:
        problems.append(f"Commit your changes first: {', '.join(line[3:] for line in changed.splitlines())}.")
    newest = SECTION.search(_read(checkout / "CHANGELOG.md"))
    begins = newest["version"] if newest else ""
    if newest is None or begins != version(checkout) or not newest["date"]:
        problems.append(
            f"template.yaml has the SemanticVersion {version(checkout)}, and CHANGELOG.md begins with [{begins}]: give "
            "both the number of the release, and the section its date."
        )
    return problems


def publish(folder: Path) -> None:
    """Write the release of this checkout into a folder, with the wheel and the checksums."""
    shutil.rmtree(folder, ignore_errors=True)
    command = [uv(), "build", "--quiet", "--wheel", "--no-create-gitignore", "--out-dir", str(folder)]
    command += ["--build-constraints", str(ROOT / "requirements/wheel.txt"), "--require-hashes"]
    subprocess.run([*command, "--python", sys.executable, str(ROOT)], check=True)
    (wheel,) = folder.glob("*.whl")
    with zipfile.ZipFile(wheel) as packed:
        for name in packed.namelist():
            if name.startswith(INSTALLED):
                (folder / name.removeprefix(INSTALLED)).write_bytes(packed.read(name))
    files = sorted(folder.iterdir())
    sums = "".join(f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in files)
    (folder / "SHA256SUMS").write_text(sums, encoding="utf-8")


def assemble(folder: Path) -> None:
    """Build the part of the release that is also in the wheel, into a folder. Raises layers.build.BuildError."""
    with TemporaryDirectory(prefix="etcd-resize-") as scratch:
        built = Path(scratch)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda resource: build(resource, built / resource), PACKAGES))
        write(built, folder)


def write(built: Path, folder: Path) -> None:
    """Write the same part from finished builds. `built` has a folder for each of PACKAGES, as after `sam build`."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    packages = {}
    for resource, name in PACKAGES.items():
        packages[resource] = f"{name}-{fingerprint(built / resource)}.zip"
        (folder / packages[resource]).write_bytes(pack(built / resource))
    upload = _read(ROOT / "scripts/upload.sh").replace(f"={PLACE}", f"=etcd-resize-{version()}")
    texts = {name: packaged(_read(ROOT / name), packages) for name in TEMPLATES}
    texts |= {"LICENSE": _read(ROOT / "LICENSE"), "NOTES.md": notes(), "upload.sh": upload}
    for name, text in texts.items():
        (folder / name).write_text(text, encoding="utf-8")


def fingerprint(folder: Path, only: Sequence[Path] = ()) -> str:
    """Eight digits of a hash of the files. A zip file is not the same on each machine, because zlib differs."""
    digest = hashlib.sha256()
    for file in sorted(only) or _files(folder):
        content = hashlib.sha256(file.read_bytes()).hexdigest()
        digest.update(f"{file.relative_to(folder).as_posix()} {content}\n".encode())
    return digest.hexdigest()[:8]


def pack(folder: Path) -> bytes:
    """A zip file of a folder, with the same bytes each time on one machine. The permissions are those that sam sets."""
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        for file in _files(folder):
            entry = zipfile.ZipInfo(file.relative_to(folder).as_posix())
            entry.external_attr = 0o755 << 16
            archive.writestr(entry, file.read_bytes(), zipfile.ZIP_DEFLATED)
    return packed.getvalue()


def packaged(template: str, packages: Mapping[str, str]) -> str:
    """The template with URLs in the bucket for its packages and its nested templates."""
    lines, resource = [], ""
    for line in template.splitlines(keepends=True):
        if named := re.match(r"  (\w+):", line):
            resource = named[1]
        place = line.replace("CodeUri: functions/", f"CodeUri: s3://{PLACE}/{packages['Provider']}")
        place = place.replace("ContentUri: layers/", f"ContentUri: s3://{PLACE}/{packages.get(resource)}")
        lines.append(re.sub(r"TemplateURL: (?=\w+\.yaml)", f"TemplateURL: https://{PLACE}/", place))
    return "".join(lines)


def notes(checkout: Path = ROOT) -> str:
    """The text of NOTES.md: what to type first, and what is new."""
    changes = {
        section["version"]: section["text"] for section in SECTION.finditer(_read(checkout / "CHANGELOG.md"))
    }
    return (
        f"# etcd-resize {version(checkout)}\n\n"
        "To create or to update a cluster with the command `etcd-resize`, install the wheel in this folder:\n"
        "`pip install ./etcd_resize-*.whl`, then `etcd-resize deploy ClusterSize=3`.\n\n"
        "For the AWS console or your own template, type `sh upload.sh BUCKET` in this folder, with the name of a\n"
        "bucket of yours. It copies the release into the bucket, and says what to do next.\n"
        f"{changes.get(version(checkout), '')}"
    )


def _files(folder: Path) -> list[Path]:
    return sorted(path for path in folder.rglob("*") if path.is_file())


def _read(file: Path) -> str:
    return file.read_text(encoding="utf-8")


def main() -> str | None:
    """Run the command line. Returns an error message, or None."""
    if problems := obstacles():
        return "\n".join(problems)
    folder = ROOT / f"build/etcd-resize-{version()}"
    publish(folder)
    print(f"The release is in {folder.relative_to(ROOT)}.")
    return None


if __name__ == "__main__":
    sys.exit(main())
