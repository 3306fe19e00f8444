"""Prepare the environment in which the AWS CDK runs without the user's settings, and without the internet."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from playground.host import tools

EXAMPLE_DIR = tools.ROOT / "examples/cdk"


def require_cdk_tool(find_tool: Callable[[], Path]) -> Path:
    """Return the path of a part of the CDK. If it or Node is not installed, skip the test, or fail it in CI."""
    give_up = pytest.fail if os.environ.get("CI") else pytest.skip
    if not shutil.which("node"):
        give_up("the CDK needs Node on the PATH")
    try:
        return find_tool()
    except tools.ToolMissing as reason:
        give_up(str(reason))


def build_cdk_variables(home: Path) -> dict[str, str]:
    """Return the variables that keep the CDK's files in ``home`` and .tools, and turn off its own requests."""
    return {
        "AWS_EC2_METADATA_DISABLED": "true",
        "CDK_DISABLE_CLI_TELEMETRY": "true",
        "CDK_DISABLE_VERSION_CHECK": "true",
        "CDK_HOME": str(home),
        "JSII_RUNTIME_PACKAGE_CACHE_ROOT": str(tools.TOOLS_DIR / "cdk/cache"),
        "JSII_SILENCE_WARNING_DEPRECATED_NODE_VERSION": "true",
        "JSII_SILENCE_WARNING_END_OF_LIFE_NODE_VERSION": "true",
    }
