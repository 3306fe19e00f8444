"""Write the output of the subcommands to the terminal."""

from __future__ import annotations

from collections.abc import Mapping

from etcd_resize_cli.terminal.output import print_text


def print_function_response(response: Mapping[str, object]) -> None:
    """Print each field of a Lambda function's response on its own line."""
    print_text(*(f"{key}: {value}" for key, value in response.items()), sep="\n")
