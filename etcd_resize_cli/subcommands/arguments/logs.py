"""Define the arguments of ``etcd-resize logs``."""

from __future__ import annotations

import argparse
import re
from difflib import get_close_matches

FUNCTION_DESCRIPTIONS = {
    "provider": "changes the cluster",
    "proxy": "calls the members, in the VPC",
    "health": "checks the cluster every minute",
    "maintenance": "takes snapshots, and defragments",
    "check": "verifies the newest snapshot every day",
    "network": "sets up names, addresses and the S3 endpoint",
}
"""The purpose of each Lambda function of a stack, by its name in the manual."""
PHYSICAL_NAME_SUFFIXES = {"provider": "resize", "proxy": "inside", "maintenance": "upkeep", "network": "net"}
"""The end of ``<stack>-etcd-<suffix>``, where it differs from the function's name. The command accepts both."""
MEMBER_NAME_PATTERN = re.compile(r"[A-Za-z][A-Za-z0-9-]*-[0-9]+")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    functions = "; ".join(f"{name} {description}" for name, description in FUNCTION_DESCRIPTIONS.items())
    parser.add_argument(
        "source",
        nargs="?",
        type=_parse_log_source,
        metavar="MEMBER|FUNCTION",
        help=f"a member like etcd-2, or a function (default: provider): {functions}",
    )
    parser.add_argument(
        "--hours", type=float, help="how far to look back (default: 1, or 30 days with --changes)"
    )
    parser.add_argument(
        "--since", metavar="TIME", help='begin at this time, like "2027-01-04 14:05" (local), 20m or 7d'
    )
    parser.add_argument("--until", metavar="TIME", help="end at this time (default: now); not for a member")
    parser.add_argument(
        "--saved",
        action="store_true",
        help="print the whole logs that were saved before the member was replaced, or when it failed to join",
    )
    parser.add_argument(
        "--changes",
        action="store_true",
        help="list who has changed the settings, members, users or certificates, or has run a restart or recovery",
    )
    parser.add_argument("--json", action="store_true", help="print the health checks or the changes as JSON")


def _parse_log_source(text: str) -> str:
    """Return the name of a member, or the suffix of a function's physical name. Raise an error for any other text."""
    if text in {*FUNCTION_DESCRIPTIONS, *PHYSICAL_NAME_SUFFIXES.values()} or MEMBER_NAME_PATTERN.fullmatch(
        text
    ):
        return PHYSICAL_NAME_SUFFIXES.get(text, text)
    if close_matches := get_close_matches(text, FUNCTION_DESCRIPTIONS, n=1):
        raise argparse.ArgumentTypeError(f"there is no {text}: do you mean {close_matches[0]}?")
    raise argparse.ArgumentTypeError(
        f"{text!r} must be a member like etcd-2, or one of the functions {', '.join(FUNCTION_DESCRIPTIONS)}"
    )
