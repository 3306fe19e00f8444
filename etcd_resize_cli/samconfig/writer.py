"""Render an environment of a samconfig file, or write settings into a file and keep the user's comments."""

from __future__ import annotations

import codecs
import os
import shutil
import stat
import sys
import tomllib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import tomlkit
import yaml
from tomlkit.exceptions import TOMLKitError
from tomlkit.items import Table

from etcd_resize.model.formats.text import decode_text, escape_text, format_command
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.samconfig import toml_text, values
from etcd_resize_cli.samconfig.files import (
    OVERRIDES_KEY,
    SECTIONS,
    TAGS_KEY,
    Environment,
    find_default_file,
    read_environments,
    resolve_overrides,
)

Settings = Mapping[str, str | bool | list[str]]

FORMAT_VERSION = 0.1
"""The value of the key ``version``, without which sam rejects a file."""
GLOBAL_KEYS = ("stack_name", "region", "profile")
"""The settings with which all commands of sam find the stack. ``sam list`` does not read the section ``deploy``."""
OVERRIDES_PLACEHOLDER = """\
# For a new stack without `etcd-resize samconfig --save`, uncomment this list, and replace all dots.
# docs/guides/deployment-tools.md#sam-alone shows how to find the values of your VPC.
# parameter_overrides = [
#     "ClusterSize=3",  # An odd number.
#     "VpcId=vpc-...",  # It cannot be changed later.
#     "SubnetIds=subnet-...,subnet-...,subnet-...",  # Use commas: sam ignores everything after a space.
#     "RouteTableIds=rtb-...",  # The route tables of these subnets, also with commas.
#     "ClientCidr=...",  # The addresses of your clients, like 10.0.0.0/16.
# ]
"""
"""The comment in the shipped file that a saved list replaces. If the user has edited the comment, it is kept.

Saved files lack these lines, so a release that edits them in place causes a merge conflict in each user's clone.
"""


def format_tags(tags: Mapping[str, str]) -> list[str]:
    """Return the items of a ``tags`` list. Raise CommandError if sam has no notation for one of the tags."""
    try:
        return [values.format_tag(name, value) for name, value in tags.items()]
    except ValueError as error:
        raise CommandError(
            f"{error}, and would change or remove it: choose a name and a value without equals signs and quotes"
        ) from error


def render_environment(file: Path, name: str, settings: Settings) -> str:
    """Return a complete samconfig document with one environment, in the format of ``file``."""
    if file.suffix == ".toml":
        return _add_settings("", name, "deploy", settings)
    document = {"version": FORMAT_VERSION, name: {"deploy": {"parameters": dict(settings)}}}
    return yaml.safe_dump(document, sort_keys=False, allow_unicode=True)


def require_same_target(environment: Environment, target: Mapping[str, str]) -> None:
    """Raise CommandError if a section of the environment names another stack, region or profile than ``target``."""
    for section in SECTIONS:
        for key, wanted in target.items():
            if (found := environment.sections[section].get(key)) and found != wanted:
                raise CommandError(
                    f"nothing was saved, because [{environment.name}.{section}.parameters] of {environment.file} has"
                    f" {key} = {found!r}, and not {wanted!r}. Add --config-env with a new name to save another"
                    f" environment. To complete this one, use only --config-env {environment.name}"
                )


def _has_setting(environment: Environment | None, key: str) -> bool:
    """Return whether the environment has a setting, which is then kept even if it is empty."""
    return key in _merge_sections(environment)


def select_changes(environment: Environment | None, settings: Settings) -> Settings:
    """Return the settings that the environment lacks, and ``resolve_s3`` if a bucket requires turning it off."""
    present = _merge_sections(environment)
    changes = {key: value for key, value in settings.items() if key not in present}
    if not (present.get("s3_bucket") or "s3_bucket" in changes):
        return changes

    # sam rejects an environment that has both a bucket and resolve_s3, although sam deploy --guided saves both.
    if present.get("resolve_s3"):
        changes["resolve_s3"] = False
    elif present.get("s3_bucket"):
        changes.pop("resolve_s3", None)

    # The user's own bucket needs a folder for each stack, too.
    if not present.get("s3_prefix"):
        changes["s3_prefix"] = settings["stack_name"]
    return changes


