"""Parse and format the values of ``parameter_overrides`` and ``tags`` as sam does. This module does no I/O.

sam skips the text that it does not understand. The functions here raise ValueError for such text instead, so every
value that they accept means the same to sam.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress

FILE_SCHEME = "file://"
INCLUDE_KEY = "$include"
MAX_PARAMETERS = 1000
"""The maximum number of parameters in a setting. CloudFormation accepts only 200."""
MAX_STRING_LENGTH = 30_000
"""The maximum length of a string in a setting. CloudFormation accepts only 4,096 characters in a parameter."""
LIST_PARAMETERS = frozenset({"SubnetIds", "RouteTableIds", "ExistingEndpoints", "TlsAuthorities", "Members"})
"""The parameters whose items are separated by commas. Quotes would not make a list with spaces valid."""
_NAME = r"""(?P<name>[A-Za-z0-9]+|"[A-Za-z0-9]+"|'[A-Za-z0-9]+')"""
_VALUE = r"""(?P<value>"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|(?P<unquoted>(?:\\.|[^ "\\])+))"""
_SHORT_FORM_PATTERN = re.compile(rf"\s* {_NAME}={_VALUE}")
"""One ``Name=Value``. Only a space separates it from the previous one, and a line break does not."""
_LONG_FORM_PATTERN = re.compile(rf"\s+ParameterKey={_NAME},ParameterValue={_VALUE}")
_LONG_FORM_START_PATTERN = re.compile(r"(?<!\S)(?>\S*?ParameterKey=)\S+?,ParameterValue=")
"""Only the first key of each word is tried, so that a search takes linear time."""
_NUMBER_OR_TIME_PATTERN = re.compile(
    r"[-+]?(?:[\d_]*+\.?[\d_]*+(?:e[-+]?\d+)?|0[box][\da-f_]+|\.?inf|\.?nan)|\d{4}-\d\d?-\d\d?[t\s].*",
    re.IGNORECASE,
)
"""The unquoted values that sam's parsers may convert, and then format in another way."""
_QUOTED = "\"[^\"]*\"|'[^']*'"
_TAG_PATTERN = re.compile(rf"""({_QUOTED}|(?<![^\s="'])[^\s="']+)=({_QUOTED}|[^\s="']*)(?: +|\Z)""")
"""One of several tags in a string."""


class UnquotedScalar(str):
    """A value as it is written in a file without quotes, where sam may take it for a number or a boolean."""

    __slots__ = ()


def parse_overrides(
    setting: object, include_file: Callable[[str], Mapping[str, str]], repeated: set[str] | None = None
) -> dict[str, str]:
    """Return the stack parameters in the value of ``parameter_overrides``. A later value replaces an earlier one.

    ``include_file`` returns the parameters of the file whose path follows ``file://``. The names that the
    setting itself lists twice are added to ``repeated``. Overriding an included value is no repetition.
    """
    parameters: dict[str, str] = {}
    own_names: set[str] = set()

    for item in _list_items(setting):
        for name, value, is_included in _iter_overrides(item, include_file, repeated):
            parameters[name] = value
            if is_included:
                own_names.discard(name)
            elif name not in own_names:
                own_names.add(name)
            elif repeated is not None:
                repeated.add(name)

        if len(parameters) > MAX_PARAMETERS:
            raise ValueError(
                f"it has more than {MAX_PARAMETERS:,} parameters: keep only those of the template"
            )

    # Like sam, this removes another pair of quotes for each level of inclusion.
    return {_unquote(name): _unquote(value) for name, value in parameters.items()}


def _iter_overrides(
    item: object, include_file: Callable[[str], Mapping[str, str]], repeated: set[str] | None
) -> Iterator[tuple[str, str, bool]]:
    """Yield the name and the value of each parameter in one item of a setting, and whether it is included."""
    if isinstance(item, Mapping):
        for name, value in item.items():
            if name != INCLUDE_KEY:
                yield str(name), _format_mapping_value(name, value), False
            elif isinstance(value, str | list):
                included = parse_overrides(value, include_file, repeated)
                yield from ((*pair, True) for pair in included.items())
            else:
                raise ValueError(
                    f"{INCLUDE_KEY} must be a string like {FILE_SCHEME}a.yaml, or a list of them"
                )
    elif (text := _require_string(item)).startswith(FILE_SCHEME):
        included = dict(include_file(text.removeprefix(FILE_SCHEME)))
        yield from ((*pair, True) for pair in included.items())
    else:
        yield from ((*pair, False) for pair in _split_overrides(text))


