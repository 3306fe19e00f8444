"""Implement the Lambda function ``ClusterHealth``, which runs every minute and on demand.

It reads the stored state, tests a read and a write through each member, checks the DNS names, and builds the health
report from the results. If ``RESTART_MEMBERS`` is on, it then restarts a dead member. If ``HEAL_AFTER_MINUTES`` is set,
it restarts and later replaces that member. If ``REFRESH_DAYS`` is set, it replaces members that have old images. It
also retries a publication of DNS records that has failed.

The function returns the report as data, with its text under the key "text". It also logs one line for each member,
and the metrics in CloudWatch's embedded metric format, which needs no call to CloudWatch.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from itertools import groupby
from typing import Any

from aws_lambda_powertools import Logger
from aws_lambda_powertools.metrics import EphemeralMetrics

from etcd_resize.aws import heartbeat
from etcd_resize.aws.retries import RETRY_SECONDS, limit_retries
from etcd_resize.certificates.issuing import read_certificate_expiries
from etcd_resize.engine import new_members
from etcd_resize.engine.services import Services
from etcd_resize.engine.services import create_services as create_common_services
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Missing, Problem, Refused, Retryable
from etcd_resize.etcd import published, releases
from etcd_resize.maintenance.deadline import BackgroundRead, Deadline, TopicReader, limit_reads, read_topic
from etcd_resize.maintenance.dns_check import NameCheck
from etcd_resize.maintenance.dns_retry import retry_failed_publication
from etcd_resize.maintenance.fencing import stop_abandoned_instances
from etcd_resize.maintenance.healing import (
    heal_dead_member,
    read_automatic_restarts,
    replace_outdated_members_if_due,
)
from etcd_resize.maintenance.job_log import log_job_run
from etcd_resize.maintenance.observation import (
    add_comparison_and_history,
    add_live_data,
    add_scheduled_stops,
    observe_members,
)
from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.maintenance.report.metrics import Metric, build_metrics, select_metrics_needed_by_alarms
from etcd_resize.maintenance.report.results import AutomationStatus, HealthCheck, Observations, Topic
from etcd_resize.maintenance.report.verdict import build_report
from etcd_resize.maintenance.report.warnings import (
    MAX_CHECK_AGE_HOURS,
    compute_max_snapshot_age,
    format_dns_lookup_command,
)
from etcd_resize.model.aws.kms_keys import describe_bypassed_key, describe_unusable_key
from etcd_resize.model.aws.stack_description import STALE_STATUS_SECONDS
from etcd_resize.model.certificates.client_registry import ClientRegistry
from etcd_resize.model.formats.serialization import from_dict
from etcd_resize.model.formats.text import format_command, protect_operand
from etcd_resize.model.health.report import HEALTHY
from etcd_resize.model.maintenance.jobs import Job
from etcd_resize.model.maintenance.maintenance_operations import ReadHealthReport
from etcd_resize.model.plan import Wait
from etcd_resize.model.probes.key_values import HEALTH_KEY
from etcd_resize.model.recovery.snapshots import SnapshotCheckResult

RELEASE_LOOKUP_TIMEOUT_SECONDS = 3.0
"""How long one check may look for newer releases of etcd. The next check continues the search."""
GRACE_SECONDS = 12.0
"""How long the topics that only inform may take once the members are tested. The lookups for automatic actions then
get the same time."""
OBSERVATION_TIMEOUT_SECONDS = 36.0
"""When all waits for the observations end at the latest."""
AUTOMATION_TIMEOUT_SECONDS = 42.0
"""When all waits for the lookups for automatic actions end at the latest. The function times out at 50 seconds."""


def create_services() -> Services:
    """Create services in which a slow GitHub cannot keep the check from sending its metrics."""
    look_up = partial(published.fetch_newer_releases_cached, timeout=RELEASE_LOOKUP_TIMEOUT_SECONDS)
    return replace(create_common_services(), find_published_releases=look_up)


def check_cluster_health(
    stack: ManagedStack,
    max_snapshot_age: float | None = None,
    max_check_age: float | None = None,
    *,
    read_only: bool = False,
    on_demand: bool = False,
    check_memory_mb: int = 0,
) -> HealthCheck | None:
    """Test the stack's etcd cluster, and return a health report, or None if its creation has not finished.

    ``max_snapshot_age`` and ``max_check_age`` are the maximum ages, in seconds, of the newest snapshot and of the
    last snapshot check. None means that there is no limit. With ``read_only``, nothing is written to etcd. With
    ``read_only`` or ``on_demand``, the history of the members is left to the scheduled checks.
    ``check_memory_mb`` is the current memory size of the function that checks snapshots.

    Raises Refused if the stored state cannot be read, and Unreached if the proxy function does not respond. A
    cluster that does not respond is not an error, and is described in the report.
    """
    deadline = Deadline(stack.services, OBSERVATION_TIMEOUT_SECONDS)
    services = stack.services
    cluster = stack.cluster
    state = stack.reload()
    if not state.reconciled_member_lists:
        return None

    observed = Observations(
        cluster,
        services.clock.time(),
        state,
        max_snapshot_age=max_snapshot_age,
        max_check_age=max_check_age,
        check_memory_mb=check_memory_mb,
        quota=stack.settings.quota,
        is_joined=bool(stack.settings.endpoints),
        dns_lookup_command=format_dns_lookup_command(stack.settings) if stack.settings.domain else "",
    )

    reads = _start_reads(stack, observed, _READS_DURING_MEMBER_TESTS)
    name_check = NameCheck(stack, observed, reads[Topic.SIZE], deadline)
    observed = _observe_for_guards(stack, observed, deadline, read_only=read_only, on_demand=on_demand)

    deadline.shorten_to(GRACE_SECONDS)
    reads |= _start_reads(stack, observed, _select_reads_after_member_tests(stack, on_demand=on_demand))
    for read in reads.values():
        observed = read.merge_into(observed, deadline)

    if observed.is_stack_changing and not observed.is_key_unusable:
        # An update changes the bucket's default key before the stored settings.
        observed = replace(observed, key_problem=None)
    if (problem := observed.problem) and problem.kind in {"login", "password"}:
        observed = replace(
            observed, problem=replace(problem, command=_suggest_command_to_fix_login(problem, stack))
        )

    running = new_members.describe_running_cluster(state, observed.view)
    observed = replace(
        observed, join_problems=tuple(new_members.find_join_problems(stack.stored_settings, running))
    )
    return build_report(name_check.finish(observed))


def _observe_for_guards(
    stack: ManagedStack, observed: Observations, deadline: Deadline, *, read_only: bool, on_demand: bool
) -> Observations:
    """Add the members' health, and the other evidence on which the guards of commands and automatic actions rely.

    The stored records are never abandoned. The listing of the snapshots can be slow, so it runs in the background, and
    may take all the time that the function can spare. Without it, nothing is done automatically.
    """
    snapshot_read = BackgroundRead(stack, observed, Topic.SNAPSHOT, _add_newest_snapshot)
    observed = read_topic(stack, observed, Topic.FUNCTION_CERTIFICATE, _add_function_certificate_expiry)
    if tls := stack.settings.tls_settings:
        observed = replace(
            observed, clients=_read_client_registry_or_problem(stack), authorities=tls.authorities
        )
    stack = limit_reads(stack, deadline)
    observed = observe_members(stack, observed, "" if read_only else HEALTH_KEY)
    observed = snapshot_read.merge_into(observed, deadline)
    return add_comparison_and_history(stack, observed, store=not (read_only or on_demand))


def _start_reads(
    stack: ManagedStack, observed: Observations, readers: Mapping[Topic, TopicReader]
) -> dict[Topic, BackgroundRead]:
    """Start all these reads at once, so that a silent service costs only its own topics."""
    return {topic: BackgroundRead(stack, observed, topic, read) for topic, read in readers.items()}


def _select_reads_after_member_tests(stack: ManagedStack, *, on_demand: bool) -> dict[Topic, TopicReader]:
    """Return the reads that need the members' results, or that would compete with their tests for the proxy."""
    readers: dict[Topic, TopicReader] = {}
    if stack.snapshot_key:
        readers[Topic.SNAPSHOT_KEY] = _add_key_problem
    if stack.settings.version.name != releases.DISTRIBUTION:
        readers[Topic.NEWER_ETCD] = _add_newer_etcd_release
    if on_demand:
        readers |= {Topic.LIVE_DATA: add_live_data, Topic.SCHEDULED_STOPS: add_scheduled_stops}
    return readers


