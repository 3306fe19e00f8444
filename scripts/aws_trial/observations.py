"""Define what a trial records. The probes fill these records, and the checks evaluate them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from etcd_resize_cli.deployment.checks.quota import Usage

TRIAL_PREFIX = "trial-etcd"
"""The prefix of the probes' stacks, which must not overlap the default prefix ``etcd``.

Outside the README's route, it is also the name of the cluster and the prefix of its role. A longer one would exceed
the 63 characters of a bucket's name in some regions.
"""
INSTANCE_RESOURCE_TYPE, STACK_RESOURCE_TYPE = "AWS::EC2::Instance", "AWS::CloudFormation::Stack"


@dataclass(frozen=True)
class DescriptionRecord:
    """What the probe has seen."""

    outcomes: list[str]
    """The status in which each operation has ended, according to its events."""
    statuses_with_outputs: set[str]
    statuses_without_outputs: set[str]
    ages: list[float]
    """For each answer, how many seconds earlier the stack had left the described state, or 0 if it was current."""


@dataclass(frozen=True)
class DatedEvent:
    """An event of the probe, with its turn in the stack's history."""

    stack_status: str
    """The stack's status at the start of the turn, or empty if the history has no turn for the event."""
    distance: float | None
    """The seconds from the start of the turn to the event's date, or None if either is missing."""

    def __str__(self) -> str:
        distance = "unknown" if self.distance is None else f"{self.distance:+.1f} s"
        return f"{distance} in {self.stack_status or 'no turn'}"


@dataclass(frozen=True)
class NestedChangeSetRecord:
    """What a change set with nested stacks has done to a stack with a green member."""

    outcome: str
    """The stack's final status, or the reason why the change set could not be executed."""
    ids_before: Mapping[str, str]
    """The IDs of the members' instances and network interfaces, by their path in the stack."""
    ids_after: Mapping[str, str]


class Probe(StrEnum):
    """A part of the trial that is skipped if the account does not allow it."""

    README_ROUTE = "the README's route with the default role and sam's own bucket"
    THREE_MEMBERS = "a cluster of three members"
    OTHER_REGION = "the copy of a snapshot to another region"
    OTHER_VPC = "the association of another VPC"
    QUOTA = "the probes of the vCPU quota"
    SECRETS = "the probes of Secrets Manager"
    DESCRIPTIONS = "the probes of DescribeStacks and of the events' dates"
    PROBE_STACK = "the probes of Lambda and SSM"
    KMS_KEY = "the probes of S3 with a KMS key"
    REPEATED_SUBNET = "the probe of a repeated subnet"
    UNLISTED_INSTANCE = "the deletion of an instance that EC2 no longer lists"


class KeyProbe(StrEnum):
    """A call to a bucket whose default encryption is a KMS key."""

    PRESIGNED_WRITE = "a presigned write"
    READ = "a read"
    DENIED_PRESIGNED_WRITE = "a presigned write whose signer may not use the key"
    WRITE_WITH_HEADER = "a write with AES256"
    WRITE_WITHOUT_DECRYPT = "a write without Decrypt"
    HEAD_WITHOUT_DECRYPT = "a HEAD without Decrypt"
    READ_WITHOUT_DECRYPT = "a read without Decrypt"
    WRITE_WITH_BUCKET_KEY = "a write that inherits an S3 Bucket Key"
    WRITE_WITHOUT_BUCKET_KEY = "a write that opts out of the S3 Bucket Key"
    UPLOAD_START = "the start of a multipart upload"
    PART = "a part"
    UPLOAD_START_WITHOUT_DECRYPT = "the start of a multipart upload without Decrypt"
    PART_WITHOUT_DECRYPT = "a part without Decrypt"
    WRITE_WITH_DISABLED_KEY = "a write while the key is disabled"
    READ_WITH_DISABLED_KEY = "a read while the key is disabled"
    HEAD_WITH_DISABLED_KEY = "a HEAD while the key is disabled"
    WRITE_WITH_HEADER_AND_DISABLED_KEY = "a write with AES256 while the key is disabled"
    READ_WITH_HEADER_AND_DISABLED_KEY = "a read of that object while the key is disabled"
    WRITE_WITH_MISSING_KEY = "a write while the default key does not exist"


@dataclass(frozen=True)
class S3Outcome:
    """The text fields of a response of S3, or its error."""

    fields: Mapping[str, str] = field(default_factory=dict)
    error_code: str = ""
    error_message: str = ""

    def __str__(self) -> str:
        if self.error_code:
            return f"{self.error_code}: {self.error_message}"
        encryption = self.fields.get("SSEKMSKeyId") or self.fields.get("ServerSideEncryption")
        return f"accepted with {encryption.rpartition(':')[2]}" if encryption else "accepted"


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

    cluster_name: str = TRIAL_PREFIX
    """The name of the cluster's stack."""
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
    sizes_deployed_with_sam: list[int] = field(default_factory=list)
    """The stack's ``ClusterSize`` after each ``sam deploy`` of the README's route."""
    restore_key_counts: tuple[int, int, int] | None = None
    """The number of keys at the time of the snapshot, before the restore, and after the restore."""
    repeated_subnet: str | None = None
    """Lambda's response to a VPC configuration that lists a subnet twice."""
    launch_with_volume_key: str | None = None
    """The outcome of creating a stack whose instance has a volume with a customer managed key."""
    unlisted_instance_deletion: str | None = None
    """The outcome of deleting a stack whose terminated instance EC2 no longer listed."""
    nested_change_set: NestedChangeSetRecord | None = None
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
    found_root_volumes: list[bool] = field(default_factory=list)
    """For each member, whether DescribeVolumes listed a volume under the ``RootDeviceName`` of its instance."""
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
    """The vCPUs and the memory in MiB of each instance type that the manual suggests for a low quota."""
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
    default_key_arn: str = ""
    """The KMS key that is the default encryption of the probes' bucket."""
    key_outcomes: dict[KeyProbe, S3Outcome] = field(default_factory=dict)
    """S3's response to each call to that bucket."""
    missing_default_key: str | None = None
    """S3's response to a default encryption whose key does not exist."""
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
    found_parent_ids: list[bool] = field(default_factory=list)
    """For each deleted nested stack, whether ListStacks named its parent."""
    purge_failures: list[str] | None = None
    """The buckets that ``etcd-resize purge`` has left, and its exit status if it has failed."""
    leftover_resources: list[str] | None = None
    """The resources that still existed after the trial had deleted everything."""
