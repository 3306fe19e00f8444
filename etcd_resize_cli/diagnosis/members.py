"""Query and control the AWS resources of a stack's members: instances, alarms, schedules and snapshots.

This module also builds the stack parameters that replace members.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

from botocore.exceptions import ClientError, WaiterError

from etcd_resize.aws import (
    NOT_TERMINATED_FILTER,
    PROVIDER_TAG,
    find_instances,
    get_error_code,
    paginate,
    parse_tags,
)
from etcd_resize.aws.queries import list_stack_resources
from etcd_resize.errors import Missing
from etcd_resize.etcd.releases import substitute_architecture_in_url
from etcd_resize.model.records import (
    AUTOMATIC_REPLACEMENT_PARAMETER,
    StoredSettings,
    is_nested_stack,
    parse_stack_name,
)
from etcd_resize.model.serialization import from_dict, parse_json_object
from etcd_resize.model.specs import TERMINATED
from etcd_resize.planning.replacement import build_replacement_parameter
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stack_watcher import poll_until
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.diagnosis.findings import MemberInstance
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.zones import power_failures
from etcd_resize_cli.zones.findings import STOP_TIMEOUT_SECONDS

EC2_CHANGE_TIMEOUT_SECONDS = 60.0
"""How long EC2 may take to apply a change to an instance's state or protection."""
ZONE_FAILURE_ADVICE = "Its availability zone may have failed, or may lack capacity: run etcd-resize status"
VOLUME_ATTACH_WINDOW = timedelta(minutes=1)
"""The volumes of a new instance are attached within this time after its launch."""


def build_replacement_parameters(account: Account, stack: Stack, members: Iterable[str]) -> dict[str, str]:
    """Return the stack parameters that replace the named members, or all members if none is named.

    Raise CommandError if a member does not exist.

    A later deploy with the previous parameters normally replaces no member. There are two exceptions, in which such
    a deploy replaces the members again: the stack runs release 0.4 or older, or the user may not read the bucket
    now.
    """
    requested, replace_values = {*members}, _parse_assignments(stack.get_output("ReplaceOne"))
    parameter_by_member = {
        f"{stack.cluster_name}-{name.removeprefix('Replace')}": name for name in replace_values
    }
    if missing := sorted(requested - parameter_by_member.keys()):
        raise CommandError(
            f"there is no member {', '.join(missing)}: the members are {', '.join(parameter_by_member)}"
        )
    if AUTOMATIC_REPLACEMENT_PARAMETER in stack.parameters and (
        settings := _read_stored_settings(account, stack)
    ):
        member_numbers = [
            int(parameter_by_member[name].removeprefix("Replace")) for name in sorted(requested)
        ]
        return build_replacement_parameter(stack.parameters, settings.markers, member_numbers)
    if not requested:
        return _parse_assignments(stack.get_output("ReplaceAll"))
    return {parameter_by_member[name]: replace_values[parameter_by_member[name]] for name in requested}


def get_cpu_architecture(account: Account, stack: Stack) -> str:
    """Return the CPU architecture that new members get, ``amd64`` or ``arm64``, or an empty string if it is unknown."""
    settings = _read_stored_settings(account, stack)
    return substitute_architecture_in_url("{arch}", settings.architecture) if settings else ""


def _read_stored_settings(account: Account, stack: Stack) -> StoredSettings | None:
    """Return the stack's stored settings, or None if the user may not read the bucket.

    Raise CommandError if the settings have been deleted.
    """
    s3, key = account.client("s3"), f"{stack.state_prefix}/settings.json"
    try:
        body = s3.get_object(Bucket=stack.get_output("SnapshotsBucket"), Key=key)["Body"].read()
    except s3.exceptions.NoSuchKey as missing:
        raise CommandError(str(Missing(key))) from missing
    except ClientError as refused:
        if get_error_code(refused) != "AccessDenied":
            raise
        return None
    return from_dict(StoredSettings, parse_json_object(body, key), key)


def _parse_assignments(output: str) -> dict[str, str]:
    return dict(re.findall(r"(\w+)=(\S+)", output))