def format_overrides(parameters: Mapping[str, str]) -> list[str]:
    """Return the items of a ``parameter_overrides`` list that sets these parameters.

    A parameter is omitted if sam has no notation for its value. ``sam deploy`` then keeps the stack's value.
    """
    return [item for name, value in parameters.items() if (item := _format_override(name, value))]


def format_tag(name: str, value: str) -> str:
    """Return the item of a ``tags`` list that sets this tag. Raise ValueError if sam has no notation for it."""
    for item in (f"{name}={value}", f'{name}="{value}"', f'"{name}"="{value}"'):
        with suppress(ValueError):
            if parse_tags([item]) == {name: value}:
                return item
    raise ValueError(f"sam cannot read the tag {name!r} with the value {value!r}")


def parse_tags(setting: object) -> dict[str, str]:
    """Return the stack tags in the value of ``tags``."""
    tags = {}
    for text in _list_strings(setting):
        if text.count("=") == 1:
            name, _, value = text.partition("=")
            tags[_unquote(name)] = _unquote(value)
            continue
        written = {_unquote(name): _unquote(value) for name, value in _TAG_PATTERN.findall(text)}
        if not text or _TAG_PATTERN.sub("", text) or "\\" in text:
            raise ValueError(f"{text!r} is ambiguous: write a list in which each item has exactly one =")
        if written != {_unquote(name): _unquote(value) for name, value in _split_tags_like_sam(text)}:
            raise ValueError(f"sam would misread {text!r}: write a list in which each item has exactly one =")
        tags |= written
    return tags


def parse_words(setting: object) -> list[str]:
    """Return the items of a setting like ``notification_arns``, which can also be separated by spaces."""
    return " ".join(_list_strings(setting)).split()


def parse_flag(setting: object) -> bool:
    """Return whether sam takes the value of a setting like ``disable_rollback`` for true."""
    return str(setting).strip().lower() in {"1", "on", "t", "true", "y", "yes"}


def _list_strings(setting: object) -> list[str]:
    return list(map(_require_string, _list_items(setting)))


def _list_items(setting: object) -> list[object]:
    """Return the items of a setting that is absent, one item, or a list. YAML's aliases can nest the lists."""
    return [] if setting == "" else list(_flatten(setting))


def _flatten(setting: object) -> Iterator[object]:
    if isinstance(setting, list):
        for item in setting:
            yield from _flatten(item)
    elif setting is not None:
        yield setting


def _require_string(item: object) -> str:
    if isinstance(item, str):
        if len(item) > MAX_STRING_LENGTH:
            raise ValueError(f"a string has more than {MAX_STRING_LENGTH:,} characters: split it into a list")
        return item
    description = "a mapping" if isinstance(item, Mapping) else repr(item)
    raise ValueError(f'{description} is not supported: write a list of strings, like ["Name=Value"]')


def _format_mapping_value(name: object, value: object) -> str:
    """Return the text that sam makes of a parameter's value in a mapping. It joins a list with commas."""
    if isinstance(value, list):
        return ",".join(_format_scalar(name, item).strip() for item in value if item not in (None, ""))
    return "" if value is None else _format_scalar(name, value)


def _format_scalar(name: object, value: object) -> str:
    """Return the text that sam makes of a single value. Raise ValueError if sam would change a number's notation."""
    if not isinstance(value, str | int):
        raise ValueError(f"the value of {name} must be a string, a number, or a list of them")  # noqa: TRY004 - it is input
    if not isinstance(value, UnquotedScalar):
        return str(value)
    if value in {"true", "True", "TRUE", "false", "False", "FALSE"}:
        return value.capitalize()
    if _NUMBER_OR_TIME_PATTERN.fullmatch(value) and not _is_canonical_number(value):
        raise ValueError(f"sam would not keep {value} as it is written: put the value of {name} in quotes")
    return str(value)


