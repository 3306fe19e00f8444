"""Extract the names and values that users, scripts and running stacks rely on from a checkout or a release.

Each name is a line of three parts: its kind, its location and the name itself, such as ``output template.yaml
ClientEndpoints``.
"""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any, TypeAlias

from scripts.interface.files import FileContents, load_template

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
COMMAND_SOURCE_FOLDERS = {"etcd-resize": "etcd_resize_cli/", "playground": "playground/"}
"""The source folder of each command whose options are part of the interface."""
PROMISED_RECORD_NAMES = {
    "ClientRegistry": "Clients",
    "KeyspaceSummary": "Contents",
    "RefreshRecord": "Refresh",
    "SnapshotCheckResult": "Checked",
    "SnapshotCopyRecord": "Copied",
    "StoredSettings": "KeptSettings",
}
"""The names under which promised.txt lists the stored records whose classes have been renamed."""

InterfaceNames: TypeAlias = Iterator[tuple[str, frozenset[str]]]
"""Interface lines, each with the conditions under which a stack has that name."""

NO_CONDITIONS: frozenset[str] = frozenset()


def extract_interface_names(files: FileContents) -> dict[str, frozenset[str]]:
    """Return the public names, such as parameters, outputs and options, that a checkout or a release defines.

    Each key is a line like ``output template.yaml ClientEndpoints``. Its value holds the CloudFormation conditions
    under which a stack has that name.
    """
    lines = [
        *_extract_metric_health_and_s3_data_entries(files),
        *_extract_make_script_cli_and_sam_entries(files),
    ]
    for path in files:
        # Only the main template nests watch.yaml.
        if re.fullmatch(r"(examples/)?[\w-]+\.yaml", path) and path != "watch.yaml":
            lines += _extract_parameter_and_output_entries(path, load_template(files, path))
    return dict([*lines, *_extract_resource_name_entries(files, MAIN_TEMPLATE_NAME, "", NO_CONDITIONS)])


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


def _extract_metric_health_and_s3_data_entries(files: FileContents) -> InterfaceNames:
    """List the public names that the Lambda functions define: metrics, health report keys and data stored in S3.

    The entries have the format of promised.txt. They contain no file names, so that a definition may move to
    another module. The regular expressions also match the function names of release 0.6 and earlier, because those
    releases are read in the same way.
    """
    modules = {path: text for path, text in files.items() if re.fullmatch(r"functions/.*\.py", path)}
    source = "\n".join(modules.values())
    records = _find_class_bodies(source)
    lines = [f"metric functions {name}" for name in _find_in_files(r'\bMetric\(\s*"(\w+)"', modules)]
    object_pattern = r'(?:\bf"\{\w+\}/|_OBJECT_NAME = ")(\w+(?:/|\.json))'
    lines += [f"object bucket {name}" for name in _find_in_files(object_pattern, modules)]
    for path, text in modules.items():
        # Up to release 0.7, the report is a dictionary. In later releases, its keys are the fields of dataclasses.
        if "\nclass ReportedMember" in text:
            bodies = _find_class_bodies(text)
            lines += [f"health functions {key}" for key in _find_in_files(r"(?m)^ {4}(\w+): ", bodies)]
        if re.search(r"\ndef (serialize_report|as_data)\(", text):
            lines += [f"health functions {key}" for key in re.findall(r'(?m)^ {8}"(\w+)": ', text)]
        if "/aws/" in path:
            for record in re.findall(r"\b(?:from_dict|_read_record|restored|_record)\(([A-Z]\w+),", text):
                lines += _extract_stored_field_entries(
                    f"{PROMISED_RECORD_NAMES.get(record, record)} ", record, records
                )
    return ((line, NO_CONDITIONS) for line in lines)


def _find_in_files(pattern: str, files: FileContents) -> list[str]:
    """Return the text of the pattern's only group for each match in these files."""
    return [match for text in files.values() for match in _find_in_text(pattern, text)]


@cache
def _find_in_text(pattern: str, text: str) -> tuple[str, ...]:
    """Return all matches in a text. The result is cached, because most files are the same in two versions."""
    return tuple(re.findall(pattern, text))


def _find_class_bodies(source: str) -> dict[str, str]:
    """Return the source code of each class in a Python source text, by class name.

    If a class has a ``@json_keys`` decorator, its field names are replaced with their JSON keys.
    """
    bodies = {}
    pattern = r"(?ms)^(@json_keys\([^)]*\)\n@[^\n]*\n)?class (\w+)(.*?)(?=^\S|\Z)"
    for decorators, name, body in re.findall(pattern, source):
        bodies[name] = body
        for field, key in re.findall(r'(\w+)="(\w+)"', decorators):
            bodies[name] = bodies[name].replace(f"\n    {field}: ", f"\n    {key}: ")
    return bodies


def _extract_stored_field_entries(path: str, record: str, records: Mapping[str, str]) -> Iterator[str]:
    """Yield the fields of a dataclass that is stored as JSON, as entries of the public interface.

    Nested fields are included. The names of nested dataclasses are left out of the entries, so that those classes
    may be renamed.
    """
    # promised.txt has the earlier name of this alias.
    body = records[record].replace(": ArchiveChecksums", ": Archives")
    for name, type_, default in re.findall(r"(?m)^ {4}(\w+): ([^=\n]+?)( = .*)?$", body):
        nested_records = [type_name for type_name in re.findall(r"\w+", type_) if type_name in records]
        yield f"stored {path}{name}: {re.sub('|'.join(nested_records) or '$^', '…', type_)}"
        if not default:
            yield f"required {path}{name}"
        for type_name in nested_records:
            yield from _extract_stored_field_entries(f"{path}{name}.", type_name, records)


def _extract_make_script_cli_and_sam_entries(files: FileContents) -> InterfaceNames:
    """List the public make targets and variables, scripts, command line options and sam defaults.

    The entries have the format of promised.txt.
    """
    makefile = files["Makefile"]
    lines = [f"make target {name}" for name in re.findall(r"(?m)^([a-z][a-z-]*):", makefile)]
    lines += [f"make variable {name}" for name in re.findall(r"\b[A-Z_]+\b", makefile)]
    lines += [f"script file {path}" for path in files if path.startswith("scripts/")]
    for program, folder in COMMAND_SOURCE_FOLDERS.items():
        sources = {path: text for path, text in files.items() if path.startswith(folder)}
        options = _find_in_files(
            r"(?:\.add_parser|\bcommand|\.add_argument(?=\(\s*\"--))\(\s*\"([\w-]+)\"", sources
        )
        lines += [f"option {program} {option}" for option in options]
    for command, options in tomllib.loads(files["samconfig.toml"])["default"].items():
        values = [
            f"{name}={str(value).partition('.aws-sam/')[0]}" for name, value in options["parameters"].items()
        ]
        lines.append(f"sam {command} {' '.join(sorted(values))}")
    return ((line, NO_CONDITIONS) for line in lines)