def describe_shared_uploads(saved: Environment, environments: Iterable[Environment]) -> Iterator[str]:
    """Yield a warning for each environment whose ``sam delete`` could delete the uploads of another stack.

    If an environment names a bucket, sam deletes the stack's files in it, and the whole folder ``s3_prefix``. Without
    a bucket, it deletes nothing, because the template's resource ``Uploads`` points it to a bucket that cannot exist.
    """
    own = _merge_sections(saved)
    for environment in environments:
        other = _merge_sections(environment)
        if not other.get("s3_bucket"):
            continue

        if not other.get("s3_prefix"):
            yield (
                f"Warning: the environment {environment.name} has no s3_prefix, so sam delete would delete files that"
                f" other stacks need. Run {format_save_command(environment)}"
            )
        elif _shares_upload_folder(own, other):
            yield (
                f"Warning: the environments {saved.name} and {environment.name} share an s3_prefix, so sam delete of"
                " one stack would delete the templates and the code of the other. Set each s3_prefix to the name of"
                " its stack, and deploy both with sam"
            )


def format_save_command(environment: Environment) -> str:
    """Return the command that completes an environment.

    It repeats the environment's target, because advised commands otherwise get the target of the current command.
    """
    words = ["etcd-resize", "samconfig", "--save", "--config-env", environment.name]
    if environment.file != find_default_file():
        words += ["--config-file", str(environment.file)]

    for option, key in zip(("--stack", "--region", "--profile"), GLOBAL_KEYS, strict=True):
        if value := environment.get_setting(key):
            words += [option, str(value)]
    return format_command(*words)


def _shares_upload_folder(first: Mapping[str, object], second: Mapping[str, object]) -> bool:
    """Return whether two environments upload different stacks to one folder, or to a folder and its subfolder."""
    is_same_stack = all(first.get(key) == second.get(key) for key in ("stack_name", "region", "profile"))
    outer, inner = sorted(f"{entry.get('s3_bucket')}/{entry.get('s3_prefix')}/" for entry in (first, second))
    return inner.startswith(outer) and not is_same_stack


def describe_kept_settings(environment: Environment, settings: Settings) -> Iterator[str]:
    """Yield a warning for each setting of the environment that lacks a part of the value in ``settings``."""
    parsers: dict[str, Callable[[object], list[str]]] = {
        OVERRIDES_KEY: lambda setting: _format_pairs(resolve_overrides(setting)),
        "tags": lambda setting: _format_pairs(values.parse_tags(setting)),
        **dict.fromkeys(("role_arn", "s3_bucket", "notification_arns"), values.parse_words),
    }

    for key, parse in parsers.items():
        if key not in settings or key not in _merge_sections(environment):
            continue

        try:
            kept = environment.parse_setting(key, parse)
        except CommandError as error:
            yield f"Warning: {error}"
            continue
        if missing := [item for item in parse(settings[key]) if item not in kept]:
            yield f"Warning: {environment.describe_location(key)} was kept, although it lacks {' '.join(missing)}"


def group_by_section(settings: Settings) -> dict[str, Settings]:
    """Return the settings by the section in which they are saved, without removed settings and empty sections."""
    saved = {key: value for key, value in settings.items() if key not in list_removed_keys(settings)}
    sections: dict[str, Settings] = {
        "global": {key: value for key, value in saved.items() if key in GLOBAL_KEYS},
        "deploy": {key: value for key, value in saved.items() if key not in GLOBAL_KEYS},
    }
    return {section: content for section, content in sections.items() if content}


def list_removed_keys(changes: Settings) -> list[str]:
    """Return the keys of the settings that these changes remove."""
    return [key for key, value in changes.items() if value == ""]


def save_settings(file: Path, name: str, changes: Settings) -> list[str]:
    """Write settings into an environment of a TOML file, which need not exist. An empty string removes a setting.

    The file is replaced atomically. Return a note for each comment that it has lost. Raise CommandError, and leave it
    unchanged, if its layout cannot be preserved, or if the parameters or tags that it lacked have been added in the
    meantime.
    """

    def add_settings(text: str) -> str:
        if OVERRIDES_KEY in changes:
            text = _remove_placeholder(text, name)
        for key in list_removed_keys(changes):
            text = _remove_setting(text, name, key)
        for section, settings in group_by_section(changes).items():
            text = _add_settings(text, name, section, settings)
        return text

    with _lock_file(file):
        _require_missing_lists(file, name, changes)
        return _edit_file(file, add_settings, advice="leave out --save, and copy the settings")


def _require_missing_lists(file: Path, name: str, changes: Settings) -> None:
    """Raise CommandError if the changes would replace the parameters or the tags of an environment."""
    environment = read_environments(file).get(name) if file.exists() else None
    for key in (OVERRIDES_KEY, TAGS_KEY):
        if key in changes and _has_setting(environment, key):
            raise CommandError(
                f"nothing was saved, because {file} has gained {key} since this command began: run it again"
            )


