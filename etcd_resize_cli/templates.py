"""Reads CloudFormation templates, and evaluates the settings in them. PURE."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import yaml

from etcd_resize.cloudformation.request import SETTINGS
from etcd_resize_cli.problem import Failed

_SUB = re.compile(r"\$\{([A-Za-z0-9:.]+)\}")


class Loader(yaml.CSafeLoader):
    """Reads CloudFormation's short forms like the long ones: ``!Ref Name`` as ``{Ref: Name}``."""


def _long(loader: Loader, name: str, node: yaml.Node) -> dict[str, Any]:
    value: Any = None
    if isinstance(node, yaml.ScalarNode):
        value = loader.construct_scalar(node)
    elif isinstance(node, yaml.SequenceNode):
        value = loader.construct_sequence(node, deep=True)
    elif isinstance(node, yaml.MappingNode):
        value = loader.construct_mapping(node, deep=True)
    return {name if name in {"Ref", "Condition"} else f"Fn::{name}": value}


Loader.add_multi_constructor("!", _long)


@dataclass(frozen=True)
class Template:
    """A template with the values of a stack."""

    body: Mapping[str, Any]
    values: Mapping[str, str]
    """What its functions refer to: parameters, pseudo parameters, and attributes like ``Provider.Arn``."""

    def settings(self) -> dict[str, Any]:
        """The properties of ``Custom::EtcdSettings``, as CloudFormation sends them."""
        resources = self.body["Resources"].values()
        properties = next(
            (resource["Properties"] for resource in resources if resource["Type"] == SETTINGS), None
        )
        if properties is None:
            raise Failed("the stack is of release 0.2, whose settings cannot be made anew")
        return {name: _text(self._value(value)) for name, value in properties.items()}

    def _value(self, value: Any) -> Any:
        if isinstance(value, list):
            return [self._value(entry) for entry in value]
        if not isinstance(value, Mapping) or len(value) != 1:
            return value
        ((function, arguments),) = value.items()
        functions: dict[str, Callable[[Any], Any]] = {
            "Ref": self._named,
            "Fn::GetAtt": lambda operands: self._named(
                operands if isinstance(operands, str) else ".".join(operands)
            ),
            "Fn::If": lambda operands: self._value(
                operands[1 if self._holds({"Condition": operands[0]}) else 2]
            ),
            "Fn::Sub": self._put_in,
            "Fn::Join": lambda operands: operands[0].join(map(str, self._value(operands[1]))),
            "Fn::Split": lambda operands: str(self._value(operands[1])).split(operands[0]),
            "Fn::Select": lambda operands: self._value(operands[1])[int(operands[0])],
        }
        if function not in functions:
            raise Failed(
                f"the settings in the template of the stack have {function}, which this release cannot read"
            )
        return functions[function](arguments)

    def _put_in(self, operands: Any) -> str:
        text, more = (operands, {}) if isinstance(operands, str) else operands
        names = {name: str(self._value(variable)) for name, variable in more.items()}
        return _SUB.sub(lambda match: names.get(match[1]) or self._named(match[1]), text)

    def _holds(self, condition: Mapping[str, Any]) -> bool:
        ((function, operands),) = condition.items()
        match function:
            case "Condition":
                return self._holds(self.body["Conditions"][operands])
            case "Fn::Equals":
                first, second = map(self._value, operands)
                return bool(_text(first) == _text(second))
            case "Fn::Not":
                return not self._holds(operands[0])
            case "Fn::And":
                return all(map(self._holds, operands))
            case "Fn::Or":
                return any(map(self._holds, operands))
        raise Failed(
            f"a condition in the template of the stack has {function}, which this release cannot read"
        )

    def _named(self, name: str) -> str:
        if name not in self.values:
            raise Failed(f"the settings of the stack refer to {name}, whose value is not known")
        return self.values[name]


def _text(value: Any) -> Any:
    """A value as CloudFormation sends it."""
    if isinstance(value, bool):
        return str(value).lower()
    return value if isinstance(value, list | str) else str(value)
