"""The members of a stack: the parameters that replace them, their instances, alarms and snapshots."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

from botocore.exceptions import ClientError, WaiterError

from etcd_resize.aws import PRESENT, PROVIDER, code, entries, instances_with, tags_of
from etcd_resize.aws.apis import resources_of
from etcd_resize.errors import Missing
from etcd_resize.etcd.releases import of_machine
from etcd_resize.model.records import AUTOMATIC, KeptSettings, child_of, stack_name
from etcd_resize.model.serialization import from_dict, parse_json_object
from etcd_resize.model.specs import TERMINATED
from etcd_resize.planning.replacing import next_replacement
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.cloud.watching import patiently
from etcd_resize_cli.diagnosis.findings import Instance
from etcd_resize_cli.problem import Failed

STOP_SECONDS = 60.0
"""How long EC2 may take to apply a change of an instance's state or protection."""
BOOT = timedelta(minutes=1)
"""The volumes of a new instance are attached within this time."""


def replacement(account: Account, stack: Stack, members: Iterable[str]) -> dict[str, str]:
    """The parameters that replace these members, or all if none is named.

    Raises Failed for a member that does not exist. A later deploy with the earlier parameters replaces nobody. But if
    release 0.4 or older has deployed the stack, or if the user may not read the bucket, it does.
    """
    requested, commands = {*members}, _pairs(stack.output("ReplaceOne"))
    numbers = {f"{stack.cluster}-{name.removeprefix('Replace')}": name for name in commands}
    if missing := sorted(requested - numbers.keys()):
        raise Failed(f"there is no member {', '.join(missing)}: the members are {', '.join(numbers)}")
    if AUTOMATIC in stack.parameters and (stored := _settings(account, stack)):
        chosen = [int(numbers[name].removeprefix("Replace")) for name in sorted(requested)]
        return next_replacement(stack.parameters, stored.markers, chosen)
    if not requested:
        return _pairs(stack.output("ReplaceAll"))
    return {numbers[name]: commands[numbers[name]] for name in requested}


def architecture(account: Account, stack: Stack) -> str:
    """The CPU architecture of new members, as in the names of etcd's archives; empty if it is not known."""
    stored = _settings(account, stack)
    return of_machine("{arch}", stored.architecture) if stored else ""


def _settings(account: Account, stack: Stack) -> KeptSettings | None:
    """The stored settings; None if the user may not read the bucket. Raises Failed if somebody has deleted them."""
    s3, key = account.client("s3"), f"{stack.prefix}/settings.json"
    try:
        stored = s3.get_object(Bucket=stack.output("SnapshotsBucket"), Key=key)["Body"].read()
    except s3.exceptions.NoSuchKey as missing:
        raise Failed(str(Missing(key))) from missing
    except ClientError as refused:
        if code(refused) != "AccessDenied":
            raise
        return None
    return from_dict(KeptSettings, parse_json_object(stored, key), key)


def _pairs(output: str) -> dict[str, str]:
    return dict(re.findall(r"(\w+)=(\S+)", output))


def instances(
    account: Account, stack: Stack, member: str = "", managed: Iterable[Mapping[str, str]] = ()
) -> list[Instance]:
    """The instances of the stack, or those of one member: two while it is replaced.

    The stack's tag finds them. ``managed``: members of the health report, whose instances are described in any case.
    """
    tags = {f"tag:{PROVIDER}": [stack.output("Provider")], **({"tag:Name": [member]} if member else {})}
    described = {instance.id: instance for instance in _instances(account, {**tags, **PRESENT})}
    names = {own["instance"]: own for own in managed if own["instance"] not in described}
    if names:
        for instance in _instances(account, {"instance-id": [*names]}):
            if own := names.pop(instance.id, None):
                tagged = instance.state == TERMINATED
                described[instance.id] = replace(
                    instance, member=own["name"], address=own["address"], tagged=tagged
                )
    terminated = [
        Instance(own["name"], own["address"], identity, TERMINATED) for identity, own in names.items()
    ]
    return sorted(
        [*described.values(), *terminated], key=lambda instance: (instance.member, instance.address)
    )