@contextmanager
def lock_environment(environment: Environment) -> Iterator[Environment]:
    """Make other commands wait with their saves, and yield the environment as its file has it now.

    Decide what to save, and call ``save_edits``, within the block. The lock is not reentrant. Raise CommandError if
    the file can no longer be read, or has lost the environment.
    """
    with _lock_file(environment.file):
        environments = read_environments(environment.file)
        if environment.name not in environments:
            raise CommandError(f"{environment.file} no longer has the environment {environment.name}")
        yield environments[environment.name]


def save_edits(environment: Environment, edits: Sequence[tuple[str, list[object]]]) -> list[str]:
    """Give settings of an environment from ``lock_environment`` new lists, in the section from which sam reads them.

    ``edits`` holds the key and the whole list of a setting after each change of one name, so that each comment stays
    beside its item. Return a note for each comment that the file has lost. Raise CommandError, and leave the file
    unchanged, if it cannot be edited.
    """
    if environment.file.suffix != ".toml":
        raise CommandError(f"{environment.file} is not a TOML file")

    def apply_edits(text: str) -> str:
        for key, items in edits:
            text = _set_list(text, environment.name, environment.find_section(key), key, items)
        return text

    return _edit_file(environment.file, apply_edits, advice="edit it by hand")


def _set_list(text: str, name: str, section: str, key: str, items: list[object]) -> str:
    """Return a TOML document in which a setting is this list. Raise ValueError if any other value would change."""
    expected = toml_text.parse_document(text)
    settings = _get_settings(expected, name, section)
    if key not in settings:
        return _add_settings(text, name, section, {key: items})

    result = toml_text.replace_value(text, (name, section, "parameters", key), items)
    if key not in _get_settings(tomllib.loads(result), name, section):
        result = _add_settings(result, name, section, {key: items})
        expected.setdefault("version", str(FORMAT_VERSION))

    settings[key] = items
    if toml_text.parse_document(result) != expected:
        raise ValueError("its layout would not be preserved")
    return result


def _get_settings(document: Mapping[str, Any], name: str, section: str) -> dict[str, object]:
    """Return the settings in one section of an environment, which need not exist."""
    settings: dict[str, object] = document.get(name, {}).get(section, {}).get("parameters", {})
    return settings


@contextmanager
def _lock_file(file: Path) -> Iterator[None]:
    """Hold the lock that each save of this file takes, if the file system has locks.

    The lock is on the folder, because a save replaces the file, and a lock file would litter the user's repository.
    """
    with ExitStack() as stack:
        if sys.platform != "win32":
            import fcntl  # noqa: PLC0415 - Windows lacks it

            with suppress(OSError):  # A folder that cannot be locked may still be writable.
                descriptor = os.open(file.resolve().parent, os.O_RDONLY)
                stack.callback(os.close, descriptor)
                fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield


def _edit_file(file: Path, edit: Callable[[str], str], *, advice: str) -> list[str]:
    """Apply ``edit`` to the text of a file, which need not exist. Return a note for each comment that it has lost.

    ``advice`` tells the user what to do if the file cannot be edited.
    """
    path = file.resolve()
    try:
        content = path.read_bytes() if path.exists() else b""
        original = decode_text(content)
    except UnicodeError as error:
        raise CommandError(f"cannot read {file}: it {error}") from error
    except OSError as error:
        raise CommandError(f"cannot read {file}: {error.strerror}") from error

    if content.startswith(codecs.BOM_UTF8):
        raise CommandError(
            f"{file} begins with a byte order mark, which sam cannot read: save it as UTF-8 without a BOM"
        )
    if path.exists() and _is_read_only(path):  # A rename would replace it regardless of its mode.
        raise CommandError(f"{file} is read-only: make it writable, or {advice}")

    try:
        edited = edit(original.replace("\r\n", "\n"))
        new_content = toml_text.restore_line_ends(original, edited).encode()
    except (TOMLKitError, ValueError) as error:
        raise CommandError(f"cannot edit {file}: {error}. {advice.capitalize()}") from error

    try:
        _replace_file(path, new_content)
    except OSError as error:
        raise CommandError(f"cannot write {file}: {error.strerror}") from error

    # The placeholder is no comment of the user's.
    old_text = original.replace("\r\n", "\n").replace(OVERRIDES_PLACEHOLDER, "")
    lost_comments = toml_text.count_comments(old_text) - toml_text.count_comments(edited)
    return [
        f"Note: this comment was removed from {file}: {escape_text(comment)}" for comment in lost_comments
    ]


