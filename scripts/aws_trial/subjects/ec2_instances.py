"""Probe and check the members' instances: their volumes, addresses, tags and protection."""

from __future__ import annotations

import re

from botocore.exceptions import ClientError

from etcd_resize.aws import find_instances, parse_tags
from etcd_resize_cli.diagnosis.members import ADDRESS_FILTER
from scripts.aws_trial.checks import CheckResult, check_list_is_empty
from scripts.aws_trial.context import TrialContext
from scripts.aws_trial.observations import INSTANCE_RESOURCE_TYPE, TrialObservations

DEFAULT_VOLUME_GIB = 20
"""The default of ``VolumeSize`` in template.yaml."""


def record_instance_attributes_and_volumes(trial: TrialContext) -> None:
    """Record the public address, stack tag, termination protection and volumes of each member's instance."""
    ec2 = trial.account.client("ec2")
    status = {
        event.physical_id: event.status
        for event in trial.account.collect_events(trial.cluster_name)
        if event.resource_type == INSTANCE_RESOURCE_TYPE
    }
    for instance in [
        instance_id for instance_id, last_status in status.items() if last_status == "CREATE_COMPLETE"
    ]:
        described = ec2.describe_instances(InstanceIds=[instance])["Reservations"][0]["Instances"][0]
        trial.facts.public_addresses.append(described.get("PublicIpAddress", ""))
        trial.facts.stack_ids_by_instance[instance] = parse_tags(described).get(
            "aws:cloudformation:stack-id", ""
        )
        trial.facts.stack_name_tags.append(parse_tags(described).get("aws:cloudformation:stack-name", ""))
        at_address = find_instances(ec2, {ADDRESS_FILTER: [described["PrivateIpAddress"]]})
        trial.facts.found_by_address[instance] = any(found["InstanceId"] == instance for found in at_address)
        protection = {"InstanceId": instance, "Attribute": "disableApiTermination"}
        response = ec2.describe_instance_attribute(**protection)
        trial.facts.protected.append(response["DisableApiTermination"]["Value"])
        attached = [{"Name": "attachment.instance-id", "Values": [instance]}]
        volumes = ec2.describe_volumes(Filters=attached)["Volumes"]
        trial.facts.volumes += [(volume["Size"], volume["Encrypted"]) for volume in volumes]
        devices = {attachment["Device"] for volume in volumes for attachment in volume["Attachments"]}
        trial.facts.found_root_volumes.append(described["RootDeviceName"] in devices)


def probe_ec2_responses_for_terminated_instances(trial: TrialContext) -> None:
    """Record how EC2 describes each terminated instance, and whether it allows disabling its stop protection."""
    ec2 = trial.account.client("ec2")
    for event in trial.account.collect_events(trial.cluster_name):
        if (event.resource_type, event.status) == (INSTANCE_RESOURCE_TYPE, "DELETE_COMPLETE"):
            results = []
            try:
                for description in find_instances(ec2, {"instance-id": [event.physical_id]}):
                    results.append(description["State"]["Name"])
                    kept = {"PrivateIpAddress", "SubnetId", "VpcId"} & description.keys()
                    trial.facts.retained_network_fields = sorted(
                        {*kept, *(trial.facts.retained_network_fields or ())}
                    )
                ec2.modify_instance_attribute(InstanceId=event.physical_id, DisableApiStop={"Value": False})
            except ClientError as error:
                results.append(error.response["Error"]["Code"])
            trial.facts.terminated.append(", ".join(results))


def check_volume_size_and_encryption(facts: TrialObservations) -> CheckResult | None:
    details = ", ".join(
        f"{size} GiB{'' if encrypted else ' not'} encrypted" for size, encrypted in facts.volumes
    )
    return (set(facts.volumes) == {(DEFAULT_VOLUME_GIB, True)}, details) if facts.volumes else None


def check_root_volumes_found(facts: TrialObservations) -> CheckResult | None:
    found = facts.found_root_volumes
    return (all(found), f"{sum(found)} of {len(found)}") if found else None


def check_termination_protection(facts: TrialObservations) -> CheckResult | None:
    return (
        (all(facts.protected), f"{sum(facts.protected)} of {len(facts.protected)}")
        if facts.protected
        else None
    )


def check_terminated_instances_visible(facts: TrialObservations) -> CheckResult | None:
    distinct_results = sorted(set(facts.terminated))
    return (
        (distinct_results == ["terminated, IncorrectInstanceState"], "; ".join(distinct_results))
        if distinct_results
        else None
    )


def check_instances_tagged_with_nested_stack_name(facts: TrialObservations) -> CheckResult | None:
    tags = facts.stack_name_tags
    held = all(re.fullmatch(rf"{facts.cluster_name}-Member\d-\w+", tag) for tag in tags)
    return (held, ", ".join(tag or "no tag" for tag in tags)) if tags else None


def check_instances_tagged_with_nested_stack_id(facts: TrialObservations) -> CheckResult | None:
    if not facts.stack_ids_by_instance:
        return None
    creators = {event.physical_id: event.stack for event in facts.events}
    tags = facts.stack_ids_by_instance
    wrong = [
        f"{instance}: {tag or 'no tag'}" for instance, tag in tags.items() if tag != creators.get(instance)
    ]
    return check_list_is_empty(wrong, f"all {len(tags)} are")


def check_instances_found_by_address(facts: TrialObservations) -> CheckResult | None:
    if not facts.found_by_address:
        return None
    missed = [instance for instance, is_found in facts.found_by_address.items() if not is_found]
    return check_list_is_empty(missed, f"it found all {len(facts.found_by_address)}")


def check_no_public_addresses(facts: TrialObservations) -> CheckResult | None:
    details = ", ".join(filter(None, facts.public_addresses)) or f"none of {len(facts.public_addresses)}"
    return (not any(facts.public_addresses), details) if facts.public_addresses else None
