"""Check this project's assumptions about AWS against the observations of a trial.

Each check returns a ``CheckResult``, or None if the trial did not get far enough to observe anything.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import combinations
from typing import TypeAlias

from etcd_resize.etcd.client.maintenance import SNAPSHOT_TIMEOUT_SECONDS
from etcd_resize.etcd.proxy_client import CHANGE_START_TIMEOUT_SECONDS
from etcd_resize.model.records import STALE_STATUS_SECONDS
from etcd_resize.model.stack_status import StackStatus
from etcd_resize.planning.admission import MAX_SIGNING_DELAY_SECONDS, MAX_SIGNING_LEAD_SECONDS
from etcd_resize.planning.dns import NEGATIVE_TTL_SECONDS, PROPAGATION_SECONDS
from etcd_resize_cli.cloud.stacks import CLUSTER_RESOURCE_TYPE
from etcd_resize_cli.deployment.quota import Usage
from scripts.aws_trial.capacity import MAX_MEMBERS, MIN_CONCURRENCY
from scripts.aws_trial.client import NOECHO_VALUE
from scripts.aws_trial.descriptions import EXPECTED_OUTCOMES, DescriptionRecord
from scripts.aws_trial.event_dates import DatedEvent
from scripts.aws_trial.probes import ACCEPTED, PARAMETER_VALUE

CLUSTER_STACK_NAME = "etcd-trial"
INSTANCE_RESOURCE_TYPE, STACK_RESOURCE_TYPE = "AWS::EC2::Instance", "AWS::CloudFormation::Stack"
INTERFACE_RESOURCE_TYPE = "AWS::EC2::NetworkInterface"
DEFAULT_VOLUME_GIB = 20
"""The default of ``VolumeSize`` in template.yaml."""
MAX_DATABASE_BYTES = 8 * 1024**3
"""The maximum of ``QuotaBackendBytes`` in template.yaml."""
NEW_CHECK_MEMORY_MB = 512
"""The memory size of the snapshot check function in a new stack."""
ONE_VCPU_MEMORY_MIB = 2048
"""The memory that the command promises when it suggests an instance type with one vCPU."""
MAX_INTERFACE_DELETION_SECONDS = 45 * 60
"""The longest time for which AWS keeps the network interfaces of deleted functions, according to its users."""
MAX_CLOCK_SKEW_SECONDS = 2.0
"""The largest acceptable error of a member's clock."""
RECORDS_PER_MEMBER = 4
"""Each member has two A records and two SRV records."""
MAX_CELL_LENGTH = 400
"""The maximum number of characters in a table cell. AWS repeats an error for each enclosing stack, so messages get
long."""
PRINCIPAL_NAME_PATTERN = re.compile(r"(:(?:assumed-role|federated-user|user)/)(?!etcd-)[^\s:]+")
"""The name of the user who ran the trial, as it appears in ARNs in AWS's messages."""
USER_COMMANDS = ("role", "deploy", "resize", "logs", "snapshot", "restore", "delete")
"""The subcommands of ``etcd-resize`` that a complete trial must have run."""


class Probe(StrEnum):
    """A part of the trial that is skipped if the account does not allow it."""

    THREE_MEMBERS = "a cluster of three members"
    OTHER_REGION = "the copy of a snapshot to another region"
    OTHER_VPC = "the association of another VPC"
    QUOTA = "the probes of the vCPU quota"
    SECRETS = "the probes of Secrets Manager"
    DESCRIPTIONS = "the probes of DescribeStacks and of the events' dates"
    PROBE_STACK = "the probes of Lambda and SSM"
    REPEATED_SUBNET = "the probe of a repeated subnet"
    UNLISTED_INSTANCE = "the deletion of an instance that EC2 no longer lists"


@dataclass(frozen=True)
class Event:
    """An event of a stack or of one of its nested stacks."""

    at: float
    stack: str
    logical_id: str
    resource_type: str
    status: str
    physical_id: str = ""
    reason: str = ""