def _is_read_only(path: Path) -> bool:
    """Return whether the user may not write a file, or has protected it. ``os.access`` ignores the mode for root."""
    write_bits = stat.S_IWUSR | stat.S_IWGRP | stat.S_IWOTH
    return not (os.access(path, os.W_OK) and path.stat().st_mode & write_bits)


def _replace_file(path: Path, content: bytes) -> None:
    """Replace or create a file atomically. It keeps its mode, and also its owner if the user may set that."""
    temporary = path.with_name(f".{path.name}.{os.getpid()}")
    try:
        temporary.touch(mode=0o600 if path.exists() else 0o666)
        with temporary.open("wb") as stream:
            stream.write(content)
            stream.flush()
            os.fsync(stream.fileno())

        if path.exists():
            _copy_owner(path, temporary)
            shutil.copymode(path, temporary)
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)


def _copy_owner(source: Path, target: Path) -> None:
    """Give a file the group and the owner of another, as far as the user may. Windows has neither."""
    if sys.platform != "win32":
        with suppress(OSError):
            os.chown(target, -1, source.stat().st_gid)
            os.chown(target, source.stat().st_uid, -1)


def _remove_placeholder(text: str, name: str) -> str:
    """Return a TOML document without ``OVERRIDES_PLACEHOLDER``, if that is in the environment's section ``deploy``."""
    before, _, after = text.partition(OVERRIDES_PLACEHOLDER)
    headers = [line.strip() for line in before.splitlines() if line.startswith("[")]
    if headers and headers[-1] == f"[{name}.deploy.parameters]":
        return before + after
    return text


def _remove_setting(text: str, name: str, key: str) -> str:
    """Return a TOML document without a setting of one environment. Raise ValueError if any other value would change."""
    document: Any = tomlkit.parse(text)
    expected = tomllib.loads(text)
    for section in SECTIONS:
        if key in expected[name].get(section, {}).get("parameters", {}):
            del expected[name][section]["parameters"][key]
            del document[name][section]["parameters"][key]

    result = tomlkit.dumps(document)
    if tomllib.loads(result) != expected:
        raise ValueError(f"the environment {name} has a layout from which {key} cannot be removed")
    return result


def _format_pairs(pairs: Mapping[str, str]) -> list[str]:
    return [f"{name}={value}" for name, value in pairs.items()]


def _merge_sections(environment: Environment | None) -> dict[str, object]:
    sections = (environment.sections[name] for name in SECTIONS) if environment else ()
    return {key: value for section in sections for key, value in section.items()}


def _add_settings(text: str, name: str, section: str, settings: Mapping[str, object]) -> str:
    """Return a TOML document with these settings. Raise ValueError if any other value would change."""
    document = tomlkit.parse(text)
    expected = tomllib.loads(text)
    for root in (document, expected):
        root.setdefault("version", FORMAT_VERSION)

    if not isinstance(expected.get(name, {}), dict):
        raise ValueError(f"{name} is a setting, and not an environment")  # noqa: TRY004 - it is input
    is_new_table = "parameters" not in expected.get(name, {}).get(section, {})
    expected.setdefault(name, {}).setdefault(section, {}).setdefault("parameters", {}).update(settings)

    # tomlkit would put a new table behind those of the same environment, and so below the comment of the next table.
    appendix = tomlkit.document()
    table: Any = appendix if is_new_table else document
    for key in (name, section, "parameters"):
        if key not in table:
            table[key] = tomlkit.table(is_super_table=key != "parameters")
        table = table[key]
    _insert_after_last_key(table, settings)

    result = tomlkit.dumps(document)
    if is_new_table:
        result = result.removesuffix("\n") + "\n\n" + tomlkit.dumps(appendix)

    if tomllib.loads(result) != expected:
        raise ValueError(f"the environment {name} has a layout to which no setting can be added")
    return result


def _insert_after_last_key(table: Any, settings: Mapping[str, object]) -> None:
    """Add settings to a table, above the comments at its end, which describe the next table."""
    body = table.value.body if isinstance(table, Table) else []
    trailing_lines: list[Any] = []
    while body and body[-1][0] is None:
        trailing_lines.insert(0, body.pop())
    for key, value in settings.items():
        table[key] = toml_text.create_array(value) if isinstance(value, list) else value
    body.extend(trailing_lines)
