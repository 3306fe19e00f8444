"""Prints the error messages of the last failure of a stack, a line each, as scripts/why.sh of releases 0.2 and 0.3 did.

A line has the time, the stack, the resource and the message, with tabs between them.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.reasons import Failure, last_failure


def lines(failures: Iterable[Failure]) -> str:
    """The lines for these error messages; empty if there are none. PURE."""
    return "".join(
        "\t".join(
            [failure.at.isoformat(), failure.stack, failure.resource, " ".join(failure.message.split())]
        )
        + "\n"
        for failure in failures
    )


def main(stack: str) -> str | None:
    """Print the lines. Returns an error message, or None."""
    try:
        text = lines(last_failure(Account("", "").client("cloudformation"), stack))
    except (BotoCoreError, ClientError) as error:
        return str(error)
    print(text, end="")
    if text:
        print("etcd-resize why says what to do.", file=sys.stderr)
    return None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
