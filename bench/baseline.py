"""Deploy an earlier version of this project, so that a benchmark can compare it with the current one."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from playground.client.account import SAM_TIMEOUT_SECONDS, PlaygroundError
from playground.host import tools
from playground.load.world import World
from scripts.history import LATEST_RELEASE, RELEASED_COMMITS, extract_release

_START_COMMAND = "import sys; from etcd_resize_cli.__main__ import main; sys.exit(main())"


def extract_baseline(version: str, folder: Path) -> None:
    """Extract a release or a git revision into ``folder``. An empty ``version`` means the latest release."""
    folder.mkdir(parents=True, exist_ok=True)
    version = version or LATEST_RELEASE
    if version in RELEASED_COMMITS:
        extract_release(version, folder)
        return

    archive = folder / "baseline.tar"
    subprocess.run(["git", "archive", "--output", archive, version], cwd=tools.ROOT, check=True)
    subprocess.run(["tar", "-xf", archive, "-C", folder], check=True)


def deploy_baseline(world: World, folder: Path, parameters: Mapping[str, str]) -> None:
    """Build the version in ``folder`` unless it is already built, and create the stack with it."""
    build = folder / "build"
    options = ("--template-file", str(folder / "template.yaml"), "--build-dir", str(build))
    if not (build / "template.yaml").exists():
        world.playground.run_command("sam", "build", *options, timeout=SAM_TIMEOUT_SECONDS)
    parameters = {"ClusterName": world.stack, "StabilizationSeconds": "0", **parameters}
    deployment = world.playground.deploy(world.stack, parameters, template=build / "template.yaml")
    if not deployment.ok:
        raise PlaygroundError(f"{world.stack} is in {deployment.status}: {deployment.reason}")


def build_cli_command(source: Path, *arguments: str) -> tuple[str, ...]:
    """Return the command line that runs ``etcd-resize`` of the version in the folder ``source``."""
    python = ("env", f"PYTHONPATH={source}:{source}/functions", sys.executable, "-P")
    return (*python, "-c", _START_COMMAND, *arguments)