@dataclass
class TrialObservations:
    """The observations of a trial. A value is None or empty if the trial did not get that far."""

    credentials: str = ""
    """The source of boto3's credentials, such as ``login``, and their remaining lifetime."""
    phase_seconds: dict[str, float] = field(default_factory=dict)
    """The duration of each phase of the trial."""
    skipped: dict[Probe, str] = field(default_factory=dict)
    """The reason why each skipped probe was skipped."""
    commands: list[tuple[str, int]] = field(default_factory=list)
    """The name and the exit status of each subcommand of ``etcd-resize`` that the trial ran."""
    peak_size: int = 0
    """The size to which the cluster grew."""
    restore_key_counts: tuple[int, int, int] | None = None
    """The number of keys at the time of the snapshot, before the restore, and after the restore."""
    repeated_subnet: str | None = None
    """Lambda's response to a VPC configuration that lists a subnet twice."""
    unlisted_instance_deletion: str | None = None
    """The outcome of deleting a stack whose terminated instance EC2 no longer listed."""
    express_failures: list[str] | None = None
    """The failures during a replacement with ``sam deploy --express``."""
    events: list[Event] = field(default_factory=list)
    """The events of the cluster, its client and its network, oldest first, except those in express mode."""
    access_denials: list[str] | None = None
    """The messages about missing permissions that the cluster's functions have logged."""
    status_after_expiry: str | None = None
    """The status and reason of a resource that CloudFormation created after the credentials had expired."""
    noecho_output: str | None = None
    """The value of an output that comes from a custom resource's response with NoEcho."""
    volumes: list[tuple[int, bool]] = field(default_factory=list)
    """The size in GiB of each volume of the members, and whether it is encrypted."""
    protected: list[bool] = field(default_factory=list)
    """For each member, whether its instance has termination protection."""
    public_addresses: list[str] = field(default_factory=list)
    """For each member, the public address of its instance, or an empty string."""
    terminated: list[str] = field(default_factory=list)
    """For each removed instance, its state and EC2's response to a change of its protection."""
    limits: tuple[int, int] | None = None
    """The account's vCPU quota, and the volume size in GiB that the default image needs."""
    usage: Usage | None = None
    """The quota of vCPUs and its use, as the command saw them while the cluster had its peak size."""
    concurrency: int | None = None
    """The concurrent executions that Lambda allows the account."""
    memory_refusal: str | None = None
    """Lambda's response to a request for too much memory."""
    empty_secret: tuple[str, str] | None = None
    """The responses to reading and to writing a secret without a value."""
    reused_secret_token: tuple[bool, str] | None = None
    """Whether CreateSecret's token became the VersionId, and the response to another value with that token."""
    scheduled_secret: tuple[str, str] | None = None
    """The responses to reading and to creating a secret that is scheduled for deletion."""
    descriptions: DescriptionRecord | None = None
    """How DescribeStacks has answered during updates, a failed rollback and its continuation."""
    dated_events: list[DatedEvent] | None = None
    """The events of a cancelled update, of its rollback and of its repetition."""
    fallback_count: int | None = None
    """How many events of the cluster have found no open turn in the stack's history."""
    resolved_value: str | None = None
    """The ResolvedValue that DescribeStacks showed after the SSM parameter was deleted."""
    invalid_parameters: tuple[bool, bool] | None = None
    """Whether GetParameters listed a deleted parameter, and a public one, under InvalidParameters."""
    one_vcpu_types: dict[str, tuple[int, int]] = field(default_factory=dict)
    """The vCPUs and the memory in MiB of each instance type that the command suggests for a low quota."""
    stack_name_tags: list[str] = field(default_factory=list)
    """For each member, the tag ``aws:cloudformation:stack-name`` of its instance, or an empty string."""
    stack_ids_by_instance: dict[str, str] = field(default_factory=dict)
    """The tag ``aws:cloudformation:stack-id`` of each member's instance, or an empty string, by instance ID."""
    found_by_address: dict[str, bool] = field(default_factory=dict)
    """Whether a search for its private address has found each member's instance, by instance ID."""
    keeps_zone_association: bool | None = None
    """Whether a VPC that was associated with the hosted zone by hand was still associated after an update."""
    sandbox: tuple[str, bool] | None = None
    """Lambda's response to ``fallocate``, and whether a function has shared memory."""
    validation_reasons: list[str] | None = None
    """The reasons that DescribeEvents gave for a change set with the name of an existing bucket."""
    template_metadata: Mapping[str, object] | None = None
    """The section ``Metadata.EtcdResize`` of the processed template. It is empty if AWS has dropped it."""
    check_memory_mb: int | None = None
    """The memory size of the snapshot check function."""
    snapshot_check: tuple[int, str] | None = None
    """The exit status and the output of ``etcd-resize snapshot --check``."""
    presigned: tuple[str, str] | None = None
    """S3's status for a presigned upload inside the signer's permissions boundary, and for one outside it."""
    timeout_log: tuple[int, str] | None = None
    """How many log lines of a function that timed out the metric filter matched, and the last line."""
    parameter_refusal: str | None = None
    """CloudFormation's response to an update after the stack's SSM parameter was deleted."""
    resource_types: list[str] = field(default_factory=list)
    """The resource types in the summary of the cluster's template, which AWS may omit."""
    template_types: list[str] | None = None
    """The resource types in the processed template."""
    retained_network_fields: list[str] | None = None
    """The fields about the network that EC2 still showed for terminated instances."""
    clock_skew_seconds: float | None = None
    """The largest observed error of a member's clock."""
    timed_snapshot: tuple[int, float] | None = None
    """The bytes of a larger snapshot, and the seconds in which the proxy function has stored it."""
    etag_is_md5: tuple[bool, str] | None = None
    """Whether the ETag of a presigned upload has proved its MD5, and what S3 has reported."""
    copy_result: str | None = None
    """The region to which S3 copied the snapshot, or the reason why the copy failed."""
    cold_start_seconds: float | None = None
    """The response time of the proxy function after a cold start, including the network between this machine and
    AWS."""
    warm_start_seconds: float | None = None
    """The response time of the proxy function when it is already running, also including the network."""
    silent_alarm_history: list[str] | None = None
    """The state changes of the alarm HealthSilentAlarm."""
    changed_with_type: list[str] | None = None
    """The resources that CloudFormation changed in an update that also changed the type of a resource."""
    undetected_deletions: list[str] | None = None
    """The resources that the trial deleted and that ``etcd-resize status`` did not report."""
    updated_during_repair: list[str] | None = None
    """The resources that CloudFormation updated while a repair removed the deleted resources from the template."""
    unrepaired: list[str] | None = None
    """The problems that remained after ``etcd-resize repair``."""
    keys_written: int = 0
    failed_writes: int = 0
    slowest_write_seconds: float = 0.0
    keys_found: int | None = None
    """The number of written keys that the cluster had at the end."""
    keys_found_by_name: int | None = None
    """The number of keys found at the end by a client that knew only the initial DNS names. It is 0 if the new
    stack's endpoints were IP addresses."""
    dns_rewrite: tuple[int, float | None] | None = None
    """The number of DNS records of the last member, and the seconds until writing them again was in sync."""
    soa_ttls: list[int] | None = None
    """The TTL of each SOA record in the cluster's domain. The stack's own zone has one such record."""
    leftover_resources: list[str] | None = None
    """The resources that still existed after the trial had deleted everything."""


CheckResult = tuple[bool, str]
"""Whether an assumption held, and a description of what the trial observed."""


def _check_commands_succeed(facts: TrialObservations) -> CheckResult | None:
    failures = [f"`{name}` exited with {status}" for name, status in facts.commands if status]
    if failures or {name for name, _ in facts.commands} >= {*USER_COMMANDS}:
        return _check_list_is_empty(failures, ", ".join(dict(facts.commands)))
    return None


def _check_settled_stack_has_outputs(facts: TrialObservations) -> CheckResult | None:
    if facts.descriptions is None:
        return None
    hidden, shown = facts.descriptions.statuses_without_outputs, facts.descriptions.statuses_with_outputs
    return (
        not any(status.endswith("_COMPLETE") for status in hidden),
        f"no outputs in {', '.join(sorted(hidden)) or 'no status'}; outputs in {', '.join(sorted(shown - hidden))}",
    )


def _check_descriptions_become_current(facts: TrialObservations) -> CheckResult | None:
    if facts.descriptions is None:
        return None
    ages = facts.descriptions.ages
    return (
        max(ages) < STALE_STATUS_SECONDS,
        f"{sum(map(bool, ages))} of {len(ages)} answers were outdated, by up to {max(ages):.0f} s",
    )


