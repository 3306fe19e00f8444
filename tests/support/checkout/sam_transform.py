"""Expand templates with the real SAM transform. It runs in sam's own Python, so this module is also a script."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

SAM_PYTHON = Path(__file__).parents[3] / ".tools/sam/bin/python"
UPLOAD_URI = "s3://uploads/code.zip"


def transform_templates(templates: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Return each template as CloudFormation would show it in the stage ``Processed``."""
    result = subprocess.run(
        [SAM_PYTHON, "-I", __file__],
        input=json.dumps(templates, default=str),
        env={"AWS_CONFIG_FILE": os.devnull, "AWS_EC2_METADATA_DISABLED": "true"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    return list(json.loads(result.stdout))


def _transform(template: dict[str, Any]) -> Any:
    import boto3  # noqa: PLC0415 - only sam's Python runs this
    from samtranslator.parser.parser import Parser  # type: ignore[import-not-found]  # noqa: PLC0415
    from samtranslator.translator.translator import Translator  # type: ignore[import-not-found]  # noqa: PLC0415

    for resource in template["Resources"].values():
        properties = resource.get("Properties", {})
        for name in properties.keys() & {"CodeUri", "ContentUri"}:
            properties[name] = UPLOAD_URI

    translator = Translator({}, Parser(), boto_session=boto3.Session(region_name="eu-west-1"))
    return translator.translate(template, {}, passthrough_metadata=True)


if __name__ == "__main__":
    json.dump([_transform(template) for template in json.load(sys.stdin)], sys.stdout)
