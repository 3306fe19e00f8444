"""Creates, changes and deletes what the trial needs in the account.

It uses the same environment variables and profile as sam and boto3. So the playground's AWS is an account like any
other.
"""

from __future__ import annotations

import json
import os
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import cached_property
from itertools import takewhile
from pathlib import Path
from statistics import median
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

from etcd_resize.aws import instances_with
from etcd_resize.aws.apis import Function
from etcd_resize.aws.bucket import region_of
from etcd_resize.aws.copy_bucket import CopyBucket
from etcd_resize.aws.ec2 import Instances
from etcd_resize.errors import EtcdResizeError
from etcd_resize.model.membership import host_of
from etcd_resize.services import Members
from etcd_resize_cli import __main__ as command
from etcd_resize_cli import files
from etcd_resize_cli.cloud import networks
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import existing, processed_template
from etcd_resize_cli.cloud.watching import patiently
from etcd_resize_cli.deployment import service_roles
from etcd_resize_cli.deployment.quota import QUOTA_CODE, read_usage
from etcd_resize_cli.repair import parts
from playground.client.account import FUNCTION_SECONDS, PlaygroundError, Stacks, as_parameters
from playground.host import tools
from playground.host.threads import StoppableThread
from scripts.aws_trial import capacity, probes
from scripts.aws_trial.assumptions import INSTANCE, STACK, Event, Facts

NAME, CLIENT, NETWORK = "etcd-trial", "etcd-trial-client", "etcd-trial-network"
PROBES = "etcd-trial-probes"
"""The name of the stack of ``probes.yaml`` and of its SSM parameter, and the start of a secret's name."""
HERE = Path(__file__).parent
CLIENT_TEMPLATE = HERE / "client.yaml"
WRITING_SECONDS = 10
AT_ONCE, ONE_BY_ONE = 5, 20
"""How many invocations are measured at the same time, and how many one after the other.

Of the invocations at the same time, at most one finds the function running. Lambda must start it for the others.
"""
LOOK_SECONDS = 2.0
TELL_SECONDS = 30.0
SOON_SECONDS = 20 * 60.0
"""Credentials that last longer may outlast the trial. Those of `aws login` last for 15 minutes at most."""
DELETIONS = 6
COPY = "copy"
DENIED = "?AccessDenied ?UnauthorizedOperation"
LINE = 300
LATE = f"{NAME}-late"
LATE_TEMPLATE = """
Resources:
  Signal: {Type: AWS::CloudFormation::WaitConditionHandle}
  Signalled: {Type: AWS::CloudFormation::WaitCondition, Properties: {Handle: !Ref Signal, Timeout: '7200'}}
  Late: {Type: AWS::Logs::LogGroup, DependsOn: Signalled, Properties: {RetentionInDays: 1}}
"""
"""A stack whose last resource is created when somebody signals it."""