def owned_instances(account: Account, stack: Stack, nested: str = "") -> list[str]:
    """The IDs of the instances that are deleted with the stack, or with one ``nested`` stack of a member.

    Another stack may use the same functions, so its instances have the same tag.
    """
    named = {"tag:aws:cloudformation:stack-name": [nested or f"{stack.name}-Member*"]}
    return [instance.id for instance in _instances(account, {**named, **PRESENT})]


def delete_left_over(account: Account, stack: Stack, *, also_own: bool = False) -> bool:
    """Delete the stacks of members that a rollback could not delete, with their instances, interfaces and names.

    They are not resources of the stack any more, and it cannot be deleted as long as they exist. While EC2 protects an
    instance, its member may vote, so its stack stays. Returns whether any was deleted. ``also_own``: also
    those that the stack still has, and could not delete.
    """
    client, ec2 = account.client("cloudformation"), account.client("ec2")
    free = [
        nested
        for nested in _left_over(client, stack, also_own=also_own)
        if not any(
            _is_protected(ec2, instance, "DisableApiTermination")
            for instance in owned_instances(account, stack, stack_name(nested))
        )
    ]
    for nested in free:
        for mode in ("STANDARD", "FORCE_DELETE_STACK"):  # the latter if the stack's functions are gone
            client.delete_stack(StackName=nested, DeletionMode=mode)
            with suppress(WaiterError):
                client.get_waiter("stack_delete_complete").wait(StackName=nested, WaiterConfig={"Delay": 5})
                break
    return bool(free)


def _left_over(client: Any, stack: Stack, *, also_own: bool) -> list[str]:
    summaries = entries(client, "list_stacks", "StackSummaries", StackStatusFilter=["DELETE_FAILED"])
    failed = [summary["StackId"] for summary in summaries]
    owned = {resource.get("PhysicalResourceId") for resource in resources_of(client, stack.id)}
    return [nested for nested in failed if child_of(stack.id, nested) and (also_own or nested not in owned)]


def _instances(account: Account, criteria: Mapping[str, Sequence[str]]) -> Iterator[Instance]:
    for described in instances_with(account.client("ec2"), criteria):
        name, address = tags_of(described).get("Name", ""), described.get("PrivateIpAddress", "")
        yield Instance(
            name, address, described["InstanceId"], described["State"]["Name"], _restarted(described)
        )


def _restarted(instance: Mapping[str, Any]) -> float:
    """Seconds since the instance was started again. A start changes its launch time, and not that of its volumes."""
    started = instance["LaunchTime"]
    volumes = [device.get("Ebs", {}) for device in instance.get("BlockDeviceMappings", ())]
    created = [volume["AttachTime"] for volume in volumes if "AttachTime" in volume]
    if started - min(created, default=started) < BOOT:
        return float("inf")
    return float((datetime.now(UTC) - started).total_seconds())


def instance_of(account: Account, stack: Stack, member: str) -> str:
    """The instance of a member. Raises Failed if it has none, or two."""
    candidates = instances(account, stack, member)
    if len(candidates) != 1:
        problem = (
            "is being replaced now: wait until that has ended"
            if candidates
            else "has no instance: run etcd-resize status"
        )
        raise Failed(f"{member} {problem}")
    return candidates[0].id


def restart(account: Account, instance: str, user_data: bytes | None = None) -> None:
    """Stop and start an instance, which can bring it to another host. Its data stays.

    If a step fails, the instance is still started again, with the same protection as before. ``user_data`` replaces the
    instance's UserData.
    """
    ec2 = account.client("ec2")
    try:
        stop(account, instance)
        if user_data is not None:
            ec2.modify_instance_attribute(InstanceId=instance, UserData={"Value": user_data})
    finally:
        _insist(lambda: ec2.start_instances(InstanceIds=[instance]), "IncorrectInstanceState")


