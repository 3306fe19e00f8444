"""Name the resources of the trial, and delete them afterwards.

A resource belongs to the trial only if it did not exist when the trial began. The service role and the upload bucket
are shared by all clusters, so they also stay if another cluster may have started to use them. sam's own
bucket always stays, because any other application can start to use it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property

from botocore.exceptions import ClientError

from etcd_resize.aws import get_error_code, paginate, parse_stack_parameters
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.cloud.iam.role_prefixes import DEFAULT_PREFIX, find_prefix_error
from etcd_resize_cli.cloud.s3.uploads import format_upload_bucket_name
from etcd_resize_cli.deployment.roles.role_stacks import list_stacks
from playground.client.account import PlaygroundError, delete_bucket
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from scripts.aws_trial.account import TrialAccount
from scripts.aws_trial.observations import INSTANCE_RESOURCE_TYPE, TRIAL_PREFIX, Event

CLIENT_STACK_NAME = f"{TRIAL_PREFIX}-client"
DESCRIPTIONS_STACK_NAME = f"{TRIAL_PREFIX}-descriptions"
EXPIRY_STACK_NAME = f"{TRIAL_PREFIX}-late"
KEYS_STACK_NAME = f"{TRIAL_PREFIX}-keys"
NETWORK_STACK_NAME = f"{TRIAL_PREFIX}-network"
OTHER_VPC_STACK_NAME = f"{TRIAL_PREFIX}-other-vpc"
PROBES_NAME = f"{TRIAL_PREFIX}-probes"
"""The name of the stack of ``probes.yaml`` and of its SSM parameter, and the prefix of the secrets' names."""
SAM_STACK_NAME = "aws-sam-cli-managed-default"
BUCKET_RESOURCE_TYPE = "AWS::S3::Bucket"
KEY_RESOURCE_TYPE = "AWS::KMS::Key"
KEY_DELETION_DAYS = 7
"""The shortest time after which KMS deletes a key."""
NOT_FOUND_CODE_PATTERN = re.compile("404|NoSuch|NotFound")


def find_default_role_conflict(account: TrialAccount) -> str:
    """Return why the trial must not create the default role, or an empty string if it may.

    The reason names none of the user's resources, because the report is meant to be published.
    """
    if roles.describe_role(account, DEFAULT_PREFIX):
        return "the account has the default role already"
    if find_prefix_error(DEFAULT_PREFIX, roles.list_role_prefixes(account)):
        return f"the prefix of another service role overlaps {DEFAULT_PREFIX}"

    stacks, errors_by_region = list_stacks(account)
    if any(stack["StackName"].startswith(DEFAULT_PREFIX) for stack in stacks):
        return f"the account has a stack whose name begins with {DEFAULT_PREFIX}"
    if errors_by_region:
        return f"the stacks of {min(errors_by_region)} cannot be listed"
    return ""