class Trial(Stacks):
    """A trial in one account. The names of all its stacks and of its bucket begin with ``NAME``.

    ``tell`` gets a line for each part. ``addresses``: the range of the VPC that the trial creates if the account has no
    default VPC. Raises PlaygroundError if the account's quotas are too low for the trial.
    """

    def __init__(self, folder: Path, addresses: str, tell: Callable[[str], None], *, is_aws: bool) -> None:
        self.facts, self._is_aws = Facts(), is_aws
        self._folder, self._addresses, self._tell = folder, addresses, tell
        self._session = boto3.session.Session()
        self._clients: dict[str, Any] = {}
        self.account = self.client("sts").get_caller_identity()["Account"]
        self.region = str(self._session.region_name)
        self._bucket = f"etcd-resize-{self.account}-{self.region}-trial"  # which the service role may read
        self._own = Account(self.region)
        self.facts.concurrency = capacity.check_concurrency(self._own)
        self.instance_type = capacity.choose_instance_type(self._own, NAME)
        self._made_role = self._made_parameter = False
        self._uploads = ""
        """The bucket into which the repair uploads templates, if the account did not have it."""
        self._late: float | None = None
        """When the credentials have ended that CloudFormation got for the stack ``LATE``."""

    def client(self, service: str) -> Any:
        """See ``Stacks.client``. The client for Lambda waits as long as a function may run."""
        if service not in self._clients:
            patient = Config(read_timeout=FUNCTION_SECONDS, retries={"max_attempts": 0})
            self._clients[service] = self._session.client(
                service, config=patient if service == "lambda" else None
            )
        return self._clients[service]

    def run(self) -> None:
        """Run all parts, then delete everything, also after an error. ``facts`` has what the trial saw until then."""
        for stack in (NAME, CLIENT, PROBES, NETWORK):
            if there := self.status(stack):
                raise PlaygroundError(f"There is a stack {stack} already, in {there}. Delete it first.")
        remaining = self._own.seconds_left()
        actual = getattr(self._session.get_credentials(), "method", "none")
        self.facts.credentials = f"`{actual}`, " + (
            f"{remaining / 60:.0f} minutes" if remaining else "without an end"
        )
        try:
            self._try_all()
        finally:
            self._delete_all()

    def _try_all(self) -> None:
        with self._part("build"):
            self._sam("build", "--template", "template.yaml", "--build-dir", str(self._folder / "stack"))
            location = {} if self.region == "us-east-1" else {"LocationConstraint": self.region}
            configuration = {"CreateBucketConfiguration": location} if location else {}
            self.client("s3").create_bucket(Bucket=self._bucket, **configuration)
        with self._part("the service role"):
            self._made_role = service_roles.look_up(self._own) is None
            role = service_roles.create(self._own, [], self._tell)
        self._look_at_limits()
        self._begin_late()
        with self._part("single behaviours of AWS"):
            self.run_probes(self._bucket)
        with self._part("a cluster of one"):
            network = self._found_network()
            self._deploy("--role-arn", role.arn, ClusterSize="1", **network)
            summary = self.client("cloudformation").get_template_summary(StackName=NAME)
            self.facts.resource_types = summary.get("ResourceTypes", [])
            template = processed_template(self._own, NAME)
            self.facts.template_types = [resource["Type"] for resource in template["Resources"].values()]
        with self._part("a client in the VPC"):
            program = (HERE / "client.py").read_text(encoding="utf-8")
            self._create(
                CLIENT,
                CLIENT_TEMPLATE,
                {"Program": program, "VpcId": network["VpcId"], "SubnetIds": network["SubnetIds"]},
            )
            self.facts.secret = self.outputs(CLIENT)["Secret"]
        with self._written_to():
            with self._part("1 to 3 members"):
                self._deploy(ClusterSize="3")
            self._look_at_instances()
            self._count_vcpus()
            with self._part("3 members to 1"):
                self._deploy(ClusterSize="1")
            self._look_at_terminated()
            with self._part("replace the member"):
                self._deploy(Members="green")
            with self._part("a snapshot"):
                answer = self.invoke(NAME, "Watch/ClusterMaintenance", {"action": "snapshot"})
                self.facts.snapshot = str(answer.get("Snapshot", answer))
            with self._part("a copy in another region"):
                self.facts.copied = self._copied(self.facts.snapshot)
            self._measure_invocations()
            self._look_at_alarm(self.resources(NAME)["Watch/HealthSilentAlarm"])
        with self._part("another type for a resource"):
            self._change_type()
        self.facts.denied = self._denials()
        with self._part("delete parts, and repair"):
            self._repair(self._tidy())
        self._end_late()

    def run_probes(self, bucket: str) -> None:
        """Create the stack ``PROBES``, and record AWS's answers to each probe. The probes write into this bucket."""
        lambda_, ssm, facts = self.client("lambda"), self.client("ssm"), self.facts
        ssm.put_parameter(Name=PROBES, Value="a probe of the trial", Type="String")
        self._made_parameter = True
        self._create(PROBES, HERE / "probes.yaml", {"Bucket": bucket, "Doomed": PROBES})
        function = self.outputs(PROBES)["Probe"]
        # If AWS refuses a probe itself, the page says that its assumption was not seen.
        with suppress(ClientError):
            facts.presigned = probes.upload_presigned(lambda_, function, bucket)
        with suppress(ClientError):
            secret = f"{PROBES}-{time.time_ns()}"  # the name of a deleted secret stays taken for a while
            facts.empty_secret = probes.fill_empty_secret(self.client("secretsmanager"), secret)
        if self._is_aws:
            with suppress(ClientError):
                facts.timeout_log = probes.match_timeout(lambda_, self.client("logs"), function)
        with suppress(ClientError):
            facts.memory_refusal = probes.request_too_much_memory(lambda_, function)
        with suppress(ClientError):
            cloudformation = self.client("cloudformation")
            facts.parameter_refusal = probes.update_without_parameter(cloudformation, ssm, PROBES, PROBES)

    def _copied(self, snapshot: str) -> str:
        """Copy the snapshot to another region as the function does; the region, or why that failed."""
        region = next(name for name in ("eu-west-1", "us-east-2") if name != self.region)
        s3, name = self._session.client("s3", region_name=region), f"{self._bucket}-copies"
        s3.create_bucket(Bucket=name, CreateBucketConfiguration={"LocationConstraint": region})
        try:
            CopyBucket(name).copy(snapshot, COPY)
            CopyBucket(name).write(COPY, b"{}")
            return region_of(self.client("s3"), name)
        except EtcdResizeError as problem:
            return problem.whole
        finally:
            s3.delete_object(Bucket=name, Key=COPY)
            s3.delete_bucket(Bucket=name)

    @contextmanager
    def _part(self, title: str) -> Iterator[None]:
        self._tell(f"{title} …")
        begin = time.monotonic()
        yield
        self.facts.seconds[title] = time.monotonic() - begin
        self._tell(f"{title}: {self.facts.seconds[title]:.0f} s")

    # --- create and change ---

    def _sam(self, *words: str) -> None:
        process = subprocess.run(
            [str(tools.sam()), *words], cwd=tools.ROOT, stdin=subprocess.DEVNULL, check=False
        )
        if process.returncode:
            raise PlaygroundError(f"`sam {words[0]}` failed. {self.reason(NAME)}")

    def _deploy(self, *options: str, **parameters: str) -> None:
        given = [f"{name}={value}" for name, value in parameters.items()]
        where = ("--template-file", str(self._folder / "stack/template.yaml"), "--s3-bucket", self._bucket)
        allowed = ("--capabilities", "CAPABILITY_IAM", "CAPABILITY_AUTO_EXPAND")
        self._sam("deploy", "--stack-name", NAME, *where, *allowed, *options, "--parameter-overrides", *given)

    def _found_network(self) -> dict[str, str]:
        """The parameters that scripts/vpc.sh prints for the default VPC, or for a new VPC if there is none."""
        default = {"Name": "is-default", "Values": ["true"]}
        words = []
        if not self.client("ec2").describe_vpcs(Filters=[default])["Vpcs"]:
            zones = networks.zones_of_new_vpc(self._own, NETWORK, self.instance_type).removeprefix("Zones=")
            parameters = {"Range": self._addresses, "NatGateway": "off", "Zones": zones}
            self._create(NETWORK, tools.ROOT / "network.yaml", parameters)
            words = [self.outputs(NETWORK)["VpcId"]]
        process = subprocess.run(
            ["sh", "scripts/vpc.sh", "--stack-name", NAME, "--instance-type", self.instance_type, *words],
            cwd=tools.ROOT,
            env=os.environ | {"PATH": f"{tools.aws().parent}:{os.environ['PATH']}"},
            stdout=subprocess.PIPE,
            text=True,
            check=False,
        )
        if process.returncode:
            raise PlaygroundError("There is no VPC for the cluster: see the message above.")
        return dict(word.split("=", 1) for word in process.stdout.split())

    def _create(self, stack: str, template: Path, parameters: Mapping[str, str]) -> None:
        self.client("cloudformation").create_stack(
            StackName=stack,
            TemplateBody=template.read_text(encoding="utf-8"),
            Capabilities=["CAPABILITY_IAM"],
            Parameters=as_parameters(parameters),
        )
        if (status := self._rest(stack)) != "CREATE_COMPLETE":
            raise PlaygroundError(f"The stack {stack} is in {status}. {self.reason(stack)}")

    def _change_type(self) -> None:
        """Try to change the type of one resource and a property of another. CloudFormation must change neither."""
        template = CLIENT_TEMPLATE.read_text(encoding="utf-8")
        for now, later in {
            "AWS::CloudFormation::WaitConditionHandle": "AWS::SNS::Topic",
            "RetentionInDays: 1": "RetentionInDays: 3",
        }.items():
            template = template.replace(now, later)
        unchanged = [{"ParameterKey": name, "UsePreviousValue": True} for name in self.given(CLIENT)]
        with suppress(ClientError):  # CloudFormation may refuse this at once
            self.client("cloudformation").update_stack(
                StackName=CLIENT, TemplateBody=template, Capabilities=["CAPABILITY_IAM"], Parameters=unchanged
            )
            self._rest(CLIENT)
        updated = [event for event in self._events(CLIENT) if event.status.startswith("UPDATE")]
        self.facts.retyped = sorted({event.logical for event in updated if event.kind != STACK})

    def _tidy(self) -> list[str]:
        """Delete parts that the stack's deletion can do without. Returns their names."""
        own, functions, route53 = self.resources(NAME), self.client("lambda"), self.client("route53")
        layer = next(physical for physical in own.values() if ":layer:" in physical)
        function, alarm = own["Watch/SnapshotCheck"], own["Watch/QuotaAlarm"]
        zone, log, key = own["HostedZone"], own["ProviderLog"], own["CertificatesKey"]
        functions.delete_layer_version(
            LayerName=layer.split(":")[-2], VersionNumber=int(layer.split(":")[-1])
        )
        functions.delete_function(FunctionName=function)
        self.client("cloudwatch").delete_alarms(AlarmNames=[alarm])
        self.client("logs").delete_log_group(logGroupName=log)
        records = route53.list_resource_record_sets(HostedZoneId=zone)["ResourceRecordSets"]
        changes = [{"Action": "DELETE", "ResourceRecordSet": it} for it in records if "SetIdentifier" in it]
        changed = route53.change_resource_record_sets(HostedZoneId=zone, ChangeBatch={"Changes": changes})
        route53.get_waiter("resource_record_sets_changed").wait(Id=changed["ChangeInfo"]["Id"])
        route53.delete_hosted_zone(Id=zone)
        self.client("kms").schedule_key_deletion(KeyId=key, PendingWindowInDays=7)
        # AWS deletes the metric filter with its log group
        return [layer, function, alarm, zone, log, own["Watch/FailedSteps"], key]

    def _repair(self, deleted: Sequence[str]) -> None:
        def problems() -> list[str]:
            stack = existing(self._own, NAME)
            return [problem.text for problem in parts.inventory(self._own, stack).problems(stack.status)]

        def are_noticed() -> bool:
            named = " ".join(problems())
            self.facts.unnoticed = [name for name in deleted if name not in named]
            return not self.facts.unnoticed

        patiently(are_noticed, TELL_SECONDS)
        uploads = self._bucket.removesuffix("-trial")
        self._uploads = "" if self._is_there("AWS::S3::Bucket", uploads) else uploads
        before = {*self._events(NAME)}
        command.main(["--region", self.region, "--stack", NAME, "repair", "--yes"])
        events = [event for event in self._events(NAME) if event not in before]
        first = takewhile(lambda event: (event.logical, event.status) != (NAME, "UPDATE_COMPLETE"), events)
        updated = {event.logical for event in first if event.kind != STACK and "UPDATE" in event.status}
        self.facts.disturbed = sorted(updated) if events else None
        self.facts.unrepaired = problems() + [event.reason for event in events if "FAILED" in event.status]

    @contextmanager
    def _written_to(self) -> Iterator[None]:
        """Let the client write until the ``with`` block ends, then count the keys."""
        outputs = self.outputs(NAME)
        bucket, _, folder = outputs["ClientBundleCommand"].partition("s3://")[2].split()[0].partition("/")
        names = ("client.pem", "client-key.pem", "ca.pem")
        objects = (self.client("s3").get_object(Bucket=bucket, Key=f"{folder}{name}") for name in names)
        client_bundle = "\n".join(stored_object["Body"].read().decode() for stored_object in objects)
        endpoints = by_name = outputs["ClientEndpoints"].split(",")

        def ask(**event: object) -> dict[str, Any]:
            return self.invoke(
                CLIENT, "Client", {"client_bundle": client_bundle, "endpoints": endpoints, **event}
            )

        def write() -> None:
            nonlocal endpoints
            while not writer.stopped:
                progress = ask(seconds=WRITING_SECONDS, next=self.facts.written)
                endpoints, self.facts.written = progress["endpoints"], progress["next"]
                self.facts.failed += progress["failed"]
                self.facts.slowest = max(self.facts.slowest, progress["slowest"])
                self.facts.clock = max(self.facts.clock or 0.0, progress["clock"])

        writer = StoppableThread(write, "writer")
        writer.start()
        try:
            yield
        finally:
            writer.stop()
        self.facts.count = ask(seconds=0)["count"]
        if not host_of(by_name[0])[-1].isdigit():
            self.facts.by_name = ask(seconds=0, endpoints=by_name)["count"]

    # --- what CloudFormation does without a service role when the credentials end ---

    def _begin_late(self) -> None:
        """Begin a stack that waits for ``_end_late``, if the credentials end while the trial runs."""
        remaining = self._own.seconds_left()
        if remaining is not None and remaining < SOON_SECONDS:
            self._late = time.monotonic() + remaining + LOOK_SECONDS
            self.client("cloudformation").create_stack(StackName=LATE, TemplateBody=LATE_TEMPLATE)

    def _end_late(self) -> None:
        """Let that stack go on after the credentials have ended, and see what becomes of its last resource."""
        if self._late is None:
            return
        with self._part("a change after the end of the credentials"):
            time.sleep(max(0.0, self._late - time.monotonic()))
            signal = json.dumps({"Status": "SUCCESS", "UniqueId": "1", "Reason": "", "Data": ""}).encode()
            request = urllib.request.Request(self.resources(LATE)["Signal"], signal, method="PUT")  # noqa: S310 - AWS's URL
            request.add_header("Content-Type", "")
            with urllib.request.urlopen(request):  # noqa: S310 - the same
                self._rest(LATE)
            ends = [
                event
                for event in self._events(LATE)
                if event.logical == "Late" and "PROGRESS" not in event.status
            ]
            self.facts.late = f"{ends[0].status} {ends[0].reason}".strip() if ends else "nothing happened"

    # --- measure and look ---

    def _denials(self) -> list[str]:
        """What the functions have logged about missing permissions."""
        pages = self.client("logs").get_paginator("filter_log_events")
        actual = set()
        for function in ("resize", "inside", "health", "upkeep", "check", "net"):
            requests = {"logGroupName": f"/aws/lambda/{NAME}-etcd-{function}", "filterPattern": DENIED}
            lines = [event["message"] for page in pages.paginate(**requests) for event in page["events"]]
            actual |= {f"{function}: {line.split(chr(9))[-1].strip()[:LINE]}" for line in lines}
        return sorted(actual)

    def _measure_invocations(self) -> None:
        members = Members(Function(f"{NAME}-etcd-inside").invoke, time)

        def seconds(_: int) -> float:
            begin = time.monotonic()
            members.resolves("localhost")
            return time.monotonic() - begin

        with ThreadPoolExecutor(AT_ONCE) as pool:
            self.facts.cold = max(pool.map(seconds, range(AT_ONCE)))
        self.facts.warm = median(map(seconds, range(ONE_BY_ONE)))

    def _look_at_instances(self) -> None:
        ec2 = self.client("ec2")
        status = {event.physical: event.status for event in self._events(NAME) if event.kind == INSTANCE}
        for instance in [statu for statu, last in status.items() if last == "CREATE_COMPLETE"]:
            described = ec2.describe_instances(InstanceIds=[instance])["Reservations"][0]["Instances"][0]
            self.facts.public.append(described.get("PublicIpAddress", ""))
            protection = {"InstanceId": instance, "Attribute": "disableApiTermination"}
            answer = ec2.describe_instance_attribute(**protection)
            self.facts.protected.append(answer["DisableApiTermination"]["Value"])
            attached = [{"Name": "attachment.instance-id", "Values": [instance]}]
            volumes = ec2.describe_volumes(Filters=attached)["Volumes"]
            self.facts.volumes += [(volume["Size"], volume["Encrypted"]) for volume in volumes]

    def _look_at_terminated(self) -> None:
        ec2 = self.client("ec2")
        for event in self._events(NAME):
            if (event.kind, event.status) == (INSTANCE, "DELETE_COMPLETE"):
                seen = []
                try:
                    for shown in instances_with(ec2, {"instance-id": [event.physical]}):
                        seen.append(shown["State"]["Name"])
                        kept = {"PrivateIpAddress", "SubnetId", "VpcId"} & shown.keys()
                        self.facts.kept_fields = sorted({*kept, *(self.facts.kept_fields or ())})
                    ec2.modify_instance_attribute(InstanceId=event.physical, DisableApiStop={"Value": False})
                except ClientError as error:
                    seen.append(error.response["Error"]["Code"])
                self.facts.terminated.append(", ".join(seen))

    def _look_at_limits(self) -> None:
        with suppress(ClientError):  # then the page says that this was not seen
            quota = self.client("service-quotas").get_service_quota(ServiceCode="ec2", QuotaCode=QUOTA_CODE)
            default = files.template()["Parameters"]["ImageId"]["Default"]
            image = self.client("ssm").get_parameter(Name=default)["Parameter"]["Value"]
            self.facts.limits = int(quota["Quota"]["Value"]), Instances().image(image).size

    def _count_vcpus(self) -> None:
        """Record what the quota check makes of the three running members."""
        demand = capacity.build_demand(self.instance_type, previous_size=capacity.MOST_MEMBERS)
        with suppress(ClientError):
            self.facts.usage = read_usage(self._own, NAME, demand)

    def _look_at_alarm(self, name: str) -> None:
        history = self.client("cloudwatch").describe_alarm_history(
            AlarmName=name, HistoryItemType="StateUpdate"
        )
        self.facts.silent = [
            alarm_history_item["HistorySummary"] for alarm_history_item in history["AlarmHistoryItems"]
        ]

    def _events(self, *stacks: str) -> list[Event]:
        """The events of these stacks and of all stacks that were ever nested in them, the oldest first."""
        waiting, observed, events = [*stacks], set[str](), []
        while waiting:
            stack = waiting.pop()
            observed.add(stack)
            for page in (
                self.client("cloudformation").get_paginator("describe_stack_events").paginate(StackName=stack)
            ):
                for stack_event in page["StackEvents"]:
                    physical = stack_event.get("PhysicalResourceId", "")
                    at, kind = stack_event["Timestamp"].timestamp(), stack_event["ResourceType"]
                    reason = stack_event.get("ResourceStatusReason", "")
                    subject = (
                        stack_event["StackId"],
                        stack_event["LogicalResourceId"],
                        kind,
                        stack_event["ResourceStatus"],
                    )
                    events.append(Event(at, *subject, physical, reason))
                    if (
                        kind == STACK
                        and physical
                        and physical not in {*observed, *waiting, stack_event["StackId"]}
                    ):
                        waiting.append(physical)
        events.reverse()
        return sorted(events, key=lambda event: event.at)

    # --- wait and delete ---

    def _rest(self, stack: str) -> str:
        """Wait until no operation runs on the stack. Returns its status."""
        told_at = time.monotonic()
        while (status := self.status(stack)).endswith("_IN_PROGRESS"):
            if time.monotonic() - told_at > TELL_SECONDS:
                told_at = time.monotonic()
                self._tell(f"  {stack.split('/')[-2] if '/' in stack else stack} is in {status}")
            time.sleep(LOOK_SECONDS)
        return status

    def _delete_all(self) -> None:
        with self._part("delete everything"):
            actual = map(self.describe, (LATE, PROBES, CLIENT, NAME, NETWORK))
            created = [str(stack["StackId"]) for stack in actual if stack]
            for stack in created:
                self._rest(stack)  # an interrupted operation may still run
                if (status := self._deleted(stack)) != "DELETE_COMPLETE":
                    self._tell(
                        f"The stack {stack} is in {status}. {self.reason(stack)} See docs/operations.md."
                    )
            self.facts.events = self._events(*created)
            stored = {event.physical for event in self.facts.events if event.kind == "AWS::S3::Bucket"}
            for bucket in {self._bucket, self._uploads, *stored} - {""}:
                with suppress(ClientError):
                    self._session.resource("s3").Bucket(bucket).object_versions.delete()
                    self.client("s3").delete_bucket(Bucket=bucket)
            if self._made_parameter:
                with suppress(ClientError):  # the last probe has deleted it, if the trial got that far
                    self.client("ssm").delete_parameter(Name=PROBES)
            if self._made_role:
                service_roles.delete(self._own)
        resources = {(event.kind, event.physical) for event in self.facts.events if event.physical}
        self.facts.left = sorted(
            f"{kind} {resource}" for kind, resource in resources if self._is_there(kind, resource)
        )

    def _deleted(self, stack: str) -> str:
        """Delete a stack, and return its status. Credentials that end meanwhile need another try."""
        for _ in range(DELETIONS):
            self.client("cloudformation").delete_stack(StackName=stack)
            if (status := self._rest(stack)) != "DELETE_FAILED" or "expired" not in self.reason(stack):
                break
        return status

    def _is_there(self, kind: str, physical: str) -> bool:
        """Whether a resource still exists that costs money, or that could surprise somebody later."""
        look = self._looks.get(kind)
        if not look:
            return False
        try:
            return look(physical)
        except ClientError as error:
            # whoever may not look cannot say that it is gone
            return "AccessDenied" in str(error) or "UnauthorizedOperation" in str(error)

    @cached_property
    def _looks(self) -> dict[str, Callable[[str], bool]]:
        """For each resource type, a function that says whether the resource with this physical ID exists."""
        ec2, s3, functions, logs, kms = map(self.client, ("ec2", "s3", "lambda", "logs", "kms"))

        def runs(instance: str) -> bool:
            response = ec2.describe_instances(InstanceIds=[instance])["Reservations"]
            return any(
                instance["State"]["Name"] != "terminated"
                for reservation in response
                for instance in reservation["Instances"]
            )

        return {
            INSTANCE: runs,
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
