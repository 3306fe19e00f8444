"""Stop, or keep track of, the instances of an old cluster that EC2 could not stop during a repair or restore."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor

from botocore.exceptions import BotoCoreError, ClientError, WaiterError

from etcd_resize.aws import format_tags
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.planning.recovery.fencing import ABANDONED_TAG
from etcd_resize_cli.cloud.ec2 import instance_power, power_failures
from etcd_resize_cli.cloud.ec2.power_failures import STOP_TIMEOUT_SECONDS
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.confirmation.terms import Consequence
from etcd_resize_cli.diagnosis.checks.quorum import find_unfenced_instances
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.repair.planned_repairs import Repair
from etcd_resize_cli.terminal.output import print_text

FAILED_ZONE_STOP_TIMEOUT_SECONDS = 15.0
"""How long to wait for a stop if AWS reports that the zone has failed, or if the last stop has failed."""


def choose_stop_timeout(instance: MemberInstance, failed_zones: Collection[str]) -> float:
    """Return how many seconds an instance may take to stop before it counts as one that EC2 cannot stop."""
    is_hopeless = power_failures.is_stop_hopeless(instance, failed_zones)
    return FAILED_ZONE_STOP_TIMEOUT_SECONDS if is_hopeless else STOP_TIMEOUT_SECONDS


def permit_automatic_stop(account: Account, instances: Collection[MemberInstance]) -> Iterator[str]:
    """Allow the health function to stop these instances later, and yield a warning for each step that EC2 refuses."""
    ec2 = account.client("ec2")
    for instance in instances:
        try:
            ec2.create_tags(Resources=[instance.id], Tags=format_tags({ABANDONED_TAG: "true"}))
            instance_power.set_stop_protection(ec2, instance.id, is_enabled=False)
        except (BotoCoreError, ClientError) as error:
            denials.dismiss(error)
            yield (
                f"The stack may be unable to stop {instance.label} by itself ({error}). Run etcd-resize repair as soon"
                " as its zone works again."
            )


def plan_stopping_abandoned_instances(account: Account, situation: Situation) -> Iterator[Repair]:
    """Yield a repair that stops the abandoned instances which are running.

    The repair is not offered while it is known to be futile, unless the cluster does not work either. Nor is it offered
    while no member belongs to a newer cluster, because the repair may then continue from these very instances.
    """
    report = situation.report
    if report.managed and all(member.name in report.abandoned for member in report.managed):
        return

    futile_zones = situation.failed_zones if situation.report.has_quorum else ()
    instances = [
        instance
        for instance in find_unfenced_instances(situation)
        if instance.state == "running" and instance.zone not in futile_zones
    ]

    if instances:
        labels = ", ".join(instance.label for instance in instances)
        yield Repair(
            f"stop {labels}, which may still run the old cluster",
            lambda: _stop_abandoned_instances(account, instances, situation.failed_zones),
            [Consequence("stop", instance.id, instance.label) for instance in instances],
            reason="an abandoned instance is running",
        )


def _stop_abandoned_instances(
    account: Account, instances: Collection[MemberInstance], failed_zones: Collection[str]
) -> None:
    """Stop the instances concurrently, and report those that EC2 still cannot stop.

    Such an instance is not an error, because the other repairs must go on.
    """

    def try_stop(instance: MemberInstance) -> bool:
        try:
            instance_power.stop_instance(account, instance.id, choose_stop_timeout(instance, failed_zones))
        except (ClientError, WaiterError) as error:
            if not power_failures.classify_error(error):
                raise
            # The stop protection is on again, and would keep the health function from stopping the instance.
            for warning in permit_automatic_stop(account, [instance]):
                print_text(warning)
            return False
        return True

    with ThreadPoolExecutor(len(instances)) as pool:
        results = zip(instances, pool.map(try_stop, instances), strict=True)
        running = sorted(instance.label for instance, has_stopped in results if not has_stopped)
    if running:
        print_text(f"EC2 still cannot stop {', '.join(running)}.")
