"""Describe the plan of a purge, and the resources that a purge never removes. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC
from typing import NamedTuple

from etcd_resize.aws.queries import SECRET_KEY_SEPARATOR
from etcd_resize.model.aws.copy_keys import COPY_BUCKET_PARAMETER
from etcd_resize.model.aws.kms_keys import KEY_PARAMETERS
from etcd_resize.model.aws.stack_description import parse_stack_name
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.formats.text import format_command
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.deletion.purge.facts import LeftoverBucket, PurgeObservation
from etcd_resize_cli.deletion.purge.plan import PurgePlan, list_references
from etcd_resize_cli.deletion.purge.removal import KEY_DELETION_DAYS
from etcd_resize_cli.terminal.formatting import format_count, format_size


class _UserResource(NamedTuple):
    """A resource that the deleted stacks have used, but not created."""

    kind: str
    name: str
    removal: tuple[str, ...]
    """The arguments of the AWS CLI that remove it."""
    may_be_shared: bool = False
    """Whether an existing cluster may use it without naming it."""
    precondition: str = ""
    """A clause that says what the user must do before the removal."""
    may_encrypt: bool = False
    """Whether a bucket of the deleted stacks may need it."""


def describe_plan(plan: PurgePlan, observation: PurgeObservation) -> Iterator[str]:
    """Yield the lines that say what a purge removes, what it leaves, and why."""
    yield from _describe_stacks(observation)

    if plan.buckets or plan.keys:
        yield f"The purge removes what deleted stacks with the name {observation.name} have left:"
    for bucket in plan.buckets:
        yield from _describe_bucket(bucket)
    for key in plan.keys:
        yield f"- the KMS key {key}, which AWS deletes after {KEY_DELETION_DAYS} days"

    if plan.kept:
        yield "These resources stay:"
    for resource in plan.kept:
        yield f"- {resource.label}, because {'; '.join(resource.reasons)}"


def _describe_stacks(observation: PurgeObservation) -> Iterator[str]:
    for existing in observation.existing_stacks:
        if existing.name == observation.name:
            yield f"The stack {existing.name} exists, in {existing.status}. It stays, with everything that it has."
            if existing.status == StackStatus.DELETE_IN_PROGRESS:
                yield "To purge that stack, too, run this command again when its deletion has finished."
    for deleted in observation.deleted_stacks:
        if deleted.error:
            yield f"Whatever the stack {deleted.id} has left stays, because {deleted.error}."
    if observation.nested_names:
        yield f"To purge a cluster that was nested, set --stack to its name: {', '.join(observation.nested_names)}"


def _describe_bucket(bucket: LeftoverBucket) -> Iterator[str]:
    contents = bucket.contents
    versions = format_count(contents.version_count, "version")
    ending = "and these snapshots:" if contents.snapshots else "and no snapshot"
    yield f"- the bucket {bucket.name}, with {versions} ({format_size(contents.size)}) {ending}"

    for snapshot in contents.snapshots:
        taken_at = snapshot.taken_at.astimezone(UTC)
        yield f"    {snapshot.key}  {taken_at:%Y-%m-%d %H:%M:%S} UTC  {format_size(snapshot.size)}"


def describe_user_resources(
    plan: PurgePlan, observation: PurgeObservation, region: str, profile: str
) -> Iterator[str]:
    """Yield the lines that name the user's secrets, keys and buckets, and say how to remove the unused ones."""
    resources = sorted(set(_list_user_resources(observation)))
    if resources:
        yield "A purge never removes the following. If nothing else needs one of them, its command does:"

    has_cluster = any(stack.is_cluster for stack in observation.existing_stacks)
    kept_buckets = [bucket.name for bucket in observation.buckets if bucket not in plan.buckets]

    for resource in resources:
        label = f"- the {resource.kind} {resource.name}"
        if reference := next(list_references(resource.name, observation), ""):
            yield f"{label}, which is in use: {reference}"
        elif resource.may_be_shared and has_cluster:
            yield f"{label}, which an existing cluster may use"
        elif resource.may_encrypt and kept_buckets:
            yield f"{label}, which the bucket {kept_buckets[0]} may need"
        else:
            yield f"{label}, {resource.precondition}:" if resource.precondition else f"{label}:"
            options = GlobalOptions(region=_get_region(resource.name) or region, profile=profile)
            yield f"    {format_command('aws', *resource.removal)} {options.format_target()}"

    if any(stack.is_ours for stack in observation.deleted_stacks):
        yield "No stack records the secrets in which you have stored the passwords of etcd's users. They stay, too."


def _list_user_resources(observation: PurgeObservation) -> Iterator[_UserResource]:
    own_keys = {key for stack in observation.deleted_stacks for key in stack.keys}
    own_buckets = {bucket.name for bucket in observation.buckets}

    for stack in (stack for stack in observation.deleted_stacks if stack.is_ours):
        parameters = stack.parameters
        if secret := parameters.get("EtcdPasswordSecret", "").partition(SECRET_KEY_SEPARATOR)[0]:
            yield _build_secret(secret)

        for key in (parameters.get(name, "") for name in KEY_PARAMETERS):
            if key.startswith("arn:") and key.rpartition("/")[2] not in own_keys:
                yield _build_key(key)

        name = parameters.get(COPY_BUCKET_PARAMETER, "")
        if name and name not in own_buckets:
            yield _build_copy_bucket(name, stack.id)

    for bucket in observation.buckets:
        yield from map(_build_secret, bucket.secrets)
    for name in observation.upload_buckets:
        yield _UserResource(
            "bucket for uploads",
            name,
            ("s3", "rb", f"s3://{name}"),
            may_be_shared=True,
            precondition="after you have emptied it in the S3 console",
        )


def _build_key(arn: str) -> _UserResource:
    removal = ("kms", "schedule-key-deletion", "--key-id", arn)
    precondition = "after all snapshots and copies that it encrypts are gone"
    return _UserResource("KMS key", arn, removal, precondition=precondition, may_encrypt=True)


def _build_copy_bucket(name: str, stack_id: str) -> _UserResource:
    """Build the entry of a bucket for copies, which the stacks of other regions and accounts may use, too."""
    region, account_id = stack_id.split(":")[3:5]
    precondition = (
        f"after you have deleted all versions in its folder {account_id}/{region}/{parse_stack_name(stack_id)}/ in the"
        " S3 console. The command fails while other clusters have copies in the bucket"
    )
    return _UserResource("bucket for copies", name, ("s3", "rb", f"s3://{name}"), precondition=precondition)


def _build_secret(name: str) -> _UserResource:
    removal = ("secretsmanager", "delete-secret", "--secret-id", name)
    return _UserResource("secret", name, removal, may_be_shared=True)


def _get_region(name: str) -> str:
    """Return the region in an ARN, or an empty string for any other name."""
    match = re.match(r"arn:[^:]+:[^:]+:([^:]+):", name)
    return match[1] if match else ""