def list_instances(
    account: Account, stack: Stack, member: str = "", managed: Iterable[Mapping[str, str]] = ()
) -> list[MemberInstance]:
    """Return the EC2 instances of all members of the stack, or only those of ``member``.

    A member has two instances while it is being replaced. Instances are found by the tag ``etcd-resize:provider``.
    The instances of the ``managed`` members from the health report are always included, even if they have lost the
    tag or no longer exist.
    """
    tags = {
        f"tag:{PROVIDER_TAG}": [stack.get_output("Provider")],
        **({"tag:Name": [member]} if member else {}),
    }
    by_id = {
        instance.id: instance for instance in _describe_instances(account, {**tags, **NOT_TERMINATED_FILTER})
    }
    unmatched = {
        managed_member["instance"]: managed_member
        for managed_member in managed
        if managed_member["instance"] not in by_id
    }
    if unmatched:
        for instance in _describe_instances(account, {"instance-id": [*unmatched]}):
            if managed_member := unmatched.pop(instance.id, None):
                tagged = instance.state == TERMINATED
                by_id[instance.id] = replace(
                    instance,
                    member=managed_member["name"],
                    address=managed_member["address"],
                    has_provider_tag=tagged,
                )
    terminated = [
        MemberInstance(managed_member["name"], managed_member["address"], instance_id, TERMINATED)
        for instance_id, managed_member in unmatched.items()
    ]
    return sorted([*by_id.values(), *terminated], key=lambda instance: (instance.member, instance.address))


def list_terminating_instances(account: Account, stack: Stack) -> list[MemberInstance]:
    """Return the stack's instances that are shutting down. In a zone that has failed, they may still be running."""
    filters = {
        f"tag:{PROVIDER_TAG}": [stack.get_output("Provider")],
        "instance-state-name": ["shutting-down"],
    }
    return [*_describe_instances(account, filters)]


def list_owned_instance_ids(account: Account, stack: Stack, nested: str = "") -> list[str]:
    """Return the IDs of the instances that CloudFormation created for the stack's members, except terminated ones.

    With ``nested``, return only the instances of the nested stack of that name. The tag ``etcd-resize:provider``
    cannot identify the instances, because another stack may use the same Lambda functions, and therefore the same
    tag.
    """
    stack_filter = {"tag:aws:cloudformation:stack-name": [nested or f"{stack.name}-Member*"]}
    return [
        instance.id for instance in _describe_instances(account, {**stack_filter, **NOT_TERMINATED_FILTER})
    ]


def delete_orphaned_member_stacks(account: Account, stack: Stack, *, include_owned: bool = False) -> bool:
    """Delete the member stacks that a rollback could not delete, and return whether there were any to delete.

    This also deletes their instances, network interfaces and DNS records. These stacks are no longer resources of
    the parent stack, but they block its deletion. A stack is skipped while its instance has termination protection,
    because its member may still vote. With ``include_owned``, also delete the member stacks that the parent still
    owns and failed to delete.
    """
    client, ec2 = account.client("cloudformation"), account.client("ec2")
    unprotected_stacks = [
        nested
        for nested in _find_member_stacks_that_failed_to_delete(client, stack, include_owned=include_owned)
        if not any(
            _is_protection_enabled(ec2, instance, "DisableApiTermination")
            for instance in list_owned_instance_ids(account, stack, parse_stack_name(nested))
        )
    ]
    for nested in unprotected_stacks:
        for mode in ("STANDARD", "FORCE_DELETE_STACK"):  # Force it if the functions are gone.
            client.delete_stack(StackName=nested, DeletionMode=mode)
            with suppress(WaiterError):
                client.get_waiter("stack_delete_complete").wait(StackName=nested, WaiterConfig={"Delay": 5})
                break
    return bool(unprotected_stacks)


def _find_member_stacks_that_failed_to_delete(client: Any, stack: Stack, *, include_owned: bool) -> list[str]:
    """Return the IDs of the stack's nested stacks whose deletion has failed.

    A nested stack that is still a resource of the parent is included only with ``include_owned``.
    """
    summaries = paginate(client, "list_stacks", "StackSummaries", StackStatusFilter=["DELETE_FAILED"])
    failed = [summary["StackId"] for summary in summaries]
    owned = {resource.get("PhysicalResourceId") for resource in list_stack_resources(client, stack.id)}
    return [
        nested
        for nested in failed
        if is_nested_stack(stack.id, nested) and (include_owned or nested not in owned)
    ]


def _describe_instances(account: Account, filters: Mapping[str, Sequence[str]]) -> Iterator[MemberInstance]:
    for description in find_instances(account.client("ec2"), filters):
        name, address = parse_tags(description).get("Name", ""), description.get("PrivateIpAddress", "")
        yield MemberInstance(
            name,
            address,
            description["InstanceId"],
            description["State"]["Name"],
            _get_seconds_since_restart(description),
            zone=description.get("Placement", {}).get("AvailabilityZone", ""),
            launched_at=description["LaunchTime"].timestamp(),
            state_reason=description.get("StateReason", {}).get("Code", ""),
            state_changed_at=parse_state_transition_time(description.get("StateTransitionReason", "")),
        )


