"""Take, copy, check and restore snapshots, and check how S3 handles them."""

from __future__ import annotations

import hashlib
import re
import time
from typing import Any

from etcd_resize.aws.copy_bucket import CopyBucket
from etcd_resize.aws.multipart import SourceObject
from etcd_resize.aws.queries import get_bucket_region
from etcd_resize.errors import EtcdResizeError
from etcd_resize.etcd.client.maintenance import SNAPSHOT_TIMEOUT_SECONDS
from etcd_resize.model.formats.s3_uris import parse_s3_uri
from etcd_resize.model.recovery.snapshot_names import format_name_prefix
from scripts.aws_trial.checks import CheckResult
from scripts.aws_trial.context import TrialContext, create_proxy_client
from scripts.aws_trial.observations import Probe, TrialObservations
from scripts.aws_trial.subjects import workload
from scripts.aws_trial.subjects.permissions import UPLOADED_KEY
from scripts.aws_trial.subjects.workload import WRITE_BATCH_SECONDS

LARGE_VALUE_BYTES, LARGE_VALUE_COUNT, FILL_TIMEOUT_SECONDS = 500_000, 400, 300.0
"""The data for the snapshot whose throughput is measured. With less data, the fixed costs would dominate."""
COPY_OBJECT_KEY = "copy"
MAX_DATABASE_BYTES = 8 * 1024**3
"""The maximum of ``QuotaBackendBytes`` in template.yaml."""
NEW_CHECK_MEMORY_MB = 512
"""The memory size of the snapshot check function in a new stack."""


def probe_etag_of_presigned_upload(s3: Any, bucket: str) -> tuple[bool, str]:
    """Return whether a restore would accept the ETag of the uploaded object as its MD5, and what S3 has reported."""
    response = s3.get_object(Bucket=bucket, Key=UPLOADED_KEY)
    content, encryption = response["Body"].read(), response.get("ServerSideEncryption", "")
    uploaded = SourceObject(f"s3://{bucket}/{UPLOADED_KEY}", response["ETag"], len(content), encryption)
    md5 = hashlib.md5(content, usedforsecurity=False).hexdigest()
    return uploaded.has_md5(md5), f"MD5 {md5}, ETag {uploaded.etag}, encryption {encryption or 'unknown'}"


def take_and_restore_snapshot(trial: TrialContext) -> None:
    """Take, copy and check a snapshot. Then write more keys, and discard them by restoring the snapshot."""
    with trial.time_phase("take a snapshot"):
        saved_count = workload.count_keys(trial)
        snapshot = trial.run_command("snapshot").strip()
    with trial.skip_if_forbidden(Probe.OTHER_REGION):
        trial.facts.copy_result = _probe_cross_region_snapshot_copy(trial, snapshot)
    with trial.time_phase("check a snapshot"):
        _run_snapshot_check(trial)
    with trial.time_phase("fill the database, and time a snapshot"):
        _write_large_values(trial)
        _measure_snapshot_throughput(trial)
    with trial.time_phase("restore the snapshot"):
        later_count = workload.count_keys(trial)
        trial.run_command("restore", snapshot, "--yes")
        trial.facts.restore_key_counts = saved_count, later_count, workload.count_keys(trial)


def _write_large_values(trial: TrialContext) -> None:
    """Write at least ``LARGE_VALUE_COUNT`` new keys, unless that takes too long."""
    number, deadline = trial.facts.keys_written, time.monotonic() + FILL_TIMEOUT_SECONDS
    while number < trial.facts.keys_written + LARGE_VALUE_COUNT and time.monotonic() < deadline:
        number = workload.invoke_client(
            trial, seconds=WRITE_BATCH_SECONDS, next=number, value_bytes=LARGE_VALUE_BYTES
        )["next"]


