"""Runs the real OpenTofu or Terraform with the real AWS provider, which comes from a folder and not from a registry."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from playground.client.account import USERS_OWN
from playground.host.tools import TOOLS

AWS = "registry.terraform.io/hashicorp/aws"
REQUIRED = 'terraform {\n  required_providers {\n    aws = { source = "' + AWS + '" }\n  }\n}\n'
SECONDS = 600


def programs() -> tuple[str, Path]:
    """The program and the folder with its providers: those of `make terraform`, or else those of this machine."""
    if (TOOLS / "terraform/stamp").exists():
        return str(TOOLS / "terraform/bin/tofu"), TOOLS / "terraform/plugins"
    program = shutil.which("tofu") or shutil.which("terraform")
    mirrors = [
        Path.home() / ".terraform.d/plugins",
        Path("/usr/share/terraform/plugins"),
        *Path("/opt").glob("*"),
    ]
    mirror = next((folder for folder in mirrors if os.path.isdir(folder / AWS)), None)  # noqa: PTH112 - Path raises without permission
    if not program or not mirror:
        pytest.skip("Terraform or its AWS provider is missing: install micromamba, and run make terraform")
    return program, mirror


class Terraform:
    """A working directory. ``settings``: the variables with which the provider finds its AWS."""

    def __init__(self, folder: Path, settings: Mapping[str, str] | None = None) -> None:
        self._program, mirror = programs()
        self.folder = folder
        folder.mkdir(exist_ok=True)
        (folder / "required.tf").write_text(REQUIRED, encoding="utf-8")
        own = {name: value for name, value in os.environ.items() if name not in USERS_OWN}
        self._environment = own | {
            "CHECKPOINT_DISABLE": "1",  # or it looks for new versions
            "AWS_EC2_METADATA_DISABLED": "true",
            "TF_CLI_CONFIG_FILE": os.devnull,
            "TF_CLI_ARGS": "-no-color",
            "TF_INPUT": "0",
            **(settings or {}),
        }
        self.run("init", f"-plugin-dir={mirror}")

    def run(self, *words: str, status: int = 0) -> str:
        """Run a command, which must end with this status. Returns what it prints."""
        process = subprocess.run(
            [self._program, *words],
            cwd=self.folder,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=SECONDS,
            check=False,
        )
        assert process.returncode == status, f"{words} ended with {process.returncode}:\n{process.stdout}"
        return process.stdout
