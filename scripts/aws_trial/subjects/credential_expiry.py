"""Probe how CloudFormation behaves without a service role when the caller's credentials expire."""

from __future__ import annotations

import json
import time
import urllib.request

from scripts.aws_trial.account import POLL_INTERVAL_SECONDS
from scripts.aws_trial.checks import CheckResult
from scripts.aws_trial.context import TrialContext
from scripts.aws_trial.observations import TrialObservations
from scripts.aws_trial.resources import EXPIRY_STACK_NAME

SHORT_CREDENTIALS_SECONDS = 20 * 60.0
"""Credentials with a longer lifetime may outlast the trial. Those from `aws login` last for 15 minutes at most."""
EXPIRY_STACK_TEMPLATE = """
Resources:
  Signal: {Type: AWS::CloudFormation::WaitConditionHandle}
  Signalled: {Type: AWS::CloudFormation::WaitCondition, Properties: {Handle: !Ref Signal, Timeout: '7200'}}
  Late: {Type: AWS::Logs::LogGroup, DependsOn: Signalled, Properties: {RetentionInDays: 1}}
"""
"""A stack whose last resource is created only after the trial signals its wait condition."""


def start_credential_expiry_probe(trial: TrialContext) -> None:
    """Begin a test of how CloudFormation behaves when the caller's credentials expire during an operation.

    This starts creating a stack that pauses at a wait condition. Do nothing unless the current credentials will
    expire during the trial.
    """
    remaining = trial.account.get_seconds_until_credentials_expire()
    if remaining is not None and remaining < SHORT_CREDENTIALS_SECONDS:
        trial.credentials_expiry = time.monotonic() + remaining + POLL_INTERVAL_SECONDS
        trial.account.client("cloudformation").create_stack(
            StackName=EXPIRY_STACK_NAME, TemplateBody=EXPIRY_STACK_TEMPLATE
        )


def finish_credential_expiry_probe(trial: TrialContext) -> None:
    """Wait until the credentials have expired, let the paused test stack continue, and record the outcome.

    The outcome is the status of the resource that CloudFormation tries to create after the wait condition. Do
    nothing if the probe was not started.
    """
    if trial.credentials_expiry is None:
        return
    with trial.time_phase("change a stack after the credentials have expired"):
        time.sleep(max(0.0, trial.credentials_expiry - time.monotonic()))
        signal = json.dumps({"Status": "SUCCESS", "UniqueId": "1", "Reason": "", "Data": ""}).encode()
        url = trial.account.get_physical_ids(EXPIRY_STACK_NAME)["Signal"]
        request = urllib.request.Request(url, signal, method="PUT")  # noqa: S310 - AWS's URL
        request.add_header("Content-Type", "")
        with urllib.request.urlopen(request):  # noqa: S310 - AWS's URL
            trial.account.wait_for_stack_operation(EXPIRY_STACK_NAME)
        final_events = [
            event
            for event in trial.account.collect_events(EXPIRY_STACK_NAME)
            if event.logical_id == "Late" and "PROGRESS" not in event.status
        ]
        trial.facts.status_after_expiry = (
            f"{final_events[0].status} {final_events[0].reason}".strip()
            if final_events
            else "nothing happened"
        )


def check_stack_change_fails_after_credentials_expire(facts: TrialObservations) -> CheckResult | None:
    if facts.status_after_expiry is None:
        return None
    return (
        "security token included in the request is expired" in facts.status_after_expiry,
        facts.status_after_expiry,
    )