def _check_events_show_outcomes(facts: TrialObservations) -> CheckResult | None:
    if facts.descriptions is None:
        return None
    return facts.descriptions.outcomes == [*EXPECTED_OUTCOMES], ", ".join(facts.descriptions.outcomes)


def _check_event_dates_fit_their_turns(facts: TrialObservations) -> CheckResult | None:
    if (events := facts.dated_events) is None:
        return None
    has_all_turns = [event.stack_status for event in events] == [
        StackStatus.UPDATE_IN_PROGRESS,
        StackStatus.UPDATE_ROLLBACK_IN_PROGRESS,
        StackStatus.UPDATE_IN_PROGRESS,
    ]
    are_dates_near = all(
        event.distance is not None
        and -MAX_SIGNING_LEAD_SECONDS <= event.distance < MAX_SIGNING_DELAY_SECONDS - 1
        for event in events
    )
    return (
        has_all_turns and are_dates_near,
        f"from the turn's start to the date: {', '.join(map(str, events))}",
    )


def _check_no_event_needs_fallback(facts: TrialObservations) -> CheckResult | None:
    count = facts.fallback_count
    return None if count is None else (count == 0, f"events without an open turn: {count}")


def _check_restore_returns_to_snapshot(facts: TrialObservations) -> CheckResult | None:
    if facts.restore_key_counts is None:
        return None
    saved, before, after = facts.restore_key_counts
    return (
        0 < saved == after < before,
        f"{saved} keys were saved; {before} before the restore, {after} after it",
    )


def _check_repeated_subnet_accepted(facts: TrialObservations) -> CheckResult | None:
    response = facts.repeated_subnet
    return None if response is None else (response == ACCEPTED, response)


def _check_unlisted_instance_deleted(facts: TrialObservations) -> CheckResult | None:
    return _check_response_contains(facts.unlisted_instance_deletion, "DELETE_COMPLETE")


def _check_memory_refusal(facts: TrialObservations) -> CheckResult | None:
    return _check_response_contains(facts.memory_refusal, "'MemorySize' value failed to satisfy constraint")


def _check_deleted_ssm_parameter_refusal(facts: TrialObservations) -> CheckResult | None:
    return _check_response_contains(facts.parameter_refusal, "Unable to fetch parameters")


def _check_service_role_permissions(facts: TrialObservations) -> CheckResult | None:
    denied = {event.reason for event in facts.events if "not authorized" in event.reason}
    return (not denied, "; ".join(sorted(denied)) or "no event reports a denial") if facts.events else None


def _check_function_permissions(facts: TrialObservations) -> CheckResult | None:
    if facts.access_denials is None:
        return None
    return (not facts.access_denials, "; ".join(facts.access_denials) or "no log reports a denial")


def _check_dns_changes_succeeded(facts: TrialObservations) -> CheckResult | None:
    """Check that no change to a member's DNS records failed, and report how long the slowest change took."""
    dns_events = [event for event in facts.events if event.resource_type == "Custom::EtcdNames"]
    refused = {event.reason for event in dns_events if event.status.endswith("_FAILED")}
    durations = _measure_change_durations(facts, {"Custom::EtcdNames"})
    details = f"{len(durations)} changes, the longest took {max(durations, default=0.0):.0f} s"
    return (not refused, "; ".join(sorted(refused)) or details) if dns_events else None


def _measure_change_durations(
    facts: TrialObservations, resource_types: Collection[str], action: str = ""
) -> list[float]:
    """Return the duration in seconds of each change to resources of these types.

    ``action``, such as ``DELETE``, selects one kind of change. If it is empty, all changes count.
    """
    start_times, durations = dict[tuple[str, str], float](), list[float]()
    for event in facts.events:
        resource = event.stack, event.logical_id
        if event.resource_type not in resource_types or not event.status.startswith(action):
            continue
        if event.status.endswith("_IN_PROGRESS"):
            start_times.setdefault(resource, event.at)
        elif resource in start_times:
            durations.append(event.at - start_times.pop(resource))
    return durations


def _check_stack_change_fails_after_credentials_expire(facts: TrialObservations) -> CheckResult | None:
    if facts.status_after_expiry is None:
        return None
    return (
        "security token included in the request is expired" in facts.status_after_expiry,
        facts.status_after_expiry,
    )


def _check_output_shows_noecho_value(facts: TrialObservations) -> CheckResult | None:
    return (
        None
        if facts.noecho_output is None
        else (facts.noecho_output == NOECHO_VALUE, f"the output is `{facts.noecho_output}`")
    )


def _make_instance_event_order_check(
    status: str, verb: str
) -> Callable[[TrialObservations], CheckResult | None]:
    """Build a check that no EC2 instance was created or deleted while the etcd membership was being changed.

    ``status`` is the CloudFormation status to look for, and ``verb`` describes it in the report. The membership
    changes while the resource ``Custom::EtcdCluster`` is in progress.
    """

    def check_order(facts: TrialObservations) -> CheckResult | None:
        cluster_status, overlaps = "", []
        for event in facts.events:
            if event.resource_type == "Custom::EtcdCluster":
                cluster_status = event.status
            elif (event.resource_type, event.status) == (INSTANCE_RESOURCE_TYPE, status):
                overlaps.append(cluster_status.endswith("_IN_PROGRESS"))
        details = f"{len(overlaps)} instances were {verb}, {sum(overlaps)} of them meanwhile"
        return (not any(overlaps), details) if overlaps else None

    return check_order


def _check_parallel_stack_deletion(facts: TrialObservations) -> CheckResult | None:
    """Check that CloudFormation deleted several nested stacks of one parent concurrently."""
    if facts.peak_size < MAX_MEMBERS:  # No resize removes two members at once.
        return None
    times: dict[tuple[str, str], list[float]] = {}
    for event in facts.events:
        if (
            event.resource_type == STACK_RESOURCE_TYPE
            and event.physical_id != event.stack
            and event.status.startswith("DELETE")
        ):
            times.setdefault((event.stack, event.logical_id), []).append(event.at)
    spans = {key: (min(timestamps), max(timestamps)) for key, timestamps in times.items()}
    sibling_pairs = [(a, b) for a, b in combinations(spans, 2) if a[0] == b[0]]
    overlapping = sum(spans[a][0] < spans[b][1] and spans[b][0] < spans[a][1] for a, b in sibling_pairs)
    return (
        (overlapping > 0, f"{overlapping} of {len(sibling_pairs)} pairs overlap") if sibling_pairs else None
    )


