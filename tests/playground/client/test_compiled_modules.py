"""Test from where the playground's functions import a package whose compiled module is built for Lambda."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from playground.client.local import SITECUSTOMIZE_DIR


def install_package(folder: Path, version: str, *files: str) -> None:
    for name in (*files, f"signer-{version}.dist-info/RECORD"):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(
            "\n".join(f"{file},," for file in files) if "RECORD" in name else "", "utf-8"
        )


@pytest.mark.parametrize(("layer_version", "source"), [("2.0", "layer"), ("1.0", "host")])
def test_python_modules_have_the_version_of_the_compiled_one(
    tmp_path: Path, layer_version: str, source: str
) -> None:
    """Regression: after an update of cryptography, the functions of earlier releases could sign no certificate."""
    layer, host = tmp_path / "layer", tmp_path / "host"
    install_package(layer / "python", layer_version, "signer/__init__.py", "signer/_native.lambda.so")
    install_package(host, "2.0", "signer/__init__.py")
    environment = {
        "PYTHONPATH": f"{SITECUSTOMIZE_DIR}:{layer}/python",
        "_LAMBDA_LAYERS_DIRS": str(layer),
        "COMPILED_MODULES": str(host),
    }
    command = [sys.executable, "-c", "import signer; print(signer.__file__)"]
    assert subprocess.check_output(command, env=environment, text=True).startswith(str(tmp_path / source))
