"""Decide which buckets and KMS keys a purge removes. This module does no I/O.

A purge destroys the last copy of the data, so whatever is unknown is a reason to leave a resource.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.formats.text import format_name
from etcd_resize.planning.recovery.recreation import DELETED_STACK_PAGE
from etcd_resize_cli.confirmation.terms import Consequence, Terms
from etcd_resize_cli.deletion.purge.facts import (
    RESTORE_PARAMETER,
    ExistingStack,
    Key,
    LeftoverBucket,
    PurgedStack,
    PurgeObservation,
)
from etcd_resize_cli.diagnosis.actions import Subcommand, format_actions

_UNREADABLE_BUCKET_REMEDY = (
    "To release the key, run this command again with s3:GetEncryptionConfiguration, s3:ListBucketVersions and"
    " s3:GetObjectVersion on that bucket. If you know that the bucket does not need the key, remove the key by hand:"
    f" see etcd-resize help {DELETED_STACK_PAGE}#purge"
)


@dataclass(frozen=True)
class Reason:
    """Why a resource stays."""

    clause: str
    remedy: str = ""
    """The sentences that say how to release the resource, if the user can."""


@dataclass(frozen=True)
class KeptResource:
    """A bucket or a key that stays."""

    label: str
    reasons: tuple[Reason, ...]


@dataclass(frozen=True)
class PurgePlan:
    """What a purge removes, and what it leaves."""

    buckets: tuple[LeftoverBucket, ...] = ()
    keys: tuple[str, ...] = ()
    """The IDs of the keys whose deletion is scheduled once all of these buckets are gone."""
    kept: tuple[KeptResource, ...] = ()


def plan_purge(observation: PurgeObservation) -> PurgePlan:
    """Return the plan that removes each bucket and each key for which there is no reason to stay."""
    chosen = observation.request.buckets
    buckets, keys, kept = [], [], []

    remaining_buckets = set()
    for bucket in observation.buckets:
        reasons = tuple(_list_reasons_to_keep_bucket(bucket, observation))
        if chosen and bucket.name not in chosen:
            reasons = (Reason("it is not on the command line"),)

        if reasons:
            kept.append(KeptResource(f"the bucket {bucket.name}", reasons))
            remaining_buckets.add(bucket.name)
        else:
            buckets.append(bucket)

    for key in observation.keys:
        reasons = tuple(_list_reasons_to_keep_key(key, observation, remaining_buckets))
        if chosen and not _is_key_of_chosen_bucket(key, observation):
            reasons = (Reason("it belongs to no bucket on the command line"),)

        if reasons:
            kept.append(KeptResource(f"the KMS key {key.id}", reasons))
        else:
            keys.append(key.id)

    return PurgePlan(tuple(buckets), tuple(keys), tuple(kept))


def list_refused_buckets(observation: PurgeObservation) -> Iterator[KeptResource]:
    """Yield the buckets on the command line that a purge of the whole name would not remove.

    A bucket that is already gone is accepted, so that a repeated command removes its keys.
    """
    buckets = {bucket.name: bucket for bucket in observation.buckets}

    for name in sorted(observation.request.buckets):
        label = f"the bucket {name}"
        if name in buckets:
            if reasons := tuple(_list_reasons_to_keep_bucket(buckets[name], observation)):
                yield KeptResource(label, reasons)
        elif observation.find_creator(name) is None:
            clause = f"no deleted stack with the name {observation.name} is known to have created it"
            yield KeptResource(label, (Reason(clause),))


def get_terms(observation: PurgeObservation) -> Terms:
    """Return what the user confirms. Nothing should write to these buckets, so a new object ends the confirmation."""
    plan = plan_purge(observation)
    consequences = [Consequence("schedule the deletion of the KMS key", key) for key in plan.keys]
    for bucket in plan.buckets:
        consequences.append(Consequence("delete the bucket", bucket.name))
        if last_write := bucket.contents.last_write:
            target = f"{bucket.name} until {last_write.isoformat()}"
            consequences.append(Consequence("delete what was written to", target))
    return Terms(consequences)


def _list_references(name: str, observation: PurgeObservation) -> Iterator[Reason]:
    """Yield a reason for each place in which an existing stack names a resource, even within a longer text."""
    for stack in observation.existing_stacks:
        for label, text in stack.texts.items():
            if name.lower() in text.lower():
                remedy = _describe_release(stack, label, observation)
                yield Reason(f"the stack {stack.name} names it in its {label}", remedy)


def _describe_release(stack: ExistingStack, label: str, observation: PurgeObservation) -> str:
    """Return how an existing stack releases a resource that it names in the place ``label``."""
    if not (stack.is_cluster and label == f"parameter {RESTORE_PARAMETER}"):
        return f"If the stack {stack.name} no longer needs it, update that stack so that its {label} does not name it."

    if not StackStatus(stack.status).has_cluster:
        return (
            f"The stack {stack.name} is in {stack.status}, so this bucket may have the only copy of the data. It is"
            f" released when that stack is gone, or runs with an empty {RESTORE_PARAMETER}."
        )

    explanation = (
        f"The stack {stack.name} has needed the snapshot only for its creation. To release the bucket,"
    )
    if stack.is_nested:
        return (
            f"{explanation} set {RESTORE_PARAMETER} to an empty string in its parent, and deploy the parent."
        )

    options = replace(observation.request.options, stack=stack.name).format_target()
    command = format_actions([Subcommand(("deploy", f"{RESTORE_PARAMETER}="))], options)
    return f"{explanation} run {command}"


def _list_reasons_to_keep_bucket(bucket: LeftoverBucket, observation: PurgeObservation) -> Iterator[Reason]:
    if bucket.error:
        yield Reason(bucket.error)
        return

    creator = observation.find_creator(bucket.name)
    if creator is None:
        yield Reason(
            "CloudFormation has no record that a deleted cluster has created it, and forgets a stack after 90 days"
        )
        return
    if doubt := _find_doubt_about_origin(bucket, creator):
        yield doubt
        return

    yield from _list_reasons_to_keep_resource(bucket.name, creator, observation)
    yield from _list_samconfig_references(bucket.name, observation)

    stack_names = {prefix.rpartition("/")[2] for prefix in bucket.contents.state_prefixes}
    for name in sorted(stack_names - {observation.name}):
        yield Reason(f"it has the state of the stack {format_name(name)}")
    if bucket.contents.has_copies:
        yield Reason("it has been used as a bucket for copies")
    if bucket.has_object_lock:
        yield Reason("it has Object Lock")


def _find_doubt_about_origin(bucket: LeftoverBucket, creator: PurgedStack) -> Reason | None:
    """Return why a bucket may have taken the name of the stack's bucket, or None if it is that bucket.

    AWS does not promise that a retained bucket keeps CloudFormation's tag. Without the tag, the contents decide.
    """
    if bucket.creator_id == creator.id:
        return None
    if bucket.creator_id:
        return Reason("it has the tag of another stack, so it may be another bucket with the same name")

    contents = bucket.contents
    if contents.foreign_objects:
        finding = (
            f"objects that the stack has not written, such as {format_name(contents.foreign_objects[0])}"
        )
    elif contents.last_write and creator.lifetime and contents.last_write > creator.lifetime.last_event_at:
        finding = "objects that were written after the stack's deletion"
    else:
        return None

    return Reason(
        f"it lacks CloudFormation's tag and has {finding}, so it may be another bucket with the same name",
        "To release it, delete all versions of those objects in the S3 console.",
    )


def _list_samconfig_references(bucket: str, observation: PurgeObservation) -> Iterator[Reason]:
    """Yield a reason for each environment of the samconfig file that may restore a snapshot from a bucket."""
    for snapshot in observation.configured_snapshots:
        if snapshot.error:
            yield Reason(
                f"the samconfig file may name it in {RESTORE_PARAMETER}, and {snapshot.error}",
                "To find out, correct that file, and run this command again.",
            )
        elif snapshot.bucket == bucket:
            yield Reason(
                "sam deploy would restore a snapshot from it",
                f"If you no longer want that data, remove {snapshot.line} from {snapshot.location}.",
            )


def _is_key_of_chosen_bucket(key: Key, observation: PurgeObservation) -> bool:
    """Return whether the stack of a bucket on the command line has created a key, or has named it in a parameter."""
    creators = filter(None, map(observation.find_creator, observation.request.buckets))
    return any(
        key.id in stack.keys or any(key.id in value for value in stack.parameters.values())
        for stack in creators
    )


def _list_reasons_to_keep_key(
    key: Key, observation: PurgeObservation, remaining_buckets: set[str]
) -> Iterator[Reason]:
    if key.error:
        yield Reason(key.error)
        return

    creator = next((stack for stack in observation.deleted_stacks if key.id in stack.keys), None)
    if creator is None:
        yield Reason("CloudFormation has no record that a deleted cluster has created it")
        return

    yield from _list_reasons_to_keep_resource(key.id, creator, observation)

    # No stack of ours creates an alias. Anything could name the key by it.
    for alias in key.aliases:
        yield Reason(f"it has been given the alias {alias}, under which it may be in use")

    own_buckets = remaining_buckets.intersection(creator.buckets)
    for name in sorted(own_buckets):
        yield Reason(f"the bucket {name} remains, and may need it")

    for usage in observation.key_usages:
        if usage.bucket not in own_buckets and any(key.id in used for used in usage.keys):
            yield Reason(f"the bucket {usage.bucket} is encrypted with it")
        elif usage.error and usage.is_ours:
            yield Reason(f"the bucket {usage.bucket} may need it: {usage.error}", _UNREADABLE_BUCKET_REMEDY)


def _list_reasons_to_keep_resource(
    name: str, creator: PurgedStack, observation: PurgeObservation
) -> Iterator[Reason]:
    """Yield the reasons that apply to buckets and keys alike."""
    if not creator.is_ours:
        yield Reason("its stack did not have this project's template")

    yield from _list_references(name, observation)

    for stack in observation.existing_stacks:
        if stack.id == creator.id:  # CloudFormation's answers are eventually consistent.
            yield Reason(f"CloudFormation still shows its stack in {stack.status}")
        if stack.error:
            yield Reason(f"the stack {stack.name} may have it: {stack.error}")

    for instance in _list_remaining_instances(creator, observation):
        yield Reason(f"its stack may have left the instance {instance}")


def _list_remaining_instances(stack: PurgedStack, observation: PurgeObservation) -> list[str]:
    """Return the instances of a deleted stack, and those of its name that no other stack is known to have created."""
    known_ids = {existing.id for existing in observation.existing_stacks}
    for deleted in observation.deleted_stacks:
        known_ids |= deleted.nested_stack_ids

    return [
        instance
        for instance, creator_id in sorted(observation.instances.items())
        if creator_id in stack.nested_stack_ids or creator_id not in known_ids
    ]
