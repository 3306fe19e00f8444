"""Delete resources behind CloudFormation's back, and record whether ``repair`` notices and recreates them."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile

from etcd_resize_cli.cloud import resource_inventory
from etcd_resize_cli.cloud.cloudformation.stacks import get_cluster_stack
from etcd_resize_cli.cloud.stack_watcher import poll_until
from scripts.aws_trial.account import PROGRESS_INTERVAL_SECONDS
from scripts.aws_trial.context import TrialContext
from scripts.aws_trial.observations import STACK_RESOURCE_TYPE


def delete_stack_resources_to_cause_drift(trial: TrialContext) -> list[str]:
    """Delete some of the stack's resources directly, bypassing CloudFormation, and return their names.

    The stack can still be deleted without these resources.
    """
    physical_ids, functions, route53 = (
        trial.account.get_physical_ids(trial.cluster_name),
        trial.account.client("lambda"),
        trial.account.client("route53"),
    )
    layer = next(physical for physical in physical_ids.values() if ":layer:" in physical)
    function, alarm = physical_ids["Watch/SnapshotCheck"], physical_ids["Watch/QuotaAlarm"]
    zone, log, key = (
        physical_ids["HostedZone"],
        physical_ids["ProviderLog"],
        physical_ids["CertificatesKey"],
    )
    functions.delete_layer_version(LayerName=layer.split(":")[-2], VersionNumber=int(layer.split(":")[-1]))
    functions.delete_function(FunctionName=function)
    trial.account.client("cloudwatch").delete_alarms(AlarmNames=[alarm])
    trial.account.client("logs").delete_log_group(logGroupName=log)
    records = route53.list_resource_record_sets(HostedZoneId=zone)["ResourceRecordSets"]
    changes = [
        {"Action": "DELETE", "ResourceRecordSet": record} for record in records if "SetIdentifier" in record
    ]
    changed = route53.change_resource_record_sets(HostedZoneId=zone, ChangeBatch={"Changes": changes})
    route53.get_waiter("resource_record_sets_changed").wait(Id=changed["ChangeInfo"]["Id"])
    route53.delete_hosted_zone(Id=zone)
    trial.account.client("kms").schedule_key_deletion(KeyId=key, PendingWindowInDays=7)
    # AWS deletes the metric filter with its log group
    return [layer, function, alarm, zone, log, physical_ids["Watch/FailedSteps"], key]


def detect_and_repair_deletions(trial: TrialContext, deleted: Sequence[str]) -> None:
    """Record whether the deleted resources are detected, run ``etcd-resize repair``, and record the outcome."""

    def list_problem_messages() -> list[str]:
        stack = get_cluster_stack(trial.account, trial.cluster_name)
        return [
            problem.text
            for problem in resource_inventory.take_inventory(trial.account, stack).list_problems(stack.status)
        ]

    def are_deletions_detected() -> bool:
        messages = " ".join(list_problem_messages())
        trial.facts.undetected_deletions = [name for name in deleted if name not in messages]
        return not trial.facts.undetected_deletions

    poll_until(are_deletions_detected, PROGRESS_INTERVAL_SECONDS)
    earlier_events = {*trial.account.collect_events(trial.cluster_name)}
    trial.account.run_command("repair", "--yes")
    events = [
        event for event in trial.account.collect_events(trial.cluster_name) if event not in earlier_events
    ]
    first_update_events = takewhile(
        lambda event: (event.logical_id, event.status) != (trial.cluster_name, "UPDATE_COMPLETE"), events
    )
    updated = {
        event.logical_id
        for event in first_update_events
        if event.resource_type != STACK_RESOURCE_TYPE and "UPDATE" in event.status
    }
    trial.facts.updated_during_repair = sorted(updated) if events else None
    trial.facts.unrepaired = list_problem_messages() + [
        event.reason for event in events if "FAILED" in event.status
    ]