def _check_no_deletion_failed(facts: TrialObservations) -> CheckResult | None:
    failed = [
        f"{event.logical_id}: {event.reason}" for event in facts.events if event.status == "DELETE_FAILED"
    ]
    return (not failed, "; ".join(failed) or "no deletion failed") if facts.events else None


def _check_instance_deleted_before_its_interface(facts: TrialObservations) -> CheckResult | None:
    """Check that CloudFormation deleted a replaced instance before it began to delete its network interface."""
    deleting_stacks, instances, interfaces = set[str](), dict[str, float](), dict[str, float]()
    for event in facts.events:
        if (
            event.resource_type == STACK_RESOURCE_TYPE
            and event.physical_id == event.stack
            and event.status == "DELETE_IN_PROGRESS"
        ):
            deleting_stacks.add(event.stack)
        elif event.stack not in deleting_stacks and (event.resource_type, event.status) == (
            INSTANCE_RESOURCE_TYPE,
            "DELETE_COMPLETE",
        ):
            instances.setdefault(event.stack, event.at)
        elif event.stack not in deleting_stacks and (event.resource_type, event.status) == (
            INTERFACE_RESOURCE_TYPE,
            "DELETE_IN_PROGRESS",
        ):
            interfaces.setdefault(event.stack, event.at)
    delays = [interfaces[stack] - at for stack, at in instances.items() if stack in interfaces]
    details = ", ".join(f"{wait:.0f} s after it" for wait in delays)
    return (min(delays) >= 0, f"the interface: {details}") if delays else None


def _check_silent_alarm_did_not_fire(facts: TrialObservations) -> CheckResult | None:
    if facts.silent_alarm_history is None:
        return None
    has_fired = any("to ALARM" in change for change in facts.silent_alarm_history)
    return (not has_fired, "; ".join(reversed(facts.silent_alarm_history)) or "it did not change")


def _check_resource_type_change_rejected(facts: TrialObservations) -> CheckResult | None:
    if facts.changed_with_type is None:
        return None
    return (not facts.changed_with_type, f"it changed {', '.join(facts.changed_with_type) or 'nothing'}")


def _check_nested_stack_name_suffixes(facts: TrialObservations) -> CheckResult | None:
    nested = {
        event.physical_id
        for event in facts.events
        if event.resource_type == STACK_RESOURCE_TYPE and event.physical_id != event.stack
    }
    suffixes = {stack_id.split("/")[1].rpartition("-")[2] for stack_id in nested if "/" in stack_id}
    held = all(re.fullmatch("[A-Z0-9]{6,13}", suffix) for suffix in suffixes)
    return (held, f"they end in {', '.join(sorted(suffixes))}") if suffixes else None


def _check_volume_size_and_encryption(facts: TrialObservations) -> CheckResult | None:
    details = ", ".join(
        f"{size} GiB{'' if encrypted else ' not'} encrypted" for size, encrypted in facts.volumes
    )
    return (set(facts.volumes) == {(DEFAULT_VOLUME_GIB, True)}, details) if facts.volumes else None


def _check_termination_protection(facts: TrialObservations) -> CheckResult | None:
    return (
        (all(facts.protected), f"{sum(facts.protected)} of {len(facts.protected)}")
        if facts.protected
        else None
    )


def _check_terminated_instances_visible(facts: TrialObservations) -> CheckResult | None:
    distinct_results = sorted(set(facts.terminated))
    return (
        (distinct_results == ["terminated, IncorrectInstanceState"], "; ".join(distinct_results))
        if distinct_results
        else None
    )


def _check_quota_and_image_size(facts: TrialObservations) -> CheckResult | None:
    if facts.limits is None:
        return None
    vcpus, gib = facts.limits
    return (vcpus > 0 and 0 < gib <= DEFAULT_VOLUME_GIB, f"{vcpus} vCPUs; the image needs {gib} GiB")


def _check_members_count_towards_vcpu_quota(facts: TrialObservations) -> CheckResult | None:
    if (usage := facts.usage) is None:
        return None
    is_counted = usage.by_cluster == facts.peak_size * usage.per_instance
    shown = f"the quota is {usage.quota}; the members use {usage.by_cluster}, and others {usage.by_others}"
    return (is_counted and usage.by_cluster + usage.by_others <= usage.quota, shown)


def _check_lambda_concurrency_sufficient(facts: TrialObservations) -> CheckResult | None:
    limit = facts.concurrency
    return None if limit is None else (limit >= MIN_CONCURRENCY, f"it allows {limit}")


def _check_response_contains(response: str | None, expected: str) -> CheckResult | None:
    return None if response is None else (expected in response, response)


def _check_empty_secret_unreadable_but_writable(facts: TrialObservations) -> CheckResult | None:
    if facts.empty_secret is None:
        return None
    read, written = facts.empty_secret
    held = read.startswith("ResourceNotFoundException") and written == ACCEPTED
    return (held, f"reading: {read}; writing: {written}")


def _check_secret_request_token_not_reusable(facts: TrialObservations) -> CheckResult | None:
    if facts.reused_secret_token is None:
        return None
    is_version_id, response = facts.reused_secret_token
    details = f"the token {'is' if is_version_id else 'is not'} the VersionId; writing: {response}"
    return (is_version_id and response.startswith("ResourceExistsException"), details)


def _check_errors_mention_scheduled_secret_deletion(facts: TrialObservations) -> CheckResult | None:
    if facts.scheduled_secret is None:
        return None
    read, created = facts.scheduled_secret
    held = all(
        response.startswith("InvalidRequestException") and "for deletion" in response
        for response in (read, created)
    )
    return (held, f"reading: {read}; creating: {created}")


def _check_deleted_ssm_parameter_keeps_resolved_value(facts: TrialObservations) -> CheckResult | None:
    if facts.resolved_value is None:
        return None
    return (facts.resolved_value == PARAMETER_VALUE, f"it shows {facts.resolved_value or 'no value'}")


