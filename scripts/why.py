"""Print the error messages of a stack's last failure, in the format of scripts/why.sh in releases 0.2 and 0.3.

Each line has the time, the stack, the resource and the message, separated by tabs.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize_cli.cloud.cloudformation.stack_failures import StackFailure, find_last_failures
from etcd_resize_cli.cloud.session.account import Account


def format_failure_lines(failures: Iterable[StackFailure]) -> str:
    """Format each failure as one tab-separated line. Return an empty string if there are no failures."""
    return "".join(
        "\t".join(
            [failure.at.isoformat(), failure.stack, failure.resource, " ".join(failure.message.split())]
        )
        + "\n"
        for failure in failures
    )


def main(stack: str) -> str | None:
    """Print the last failures of a stack. Return an error message, or None on success."""
    try:
        text = format_failure_lines(find_last_failures(Account("", "").client("cloudformation"), stack))
    except (BotoCoreError, ClientError) as error:
        return str(error)
    print(text, end="")
    if text:
        print("etcd-resize why says what to do.", file=sys.stderr)
    return None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
