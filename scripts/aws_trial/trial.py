"""Create, change and delete the resources of the trial, and record how AWS behaves.

The trial uses the same environment variables and profile as sam and boto3, so it treats the playground like any
other account.
"""

from __future__ import annotations

import io
import json
import os
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, redirect_stderr, redirect_stdout, suppress
from functools import cached_property
from itertools import chain, takewhile
from pathlib import Path
from statistics import median
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

from etcd_resize.aws import find_instances, parse_tags
from etcd_resize.aws.apis import LambdaFunction
from etcd_resize.aws.copy_bucket import CopyBucket
from etcd_resize.aws.ec2 import Instances
from etcd_resize.aws.queries import get_bucket_region
from etcd_resize.errors import EtcdResizeError
from etcd_resize.etcd.proxy_client import ProxyClient
from etcd_resize.model.membership import parse_host
from etcd_resize_cli import __main__ as command
from etcd_resize_cli import release_files
from etcd_resize_cli.cloud import networks, resource_inventory, roles
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stack_watcher import poll_until
from etcd_resize_cli.cloud.stacks import fetch_processed_template, get_cluster_stack
from etcd_resize_cli.deployment import service_roles
from etcd_resize_cli.deployment.quota import ONE_VCPU_TYPES, QUOTA_CODE, read_vcpu_quota_usage
from playground.client.account import INVOKE_TIMEOUT_SECONDS, PlaygroundError, StackReader, to_api_parameters
from playground.host import tools
from playground.host.threads import StoppableThread
from scripts.aws_trial import capacity, probes
from scripts.aws_trial.assumptions import (
    CLUSTER_STACK_NAME,
    INSTANCE_RESOURCE_TYPE,
    STACK_RESOURCE_TYPE,
    Event,
    TrialObservations,
)

CLIENT_STACK_NAME = "etcd-trial-client"
NETWORK_STACK_NAME = "etcd-trial-network"
PROBES_NAME = "etcd-trial-probes"
"""The name of the stack of ``probes.yaml`` and of its SSM parameter, and the prefix of the secrets' names."""
TRIAL_DIR = Path(__file__).parent
CLIENT_TEMPLATE = TRIAL_DIR / "client.yaml"
WRITE_BATCH_SECONDS = 10
CONCURRENT_INVOCATIONS, SEQUENTIAL_INVOCATIONS = 5, 20
"""The numbers of concurrent and of sequential invocations whose duration is measured.

At most one of the concurrent invocations finds the function running, so the others cause cold starts.
"""
POLL_INTERVAL_SECONDS = 2.0
PROGRESS_INTERVAL_SECONDS = 30.0
SHORT_CREDENTIALS_SECONDS = 20 * 60.0
"""Credentials with a longer lifetime may outlast the trial. Those from `aws login` last for 15 minutes at most."""
MAX_DELETE_ATTEMPTS = 6
COPY_OBJECT_KEY = "copy"
ACCESS_DENIED_FILTER = "?AccessDenied ?UnauthorizedOperation"
MAX_LOG_LINE_LENGTH = 300
EXPIRY_STACK_NAME = f"{CLUSTER_STACK_NAME}-late"
EXPIRY_STACK_TEMPLATE = """
Resources:
  Signal: {Type: AWS::CloudFormation::WaitConditionHandle}
  Signalled: {Type: AWS::CloudFormation::WaitCondition, Properties: {Handle: !Ref Signal, Timeout: '7200'}}
  Late: {Type: AWS::Logs::LogGroup, DependsOn: Signalled, Properties: {RetentionInDays: 1}}
"""
"""A stack whose last resource is created only after the trial signals its wait condition."""


