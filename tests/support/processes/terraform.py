"""Run the real OpenTofu or Terraform with the real AWS provider, loaded from a folder instead of a registry."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from playground.client.account import REAL_ACCOUNT_VARIABLES
from playground.host.tools import TOOLS_DIR

AWS_PROVIDER_SOURCE = "registry.terraform.io/hashicorp/aws"
REQUIRED_PROVIDERS_BLOCK = (
    'terraform {\n  required_providers {\n    aws = { source = "' + AWS_PROVIDER_SOURCE + '" }\n  }\n}\n'
)
COMMAND_TIMEOUT_SECONDS = 600


def require_terraform() -> tuple[str, Path]:
    """Return the executable and its provider folder, or skip the test if either is missing.

    The installation from `make terraform` is preferred to the host's own.
    """
    if (TOOLS_DIR / "terraform/stamp").exists():
        return str(TOOLS_DIR / "terraform/bin/tofu"), TOOLS_DIR / "terraform/plugins"
    program = shutil.which("tofu") or shutil.which("terraform")
    mirrors = [
        Path.home() / ".terraform.d/plugins",
        Path("/usr/share/terraform/plugins"),
        *Path("/opt").glob("*"),
    ]
    mirror = next((folder for folder in mirrors if os.path.isdir(folder / AWS_PROVIDER_SOURCE)), None)  # noqa: PTH112 - Path raises without permission
    if not program or not mirror:
        pytest.skip("Terraform or its AWS provider is missing: install micromamba, and run make terraform")
    return program, mirror


class Terraform:
    """A Terraform working directory. ``settings`` holds the environment variables that point the provider to AWS."""

    def __init__(self, folder: Path, settings: Mapping[str, str] | None = None) -> None:
        self._program, mirror = require_terraform()
        self.folder = folder
        folder.mkdir(exist_ok=True)
        (folder / "required.tf").write_text(REQUIRED_PROVIDERS_BLOCK, encoding="utf-8")
        inherited = {name: value for name, value in os.environ.items() if name not in REAL_ACCOUNT_VARIABLES}
        self._environment = inherited | {
            "CHECKPOINT_DISABLE": "1",  # Do not check for new versions.
            "AWS_EC2_METADATA_DISABLED": "true",
            "TF_CLI_CONFIG_FILE": os.devnull,
            "TF_CLI_ARGS": "-no-color",
            "GOGC": "400",  # The provider's schema is large, so Go would spend seconds on collecting garbage.
            "TF_INPUT": "0",
            **(settings or {}),
        }
        self.run("init", f"-plugin-dir={mirror}")
        self._remove_provider_checksum()

    def _remove_provider_checksum(self) -> None:
        """Remove the checksum from the lock file, so that each command need not read the provider's 1.3 GB first.

        ``init`` has only just computed that checksum from the same local file.
        """
        lock_file = self.folder / ".terraform.lock.hcl"
        text = re.sub(r"(?s) *hashes = \[.*?\]\n", "", lock_file.read_text(encoding="utf-8"))
        lock_file.write_text(text, encoding="utf-8")

    def run(self, *arguments: str, status: int = 0) -> str:
        """Run a Terraform command, assert that it exits with ``status``, and return its output."""
        process = subprocess.run(
            [self._program, *arguments],
            cwd=self.folder,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=COMMAND_TIMEOUT_SECONDS,
            check=False,
        )
        assert process.returncode == status, f"{arguments} ended with {process.returncode}:\n{process.stdout}"
        return process.stdout
