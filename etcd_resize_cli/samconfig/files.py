"""Find and read a samconfig file, and return the settings that ``sam deploy`` takes from each environment."""

from __future__ import annotations

import os.path
import re
import tomllib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import yaml

from etcd_resize.model.formats.text import decode_text
from etcd_resize_cli.command_line.input_files import MAX_FILE_BYTES, read_small_file
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.samconfig import values

DEFAULT_ENVIRONMENT = "default"
SUFFIXES = (".toml", ".yaml", ".yml")
"""The suffixes of a samconfig file, in the order in which sam looks for one."""
SECTIONS = ("global", "deploy")
"""The sections that ``sam deploy`` reads. A setting of the second replaces that of the first as a whole."""
OVERRIDES_KEY = "parameter_overrides"
TAGS_KEY = "tags"
BUCKET_KEY = "s3_bucket"
MAX_YAML_NODES = 30_000
"""How many names and values a YAML file can have once its aliases are expanded."""
MAX_INCLUSIONS = 100
"""How often one value of ``parameter_overrides`` can include a file. Repeated inclusions would multiply the work."""

Value = TypeVar("Value")


@dataclass(frozen=True)
class Environment:
    """One environment of a samconfig file. It inherits nothing from the environment ``default``.

    A setting is parsed only when it is needed, so that a mistake in the parameters does not stop ``repair``.
    """

    file: Path
    name: str
    sections: Mapping[str, Mapping[str, object]]
    """The settings in each of ``SECTIONS``."""

    def get_setting(self, key: str) -> object:
        """Return a setting as the file has it, or None if it is absent."""
        return self.sections[self.find_section(key)].get(key)

    def get_text(self, key: str) -> str:
        """Return a setting like ``stack_name``, or an empty string if it is absent."""
        return self.parse_setting(key, _parse_text)

    def parse_overrides(self) -> dict[str, str]:
        """Return the stack parameters that the environment sets."""
        return self.parse_setting(OVERRIDES_KEY, resolve_overrides)

    def list_repeated_parameters(self) -> list[str]:
        """Return the parameters that the environment lists twice, or that one of its included files does."""
        repeated: set[str] = set()
        self.parse_setting(OVERRIDES_KEY, partial(resolve_overrides, repeated=repeated))
        return sorted(repeated)

    def parse_setting(self, key: str, parse: Callable[[object], Value]) -> Value:
        """Parse a setting, which is None if it is absent. Raise CommandError if ``parse`` rejects it."""
        try:
            return parse(self.get_setting(key))
        except (ValueError, RecursionError) as error:  # Aliases and inclusions can nest deeply.
            raise CommandError(f"cannot use {self.describe_location(key)}: {error}") from error

    def describe_location(self, key: str) -> str:
        """Return the name of a setting, with its section and its file."""
        return f"{key} in [{self.name}.{self.find_section(key)}.parameters] of {self.file}"

    def find_section(self, key: str) -> str:
        """Return the section from which sam takes a setting, or ``deploy`` if the setting is absent."""
        return next((name for name in reversed(SECTIONS) if key in self.sections[name]), SECTIONS[-1])


def find_default_file() -> Path | None:
    """Return the samconfig file that sam would use in the current folder, or None if there is none."""
    # Unlike Path.is_file, this function does not raise an error in a folder that the user may not read.
    return next(map(Path, filter(os.path.isfile, (f"samconfig{suffix}" for suffix in SUFFIXES))), None)


def read_environments(file: Path) -> dict[str, Environment]:
    """Return the environments of a samconfig file by name. Raise CommandError if the file cannot be read."""
    try:
        _, document = _read_document(file)
        return {
            str(name): Environment(
                file,
                str(name),
                {section: _get_mapping(document, name, section, "parameters") for section in SECTIONS},
            )
            for name, content in _get_mapping(document).items()
            if isinstance(content, Mapping)
        }
    except ValueError as error:
        raise CommandError(f"cannot read {file}: {error}") from error


def resolve_overrides(setting: object, repeated: set[str] | None = None) -> dict[str, str]:
    """Return the stack parameters in the value of ``parameter_overrides``, and in the files that it includes.

    As in sam, a path is relative to the included file that contains it, or else to the current folder. Raise
    ValueError for a value or a file that cannot be used. The names that one file lists twice are added to ``repeated``.
    """
    included_sizes: list[int] = []

    def include_file(parents: tuple[Path, ...], path: str) -> dict[str, str]:
        file = Path(os.path.realpath(parents[-1].parent / path if parents else path))
        if file in parents:
            raise ValueError(f"{file} includes itself")
        try:
            text, document = _read_document(file)
            included_sizes.append(len(text))
            _check_inclusions(included_sizes)
            return values.parse_overrides(document, partial(include_file, (*parents, file)), repeated)
        except ValueError as error:
            raise ValueError(f"{file}: {error}") from error

    return values.parse_overrides(setting, partial(include_file, ()), repeated)