def _is_canonical_number(text: str) -> bool:
    """Return whether a number survives the conversion from text and back, which ``3.10`` and ``012`` do not."""
    try:
        return str(float(text) if "." in text else int(text)) == text
    except ValueError:
        return False


def _split_overrides(text: str) -> Iterator[tuple[str, str]]:
    """Yield the name and the value of each parameter in a string like ``A=1 B="two words"``, with their quotes.

    If the string has the form ``ParameterKey=A,ParameterValue=1`` anywhere, sam reads only that form.
    """
    is_long_form = bool(_LONG_FORM_START_PATTERN.search(text))
    rest = f" {text.strip()}"
    name = ""

    while match := (_LONG_FORM_PATTERN if is_long_form else _SHORT_FORM_PATTERN).match(rest):
        rest = rest[match.end() :]
        name = match["name"]
        if re.search(r"[\t\r\n]", match["unquoted"] or ""):
            raise ValueError(
                f"sam would take the line break or tab after {name} for a part of its value: write a list"
            )
        if _LONG_FORM_START_PATTERN.search(match["unquoted"] or ""):
            raise ValueError(
                f"sam would take the next parameter for a part of {name}: separate them with a space"
            )
        yield name, match["value"]

    if empty := re.match(r"\s+((?:ParameterKey=\w+,)?\w+)=(?:\s|$)", rest):
        raise ValueError(f'sam would ignore {empty[1]}=, which has no value: write {empty[1]}=""')
    if rest and is_long_form:
        raise ValueError(
            f"sam would not read {rest.strip()!r} as it is written: give each parameter of this string the form"
            f" ParameterKey=Name,ParameterValue=Value, and {_advise_on_spaces(name, 'ParameterValue=')}"
        )
    if rest and name:
        raise ValueError(
            f"sam would ignore {rest.strip()!r} after {name}: separate parameters with a space, and"
            f" {_advise_on_spaces(name, f'{name}=')}"
        )
    if rest:
        raise ValueError(f"{text!r} does not have the form Name=Value")


def _advise_on_spaces(name: str, prefix: str) -> str:
    """Return how to write a parameter's value so that sam does not cut it off. The example begins with ``prefix``."""
    if _unquote(name) in LIST_PARAMETERS:
        return f"write a list with commas and without spaces, like {prefix}a,b,c"
    return f'put a value with spaces in quotes, like {prefix}"a b"'


def _split_tags_like_sam(text: str) -> list[tuple[str, str]]:
    """Return the names and values that sam finds in a string with several tags and no backslash, with their quotes.

    sam tries three methods in turn. The second one loses the spaces in a name, and mistakes the first and the last
    quote of the string for a pair.
    """
    if pairs := _split_pairs(text.split(" ")):
        return pairs
    masked_text = _unquote(text)
    originals = dict[str, str]()
    for quoted in re.findall(_QUOTED, masked_text):
        masked = quoted.replace(" ", "_")
        originals.setdefault(masked, quoted)
        masked_text = masked_text.replace(quoted, masked)
    if pairs := _split_pairs(masked_text.split()):
        return [(name, originals.get(value, value)) for name, value in pairs]
    return re.findall(rf'({_QUOTED}|[^ "]+)=({_QUOTED}|[^ "]+)', text)


def _split_pairs(words: list[str]) -> list[tuple[str, str]]:
    """Split each word at its equals sign. Return an empty list unless each word has exactly one."""
    return [word.partition("=")[::2] for word in words] if all(word.count("=") == 1 for word in words) else []


def _unquote(value: str) -> str:
    if value.startswith(('"', "'")) and value.endswith(value[0]):
        value = value[1:-1]
    for character in " \"'":
        value = value.replace(f"\\{character}", character)
    return value


def _format_override(name: str, value: str) -> str:
    """Return the simplest notation from which sam reads this value, or an empty string if there is none."""
    escaped = value.replace('"', '\\"')
    for item in (f"{name}={value}", f'{name}="{escaped}"'):
        with suppress(ValueError):
            if [(key, _unquote(text)) for key, text in _split_overrides(item)] == [(name, value)]:
                return item
    return ""