def _suggest_command_to_fix_login(problem: Problem, stack: ManagedStack) -> str:
    """Return the etcdctl command that an operator can run when etcd rejects the Lambda functions' login.

    The result is empty if the stack has neither TLS nor EtcdUser, because the operator must first choose a user for
    the functions.
    """
    etcdctl = "etcdctl --user root user"
    user = stack.settings.user
    if problem.kind == "password":
        return f"etcdctl --user admin user passwd {format_command(*protect_operand(user))}"
    if user:
        return f"{etcdctl} grant-role {format_command(*protect_operand(user))} root"
    create = f"{etcdctl} add etcd-resize --no-password; {etcdctl} grant-role etcd-resize root"
    return create if stack.settings.tls_settings else ""


def _add_stack_description(stack: ManagedStack, observed: Observations) -> Observations:
    """Add the stack's description, and its parameter ClusterSize unless the stack is changing or has failed.

    The cluster can have a different size after a rollback that skipped the resource ``Cluster``.
    """
    deployed = stack.services.stacks.describe(stack.name)
    size = int(deployed.parameters.get("ClusterSize", 0)) if deployed.status.is_complete else 0
    settings_age = observed.now - stack.stored_settings.lock.started_at
    if size != stack.settings.size and settings_age < STALE_STATUS_SECONDS:
        size = 0  # The description is from before the update that has just stored the settings.
    return replace(observed, deployed=deployed, size=size)


