"""Describe what ``etcd-resize adopt`` is about to do. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_resize.model.aws.copy_keys import find_copy_bucket_without_key
from etcd_resize.model.health.report import HealthReport
from etcd_resize.model.maintenance.adoption import (
    CLIENT_WINDOW_SECONDS,
    SHARED_CA_WARNING,
    AdoptionSurvey,
    ClientTraffic,
)
from etcd_resize.model.membership import format_hex_id
from etcd_resize.planning.adoption.join_version import describe_final_upgrade
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.diagnosis.output.v2_keys import describe_snapshot_gap


def describe_adoption(stack: Stack, survey: AdoptionSurvey) -> Iterator[str]:
    """Yield the lines that the user reads before confirming an adoption."""
    yield f"The stack {stack.name} takes the cluster over in these steps:"
    yield "- Take a snapshot."
    if survey.old_members:
        yield "- Move the leadership to one of the stack's members, if an old member has it."
        yield "- Remove the old members one at a time. They cannot return with their data:"
    for old in survey.old_members:
        yield f"    {old.member.label} at {old.member.peer_urls[0]}: {describe_traffic(old.traffic)}"
    yield "- Clear ExistingEndpoints. No instance is replaced. Deleting the stack then deletes the cluster."

    if location := stack.parameters.existing_tls_bucket_key:
        target = f"s3://{stack.get_output('SnapshotsBucket')}/{stack.cluster_name}/pki/authority"
        yield f"- Copy the certificate authority and its private key from s3://{location} to {target}."
        if copy_bucket := stack.parameters.snapshot_copy_bucket:
            is_exposed = find_copy_bucket_without_key(stack.parameters)
            exposure = ", where anyone with read access can read it" if is_exposed else ""
            yield f"  The key is also copied to the bucket {copy_bucket}{exposure}."
        yield "  The certificates of the clients and of the old members stay valid."
        yield f"Warning: {SHARED_CA_WARNING}"

    yield from _describe_compaction(survey)


def describe_lasting_effects(stack: Stack, survey: AdoptionSurvey, report: HealthReport) -> Iterator[str]:
    """Yield warnings about what the snapshot cannot bring back: the older minor version, and the v2 keys."""
    old_ids = set(map(format_hex_id, survey.old_member_ids))
    # An old member that is down does not tell its version, but the last deployment has recorded the lowest one.
    are_known = all(old.member.health.version for old in survey.old_members)
    cluster_version = report.version if are_known else stack.outputs.get("EtcdVersion", "")
    own_versions = [member.version for member in report.members if member.id not in old_ids]
    if upgrade := describe_final_upgrade(cluster_version, own_versions):
        yield f"Warning: {upgrade}."
    if gap := describe_snapshot_gap(report):
        yield f"Warning: {gap}"


def describe_traffic(traffic: ClientTraffic | None) -> str:
    """Describe what is known about the clients of one member."""
    if traffic is None:
        return "its clients are unknown, because its metrics could not be read"
    if traffic == ClientTraffic():
        return f"no client was seen in {CLIENT_WINDOW_SECONDS:g} s"
    return f"in use (open streams: {traffic.streams}, requests in {CLIENT_WINDOW_SECONDS:g} s: {traffic.requests})"


def _describe_compaction(survey: AdoptionSurvey) -> Iterator[str]:
    """Yield which history the cluster has, and how much of it the stack's members keep."""
    if survey.oldest_revision is None or survey.revision is None:
        yield "How much history the cluster has is unknown."
    else:
        yield f"The cluster has the history of the revisions {survey.oldest_revision} to {survey.revision}."

    for mode, retention in survey.compactions:
        if not (mode and retention):
            effect = "its compaction applies, whose settings are unknown"
        elif not retention.strip("0hms"):
            effect = "it does not compact the history"
        elif mode == "revision":
            effect = f"compaction discards all history but the last {retention} revisions"
        else:
            effect = (
                f"compaction discards all history that is older than {retention}{'h' * retention.isdigit()}"
            )
        yield f"Once one of the stack's members leads, {effect}. The current value of each key stays."