def parse_state_transition_time(reason: str) -> float | None:
    """Return the time in a text like ``User initiated (2026-01-31 12:00:00 GMT)``, or None if it has none.

    EC2 reports the time of a stop only in this text, whose format it does not promise.
    """
    if match := re.search(r"\((.+) (?:GMT|UTC)\)", reason):
        with suppress(ValueError):
            return datetime.fromisoformat(match[1]).replace(tzinfo=UTC).timestamp()
    return None


def _get_seconds_since_restart(instance: Mapping[str, Any]) -> float:
    """Return the seconds since an instance was stopped and started again, or infinity if it never was.

    A start resets the launch time of the instance, but not the attach time of its volumes.
    """
    launch_time = instance["LaunchTime"]
    volumes = [device.get("Ebs", {}) for device in instance.get("BlockDeviceMappings", ())]
    attach_times = [volume["AttachTime"] for volume in volumes if "AttachTime" in volume]
    if launch_time - min(attach_times, default=launch_time) < VOLUME_ATTACH_WINDOW:
        return float("inf")
    return float((datetime.now(UTC) - launch_time).total_seconds())


def get_instance_id(account: Account, stack: Stack, member: str) -> str:
    """Return the ID of a member's instance. Raise CommandError unless the member has exactly one instance."""
    candidates = list_instances(account, stack, member)
    if len(candidates) != 1:
        problem = (
            "is being replaced now: wait until that has finished"
            if candidates
            else "has no instance: run etcd-resize status"
        )
        raise CommandError(f"{member} {problem}")
    return candidates[0].id


def stop_and_start_instance(account: Account, instance: str, user_data: bytes | None = None) -> None:
    """Stop and start an instance, which keeps its data but may move it to another host.

    ``user_data`` replaces the instance's UserData. Even if a step fails, the instance is started again with its
    previous protection, unless it hangs in the state ``stopping``. Raise CommandError if EC2 is unable to stop or
    start the instance.
    """
    try:
        stop_instance(account, instance)
        if user_data is not None:
            account.client("ec2").modify_instance_attribute(
                InstanceId=instance, UserData={"Value": user_data}
            )
    except BaseException as error:
        code = power_failures.classify_error(error)
        if code == power_failures.TIMEOUT_CODE:
            raise CommandError(
                f"EC2 has not stopped {instance} in time, so it was not started again. {ZONE_FAILURE_ADVICE}"
            ) from error
        if not code:
            start_instance(account, instance)
            raise
        # The stop may have begun despite the error. EC2 also accepts the start of an instance that has never
        # stopped, so this start must not erase the record of the failed stop.
        with suppress(ClientError):
            _request_start(account, instance)
        raise CommandError(f"EC2 could not restart {instance} ({code}). {ZONE_FAILURE_ADVICE}") from error
    try:
        start_instance(account, instance)
    except ClientError as error:
        if not (code := power_failures.classify_error(error)):
            raise
        raise CommandError(f"EC2 could not start {instance} ({code}). {ZONE_FAILURE_ADVICE}") from error


def start_instance(account: Account, instance: str) -> None:
    """Start an instance, without waiting until it has booted."""
    with power_failures.record(instance, "start"):
        _request_start(account, instance)


def _request_start(account: Account, instance: str) -> None:
    """Ask EC2 to start an instance, and retry while the instance is still stopping."""
    ec2 = account.client("ec2")
    _retry_on_error_codes(lambda: ec2.start_instances(InstanceIds=[instance]), "IncorrectInstanceState")