def _add_newest_snapshot(stack: ManagedStack, observed: Observations) -> Observations:
    """Add the time and the URI of the newest snapshot, if there is one."""
    snapshot = stack.services.snapshots.find_newest_snapshot(stack.cluster)
    return replace(observed, snapshot_at=snapshot[0], snapshot=snapshot[1]) if snapshot else observed


def _add_last_snapshot_check(stack: ManagedStack, observed: Observations) -> Observations:
    """Add the result of the last check of a snapshot, if snapshots are checked.

    A deleted result may have been a failure, so it is treated as a check that is too old.
    """
    if observed.max_check_age is None:
        return observed
    try:
        return replace(
            observed, last_check=stack.services.state_store.read_snapshot_check_result(stack.prefix)
        )
    except Missing:
        return replace(observed, last_check=SnapshotCheckResult(0.0, ""))


def _add_offsite_copy_status(stack: ManagedStack, observed: Observations) -> Observations:
    """Add the status of the newest copy of a snapshot, if the stack makes copies."""
    if not (bucket := stack.settings.copy_bucket):
        return observed
    return replace(
        observed, copy_status=stack.services.state_store.read_offsite_copy_status(stack.prefix, bucket)
    )


def _add_function_certificate_expiry(stack: ManagedStack, observed: Observations) -> Observations:
    """Add the expiry of the certificate that the functions present to the members, and that of its CAs."""
    expiry, ca_expiry = read_certificate_expiries(stack.services.key_store, stack.cluster)
    observed = replace(observed, certificate_expiry=expiry)
    if ca_expiry is None:
        return observed.with_unknown(
            Topic.AUTHORITY, "the issuer of the function's certificate cannot be found"
        )
    return replace(observed, ca_expiry=ca_expiry)


def _add_dns_problem(stack: ManagedStack, observed: Observations) -> Observations:
    """Add the reason why the last publication of the DNS records has failed, if the stack has any."""
    if not observed.state.dns_names:
        return observed
    return replace(observed, dns_problem=stack.services.state_store.read_publication(stack.prefix).problem)


def _add_newer_etcd_release(stack: ManagedStack, observed: Observations) -> Observations:
    """Add the newest patch release of etcd, if the members run an older one."""
    if not (view := observed.view):
        return observed
    archives = {**releases.ARCHIVE_CHECKSUMS, **stack.services.find_published_releases(view.version)}
    return replace(observed, newer_etcd=releases.find_newer_patch_release(view.version, archives))


