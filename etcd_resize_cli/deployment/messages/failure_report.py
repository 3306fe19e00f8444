"""Explain to the user why the last stack operation failed."""

from __future__ import annotations

from itertools import takewhile
from operator import itemgetter

from botocore.exceptions import ClientError

from etcd_resize.aws import get_error_code, paginate
from etcd_resize.aws.queries import iter_stack_events
from etcd_resize.model.aws.stack_status import StackStatus, WayOut
from etcd_resize.model.plan import DIAGNOSIS_LOG_PREFIX
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.model.recovery.snapshots import SNAPSHOTS_PREFIX
from etcd_resize_cli.cloud.cloudformation.events import is_operation_start
from etcd_resize_cli.cloud.cloudformation.stack_failures import (
    UPDATE_CANCELLED_MESSAGE,
    StackFailure,
    find_last_failures,
    iter_operation_start_times_and_failures,
)
from etcd_resize_cli.cloud.cloudformation.stack_kinds import StackKind
from etcd_resize_cli.cloud.cloudformation.stack_outputs import DerivedOutputs
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, describe_stack
from etcd_resize_cli.cloud.functions.function_logs import fetch_log_events
from etcd_resize_cli.cloud.iam.roles import BOUNDARY_PARAMETER, parse_role_prefix
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis.remedies.advice import look_up_remedy
from etcd_resize_cli.diagnosis.remedies.aws_errors import AWS_ERROR_ADVICE, Advice
from etcd_resize_cli.diagnosis.remedies.missing_grants import MissingGrants, find_missing_grants


def explain_last_failure(
    account: Account, stack: str, status: str = "", kind: StackKind = StackKind.UNKNOWN
) -> str:
    """Return a text that explains the most recent failure of a stack operation, and what to do in this ``status``."""
    failures = find_last_failures(account.client("cloudformation"), stack)
    explanation = (
        explain_failures(account, failures, status, kind=kind) or f"nothing has failed in the stack {stack}"
    )

    paragraphs = [explanation, describe_leftover_bucket(account, stack)]
    if StackStatus(status).is_creation_rolled_back:
        paragraphs.append(describe_last_snapshot(account, stack))

    return "\n".join(filter(None, paragraphs))


def explain_cancelled_update(account: Account, stack: Stack, failures: list[StackFailure]) -> str:
    """Return what last held up a new member if these failures are a cancellation, or else an empty string.

    CloudFormation records no reason for a cancelled update, so the provider function's log is read. The result is
    also empty if that fails.
    """
    if not failures or failures[-1].message != UPDATE_CANCELLED_MESSAGE:
        return ""

    cancelled_at = failures[-1].at
    with denials.skip_on_error("read the log of the cancelled update"):
        operations = iter_operation_start_times_and_failures(account.client("cloudformation"), stack.id)
        # The function keeps running for a moment after the cancellation, so only the next operation ends the search.
        started_at = cancelled_at.timestamp()
        ended_at = float("inf")
        for start, _ in operations:
            if start <= cancelled_at:
                started_at = start.timestamp()
                break
            ended_at = start.timestamp()

        events = fetch_log_events(
            account, stack, "resize", started_at, filterPattern=f'"{DIAGNOSIS_LOG_PREFIX}"'
        )
        if messages := [event["message"] for event in events if event["timestamp"] / 1000 < ended_at]:
            return f"The update had reported that {messages[-1].partition(DIAGNOSIS_LOG_PREFIX)[2].strip()}"

    return ""


def describe_missing_boundary(stack: Stack) -> str:
    """Return a sentence if a stack lacks the boundary that its service role requires, or else an empty string."""
    role = stack.options.get("RoleARN", "")
    if parse_role_prefix(role) is None or stack.parameters.get(BOUNDARY_PARAMETER) != "":
        return ""
    return (
        f"The parameter {BOUNDARY_PARAMETER} is missing. Without it, the service role {role.rpartition('/')[2]} cannot"
        " create or change the roles of the stack's functions."
    )


def describe_last_snapshot(account: Account, stack_id: str) -> str:
    """Return a text that names the last snapshot of a creation that was rolled back, or else an empty string.

    The cluster may have served clients before the rollback, and only this snapshot has their writes.
    """
    with denials.skip_on_error("name the last snapshot"):
        stack = describe_stack(account, stack_id)
        uris = _list_snapshots_of_failed_creation(account, stack) if stack else []
        if uris:
            return (
                "The cluster had started before the rollback, so clients may have written to it. A new stack gets"
                " these writes only if you restore the last snapshot that this one has stored:\n"
                f"  {snapshot_names.choose_newest(uris)}"
            )
    return ""


