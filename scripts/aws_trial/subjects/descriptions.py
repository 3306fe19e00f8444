"""Record when DescribeStacks omits a stack's outputs, and how outdated its answers are.

The stack is that of ``descriptions.yaml``.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from etcd_resize.aws.queries import iter_stack_events
from etcd_resize.model.aws.stack_description import STALE_STATUS_SECONDS
from etcd_resize_cli.cloud.cloudformation.events import StackEvent, is_description_outdated, is_stack_event
from etcd_resize_cli.cloud.cloudformation.stacks import get_stack
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.stack_watcher import StackWatcher
from playground.host.threads import StoppableThread
from scripts.aws_trial.checks import CheckResult
from scripts.aws_trial.observations import DescriptionRecord, TrialObservations

EXPECTED_OUTCOMES = ("UPDATE_COMPLETE", "UPDATE_ROLLBACK_FAILED", "UPDATE_ROLLBACK_COMPLETE")
SAMPLE_INTERVAL_SECONDS = 0.5


def start_update(cloudformation: Any, stack: str, value: str) -> None:
    """Start an update of the parameter ``Value``."""
    parameters = [
        {"ParameterKey": "Value", "ParameterValue": value},
        {"ParameterKey": "Bucket", "UsePreviousValue": True},
    ]
    cloudformation.update_stack(
        StackName=stack, UsePreviousTemplate=True, Capabilities=["CAPABILITY_IAM"], Parameters=parameters
    )


def probe_descriptions(account: Account, stack: str) -> DescriptionRecord:
    """Describe the stack continuously during an update, an update whose rollback fails, and its continuation."""
    client, samples = account.client("cloudformation"), list[tuple[float, Mapping[str, Any]]]()

    def take_sample() -> None:
        samples.append((time.time(), client.describe_stacks(StackName=stack)["Stacks"][0]))

    def take_samples() -> None:
        while not sampler.wait_for_stop(SAMPLE_INTERVAL_SECONDS):
            take_sample()

    update = partial(start_update, client, stack)
    continue_rollback = partial(client.continue_update_rollback, StackName=stack, ResourcesToSkip=["Slow"])
    sampler, outcomes = StoppableThread(take_samples, "descriptions"), []
    sampler.start()
    try:
        for start in (partial(update, "second"), partial(update, "fail"), continue_rollback):
            watcher = StackWatcher(account, get_stack(account, stack))
            start()
            outcomes.append(watcher.wait_for_completion())
            take_sample()
    finally:
        sampler.stop()
    events = [*filter(is_stack_event, iter_stack_events(client, stack))]
    return DescriptionRecord(
        list(outcomes),
        {description["StackStatus"] for _, description in samples if description.get("Outputs")},
        {description["StackStatus"] for _, description in samples if not description.get("Outputs")},
        [compute_age(description, at, events) for at, description in samples],
    )


def compute_age(description: Mapping[str, Any], at: float, events: Sequence[StackEvent]) -> float:
    """Return how long before the time ``at`` a description had become outdated. ``events`` are newest first."""
    status, updated_at = description["StackStatus"], description.get("LastUpdatedTime")
    superseded_at = at
    for index, event in enumerate(events):
        if event["ResourceStatus"] == status and not is_description_outdated(
            status, updated_at, events[index:]
        ):
            break
        superseded_at = event["Timestamp"].timestamp()
    return max(0.0, at - superseded_at)


def check_settled_stack_has_outputs(facts: TrialObservations) -> CheckResult | None:
    if facts.descriptions is None:
        return None
    hidden, shown = facts.descriptions.statuses_without_outputs, facts.descriptions.statuses_with_outputs
    return (
        not any(status.endswith("_COMPLETE") for status in hidden),
        f"no outputs in {', '.join(sorted(hidden)) or 'no status'}; outputs in {', '.join(sorted(shown - hidden))}",
    )


def check_descriptions_become_current(facts: TrialObservations) -> CheckResult | None:
    if facts.descriptions is None:
        return None
    ages = facts.descriptions.ages
    return (
        max(ages) < STALE_STATUS_SECONDS,
        f"{sum(map(bool, ages))} of {len(ages)} answers were outdated, by up to {max(ages):.0f} s",
    )


def check_events_show_outcomes(facts: TrialObservations) -> CheckResult | None:
    if facts.descriptions is None:
        return None
    return facts.descriptions.outcomes == [*EXPECTED_OUTCOMES], ", ".join(facts.descriptions.outcomes)
