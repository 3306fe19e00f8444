"""The error of this command."""

from __future__ import annotations

import shlex
from argparse import Namespace

from etcd_resize.errors import Kind


class Failed(Exception):
    """What went wrong, in one message that says what to do.

    ``kind`` and ``command`` are those of ``etcd_resize.errors.Problem``.
    """

    def __init__(self, text: str, kind: Kind = "refused", command: str = "") -> None:
        super().__init__(text)
        self.kind, self.command = kind, command


def own_options(arguments: Namespace) -> str:
    """The user's options that every other command for this stack needs, too."""
    typed = {name: getattr(arguments, name, "") for name in ("stack", "region", "profile")}
    return shlex.join(word for name, value in typed.items() if value for word in (f"--{name}", value))
