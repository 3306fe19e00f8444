"""Parse systemd units for process machines, as far as the stack's units and drop-ins require."""

from __future__ import annotations

import dataclasses
import platform
import re
import shlex
from collections import defaultdict
from collections.abc import Iterator, Mapping
from pathlib import Path

UNIT_DIRS = ("etc/systemd/system", "usr/lib/systemd/system")
SPECIFIERS = {"%": "%", "a": {"x86_64": "x86-64", "aarch64": "arm64"}.get(platform.machine(), "")}


@dataclasses.dataclass(frozen=True)
class Unit:
    """A systemd unit with its drop-ins, as loaded by ``systemctl daemon-reload``."""

    fragment: Path | None
    drop_ins: tuple[Path, ...]
    settings: Mapping[str, list[str]]
    """The values of each key, regardless of its section. As in systemd, an empty value resets the list."""

    @classmethod
    def read(cls, root: Path, name: str) -> Unit:
        """Read a unit and its drop-ins from the file system below ``root``."""
        fragment = next(
            (root / unit_dir / name for unit_dir in UNIT_DIRS if (root / unit_dir / name).exists()), None
        )
        drop_ins = sorted((root / UNIT_DIRS[0] / f"{name}.d").glob("*.conf"))
        settings = defaultdict[str, list[str]](list)
        for file in (*([fragment] if fragment else []), *drop_ins):
            for key, value in re.findall(r"^(\w+)=(.*)$", file.read_text(encoding="utf-8"), re.MULTILINE):
                settings[key] = [*settings[key], value] if value else []
        return cls(fragment, tuple(drop_ins), settings)

    def load_environment(self) -> dict[str, str]:
        """Return the unit's environment variables. As in systemd, EnvironmentFile overrides Environment."""
        variables = parse_assignments("\n".join(map(_expand_specifiers, self.settings["Environment"])))
        for file in self.settings["EnvironmentFile"]:
            if not file.startswith("-") or Path(file[1:]).exists():
                variables |= parse_assignments(Path(file.removeprefix("-")).read_text(encoding="utf-8"))
        unset = " ".join(self.settings["UnsetEnvironment"]).split()
        return {name: value for name, value in variables.items() if name not in unset}

    def expand_commands(self, key: str, environment: Mapping[str, str]) -> Iterator[list[str]]:
        """Yield the command lines of a setting such as ``ExecStart``, with specifiers and variables expanded."""
        for value in self.settings[key]:
            words = shlex.split(_expand_specifiers(value.lstrip("+-")))
            yield [
                part
                for word in words
                for part in (
                    environment.get(word[1:], "").split()
                    if re.fullmatch(r"\$\w+", word)
                    else [word.replace("$$", "$")]
                )
            ]

    def get_bind_mounts(self) -> dict[str, str]:
        """Return the source of each bind mount in BindReadOnlyPaths, keyed by mount point."""
        pairs = (pair.split(":") for value in self.settings["BindReadOnlyPaths"] for pair in value.split())
        return {mount_point: source for source, mount_point in pairs}

    def get_properties(self) -> dict[str, str]:
        """Return the properties that ``systemctl show`` derives from the unit's files."""
        files = [
            f"{file.removeprefix('-')} (ignore_errors={'yes' if file.startswith('-') else 'no'})"
            for file in self.settings["EnvironmentFile"]
        ]
        start_commands = [
            f"{{ path={command.split()[0]} ; argv[]={command} ; ignore_errors=no }}"
            for command in self.settings["ExecStart"]
        ]
        return {
            "LoadState": "loaded" if self.fragment else "not-found",
            "FragmentPath": str(self.fragment or ""),
            "DropInPaths": " ".join(map(str, self.drop_ins)),
            "EnvironmentFiles": "\n".join(files),
            "Environment": " ".join(self.settings["Environment"]),
            "ExecStart": "\n".join(start_commands),
        }


def parse_assignments(text: str) -> dict[str, str]:
    """Parse the variable assignments of an environment file or of an ``Environment=`` setting."""
    pairs = (word.partition("=") for word in shlex.split(text))
    return {name: value for name, _, value in pairs}


def _expand_specifiers(value: str) -> str:
    """Expand the systemd specifiers `%a` (the CPU architecture) and `%%` in the value of a setting."""
    return re.sub("%(.)", lambda match: SPECIFIERS[match[1]], value)
