"""Probe whether the service role can delete the stack of an instance that EC2 no longer lists."""

from __future__ import annotations

import time

from botocore.exceptions import ClientError

from etcd_resize.aws import find_instances
from etcd_resize_cli.cloud.stack_watcher import poll_until
from etcd_resize_cli.deployment.release_template import get_parameter_defaults
from scripts.aws_trial.account import PROGRESS_INTERVAL_SECONDS
from scripts.aws_trial.checks import CheckResult, check_response_contains
from scripts.aws_trial.context import TRIAL_DIR, TrialContext
from scripts.aws_trial.observations import Probe, TrialObservations
from scripts.aws_trial.resources import INSTANCE_STACK_NAME

UNLISTED_TIMEOUT_SECONDS = 90 * 60.0
"""How long after its termination the trial waits for EC2 to drop an instance, which usually takes an hour."""


def start_unlisted_instance_probe(trial: TrialContext, role_arn: str, subnet: str) -> None:
    """Create a stack with one instance, and terminate that instance behind CloudFormation's back.

    The service role may terminate only instances with CloudFormation's tag. When EC2 drops a terminated instance,
    the tag disappears with it, so the stack's deletion could be denied.
    """
    ec2, image = trial.account.client("ec2"), get_parameter_defaults()["ImageId"]
    parameters = {"ImageId": image, "InstanceType": trial.layout.instance_type, "SubnetId": subnet}
    trial.account.create_stack(INSTANCE_STACK_NAME, TRIAL_DIR / "instance.yaml", parameters, RoleARN=role_arn)
    instance = trial.account.get_physical_ids(INSTANCE_STACK_NAME)["Instance"]
    try:
        ec2.terminate_instances(InstanceIds=[instance])
    except ClientError:  # The cluster needs the vCPUs of this instance.
        trial.account.delete_stack(INSTANCE_STACK_NAME)
        raise
    trial.terminated_instance = instance, time.monotonic()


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
    status = trial.account.delete_stack(INSTANCE_STACK_NAME)
    trial.facts.unlisted_instance_deletion = (
        f"{status} {trial.account.get_failure_reason(INSTANCE_STACK_NAME)}"
    )


def check_unlisted_instance_deleted(facts: TrialObservations) -> CheckResult | None:
    return check_response_contains(facts.unlisted_instance_deletion, "DELETE_COMPLETE")