def _add_key_problem(stack: ManagedStack, observed: Observations) -> Observations:
    """Test the snapshots' KMS key with the role that stores them."""
    if not (key := stack.snapshot_key):
        return observed

    try:
        used_key = stack.services.proxy.probe_encryption(stack.cluster)
    except (Refused, Retryable) as error:
        if error.problem.kind != "key":
            raise
        return replace(observed, key_problem=describe_unusable_key(key, error.problem))
    if used_key == key.arn:
        return observed
    return replace(observed, key_problem=describe_bypassed_key(key, used_key))


def _read_client_registry_or_problem(stack: ManagedStack) -> ClientRegistry | Problem:
    """Read the registry of client certificates from S3, or return a ``Problem`` if it is deleted or unreadable."""
    try:
        return stack.services.state_store.read_client_certificate_registry(stack.prefix)
    except Missing as reason:
        return reason.problem
    except (Refused, Retryable) as error:
        return Problem("unknown", f"the state of the client certificates is unknown ({error.problem.text})")


def _add_ami_details(stack: ManagedStack, observed: Observations) -> Observations:
    """Return a copy of the observations with the newest AMI, and the creation time of each AMI in use.

    If the lookup fails, the problem is recorded, and the report is made without those details.
    """
    images = stack.services.images
    try:
        created = {
            member.image: images.get_creation_time(member.image)
            for member in observed.state.members
            if member.image
        }
        observed = replace(observed, image_creation_times=created)
        newest = images.get_newest_image_id(stack.name)
        return replace(
            observed,
            newest_image=newest,
            image_creation_times={**created, newest: images.get_creation_time(newest)},
        )
    except Refused as reason:
        return replace(observed, image_lookup_problem=reason.problem)


_READS_DURING_MEMBER_TESTS: Mapping[Topic, TopicReader] = {
    Topic.SIZE: _add_stack_description,
    Topic.SNAPSHOT_CHECK: _add_last_snapshot_check,
    Topic.SNAPSHOT_COPY: _add_offsite_copy_status,
    Topic.DNS: _add_dns_problem,
    Topic.IMAGES: _add_ami_details,
}
"""The reads that only inform, and that need nothing from the members."""


@limit_retries(total_seconds=RETRY_SECONDS)
def handler(event: object, context: Any) -> dict[str, Any]:
    """Check the cluster's health, start any automatic member replacement, and return the health report.

    The report is also logged, and its metrics are sent to CloudWatch. The event ``{"action": "look"}`` only returns
    the report. Raises Refused if the stored state cannot be read.
    """
    read_only = isinstance(event, Mapping) and event.get("action") == ReadHealthReport.wire_name
    stack = ManagedStack(create_services(), os.environ["STATE_PREFIX"])
    deadline = Deadline(stack.services, AUTOMATION_TIMEOUT_SECONDS)

    max_snapshot_age = compute_max_snapshot_age(
        os.environ["SNAPSHOT_RATE"], int(os.environ["SNAPSHOT_MAX_AGE_HOURS"])
    )
    max_check_age = MAX_CHECK_AGE_HOURS * 3600.0 if os.environ["SNAPSHOT_CHECK"] == "on" else None
    wants_test_write = read_only and from_dict(ReadHealthReport, event).test_write
    check_memory_mb = int(os.environ.get("SNAPSHOT_CHECK_MEMORY", "0"))

    report = check_cluster_health(
        stack,
        max_snapshot_age,
        max_check_age,
        read_only=read_only and not wants_test_write,
        on_demand=read_only,
        check_memory_mb=check_memory_mb,
    )

    deadline.shorten_to(GRACE_SECONDS)
    stack = limit_reads(stack, deadline)
    if report is None:
        if not read_only and _is_stack_being_created(stack):
            heartbeat.emit_heartbeat_metric(stack.name, stack.services.clock.time())
        return {"text": ["the cluster is not complete yet"]}

    if not read_only:
        stop_abandoned_instances(stack.services, report.observed.state)
    replace_after = int(os.environ["HEAL_AFTER_MINUTES"]) * 60.0 or None
    # During a rollback to an earlier release, this code can run with that release's variables.
    if replace_after or os.environ.get("RESTART_MEMBERS") == "on":
        report = replace(
            report, healing=_heal_and_log_outcome(stack, report, replace_after, read_only=read_only)
        )
    # The restarts are reported even while nothing is healed, and on demand also after they were turned off.
    if report.healing or read_only:
        report = replace(report, restarts=read_automatic_restarts(stack))
    if days := int(os.environ["REFRESH_DAYS"]):
        hour = os.environ["REFRESH_HOUR"]
        report = replace(
            report, refreshing=replace_outdated_members_if_due(stack, report, days, hour, read_only=read_only)
        )
    report = replace(report, scheduled_jobs=_list_scheduled_jobs(stack, report))

    if not read_only:
        _log_report(report, stack.name, context.aws_request_id)
        metrics = build_metrics(report)
        metrics_to_send = (
            metrics if os.environ["METRICS"] == "all" else select_metrics_needed_by_alarms(metrics)
        )
        for member, member_metrics in groupby(metrics_to_send, key=lambda metric: metric.member):
            _emit_metrics(stack.name, member, list(member_metrics))
        if report.observed.dns_problem:  # This comes last, because Route 53 may not respond.
            retry_failed_publication(stack, report.observed.state, report.view)
    return serialize_report(report)


