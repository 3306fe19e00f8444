"""Read and check the parameters of the release's main template, and preview the UserData that an instance would get.

This module does not call AWS.
"""

from __future__ import annotations

import base64
import email
import gzip
import json
import re
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, cast
from urllib.parse import unquote

import yaml

from etcd_resize.cloudformation.member_spec import build_member_spec
from etcd_resize.cloudformation.stored_settings import parse_stored_settings
from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import base_user_data, userdata
from etcd_resize.model.identity import Identity
from etcd_resize.planning.rules import find_volume_size_error
from etcd_resize_cli import release_files
from etcd_resize_cli.command_line.input_files import read_small_file
from etcd_resize_cli.deployment import parameters
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.templates import TemplateEvaluator

PLACEHOLDER_IMAGE_ID = "ami-00000000"
PLACEHOLDER_ADDRESS = "10.0.0.11"
DYNAMIC_REFERENCE_PREFIX = "{{resolve:"
"""The start of a value that CloudFormation replaces before the functions see it."""
WHOLE_NUMBER_PATTERN = re.compile(r"[0-9]+")
NUMBER_PATTERN = re.compile(r"[-+]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][-+]?[0-9]+)?")
DATA_URL_PREFIX = "data:,"
"""The prefix of a URL that contains the text of a file inline, in an Ignition document."""


class _PlaceholderAuthority:
    """A stand-in for the stack's certificate authority, which does not exist before the first deployment."""

    def get_ca_bundle(self) -> str:
        return "(the certificate of the stack's authority)\n"

    def get_peer_common_name(self) -> str:
        return ""


def preview_user_data(file: Path | None, assignments: Sequence[str] = ()) -> str:
    """Return the UserData of the first instance of a new cluster, in a human-readable form.

    ``file`` is the user's own UserData document, if there is one. ``assignments`` are stack parameters like
    ``EtcdVersion=3.7.4``. Raise InvalidRequest or Refused where a deploy would, CommandError for an invalid
    assignment, and OSError if the file cannot be read.
    """
    base = read_small_file(file) if file else b""
    try:
        base_user_data.decode_document(base)
    except ValueError as error:
        raise InvalidRequest(f"{file} {error}") from error

    requested = parameters.parse_assignments(assignments, get_parameter_types())
    check_characters(requested)
    properties = evaluate_settings_properties(release_files.load_template(), "etcd", requested)
    settings = parse_stored_settings(properties | {"BaseUserData": base64.b64encode(base).decode()})

    authority = _PlaceholderAuthority() if settings.tls_settings else None
    identity = Identity(
        settings.cluster, f"{settings.cluster}-1", PLACEHOLDER_ADDRESS, settings.tls_settings is not None
    )
    spec = build_member_spec(settings, authority, identity, settings.cluster, "")
    generated = extract_generated_user_data(userdata.render(settings.dialect, spec, settings.base_user_data))
    if settings.dialect == "ignition":
        generated = _dump_yaml(_decode_data_urls(json.loads(generated))).encode()

    return "\n".join(
        part.decode() for part in (base_user_data.decode_document(settings.base_user_data), generated) if part
    )


def get_parameter_types() -> dict[str, str]:
    """Return the type of each parameter of the main template, by name."""
    return {
        name: parameter["Type"] for name, parameter in release_files.load_template()["Parameters"].items()
    }


def get_parameter_defaults() -> dict[str, str]:
    """Return the default of each parameter of the main template, or an empty string if it has no default."""
    return {
        name: str(parameter.get("Default", ""))
        for name, parameter in release_files.load_template()["Parameters"].items()
    }


def list_non_default_parameters(values: Mapping[str, str], ignored: Collection[str]) -> list[str]:
    """Return ``NAME=VALUE`` for each parameter that differs from its default, unless it is ``ignored``."""
    return [
        f"{name}={values[name]}"
        for name, default in get_parameter_defaults().items()
        if name not in ignored and values.get(name, default) != default
    ]