def _check_only_deleted_ssm_parameter_is_invalid(facts: TrialObservations) -> CheckResult | None:
    if facts.invalid_parameters is None:
        return None
    deleted, public = ("invalid" if is_invalid else "valid" for is_invalid in facts.invalid_parameters)
    return (
        facts.invalid_parameters == (True, False),
        f"the deleted one is {deleted}, the public one is {public}",
    )


def _check_small_instance_types_have_one_vcpu(facts: TrialObservations) -> CheckResult | None:
    counts = {name: vcpus for name, (vcpus, _) in facts.one_vcpu_types.items()}
    details = ", ".join(f"{name} has {vcpus}" for name, vcpus in counts.items())
    return (set(counts.values()) == {1}, details) if counts else None


def _check_small_instance_types_have_2_gib(facts: TrialObservations) -> CheckResult | None:
    sizes = {name: mib for name, (_, mib) in facts.one_vcpu_types.items()}
    details = ", ".join(f"{name} has {mib} MiB" for name, mib in sizes.items())
    return (set(sizes.values()) == {ONE_VCPU_MEMORY_MIB}, details) if sizes else None


def _check_instances_tagged_with_nested_stack_name(facts: TrialObservations) -> CheckResult | None:
    tags = facts.stack_name_tags
    held = all(re.fullmatch(rf"{CLUSTER_STACK_NAME}-Member\d-\w+", tag) for tag in tags)
    return (held, ", ".join(tag or "no tag" for tag in tags)) if tags else None


def _check_instances_tagged_with_nested_stack_id(facts: TrialObservations) -> CheckResult | None:
    if not facts.stack_ids_by_instance:
        return None
    creators = {event.physical_id: event.stack for event in facts.events}
    tags = facts.stack_ids_by_instance
    wrong = [
        f"{instance}: {tag or 'no tag'}" for instance, tag in tags.items() if tag != creators.get(instance)
    ]
    return _check_list_is_empty(wrong, f"all {len(tags)} are")


def _check_instances_found_by_address(facts: TrialObservations) -> CheckResult | None:
    if not facts.found_by_address:
        return None
    missed = [instance for instance, is_found in facts.found_by_address.items() if not is_found]
    return _check_list_is_empty(missed, f"it found all {len(facts.found_by_address)}")


def _check_zone_association_survives(facts: TrialObservations) -> CheckResult | None:
    if facts.keeps_zone_association is None:
        return None
    return (
        facts.keeps_zone_association,
        f"the association {'stayed' if facts.keeps_zone_association else 'is gone'}",
    )


def _check_sandbox_matches_playground(facts: TrialObservations) -> CheckResult | None:
    if facts.sandbox is None:
        return None
    fallocate, has_shared_memory = facts.sandbox
    details = f"fallocate: {fallocate}; shared memory: {'yes' if has_shared_memory else 'no'}"
    return fallocate == "EPERM" and not has_shared_memory, details


def _check_validation_reason_readable(facts: TrialObservations) -> CheckResult | None:
    reasons = facts.validation_reasons
    return None if reasons is None else (bool(reasons), "; ".join(reasons) or "it gave no reason")


def _check_build_guard_not_created(facts: TrialObservations) -> CheckResult | None:
    """Check that the layer's condition survives the SAM transform, which appends a checksum to its logical ID."""
    layers = {
        event.logical_id for event in facts.events if event.resource_type == "AWS::Lambda::LayerVersion"
    }
    guards = sorted(layer for layer in layers if layer.startswith("BuildGuard"))
    return _check_list_is_empty(guards, f"it created {len(layers)} other layers") if layers else None


def _check_settings_wait_for_proxy(facts: TrialObservations) -> CheckResult | None:
    times = {(event.logical_id, event.status): event.at for event in reversed(facts.events)}
    proxy_ready_at, settings_begun_at = (
        times.get(("Inside", "CREATE_COMPLETE")),
        times.get(("Settings", "CREATE_IN_PROGRESS")),
    )
    if proxy_ready_at is None or settings_begun_at is None:
        return None
    return (
        settings_begun_at >= proxy_ready_at,
        f"`Settings` began {settings_begun_at - proxy_ready_at:.0f} s later",
    )


def _check_processed_template_keeps_metadata(facts: TrialObservations) -> CheckResult | None:
    if facts.template_metadata is None:
        return None
    revision = facts.template_metadata.get("ServiceRoleRevision")
    return (revision is not None, f"`ServiceRoleRevision` is {'missing' if revision is None else revision}")


def _check_snapshot_check_passes(facts: TrialObservations) -> CheckResult | None:
    if facts.snapshot_check is None:
        return None
    status, output = facts.snapshot_check
    held = status == 0 and facts.check_memory_mb == NEW_CHECK_MEMORY_MB
    return (held, f"{facts.check_memory_mb} MB, exit status {status}: {output}")


def _check_boundary_limits_presigned_uploads(facts: TrialObservations) -> CheckResult | None:
    if facts.presigned is None:
        return None
    inside, outside = facts.presigned
    return ((inside, outside) == ("200", "403"), f"{inside} inside the boundary, {outside} outside it")


def _check_metric_filter_matches_lambda_timeout(facts: TrialObservations) -> CheckResult | None:
    if facts.timeout_log is None:
        return None
    matches, last_line = facts.timeout_log
    return (matches > 0, f"{matches} lines match; the last line is: {last_line}")


def _check_template_lists_cluster_resource_type(facts: TrialObservations) -> CheckResult | None:
    if facts.template_types is None:
        return None
    held = CLUSTER_RESOURCE_TYPE in facts.template_types and CLUSTER_RESOURCE_TYPE in (
        facts.resource_types or facts.template_types
    )
    return (held, f"the summary {'has' if facts.resource_types else 'omits'} `ResourceTypes`")


def _check_no_custom_resource_response_too_long(facts: TrialObservations) -> CheckResult | None:
    custom_events = [event for event in facts.events if event.resource_type.startswith("Custom::Etcd")]
    too_long = {event.logical_id for event in custom_events if "too long" in event.reason}
    return (not too_long, ", ".join(sorted(too_long)) or "none was too long") if custom_events else None


