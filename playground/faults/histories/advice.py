"""Follow the advice of ``etcd-resize status``, as an operator who knows nothing else would."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable

from playground.faults.checks import SETTLE_TIMEOUT_SECONDS
from playground.faults.world import FaultWorld
from playground.host import tools

MAX_COMMANDS = 4
"""How many advised commands may be needed until the stack is fine."""
NEXT_COMMAND_PATTERN = re.compile(r"^Next: (.+)$", re.MULTILINE)
VERSION_ARGUMENT_PATTERN = re.compile(
    rf"(?<=[ =])(?:{'|'.join(map(re.escape, tools.SUPPORTED_ETCD_VERSIONS))})(?= |$)"
)


def follow_advice(world: FaultWorld, log: Callable[[str], None]) -> None:
    """Run the command after ``Next:`` until the stack is fine, and record a problem if the advice does not get there.

    Nothing is added to a command but the checksum of the playground's archive of etcd. A question is answered with
    the stack's name. ``log`` receives each command.
    """
    command_count = 0
    while True:
        is_fine, advice, output = _wait_for_verdict(world)
        if is_fine:
            return
        if not advice:
            world.problems.append(f"the stack is not fine, and status advises no command:\n{output}")
            return
        command_count += len(advice.split(" && "))
        if command_count > MAX_COMMANDS:
            world.problems.append(f"{MAX_COMMANDS} advised commands do not make the stack fine:\n{output}")
            return
        result = world.run_shell_line(
            VERSION_ARGUMENT_PATTERN.sub(
                lambda version: world.playground.format_etcd_version_parameter(version[0]), advice
            )
        )
        log(f"Next: {advice} (exit status {result.returncode})")


def _warns_only_of_size(world: FaultWorld) -> bool:
    """Return whether the only warning is that the size, which the history has chosen, depends on one zone."""
    status = world.run_shell_line(f"etcd-resize --stack {world.stack} status --json 2>/dev/null")
    findings = json.loads(status.stdout)["diagnosis"] if status.returncode == 0 else []
    return [finding["kind"] for finding in findings if finding["severity"] != "notice"] == ["zone"]


def _wait_for_verdict(world: FaultWorld) -> tuple[bool, str, str]:
    """Run ``status``, and return whether the stack is fine, the advised command, and the whole output.

    While it is neither fine nor has advice, it gets some time to settle, as it needs for an election.
    """
    deadline = time.monotonic() + SETTLE_TIMEOUT_SECONDS
    while True:
        status = world.run_shell_line(f"etcd-resize --stack {world.stack} status")
        advice = "".join(NEXT_COMMAND_PATTERN.findall(status.stdout))
        is_fine = not advice and (
            f"{world.stack} is fine: " in status.stdout
            or (status.returncode == 0 and _warns_only_of_size(world))
        )
        if is_fine or advice or time.monotonic() > deadline:
            return is_fine, advice, status.stdout
