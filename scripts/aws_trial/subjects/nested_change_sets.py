"""Probe and check a change set with nested stacks, which ``cdk deploy`` and the console create.

Its preview has a placeholder for each member's marker, and so can take a green member for a blue one. The execution
must use the real marker, or it would replace the member's instance.
"""

from __future__ import annotations

from contextlib import suppress

from botocore.exceptions import ClientError, WaiterError

from etcd_resize.aws import build_update_parameters
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize_cli.cloud.cloudformation.stacks import get_stack
from etcd_resize_cli.cloud.stack_watcher import StackWatcher
from etcd_resize_cli.deployment.change_sets import STACK_CAPABILITIES
from playground.client.account import PlaygroundError
from scripts.aws_trial.account import TrialAccount
from scripts.aws_trial.checks import CheckResult
from scripts.aws_trial.context import TrialContext
from scripts.aws_trial.observations import NestedChangeSetRecord, TrialObservations

CHANGED_PARAMETER = "StabilizationSeconds"
"""A parameter that replaces no member, but updates the resource ``Settings``, which returns the markers."""


def probe_nested_change_set(trial: TrialContext) -> None:
    """Execute a change set with nested stacks on a green member, and record the IDs before and after it."""
    account = trial.account
    if not any(path.endswith("/GreenInterface") for path in _read_member_ids(account)):
        trial.replace_members_with_sam()

    ids_before = _read_member_ids(account)
    try:
        outcome = _execute_change_set(account, _create_change_set(account))
    except (ClientError, PlaygroundError) as error:
        outcome = str(error)

    trial.facts.nested_change_set = NestedChangeSetRecord(outcome, ids_before, _read_member_ids(account))


def _read_member_ids(account: TrialAccount) -> dict[str, str]:
    """Return the IDs of the members' instances and network interfaces, by their path in the stack."""
    physical_ids = account.get_physical_ids(account.cluster_name)
    return {path: value for path, value in physical_ids.items() if path.endswith(("/Instance", "Interface"))}


def _create_change_set(account: TrialAccount) -> str:
    """Create the change set, and return its ID. Raise PlaygroundError if CloudFormation refuses it."""
    client = account.client("cloudformation")
    parameters = account.get_stack_parameters(account.cluster_name)
    change = {CHANGED_PARAMETER: str(int(parameters[CHANGED_PARAMETER]) + 1)}

    change_set: str = client.create_change_set(
        StackName=account.cluster_name,
        ChangeSetName="with-nested-stacks",
        IncludeNestedStacks=True,
        UsePreviousTemplate=True,
        Parameters=build_update_parameters(change, parameters),
        Capabilities=list(STACK_CAPABILITIES),
    )["Id"]
    with suppress(WaiterError):  # The description has the reason.
        client.get_waiter("change_set_create_complete").wait(
            ChangeSetName=change_set, WaiterConfig={"Delay": 2, "MaxAttempts": 300}
        )

    description = client.describe_change_set(ChangeSetName=change_set)
    if description["Status"] != "CREATE_COMPLETE":
        raise PlaygroundError(
            f"the change set is in {description['Status']}: {description.get('StatusReason')}"
        )
    return change_set


def _execute_change_set(account: TrialAccount, change_set: str) -> str:
    """Execute a change set, and return the stack's final status, with the reason of a failure."""
    watcher = StackWatcher(account, get_stack(account, account.cluster_name))
    account.client("cloudformation").execute_change_set(ChangeSetName=change_set)

    status = watcher.wait_for_completion()
    if status == StackStatus.UPDATE_COMPLETE:
        return status
    return f"{status}: {account.get_failure_reason(account.cluster_name)}"


def check_green_member_keeps_its_instance(facts: TrialObservations) -> CheckResult | None:
    if (record := facts.nested_change_set) is None:
        return None

    held = record.outcome == StackStatus.UPDATE_COMPLETE and record.ids_after == record.ids_before
    before, after = (", ".join(sorted(ids.values())) for ids in (record.ids_before, record.ids_after))
    return (held, f"{record.outcome}; before: {before}; after: {after}")
