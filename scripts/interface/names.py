"""The names and values that users, scripts and running stacks rely on, read from the files of a checkout or a release.

Each has a line of three parts: its kind, where it is, and its name, such as ``output template.yaml ClientEndpoints``.
"""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Iterator, Mapping
from typing import Any, TypeAlias

from scripts.interface.files import Files, template

STACK = "template.yaml"
KINDS = {
    "Function": "function",
    "LogGroup": "log-group",
    "Alarm": "alarm",
    "Dashboard": "dashboard",
    "MetricFilter": "log-metric",
    "Rule": "rule",
    "Bucket": "bucket",
    "Key": "KMS-key",
}
"""The resources that users refer to, by the last part of their type. AWS and SAM each have a type for functions."""
PROGRAMS = {"etcd-resize": "etcd_resize_cli/", "playground": "playground/"}
"""The commands with options, and the folders of their source."""

Names: TypeAlias = Iterator[tuple[str, frozenset[str]]]
"""Lines, each with the conditions under which a stack has this name."""

ALWAYS: frozenset[str] = frozenset()


def names(files: Files) -> dict[str, frozenset[str]]:
    """All lines of a checkout or a release, with their conditions."""
    lines = [*_functions(files), *_commands(files)]
    for path in files:
        if (
            re.fullmatch(r"(examples/)?[\w-]+\.yaml", path) and path != "watch.yaml"
        ):  # only STACK nests this one
            lines += _template(path, template(files, path))
    return dict([*lines, *_resources(files, STACK, "", ALWAYS)])


def accepts(parameter: Mapping[str, Any], value: str) -> bool:
    """Whether CloudFormation accepts this value of a template's parameter."""
    if value not in map(str, parameter.get("AllowedValues", [value])):
        return False
    if parameter["Type"] == "Number":
        limits = float(parameter.get("MinValue", "-inf")), float(parameter.get("MaxValue", "inf"))
        return bool(re.fullmatch(r"-?\d+(\.\d+)?", value)) and limits[0] <= float(value) <= limits[1]
    fits = parameter.get("MinLength", 0) <= len(value) <= parameter.get("MaxLength", len(value))
    return fits and bool(re.fullmatch(parameter.get("AllowedPattern", "(?s).*"), value, re.ASCII))


def _template(path: str, content: Mapping[str, Any]) -> Names:
    """The parameters of a template with their defaults and limits, and its outputs."""
    yield f"template {path} {path}", ALWAYS
    for name, output in content.get("Outputs", {}).items():
        yield f"output {path} {name}", _conditions(content, output)
    for name, parameter in content.get("Parameters", {}).items():
        yield f"parameter {path} {name}: {parameter['Type']}", ALWAYS
        required = "Default" not in parameter
        yield f"{'required' if required else 'default'} {path} {name}={parameter.get('Default', '')}", ALWAYS
        limits = [parameter[limit] for limit in ("MinValue", "MaxValue") if limit in parameter]
        for value in (*limits, *parameter.get("AllowedValues", ())):
            yield f"value {path} {name}={value}", ALWAYS


def _resources(files: Files, path: str, stack: str, outer: frozenset[str]) -> Names:
    """The logical IDs and the names of resources, also of those in nested stacks."""
    content = template(files, path)
    for logical_id, resource in content["Resources"].items():
        properties = resource.get("Properties", {})
        conditions = outer | _conditions(content, resource)
        type_name = resource["Type"].rpartition("::")[2]
        if kind := KINDS.get(type_name):
            yield f"{kind} stack {stack}{logical_id}", conditions
            metrics = [metric["MetricName"] for metric in properties.get("MetricTransformations", ())]
            for name in [properties.get(f"{type_name}Name"), *metrics]:
                text = name.get("Fn::Sub", name) if isinstance(name, dict) else name
                if text:
                    yield f"{kind} stack {re.sub(r'[$]{[^}]+}', '…', str(text))}", conditions
        for event, source in properties.get("Events", {}).items():
            if source["Type"] == "Schedule":  # SAM creates a rule for each schedule
                yield f"rule stack {stack}{logical_id}{event}", conditions
        if (nested := properties.get("TemplateURL")) in files:
            yield from _resources(files, nested, f"{stack}{logical_id}/", conditions)


def _conditions(content: Mapping[str, Any], part: Mapping[str, Any]) -> frozenset[str]:
    """The condition of a resource or an output, with definitions in place of the names of conditions."""

    def defined(value: Any) -> Any:
        if isinstance(value, list):
            return [defined(element) for element in value]
        if not isinstance(value, dict):
            return value
        if value.keys() == {"Condition"}:
            return defined(content["Conditions"][value["Condition"]])
        return {name: defined(argument) for name, argument in value.items()}

    return frozenset([json.dumps(defined({"Condition": part["Condition"]}))] if "Condition" in part else [])


def _functions(files: Files) -> Names:
    """What the functions report and store. A definition may move to another file."""
    modules = {path: text for path, text in files.items() if re.fullmatch(r"functions/.*\.py", path)}
    source = "\n".join(modules.values())
    records = dict(re.findall(r"(?ms)^class (\w+)(.*?)(?=^\S|\Z)", source))
    lines = [f"metric functions {name}" for name in re.findall(r'\bMetric\(\s*"(\w+)"', source)]
    lines += [f"object bucket {name}" for name in re.findall(r'\bf"\{\w+\}/(\w+(?:/|\.json))', source)]
    for path, text in modules.items():
        if "\ndef as_data(" in text:
            lines += [f"health functions {key}" for key in re.findall(r'(?m)^ {8}"(\w+)": ', text)]
        if "/aws/" in path:
            for record in re.findall(r"\b(?:restored|from_dict|_record)\(([A-Z]\w+),", text):
                lines += _fields(f"{record} ", record, records)
    return ((line, ALWAYS) for line in lines)


def _fields(path: str, record: str, records: Mapping[str, str]) -> Iterator[str]:
    """The fields of a stored dataclass, and of the dataclasses in it, whose own names may change."""
    for name, type_, default in re.findall(r"(?m)^ {4}(\w+): ([^=\n]+?)( = .*)?$", records[record]):
        inner = [word for word in re.findall(r"\w+", type_) if word in records]
        yield f"stored {path}{name}: {re.sub('|'.join(inner) or '$^', '…', type_)}"
        if not default:
            yield f"required {path}{name}"
        for word in inner:
            yield from _fields(f"{path}{name}.", word, records)


def _commands(files: Files) -> Names:
    """What users type, and the defaults of sam."""
    makefile = files["Makefile"]
    lines = [f"make target {name}" for name in re.findall(r"(?m)^([a-z][a-z-]*):", makefile)]
    lines += [f"make variable {name}" for name in re.findall(r"\b[A-Z_]+\b", makefile)]
    lines += [f"script file {path}" for path in files if path.startswith("scripts/")]
    for program, folder in PROGRAMS.items():
        source = "\n".join(text for path, text in files.items() if path.startswith(folder))
        options = re.findall(
            r"(?:\.add_parser|\bcommand|\.add_argument(?=\(\s*\"--))\(\s*\"([\w-]+)\"", source
        )
        lines += [f"option {program} {option}" for option in options]
    for command, options in tomllib.loads(files["samconfig.toml"])["default"].items():
        values = [
            f"{name}={str(value).partition('.aws-sam/')[0]}" for name, value in options["parameters"].items()
        ]
        lines.append(f"sam {command} {' '.join(sorted(values))}")
    return ((line, ALWAYS) for line in lines)