def _measure_snapshot_throughput(trial: TrialContext) -> None:
    """Record the size and the duration of a snapshot.

    The proxy function is invoked directly, so that the time includes neither the command nor a cold start.
    """
    cluster = trial.account.get_stack_parameters(trial.cluster_name)["ClusterName"]
    endpoints = trial.account.get_outputs(trial.cluster_name)["ClientEndpoints"].split(",")
    gateway = create_proxy_client(trial.cluster_name).connect(endpoints, trial.client_credentials, None)
    try:
        source, begin = gateway.view().voters[0], time.monotonic()
        uri = gateway.copy(cluster, format_name_prefix(time.time(), last=False), source, comparable=False)
    except EtcdResizeError as error:
        trial.echo(f"Could not time a snapshot: {error}")
        return
    seconds = time.monotonic() - begin
    bucket, key = parse_s3_uri(uri)
    size = trial.account.client("s3").head_object(Bucket=bucket, Key=key)["ContentLength"]
    trial.facts.timed_snapshot = size, seconds


def _run_snapshot_check(trial: TrialContext) -> None:
    """Run ``etcd-resize snapshot --check``, and record the result and the memory size of its Lambda function."""
    function = trial.account.get_physical_ids(trial.cluster_name)["Watch/SnapshotCheck"]
    configuration = trial.account.client("lambda").get_function_configuration(FunctionName=function)
    trial.facts.check_memory_mb = configuration["MemorySize"]
    trial.facts.snapshot_check = trial.account.run_command("snapshot", "--check")


def _probe_cross_region_snapshot_copy(trial: TrialContext, snapshot: str) -> str:
    """Test whether a snapshot can be copied to a temporary bucket in another region.

    The copy is made by the same code that the Lambda functions use. Return the bucket's region, or the error
    message if the copy fails.
    """
    region = next(name for name in ("eu-west-1", "us-east-2") if name != trial.account.region)
    name = trial.resources.copy_bucket
    trial.account.create_bucket(name, region)
    try:
        CopyBucket(name).copy_object(snapshot, COPY_OBJECT_KEY)
        CopyBucket(name).write_object(COPY_OBJECT_KEY, b"{}")
        return get_bucket_region(trial.account.client("s3"), name)
    except EtcdResizeError as error:
        return str(error)


def check_restore_returns_to_snapshot(facts: TrialObservations) -> CheckResult | None:
    if facts.restore_key_counts is None:
        return None
    saved, before, after = facts.restore_key_counts
    return (
        0 < saved == after < before,
        f"{saved} keys were saved; {before} before the restore, {after} after it",
    )


def check_snapshot_check_passes(facts: TrialObservations) -> CheckResult | None:
    if facts.snapshot_check is None:
        return None
    status, output = facts.snapshot_check
    held = status == 0 and facts.check_memory_mb == NEW_CHECK_MEMORY_MB
    return (held, f"{facts.check_memory_mb} MB, exit status {status}: {output}")


def check_snapshot_uploaded(facts: TrialObservations) -> CheckResult | None:
    if facts.timed_snapshot is None:
        return None
    size, seconds = facts.timed_snapshot
    return (
        size > 0,
        f"a snapshot of {size / 1e6:.0f} MB took {seconds:.1f} s, at {size / 1e6 / seconds:.1f} MB/s",
    )


def check_largest_snapshot_fits_timeout(facts: TrialObservations) -> CheckResult | None:
    if facts.timed_snapshot is None:
        return None
    size, seconds = facts.timed_snapshot
    estimate = seconds * MAX_DATABASE_BYTES / size
    return (
        estimate < SNAPSHOT_TIMEOUT_SECONDS,
        f"it would take {estimate:.0f} of {SNAPSHOT_TIMEOUT_SECONDS:.0f} s",
    )


def check_etag_is_md5(facts: TrialObservations) -> CheckResult | None:
    return facts.etag_is_md5


def check_cross_region_copy(facts: TrialObservations) -> CheckResult | None:
    copied = facts.copy_result
    return None if copied is None else (re.fullmatch(r"[a-z]+(-[a-z]+)+-\d", copied) is not None, copied)
