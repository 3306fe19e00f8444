"""Stop and start EC2 instances, and change their stop and termination protection."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import product
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws import find_instances, get_error_code
from etcd_resize.model.aws.instances import TERMINATED
from etcd_resize_cli.cloud.ec2 import power_failures
from etcd_resize_cli.cloud.ec2.power_failures import STOP_TIMEOUT_SECONDS
from etcd_resize_cli.cloud.session import outages
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.stack_watcher import poll_until
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.terminal.output import print_to_stderr

EC2_CHANGE_TIMEOUT_SECONDS = 60.0
"""How long EC2 may take to apply a change to an instance's state or protection."""
PROTECTION_ATTRIBUTES = ("DisableApiStop", "DisableApiTermination")
ZONE_FAILURE_ADVICE = "Its availability zone may have failed, or may lack capacity: run etcd-resize status"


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
    with outages.retry_each_call():  # A lost connection must not leave the instance stopped.
        _retry_on_error_codes(lambda: ec2.start_instances(InstanceIds=[instance]), "IncorrectInstanceState")


def stop_instance(account: Account, instance: str, timeout_seconds: float = STOP_TIMEOUT_SECONDS) -> None:
    """Stop an instance and wait until it has stopped. Its stop protection is lifted only temporarily."""
    ec2 = account.client("ec2")
    with power_failures.record(instance, "stop"), _suspend_stop_protection(ec2, instance):
        retryable_codes = ("OperationNotPermitted", "UnsupportedOperation")
        _retry_on_error_codes(lambda: ec2.stop_instances(InstanceIds=[instance]), *retryable_codes)
        waiter_config = {"Delay": 5, "MaxAttempts": int(timeout_seconds // 5) + 1}
        with outages.retry_each_call():
            ec2.get_waiter("instance_stopped").wait(InstanceIds=[instance], WaiterConfig=waiter_config)


@contextmanager
def _suspend_stop_protection(ec2: Any, instance: str) -> Iterator[None]:
    """Disable an instance's stop protection during the ``with`` block, and enable it afterwards.

    The stack always enables the stop protection and the termination protection together. An instance that has only
    the termination protection is therefore left over from an interrupted command, and gets both again. An instance
    that has neither stays unprotected.
    """
    if not any(is_protection_enabled(ec2, instance, name) for name in PROTECTION_ATTRIBUTES):
        yield
        return

    set_stop_protection(ec2, instance, is_enabled=False)
    try:
        yield
    finally:
        try:
            with outages.retry_each_call():
                set_stop_protection(ec2, instance, is_enabled=True)
        except ClientError as error:
            if not power_failures.classify_error(error):
                raise
            # This error would pass for a failed stop, after which nothing starts the instance again.
            print_to_stderr(f"Warning: {instance} may have lost its stop protection: {error}")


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


def are_terminated(ec2: Any, instances: list[str]) -> bool:
    """Return whether all these instances are terminated. EC2 lists a terminated instance for only about an hour."""
    listed = find_instances(ec2, {"instance-id": instances})
    return all(instance["State"]["Name"] == TERMINATED for instance in listed)


def disable_instance_protection(ec2: Any, instances: Iterable[str]) -> None:
    """Disable the stop and termination protection of the instances, and wait until EC2 reports the change."""
    attributes = list(product(instances, PROTECTION_ATTRIBUTES))
    for instance, name in attributes:
        ec2.modify_instance_attribute(InstanceId=instance, **{name: {"Value": False}})
    poll_until(
        lambda: not any(is_protection_enabled(ec2, *attribute) for attribute in attributes),
        EC2_CHANGE_TIMEOUT_SECONDS,
    )


def list_enabled_protections(ec2: Any, instances: Iterable[str]) -> list[tuple[str, str]]:
    """Return the instance and the name of the attribute for each protection that is enabled."""
    attributes = product(instances, PROTECTION_ATTRIBUTES)
    return [attribute for attribute in attributes if is_protection_enabled(ec2, *attribute)]


def restore_protections(ec2: Any, protections: Iterable[tuple[str, str]]) -> None:
    """Enable the result of ``list_enabled_protections`` again. A failure is a warning, so that the others follow."""
    for instance, name in protections:
        try:
            ec2.modify_instance_attribute(InstanceId=instance, **{name: {"Value": True}})
        except (BotoCoreError, ClientError) as error:
            print_to_stderr(f"Warning: {instance} may have lost its protection {name}: {error}")


def is_protection_enabled(ec2: Any, instance: str, name: str) -> bool:
    """Return whether an instance has the protection ``DisableApiStop`` or ``DisableApiTermination``."""
    attribute = name[0].lower() + name[1:]
    response = ec2.describe_instance_attribute(InstanceId=instance, Attribute=attribute)
    return bool(response[name]["Value"])
