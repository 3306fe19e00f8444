"""Ask the real sam which settings ``sam deploy`` takes from a samconfig file, without deploying anything.

sam has its own virtual environment, so this file runs itself there.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

SETTINGS = ("stack_name", "role_arn", "parameter_overrides", "tags", "notification_arns")
PROFILES = ("staging", "prod", "012345670123", "no")
"""The profiles that a file may name. sam rejects a profile that does not exist."""


def read_with_sam(folder: Path, command_lines: Sequence[Sequence[str]]) -> list[dict[str, Any]]:
    """Return the settings for each command line of ``sam deploy`` in this folder, or ``error`` if sam rejects it."""
    from playground.host.tools import TOOLS_DIR  # noqa: PLC0415 - sam's Python cannot import it

    profiles = folder / "aws-config"
    profiles.write_text("".join(f"[profile {name}]\n" for name in PROFILES), encoding="utf-8")
    (folder / "template.yaml").write_text("Resources: {}\n", encoding="utf-8")
    process = subprocess.run(
        [TOOLS_DIR / "sam/bin/python", "-P", __file__],
        input=json.dumps(command_lines),
        cwd=folder,
        env={
            "HOME": str(folder),
            "AWS_CONFIG_FILE": str(profiles),
            "AWS_EC2_METADATA_DISABLED": "true",
            "SAM_CLI_TELEMETRY": "0",
            "PYTHONUTF8": "1",
        },
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    )
    return list(json.loads(process.stdout))


def _parse_command_line(arguments: list[str]) -> dict[str, Any]:
    """Run sam's own argument parser, which also reads the file."""
    from importlib import import_module  # noqa: PLC0415 - only sam's Python has these packages

    click, deploy = import_module("click"), import_module("samcli.commands.deploy.command")
    try:
        context = deploy.cli.make_context("deploy", arguments, parent=click.Context(click.Group("sam")))
    except click.ClickException as error:
        return {"error": error.format_message()}
    return {
        **{name: context.params[name] for name in SETTINGS},
        "region": context.default_map.get("region"),
        "profile": context.obj.profile,
    }


if __name__ == "__main__":
    json.dump([*map(_parse_command_line, json.load(sys.stdin))], sys.stdout)
