"""Does once after `sam build` what each `sam deploy` would repeat: python -m scripts.prepack BUILT-TEMPLATE.

sam zips the folder of each function and layer before it finds that the bucket has them already. It takes a zip file as
it is. It also parses each template several times, with a slow parser for YAML, and tries JSON first.
The folders stay, because scripts/release.py and scripts/stale_build.sh read them.
"""

from __future__ import annotations

import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml

from scripts.release import fingerprint, pack

FOLDERS = ("CodeUri", "ContentUri")
"""The properties that name the folder of a function or a layer."""


def prepack(template: Path) -> None:
    """Rewrite a built template and those nested in it as JSON, with zip files in place of folders."""
    archives: dict[Path, Path] = {}
    texts = _rewritten(template, template.parent, archives)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda archive: archive.write_bytes(pack(archives[archive])), archives))
    for file, text in texts.items():
        file.write_text(text, encoding="utf-8")


def _rewritten(template: Path, build: Path, archives: dict[Path, Path]) -> dict[Path, str]:
    """The new text of each template, the nested ones first. Adds each zip file with its folder to ``archives``."""
    document = yaml.load(template.read_text(encoding="utf-8"), yaml.CSafeLoader)  # sam writes no short forms
    texts: dict[Path, str] = {}
    for resource in document["Resources"].values():
        properties = resource.get("Properties", {})
        for name, value in properties.items():
            if not isinstance(value, str):
                continue
            if name == "TemplateURL" and (template.parent / value).is_file():
                texts |= _rewritten(template.parent / value, build, archives)
            elif name in FOLDERS and (folder := template.parent / value).is_dir():
                archive = (
                    build.resolve() / f"{fingerprint(folder)}.zip"
                )  # functions with the same code share it
                archives[archive] = folder
                properties[name] = os.path.relpath(archive, template.parent.resolve())
    return texts | {template: json.dumps(document, indent=1)}


if __name__ == "__main__":
    prepack(Path(sys.argv[1]))