class Trial(StackReader):
    """A trial in one account. The names of all its stacks begin with ``CLUSTER_STACK_NAME``.

    ``echo`` receives the progress lines. ``vpc_cidr`` is the address range of the VPC that the trial creates if the
    account has no default VPC. The constructor raises PlaygroundError if the account's quotas are too low.
    """

    def __init__(self, folder: Path, vpc_cidr: str, echo: Callable[[str], None], *, is_aws: bool) -> None:
        self.facts, self._is_aws = TrialObservations(), is_aws
        self._folder, self._vpc_cidr, self._echo = folder, vpc_cidr, echo
        self._session = boto3.session.Session()
        self._clients: dict[str, Any] = {}
        self.account = self.client("sts").get_caller_identity()["Account"]
        self.region = str(self._session.region_name)
        # The service role may read buckets whose names have this prefix.
        self._bucket = f"etcd-resize-{self.account}-{self.region}-trial"
        self._cli_account = Account(self.region)
        self.facts.concurrency = capacity.get_and_validate_lambda_concurrency_limit(self._cli_account)
        self.instance_type = capacity.choose_instance_type(self._cli_account, CLUSTER_STACK_NAME)
        self._has_created_role = self._has_created_parameter = False
        self._new_upload_bucket = ""
        """The bucket to which the repair uploads templates, if the account did not have it before."""
        self._credentials_expiry: float | None = None
        """The monotonic time by which the credentials have expired that CloudFormation received for the expiry
        stack."""

    def client(self, service: str) -> Any:
        """Return the boto3 client for a service. The Lambda client waits for as long as a function may run."""
        if service not in self._clients:
            lambda_config = Config(read_timeout=INVOKE_TIMEOUT_SECONDS, retries={"max_attempts": 0})
            self._clients[service] = self._session.client(
                service, config=lambda_config if service == "lambda" else None
            )
        return self._clients[service]

    def run(self) -> None:
        """Run all phases and record the observations in ``facts``. Delete everything afterwards, even on an error."""
        for stack in (CLUSTER_STACK_NAME, CLIENT_STACK_NAME, PROBES_NAME, NETWORK_STACK_NAME):
            if existing_status := self.get_stack_status(stack):
                raise PlaygroundError(
                    f"The stack {stack} already exists, with the status {existing_status}. Delete it first."
                )
        remaining = self._cli_account.get_seconds_until_credentials_expire()
        credentials_source = getattr(self._session.get_credentials(), "method", "none")
        self.facts.credentials = f"`{credentials_source}`, " + (
            f"{remaining / 60:.0f} minutes" if remaining else "no expiry"
        )
        try:
            self._run_phases()
        finally:
            self._delete_all_and_record_leftovers()

    def _run_phases(self) -> None:
        with self._time_phase("build"):
            self._run_sam("build", "--template", "template.yaml", "--build-dir", str(self._folder / "stack"))
            location = {} if self.region == "us-east-1" else {"LocationConstraint": self.region}
            configuration = {"CreateBucketConfiguration": location} if location else {}
            self.client("s3").create_bucket(Bucket=self._bucket, **configuration)
        with self._time_phase("create the service role"):
            self._has_created_role = roles.find_service_role(self._cli_account) is None
            role = service_roles.create_or_update_role(self._cli_account, [], self._echo)
        self._observe_quota_and_image_size()
        self._start_credential_expiry_probe()
        with self._time_phase("probe AWS"):
            self.run_probes(self._bucket)
        with self._time_phase("create a cluster of one member"):
            network = self._find_or_create_vpc_and_get_parameters()
            self._deploy_cluster_stack("--role-arn", role.arn, ClusterSize="1", **network)
            summary = self.client("cloudformation").get_template_summary(StackName=CLUSTER_STACK_NAME)
            self.facts.resource_types = summary.get("ResourceTypes", [])
            template = fetch_processed_template(self._cli_account, CLUSTER_STACK_NAME)
            self.facts.template_types = [resource["Type"] for resource in template["Resources"].values()]
            self.facts.template_metadata = template.get("Metadata", {}).get("EtcdResize", {})
        with self._time_phase("create a client in the VPC"):
            program = (TRIAL_DIR / "client.py").read_text(encoding="utf-8")
            self._create_stack(
                CLIENT_STACK_NAME,
                CLIENT_TEMPLATE,
                {"Program": program, "VpcId": network["VpcId"], "SubnetIds": network["SubnetIds"]},
            )
            self.facts.noecho_output = self.get_outputs(CLIENT_STACK_NAME)["Secret"]
        with self._write_keys_in_background():
            with self._time_phase("1 to 3 members"):
                self._deploy_cluster_stack(ClusterSize="3")
            self._record_instance_attributes_and_volumes()
            self._record_vcpu_quota_usage()
            with self._time_phase("3 members to 1"):
                self._deploy_cluster_stack(ClusterSize="1")
            self._probe_ec2_responses_for_terminated_instances()
            with self._time_phase("replace the member"):
                self._deploy_cluster_stack(Members="green")
            with self._time_phase("take a snapshot"):
                response = self.invoke_function(
                    CLUSTER_STACK_NAME, "Watch/ClusterMaintenance", {"action": "snapshot"}
                )
                self.facts.snapshot = str(response.get("Snapshot", response))
            with self._time_phase("copy the snapshot to another region"):
                self.facts.copy_result = self._probe_cross_region_snapshot_copy(self.facts.snapshot)
            with self._time_phase("check a snapshot"):
                self._run_snapshot_check()
            self._measure_cold_and_warm_start_times()
            self._observe_alarm_history(self.get_physical_ids(CLUSTER_STACK_NAME)["Watch/HealthSilentAlarm"])
        with self._time_phase("change the type of a resource"):
            self._try_resource_type_change()
        self.facts.access_denials = self._find_logged_access_denials()
        with self._time_phase("delete resources, and repair"):
            self._detect_and_repair_deletions(self._delete_stack_resources_to_cause_drift())
        self._finish_credential_expiry_probe()

    def run_probes(self, bucket: str) -> None:
        """Test the behaviours of AWS that need no cluster, and record the responses in ``facts``.

        This creates an SSM parameter, temporary secrets and the stack of probes.yaml. The probes also write into
        ``bucket``.
        """
        lambda_, ssm, facts = self.client("lambda"), self.client("ssm"), self.facts
        ssm.put_parameter(Name=PROBES_NAME, Value=probes.PARAMETER_VALUE, Type="String")
        self._has_created_parameter = True
        self._create_stack(PROBES_NAME, TRIAL_DIR / "probes.yaml", {"Bucket": bucket, "Doomed": PROBES_NAME})
        function = self.get_outputs(PROBES_NAME)["Probe"]
        # If AWS rejects a probe itself, the report marks its assumption as not observed.
        with suppress(ClientError):
            facts.presigned = probes.probe_presigned_upload_statuses(lambda_, function, bucket)
        # The name of a deleted secret stays reserved for a while, so each probe uses a new one.
        secrets, prefix = self.client("secretsmanager"), f"{PROBES_NAME}-{time.time_ns()}"
        with suppress(ClientError):
            facts.empty_secret = probes.probe_secret_without_value(secrets, f"{prefix}-empty")
        with suppress(ClientError):
            facts.reused_secret_token = probes.probe_secret_request_token_reuse(secrets, f"{prefix}-token")
        with suppress(ClientError):
            facts.scheduled_secret = probes.probe_secret_scheduled_for_deletion(secrets, f"{prefix}-deleted")
        facts.one_vcpu_types = probes.get_vcpus_and_memory_by_instance_type(
            self.client("ec2"), chain.from_iterable(ONE_VCPU_TYPES.values())
        )
        if self._is_aws:
            with suppress(ClientError):
                facts.timeout_log = probes.probe_metric_filter_on_lambda_timeout(
                    lambda_, self.client("logs"), function
                )
        with suppress(ClientError):
            facts.memory_refusal = probes.probe_lambda_memory_limit_error(lambda_, function)
        with suppress(ClientError):
            cloudformation = self.client("cloudformation")
            facts.parameter_refusal = probes.probe_update_after_deleting_ssm_parameter(
                cloudformation, ssm, PROBES_NAME, PROBES_NAME
            )
            # The following probes rely on the deletion of the SSM parameter by the previous one.
            facts.resolved_value = probes.read_resolved_ssm_parameter_value(cloudformation, PROBES_NAME)
            public = release_files.load_template()["Parameters"]["ImageId"]["Default"]
            facts.invalid_parameters = probes.probe_ssm_reports_parameters_invalid(ssm, PROBES_NAME, public)

    def _run_snapshot_check(self) -> None:
        """Run ``etcd-resize snapshot --check``, and record the result and the memory size of its Lambda function."""
        function = self.get_physical_ids(CLUSTER_STACK_NAME)["Watch/SnapshotCheck"]
        configuration = self.client("lambda").get_function_configuration(FunctionName=function)
        self.facts.check_memory_mb = configuration["MemorySize"]
        output = io.StringIO()
        with redirect_stdout(output), redirect_stderr(output):
            status = command.main(
                ["--region", self.region, "--stack", CLUSTER_STACK_NAME, "snapshot", "--check"]
            )
        self.facts.snapshot_check = status, output.getvalue()

    def _probe_cross_region_snapshot_copy(self, snapshot: str) -> str:
        """Test whether a snapshot can be copied to a temporary bucket in another region.

        The copy is made by the same code that the Lambda functions use. Return the bucket's region, or the error
        message if the copy fails.
        """
        region = next(name for name in ("eu-west-1", "us-east-2") if name != self.region)
        s3, name = self._session.client("s3", region_name=region), f"{self._bucket}-copies"
        s3.create_bucket(Bucket=name, CreateBucketConfiguration={"LocationConstraint": region})
        try:
            CopyBucket(name).copy_object(snapshot, COPY_OBJECT_KEY)
            CopyBucket(name).write_object(COPY_OBJECT_KEY, b"{}")
            return get_bucket_region(self.client("s3"), name)
        except EtcdResizeError as error:
            return error.full_message
        finally:
            s3.delete_object(Bucket=name, Key=COPY_OBJECT_KEY)
            s3.delete_bucket(Bucket=name)

    @contextmanager
    def _time_phase(self, title: str) -> Iterator[None]:
        """Announce a phase of the trial, and record the duration of the ``with`` block."""
        self._echo(f"{title} …")
        begin = time.monotonic()
        yield
        self.facts.phase_seconds[title] = time.monotonic() - begin
        self._echo(f"{title}: {self.facts.phase_seconds[title]:.0f} s")

    # --- create and change ---

    def _run_sam(self, *arguments: str) -> None:
        process = subprocess.run(
            [str(tools.find_sam()), *arguments], cwd=tools.ROOT, stdin=subprocess.DEVNULL, check=False
        )
        if process.returncode:
            raise PlaygroundError(
                f"`sam {arguments[0]}` failed. {self.get_failure_reason(CLUSTER_STACK_NAME)}"
            )

    def _deploy_cluster_stack(self, *options: str, **parameters: str) -> None:
        overrides = [f"{name}={value}" for name, value in parameters.items()]
        source_options = (
            "--template-file",
            str(self._folder / "stack/template.yaml"),
            "--s3-bucket",
            self._bucket,
        )
        capability_options = ("--capabilities", "CAPABILITY_IAM", "CAPABILITY_AUTO_EXPAND")
        self._run_sam(
            "deploy",
            "--stack-name",
            CLUSTER_STACK_NAME,
            *source_options,
            *capability_options,
            *options,
            "--parameter-overrides",
            *overrides,
        )

    def _find_or_create_vpc_and_get_parameters(self) -> dict[str, str]:
        """Return the stack parameters that place the cluster in the default VPC, or in a new VPC if there is none."""
        default = {"Name": "is-default", "Values": ["true"]}
        vpc_arguments = []
        if not self.client("ec2").describe_vpcs(Filters=[default])["Vpcs"]:
            zones = networks.choose_zones_for_new_vpc(
                self._cli_account, NETWORK_STACK_NAME, self.instance_type
            ).removeprefix("Zones=")
            parameters = {"Range": self._vpc_cidr, "NatGateway": "off", "Zones": zones}
            self._create_stack(NETWORK_STACK_NAME, tools.ROOT / "network.yaml", parameters)
            vpc_arguments = [self.get_outputs(NETWORK_STACK_NAME)["VpcId"]]
        process = subprocess.run(
            [
                "sh",
                "scripts/vpc.sh",
                "--stack-name",
                CLUSTER_STACK_NAME,
                "--instance-type",
                self.instance_type,
                *vpc_arguments,
            ],
            cwd=tools.ROOT,
            env=os.environ | {"PATH": f"{tools.find_aws_cli().parent}:{os.environ['PATH']}"},
            stdout=subprocess.PIPE,
            text=True,
            check=False,
        )
        if process.returncode:
            raise PlaygroundError("There is no VPC for the cluster: see the message above.")
        return dict(assignment.split("=", 1) for assignment in process.stdout.split())

    def _create_stack(self, stack: str, template: Path, parameters: Mapping[str, str]) -> None:
        self.client("cloudformation").create_stack(
            StackName=stack,
            TemplateBody=template.read_text(encoding="utf-8"),
            Capabilities=["CAPABILITY_IAM"],
            Parameters=to_api_parameters(parameters),
        )
        if (status := self._wait_for_stack_operation(stack)) != "CREATE_COMPLETE":
            raise PlaygroundError(f"The stack {stack} is in {status}. {self.get_failure_reason(stack)}")

    def _try_resource_type_change(self) -> None:
        """Try a stack update that changes a resource's type, and record which resources CloudFormation updated.

        The update also changes a property of another resource. CloudFormation should reject the update before it
        changes either resource.
        """
        template = CLIENT_TEMPLATE.read_text(encoding="utf-8")
        for old_text, new_text in {
            "AWS::CloudFormation::WaitConditionHandle": "AWS::SNS::Topic",
            "RetentionInDays: 1": "RetentionInDays: 3",
        }.items():
            template = template.replace(old_text, new_text)
        unchanged = [
            {"ParameterKey": name, "UsePreviousValue": True}
            for name in self.get_stack_parameters(CLIENT_STACK_NAME)
        ]
        with suppress(ClientError):  # CloudFormation may reject the update immediately.
            self.client("cloudformation").update_stack(
                StackName=CLIENT_STACK_NAME,
                TemplateBody=template,
                Capabilities=["CAPABILITY_IAM"],
                Parameters=unchanged,
            )
            self._wait_for_stack_operation(CLIENT_STACK_NAME)
        updated = [
            event
            for event in self._collect_stack_events_recursively(CLIENT_STACK_NAME)
            if event.status.startswith("UPDATE")
        ]
        self.facts.changed_with_type = sorted(
            {event.logical_id for event in updated if event.resource_type != STACK_RESOURCE_TYPE}
        )

    def _delete_stack_resources_to_cause_drift(self) -> list[str]:
        """Delete some of the stack's resources directly, bypassing CloudFormation, and return their names.

        The stack can still be deleted without these resources.
        """
        physical_ids, functions, route53 = (
            self.get_physical_ids(CLUSTER_STACK_NAME),
            self.client("lambda"),
            self.client("route53"),
        )
        layer = next(physical for physical in physical_ids.values() if ":layer:" in physical)
        function, alarm = physical_ids["Watch/SnapshotCheck"], physical_ids["Watch/QuotaAlarm"]
        zone, log, key = (
            physical_ids["HostedZone"],
            physical_ids["ProviderLog"],
            physical_ids["CertificatesKey"],
        )
        functions.delete_layer_version(
            LayerName=layer.split(":")[-2], VersionNumber=int(layer.split(":")[-1])
        )
        functions.delete_function(FunctionName=function)
        self.client("cloudwatch").delete_alarms(AlarmNames=[alarm])
        self.client("logs").delete_log_group(logGroupName=log)
        records = route53.list_resource_record_sets(HostedZoneId=zone)["ResourceRecordSets"]
        changes = [
            {"Action": "DELETE", "ResourceRecordSet": record}
            for record in records
            if "SetIdentifier" in record
        ]
        changed = route53.change_resource_record_sets(HostedZoneId=zone, ChangeBatch={"Changes": changes})
        route53.get_waiter("resource_record_sets_changed").wait(Id=changed["ChangeInfo"]["Id"])
        route53.delete_hosted_zone(Id=zone)
        self.client("kms").schedule_key_deletion(KeyId=key, PendingWindowInDays=7)
        # AWS deletes the metric filter with its log group
        return [layer, function, alarm, zone, log, physical_ids["Watch/FailedSteps"], key]

    def _detect_and_repair_deletions(self, deleted: Sequence[str]) -> None:
        """Record whether the deleted resources are detected, run ``etcd-resize repair``, and record the outcome."""

        def list_problem_messages() -> list[str]:
            stack = get_cluster_stack(self._cli_account, CLUSTER_STACK_NAME)
            return [
                problem.text
                for problem in resource_inventory.take_inventory(self._cli_account, stack).list_problems(
                    stack.status
                )
            ]

        def are_deletions_detected() -> bool:
            messages = " ".join(list_problem_messages())
            self.facts.undetected_deletions = [name for name in deleted if name not in messages]
            return not self.facts.undetected_deletions

        poll_until(are_deletions_detected, PROGRESS_INTERVAL_SECONDS)
        uploads = self._bucket.removesuffix("-trial")
        self._new_upload_bucket = "" if self._is_resource_present("AWS::S3::Bucket", uploads) else uploads
        earlier_events = {*self._collect_stack_events_recursively(CLUSTER_STACK_NAME)}
        command.main(["--region", self.region, "--stack", CLUSTER_STACK_NAME, "repair", "--yes"])
        events = [
            event
            for event in self._collect_stack_events_recursively(CLUSTER_STACK_NAME)
            if event not in earlier_events
        ]
        first_update_events = takewhile(
            lambda event: (event.logical_id, event.status) != (CLUSTER_STACK_NAME, "UPDATE_COMPLETE"), events
        )
        updated = {
            event.logical_id
            for event in first_update_events
            if event.resource_type != STACK_RESOURCE_TYPE and "UPDATE" in event.status
        }
        self.facts.updated_during_repair = sorted(updated) if events else None
        self.facts.unrepaired = list_problem_messages() + [
            event.reason for event in events if "FAILED" in event.status
        ]

    @contextmanager
    def _write_keys_in_background(self) -> Iterator[None]:
        """Have the client Lambda function write keys to etcd continuously during the ``with`` block.

        Record the failed writes and the slowest one, and afterwards the number of keys that etcd has.
        """
        outputs = self.get_outputs(CLUSTER_STACK_NAME)
        bucket, _, folder = outputs["ClientBundleCommand"].partition("s3://")[2].split()[0].partition("/")
        names = ("client.pem", "client-key.pem", "ca.pem")
        objects = (self.client("s3").get_object(Bucket=bucket, Key=f"{folder}{name}") for name in names)
        client_bundle = "\n".join(stored_object["Body"].read().decode() for stored_object in objects)
        endpoints = initial_endpoints = outputs["ClientEndpoints"].split(",")

        def invoke_client(**event: object) -> dict[str, Any]:
            return self.invoke_function(
                CLIENT_STACK_NAME, "Client", {"client_bundle": client_bundle, "endpoints": endpoints, **event}
            )

        def write_until_stopped() -> None:
            nonlocal endpoints
            while not writer.is_stop_requested:
                progress = invoke_client(seconds=WRITE_BATCH_SECONDS, next=self.facts.keys_written)
                endpoints, self.facts.keys_written = progress["endpoints"], progress["next"]
                self.facts.failed_writes += progress["failed"]
                self.facts.slowest_write_seconds = max(self.facts.slowest_write_seconds, progress["slowest"])
                self.facts.clock_skew_seconds = max(self.facts.clock_skew_seconds or 0.0, progress["clock"])

        writer = StoppableThread(write_until_stopped, "writer")
        writer.start()
        try:
            yield
        finally:
            writer.stop()
        self.facts.keys_found = invoke_client(seconds=0)["count"]
        if not parse_host(initial_endpoints[0])[-1].isdigit():
            self.facts.keys_found_by_name = invoke_client(seconds=0, endpoints=initial_endpoints)["count"]

    # --- CloudFormation without a service role, when the credentials expire ---

    def _start_credential_expiry_probe(self) -> None:
        """Begin a test of how CloudFormation behaves when the caller's credentials expire during an operation.

        This starts creating a stack that pauses at a wait condition. Do nothing unless the current credentials will
        expire during the trial.
        """
        remaining = self._cli_account.get_seconds_until_credentials_expire()
        if remaining is not None and remaining < SHORT_CREDENTIALS_SECONDS:
            self._credentials_expiry = time.monotonic() + remaining + POLL_INTERVAL_SECONDS
            self.client("cloudformation").create_stack(
                StackName=EXPIRY_STACK_NAME, TemplateBody=EXPIRY_STACK_TEMPLATE
            )

    def _finish_credential_expiry_probe(self) -> None:
        """Wait until the credentials have expired, let the paused test stack continue, and record the outcome.

        The outcome is the status of the resource that CloudFormation tries to create after the wait condition. Do
        nothing if the probe was not started.
        """
        if self._credentials_expiry is None:
            return
        with self._time_phase("change a stack after the credentials have expired"):
            time.sleep(max(0.0, self._credentials_expiry - time.monotonic()))
            signal = json.dumps({"Status": "SUCCESS", "UniqueId": "1", "Reason": "", "Data": ""}).encode()
            url = self.get_physical_ids(EXPIRY_STACK_NAME)["Signal"]
            request = urllib.request.Request(url, signal, method="PUT")  # noqa: S310 - AWS's URL
            request.add_header("Content-Type", "")
            with urllib.request.urlopen(request):  # noqa: S310 - AWS's URL
                self._wait_for_stack_operation(EXPIRY_STACK_NAME)
            final_events = [
                event
                for event in self._collect_stack_events_recursively(EXPIRY_STACK_NAME)
                if event.logical_id == "Late" and "PROGRESS" not in event.status
            ]
            self.facts.status_after_expiry = (
                f"{final_events[0].status} {final_events[0].reason}".strip()
                if final_events
                else "nothing happened"
            )

    # --- measure and observe ---

    def _find_logged_access_denials(self) -> list[str]:
        """Return the messages about missing permissions that the cluster's functions have logged."""
        pages = self.client("logs").get_paginator("filter_log_events")
        denials = set()
        for function in ("resize", "inside", "health", "upkeep", "check", "net"):
            query = {
                "logGroupName": f"/aws/lambda/{CLUSTER_STACK_NAME}-etcd-{function}",
                "filterPattern": ACCESS_DENIED_FILTER,
            }
            lines = [event["message"] for page in pages.paginate(**query) for event in page["events"]]
            denials |= {
                f"{function}: {line.split(chr(9))[-1].strip()[:MAX_LOG_LINE_LENGTH]}" for line in lines
            }
        return sorted(denials)

    def _measure_cold_and_warm_start_times(self) -> None:
        """Record the response times of the proxy function for cold and warm starts."""
        members = ProxyClient(LambdaFunction(f"{CLUSTER_STACK_NAME}-etcd-inside").invoke, time)

        def time_invocation(_: int) -> float:
            begin = time.monotonic()
            members.can_resolve("localhost")
            return time.monotonic() - begin

        with ThreadPoolExecutor(CONCURRENT_INVOCATIONS) as pool:
            self.facts.cold_start_seconds = max(pool.map(time_invocation, range(CONCURRENT_INVOCATIONS)))
        self.facts.warm_start_seconds = median(map(time_invocation, range(SEQUENTIAL_INVOCATIONS)))

    def _record_instance_attributes_and_volumes(self) -> None:
        """Record the public address, stack tag, termination protection and volumes of each member's instance."""
        ec2 = self.client("ec2")
        status = {
            event.physical_id: event.status
            for event in self._collect_stack_events_recursively(CLUSTER_STACK_NAME)
            if event.resource_type == INSTANCE_RESOURCE_TYPE
        }
        for instance in [
            instance_id for instance_id, last_status in status.items() if last_status == "CREATE_COMPLETE"
        ]:
            described = ec2.describe_instances(InstanceIds=[instance])["Reservations"][0]["Instances"][0]
            self.facts.public_addresses.append(described.get("PublicIpAddress", ""))
            self.facts.stack_name_tags.append(parse_tags(described).get("aws:cloudformation:stack-name", ""))
            protection = {"InstanceId": instance, "Attribute": "disableApiTermination"}
            response = ec2.describe_instance_attribute(**protection)
            self.facts.protected.append(response["DisableApiTermination"]["Value"])
            attached = [{"Name": "attachment.instance-id", "Values": [instance]}]
            volumes = ec2.describe_volumes(Filters=attached)["Volumes"]
            self.facts.volumes += [(volume["Size"], volume["Encrypted"]) for volume in volumes]

    def _probe_ec2_responses_for_terminated_instances(self) -> None:
        """Record how EC2 describes each terminated instance, and whether it allows disabling its stop protection."""
        ec2 = self.client("ec2")
        for event in self._collect_stack_events_recursively(CLUSTER_STACK_NAME):
            if (event.resource_type, event.status) == (INSTANCE_RESOURCE_TYPE, "DELETE_COMPLETE"):
                results = []
                try:
                    for description in find_instances(ec2, {"instance-id": [event.physical_id]}):
                        results.append(description["State"]["Name"])
                        kept = {"PrivateIpAddress", "SubnetId", "VpcId"} & description.keys()
                        self.facts.retained_network_fields = sorted(
                            {*kept, *(self.facts.retained_network_fields or ())}
                        )
                    ec2.modify_instance_attribute(
                        InstanceId=event.physical_id, DisableApiStop={"Value": False}
                    )
                except ClientError as error:
                    results.append(error.response["Error"]["Code"])
                self.facts.terminated.append(", ".join(results))

    def _observe_quota_and_image_size(self) -> None:
        with suppress(ClientError):  # The report then marks this assumption as not observed.
            quota = self.client("service-quotas").get_service_quota(ServiceCode="ec2", QuotaCode=QUOTA_CODE)
            default = release_files.load_template()["Parameters"]["ImageId"]["Default"]
            image = self.client("ssm").get_parameter(Name=default)["Parameter"]["Value"]
            self.facts.limits = int(quota["Quota"]["Value"]), Instances().describe_image(image).size

    def _record_vcpu_quota_usage(self) -> None:
        """Record how much of the account's vCPU quota is in use while three members are running."""
        demand = capacity.build_peak_instance_demand(self.instance_type, previous_size=capacity.MAX_MEMBERS)
        with suppress(ClientError):
            self.facts.usage = read_vcpu_quota_usage(self._cli_account, CLUSTER_STACK_NAME, demand)

    def _observe_alarm_history(self, name: str) -> None:
        history = self.client("cloudwatch").describe_alarm_history(
            AlarmName=name, HistoryItemType="StateUpdate"
        )
        self.facts.silent_alarm_history = [
            alarm_history_item["HistorySummary"] for alarm_history_item in history["AlarmHistoryItems"]
        ]

    def _collect_stack_events_recursively(self, *stacks: str) -> list[Event]:
        """Return the events of these stacks and of all stacks that were ever nested in them, oldest first."""
        pending, visited, events = [*stacks], set[str](), []
        while pending:
            stack = pending.pop()
            visited.add(stack)
            for page in (
                self.client("cloudformation").get_paginator("describe_stack_events").paginate(StackName=stack)
            ):
                for stack_event in page["StackEvents"]:
                    physical_id = stack_event.get("PhysicalResourceId", "")
                    at, resource_type = stack_event["Timestamp"].timestamp(), stack_event["ResourceType"]
                    reason = stack_event.get("ResourceStatusReason", "")
                    subject = (
                        stack_event["StackId"],
                        stack_event["LogicalResourceId"],
                        resource_type,
                        stack_event["ResourceStatus"],
                    )
                    events.append(Event(at, *subject, physical_id, reason))
                    if (
                        resource_type == STACK_RESOURCE_TYPE
                        and physical_id
                        and physical_id not in {*visited, *pending, stack_event["StackId"]}
                    ):
                        pending.append(physical_id)
        events.reverse()
        return sorted(events, key=lambda event: event.at)

    # --- wait and delete ---

    def _wait_for_stack_operation(self, stack: str) -> str:
        """Wait until no operation is in progress on a stack, and return its status."""
        last_progress_at = time.monotonic()
        while (status := self.get_stack_status(stack)).endswith("_IN_PROGRESS"):
            if time.monotonic() - last_progress_at > PROGRESS_INTERVAL_SECONDS:
                last_progress_at = time.monotonic()
                self._echo(f"  {stack.split('/')[-2] if '/' in stack else stack} is in {status}")
            time.sleep(POLL_INTERVAL_SECONDS)
        return status

    def _delete_all_and_record_leftovers(self) -> None:
        """Delete the stacks, buckets and role that the trial created, and record which resources remain."""
        with self._time_phase("delete everything"):
            descriptions = map(
                self.describe_stack,
                (EXPIRY_STACK_NAME, PROBES_NAME, CLIENT_STACK_NAME, CLUSTER_STACK_NAME, NETWORK_STACK_NAME),
            )
            created = [str(stack["StackId"]) for stack in descriptions if stack]
            for stack in created:
                self._wait_for_stack_operation(stack)  # An interrupted operation may still be running.
                if (status := self._delete_stack(stack)) != "DELETE_COMPLETE":
                    self._echo(
                        f"The stack {stack} is in {status}. {self.get_failure_reason(stack)}"
                        " See docs/incidents/failed-deletion.md."
                    )
            self.facts.events = self._collect_stack_events_recursively(*created)
            stack_buckets = {
                event.physical_id for event in self.facts.events if event.resource_type == "AWS::S3::Bucket"
            }
            for bucket in {self._bucket, self._new_upload_bucket, *stack_buckets} - {""}:
                with suppress(ClientError):
                    self._session.resource("s3").Bucket(bucket).object_versions.delete()
                    self.client("s3").delete_bucket(Bucket=bucket)
            if self._has_created_parameter:
                with suppress(ClientError):  # A probe may have deleted the parameter already.
                    self.client("ssm").delete_parameter(Name=PROBES_NAME)
            if self._has_created_role:
                service_roles.delete_role(self._cli_account)
        resources = {
            (event.resource_type, event.physical_id) for event in self.facts.events if event.physical_id
        }
        self.facts.leftover_resources = sorted(
            f"{resource_type} {resource}"
            for resource_type, resource in resources
            if self._is_resource_present(resource_type, resource)
        )

    def _delete_stack(self, stack: str) -> str:
        """Delete a stack and return its final status. Retry if the credentials expire during the deletion."""
        for _ in range(MAX_DELETE_ATTEMPTS):
            self.client("cloudformation").delete_stack(StackName=stack)
            if (
                status := self._wait_for_stack_operation(stack)
            ) != "DELETE_FAILED" or "expired" not in self.get_failure_reason(stack):
                break
        return status

    def _is_resource_present(self, resource_type: str, physical_id: str) -> bool:
        """Return whether a resource still exists in AWS.

        Only the types that cost money or could surprise the user later are checked. For other types, return False.
        """
        check_exists = self._existence_checks.get(resource_type)
        if not check_exists:
            return False
        try:
            return check_exists(physical_id)
        except ClientError as error:
            # Without permission to check, assume that the resource still exists.
            return "AccessDenied" in str(error) or "UnauthorizedOperation" in str(error)

    @cached_property
    def _existence_checks(self) -> dict[str, Callable[[str], bool]]:
        """Return a function for each resource type that checks whether a physical ID still exists."""
        ec2, s3, functions, logs, kms = map(self.client, ("ec2", "s3", "lambda", "logs", "kms"))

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
            "AWS::S3::Bucket": lambda physical_id: bool(s3.head_bucket(Bucket=physical_id)),
            "AWS::Logs::LogGroup": lambda physical_id: bool(
                logs.describe_log_groups(logGroupNamePrefix=physical_id)["logGroups"]
            ),
            "AWS::Lambda::LayerVersion": lambda physical_id: bool(
                functions.get_layer_version_by_arn(Arn=physical_id)
            ),
            "AWS::KMS::Key": lambda physical_id: (
                kms.describe_key(KeyId=physical_id)["KeyMetadata"]["KeyState"] != "PendingDeletion"
            ),
        }