def _list_snapshots_of_failed_creation(account: Account, stack: Stack) -> list[str]:
    """Return the URIs of the cluster's snapshots, oldest first. Such a stack has no output that names its bucket."""
    bucket = DerivedOutputs(account, stack.id, stack.parameters).get("SnapshotsBucket")
    if not bucket:
        return []

    prefix = f"{stack.cluster_name}/{SNAPSHOTS_PREFIX}"
    try:
        objects = list(
            paginate(account.client("s3"), "list_objects_v2", "Contents", Bucket=bucket, Prefix=prefix)
        )
    except ClientError as error:
        if get_error_code(error) == "NoSuchBucket":
            return []
        raise

    objects.sort(key=itemgetter("LastModified", "Key"))
    uris = (f"s3://{bucket}/{entry['Key']}" for entry in objects)
    return [uri for uri in uris if not snapshot_names.is_split_snapshot(uri)]


def describe_leftover_bucket(account: Account, stack: str) -> str:
    """Return a text that names an S3 bucket which the stack's last operation has left behind.

    Return an empty string if there is no such bucket, or if the bucket contains snapshots. A rollback retains the
    bucket, because the provider function has already written to it, and deleting it would fail.

    The text must not advise a purge, which would also destroy the snapshot that a failed restore still needs.
    """
    with denials.skip_on_error("check for a leftover bucket"):
        events = takewhile(
            lambda event: not is_operation_start(event),
            iter_stack_events(account.client("cloudformation"), stack),
        )

        for event in events:
            is_kept = (event["ResourceType"], event["ResourceStatus"]) == (
                "AWS::S3::Bucket",
                "DELETE_SKIPPED",
            )
            if is_kept and (bucket := event["PhysicalResourceId"]):  # it has no ID if its creation has failed
                versions = paginate(account.client("s3"), "list_object_versions", "Versions", Bucket=bucket)
                if not any("/snapshots/" in entry["Key"] for entry in versions):
                    return f"The bucket {bucket} is left. It has no snapshot, and the next deploy creates another one."
    return ""


def explain_failures(
    account: Account, failures: list[StackFailure], status: str = "", *, kind: StackKind = StackKind.UNKNOWN
) -> str:
    """Format the failures with their remedies. After a denial, these depend on the revision of the service role."""
    return format_failures(failures, status, find_missing_grants(account, failures), kind=kind)


def format_failures(
    failures: list[StackFailure],
    status: str = "",
    missing: MissingGrants | None = None,
    *,
    kind: StackKind = StackKind.UNKNOWN,
) -> str:
    """Format each failure with its time, stack and resource. Add a remedy that suits the ``status`` and ``kind``."""
    stack_status = StackStatus(status)
    is_partly_deleted = stack_status.way_out in {WayOut.FINISH_DELETION, WayOut.DELETE_AND_RECREATE}
    table = [advice for advice in AWS_ERROR_ADVICE if not (advice.needs_intact_stack and is_partly_deleted)]
    if stack_status.must_be_deleted or stack_status.is_creation_rolled_back:
        table = [advice.include_deletion_step() for advice in table]
    if kind.is_foreign:
        table = [advice.adapt_to_foreign_template() for advice in table]

    lines = []
    for failure in failures:
        lines += [
            f"{failure.at.astimezone():%Y-%m-%d %H:%M:%S}  {failure.stack} {failure.resource}".rstrip(),
            failure.message,
        ]

        if missing and failure in missing.denied_calls:
            lines += _format_way_out_of_denial(missing, failure, kind)
        elif hint := look_up_remedy(failure.message, table).remedy.strip():
            lines.append(f"What to do: {hint}")

    return "\n".join(lines)


def _format_way_out_of_denial(missing: MissingGrants, failure: StackFailure, kind: StackKind) -> list[str]:
    """Return a line with the remedy for a denied call, and one with the grant if there is any."""
    remedy, grant = missing.advise(failure)
    if kind.is_foreign:
        remedy = Advice((), remedy).adapt_to_foreign_template().remedy
    return [f"What to do: {remedy}", *([f"  {grant}"] if grant else [])]
