"""Find the instances that may hold writes which no snapshot has, and tell the user how to save their data.

After a failed deletion, the stack's functions are usually gone while members still serve clients. Nothing in this
module therefore needs a function.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

from etcd_resize.aws import find_instances, parse_tags
from etcd_resize.aws.queries import iter_stack_events
from etcd_resize.errors import FAILED_DELETION_PAGE
from etcd_resize.model import snapshot_names
from etcd_resize.model.instances import MemberInstance
from etcd_resize.model.membership import build_client_url
from etcd_resize.model.records import SNAPSHOTS_PREFIX, State
from etcd_resize.model.text import format_command
from etcd_resize_cli.cloud import denials, snapshots
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.power_failures import STOP_TIMEOUT_SECONDS
from etcd_resize_cli.cloud.resource_inventory import KMS_KEY_TYPE
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment import replacement
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.diagnosis.actions import AwsCommand, Subcommand, format_actions
from etcd_resize_cli.errors import CommandError

HEALTH_CHECK_COMMAND = "etcdctl --dial-timeout=3m --command-timeout=3m endpoint health"
"""The command that waits for an instance to boot, and proves that its member has the cluster's newest writes."""
STEPS_INTRODUCTION = (
    "To save the data, stop the clients, and follow these steps on a host in the VPC that has etcdctl. If a command"
    f" fails, stop, and see {FAILED_DELETION_PAGE}. If you do not need the data, take only the last step."
)


def read_own_state(account: Account, stack: Stack) -> State | None:
    """Return the stored state, or None if it cannot be read, or if an earlier stack of this name has written it."""
    state = replacement.try_read_state(account, stack)
    return state if state and state.stack_id == stack.id else None


def list_remaining_instances(account: Account, stack: Stack) -> list[MemberInstance]:
    """Return the stack's instances that still have their volumes, including those that CloudFormation has dropped."""
    ids = members.list_owned_instance_ids(account, stack)
    return [
        MemberInstance(
            parse_tags(description).get("Name", ""),
            description.get("PrivateIpAddress", ""),
            description["InstanceId"],
            description["State"]["Name"],
            state_changed_at=members.parse_state_transition_time(
                description.get("StateTransitionReason", "")
            ),
        )
        for description in (find_instances(account.client("ec2"), {"instance-id": ids}) if ids else ())
    ]


def find_unsaved_instances(
    account: Account, stack: Stack, earlier_state: State | None = None
) -> list[MemberInstance]:
    """Return the instances that may hold writes which no snapshot has. What cannot be read proves nothing.

    ``earlier_state`` is the stored state from before the running command had the stack deleted. A last snapshot that
    has been taken since then suffices, because the user has agreed to lose the writes that follow it.
    """
    if not (instances := list_remaining_instances(account, stack)):
        return []
    if not (state := read_own_state(account, stack)):
        return instances
    has_left_joined_cluster = stack.parameters.get("ExistingEndpoints") and not state.members
    if has_left_joined_cluster or not state.has_data:
        return []
    uris: Iterable[str] = ()
    with denials.skip_on_error("find the last snapshot", CommandError):
        uris = snapshots.list_snapshots(account, stack)
    if (saved_at := find_last_snapshot_time(state, uris)) is None:
        return instances
    if earlier_state and earlier_state.lock.event_id != state.lock.event_id:
        return []
    return [instance for instance in instances if may_have_accepted_write(instance, state, since=saved_at)]


def find_last_snapshot_time(state: State, uris: Iterable[str]) -> float | None:
    """Return when the latest deletion took its last snapshot, or None if it was refused or the snapshot is not listed.

    The flag ``deleting`` is also set if no snapshot could be taken. A restore stores a last snapshot, too, so only one
    that is younger than the event of the deletion counts.
    """
    names = filter(None, map(snapshot_names.parse_name, uris))
    newest = max((name.time.timestamp() for name in names if name.is_final), default=0.0)
    return newest if state.deleting and newest >= int(state.lock.started_at) > 0 else None


def may_have_accepted_write(instance: MemberInstance, state: State, *, since: float) -> bool:
    """Return whether an instance may have accepted a write since the last snapshot, which was taken at this time.

    An instance outside the stored state has no member, because the provider function refuses a deletion if it sees
    another voter serve. EC2 reports only when a stop began, and etcd may have run for some minutes after that.
    """
    stopped_at = instance.state_changed_at if instance.state == "stopped" else None
    was_stopped = stopped_at is not None and stopped_at + STOP_TIMEOUT_SECONDS < since
    return instance.address in state.addresses and not was_stopped


