"""Write the output of the subcommands to the terminal."""

from __future__ import annotations

from collections.abc import Mapping

from rich.console import Console


def create_console() -> Console:
    """Create a console that prints text as it is, without markup or line breaks of its own."""
    return Console(soft_wrap=True, markup=False, highlight=False)


def print_function_response(response: Mapping[str, object]) -> None:
    """Print each field of a Lambda function's response on its own line."""
    print(*(f"{key}: {value}" for key, value in response.items()), sep="\n")
