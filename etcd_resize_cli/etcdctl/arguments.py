"""Read etcdctl's arguments as etcdctl does, and refuse those that cannot work through the relay.

This module does no I/O. Its messages never repeat a value, which may be a password.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from etcd_resize_cli.command_line.global_options import GLOBAL_OPTION_NAMES
from etcd_resize_cli.errors import CommandError

COMMANDS = (
    *("alarm", "auth", "check", "compaction", "completion", "defrag", "del", "downgrade", "elect", "endpoint"),
    *("get", "help", "lease", "lock", "make-mirror", "member", "migrate", "move-leader", "options", "put"),
    *("role", "snapshot", "txn", "user", "version", "watch"),
)  # fmt: skip
"""The commands of etcdctl 3.4 to 3.7. etcdctl accepts every abbreviation that fits only one of them."""
ACTIONS_BY_COMMAND = {
    "lease": ("grant", "keep-alive", "list", "revoke", "timetolive"),
    "snapshot": ("restore", "save", "status"),
}
"""The actions of those commands of which only some actions need a stream."""
PER_MEMBER_COMMANDS = {"defrag", "endpoint", "move-leader"}
"""The commands that call each endpoint separately. For all others, any member will do."""

USE_HOST_IN_VPC = "run etcdctl on a host in the VPC"
_NEEDS_STREAM = "needs a stream, which cannot pass through the proxy function"
REFUSED_COMMANDS = {
    **dict.fromkeys(
        ("elect", "lease keep-alive", "lock", "make-mirror", "watch"), f"{_NEEDS_STREAM}: {USE_HOST_IN_VPC}"
    ),
    "snapshot save": f"{_NEEDS_STREAM}: run etcd-resize snapshot",
    "check": f"would flood the proxy function, which the stack needs, and measure only Lambda: {USE_HOST_IN_VPC}",
}
REFUSED_FLAGS = {
    **dict.fromkeys(
        ("--endpoints", "--discovery-srv", "--discovery-srv-name", "-d"),
        "would lead etcdctl past the relay, perhaps to another cluster: omit it, and choose the cluster with --stack",
    ),
    "--cluster": "would lead etcdctl past the relay, to addresses in the VPC: omit it, because each member is"
    " already an endpoint",
    **dict.fromkeys(
        ("--cacert", "--cert", "--key", "--insecure-discovery", "--insecure-skip-tls-verify", "--insecure-transport"),
        "would apply only to the local relay, which connects to the members with the stack's shared certificate:"
        " omit it, and log in with --user if etcd needs a user",
    ),
    "--stream": f"{_NEEDS_STREAM}: omit it, or {USE_HOST_IN_VPC}",
}  # fmt: skip

GLOBAL_SWITCHES = {
    "--debug",
    "--hex",
    "--insecure-discovery",
    "--insecure-skip-tls-verify",
    "--insecure-transport",
}
"""The global flags without a value. While etcdctl looks for its command, it assumes that all others have one."""
FREE_TEXT_FLAGS = {"--auth-jwt-token", "--new-user-password", "--password", "--user"}
"""The flags whose value may look like a flag."""
_SHORT_DISCOVERY_FLAG_PATTERN = re.compile(r"-[hil]*d")
"""Matches ``-d``, also with an attached value or after other short flags."""


@dataclass(frozen=True, repr=False)
class EtcdctlArguments:
    """The arguments that the user has typed for etcdctl. The ``repr`` omits them, because they contain secrets."""

    words: Sequence[str]

    @property
    def command(self) -> str:
        """Return the full name of the command, like ``get`` or ``lease grant``, or an empty string if it is unknown."""
        operands = self._iter_operands()
        command = _expand_abbreviation(next(operands, ""), COMMANDS)
        action = _expand_abbreviation(next(operands, ""), ACTIONS_BY_COMMAND.get(command, ()))
        return f"{command} {action}".strip()

    def check(self) -> None:
        """Raise CommandError if etcdctl would need a stream, or could reach another cluster than the user means."""
        flags, literals = self._split_at_double_dash()

        # After --, a key and the value of a put may look like options. etcdctl ignores any further arguments of a put.
        literal_count = 2 if self.command == "put" else 1
        for word in (*flags, *literals[literal_count:]):
            _refuse_global_option(word.partition("=")[0])

        if reason := REFUSED_COMMANDS.get(self.command):
            raise CommandError(f"etcdctl {self.command} {reason}")
        for flag in flags:
            if reason := REFUSED_FLAGS.get(flag):
                raise CommandError(f"etcdctl's flag {flag} {reason}")

    def _iter_operands(self) -> Iterator[str]:
        """Yield the words among which etcdctl looks for its command, by the rules of its library cobra."""
        words = iter(self.words)
        for word in words:
            if word == "--":
                return
            if word and not word.startswith("-"):
                yield word
            elif re.fullmatch(r"--[^=]+|-[^=]", word) and word not in GLOBAL_SWITCHES:
                next(words, None)

    def _split_at_double_dash(self) -> tuple[list[str], list[str]]:
        """Return the names of the flags, and the words after ``--``."""
        flags = []
        words = iter(self.words)
        for word in words:
            if word == "--":
                break
            if word in FREE_TEXT_FLAGS:
                next(words, None)

            if word.startswith("--"):
                flags.append(word.partition("=")[0])
            elif _SHORT_DISCOVERY_FLAG_PATTERN.match(word):
                flags.append("-d")

        return flags, list(words)


def _refuse_global_option(word: str) -> None:
    """Raise CommandError for a global option or its abbreviation, with which the user means another cluster."""
    option = next((name for name in GLOBAL_OPTION_NAMES if name.startswith(word)), None)
    if not option or len(word) <= len("--"):
        return

    typo = "" if word == option else f"etcdctl does not take {word}: do you mean {option}? "
    raise CommandError(
        f"{typo}{option} is an option of etcd-resize, so it must stand before etcdctl's first argument."
        " Nothing has run"
    )


def _expand_abbreviation(word: str, names: Collection[str]) -> str:
    """Return the only name that begins with ``word``, or an empty string if there are none or several."""
    matches = [name for name in names if name.startswith(word)]
    return matches[0] if len(matches) == 1 else ""
