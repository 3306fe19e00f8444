"""Repairs of a cluster that answers: what keeps its functions from working, and what only etcd's API can mend."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from botocore.exceptions import ClientError
from rich.console import Console

from etcd_resize.aws import PROVIDER, as_tags, instances_with
from etcd_resize.errors import REPAIR, Retryable
from etcd_resize.model.membership import CORRUPT, hex_id
from etcd_resize.model.records import RENEW
from etcd_resize.model.specs import TERMINATED
from etcd_resize.planning.rules import next_leader
from etcd_resize_cli.cloud import image_parameter
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack, invoke, named
from etcd_resize_cli.cloud.watching import Watcher, patiently
from etcd_resize_cli.diagnosis import findings, members
from etcd_resize_cli.diagnosis.findings import Situation
from etcd_resize_cli.problem import Failed
from etcd_resize_cli.repair.parts import Inventory
from etcd_resize_cli.repair.repairing import Repair, StoredState
from etcd_resize_cli.repair.restoring import confirm

ELECTION_SECONDS = 30.0
TERMINATION_SECONDS = 600.0


def repairs(account: Account, stack: Stack, situation: Situation) -> Iterator[Repair]:
    """What can be repaired in this situation. Nothing is changed yet."""
    if untagged := [instance for instance in situation.instances if not instance.tagged]:
        names = ", ".join(instance.label for instance in untagged)
        tags = as_tags({PROVIDER: stack.output("Provider")})
        ids = [instance.id for instance in untagged]
        yield Repair(
            f"put the tag {PROVIDER} back on the instances of {names}",
            lambda: account.client("ec2").create_tags(Resources=ids, Tags=tags),
        )
    for rule in situation.idle:
        yield Repair(f"enable the schedule {rule}", partial(account.client("events").enable_rule, Name=rule))
    if leader := findings.slow_leader(situation.report):
        yield Repair(
            f"let another member lead than {leader}, which is too slow",
            partial(_lead, account, stack, leader),
        )
    if left := findings.left_over(situation):
        names = ", ".join(instance.label for instance in left)
        ids = [instance.id for instance in left]
        yield Repair(
            f"delete the instances that a rollback has left without a member: {names}",
            partial(_delete_left_over, account, stack, ids),
        )
    if findings.concerned(situation.report, "revocation"):
        yield Repair("send the revocation list again", lambda: invoke(account, stack, "resize", RENEW))
    if situation.report.get("has_quorum"):
        yield from _repairs_of_etcd(account, stack, situation)


def _repairs_of_etcd(account: Account, stack: Stack, situation: Situation) -> Iterator[Repair]:
    unwanted = {
        member["id"]: f"{findings.label(member)} does not answer, and is not of this stack"
        for member in findings.removable(situation)
    }
    unwanted |= dict.fromkeys(
        filter(None, findings.concerned(situation.report, "corrupt")), "its data differ"
    )
    for identity, reason in unwanted.items():
        yield Repair(
            f"remove the member {identity}, because {reason}", partial(_remove, account, stack, identity)
        )
    if findings.concerned(situation.report, "no-space") and findings.has_free_space(situation.report):
        yield Repair(
            "defragment the databases one after the other, and turn off the alarm NOSPACE",
            lambda: invoke(account, stack, "upkeep", {"action": "defragment"}),
        )
    if findings.concerned(situation.report, "certificate"):
        yield Repair("renew the certificates", lambda: invoke(account, stack, "resize", RENEW))


def retries(account: Account, stack: Stack) -> Iterator[Repair]:
    """Let ``Provider`` renew the certificates if it has failed to, or else raise its error message."""
    if not (alarm := members.alarms(account, stack).get(findings.PROVIDER_ERRORS)):
        return

    def retry() -> None:
        invoke(account, stack, "resize", RENEW)
        with suppress(ClientError):  # without the right to do that, it ends within minutes
            account.client("cloudwatch").set_alarm_state(AlarmName=alarm, StateValue="OK", StateReason=REPAIR)

    yield Repair("renew the certificates, which has failed", retry)


def recreate_image_parameter(account: Account, stack: Stack, inventory: Inventory, *, asks: bool) -> bool:
    """Create the deleted SSM parameter of the image again, if that is possible. Return whether it was created."""
    parameter = inventory.deleted_image_parameter
    if not (parameter and parameter.can_be_recreated):
        return False
    print(f"- {parameter.problem}")
    if asks:
        confirm(stack.name)
    try:
        image_parameter.recreate_parameter(account, parameter)
    except ClientError as error:  # a lost quorum must not wait for this permission
        print(error)
        return False
    return True


def resume_healing(account: Account, stack: Stack, console: Console) -> None:
    """Run the scheduled health check now, and wait for the replacement that it may start.

    The stack would otherwise start it within a minute, and collide with the replacement that ``repair`` advises.
    """
    if stack.parameters.get("HealAfterMinutes", "0") == "0":
        return
    watcher = Watcher(account, stack, console)
    invoke(account, stack, "health", {})
    if named(account, stack.id).changes:
        console.print(f"{stack.name}: the stack can replace members again, and has begun an update.")
        watcher.until_rest()


def _delete_left_over(account: Account, stack: Stack, instances: list[str]) -> None:
    """The instances go first, because their stacks cannot delete a network interface that is in use."""
    ec2 = account.client("ec2")
    members.release(ec2, instances)
    ec2.terminate_instances(InstanceIds=instances)

    def have_ended() -> bool:
        return all(
            it["State"]["Name"] == TERMINATED for it in instances_with(ec2, {"instance-id": instances})
        )

    if not patiently(have_ended, TERMINATION_SECONDS):
        raise Failed(
            f"EC2 has not terminated {', '.join(instances)} yet: etcd-resize delete deletes the rest"
        )
    members.delete_left_over(account, stack)


def _lead(account: Account, stack: Stack, slow: str) -> None:
    """Move the leadership away from a member that is too slow for it. The others then have a quorum."""
    gateway = StoredState(account, stack).gateway()
    voters = {hex_id(member.id): member for member in gateway.view().voters}
    leader = voters.pop(slow)
    gateway.move_leader(leader, next_leader(member for member in voters.values() if member.health.reachable))
    patiently(lambda: gateway.view().has_quorum, ELECTION_SECONDS)


def _remove(account: Account, stack: Stack, identity: str) -> None:
    """Remove a member. The function inside the VPC refuses if the others would have no quorum."""
    gateway = StoredState(account, stack).gateway()
    view = gateway.view()
    for member in view.members:
        if hex_id(member.id) == identity:
            gateway.remove(member)

    def disarmed() -> bool:
        with suppress(Retryable):  # if the member was the leader, the others elect one first
            gateway.view()
            gateway.disarm(CORRUPT)
            return True
        return False

    if view.raised(CORRUPT) and not patiently(disarmed, ELECTION_SECONDS):
        raise Failed("the alarm CORRUPT is still on: run etcd-resize repair again")
