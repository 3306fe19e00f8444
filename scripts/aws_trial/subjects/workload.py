"""Write to the cluster from inside its VPC, and check what this client and the user's commands have seen."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from playground.client.account import PlaygroundError
from playground.host.threads import StoppableThread
from scripts.aws_trial.checks import CheckResult, check_list_is_empty
from scripts.aws_trial.context import TrialContext
from scripts.aws_trial.observations import TrialObservations
from scripts.aws_trial.resources import CLIENT_STACK_NAME

WRITE_BATCH_SECONDS = 10
MAX_CLOCK_SKEW_SECONDS = 2.0
"""The largest acceptable error of a member's clock."""
USER_COMMANDS = ("role", "deploy", "resize", "logs", "snapshot", "restore", "delete")
"""The subcommands of ``etcd-resize`` that a complete trial must have run."""


def invoke_client(trial: TrialContext, endpoints: Sequence[str] = (), **event: object) -> dict[str, Any]:
    """Invoke the function of client.py. By default, it connects to the endpoints in the stack's outputs."""
    endpoints = endpoints or trial.account.get_outputs(trial.cluster_name)["ClientEndpoints"].split(",")
    credentials = trial.client_credentials
    bundle = f"{credentials.certificate}\n{credentials.key}\n{credentials.authority}"
    return trial.account.invoke_function(
        CLIENT_STACK_NAME,
        "Client",
        {"client_bundle": bundle, "endpoints": endpoints, **event},
    )


def count_keys(trial: TrialContext) -> int:
    """Return how many of the client's keys the cluster has."""
    return int(invoke_client(trial, seconds=0)["count"])


@contextmanager
def write_keys_in_background(trial: TrialContext) -> Iterator[None]:
    """Have the client Lambda function write keys to etcd continuously during the ``with`` block.

    Record the failed writes and the slowest one.
    """

    def write_until_stopped() -> None:
        endpoints: Sequence[str] = ()
        while not writer.is_stop_requested:
            try:
                progress = invoke_client(
                    trial, endpoints, seconds=WRITE_BATCH_SECONDS, next=trial.facts.keys_written
                )
            except (BotoCoreError, ClientError, PlaygroundError) as error:
                trial.echo(f"The client has stopped writing: {error}")
                trial.facts.failed_writes += 1
                return
            endpoints, trial.facts.keys_written = progress["endpoints"], progress["next"]
            trial.facts.failed_writes += progress["failed"]
            trial.facts.slowest_write_seconds = max(trial.facts.slowest_write_seconds, progress["slowest"])
            trial.facts.clock_skew_seconds = max(trial.facts.clock_skew_seconds or 0.0, progress["clock"])

    writer = StoppableThread(write_until_stopped, "writer")
    writer.start()
    try:
        yield
    finally:
        writer.stop()


def check_commands_succeed(facts: TrialObservations) -> CheckResult | None:
    failures = [f"`{name}` exited with {status}" for name, status in facts.commands if status]
    if failures or {name for name, _ in facts.commands} >= {*USER_COMMANDS}:
        return check_list_is_empty(failures, ", ".join(dict(facts.commands)))
    return None


def check_no_write_failed_or_lost(facts: TrialObservations) -> CheckResult | None:
    if facts.keys_found is None:
        return None
    lost = facts.keys_written - facts.keys_found
    details = (
        f"{facts.keys_written} written, {facts.failed_writes} failed, {lost} lost;"
        f" the slowest took {facts.slowest_write_seconds:.1f} s"
    )
    return (not facts.failed_writes and not lost, details)


def check_clock_skew(facts: TrialObservations) -> CheckResult | None:
    return (
        None
        if facts.clock_skew_seconds is None
        else (
            facts.clock_skew_seconds < MAX_CLOCK_SKEW_SECONDS,
            f"{facts.clock_skew_seconds:.1f} s off at the most",
        )
    )