def _check_no_write_failed_or_lost(facts: TrialObservations) -> CheckResult | None:
    if facts.keys_found is None:
        return None
    lost = facts.keys_written - facts.keys_found
    details = (
        f"{facts.keys_written} written, {facts.failed_writes} failed, {lost} lost;"
        f" the slowest took {facts.slowest_write_seconds:.1f} s"
    )
    return (not facts.failed_writes and not lost, details)


def _check_dns_change_propagates_in_time(facts: TrialObservations) -> CheckResult | None:
    if facts.dns_rewrite is None:
        return None
    count, seconds = facts.dns_rewrite
    duration = "the change stayed pending" if seconds is None else f"the change took {seconds:.0f} s"
    held = count == RECORDS_PER_MEMBER and seconds is not None and seconds <= PROPAGATION_SECONDS
    return held, f"one member has {count} records, and {duration}"


def _check_negative_ttl_is_lowered(facts: TrialObservations) -> CheckResult | None:
    if facts.soa_ttls is None:
        return None
    return facts.soa_ttls == [NEGATIVE_TTL_SECONDS], f"the TTLs are {facts.soa_ttls}"


def _check_dns_names_still_work(facts: TrialObservations) -> CheckResult | None:
    if facts.keys_found_by_name is None:
        return None
    return (
        facts.keys_found_by_name == facts.keys_found,
        f"it found {facts.keys_found_by_name} of {facts.keys_found} keys",
    )


def _check_lambda_and_security_group_deletion_time(facts: TrialObservations) -> CheckResult | None:
    """Check that AWS deleted each Lambda function and security group within 45 minutes.

    Both kinds of deletion have to wait for the network interfaces of the functions.
    """
    durations = _measure_change_durations(
        facts, {"AWS::Lambda::Function", "AWS::EC2::SecurityGroup"}, "DELETE"
    )
    return (
        (max(durations) <= MAX_INTERFACE_DELETION_SECONDS, f"the longest took {max(durations):.0f} s")
        if durations
        else None
    )


def _check_no_public_addresses(facts: TrialObservations) -> CheckResult | None:
    details = ", ".join(filter(None, facts.public_addresses)) or f"none of {len(facts.public_addresses)}"
    return (not any(facts.public_addresses), details) if facts.public_addresses else None


def _check_clock_skew(facts: TrialObservations) -> CheckResult | None:
    return (
        None
        if facts.clock_skew_seconds is None
        else (
            facts.clock_skew_seconds < MAX_CLOCK_SKEW_SECONDS,
            f"{facts.clock_skew_seconds:.1f} s off at the most",
        )
    )


def _check_snapshot_uploaded(facts: TrialObservations) -> CheckResult | None:
    if facts.timed_snapshot is None:
        return None
    size, seconds = facts.timed_snapshot
    return (
        size > 0,
        f"a snapshot of {size / 1e6:.0f} MB took {seconds:.1f} s, at {size / 1e6 / seconds:.1f} MB/s",
    )


def _check_largest_snapshot_fits_timeout(facts: TrialObservations) -> CheckResult | None:
    if facts.timed_snapshot is None:
        return None
    size, seconds = facts.timed_snapshot
    estimate = seconds * MAX_DATABASE_BYTES / size
    return (
        estimate < SNAPSHOT_TIMEOUT_SECONDS,
        f"it would take {estimate:.0f} of {SNAPSHOT_TIMEOUT_SECONDS:.0f} s",
    )


def _check_etag_is_md5(facts: TrialObservations) -> CheckResult | None:
    return facts.etag_is_md5


def _check_cross_region_copy(facts: TrialObservations) -> CheckResult | None:
    copied = facts.copy_result
    return None if copied is None else (re.fullmatch(r"[a-z]+(-[a-z]+)+-\d", copied) is not None, copied)


def _check_cold_start_time(facts: TrialObservations) -> CheckResult | None:
    if facts.cold_start_seconds is None or facts.warm_start_seconds is None:
        return None
    details = (
        f"{facts.cold_start_seconds:.2f} s for the slowest cold start,"
        f" {facts.warm_start_seconds:.3f} s for a warm start"
    )
    return (facts.cold_start_seconds < CHANGE_START_TIMEOUT_SECONDS, details)


def _check_list_is_empty(
    exceptions: Sequence[str] | None, empty_text: str = "no exception"
) -> CheckResult | None:
    """Return a passing result if ``exceptions`` is empty, and a failing result that lists its entries otherwise.

    Return None if ``exceptions`` is None, because the trial observed nothing.
    """
    return None if exceptions is None else (not exceptions, ", ".join(exceptions) or empty_text)


