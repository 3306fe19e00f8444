"""Load the templates, and follow a parameter from template.yaml to the UserData."""

from __future__ import annotations

import base64
import gzip
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import yaml

from etcd_resize.model.identity import Identity
from etcd_resize_cli.templates import TemplateEvaluator, TemplateLoader
from playground.host.tools import ROOT
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.stack import FakeStack

TEMPLATE = yaml.load((ROOT / "template.yaml").read_text(), TemplateLoader)  # noqa: S506 - It is a safe loader.
TEMPLATE_DEFAULTS = {name: str(spec.get("Default", "")) for name, spec in TEMPLATE["Parameters"].items()}
RESOLVED_REFERENCES = {
    "AWS::StackName": "etcd",
    "Provider.Arn": events.FUNCTION_ARN,
    "ImageId": events.IMAGE_ID,
}
"""The values that CloudFormation looks up during a deployment."""
IDENTITY = Identity("etcd", "etcd-1", "10.0.0.1")


def load_template(path: Path) -> dict[str, Any]:
    document: dict[str, Any] = yaml.load(path.read_text(), TemplateLoader)  # noqa: S506 - a safe one
    return document


def evaluate_settings(parameters: Mapping[str, str]) -> dict[str, str]:
    """Return the properties that the template gives ``Custom::EtcdSettings``. Other parameters keep their defaults."""
    values = {**TEMPLATE_DEFAULTS, **RESOLVED_REFERENCES, **parameters}
    return TemplateEvaluator(TEMPLATE, values).evaluate_settings()


def find_values_in_user_data(variable: str, parameters: Mapping[str, str]) -> set[str]:
    """Return all values that a new member's UserData assigns to an etcd variable, also under its experimental name."""
    text = FakeStack(settings=evaluate_settings(parameters)).render_user_data(IDENTITY)
    # Ignition's files are URL-encoded, inside a gzipped document.
    for packed in re.findall(r"data:;base64,([\w+/=]+)", text):
        text += unquote(gzip.decompress(base64.b64decode(packed)).decode())
    option = variable.removeprefix("ETCD_").removeprefix("EXPERIMENTAL_")
    return set(re.findall(rf"ETCD_(?:EXPERIMENTAL_)?{option}='?([^\s'\"\\]+)", text))
