"""Extract the names and values that users, scripts and running stacks rely on from a checkout or a release.

Each name is a line of three parts: its kind, its location and the name itself, such as ``output template.yaml
ClientEndpoints``.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, TypeAlias

from playground.host.tools import ROOT
from scripts.interface.files import FileContents, join_makefiles, load_template

MAIN_TEMPLATE_NAME = "template.yaml"
KINDS_BY_TYPE_SUFFIX = {
    "Function": "function",
    "LogGroup": "log-group",
    "Alarm": "alarm",
    "Dashboard": "dashboard",
    "MetricFilter": "log-metric",
    "Rule": "rule",
    "Bucket": "bucket",
    "Key": "KMS-key",
}
"""The resources that users refer to, by the last part of their type, which is the same for AWS's and SAM's
functions."""
CODE_PATH_PATTERN = re.compile(r"(etcd_resize_cli|functions|playground)/|[\w-]+\.yaml$")
"""Matches the paths of the Python packages, and of the templates that they read."""
ISOLATED_ENVIRONMENT = {
    "AWS_ACCESS_KEY_ID": "sample",
    "AWS_SECRET_ACCESS_KEY": "sample",
    "AWS_EC2_METADATA_DISABLED": "true",
    "PYTHONUTF8": "1",
}

InterfaceNames: TypeAlias = Iterator[tuple[str, frozenset[str]]]
"""Interface lines, each with the conditions under which a stack has that name."""

NO_CONDITIONS: frozenset[str] = frozenset()


def extract_declared_names(files: FileContents) -> dict[str, frozenset[str]]:
    """Return the public names, such as parameters and outputs, that the files other than Python code define.

    Each key is a line like ``output template.yaml ClientEndpoints``. Its value holds the CloudFormation conditions
    under which a stack has that name.
    """
    lines = [*_extract_make_script_and_sam_entries(files)]
    for path in files:
        # Only the main template nests watch.yaml.
        if re.fullmatch(r"(examples/)?[\w-]+\.yaml", path) and path != "watch.yaml":
            lines += _extract_parameter_and_output_entries(path, load_template(files, path))
    return dict([*lines, *_extract_resource_name_entries(files, MAIN_TEMPLATE_NAME, "", NO_CONDITIONS)])


def extract_code_names(files: FileContents) -> list[str]:
    """Return the public names that the Python code defines, such as options, JSON fields and stored records.

    ``objects.py`` imports the code, which must therefore have the same modules as this checkout. Raise RuntimeError
    if that program fails.
    """
    with TemporaryDirectory(prefix="etcd-resize-interface-") as folder:
        for path in filter(CODE_PATH_PATTERN.match, files):
            Path(folder, path).parent.mkdir(parents=True, exist_ok=True)
            Path(folder, path).write_text(files[path], encoding="utf-8")
        result = subprocess.run(
            [sys.executable, "-m", "scripts.interface.objects"],
            cwd=folder,
            env={**ISOLATED_ENVIRONMENT, "HOME": folder, "PYTHONPATH": f"{folder}/functions:{ROOT}"},
            capture_output=True,
            encoding="utf-8",
            check=False,
        )
    if result.returncode:
        raise RuntimeError(f"cannot read the interface of the code:\n{result.stderr}")
    return [*dict.fromkeys(result.stdout.splitlines())]


def is_value_accepted(parameter: Mapping[str, Any], value: str) -> bool:
    """Return whether CloudFormation accepts a value for a parameter with this definition."""
    if value not in map(str, parameter.get("AllowedValues", [value])):
        return False
    if parameter["Type"] == "Number":
        limits = float(parameter.get("MinValue", "-inf")), float(parameter.get("MaxValue", "inf"))
        return bool(re.fullmatch(r"-?\d+(\.\d+)?", value)) and limits[0] <= float(value) <= limits[1]
    has_valid_length = parameter.get("MinLength", 0) <= len(value) <= parameter.get("MaxLength", len(value))
    return has_valid_length and bool(re.fullmatch(parameter.get("AllowedPattern", "(?s).*"), value, re.ASCII))


def _extract_parameter_and_output_entries(path: str, content: Mapping[str, Any]) -> InterfaceNames:
    """Yield a template's outputs and parameters, with defaults and limits, as entries of the public interface."""
    yield f"template {path} {path}", NO_CONDITIONS
    for name, output in content.get("Outputs", {}).items():
        yield f"output {path} {name}", _expand_condition(content, output)
    for name, parameter in content.get("Parameters", {}).items():
        yield f"parameter {path} {name}: {parameter['Type']}", NO_CONDITIONS
        required = "Default" not in parameter
        yield (
            f"{'required' if required else 'default'} {path} {name}={parameter.get('Default', '')}",
            NO_CONDITIONS,
        )
        limits = [parameter[limit] for limit in ("MinValue", "MaxValue") if limit in parameter]
        for value in (*limits, *parameter.get("AllowedValues", ())):
            yield f"value {path} {name}={value}", NO_CONDITIONS