def _check_inclusions(sizes: Sequence[int]) -> None:
    """Raise ValueError if the files that have been included so far, which have these sizes, exceed the limits."""
    if len(sizes) > MAX_INCLUSIONS or sum(sizes) > MAX_FILE_BYTES:
        raise ValueError(
            f"there are more than {MAX_INCLUSIONS} inclusions, or they have more than {MAX_FILE_BYTES:,} characters:"
            " include each file only once"
        )


def _read_document(file: Path) -> tuple[str, object]:
    """Return the text of a TOML or YAML file, and its parsed content. Raise ValueError if it cannot be read."""
    if file.suffix not in SUFFIXES:
        raise ValueError(f"its name must end with one of {', '.join(SUFFIXES)}")
    try:
        text = re.sub(r"\r\n?", "\n", decode_text(read_small_file(file)))
        if file.suffix == ".toml":
            return text, tomllib.loads(text, parse_float=values.UnquotedScalar)
        return text, yaml.load(text, _TextLoader)  # noqa: S506 - a SafeLoader
    except UnicodeError as error:
        raise ValueError(f"it {error}") from error
    except OSError as error:
        raise ValueError(error.strerror) from error
    except (RecursionError, yaml.YAMLError) as error:
        raise ValueError(" ".join(str(error).replace('in "<unicode string>",', "at").split())) from error


def _get_mapping(document: object, *path: str) -> Mapping[str, Any]:
    """Return the mapping at a path of keys, which is empty if it is absent. Raise ValueError for any other type."""
    value = _get_mapping(document, *path[:-1]).get(path[-1]) if path else document
    if not isinstance(value, Mapping | None):
        raise ValueError(f"{'.'.join(path) or 'the file'} must contain names with values")  # noqa: TRY004 - it is input
    return value or {}


def _parse_text(setting: object) -> str:
    if not isinstance(setting, str | None):
        raise ValueError("it must be one string, in quotes")  # noqa: TRY004 - it is input
    return str(setting or "")


class _TextLoader(yaml.SafeLoader):
    """A YAML loader that agrees with sam's, which implements YAML 1.2. In YAML 1.1, ``no`` and ``012`` are no text."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self._nodes = self._characters = 0
        """The size of the document so far, in which each alias counts as a copy of its value."""
        self._sizes: dict[yaml.Node | None, tuple[int, int]] = {}
        """The nodes and the characters in each complete node."""

    def compose_node(self, parent: yaml.Node | None, index: yaml.Node | int | None) -> yaml.Node:
        """Parse a node, and reject the document once it is too large. A few nested aliases can stand for gigabytes."""
        is_alias = self.check_event(yaml.AliasEvent)
        nodes_before = self._nodes
        characters_before = self._characters
        node = super().compose_node(parent, index)

        if is_alias and node not in self._sizes:
            raise ValueError("an alias is a part of its own value")

        text = node.value if isinstance(node, yaml.ScalarNode) else ""
        nodes, characters = self._sizes[node] if is_alias else (1, len(text))
        self._nodes += nodes
        self._characters += characters
        if self._nodes > MAX_YAML_NODES or self._characters > MAX_FILE_BYTES:
            raise ValueError(
                f"with its aliases expanded, it has more than {MAX_YAML_NODES:,} names and values, or"
                f" {MAX_FILE_BYTES:,} characters: choose a smaller file"
            )

        self._sizes[node] = self._nodes - nodes_before, self._characters - characters_before
        return node

    def compose_mapping_node(self, anchor: Any) -> yaml.MappingNode:
        """Parse a mapping, and reject a repeated key instead of keeping its last value."""
        node = super().compose_mapping_node(anchor)
        names = set()
        for key in (key for key, _ in node.value if isinstance(key, yaml.ScalarNode)):
            if key.value in names:
                raise ValueError(f"{key.value} is there twice (at line {key.start_mark.line + 1})")
            names.add(key.value)
        return node


def _construct_text(loader: yaml.SafeLoader, node: Any) -> str:
    """Return a scalar as it is written, and mark it if it has no quotes."""
    text = str(loader.construct_scalar(node))
    return text if node.style else values.UnquotedScalar(text)


for _type_name in ("bool", "int", "float", "str", "timestamp"):
    _TextLoader.add_constructor(f"tag:yaml.org,2002:{_type_name}", _construct_text)