def stop(account: Account, instance: str) -> None:
    """Stop an instance. EC2 protects it as before."""
    ec2 = account.client("ec2")
    with _unprotected(ec2, instance):
        refusals = ("OperationNotPermitted", "UnsupportedOperation")
        _insist(lambda: ec2.stop_instances(InstanceIds=[instance]), *refusals)
        # one that hangs is stopped by force after some minutes
        patience = {"Delay": 5, "MaxAttempts": 120}
        ec2.get_waiter("instance_stopped").wait(InstanceIds=[instance], WaiterConfig=patience)


@contextmanager
def _unprotected(ec2: Any, instance: str) -> Iterator[None]:
    """Turn off stop protection for a while. The instances of voting members have it."""
    if not _is_protected(ec2, instance, "DisableApiStop"):
        yield
        return
    ec2.modify_instance_attribute(InstanceId=instance, DisableApiStop={"Value": False})
    try:
        yield
    finally:
        ec2.modify_instance_attribute(InstanceId=instance, DisableApiStop={"Value": True})


def _insist(call: Callable[[], object], *codes: str) -> None:
    """Repeat a call while EC2 refuses it with one of these codes, because EC2 has not applied the last change yet."""
    deadline = time.monotonic() + STOP_SECONDS
    while True:
        try:
            call()
        except ClientError as error:
            if code(error) not in codes or time.monotonic() > deadline:
                raise
            time.sleep(3)
        else:
            return


def release(ec2: Any, instances: Iterable[str]) -> None:
    """Turn off stop and termination protection of these instances, and wait until EC2 shows this."""
    attributes = [
        (instance, name) for instance in instances for name in ("DisableApiStop", "DisableApiTermination")
    ]
    for instance, name in attributes:
        ec2.modify_instance_attribute(InstanceId=instance, **{name: {"Value": False}})
    patiently(lambda: not any(_is_protected(ec2, *attribute) for attribute in attributes), STOP_SECONDS)


def _is_protected(ec2: Any, instance: str, name: str) -> bool:
    attribute = name[0].lower() + name[1:]
    shown = ec2.describe_instance_attribute(InstanceId=instance, Attribute=attribute)
    return bool(shown[name]["Value"])


def alarms(account: Account, stack: Stack) -> dict[str, str]:
    """The stack's alarms in the state ALARM, by their short names; none if the user has no right to see them."""
    prefix = f"{stack.name}-Watch-"
    query = {"AlarmNamePrefix": prefix, "StateValue": "ALARM"}
    names: list[str] = []
    with suppress(ClientError):
        firing = entries(account.client("cloudwatch"), "describe_alarms", "MetricAlarms", **query)
        names = sorted(alarm["AlarmName"] for alarm in firing)
    return {short[0]: name for name in names if (short := re.search(r"\w+Alarm", name.removeprefix(prefix)))}


def idle_schedules(account: Account, stack: Stack) -> list[str]:
    """The rules that run the stack's functions, and that somebody has disabled; none if the user may not see them."""
    own = re.compile(rf"{re.escape(stack.name)}-(etcd-health$|Provider|Watch-)")
    with suppress(ClientError):
        rules = entries(account.client("events"), "list_rules", "Rules", NamePrefix=f"{stack.name}-")
        return [rule["Name"] for rule in rules if own.match(rule["Name"]) and rule["State"] == "DISABLED"]
    return []


def snapshots(account: Account, stack: Stack) -> dict[str, str]:
    """The time and the size of each snapshot in the bucket, by its URI. The newest comes last."""
    bucket, prefix = stack.output("SnapshotsBucket"), f"{stack.cluster}/snapshots/"
    listed = entries(account.client("s3"), "list_objects_v2", "Contents", Bucket=bucket, Prefix=prefix)
    stored = sorted((entry["LastModified"], entry["Key"], entry["Size"]) for entry in listed)
    return {
        f"s3://{bucket}/{key}": f"{at.astimezone():%Y-%m-%d %H:%M:%S}  {size / 1024**2:8.1f} MiB"
        for at, key, size in stored
    }