def _extract_resource_name_entries(
    files: FileContents, path: str, stack_prefix: str, outer_conditions: frozenset[str]
) -> InterfaceNames:
    """Yield the logical IDs and physical names of a template's resources as entries of the public interface.

    Only the types that users refer to are included, such as functions and alarms. Nested stacks are searched too.
    """
    content = load_template(files, path)
    for logical_id, resource in content["Resources"].items():
        properties = resource.get("Properties", {})
        conditions = outer_conditions | _expand_condition(content, resource)
        type_name = resource["Type"].rpartition("::")[2]
        if kind := KINDS_BY_TYPE_SUFFIX.get(type_name):
            yield f"{kind} stack {stack_prefix}{logical_id}", conditions
            metrics = [metric["MetricName"] for metric in properties.get("MetricTransformations", ())]
            for name in [properties.get(f"{type_name}Name"), *metrics]:
                text = name.get("Fn::Sub", name) if isinstance(name, dict) else name
                if text:
                    yield f"{kind} stack {re.sub(r'[$]{[^}]+}', '…', str(text))}", conditions
        for event, source in properties.get("Events", {}).items():
            if source["Type"] == "Schedule":  # SAM creates a rule for each schedule.
                yield f"rule stack {stack_prefix}{logical_id}{event}", conditions
        if (nested := properties.get("TemplateURL")) in files:
            yield from _extract_resource_name_entries(
                files, nested, f"{stack_prefix}{logical_id}/", conditions
            )


def _expand_condition(content: Mapping[str, Any], definition: Mapping[str, Any]) -> frozenset[str]:
    """Return the condition of a resource or an output, with each condition name replaced by its definition."""

    def inline_conditions(value: Any) -> Any:
        if isinstance(value, list):
            return [inline_conditions(element) for element in value]
        if not isinstance(value, dict):
            return value
        if value.keys() == {"Condition"}:
            return inline_conditions(content["Conditions"][value["Condition"]])
        return {name: inline_conditions(argument) for name, argument in value.items()}

    return frozenset(
        [json.dumps(inline_conditions({"Condition": definition["Condition"]}))]
        if "Condition" in definition
        else []
    )


def _extract_make_script_and_sam_entries(files: FileContents) -> InterfaceNames:
    """List the public make targets and variables, scripts and sam defaults.

    The entries have the format of promised.txt.
    """
    makefile = join_makefiles(files)
    lines = [f"make target {name}" for name in re.findall(r"(?m)^([a-z][a-z-]*):", makefile)]
    lines += [f"make variable {name}" for name in re.findall(r"\b[A-Z_]+\b", makefile)]
    lines += [f"script file {path}" for path in files if path.startswith("scripts/")]
    for command, options in tomllib.loads(files["samconfig.toml"])["default"].items():
        values = [
            f"{name}={str(value).partition('.aws-sam/')[0]}" for name, value in options["parameters"].items()
        ]
        lines.append(f"sam {command} {' '.join(sorted(values))}")
    return ((line, NO_CONDITIONS) for line in lines)
