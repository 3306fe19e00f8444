"""Run the real `sam build`, for tests of its output."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from playground.host import tools

EXCLUDED_VARIABLES = {"UV", "PYTHONPATH"}
BARE_PATH = "/usr/bin:/bin"


@dataclass(frozen=True)
class BuildOutput:
    """The output of one `sam build`."""

    folder: Path

    def get_layer_folder(self, name: str) -> Path:
        return self.folder / name / "python"

    @property
    def function_folder(self) -> Path:
        return self.folder / "Provider"


def run_sam_build(folder: Path, environment: Mapping[str, str]) -> BuildOutput:
    """Run `sam build` into a subfolder of `folder`, because sam also writes files next to its output."""
    output = folder / "build"
    process = subprocess.run(
        [tools.find_sam(), "build", "--build-dir", output, "--template", tools.ROOT / "template.yaml"],
        cwd=tools.ROOT,
        env={**get_clean_environment(), "SAM_CLI_TELEMETRY": "0", **environment},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert process.returncode == 0, process.stdout
    return BuildOutput(output)


def get_clean_environment() -> dict[str, str]:
    """Return the environment without the build variables that a playground or a user's shell may have set."""
    return {key: value for key, value in os.environ.items() if key not in EXCLUDED_VARIABLES}
