"""Zip the output of ``sam build`` and convert its templates to JSON, so that ``sam deploy`` runs faster.

    python -m scripts.prepack BUILT-TEMPLATE

sam zips the folder of each function and layer before it finds that the bucket already has the archive, but it uses
an existing zip file as it is. It also parses each template several times, trying JSON first and then a slow YAML
parser. The folders are kept, because scripts/release.py and scripts/stale_build.sh read them.
"""

from __future__ import annotations

import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml

from layers.build import ARCHIVES_FOLDER
from scripts.release import hash_files, zip_folder

FOLDER_PROPERTIES = ("CodeUri", "ContentUri")
"""The properties that name the folder of a function or a layer."""


def zip_code_and_convert_templates_to_json(template: Path) -> None:
    """Zip the code folders that ``sam build`` wrote, and convert its templates to JSON.

    The converted templates refer to the zip files instead of the folders.
    """
    archives: dict[Path, Path] = {}
    texts = _render_templates_with_zip_paths(template, template.parent, archives)
    (template.parent / ARCHIVES_FOLDER).mkdir(exist_ok=True)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda archive: archive.write_bytes(zip_folder(archives[archive])), archives))
    for file, text in texts.items():
        file.write_text(text, encoding="utf-8")


def _render_templates_with_zip_paths(
    template: Path, build_dir: Path, archives: dict[Path, Path]
) -> dict[Path, str]:
    """Convert a template and its nested templates to JSON, and replace each code folder with a zip file's path.

    Return the JSON texts by path, with the nested templates first. No file is written: each zip file that must be
    created is added to ``archives``, with its source folder.
    """
    # sam does not write short forms.
    document = yaml.load(template.read_text(encoding="utf-8"), yaml.CSafeLoader)
    texts: dict[Path, str] = {}
    for resource in document["Resources"].values():
        properties = resource.get("Properties", {})
        for name, value in properties.items():
            if not isinstance(value, str):
                continue
            if name == "TemplateURL" and (template.parent / value).is_file():
                texts |= _render_templates_with_zip_paths(template.parent / value, build_dir, archives)
            elif name in FOLDER_PROPERTIES and (folder := template.parent / value).is_dir():
                # Functions with the same code share one archive.
                archive = build_dir.resolve() / ARCHIVES_FOLDER / f"{hash_files(folder)}.zip"
                archives[archive] = folder
                properties[name] = os.path.relpath(archive, template.parent.resolve())
    return texts | {template: json.dumps(document, indent=1)}


if __name__ == "__main__":
    zip_code_and_convert_templates_to_json(Path(sys.argv[1]))
