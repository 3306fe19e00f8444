"""Check and apply the tags that a user wants to give a stack. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Mapping

from etcd_resize_cli.errors import CommandError

REFUSED_CHARACTER_PATTERN = re.compile(r"[^\w\s.:/=+@-]|[\x00-\x1f]")
"""A character that IAM refuses in a tag (https://docs.aws.amazon.com/IAM/latest/APIReference/API_Tag.html)."""


def check_tags(tags: Mapping[str, str]) -> None:
    """Raise CommandError if a tag has a character that IAM refuses.

    CloudFormation accepts such a tag, and fails only when it passes the tag on to the stack's roles.
    """
    for name, value in tags.items():
        tag = f"{name}={value}"
        if refused := REFUSED_CHARACTER_PATTERN.search(tag):
            raise CommandError(
                f"the tag {tag!r} has the character {refused[0]!r}, which IAM refuses: use only letters, digits,"
                " spaces and _.:/=+-@, and give each tag separately"
            )


def apply_tag_options(tags: Mapping[str, str], options: Mapping[str, str]) -> dict[str, str]:
    """Return the tags after the changes that ``--tag`` asks for. An option without a value removes its tag."""
    removed = {name for name, value in options.items() if not value}
    return {name: value for name, value in {**tags, **options}.items() if name not in removed}
