"""Change one parameter or tag in the value of ``parameter_overrides`` or ``tags``, which becomes a list.

Each edit is parsed again, so it counts only if sam would read the new value, and the same values as before otherwise.
Included files are never edited, and their values are never copied.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress

from etcd_resize_cli.samconfig import values
from etcd_resize_cli.samconfig.files import resolve_overrides


def list_own_parameters(setting: object) -> set[str]:
    """Return the names in a value of ``parameter_overrides``, without those of the files that it includes."""
    return set(_parse_own_parameters(setting))


def locate_included_parameters(setting: object) -> dict[str, str]:
    """Return the path of the included file for each parameter whose value sam takes from one."""
    paths: dict[str, str] = {}
    for item in _split_parameters(setting):
        if isinstance(item, str) and item.startswith(values.FILE_SCHEME):
            paths |= dict.fromkeys(resolve_overrides(item), item.removeprefix(values.FILE_SCHEME))
        else:
            for name in list_own_parameters(item):
                paths.pop(name, None)
    return paths


def set_parameter(setting: object, name: str, value: str, *, may_add: bool) -> list[object]:
    """Return a list for ``parameter_overrides`` that sets this parameter.

    An added parameter comes last, so that it takes precedence over included files. Raise ValueError if sam could not
    read the parameter back.
    """
    new_items = values.format_overrides({name: value})
    if not new_items:
        raise ValueError("sam has no notation for the value")

    items = _replace_items(setting, name, new_items[0], _parse_own_parameters, _split_parameters)
    candidates = [items, [*items, *new_items]] if may_add else [items]
    return _select_list(candidates, resolve_overrides, resolve_overrides(setting) | {name: value})


def set_tag(setting: object, name: str, value: str) -> list[object]:
    """Return a list for ``tags`` that sets this tag. Raise ValueError if sam could not read it back."""
    new_item = values.format_tag(name, value)

    items = _replace_items(setting, name, new_item, values.parse_tags, _split_tags)
    candidates = [items, [*items, new_item]]
    return _select_list(candidates, values.parse_tags, values.parse_tags(setting) | {name: value})


def remove_tag(setting: object, name: str) -> list[object]:
    """Return a list for ``tags`` that lacks this tag. Raise ValueError if sam could not read the others back."""
    items = _replace_items(setting, name, None, values.parse_tags, _split_tags)
    remaining = {other: value for other, value in values.parse_tags(setting).items() if other != name}
    return _select_list([items], values.parse_tags, remaining)


def _replace_items(
    setting: object,
    name: str,
    new_item: str | None,
    parse: Callable[[object], Mapping[str, str]],
    split: Callable[[object], Iterator[object]],
) -> list[object]:
    """Return the setting as a list that has ``new_item`` wherever it sets this name. None removes these items.

    The other items of a list stay as they are written. A string or a table is split into one item for each name.
    """
    if not isinstance(setting, list):
        setting = list(split(setting))

    items: list[object] = []
    for item in setting:
        if name in parse(item):
            items.extend(new_item if name in parse(part) else part for part in split(item))
        else:
            items.append(item)
    return [item for item in items if item is not None]


def _select_list(
    candidates: list[list[object]], parse: Callable[[object], Mapping[str, str]], wanted: Mapping[str, str]
) -> list[object]:
    """Return the first of the lists from which sam reads the wanted values."""
    for candidate in candidates:
        with suppress(ValueError):
            if parse(candidate) == wanted:
                return candidate
    raise ValueError("sam would not read the value back")


def _parse_own_parameters(setting: object) -> dict[str, str]:
    return values.parse_overrides(setting, lambda _path: {})


def _split_parameters(setting: object) -> Iterator[object]:
    """Yield one item for each parameter and each included file of a setting, in the order in which sam reads them."""
    if isinstance(setting, list):
        for item in setting:
            yield from _split_parameters(item)
    elif isinstance(setting, str) and setting.startswith(values.FILE_SCHEME):
        yield setting
    elif isinstance(setting, Mapping):
        for name, value in setting.items():
            if name == values.INCLUDE_KEY:
                yield from _split_parameters(value)
            else:
                entry = {name: value}
                items = values.format_overrides(_parse_own_parameters(entry))
                yield items[0] if items else entry  # A string has no notation for some values of a table.
    else:
        yield from values.format_overrides(_parse_own_parameters(setting))


def _split_tags(setting: object) -> Iterator[object]:
    """Yield one item for each tag of a setting."""
    for name, value in values.parse_tags(setting).items():
        yield values.format_tag(name, value)
