"""Set one parameter or tag in the value of ``parameter_overrides`` or ``tags``, in the notation that the value has.

Each edit is parsed again, so it counts only if sam would read the new value, and the same values as before otherwise.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress

from etcd_resize_cli.samconfig import values
from etcd_resize_cli.samconfig.files import resolve_overrides


def list_own_parameters(setting: object) -> set[str]:
    """Return the names in a value of ``parameter_overrides``, without those of the files that it includes."""
    return set(values.parse_overrides(setting, lambda _path: {}))


def set_parameter(setting: object, name: str, value: str, *, may_add: bool) -> object:
    """Return a value of ``parameter_overrides`` that sets this parameter.

    Included files are never edited. An added parameter comes last, so that it takes precedence over them. Raise
    ValueError if sam could not read the parameter back.
    """

    def propose_settings() -> Iterator[object]:
        yield _replace_parameter(setting, name, value)
        if not may_add:
            return

        if isinstance(setting, Mapping):
            yield {**setting, name: value}
            return
        if isinstance(setting, str) and not setting.startswith(values.FILE_SCHEME):
            yield values.append_override(setting, name, value)
        yield _append_items(setting, values.format_overrides({name: value}))

    return _select_setting(propose_settings(), resolve_overrides, resolve_overrides(setting) | {name: value})


def set_tag(setting: object, name: str, value: str) -> object:
    """Return a value of ``tags`` that sets this tag. Raise ValueError if sam could not read it back."""

    def propose_settings() -> Iterator[object]:
        notations = values.list_tag_notations(name, value)
        for notation in notations:
            yield _replace_tag(setting, name, notation)
        if isinstance(setting, str):
            yield from (f"{setting} {notation}".lstrip() for notation in notations)
        for notation in notations:
            yield _append_items(setting, [notation])

    return _select_setting(propose_settings(), values.parse_tags, values.parse_tags(setting) | {name: value})


def _select_setting(
    settings: Iterator[object], parse: Callable[[object], Mapping[str, str]], wanted: Mapping[str, str]
) -> object:
    """Return the first of the settings from which sam reads the wanted values."""
    for setting in settings:
        with suppress(ValueError):
            if parse(setting) == wanted:
                return setting
    raise ValueError("sam would not read the value back")


def _replace_parameter(setting: object, name: str, value: str) -> object:
    """Return the setting with a new value wherever it lists the parameter."""
    if isinstance(setting, list):
        return [_replace_parameter(item, name, value) for item in setting]
    if isinstance(setting, Mapping) and name in setting:
        return {**setting, name: value}
    if isinstance(setting, str) and not setting.startswith(values.FILE_SCHEME):
        return values.replace_override(setting, name, value)
    return setting


def _replace_tag(setting: object, name: str, notation: str) -> object:
    """Return the setting with ``notation`` wherever it lists the tag."""
    if isinstance(setting, list):
        return [_replace_tag(item, name, notation) for item in setting]
    if isinstance(setting, str):
        return values.replace_tag(setting, name, notation)
    return setting


def _append_items(setting: object, items: list[str]) -> list[object]:
    """Return a list of the setting's own items, and of further ones."""
    if isinstance(setting, list):
        return [*setting, *items]
    return [setting, *items] if setting else [*items]
