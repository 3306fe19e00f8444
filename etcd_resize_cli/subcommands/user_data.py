"""Define the subcommand ``etcd-resize user-data``."""

from __future__ import annotations

import argparse
import re
from pathlib import Path

from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.deployment import release_template
from etcd_resize_cli.errors import CommandError

PARAMETER_ASSIGNMENT_PATTERN = re.compile(r"[A-Z]\w+=")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``etcd-resize user-data``."""
    parser.add_argument(
        "words", nargs="*", metavar="FILE|NAME=VALUE", help="your UserData document, and stack parameters"
    )


def run(_: Account, __: str, arguments: argparse.Namespace) -> int:
    """Print the UserData that an instance of a new cluster would get, without calling AWS.

    ``make user-data`` prints the same.
    """
    file_names = [word for word in arguments.words if not PARAMETER_ASSIGNMENT_PATTERN.match(word)]
    if len(file_names) > 1:
        raise CommandError(f"name one file, and not {' and '.join(file_names)}")
    assignments = [word for word in arguments.words if word not in file_names]
    print(release_template.preview_user_data(Path(file_names[0]) if file_names else None, assignments))
    return 0