def describe_how_to_save_data(account: Account, stack: Stack, options: str) -> str:
    """Return the numbered steps that save the members' data as a snapshot, and then delete the stack.

    ``options`` has the user's global options. Each command is on an indented line of its own.
    """
    force_command = format_actions([Subcommand(("delete", "--without-snapshot"))], options)
    with denials.skip_on_error("list the commands that save the data", CommandError):
        if not (instances := list_remaining_instances(account, stack)):
            return f"The stack has no instance left. To delete it, run {force_command}"
        steps = [
            *_list_steps_to_save_data(account, stack, instances, options),
            ("Delete the stack. All writes that no snapshot has are lost:", [force_command]),
        ]
        lines = [STEPS_INTRODUCTION]
        for number, (text, commands) in enumerate(steps, 1):
            lines += [f"{number}. {text}", *(f"     {command}" for command in commands)]
        return "\n".join(lines)
    return f"Save the data as {FAILED_DELETION_PAGE} describes, and then run {force_command}"


def _list_steps_to_save_data(
    account: Account, stack: Stack, instances: Sequence[MemberInstance], options: str
) -> Iterable[tuple[str, list[str]]]:
    """Yield the text and the commands of each step that leads to a snapshot in S3."""

    def format_aws_command(*words: str) -> str:
        return format_actions([AwsCommand(words)], options)

    # An instance that has left the cluster has outdated data.
    state = read_own_state(account, stack)
    voters = [
        instance for instance in instances if state and instance.address in state.addresses
    ] or instances
    if stopped := [instance.id for instance in voters if instance.is_stopped]:
        yield (
            "Start the stopped instances:",
            [format_aws_command("ec2", "start-instances", "--instance-ids", *stopped)],
        )
    has_tls, bucket = stack.parameters.get("Tls") != "off", _find_bucket(account, stack)
    if has_tls and bucket:
        key, actions = _find_key_and_actions_to_enable_it(account, stack)
        yield (
            "Unless etcdctl already has a client certificate, download one:",
            [
                *(format_aws_command("kms", action, "--key-id", key) for action in actions),
                f'eval "$({format_actions([Subcommand(("connect",))], options)})"',
            ],
        )
    elif has_tls:
        yield (
            "Set up etcdctl with a client certificate that you have already, because the bucket is unavailable.",
            [],
        )
    source, *others = sorted(voters, key=lambda instance: (instance.is_stopped, instance.member))
    alternatives = ", ".join(instance.address for instance in others)
    name = f"{snapshot_names.format_name_prefix(datetime.now(UTC).timestamp(), last=True)}-manual.db"
    uri = f"s3://{bucket or 'YOUR_BUCKET'}/{stack.cluster_name}/{SNAPSHOTS_PREFIX}{name}"
    yield (
        "Save a snapshot of a healthy member, and upload it"
        + (f" (the other members have the addresses {alternatives}):" if others else ":"),
        [
            f"export ETCDCTL_ENDPOINTS={format_command(build_client_url(source.address, tls=has_tls))}",
            HEALTH_CHECK_COMMAND,
            f"etcdctl snapshot save {name}",
            format_aws_command("s3", "cp", name, uri),
        ],
    )
    if stack.parameters.get("ExistingEndpoints"):
        yield "If the cluster has other members, remove those of this stack with etcdctl member remove.", []


def _find_bucket(account: Account, stack: Stack) -> str:
    """Return the name of the stack's bucket, or an empty string if it is unknown, deleted or inaccessible."""
    with denials.skip_on_error("find the stack's bucket", CommandError):
        account.client("s3").head_bucket(Bucket=(bucket := stack.get_output("SnapshotsBucket")))
        return bucket
    return ""


def _find_key_and_actions_to_enable_it(account: Account, stack: Stack) -> tuple[str, tuple[str, ...]]:
    """Return the KMS key that encrypts the client certificate, and the subcommands of ``aws kms`` that it needs.

    A failed deletion has usually scheduled the deletion of the key, which then appears only in the stack's events.
    """
    with denials.skip_on_error("check the stack's KMS key"):
        for event in iter_stack_events(account.client("cloudformation"), stack.id):
            if event["ResourceType"] == KMS_KEY_TYPE and (key := event["PhysicalResourceId"]):
                key_state = account.client("kms").describe_key(KeyId=key)["KeyMetadata"]["KeyState"]
                actions = {
                    "PendingDeletion": ("cancel-key-deletion", "enable-key"),
                    "Disabled": ("enable-key",),
                }
                return key, actions.get(key_state, ())
    return "", ()
