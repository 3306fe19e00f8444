"""Convert dataclasses to and from JSON, for the stack's bucket and for calls between the functions and the command.

An earlier or a later release may have written the JSON. Therefore, a missing key gets the default of its field, and an
unknown key is ignored. A value of the wrong type is an error, because the code would otherwise act on a wrong value.

This module uses only the standard library, because ``NetworkProvider`` imports it and has no layer.
"""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import MISSING, fields, is_dataclass
from functools import cache, partial
from types import NoneType, UnionType
from typing import (
    Any,
    Literal,
    NotRequired,
    Self,
    TypeAlias,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

from etcd_resize.errors import REPORT_BUG_REMEDY, MalformedRecord

_T = TypeVar("_T")
_Decoder: TypeAlias = Callable[[Any], Any]

_JSON_TYPE_NAMES: Mapping[type, str] = {
    NoneType: "null",
    bool: "a boolean",
    int: "an integer",
    float: "a number",
    str: "a string",
    list: "a list",
    dict: "an object",
}
_RESTORE_VERSION = "copy an earlier version of this object over it in S3"


class TextValue(ABC):
    """A value that JSON holds as a string, because earlier releases expect one. ``str`` returns that string."""

    @classmethod
    @abstractmethod
    def parse(cls, text: str) -> Self:
        """Convert the string back into the value."""


def json_keys(**keys: str) -> Callable[[type[_T]], type[_T]]:
    """Return a class decorator that maps dataclass fields to different key names in JSON.

    Each keyword argument has the form ``field_name="json_key"``. Other releases read the same JSON, so a key must
    stay the same when its field is renamed.
    """

    def attach_json_keys(record_type: type[_T]) -> type[_T]:
        record_type.__json_keys__ = keys  # type: ignore[attr-defined]
        return record_type

    return attach_json_keys


def to_json(value: Any) -> str:
    """Serialize a value to a JSON string. Dataclasses at any depth become JSON objects."""
    return json.dumps(value, default=_encode_dataclass)


def to_dict(value: Any) -> dict[str, Any]:
    """Convert a dataclass or a mapping to a dictionary that contains only JSON-compatible types."""
    document: dict[str, Any] = json.loads(to_json(value))
    return document


def to_arguments(record: Any) -> dict[str, Any]:
    """Return the fields of a dataclass by their JSON keys, without those that have their default value.

    An earlier release can then read the result, unless a field that it does not know is in use. The values are not
    converted.
    """
    record_type: Any = type(record)
    keys = map_fields_to_json_keys(record_type)
    return {
        keys[field.name]: value
        for field in fields(record)
        if (value := getattr(record, field.name)) != field.default
    }


def from_dict(record_type: type[_T], data: Any, object_key: str = "") -> _T:
    """Deserialize a dataclass from a JSON object, and check the type of every value.

    ``object_key`` names the S3 object that held the data; it is empty for an event or a response. Raise MalformedRecord
    if a value has the wrong type or a required key is missing. The error never quotes a value, which may be a secret.
    """
    record: _T = from_json_value(record_type, data, f"a {record_type.__name__}", object_key)
    return record


def from_json_value(annotation: Any, data: Any, description: str, object_key: str = "") -> Any:
    """Convert a JSON value to any supported type, as ``from_dict`` does. ``description`` names the value in errors."""
    try:
        return _build_decoder(annotation)(data)
    except _MismatchError as mismatch:
        problem = f"{mismatch.path.lstrip('.') or 'the document'} {mismatch}"
        if object_key:
            raise MalformedRecord(f"{object_key} is damaged: {problem}", _RESTORE_VERSION) from None
        raise MalformedRecord(f"cannot read {description}: {problem}", REPORT_BUG_REMEDY) from None


def parse_json_object(body: bytes, object_key: str) -> dict[str, Any]:
    """Parse the body of an S3 object as JSON. Raise MalformedRecord unless the body is a JSON object."""
    try:
        document = json.loads(body)
    except ValueError:
        document = None
    if not isinstance(document, dict):
        raise MalformedRecord(f"{object_key} is damaged: it is not a JSON object", _RESTORE_VERSION)
    return document


class _MismatchError(Exception):
    """A value does not fit its annotation. Each enclosing decoder prepends its key or index to ``path``."""

    path = ""


@cache
def map_fields_to_json_keys(record_type: type[Any]) -> dict[str, str]:
    """Return the JSON key of each field of a dataclass."""
    declared = getattr(record_type, "__json_keys__", {})
    return {field.name: declared.get(field.name, field.name) for field in fields(record_type)}


def _encode_dataclass(record: Any) -> dict[str, Any] | str:
    """Convert a dataclass instance to a dictionary from JSON keys to field values, or a ``TextValue`` to a string.

    The conversion is shallow, because ``json.dumps`` calls this function again for each nested dataclass.
    """
    if isinstance(record, TextValue):
        return str(record)
    record_type: Any = type(record)
    return {key: getattr(record, name) for name, key in map_fields_to_json_keys(record_type).items()}


def _decode_dataclass(record_type: Any, data: Any) -> Any:
    """Deserialize a dataclass from a JSON object, and ignore unknown keys.

    Raise ``_MismatchError`` if a required key is missing or a value has the wrong type.
    """
    _check_type((dict,), data)
    values = {}
    for name, key, decode, is_required in _build_field_decoders(record_type):
        if key in data:
            values[name] = _decode_with_error_location(f".{key}", decode, data[key])
        elif is_required:
            raise _MismatchError(f"lacks the key {key}")
    return record_type(**values)


@cache
def _build_field_decoders(record_type: Any) -> list[tuple[str, str, _Decoder, bool]]:
    """Return each field's name, JSON key and decoder, and whether the field is required.

    The result is cached, because evaluating the annotations takes longer than reading the JSON.
    """
    annotations = get_type_hints(record_type)
    keys = map_fields_to_json_keys(record_type)
    return [
        (
            field.name,
            keys[field.name],
            _build_decoder(annotations[field.name]),
            field.default is MISSING and field.default_factory is MISSING,
        )
        for field in fields(record_type)
    ]


def _decode_typed_dict(record_type: Any, data: Any) -> dict[str, Any]:
    """Check and convert the declared keys of a JSON object. Unknown keys are kept, so that they can be printed."""
    values = dict(_check_type((dict,), data))
    for key, annotation in get_type_hints(record_type, include_extras=True).items():
        # With postponed annotations, __required_keys__ reflects only the argument `total`.
        is_optional = get_origin(annotation) is NotRequired
        if key in data:
            decode = _build_decoder(get_args(annotation)[0] if is_optional else annotation)
            values[key] = _decode_with_error_location(f".{key}", decode, data[key])
        elif key in record_type.__required_keys__ and not is_optional:
            raise _MismatchError(f"lacks the key {key}")
    return values


def _build_decoder(annotation: Any) -> _Decoder:  # noqa: PLR0911 - Each kind of type has one return.
    """Build a function that validates a JSON value and converts it to the type in ``annotation``."""
    origin = get_origin(annotation)
    arguments = get_args(annotation)

    if isinstance(annotation, type) and issubclass(annotation, TextValue):
        return lambda value: annotation.parse(_check_type((str,), value))
    if is_dataclass(annotation) or is_typeddict(annotation):
        return partial(_decode_dataclass if is_dataclass(annotation) else _decode_typed_dict, annotation)
    if origin in {Union, UnionType} and arguments[1:] == (NoneType,):
        decode = _build_decoder(arguments[0])
        return lambda value: None if value is None else decode(value)

    if origin is tuple:
        decoders = [_build_decoder(argument) for argument in arguments if argument is not Ellipsis]
        return partial(_decode_tuple, decoders, is_variable=Ellipsis in arguments)
    if origin in {Sequence, list}:
        decode_items = partial(_decode_tuple, [_build_decoder(arguments[0])], is_variable=True)
        return lambda value: list(decode_items(value))
    if origin in {Mapping, dict} and arguments[0] is str:
        return partial(_decode_mapping, _build_decoder(arguments[1]))

    if annotation is Any:
        return lambda value: value
    if origin is Literal:  # A later release may know more values, so only the type is checked.
        annotation = type(arguments[0])
    if annotation in {NoneType, bool, int, float, str}:
        return partial(_check_type, (float, int) if annotation is float else (annotation,))
    raise NotImplementedError(f"a field of the type {annotation} cannot be read from JSON")


def _decode_tuple(decoders: list[_Decoder], value: Any, *, is_variable: bool) -> tuple[Any, ...]:
    """Convert a JSON list to a tuple. A tuple of variable length has one decoder for all its items."""
    _check_type((list, tuple), value)
    if is_variable:
        decoders = decoders * len(value)
    if len(value) != len(decoders):
        raise _MismatchError(f"must have {len(decoders)} items, but has {len(value)}")
    return tuple(
        _decode_with_error_location(f"[{index}]", decoders[index], item) for index, item in enumerate(value)
    )


def _decode_mapping(decode: _Decoder, value: Any) -> dict[str, Any]:
    """Apply ``decode`` to each value of a JSON object, and return a dictionary with the same keys."""
    _check_type((dict,), value)
    return {key: _decode_with_error_location(f".{key}", decode, item) for key, item in value.items()}


def _decode_with_error_location(location: str, decode: _Decoder, value: Any) -> Any:
    """Decode a nested JSON value, and add the value's location to any type error.

    ``location`` is the value's key or index. It is prepended to the error's path.
    """
    try:
        return decode(value)
    except _MismatchError as mismatch:
        mismatch.path = location + mismatch.path
        raise


def _check_type(allowed: tuple[type, ...], value: Any) -> Any:
    """Return ``value`` if its type is one of ``allowed``. Otherwise, raise ``_MismatchError``.

    Subclasses are not accepted, so that a boolean does not pass as an integer.
    """
    if type(value) not in allowed:
        actual = _JSON_TYPE_NAMES.get(type(value), type(value).__name__)
        raise _MismatchError(f"must be {_JSON_TYPE_NAMES[allowed[0]]}, but is {actual}")
    return value
