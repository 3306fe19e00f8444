"""Check that the advice of ``etcd-resize status`` makes the stack of a history fine."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable

from playground.client import advice
from playground.faults.checks import SETTLE_TIMEOUT_SECONDS
from playground.faults.world import FaultWorld
from playground.host import tools

MAX_COMMANDS = 4
"""How many advised commands may be needed until the stack is fine."""
VERSION_ARGUMENT_PATTERN = re.compile(
    rf"(?<=[ =])(?:{'|'.join(map(re.escape, tools.SUPPORTED_ETCD_VERSIONS))})(?= |$)"
)


def follow_advice(world: FaultWorld, log: Callable[[str], None]) -> None:
    """Run the command after ``Next:`` until the stack is fine, and record a problem if the advice does not get there.

    Nothing is added to a command but the checksum of the playground's archive of etcd. A question is answered with
    the stack's name. ``log`` receives each command.
    """

    def run_line(line: str) -> str:
        result = world.run_shell_line(
            VERSION_ARGUMENT_PATTERN.sub(
                lambda version: world.playground.format_etcd_version_parameter(version[0]), line
            )
        )
        log(f"Next: {line} (exit status {result.returncode})")
        return result.stdout

    try:
        followed, output = advice.follow_advice(lambda: _wait_for_verdict(world), run_line, MAX_COMMANDS)
    except advice.EndlessAdviceError as error:
        world.problems.append(str(error))
        return
    if not _is_fine(world, output):
        world.problems.append(f"the stack is not fine, and status advises no command:\n{output}")
    elif sum(len(step.line.split(" && ")) for step in followed) > MAX_COMMANDS:
        world.problems.append(
            f"{MAX_COMMANDS} advised commands do not make the stack fine:\n{followed[-1].status}"
        )


def _is_fine(world: FaultWorld, status_output: str) -> bool:
    """Return whether the stack is as healthy as its parameters allow."""
    return f"{world.stack} is fine: " in status_output or _warns_only_of_own_choices(world)


def _warns_only_of_own_choices(world: FaultWorld) -> bool:
    """Return whether the only warnings follow from the history's choices.

    These are a size that needs one zone, no clients, a whole VPC without TLS, and faults that have made the stack
    restart a member repeatedly.
    """
    status = world.run_shell_line(f"etcd-resize --stack {world.stack} status --json 2>/dev/null")
    findings = json.loads(status.stdout)["diagnosis"] if status.returncode == 0 else []
    warnings = [finding for finding in findings if finding["severity"] != "notice"]
    kinds = sorted(
        warning["kind"] for warning in warnings if "restarted automatically" not in warning["text"]
    )
    if kinds in (["security-group"], ["security-group", "zone"]):
        return not world.get_parameter("ClientCidr") or world.get_parameter("Tls") == "off"
    return bool(warnings) and kinds in ([], ["zone"])


def _wait_for_verdict(world: FaultWorld) -> str:
    """Run ``status``, and return its output.

    While the stack is neither fine nor has advice, it gets some time to settle, as it needs for an election.
    """
    deadline = time.monotonic() + SETTLE_TIMEOUT_SECONDS
    while True:
        output = world.run_shell_line(f"etcd-resize --stack {world.stack} status").stdout
        has_advice = advice.NEXT_COMMAND_PATTERN.search(output) or advice.WAIT_COMMAND_PATTERN.search(output)
        if has_advice or _is_fine(world, output) or time.monotonic() > deadline:
            return output
