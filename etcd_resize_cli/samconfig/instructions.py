"""Say which items the user must commit to a samconfig file, and which included values a save overrides.

The texts end up in the logs of pipelines. They must never show a secret, or a value of an included file.
"""

from __future__ import annotations

import json
import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress

import yaml

from etcd_resize_cli.samconfig import editing, values
from etcd_resize_cli.samconfig.files import OVERRIDES_KEY, TAGS_KEY, Environment
from etcd_resize_cli.stack_parameters import SECRET_PARAMETERS


def describe_overridden_values(environment: Environment, names: Collection[str]) -> Iterator[str]:
    """Yield a note for each included file whose values are overridden by a save of these parameters.

    ``environment`` must be the one from before the save.
    """
    for path, included_names in _group_by_included_file(environment, names).items():
        yield (
            f"Note: {environment.file} now overrides {', '.join(included_names)} of the included file {path}. To keep"
            " a value in one place, move it into that file."
        )


def describe_parameters_to_commit(environment: Environment, parameters: Mapping[str, str]) -> str:
    """Return the instruction that sets these parameters, and no others. It begins in the middle of a sentence."""
    shown = {name: value for name, value in parameters.items() if name not in SECRET_PARAMETERS}
    if isinstance(environment.get_setting(OVERRIDES_KEY), Mapping):
        lines = [
            _format_entry(environment, name, _quote(environment, value)) for name, value in shown.items()
        ]
    else:
        shown = {name: value for name, value in shown.items() if values.format_overrides({name: value})}
        lines = _format_items(environment, OVERRIDES_KEY, values.format_overrides(shown))

    remarks = [
        f"The included file {path} sets {', '.join(names)}. Make the change there, or put it after that file."
        for path, names in _group_by_included_file(environment, parameters).items()
    ]

    hidden = ", ".join(name for name in parameters if name not in shown)
    if lines:
        instruction = _format_instruction(environment, OVERRIDES_KEY, lines)
        if hidden:
            instruction += f"\nAlso change {hidden}, whose value cannot be shown."
    else:
        location = environment.describe_location(OVERRIDES_KEY)
        instruction = f"change {hidden}, whose value cannot be shown, in {location}."

    return "\n".join([instruction, *remarks])


def describe_tags_to_commit(environment: Environment, tags: Mapping[str, str]) -> str:
    """Return the instruction that sets these tags, and no others. Raise ValueError if sam cannot read one of them."""
    items = [values.format_tag(name, value) for name, value in tags.items()]
    return _format_instruction(environment, TAGS_KEY, _format_items(environment, TAGS_KEY, items))


def _group_by_included_file(environment: Environment, names: Collection[str]) -> dict[str, list[str]]:
    """Return those of the names whose values sam takes from an included file, by the path of that file."""
    groups: dict[str, list[str]] = {}
    with suppress(ValueError):  # The caller reports a setting that cannot be parsed.
        for name, path in editing.locate_included_parameters(environment.get_setting(OVERRIDES_KEY)).items():
            if name in names:
                groups.setdefault(path, []).append(name)
    return groups


def _format_instruction(environment: Environment, key: str, lines: Sequence[str]) -> str:
    if environment.get_setting(key) is None:
        instruction = f"commit this line as {environment.describe_location(key)}:"
    else:
        instruction = f"commit these items in {environment.describe_location(key)}, and keep the others:"
    return "\n".join([instruction, *(f"  {line}" for line in lines)])


def _format_items(environment: Environment, key: str, items: Sequence[str]) -> list[str]:
    """Return one line for each item of a list, or the line of the whole setting if the environment lacks it."""
    quoted = [_quote(environment, item) for item in items]
    if quoted and environment.get_setting(key) is None:
        return [_format_entry(environment, key, f"[{', '.join(quoted)}]")]
    return quoted


def _format_entry(environment: Environment, name: str, notation: str) -> str:
    return f"{name} = {notation}" if environment.file.suffix == ".toml" else f"{name}: {notation}"


def _quote(environment: Environment, text: str) -> str:
    """Return a string on one line, in the format of the environment's file."""
    if environment.file.suffix == ".toml":
        return json.dumps(text, ensure_ascii=False)  # TOML has all the escapes of JSON.
    return yaml.safe_dump(text, default_style='"', width=math.inf).rstrip()
