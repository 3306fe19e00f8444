"""List this project's assumptions about AWS, each with the check that compares it with a trial's observations."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import TypeAlias

from etcd_resize.model.aws.stack_description import STALE_STATUS_SECONDS
from scripts.aws_trial.capacity import MIN_CONCURRENCY
from scripts.aws_trial.checks import CheckResult, check_list_is_empty
from scripts.aws_trial.observations import Probe, TrialObservations
from scripts.aws_trial.subjects import (
    alarms,
    credential_expiry,
    descriptions,
    dns,
    ec2_instances,
    event_dates,
    kms_keys,
    lambda_functions,
    nested_change_sets,
    permissions,
    quotas,
    readme_route,
    resource_order,
    secrets_manager,
    snapshots,
    ssm_parameters,
    stack_operations,
    unlisted_instance,
    workload,
)
from scripts.aws_trial.subjects.ec2_instances import DEFAULT_VOLUME_GIB
from scripts.aws_trial.subjects.snapshots import NEW_CHECK_MEMORY_MB

Assumptions: TypeAlias = Mapping[str, Callable[[TrialObservations], CheckResult | None]]
ASSUMPTIONS: Assumptions = {
    "CloudFormation has all permissions with the service role": permissions.check_service_role_permissions,
    "The README's steps create and resize a cluster, with the default role and sam's own bucket": (
        readme_route.check_sam_creates_and_resizes_cluster
    ),
    "KMS sets `aws:RequestTag` for a new key, and `aws:PrincipalArn` in its lockout check": (
        permissions.make_resource_operation_check("AWS::KMS::Key", "CREATE")
    ),
    "CloudFormation tags an instance at its launch": (
        permissions.make_resource_operation_check("AWS::EC2::Instance", "CREATE")
    ),
    "A security group has the tag of its stack, which the service role needs to delete it": (
        permissions.make_resource_operation_check("AWS::EC2::SecurityGroup", "DELETE")
    ),
    "EC2 sets `kms:ViaService` when it encrypts a volume with a customer managed key": (
        unlisted_instance.check_instance_starts_with_volume_key
    ),
    "The functions have all permissions within their boundary": permissions.check_function_permissions,
    "The commands of `etcd-resize` succeed": workload.check_commands_succeed,
    "`etcd-resize purge` removes the buckets of the deleted cluster": lambda facts: check_list_is_empty(
        facts.purge_failures, "none is left"
    ),
    "A restore brings back the keys of the snapshot": snapshots.check_restore_returns_to_snapshot,
    "A presigned upload without a header gets the bucket's default KMS key": (
        kms_keys.check_presigned_upload_gets_default_key
    ),
    "S3 uses a KMS key with the permissions of the caller or the signer, and names the denied action": (
        kms_keys.check_denial_names_kms_action
    ),
    "The header `AES256` overrides the bucket's default KMS key, even a disabled one": (
        kms_keys.check_header_overrides_default_key
    ),
    "With S3 Bucket Keys, the encryption context names the object only if the write opts out": (
        kms_keys.check_write_can_opt_out_of_bucket_key
    ),
    "A multipart upload names its KMS key, and its parts need `kms:Decrypt`, unlike a whole object": (
        kms_keys.check_only_parts_need_decrypt
    ),
    "HeadObject names an object's KMS key, but does not use it": kms_keys.check_head_needs_no_key,
    "With a KMS key, the ETag of an object is not its MD5": kms_keys.check_etag_is_not_md5,
    "S3 reports a disabled KMS key with an error that the functions recognize": (
        kms_keys.check_disabled_key_is_recognized
    ),
    "S3 accepts a missing KMS key as a bucket's default, and reports it only in a write": (
        kms_keys.check_missing_default_key_fails_only_in_writes
    ),
    "Lambda accepts a subnet twice, which the stored parameters of a stack can contain": (
        lambda_functions.check_repeated_subnet_accepted
    ),
    "The service role can delete an instance, a network interface and a security group that EC2 no longer lists": (
        unlisted_instance.check_unlisted_instance_deleted
    ),
    "`sam deploy --express` replaces a member, and keeps the keys": lambda facts: check_list_is_empty(
        facts.express_failures, "nothing failed"
    ),
    "A change set with nested stacks keeps the instance and the network interface of a green member": (
        nested_change_sets.check_green_member_keeps_its_instance
    ),
    "Without a service role, a change fails when the credentials expire": (
        credential_expiry.check_stack_change_fails_after_credentials_expire
    ),
    "Route 53 accepts the names of several members within a minute": dns.check_dns_changes_succeeded,
    "Route 53 lists a domain's records together, and syncs an unchanged record within a minute": (
        dns.check_dns_change_propagates_in_time
    ),
    "Route 53 accepts a lower TTL for the SOA record of a new private zone": dns.check_negative_ttl_is_lowered,
    "An output shows the real value from a response with `NoEcho`": stack_operations.check_output_shows_noecho_value,
    "CloudFormation deletes several nested stacks at the same time": resource_order.check_parallel_stack_deletion,
    "In a replacement, the old instance is deleted before its network interface": (
        resource_order.check_instance_deleted_before_its_interface
    ),
    "EC2 still shows a terminated instance, and refuses to change its protection": (
        ec2_instances.check_terminated_instances_visible
    ),
    "Each response of a function fits, with this account's session tokens": (
        stack_operations.check_no_custom_resource_response_too_long
    ),
    "AWS reports the vCPU quota, and the default image fits the default volume": quotas.check_quota_and_image_size,
    "The members count towards the quota of vCPUs that Service Quotas reports": (
        quotas.check_members_count_towards_vcpu_quota
    ),
    f"Lambda reports the account's concurrent executions, and allows at least {MIN_CONCURRENCY}": (
        quotas.check_lambda_concurrency_sufficient
    ),
    "Lambda refuses too much memory with the message that `etcd-resize why` knows": (
        lambda_functions.check_memory_refusal
    ),
    "CloudFormation refuses an update at once if its SSM parameter is deleted": (
        ssm_parameters.check_deleted_ssm_parameter_refusal
    ),
    "A secret without a value is not found when it is read, and takes a first value": (
        secrets_manager.check_empty_secret_unreadable_but_writable
    ),
    "A secret's `ClientRequestToken` becomes its `VersionId`, and cannot be reused": (
        secrets_manager.check_secret_request_token_not_reusable
    ),
    "Secrets Manager says so when a secret is scheduled for deletion": (
        secrets_manager.check_errors_mention_scheduled_secret_deletion
    ),
    "DescribeStacks omits the outputs only during an operation, or after a failure": (
        descriptions.check_settled_stack_has_outputs
    ),
    f"No answer of DescribeStacks is {STALE_STATUS_SECONDS:.0f} seconds old": (
        descriptions.check_descriptions_become_current
    ),
    "The events show the start and the end of an update, and of a continued rollback": (
        descriptions.check_events_show_outcomes
    ),
    "The events of a cancelled and repeated update are each dated at the start of their turn": (
        event_dates.check_event_dates_fit_their_turns
    ),
    "The provider function finds the turn of each event in the stack's history": (
        event_dates.check_no_event_needs_fallback
    ),
    "DescribeStacks still shows the `ResolvedValue` of a deleted SSM parameter": (
        ssm_parameters.check_deleted_ssm_parameter_keeps_resolved_value
    ),
    "GetParameters lists a deleted parameter as invalid, but not a public one": (
        ssm_parameters.check_only_deleted_ssm_parameter_is_invalid
    ),
    "The processed template keeps `Metadata.EtcdResize`": stack_operations.check_processed_template_keeps_metadata,
    "The instance types suggested for a low quota have one vCPU": quotas.check_small_instance_types_have_one_vcpu,
    "The instance types suggested for a low quota have 2 GiB of memory": quotas.check_small_instance_types_have_2_gib,
    "A member's instance is tagged with the name of its nested stack": (
        ec2_instances.check_instances_tagged_with_nested_stack_name
    ),
    "A member's instance is tagged with the ID of its nested stack": (
        ec2_instances.check_instances_tagged_with_nested_stack_id
    ),
    "EC2 finds an instance by the addresses of its network interfaces": ec2_instances.check_instances_found_by_address,
    "DescribeVolumes lists the root volume under the `RootDeviceName` of its instance": (
        ec2_instances.check_root_volumes_found
    ),
    "ListStacks gives the `ParentId` of a deleted nested stack": stack_operations.check_deleted_stacks_keep_parent_id,
    "An update keeps a VPC that was associated with the hosted zone by hand": dns.check_zone_association_survives,
    "DescribeEvents gives the reason why a change set has failed its validation": (
        stack_operations.check_validation_reason_readable
    ),
    "CloudFormation does not create the layer `BuildGuard`": stack_operations.check_build_guard_not_created,
    "CloudFormation creates `Settings` only after the proxy function is complete": (
        resource_order.check_settings_wait_for_proxy
    ),
    "Lambda forbids `fallocate` and has no `/dev/shm`, as the tests assume": (
        lambda_functions.check_sandbox_matches_playground
    ),
    f"The snapshot check passes in Lambda with {NEW_CHECK_MEMORY_MB} MB": snapshots.check_snapshot_check_passes,
    "A permissions boundary also limits presigned requests": permissions.check_boundary_limits_presigned_uploads,
    "The metric filter of `FailedResizeAlarm` matches Lambda's report of a timeout": (
        alarms.check_metric_filter_matches_lambda_timeout
    ),
    "The template's summary, or else the processed template, shows that a stack is a cluster": (
        stack_operations.check_template_lists_cluster_resource_type
    ),
    "EC2 omits the address, the subnet and the VPC of a terminated instance": lambda facts: (
        check_list_is_empty(facts.retained_network_fields, "it omits all three")
    ),
    "`HealthSilentAlarm` does not fire while the stack is created": alarms.check_silent_alarm_did_not_fire,
    "CloudFormation refuses another type for a resource before it changes anything": (
        stack_operations.check_resource_type_change_rejected
    ),
    "Each service says that a deleted resource does not exist": lambda facts: check_list_is_empty(
        facts.undetected_deletions
    ),
    "Replacing a reference with its value updates no resource": lambda facts: check_list_is_empty(
        facts.updated_during_repair
    ),
    "Two updates recreate deleted resources, also in a nested stack": lambda facts: check_list_is_empty(
        facts.unrepaired
    ),
    "Lambda's network interfaces delay a deletion by 45 minutes at most": (
        lambda_functions.check_lambda_and_security_group_deletion_time
    ),
    "The function in the VPC reaches S3 by its gateway endpoint": snapshots.check_snapshot_uploaded,
    "At the measured throughput, a snapshot of 8 GiB ends before its timeout": (
        snapshots.check_largest_snapshot_fits_timeout
    ),
    "The ETag of a presigned upload is its MD5, so a restore need not download the old data": (
        snapshots.check_etag_is_md5
    ),
    "S3 redirects a client to a bucket in another region, and copies a snapshot there": (
        snapshots.check_cross_region_copy
    ),
    "The proxy function's cold start is shorter than the timeout for starting a change": (
        lambda_functions.check_cold_start_time
    ),
    "The instances have no public address": ec2_instances.check_no_public_addresses,
    "The instances' clocks are correct without internet access": workload.check_clock_skew,
    "CloudFormation invokes `Cluster` only after it has created all new instances": (
        resource_order.make_instance_event_order_check("CREATE_COMPLETE", "created")
    ),
    "CloudFormation terminates no instance before `Cluster` has responded": (
        resource_order.make_instance_event_order_check("DELETE_IN_PROGRESS", "terminated")
    ),
    "EC2 terminates an instance as soon as the function has lifted its protection": (
        resource_order.check_no_deletion_failed
    ),
    "The name of a nested stack ends in 6 to 13 letters and digits": stack_operations.check_nested_stack_name_suffixes,
    f"The data are on an encrypted volume of {DEFAULT_VOLUME_GIB} GiB": ec2_instances.check_volume_size_and_encryption,
    "EC2 refuses to terminate the instance of a member": ec2_instances.check_termination_protection,
    "A client with a timeout and one retry sees no failed write, and no key is lost": (
        workload.check_no_write_failed_or_lost
    ),
    "A client that knows only the initial DNS names finds the cluster at the end": dns.check_dns_names_still_work,
    "Only the KMS keys are left, which AWS deletes within 30 days": lambda facts: check_list_is_empty(
        facts.leftover_resources, "nothing else"
    ),
}
"""The check for each assumption. The most uncertain assumptions come first."""
CHECKS_BY_PROBE: Mapping[Probe, Collection[Callable[[TrialObservations], CheckResult | None]]] = {
    Probe.README_ROUTE: [readme_route.check_sam_creates_and_resizes_cluster],
    Probe.THREE_MEMBERS: [resource_order.check_parallel_stack_deletion],
    Probe.OTHER_REGION: [snapshots.check_cross_region_copy],
    Probe.OTHER_VPC: [dns.check_zone_association_survives],
    Probe.QUOTA: [quotas.check_quota_and_image_size, quotas.check_members_count_towards_vcpu_quota],
    Probe.SECRETS: [
        secrets_manager.check_empty_secret_unreadable_but_writable,
        secrets_manager.check_secret_request_token_not_reusable,
        secrets_manager.check_errors_mention_scheduled_secret_deletion,
    ],
    Probe.DESCRIPTIONS: [
        descriptions.check_settled_stack_has_outputs,
        descriptions.check_descriptions_become_current,
        descriptions.check_events_show_outcomes,
    ],
    Probe.PROBE_STACK: [
        permissions.check_boundary_limits_presigned_uploads,
        snapshots.check_etag_is_md5,
        alarms.check_metric_filter_matches_lambda_timeout,
        lambda_functions.check_memory_refusal,
        lambda_functions.check_sandbox_matches_playground,
        stack_operations.check_validation_reason_readable,
        ssm_parameters.check_deleted_ssm_parameter_refusal,
        ssm_parameters.check_deleted_ssm_parameter_keeps_resolved_value,
        ssm_parameters.check_only_deleted_ssm_parameter_is_invalid,
    ],
    Probe.KMS_KEY: [
        kms_keys.check_presigned_upload_gets_default_key,
        kms_keys.check_denial_names_kms_action,
        kms_keys.check_header_overrides_default_key,
        kms_keys.check_write_can_opt_out_of_bucket_key,
        kms_keys.check_only_parts_need_decrypt,
        kms_keys.check_head_needs_no_key,
        kms_keys.check_etag_is_not_md5,
        kms_keys.check_disabled_key_is_recognized,
        kms_keys.check_missing_default_key_fails_only_in_writes,
    ],
    Probe.REPEATED_SUBNET: [lambda_functions.check_repeated_subnet_accepted],
    Probe.UNLISTED_INSTANCE: [
        unlisted_instance.check_instance_starts_with_volume_key,
        unlisted_instance.check_unlisted_instance_deleted,
    ],
}
"""The checks that depend on each probe."""
UNCHECKED_ASSUMPTIONS = (
    "How a function responds after two idle weeks: change the cluster's size after that time.",
    "Whether repair recreates a managed policy or the resize function. The trial needs both to clean up.",
    "Whether the DNS names work again after a refused change of VpcId: deploy another VPC with sam, and resolve one.",
    "Whether the VPC's resolver drops a withdrawn address within its TTL after INSYNC: resolve it during a shrink.",
    "Whether the VPC's resolver forgets a missing name within the SOA record's TTL: resolve one during a growth.",
    "Whether IAM denies the role for a prefix what its policies deny: restore a foreign snapshot with sam.",
    "Whether a copy works with a KMS key of another account: set SnapshotCopyKeyArn, and take a snapshot.",
    "How long S3 takes to verify the saved data with a KMS key: restore 1 GB with the default key, and with off.",
    "The cost: check the bill after a day.",
    "Whether the stack replaces a dead member: set HealAfterMinutes, and terminate an instance.",
    "Whether the stack restarts a dead member within six minutes: stop an instance.",
    "Whether an alarm reaches AlarmEmail: confirm the subscription, and send the test of the production checklist.",
)


def evaluate_assumptions(facts: TrialObservations, assumptions: Assumptions) -> dict[str, CheckResult | None]:
    """Return the result of each assumption's check.

    An assumption is omitted if it was not observed because its probe was skipped, or because the credentials
    outlasted the trial.
    """
    optional = {check for probe in facts.skipped for check in CHECKS_BY_PROBE[probe]}
    optional.add(credential_expiry.check_stack_change_fails_after_credentials_expire)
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
        lambda_functions.check_cold_start_time,
        snapshots.check_largest_snapshot_fits_timeout,
        credential_expiry.check_stack_change_fails_after_credentials_expire,
        alarms.check_metric_filter_matches_lambda_timeout,
        quotas.check_small_instance_types_have_2_gib,
        stack_operations.check_validation_reason_readable,
    }
    if not has_sandbox:
        excluded.add(lambda_functions.check_sandbox_matches_playground)
    if not has_dns:
        excluded.add(dns.check_dns_names_still_work)
    return {sentence: check for sentence, check in ASSUMPTIONS.items() if check not in excluded}


def list_unconfirmed_assumptions(facts: TrialObservations, assumptions: Assumptions) -> list[str]:
    """Return the assumptions that did not hold, or that the trial could not observe."""
    return [
        assumption
        for assumption, result in evaluate_assumptions(facts, assumptions).items()
        if not (result and result[0])
    ]