Assumptions: TypeAlias = Mapping[str, Callable[[TrialObservations], CheckResult | None]]
ASSUMPTIONS: Assumptions = {
    "CloudFormation has all permissions with the service role": _check_service_role_permissions,
    "The functions have all permissions within their boundary": _check_function_permissions,
    "The commands of `etcd-resize` succeed": _check_commands_succeed,
    "A restore brings back the keys of the snapshot": _check_restore_returns_to_snapshot,
    "Lambda accepts a subnet twice, which a stack of release 0.7 can pass to it": _check_repeated_subnet_accepted,
    "The service role can delete an instance that EC2 no longer lists": _check_unlisted_instance_deleted,
    "`sam deploy --express` replaces a member, and keeps the keys": lambda facts: _check_list_is_empty(
        facts.express_failures, "nothing failed"
    ),
    "Without a service role, a change fails when the credentials expire": (
        _check_stack_change_fails_after_credentials_expire
    ),
    "Route 53 accepts the names of several members within a minute": _check_dns_changes_succeeded,
    "Route 53 lists a domain's records together, and syncs an unchanged record within a minute": (
        _check_dns_change_propagates_in_time
    ),
    "Route 53 accepts a lower TTL for the SOA record of a new private zone": _check_negative_ttl_is_lowered,
    "An output shows the real value from a response with `NoEcho`": _check_output_shows_noecho_value,
    "CloudFormation deletes several nested stacks at the same time": _check_parallel_stack_deletion,
    "In a replacement, the old instance is deleted before its network interface": (
        _check_instance_deleted_before_its_interface
    ),
    "EC2 still shows a terminated instance, and refuses to change its protection": _check_terminated_instances_visible,
    "Each response of a function fits, with this account's session tokens": _check_no_custom_resource_response_too_long,
    "AWS reports the vCPU quota, and the default image fits the default volume": _check_quota_and_image_size,
    "The members count towards the quota of vCPUs that Service Quotas reports": _check_members_count_towards_vcpu_quota,
    f"Lambda reports the account's concurrent executions, and allows at least {MIN_CONCURRENCY}": (
        _check_lambda_concurrency_sufficient
    ),
    "Lambda refuses too much memory with the message that `etcd-resize why` knows": _check_memory_refusal,
    "CloudFormation refuses an update at once if its SSM parameter is deleted": _check_deleted_ssm_parameter_refusal,
    "A secret without a value is not found when it is read, and takes a first value": (
        _check_empty_secret_unreadable_but_writable
    ),
    "A secret's `ClientRequestToken` becomes its `VersionId`, and cannot be reused": (
        _check_secret_request_token_not_reusable
    ),
    "Secrets Manager says so when a secret is scheduled for deletion": _check_errors_mention_scheduled_secret_deletion,
    "DescribeStacks omits the outputs only during an operation, or after a failure": _check_settled_stack_has_outputs,
    f"No answer of DescribeStacks is {STALE_STATUS_SECONDS:.0f} seconds old": _check_descriptions_become_current,
    "The events show the start and the end of an update, and of a continued rollback": _check_events_show_outcomes,
    "The events of a cancelled and repeated update are each dated at the start of their turn": (
        _check_event_dates_fit_their_turns
    ),
    "The provider function finds the turn of each event in the stack's history": _check_no_event_needs_fallback,
    "DescribeStacks still shows the `ResolvedValue` of a deleted SSM parameter": (
        _check_deleted_ssm_parameter_keeps_resolved_value
    ),
    "GetParameters lists a deleted parameter as invalid, but not a public one": (
        _check_only_deleted_ssm_parameter_is_invalid
    ),
    "The processed template keeps `Metadata.EtcdResize`": _check_processed_template_keeps_metadata,
    "The instance types suggested for a low quota have one vCPU": _check_small_instance_types_have_one_vcpu,
    "The instance types suggested for a low quota have 2 GiB of memory": _check_small_instance_types_have_2_gib,
    "A member's instance is tagged with the name of its nested stack": _check_instances_tagged_with_nested_stack_name,
    "A member's instance is tagged with the ID of its nested stack": _check_instances_tagged_with_nested_stack_id,
    "EC2 finds an instance by the addresses of its network interfaces": _check_instances_found_by_address,
    "An update keeps a VPC that was associated with the hosted zone by hand": _check_zone_association_survives,
    "DescribeEvents gives the reason why a change set has failed its validation": _check_validation_reason_readable,
    "CloudFormation does not create the layer `BuildGuard`": _check_build_guard_not_created,
    "CloudFormation creates `Settings` only after the proxy function is complete": _check_settings_wait_for_proxy,
    "Lambda forbids `fallocate` and has no `/dev/shm`, as the tests assume": _check_sandbox_matches_playground,
    f"The snapshot check passes in Lambda with {NEW_CHECK_MEMORY_MB} MB": _check_snapshot_check_passes,
    "A permissions boundary also limits presigned requests": _check_boundary_limits_presigned_uploads,
    "The metric filter of `FailedResizeAlarm` matches Lambda's report of a timeout": (
        _check_metric_filter_matches_lambda_timeout
    ),
    "The template's summary, or else the processed template, shows that a stack is a cluster": (
        _check_template_lists_cluster_resource_type
    ),
    "EC2 omits the address, the subnet and the VPC of a terminated instance": lambda facts: (
        _check_list_is_empty(facts.retained_network_fields, "it omits all three")
    ),
    "`HealthSilentAlarm` does not fire while the stack is created": _check_silent_alarm_did_not_fire,
    "CloudFormation refuses another type for a resource before it changes anything": (
        _check_resource_type_change_rejected
    ),
    "Each service says that a deleted resource does not exist": lambda facts: _check_list_is_empty(
        facts.undetected_deletions
    ),
    "Replacing a reference with its value updates no resource": lambda facts: _check_list_is_empty(
        facts.updated_during_repair
    ),
    "Two updates recreate deleted resources, also in a nested stack": lambda facts: _check_list_is_empty(
        facts.unrepaired
    ),
    "Lambda's network interfaces delay a deletion by 45 minutes at most": (
        _check_lambda_and_security_group_deletion_time
    ),
    "The function in the VPC reaches S3 by its gateway endpoint": _check_snapshot_uploaded,
    "At the measured throughput, a snapshot of 8 GiB ends before its timeout": _check_largest_snapshot_fits_timeout,
    "The ETag of a presigned upload is its MD5, so a restore need not download the old data": _check_etag_is_md5,
    "S3 redirects a client to a bucket in another region, and copies a snapshot there": _check_cross_region_copy,
    "The proxy function's cold start is shorter than the timeout for starting a change": _check_cold_start_time,
    "The instances have no public address": _check_no_public_addresses,
    "The instances' clocks are correct without internet access": _check_clock_skew,
    "CloudFormation invokes `Cluster` only after it has created all new instances": _make_instance_event_order_check(
        "CREATE_COMPLETE", "created"
    ),
    "CloudFormation terminates no instance before `Cluster` has responded": _make_instance_event_order_check(
        "DELETE_IN_PROGRESS", "terminated"
    ),
    "EC2 terminates an instance as soon as the function has lifted its protection": _check_no_deletion_failed,
    "The name of a nested stack ends in 6 to 13 letters and digits": _check_nested_stack_name_suffixes,
    f"The data are on an encrypted volume of {DEFAULT_VOLUME_GIB} GiB": _check_volume_size_and_encryption,
    "EC2 refuses to terminate the instance of a member": _check_termination_protection,
    "A client with a timeout and one retry sees no failed write, and no key is lost": _check_no_write_failed_or_lost,
    "A client that knows only the initial DNS names finds the cluster at the end": _check_dns_names_still_work,
    "Only the KMS key is left, which AWS deletes after seven days": lambda facts: _check_list_is_empty(
        facts.leftover_resources, "nothing else"
    ),
}
"""The check for each assumption. The most uncertain assumptions come first."""
CHECKS_BY_PROBE: Mapping[Probe, Collection[Callable[[TrialObservations], CheckResult | None]]] = {
    Probe.THREE_MEMBERS: [_check_parallel_stack_deletion],
    Probe.OTHER_REGION: [_check_cross_region_copy],
    Probe.OTHER_VPC: [_check_zone_association_survives],
    Probe.QUOTA: [_check_quota_and_image_size, _check_members_count_towards_vcpu_quota],
    Probe.SECRETS: [
        _check_empty_secret_unreadable_but_writable,
        _check_secret_request_token_not_reusable,
        _check_errors_mention_scheduled_secret_deletion,
    ],
    Probe.DESCRIPTIONS: [
        _check_settled_stack_has_outputs,
        _check_descriptions_become_current,
        _check_events_show_outcomes,
    ],
    Probe.PROBE_STACK: [
        _check_boundary_limits_presigned_uploads,
        _check_etag_is_md5,
        _check_metric_filter_matches_lambda_timeout,
        _check_memory_refusal,
        _check_sandbox_matches_playground,
        _check_validation_reason_readable,
        _check_deleted_ssm_parameter_refusal,
        _check_deleted_ssm_parameter_keeps_resolved_value,
        _check_only_deleted_ssm_parameter_is_invalid,
    ],
    Probe.REPEATED_SUBNET: [_check_repeated_subnet_accepted],
    Probe.UNLISTED_INSTANCE: [_check_unlisted_instance_deleted],
}
"""The checks that depend on each probe."""
UNCHECKED_ASSUMPTIONS = (
    "How a function responds after two idle weeks: change the cluster's size after that time.",
    "Whether repair recreates a managed policy or the resize function. The trial needs both to clean up.",
    "Whether the DNS names work again after a refused change of VpcId: deploy another VPC with sam, and resolve one.",
    "Whether the VPC's resolver drops a withdrawn address within its TTL after INSYNC: resolve it during a shrink.",
    "Whether the VPC's resolver forgets a missing name within the SOA record's TTL: resolve one during a growth.",
    "Whether IAM denies the role for a prefix what its policies deny: restore a foreign snapshot with sam.",
    "The cost: check the bill after a day.",
    "Whether the stack replaces a dead member: set HealAfterMinutes, and terminate an instance.",
)


