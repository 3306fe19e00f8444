"""Write the output of the subcommands to the terminal."""

from __future__ import annotations

from collections.abc import Mapping


def print_function_response(response: Mapping[str, object]) -> None:
    """Print each field of a Lambda function's response on its own line."""
    print(*(f"{key}: {value}" for key, value in response.items()), sep="\n")