class TrialResources:
    """The resources that one trial creates. The constructor raises PlaygroundError if one of their names is taken.

    ``role_prefix`` is the prefix of the trial's service role, or empty for the role for the whole account.
    """

    def __init__(self, account: TrialAccount, echo: Callable[[str], None], role_prefix: str = "") -> None:
        self._account, self._echo, self._role_prefix = account, echo, role_prefix
        self.role_options = ("--prefix", role_prefix) if role_prefix else ("--whole-account",)
        """The options that select the trial's role in ``etcd-resize role``."""
        self._upload_bucket = format_upload_bucket_name(account.account_id, account.region, role_prefix)
        # The service role may read buckets whose names have this prefix.
        self.bucket = f"{self._upload_bucket}-trial"
        self.copy_bucket = f"{self.bucket}-copies"
        # The service role creates this stack, so its name needs the role's prefix.
        self.instance_stack = f"{account.cluster_name}-instance"
        self._stack_names = (
            account.cluster_name,
            self.instance_stack,
            EXPIRY_STACK_NAME,
            KEYS_STACK_NAME,
            PROBES_NAME,
            DESCRIPTIONS_STACK_NAME,
            CLIENT_STACK_NAME,
            OTHER_VPC_STACK_NAME,
            NETWORK_STACK_NAME,
        )
        """The stacks of the trial, in the order of their deletion. Those that cost money come first."""
        self.purge_failures: list[str] | None = None
        """What went wrong in the purge, or None if there was no bucket to purge."""
        self._stack_ids: dict[str, str] = {}
        self._leftovers: list[str] = []
        self._owns_parameter = False
        self.record_initial_state()

    def record_initial_state(self) -> None:
        """Record which shared resources exist already. Raise PlaygroundError if one of the trial's names is taken.

        Call this again after a prompt, during which the account may have changed.
        """
        if self._role_prefix == DEFAULT_PREFIX and (conflict := find_default_role_conflict(self._account)):
            raise PlaygroundError(f"Nothing was created, because {conflict}. Start the trial again.")

        taken = [f"the stack {name}" for name in self._stack_names if self._account.describe_stack(name)]
        taken += [
            f"the bucket {name}"
            for name in (self.bucket, self.copy_bucket)
            if self._exists(BUCKET_RESOURCE_TYPE, name)
        ]
        if taken:
            raise PlaygroundError(
                f"The trial needs the names of these resources: {', '.join(taken)}. Nothing was created. If an"
                " earlier trial has left them, delete them first."
            )
        self._owns_role = not (
            roles.describe_role(self._account, self._role_prefix)
            or self._account.describe_stack(roles.format_role_stack_name(self._role_prefix))
        )
        self._owns_upload_bucket = not self._exists(BUCKET_RESOURCE_TYPE, self._upload_bucket)
        self._initial_deployments = self._list_cluster_deployments()

    def create_parameter(self, value: str) -> None:
        """Create the SSM parameter of the probes. Raise ClientError if it exists already."""
        self._account.client("ssm").put_parameter(Name=PROBES_NAME, Value=value, Type="String")
        self._owns_parameter = True

    def remember_stack_ids(self) -> None:
        """Remember the IDs of the trial's stacks, because a deleted stack cannot be found by its name."""
        for name in self._stack_names:
            self._remember_stack_id(name)

    def _remember_stack_id(self, name: str) -> None:
        if stack := self._account.describe_stack(name):
            self._stack_ids[name] = stack["StackId"]

    def collect_events(self, *names: str) -> list[Event]:
        """Return the events of the remembered stacks with these names, even if the stacks have been deleted."""
        return self._account.collect_events(
            *(self._stack_ids[name] for name in names if name in self._stack_ids)
        )

    def delete_all(self) -> list[str]:
        """Delete everything that the trial created, and return a description of each resource that may remain."""
        for name in self._stack_names:
            with self._continue_after_error(f"the stack {name}"):
                self._delete_stack(name)
        with self._continue_after_error("what the cluster's stack retains"):
            self._purge_cluster()
        if self._role_prefix == DEFAULT_PREFIX:
            with self._continue_after_error(f"the folder {self._account.cluster_name}/ in sam's bucket"):
                self._delete_sam_folder()
        resources = set[tuple[str, str]]()
        snapshot_keys = set[str]()
        with self._continue_after_error("the resources that the stacks retain"):
            events = self.collect_events(*self._stack_names)
            resources = {(event.resource_type, event.physical_id) for event in events if event.physical_id}
            snapshot_keys = {event.physical_id for event in events if event.logical_id == "SnapshotKey"} - {
                ""
            }
        retained_buckets = [name for kind, name in resources if kind == BUCKET_RESOURCE_TYPE]
        for bucket in (self.copy_bucket, self.bucket, *retained_buckets, self._upload_bucket):
            with self._continue_after_error(f"the bucket {bucket}"):
                self._delete_bucket(bucket)
        for key in sorted(snapshot_keys):
            with self._continue_after_error(f"the KMS key {key}"):
                self._delete_snapshot_key(key, retained_buckets)
        if self._owns_parameter:
            ssm = self._account.client("ssm")
            with (
                self._continue_after_error(f"the SSM parameter {PROBES_NAME}"),
                suppress(ssm.exceptions.ParameterNotFound),
            ):
                ssm.delete_parameter(Name=PROBES_NAME)
        if self._owns_role:
            with self._continue_after_error(f"the role {roles.format_role_name(self._role_prefix)}"):
                self._delete_role()
        for kind, name in sorted(resources):
            with self._continue_after_error(f"{kind} {name}"):
                if kind != BUCKET_RESOURCE_TYPE and self._exists(kind, name):
                    self._leftovers.append(f"{kind} {name}")
        return self._leftovers

    @contextmanager
    def _continue_after_error(self, resource: str) -> Iterator[None]:
        """Record the resource as a leftover if the ``with`` block fails."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 - no error may prevent the deletion of the other resources
            self._echo(f"Could not clean up {resource}: {error}")
            self._leftovers.append(resource)

    def _delete_stack(self, name: str) -> None:
        """Delete a stack if it exists, and raise PlaygroundError if it remains."""
        account = self._account
        self._remember_stack_id(name)
        # An interrupted operation may still be running. The expiry stack would wait for its signal for two hours.
        get_status = (
            account.get_stack_status if name == EXPIRY_STACK_NAME else account.wait_for_stack_operation
        )
        if not (status := get_status(name)):
            return
        if name == account.cluster_name and status != StackStatus.REVIEW_IN_PROGRESS:
            has_failed, _ = account.run_command("delete", "--yes")
            if has_failed:
                account.run_command("delete", "--yes", "--without-snapshot")
        if (
            account.describe_stack(name)
            and account.delete_stack(name) == "DELETE_FAILED"
            and name == self.instance_stack
        ):
            # This failure is what the stack probes. ``delete_all`` verifies that the instance is gone.
            account.delete_stack(name, "FORCE_DELETE_STACK")
        if status := account.get_stack_status(name):
            raise PlaygroundError(f"It is in {status}. {account.get_failure_reason(name)}")

    def _purge_cluster(self) -> None:
        """Run ``purge`` for the buckets that the cluster's stack has created, and record its failures.

        The later steps remove whatever it leaves, so that the cleanup does not depend on the command under trial.
        """
        created_buckets = {
            event.physical_id
            for event in self.collect_events(self._account.cluster_name)
            if (event.resource_type, event.status) == (BUCKET_RESOURCE_TYPE, "CREATE_COMPLETE")
        }
        buckets = sorted(name for name in created_buckets if self._exists(BUCKET_RESOURCE_TYPE, name))
        if not buckets:  # Without names, the command would also remove what earlier stacks have left.
            return

        status, _ = self._account.run_command("purge", "--yes", *buckets)

        self.purge_failures = [
            f"{name} is left" for name in buckets if self._exists(BUCKET_RESOURCE_TYPE, name)
        ]
        if status:
            self.purge_failures.append(f"`purge` exited with {status}")

    def _delete_sam_folder(self) -> None:
        """Delete the cluster's folder in sam's bucket. Raise PlaygroundError if the cluster still needs it."""
        account = self._account
        if account.describe_stack(account.cluster_name):
            raise PlaygroundError(f"The stack {account.cluster_name} needs it until it is deleted.")
        if not (bucket := account.get_outputs(SAM_STACK_NAME).get("SourceBucket")):
            return

        s3 = account.client("s3")
        pages = s3.get_paginator("list_object_versions").paginate(
            Bucket=bucket, Prefix=f"{account.cluster_name}/"
        )
        for page in list(pages):
            for version in (*page.get("Versions", ()), *page.get("DeleteMarkers", ())):
                s3.delete_object(Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])

    def _delete_bucket(self, name: str) -> None:
        """Delete a bucket if it exists, unless it is shared. Raise PlaygroundError if the cluster still needs it."""
        if not self._exists(BUCKET_RESOURCE_TYPE, name):
            return
        if name == self._upload_bucket and not self._owns_upload_bucket:
            self._echo(f"The bucket {name} existed before the trial, so it stays, with the uploaded release.")
        elif name != self.copy_bucket and self._account.describe_stack(self._account.cluster_name):
            raise PlaygroundError(f"The stack {self._account.cluster_name} needs it until it is deleted.")
        elif name == self._upload_bucket and self._list_cluster_deployments() - self._initial_deployments:
            self._echo(f"The bucket {name} stays, because another cluster was deployed during the trial.")
        else:
            delete_bucket(self._account.client("s3"), name)

    def _delete_snapshot_key(self, key: str, buckets: list[str]) -> None:
        """Schedule the deletion of a key that the cluster's stack has retained, unless one of the buckets remains."""
        if not self._exists(KEY_RESOURCE_TYPE, key):
            return
        if any(self._exists(BUCKET_RESOURCE_TYPE, bucket) for bucket in buckets):
            return

        # The key's policy allows no deletion.
        kms = self._account.client("kms")
        policy = json.loads(kms.get_key_policy(KeyId=key, PolicyName="default")["Policy"])
        for statement in policy["Statement"]:
            if statement["Sid"] == "TheAccountAdministersIt":
                statement["Action"].append("kms:ScheduleKeyDeletion")
        kms.put_key_policy(KeyId=key, PolicyName="default", Policy=json.dumps(policy))

        def try_to_schedule_deletion() -> bool:
            try:
                kms.schedule_key_deletion(KeyId=key, PendingWindowInDays=KEY_DELETION_DAYS)
            except ClientError as error:
                if get_error_code(error) != "AccessDeniedException":
                    raise
                return False
            return True

        wait_until(
            try_to_schedule_deletion, "the key's new policy applies", interval=SLOW_POLL_INTERVAL_SECONDS
        )

    def _list_cluster_deployments(self) -> set[tuple[str, object]]:
        """Return the ID and the time of the last update of each stack in the region that may be a cluster."""
        return {
            (stack["StackId"], stack.get("LastUpdatedTime"))
            for stack in paginate(self._account.client("cloudformation"), "describe_stacks", "Stacks")
            if "ClusterSize" in parse_stack_parameters(stack)
        }

    def _delete_role(self) -> None:
        """Delete the service role unless a stack uses it, or delete what its failed creation has left."""
        account, stack = self._account, roles.format_role_stack_name(self._role_prefix)
        if not account.wait_for_stack_operation(stack):
            return
        if roles.find_service_role(account, self._role_prefix):
            # The role is as new as the trial, so no earlier cluster in an unreadable region can depend on it.
            account.run_command("role", *self.role_options, "--delete", "--ignore-unreadable-regions")
        else:
            account.client("cloudformation").update_termination_protection(
                StackName=stack, EnableTerminationProtection=False
            )
            account.delete_stack(stack)
        if status := account.get_stack_status(stack):
            raise PlaygroundError(f"Its stack {stack} is in {status}.")

    def _exists(self, resource_type: str, physical_id: str) -> bool:
        """Return whether a resource exists. Raise ClientError if AWS does not tell.

        Only the types that cost money or could surprise the user later are checked. For other types, return False.
        """
        check_exists = self._existence_checks.get(resource_type)
        try:
            return bool(check_exists and check_exists(physical_id))
        except ClientError as error:
            if NOT_FOUND_CODE_PATTERN.search(get_error_code(error)):
                return False
            raise

    @cached_property
    def _existence_checks(self) -> dict[str, Callable[[str], bool]]:
        """Return a function for each resource type that checks whether a physical ID still exists."""
        ec2, s3, functions, logs, kms = map(self._account.client, ("ec2", "s3", "lambda", "logs", "kms"))

        def is_instance_alive(instance: str) -> bool:
            response = ec2.describe_instances(InstanceIds=[instance])["Reservations"]
            return any(
                instance["State"]["Name"] != "terminated"
                for reservation in response
                for instance in reservation["Instances"]
            )

        return {
            INSTANCE_RESOURCE_TYPE: is_instance_alive,
            "AWS::EC2::VPC": lambda physical_id: bool(ec2.describe_vpcs(VpcIds=[physical_id])["Vpcs"]),
            BUCKET_RESOURCE_TYPE: lambda physical_id: bool(s3.head_bucket(Bucket=physical_id)),
            "AWS::Logs::LogGroup": lambda physical_id: bool(
                logs.describe_log_groups(logGroupNamePrefix=physical_id)["logGroups"]
            ),
            "AWS::Lambda::LayerVersion": lambda physical_id: bool(
                functions.get_layer_version_by_arn(Arn=physical_id)
            ),
            KEY_RESOURCE_TYPE: lambda physical_id: (
                kms.describe_key(KeyId=physical_id)["KeyMetadata"]["KeyState"] != "PendingDeletion"
            ),
        }