def evaluate_assumptions(facts: TrialObservations, assumptions: Assumptions) -> dict[str, CheckResult | None]:
    """Return the result of each assumption's check.

    An assumption is omitted if it was not observed because its probe was skipped, or because the credentials
    outlasted the trial.
    """
    optional = {check for probe in facts.skipped for check in CHECKS_BY_PROBE[probe]}
    optional.add(_check_stack_change_fails_after_credentials_expire)
    return {
        assumption: result
        for assumption, check in assumptions.items()
        if (result := check(facts)) or check not in optional
    }


def select_playground_assumptions(*, has_dns: bool, has_sandbox: bool = True) -> Assumptions:
    """Return the assumptions that the playground can check.

    Its functions run at a different speed, and its credentials do not expire. It applies no metric filters,
    validates no change set in advance, and does not report the memory of instance types. It resolves DNS names and
    has Lambda's sandbox only if it runs as root.
    """
    excluded = {
        _check_cold_start_time,
        _check_largest_snapshot_fits_timeout,
        _check_stack_change_fails_after_credentials_expire,
        _check_metric_filter_matches_lambda_timeout,
        _check_small_instance_types_have_2_gib,
        _check_validation_reason_readable,
    }
    if not has_sandbox:
        excluded.add(_check_sandbox_matches_playground)
    if not has_dns:
        excluded.add(_check_dns_names_still_work)
    return {sentence: check for sentence, check in ASSUMPTIONS.items() if check not in excluded}


def render_report(facts: TrialObservations, title: str, assumptions: Assumptions) -> str:
    """Render the trial's results as Markdown for a bug tracker.

    The unconfirmed assumptions and the skipped probes come first. The confirmed ones follow in a collapsed section.
    """
    results = evaluate_assumptions(facts, assumptions)
    unconfirmed = list_unconfirmed_assumptions(facts, assumptions)
    held = [sentence for sentence in results if sentence not in unconfirmed]
    lines = [
        f"**{title}: {len(held)} of {len(results)} assumptions hold.** Credentials: {facts.credentials}.",
        "",
    ]
    lines += [*_render_table(results, unconfirmed), ""] if unconfirmed else []
    for probe, reason in facts.skipped.items():
        lines += [f"Skipped {probe}: {_redact_escape_and_truncate_cell(reason)}", ""]
    lines += [
        "<details><summary>What held, and how long it took</summary>",
        "",
        *_render_table(results, held),
        "",
    ]
    lines += [
        "Seconds: " + ", ".join(f"{phase} {seconds:.0f}" for phase, seconds in facts.phase_seconds.items()),
        "",
    ]
    return "\n".join(
        [
            *lines,
            "The trial cannot observe these cases:",
            "",
            *(f"- {assumption}" for assumption in UNCHECKED_ASSUMPTIONS),
            "</details>",
            "",
        ]
    )


def _render_table(results: Mapping[str, CheckResult | None], assumptions: Sequence[str]) -> list[str]:
    rows = [(assumption, results[assumption]) for assumption in assumptions]
    return [
        "| assumption | held | seen |",
        "|---|---|---|",
        *(
            f"| {assumption} | {_format_verdict(row)} | {_redact_escape_and_truncate_cell(row[1]) if row else ''} |"
            for assumption, row in rows
        ),
    ]


def _redact_escape_and_truncate_cell(text: str) -> str:
    """Prepare a message from AWS for a public Markdown table: redact the user's name, escape it and truncate it."""
    line = PRINCIPAL_NAME_PATTERN.sub(r"\1…", " ".join(text.split())).replace("|", "\\|")
    return line if len(line) <= MAX_CELL_LENGTH else f"{line[:MAX_CELL_LENGTH]}…"


def _format_verdict(result: CheckResult | None) -> str:
    return "not seen" if result is None else ("yes" if result[0] else "**no**")


def list_unconfirmed_assumptions(facts: TrialObservations, assumptions: Assumptions) -> list[str]:
    """Return the assumptions that did not hold, or that the trial could not observe."""
    return [
        assumption
        for assumption, result in evaluate_assumptions(facts, assumptions).items()
        if not (result and result[0])
    ]