def _heal_and_log_outcome(
    stack: ManagedStack, report: HealthCheck, replace_after: float | None, *, read_only: bool
) -> AutomationStatus:
    """Take the next step of the healing, and log its outcome. A read-only run attempts nothing, so it is not logged."""
    if read_only:
        return heal_dead_member(stack, report, replace_after, read_only=True)
    with log_job_run(Job.HEALING) as run:
        status = heal_dead_member(stack, report, replace_after)
        run.is_skipped = isinstance(status.step, Wait)
        run.problem = status.step if isinstance(status.step, Problem) else None
        return status


def _list_scheduled_jobs(stack: ManagedStack, report: HealthCheck) -> tuple[Job, ...]:
    """Return the jobs that are turned on. Without TLS, the renewal only copies the parameters to the offsite bucket."""
    is_enabled = {
        Job.SNAPSHOT: os.environ["SNAPSHOT_RATE"] not in {"", "off"},
        Job.SNAPSHOT_CHECK: report.observed.max_check_age is not None,
        Job.RENEWAL: bool(stack.settings.tls_settings or stack.settings.copy_bucket),
        Job.HEALING: report.healing is not None,
    }
    return tuple(job for job in Job if is_enabled[job])


def _is_stack_being_created(stack: ManagedStack) -> bool:
    """Return whether CloudFormation is still creating the stack, or is rolling its creation back.

    Only then may a heartbeat be sent. A complete stack whose stored state has no cluster must fire an alarm.
    """
    try:
        return stack.services.stacks.describe(stack.name).status.is_being_created
    except Refused:  # A new permission takes a while to apply, and an error would fire HealthErrorsAlarm.
        return False


def _log_report(report: HealthCheck, stack: str, request_id: str) -> None:
    """Log one line for each member and one for the cluster, each with the stack's name and the request ID."""
    logger = Logger(service="etcd-resize", level="INFO")
    # The keys are not passed to the constructor, because in a warm function it reuses the logger of an earlier
    # event.
    logger.append_keys(stack=stack, cluster=report.observed.cluster, request=request_id)

    data = serialize_report(report)
    for key in ("text", "managed", "dns_names", "elected", "newer_version", "findings", "links", "evidence"):
        del data[key]
    del data["scheduled_jobs"]
    del data["snapshot_size"], data["recovery_running"]

    for member in data.pop("members"):
        del member["reachable"], member["follows"], member["revision"]
        log = logger.info if member["healthy"] else logger.warning
        log("member", extra={"member": member["name"] or member["id"], "seen": member})
    log = logger.info if report.state == HEALTHY else logger.warning
    log(f"cluster is {report.state}", extra={"seen": data})


def _emit_metrics(stack: str, member: str, metrics: list[Metric]) -> None:
    """Log the metrics of the stack, or of one ``member``, in CloudWatch's embedded metric format."""
    emitter = EphemeralMetrics(namespace=heartbeat.METRIC_NAMESPACE)
    emitter.add_dimension(name="Stack", value=stack)
    if member:
        emitter.add_dimension(name="Member", value=member)
    for metric in metrics:
        emitter.add_metric(name=metric.name, unit=metric.unit, value=metric.value)
    emitter.flush_metrics()