def get_allowed_values() -> dict[str, list[str]]:
    """Return the ``AllowedValues`` of each parameter of the main template that has them."""
    declared = release_files.load_template()["Parameters"]
    return {
        name: list(map(str, parameter["AllowedValues"]))
        for name, parameter in declared.items()
        if "AllowedValues" in parameter
    }


def check_characters(values: Mapping[str, str]) -> None:
    """Raise CommandError if a value has a character that the main template refuses for its parameter."""
    parameters.check_characters(values, release_files.load_template()["Parameters"])


def check_numbers(values: Mapping[str, str]) -> None:
    """Raise CommandError if a numeric parameter has a value that CloudFormation or the functions would refuse.

    CloudFormation accepts a fraction, but the functions take only whole numbers for their settings.
    """
    types = get_parameter_types()
    settings = release_files.load_template()["Resources"]["Settings"]["Properties"]
    problems = []

    for name, value in values.items():
        if types.get(name) != "Number":
            continue
        if name in settings and not WHOLE_NUMBER_PATTERN.fullmatch(value):
            problems.append(f"{name} must be a whole number, and not {value!r}")
        elif not NUMBER_PATTERN.fullmatch(value):
            problems.append(f"{name} must be a number, and not {value!r}")

    if problems:
        raise CommandError("; ".join(problems))


def check_new_stack_settings(name: str, requested: Mapping[str, str]) -> None:
    """Raise InvalidRequest or Refused if the functions would refuse these parameters in any new stack of this name."""
    if any(DYNAMIC_REFERENCE_PREFIX in value for value in requested.values()):
        return
    properties = evaluate_settings_properties(release_files.load_template(), name, requested)
    settings = parse_stored_settings(properties)
    if error := find_volume_size_error(settings.volume_gib, settings.quota):
        raise error


def evaluate_settings_properties(
    template: Mapping[str, Any], name: str, requested: Mapping[str, str]
) -> dict[str, str]:
    """Compute the properties of ``Custom::EtcdSettings`` for a stack with this template, name and parameters."""
    values = {**get_parameter_defaults(), **requested, "ImageId": PLACEHOLDER_IMAGE_ID}
    evaluator = TemplateEvaluator(template, {**values, "AWS::StackName": name, "Provider.Arn": ""})
    return evaluator.evaluate_settings()


def extract_generated_user_data(user_data: bytes) -> bytes:
    """Return the part of an instance's UserData that the stack generated, without the user's own document."""
    if user_data.startswith(b"{") and b"etcd-talk" not in user_data:
        source = json.loads(user_data)["ignition"]["config"]["merge"][-1]["source"]
        return gzip.decompress(base64.b64decode(source.partition(",")[2]))
    if user_data.startswith(b"MIME-Version:"):
        *_, last = email.message_from_bytes(user_data).walk()
        return cast("bytes", last.get_payload(decode=True))
    return user_data


def _decode_data_urls(value: Any) -> Any:
    """Replace each data URL in an Ignition document with its text, as Butane's ``inline`` field shows it."""
    if isinstance(value, list):
        return [_decode_data_urls(entry) for entry in value]
    if not isinstance(value, dict):
        return value
    source = value.get("source")
    if isinstance(source, str) and source.startswith(DATA_URL_PREFIX):
        return {"inline": unquote(source.removeprefix(DATA_URL_PREFIX))}
    return {key: _decode_data_urls(inner) for key, inner in value.items()}


class _BlockStyleDumper(yaml.SafeDumper):
    """A YAML dumper that writes multi-line strings as literal blocks."""


_BlockStyleDumper.add_representer(
    str,
    lambda dumper, text: dumper.represent_scalar(
        "tag:yaml.org,2002:str", text, style="|" if "\n" in text else None
    ),
)


def _dump_yaml(document: object) -> str:
    text: str = yaml.dump(
        document, Dumper=_BlockStyleDumper, width=1_000_000, allow_unicode=True, sort_keys=False
    )
    return text
