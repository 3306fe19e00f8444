"""Probe whether the service role can launch an instance with a KMS key, and delete what EC2 no longer lists."""

from __future__ import annotations

import time

from botocore.exceptions import ClientError

from etcd_resize.aws import find_instances
from etcd_resize_cli.cloud.stack_watcher import poll_until
from etcd_resize_cli.deployment.release_template import get_parameter_defaults
from playground.client.account import PlaygroundError
from scripts.aws_trial.account import PROGRESS_INTERVAL_SECONDS
from scripts.aws_trial.checks import CheckResult, check_response_contains
from scripts.aws_trial.context import TRIAL_DIR, TrialContext
from scripts.aws_trial.observations import Probe, TrialObservations

UNLISTED_TIMEOUT_SECONDS = 90 * 60.0
"""How long after its termination the trial waits for EC2 to drop an instance, which usually takes an hour."""


def start_unlisted_instance_probe(trial: TrialContext, role_arn: str, vpc: str, subnet: str) -> None:
    """Create the stack of instance.yaml, and remove its EC2 resources behind CloudFormation's back.

    Their tags disappear with them. The service role then relies on the absence of ec2:InstanceType and ec2:Vpc to
    delete the stack.
    """
    _create_instance_stack(trial, role_arn, vpc, subnet)

    ec2, ids = trial.account.client("ec2"), trial.account.get_physical_ids(trial.resources.instance_stack)
    try:
        ec2.terminate_instances(InstanceIds=[ids["Instance"]])
    except ClientError:  # The cluster needs the vCPUs of this instance.
        trial.account.delete_stack(trial.resources.instance_stack)
        raise
    trial.terminated_instance = ids["Instance"], time.monotonic()

    ec2.delete_network_interface(NetworkInterfaceId=ids["NetworkInterface"])
    ec2.delete_security_group(GroupId=ids["SecurityGroup"])


def _create_instance_stack(trial: TrialContext, role_arn: str, vpc: str, subnet: str) -> None:
    """Create the stack with the service role, and record whether its instance starts with a customer managed key."""
    image_parameter = get_parameter_defaults()["ImageId"]
    image_id = trial.account.client("ssm").get_parameter(Name=image_parameter)["Parameter"]["Value"]
    (image,) = trial.account.client("ec2").describe_images(ImageIds=[image_id])["Images"]
    parameters = {
        "ImageId": image_parameter,
        "InstanceType": trial.layout.instance_type,
        "RoleArn": role_arn,
        "RootDevice": image["RootDeviceName"],
        "SubnetId": subnet,
        "VpcId": vpc,
    }

    try:
        trial.account.create_stack(
            trial.resources.instance_stack, TRIAL_DIR / "instance.yaml", parameters, RoleARN=role_arn
        )
    except PlaygroundError as error:
        trial.facts.launch_with_volume_key = str(error)
        raise
    trial.facts.launch_with_volume_key = "CREATE_COMPLETE"


def finish_unlisted_instance_probe(trial: TrialContext) -> None:
    """Wait until EC2 no longer lists the terminated instance, delete its stack, and record the outcome."""
    if trial.terminated_instance is None:
        return
    instance, terminated_at = trial.terminated_instance
    with trial.time_phase("wait until EC2 drops a terminated instance, about an hour after the trial began"):
        is_unlisted = poll_until(
            lambda: not any(find_instances(trial.account.client("ec2"), {"instance-id": [instance]})),
            terminated_at + UNLISTED_TIMEOUT_SECONDS - time.monotonic(),
            PROGRESS_INTERVAL_SECONDS,
        )
    if not is_unlisted:
        trial.record_skip(
            Probe.UNLISTED_INSTANCE,
            f"EC2 still listed it after {UNLISTED_TIMEOUT_SECONDS / 60:.0f} minutes",
        )
        return
    status = trial.account.delete_stack(trial.resources.instance_stack)
    trial.facts.unlisted_instance_deletion = (
        f"{status} {trial.account.get_failure_reason(trial.resources.instance_stack)}"
    )


def check_unlisted_instance_deleted(facts: TrialObservations) -> CheckResult | None:
    return check_response_contains(facts.unlisted_instance_deletion, "DELETE_COMPLETE")


def check_instance_starts_with_volume_key(facts: TrialObservations) -> CheckResult | None:
    return check_response_contains(facts.launch_with_volume_key, "CREATE_COMPLETE")
