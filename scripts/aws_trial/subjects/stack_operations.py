"""Probe and check how CloudFormation processes templates, change sets and the responses of custom resources."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any

from botocore.exceptions import ClientError, WaiterError

from etcd_resize.aws import paginate
from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE
from etcd_resize_cli.cloud.cloudformation.stack_failures import find_validation_failures
from playground.client.account import PlaygroundError
from scripts.aws_trial.checks import CheckResult, check_list_is_empty
from scripts.aws_trial.client import NOECHO_VALUE
from scripts.aws_trial.context import CLIENT_TEMPLATE, TrialContext
from scripts.aws_trial.observations import STACK_RESOURCE_TYPE, TrialObservations
from scripts.aws_trial.resources import CLIENT_STACK_NAME
from scripts.aws_trial.subjects import workload


def probe_early_validation(cloudformation: Any, stack: str, existing_bucket: str) -> list[str]:
    """Create a change set that would add an existing bucket to a stack, and return the reasons why it is refused.

    The reasons are read as ``etcd-resize deploy`` reads them. The change set is deleted, and is never executed.
    """
    resource = {"Type": "AWS::S3::Bucket", "Properties": {"BucketName": existing_bucket}}
    change_set = cloudformation.create_change_set(
        StackName=stack,
        ChangeSetName="name-conflict",
        TemplateBody=json.dumps({"Resources": {"Taken": resource}}),
    )["Id"]
    with suppress(WaiterError):
        cloudformation.get_waiter("change_set_create_complete").wait(
            ChangeSetName=change_set, WaiterConfig={"Delay": 2, "MaxAttempts": 150}
        )
    failures = find_validation_failures(cloudformation, stack, change_set)
    cloudformation.delete_change_set(ChangeSetName=change_set)
    return [f"{failure.resource}: {failure.message}" for failure in failures]


def probe_express_mode(trial: TrialContext) -> None:
    """Replace the member with ``sam deploy --express``, and record what fails.

    In this mode, CloudFormation does not wait for resources to become ready or to disappear.
    """
    earlier_events, failures = {*trial.account.collect_events(trial.cluster_name)}, []
    try:
        trial.replace_members_with_sam("--express")
        if (count := workload.count_keys(trial)) != trial.facts.keys_found:
            failures.append(f"{count} of {trial.facts.keys_found} keys are left")
    except PlaygroundError as error:
        failures.append(str(error))
    trial.account.wait_for_stack_operation(trial.cluster_name)
    trial.express_events = {*trial.account.collect_events(trial.cluster_name)} - earlier_events
    trial.facts.express_failures = failures + sorted(
        {f"{event.logical_id}: {event.reason}" for event in trial.express_events if "FAILED" in event.status}
    )


def record_parents_of_deleted_stacks(trial: TrialContext) -> None:
    """Record whether ListStacks still names the parent of each stack that the deleted cluster had nested."""
    parent_ids = {
        event.physical_id: event.stack
        for event in trial.resources.collect_events(trial.cluster_name)
        if event.resource_type == STACK_RESOURCE_TYPE and event.physical_id != event.stack
    }

    client = trial.account.client("cloudformation")
    summaries = paginate(client, "list_stacks", "StackSummaries", StackStatusFilter=["DELETE_COMPLETE"])
    trial.facts.found_parent_ids = [
        summary.get("ParentId") == parent_ids[summary["StackId"]]
        for summary in summaries
        if summary["StackId"] in parent_ids
    ]


def check_deleted_stacks_keep_parent_id(facts: TrialObservations) -> CheckResult | None:
    found = facts.found_parent_ids
    return (all(found), f"{sum(found)} of {len(found)}") if found else None


def try_resource_type_change(trial: TrialContext) -> None:
    """Try a stack update that changes a resource's type, and record which resources CloudFormation updated.

    The update also changes a property of another resource. CloudFormation should reject the update before it
    changes either resource.
    """
    template = CLIENT_TEMPLATE.read_text(encoding="utf-8")
    for old_text, new_text in {
        "AWS::CloudFormation::WaitConditionHandle": "AWS::SNS::Topic",
        "RetentionInDays: 1": "RetentionInDays: 3",
    }.items():
        template = template.replace(old_text, new_text)
    unchanged = [
        {"ParameterKey": name, "UsePreviousValue": True}
        for name in trial.account.get_stack_parameters(CLIENT_STACK_NAME)
    ]
    with suppress(ClientError):  # CloudFormation may reject the update immediately.
        trial.account.client("cloudformation").update_stack(
            StackName=CLIENT_STACK_NAME,
            TemplateBody=template,
            Capabilities=["CAPABILITY_IAM"],
            Parameters=unchanged,
        )
        trial.account.wait_for_stack_operation(CLIENT_STACK_NAME)
    updated = [
        event
        for event in trial.account.collect_events(CLIENT_STACK_NAME)
        if event.status.startswith("UPDATE")
    ]
    trial.facts.changed_with_type = sorted(
        {event.logical_id for event in updated if event.resource_type != STACK_RESOURCE_TYPE}
    )


def check_output_shows_noecho_value(facts: TrialObservations) -> CheckResult | None:
    return (
        None
        if facts.noecho_output is None
        else (facts.noecho_output == NOECHO_VALUE, f"the output is `{facts.noecho_output}`")
    )


def check_resource_type_change_rejected(facts: TrialObservations) -> CheckResult | None:
    if facts.changed_with_type is None:
        return None
    return (not facts.changed_with_type, f"it changed {', '.join(facts.changed_with_type) or 'nothing'}")


def check_nested_stack_name_suffixes(facts: TrialObservations) -> CheckResult | None:
    nested = {
        event.physical_id
        for event in facts.events
        if event.resource_type == STACK_RESOURCE_TYPE and event.physical_id != event.stack
    }
    suffixes = {stack_id.split("/")[1].rpartition("-")[2] for stack_id in nested if "/" in stack_id}
    held = all(re.fullmatch("[A-Z0-9]{6,13}", suffix) for suffix in suffixes)
    return (held, f"they end in {', '.join(sorted(suffixes))}") if suffixes else None


def check_validation_reason_readable(facts: TrialObservations) -> CheckResult | None:
    reasons = facts.validation_reasons
    return None if reasons is None else (bool(reasons), "; ".join(reasons) or "it gave no reason")


def check_build_guard_not_created(facts: TrialObservations) -> CheckResult | None:
    """Check that the layer's condition survives the SAM transform, which appends a checksum to its logical ID."""
    layers = {
        event.logical_id for event in facts.events if event.resource_type == "AWS::Lambda::LayerVersion"
    }
    guards = sorted(layer for layer in layers if layer.startswith("BuildGuard"))
    return check_list_is_empty(guards, f"it created {len(layers)} other layers") if layers else None


def check_processed_template_keeps_metadata(facts: TrialObservations) -> CheckResult | None:
    if facts.template_metadata is None:
        return None
    revision = facts.template_metadata.get("ServiceRoleRevision")
    return (revision is not None, f"`ServiceRoleRevision` is {'missing' if revision is None else revision}")


def check_template_lists_cluster_resource_type(facts: TrialObservations) -> CheckResult | None:
    if facts.template_types is None:
        return None
    held = CLUSTER_RESOURCE_TYPE in facts.template_types and CLUSTER_RESOURCE_TYPE in (
        facts.resource_types or facts.template_types
    )
    return (held, f"the summary {'has' if facts.resource_types else 'omits'} `ResourceTypes`")


def check_no_custom_resource_response_too_long(facts: TrialObservations) -> CheckResult | None:
    custom_events = [event for event in facts.events if event.resource_type.startswith("Custom::Etcd")]
    too_long = {event.logical_id for event in custom_events if "too long" in event.reason}
    return (not too_long, ", ".join(sorted(too_long)) or "none was too long") if custom_events else None
