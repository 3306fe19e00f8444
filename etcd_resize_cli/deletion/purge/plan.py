"""Decide which buckets and KMS keys a purge removes. This module does no I/O.

A purge destroys the last copy of the data, so whatever is unknown is a reason to leave a resource.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from etcd_resize_cli.confirmation.terms import Consequence, Terms
from etcd_resize_cli.deletion.purge.facts import Key, LeftoverBucket, PurgedStack, PurgeObservation


@dataclass(frozen=True)
class KeptResource:
    """A bucket or a key that stays."""

    label: str
    reasons: tuple[str, ...]
    """The clauses that say why it stays."""


@dataclass(frozen=True)
class PurgePlan:
    """What a purge removes, and what it leaves."""

    buckets: tuple[LeftoverBucket, ...] = ()
    keys: tuple[str, ...] = ()
    """The IDs of the keys whose deletion is scheduled once all of these buckets are gone."""
    kept: tuple[KeptResource, ...] = ()


def plan_purge(observation: PurgeObservation) -> PurgePlan:
    """Return the plan that removes each bucket and each key for which there is no reason to stay."""
    buckets, keys, kept = [], [], []

    remaining_buckets = set()
    for bucket in observation.buckets:
        if reasons := tuple(_list_reasons_to_keep_bucket(bucket, observation)):
            kept.append(KeptResource(f"the bucket {bucket.name}", reasons))
            remaining_buckets.add(bucket.name)
        else:
            buckets.append(bucket)

    for key in observation.keys:
        if reasons := tuple(_list_reasons_to_keep_key(key, observation, remaining_buckets)):
            kept.append(KeptResource(f"the KMS key {key.id}", reasons))
        else:
            keys.append(key.id)

    return PurgePlan(tuple(buckets), tuple(keys), tuple(kept))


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


def list_references(name: str, observation: PurgeObservation) -> Iterator[str]:
    """Yield a clause for each place in which an existing stack names a resource, even within a longer text."""
    for stack in observation.existing_stacks:
        for label, text in stack.texts.items():
            if name.lower() in text.lower():
                yield f"the stack {stack.name} names it in its {label}"


def _list_reasons_to_keep_bucket(bucket: LeftoverBucket, observation: PurgeObservation) -> Iterator[str]:
    if bucket.error:
        yield bucket.error
        return

    creator = next((stack for stack in observation.deleted_stacks if bucket.name in stack.buckets), None)
    if creator is None:
        yield "CloudFormation has no record that a deleted cluster has created it, and forgets a stack after 90 days"
        return
    if bucket.creator_id != creator.id:
        yield "it lacks CloudFormation's tag of the deleted stack, so it may be another bucket with the same name"
        return

    yield from _list_reasons_to_keep_resource(bucket.name, creator, observation)

    other_stacks = {prefix.rpartition("/")[2] for prefix in bucket.contents.state_prefixes} - {
        observation.name
    }
    for name in sorted(other_stacks):
        yield f"it has the state of the stack {name}"
    if bucket.contents.has_copies:
        yield "it has been used as a bucket for copies"
    if bucket.has_object_lock:
        yield "it has Object Lock"


def _list_reasons_to_keep_key(
    key: Key, observation: PurgeObservation, remaining_buckets: set[str]
) -> Iterator[str]:
    if key.error:
        yield key.error
        return

    creator = next((stack for stack in observation.deleted_stacks if key.id in stack.keys), None)
    if creator is None:
        yield "CloudFormation has no record that a deleted cluster has created it"
        return

    yield from _list_reasons_to_keep_resource(key.id, creator, observation)

    # No stack of ours creates an alias. Anything could name the key by it.
    for alias in key.aliases:
        yield f"it has been given the alias {alias}, under which it may be in use"

    own_buckets = remaining_buckets.intersection(creator.buckets)
    for name in sorted(own_buckets):
        yield f"the bucket {name} remains, and may need it"
    for usage in observation.key_usages:
        if usage.error:
            yield f"the bucket {usage.bucket} may need it: {usage.error}"
        elif usage.bucket not in own_buckets and any(key.id in used for used in usage.keys):
            yield f"the bucket {usage.bucket} is encrypted with it"


def _list_reasons_to_keep_resource(
    name: str, creator: PurgedStack, observation: PurgeObservation
) -> Iterator[str]:
    """Yield the reasons that apply to buckets and keys alike."""
    if not creator.is_ours:
        yield "its stack did not have this project's template"

    yield from list_references(name, observation)

    for stack in observation.existing_stacks:
        if stack.id == creator.id:  # CloudFormation's answers are eventually consistent.
            yield f"CloudFormation still shows its stack in {stack.status}"
        if stack.error:
            yield f"the stack {stack.name} may have it: {stack.error}"

    for instance in _list_remaining_instances(creator, observation):
        yield f"its stack may have left the instance {instance}"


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