def stop_instance(account: Account, instance: str, timeout_seconds: float = STOP_TIMEOUT_SECONDS) -> None:
    """Stop an instance and wait until it has stopped. Its stop protection is lifted only temporarily."""
    ec2 = account.client("ec2")
    with power_failures.record(instance, "stop"), _suspend_stop_protection(ec2, instance):
        retryable_codes = ("OperationNotPermitted", "UnsupportedOperation")
        _retry_on_error_codes(lambda: ec2.stop_instances(InstanceIds=[instance]), *retryable_codes)
        waiter_config = {"Delay": 5, "MaxAttempts": int(timeout_seconds // 5) + 1}
        ec2.get_waiter("instance_stopped").wait(InstanceIds=[instance], WaiterConfig=waiter_config)


@contextmanager
def _suspend_stop_protection(ec2: Any, instance: str) -> Iterator[None]:
    """Disable an instance's stop protection during the ``with`` block, and enable it afterwards.

    The stack always enables the stop protection and the termination protection together. An instance that has only
    the termination protection is therefore left over from an interrupted command, and gets both again. An instance
    that has neither stays unprotected.
    """
    if not any(
        _is_protection_enabled(ec2, instance, name) for name in ("DisableApiStop", "DisableApiTermination")
    ):
        yield
        return
    set_stop_protection(ec2, instance, is_enabled=False)
    try:
        yield
    finally:
        set_stop_protection(ec2, instance, is_enabled=True)


def set_stop_protection(ec2: Any, instance: str, *, is_enabled: bool) -> None:
    """Change an instance's stop protection, unless EC2 refuses because the instance hangs between two states."""
    try:
        ec2.modify_instance_attribute(InstanceId=instance, DisableApiStop={"Value": is_enabled})
    except ClientError as error:
        if get_error_code(error) != "IncorrectInstanceState":
            raise


def _retry_on_error_codes(call: Callable[[], object], *codes: str) -> None:
    """Make an EC2 call, and retry it for up to a minute while it fails with one of these error codes.

    EC2 returns such errors while a previous change has not taken effect yet.
    """
    deadline = time.monotonic() + EC2_CHANGE_TIMEOUT_SECONDS
    while True:
        try:
            call()
        except ClientError as error:
            if get_error_code(error) not in codes or time.monotonic() > deadline:
                raise
            time.sleep(3)
        else:
            return


def disable_instance_protection(ec2: Any, instances: Iterable[str]) -> None:
    """Disable the stop and termination protection of the instances, and wait until EC2 reports the change."""
    attributes = [
        (instance, name) for instance in instances for name in ("DisableApiStop", "DisableApiTermination")
    ]
    for instance, name in attributes:
        ec2.modify_instance_attribute(InstanceId=instance, **{name: {"Value": False}})
    poll_until(
        lambda: not any(_is_protection_enabled(ec2, *attribute) for attribute in attributes),
        EC2_CHANGE_TIMEOUT_SECONDS,
    )


def _is_protection_enabled(ec2: Any, instance: str, name: str) -> bool:
    attribute = name[0].lower() + name[1:]
    response = ec2.describe_instance_attribute(InstanceId=instance, Attribute=attribute)
    return bool(response[name]["Value"])


def list_firing_alarms(account: Account, stack: Stack) -> dict[str, str]:
    """Return the stack's CloudWatch alarms that are firing, as a mapping from logical ID to alarm name.

    The mapping is empty if the user may not list alarms.
    """
    prefix = f"{stack.name}-Watch-"
    query = {"AlarmNamePrefix": prefix, "StateValue": "ALARM"}
    names: list[str] = []
    with suppress(ClientError):
        firing = paginate(account.client("cloudwatch"), "describe_alarms", "MetricAlarms", **query)
        names = sorted(alarm["AlarmName"] for alarm in firing)
    return {short[0]: name for name in names if (short := re.search(r"\w+Alarm", name.removeprefix(prefix)))}


def list_disabled_schedules(account: Account, stack: Stack) -> list[str]:
    """Return the disabled EventBridge rules of the stack's functions, or none if the user may not list them."""
    own_rule_pattern = re.compile(rf"{re.escape(stack.name)}-(etcd-health$|Provider|Watch-)")
    with suppress(ClientError):
        rules = paginate(account.client("events"), "list_rules", "Rules", NamePrefix=f"{stack.name}-")
        return [
            rule["Name"]
            for rule in rules
            if own_rule_pattern.match(rule["Name"]) and rule["State"] == "DISABLED"
        ]
    return []


def list_snapshots(account: Account, stack: Stack) -> dict[str, str]:
    """Return a mapping from the S3 URI of each snapshot to a text with its time and size, oldest first."""
    bucket, prefix = stack.get_output("SnapshotsBucket"), f"{stack.cluster_name}/snapshots/"
    objects = paginate(account.client("s3"), "list_objects_v2", "Contents", Bucket=bucket, Prefix=prefix)
    sorted_objects = sorted((entry["LastModified"], entry["Key"], entry["Size"]) for entry in objects)
    return {
        f"s3://{bucket}/{key}": f"{modified.astimezone():%Y-%m-%d %H:%M:%S}  {size / 1024**2:8.1f} MiB"
        for modified, key, size in sorted_objects
    }
