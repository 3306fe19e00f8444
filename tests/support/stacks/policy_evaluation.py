"""Evaluate the policies of a service role's template without a playground, with the playground's IAM evaluator."""

from __future__ import annotations

import importlib.util
import sys
from collections.abc import Iterable, Mapping
from functools import cache
from typing import Any

from etcd_resize_cli import release_files
from etcd_resize_cli.templates import TemplateEvaluator
from playground.host.tools import ROOT

ACCOUNT = "123456789012"
NO_VALUE = "AWS::NoValue"
Statement = Mapping[str, Any]


class DocumentEvaluator(TemplateEvaluator):
    """A ``TemplateEvaluator`` that also descends into mappings, and drops ``AWS::NoValue`` from lists."""

    def evaluate(self, value: Any) -> Any:
        if isinstance(value, list):
            return [item for item in super().evaluate(value) if item != NO_VALUE]
        if isinstance(value, Mapping) and not any(key == "Ref" or key.startswith("Fn::") for key in value):
            return {key: self.evaluate(item) for key, item in value.items()}
        return super().evaluate(value)


def resolve_template(name: str, values: Mapping[str, str], partition: str = "aws") -> DocumentEvaluator:
    """Return an evaluator of a template with these parameters and references, and the defaults of the others."""
    template = release_files.load_template(name)
    resolved: dict[str, Any] = {
        NO_VALUE: NO_VALUE,
        "AWS::AccountId": ACCOUNT,
        "AWS::Partition": partition,
        **values,
    }
    for key, parameter in template["Parameters"].items():
        text = values.get(key, str(parameter.get("Default", "")))
        resolved[key] = text.split(",") if parameter["Type"] == "CommaDelimitedList" else text
    return DocumentEvaluator(template, resolved)


def is_allowed(
    statements: Iterable[Statement], action: str, resource: str, context: Mapping[str, Any] | None = None
) -> bool:
    """Return whether the statements allow a request that has these condition keys."""
    evaluator = _load_iam_evaluator()
    # The evaluator ignores this key in the context, and takes the caller's account for the owner of each bucket.
    account = (context or {}).get("s3:ResourceAccount", ACCOUNT)
    request = evaluator.EvalContext(
        f"arn:aws:iam::{ACCOUNT}:role/caller",
        "AssumedRole",
        account,
        action,
        resource,
        "eu-west-1",
        service_context={key.lower(): value for key, value in (context or {}).items()},
    )
    policy = evaluator.parse_policy_document({"Statement": [*statements]})
    return bool(evaluator.evaluate(request, [policy]).decision == "Allow")


@cache
def _load_iam_evaluator() -> Any:
    """Import ministack's evaluator from the playground's environment. It needs only the standard library."""
    (file,) = ROOT.glob(".tools/cloud/lib/*/site-packages/ministack/core/iam_evaluator.py")
    spec = importlib.util.spec_from_file_location("ministack_iam_evaluator", file)
    assert spec
    assert spec.loader
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module
