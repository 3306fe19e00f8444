"""Build and deploy stacks in the local AWS with sam, and read their state.

The local AWS must already be running, but any process may have started it. This module never connects to etcd.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import functools
import json
import os
import re
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Self

from etcd_resize.model.urls import parse_host
from etcd_resize_cli.cloud.cloudformation.stack_failures import iter_operation_start_times_and_failures
from playground.host import tools
from playground.host.addresses import FIRST_SUBNET_BY_REGION, OBSERVER_USER_AGENT
from playground.host.waiting import wait_until
from playground.machines import in_vpc

SERVER_HOST = "127.0.0.1"
DEFAULT_NETWORK_BY_KIND = {"process": "127.77", "container": "10.77"}
"""The default network prefix (the first two octets) for each kind of machine. The playground skips a range that is
in use."""
DEFAULT_PORT = 4566
"""The default port of the local AWS. If it is in use, the playground takes the next free port."""
DEFAULT_REGION = "us-east-1"
DEFAULT_SUBNET_COUNT = 3
"""The number of subnets in a default VPC."""
PACKAGES_BUCKET = "aws-sam-cli-managed-default-packages"
"""The bucket to which `Account.package` uploads. The name matches that of sam's own bucket, which the default service
role may read."""
SAM_TIMEOUT_SECONDS = 1200.0
"""How long one sam command may take."""
INVOKE_TIMEOUT_SECONDS = 930.0
"""boto3's read timeout for Lambda. It exceeds Lambda's limit of 900 seconds, so that boto3 never retries a slow
invocation."""
STACK_OPERATION_TIMEOUT_SECONDS = 900.0
"""How long CloudFormation may take for one operation."""
PROGRAMS_OUTSIDE_CHECKOUT = {"etcd-resize", "env"}
"""The programs that run in the playground's directory, because they could edit the developer's samconfig.toml.

``env`` starts the shell that runs the printed commands.
"""
REAL_ACCOUNT_VARIABLES = ("AWS_PROFILE", "AWS_DEFAULT_PROFILE", "AWS_SESSION_TOKEN")
"""The environment variables that must be unset, because they would point a command at the user's real AWS account."""
CAPABILITIES = ("CAPABILITY_IAM", "CAPABILITY_NAMED_IAM", "CAPABILITY_AUTO_EXPAND")


@functools.cache
def _get_session_without_profile() -> Any:
    """Return a boto3 session that ignores AWS_PROFILE, which belongs to the user's real account."""
    import boto3  # noqa: PLC0415 - it is slow to import, and `up` and `down` do not need it
    import botocore.session  # noqa: PLC0415 - it is slow to import

    return boto3.Session(botocore_session=botocore.session.Session({"profile": (None, None, None, None)}))


class PlaygroundError(Exception):
    """An operation of the playground failed. The message gives the reason, and may end with a command's output."""


@dataclasses.dataclass(frozen=True)
class DeploymentResult:
    """The result of `sam deploy` or `sam delete`."""

    ok: bool
    status: str
    """The stack's status, such as UPDATE_ROLLBACK_COMPLETE, or an empty string if the stack does not exist."""
    reason: str
    """The first error message, either from a resource (including those of nested stacks) or from sam."""
    seconds: float
    output: str
    """The output of sam."""


class StackReader:
    """A base class that reads the stacks of an account, either in the local AWS or in the real one."""

    def client(self, service: str) -> Any:
        """Return the boto3 client for a service, such as ``ec2``."""
        raise NotImplementedError

    def get_observer_client(self) -> Any:
        """Return the CloudFormation client with which stacks are described."""
        return self.client("cloudformation")

    def describe_stack(self, stack: str) -> dict[str, Any] | None:
        """Return the stack's entry from DescribeStacks, or None if the stack does not exist.

        A deleted stack can only be found by its ID.
        """
        client = self.get_observer_client()
        try:
            description: dict[str, Any] = client.describe_stacks(StackName=stack)["Stacks"][0]
        except client.exceptions.ClientError as error:
            if "does not exist" in str(error):
                return None
            raise
        return description

    def get_stack_id(self, stack: str) -> str:
        """Return the ID of a stack, or return `stack` unchanged if the stack does not exist.

        Unlike the name, the ID still identifies a stack after its deletion.
        """
        return str((self.describe_stack(stack) or {}).get("StackId", stack))

    def get_stack_parameters(self, stack: str) -> dict[str, str]:
        """Return the parameter values of a stack, keyed by name."""
        return extract_parameters(self.describe_stack(stack) or {})

    def get_stack_status(self, stack: str) -> str:
        """Return the status of a stack, or an empty string if the stack does not exist.

        A deleted stack can only be found by its ID.
        """
        return str((self.describe_stack(stack) or {}).get("StackStatus", ""))

    def get_outputs(self, stack: str) -> dict[str, str]:
        """Return the outputs of a stack, keyed by name."""
        description = self.describe_stack(stack) or {}
        return {output["OutputKey"]: output["OutputValue"] for output in description.get("Outputs", [])}

    def get_dns_endpoints(self, stack: str) -> tuple[str, ...]:
        """Return the etcd client URLs that use a DNS name instead of an IP address.

        The URLs come from the stack output ClientEndpoints.
        """
        urls = self.get_outputs(stack).get("ClientEndpoints", "").split(",")
        return tuple(url for url in urls if url and not parse_host(url)[-1].isdigit())

    def invoke_function(
        self, stack: str, function: str, event: Mapping[str, Any] | None = None
    ) -> dict[str, Any]:
        """Invoke one of the stack's Lambda functions, and return its response. `function` is the logical ID.

        Raise PlaygroundError if the stack has no such function, or if the function fails.
        """
        function_name = self.get_physical_ids(stack).get(function)
        if not function_name:
            raise PlaygroundError(f"The stack {stack} has no function {function}.")
        result = self.client("lambda").invoke(FunctionName=function_name, Payload=json.dumps(event or {}))
        response = json.loads(result["Payload"].read())
        if "FunctionError" in result:
            raise PlaygroundError(f"{function} failed: {response.get('errorMessage', response)}")
        return dict(response)

    def get_physical_ids(self, stack: str) -> dict[str, str]:
        """Return the physical IDs of a stack's resources, keyed by logical ID.

        Resources of nested stacks are included under a path, as in sam: ``Watch/ClusterHealth``.
        """
        ids = {}
        for resource in self.client("cloudformation").describe_stack_resources(StackName=stack)[
            "StackResources"
        ]:
            logical_id, physical_id = resource["LogicalResourceId"], resource.get("PhysicalResourceId", "")
            ids[logical_id] = physical_id
            if resource["ResourceType"] == "AWS::CloudFormation::Stack" and physical_id:
                ids |= {
                    f"{logical_id}/{name}": nested_physical_id
                    for name, nested_physical_id in self.get_physical_ids(physical_id).items()
                }
        return ids

    def get_failure_reason(self, stack: str) -> str:
        """Return the first error message of the stack's last operation, or an empty string if it succeeded."""
        client = self.client("cloudformation")
        with contextlib.suppress(client.exceptions.ClientError):
            for _, failed_events in iter_operation_start_times_and_failures(client, stack):
                return failed_events[0].message if failed_events else ""
        return ""

    def _get_latest_event_id(self, stack: str) -> str:
        """Return the ID of a stack's newest event, or an empty string if the stack does not exist."""
        client = self.client("cloudformation")
        try:
            events = client.describe_stack_events(StackName=stack)["StackEvents"]
        except client.exceptions.ClientError:
            return ""
        return str(events[0]["EventId"]) if events else ""


class Account(StackReader):
    """The account in the local AWS that listens on `port` and keeps its files in `directory`.

    `kind` is the kind of its machines, and `network` is the first two octets of their addresses.
    """

    def __init__(self, directory: Path, *, kind: str, network: str, port: int) -> None:
        self.directory = directory.resolve()
        self.kind = kind
        self.network = network or DEFAULT_NETWORK_BY_KIND[kind]
        self.port = port
        self.region = DEFAULT_REGION
        self._clients: dict[str, Any] = {}
        self._clients_lock = threading.Lock()
        self._running_commands: set[subprocess.Popen[str]] = set()
        self._packaged_template: Path | None = None

    def with_region(self, name: str) -> Self:
        """Return a copy of this account that works in another region, which must have a default VPC."""
        regional_account = copy.copy(self)
        vars(regional_account).update(region=name, _clients={})
        return regional_account

    # ---- endpoints and credentials ----

    @property
    def endpoint(self) -> str:
        """Return the URL that serves all services of the local AWS."""
        return f"https://{SERVER_HOST}:{self.port}"

    @property
    def certificate_path(self) -> Path:
        """Return the path of the TLS certificate of the local AWS, which clients must trust."""
        return self.directory / "cloud/tmp/ministack-tls/server.crt"

    @property
    def control_dir(self) -> Path:
        """Return the directory of the control files, which tests write to inject faults into the local AWS.

        ``playground.server.control_files`` describes these files.
        """
        return self.directory / "control"

    @property
    def tool_dirs(self) -> list[Path]:
        """Return the directories that contain sam, etcd-resize, aws and uv, for use in PATH.

        The unpatched sam comes first. A program that is not installed is skipped.
        """
        folders = []
        for tool in (tools.find_sam, tools.find_etcd_resize, tools.find_aws_cli, tools.find_uv):
            with contextlib.suppress(tools.ToolMissing):
                folders.append(tool().parent)
        return folders

    @property
    def aws_variables(self) -> dict[str, str]:
        """Return the environment variables that point sam, aws and boto3 at the playground.

        PATH is not included.
        """
        user_no_proxy = os.environ.get("no_proxy") or os.environ.get("NO_PROXY")
        no_proxy_entries = (
            (user_no_proxy, SERVER_HOST, ".internal", f"{self.network}.0.0/16")
            if user_no_proxy != "*"
            else (user_no_proxy,)
        )
        return {
            "AWS_ENDPOINT_URL": self.endpoint,
            "AWS_CA_BUNDLE": str(self.certificate_path),
            "AWS_ACCESS_KEY_ID": "playground",
            "AWS_SECRET_ACCESS_KEY": "playground",
            "AWS_DEFAULT_REGION": self.region,
            "AWS_REGION": self.region,
            "SAM_CLI_TELEMETRY": "0",
            # The command looks up etcd's releases in the playground, which could not install those on GitHub.
            "INTERNET_ON_LOOPBACK": f"{SERVER_HOST}:{self.port}",
            **dict.fromkeys(("NO_PROXY", "no_proxy"), ",".join(filter(None, no_proxy_entries))),
        }

    @property
    def environment(self) -> dict[str, str]:
        """Return the environment variables that point a command at the playground and add its tools to PATH.

        The caller must merge these variables into os.environ.
        """
        path = [str(folder) for folder in self.tool_dirs] + [os.environ.get("PATH", os.defpath)]
        return self.aws_variables | {"PATH": os.pathsep.join(path)}

    @property
    def name_server(self) -> str:
        """Return the address of the VPC's name server as `host:port`.

        The name server runs only if the playground was started as root.
        """
        return f"{self.network}.0.2:53"

    @property
    def in_vpc_prefix(self) -> list[str]:
        """Return the arguments to put before a command so that the command uses the VPC's name server.

        The list is empty if the playground has no name server.
        """
        return in_vpc.get_vpc_dns_command_prefix(self.directory)

    def _read_vpc_subnet_and_route_table_ids(self) -> dict[str, Any]:
        """Return the IDs of the default VPC, its subnets and its route table.

        The result is empty until the local AWS has started.
        """
        return read_json(self.directory / f"cloud/network-{self.region}.json")

    @property
    def vpc_id(self) -> str:
        """Return the ID of the default VPC."""
        return str(self._read_vpc_subnet_and_route_table_ids()["vpc"])

    @property
    def subnet_ids(self) -> list[str]:
        """Return the IDs of the VPC's first three subnets: <network>.1.0/24, .2.0/24 and .3.0/24."""
        return list(self._read_vpc_subnet_and_route_table_ids()["subnets"])

    @property
    def route_table_id(self) -> str:
        """Return the ID of the route table of the default subnets.

        This route table has an S3 endpoint from the start. A route table cannot have a second one.
        """
        return str(self._read_vpc_subnet_and_route_table_ids()["route_table"])

    @functools.cached_property
    def nat_subnet_ids(self) -> list[str]:
        """Return the IDs of three additional subnets that are routed through a NAT gateway.

        The first access creates the NAT gateway, a route table, and the subnets <network>.101.0/24 to .103.0/24.
        """
        ec2, zones = self.client("ec2"), ("a", "b", "c")
        responses = [
            ec2.create_subnet(
                VpcId=self.vpc_id,
                CidrBlock=f"{self.network}.{number}.0/24",
                AvailabilityZone=self.region + zone,
            )
            for number, zone in enumerate(zones, 101)
        ]
        subnets = [str(response["Subnet"]["SubnetId"]) for response in responses]
        allocation_id = ec2.allocate_address(Domain="vpc")["AllocationId"]
        nat = ec2.create_nat_gateway(SubnetId=self.subnet_ids[0], AllocationId=allocation_id)["NatGateway"]
        route_table_id = ec2.create_route_table(VpcId=self.vpc_id)["RouteTable"]["RouteTableId"]
        ec2.create_route(
            RouteTableId=route_table_id, DestinationCidrBlock="0.0.0.0/0", NatGatewayId=nat["NatGatewayId"]
        )
        for subnet in subnets:
            ec2.associate_route_table(RouteTableId=route_table_id, SubnetId=subnet)
        return subnets

    def delete_s3_endpoint(self) -> None:
        """Delete the VPC's S3 endpoint, so that the VPC resembles that of a new account.

        The next stack that is deployed with `get_required_parameters` creates a new endpoint.
        """
        for endpoint in self._list_vpc_endpoints():
            self.client("ec2").delete_vpc_endpoints(VpcEndpointIds=[endpoint["VpcEndpointId"]])

    def _list_vpc_endpoints(self) -> list[dict[str, Any]]:
        filters = [{"Name": "vpc-id", "Values": [self.vpc_id]}]
        return list(self.client("ec2").describe_vpc_endpoints(Filters=filters)["VpcEndpoints"])

    def get_required_parameters(self) -> dict[str, str]:
        """Return the VPC, subnet and client CIDR parameters that a new etcd stack needs in the playground.

        If the subnets' route table has no S3 endpoint, RouteTableIds is included, so that the stack adds one.
        """
        values = {
            "VpcId": self.vpc_id,
            "SubnetIds": ",".join(self.subnet_ids),
            "ClientCidr": "127.0.0.0/8" if self.kind == "process" else f"{self.network}.0.0/16",
        }
        if not any(
            self.route_table_id in endpoint["RouteTableIds"] for endpoint in self._list_vpc_endpoints()
        ):
            values["RouteTableIds"] = self.route_table_id
        return values

    def client(self, service: str) -> Any:
        """Return the cached boto3 client for a service of the playground. Threads may share the client."""
        return self._get_cached_client(service)

    def get_observer_client(self) -> Any:
        """Return a CloudFormation client whose descriptions are never outdated, and always have the outputs."""
        return self._get_cached_client("cloudformation", OBSERVER_USER_AGENT)

    def _get_cached_client(self, service: str, user_agent: str = "") -> Any:
        from botocore.config import Config  # noqa: PLC0415 - it is slow to import

        key = service + user_agent
        with self._clients_lock:  # A session is not thread-safe.
            if key not in self._clients:
                self._clients[key] = _get_session_without_profile().client(
                    service,
                    region_name=self.region,
                    endpoint_url=self.endpoint,
                    verify=str(self.certificate_path),
                    aws_access_key_id="playground",
                    aws_secret_access_key="playground",  # noqa: S106 - there is nothing to protect
                    config=Config(
                        proxies={},
                        read_timeout=INVOKE_TIMEOUT_SECONDS if service == "lambda" else 60,
                        user_agent_extra=user_agent or None,
                    ),
                )
            return self._clients[key]

    def close_clients(self) -> None:
        """Close all cached boto3 clients."""
        for client in self._clients.values():
            client.close()
        self._clients.clear()

    # ---- commands ----

    def run_command(
        self, *command: str, timeout: float, check: bool = True, answers: str = ""
    ) -> subprocess.CompletedProcess[str]:
        """Run a command against the playground, and return its exit status and its combined output.

        The command runs in the root directory of the repository, unless it is one of `PROGRAMS_OUTSIDE_CHECKOUT`.
        It reads `answers` from its standard input. Raise PlaygroundError if `check` is set and the command fails.
        After `timeout` seconds, kill the command and raise subprocess.TimeoutExpired.
        """
        environment = {
            name: value for name, value in os.environ.items() if name not in REAL_ACCOUNT_VARIABLES
        }
        program = shutil.which(command[0], path=self.environment["PATH"]) or command[0]
        with subprocess.Popen(
            [program, *command[1:]],
            env=environment | self.environment,
            cwd=self.directory if Path(program).name in PROGRAMS_OUTSIDE_CHECKOUT else tools.ROOT,
            stdin=subprocess.PIPE if answers else subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            self._running_commands.add(process)
            try:
                output, _ = process.communicate(answers or None, timeout=timeout)
            except BaseException:
                process.kill()
                raise
            finally:
                self._running_commands.discard(process)
        if check and process.returncode:
            command_line = " ".join(command)
            raise PlaygroundError(f"`{command_line}` failed with exit status {process.returncode}:\n{output}")
        return subprocess.CompletedProcess(process.args, process.returncode, output)

    def terminate_running_commands(self) -> None:
        """Send SIGTERM to the commands that other threads have started with `run_command`."""
        for process in list(self._running_commands):
            process.terminate()

    @property
    def built_template(self) -> Path:
        """Return the path of the template that `deploy` uses by default.

        This is the template that `sam build` wrote. If `package` was called after the last build, it is the
        packaged template instead.
        """
        return self._packaged_template or self.directory / "build/template.yaml"

    def build(self, template: Path = tools.ROOT / "template.yaml") -> None:
        """Build a template with `sam build`, and then run `scripts.prepack` on the result, as `make build` does.

        Raise PlaygroundError if the template does not exist, or if either command fails.
        """
        if not template.exists():
            raise PlaygroundError(f"Cannot build {template}, because it does not exist.")
        self._packaged_template = None
        build_dir = str(self.built_template.parent)
        self.run_command(
            "sam",
            "build",
            "--template-file",
            str(template),
            "--build-dir",
            build_dir,
            timeout=SAM_TIMEOUT_SECONDS,
        )
        self.run_command(
            sys.executable, "-m", "scripts.prepack", str(self.built_template), timeout=SAM_TIMEOUT_SECONDS
        )

    def package(self) -> None:
        """Run `sam package` on the built template, and upload the packaged template to the local S3.

        From then on, `deploy` uses the packaged template, so sam need not package it again for each new stack.
        """
        packaged = self.directory / "packaged.json"
        self.client("s3").create_bucket(Bucket=PACKAGES_BUCKET)
        command = [
            "sam",
            "package",
            "--template-file",
            str(self.built_template),
            "--s3-bucket",
            PACKAGES_BUCKET,
            "--use-json",  # sam parses a template several times, and is much faster with JSON.
        ]
        self.run_command(*command, "--output-template-file", str(packaged), timeout=SAM_TIMEOUT_SECONDS)
        # sam only accepts nested templates with a real S3 URL.
        text = packaged.read_text(encoding="utf-8")
        packaged.write_text(
            text.replace(f"{self.endpoint}/", f"https://s3.{DEFAULT_REGION}.amazonaws.com/"), encoding="utf-8"
        )
        self.client("s3").put_object(Bucket=PACKAGES_BUCKET, Key=packaged.name, Body=packaged.read_bytes())
        self._packaged_template = packaged

    def get_packaged_template_url(self) -> str:
        """Return the URL from which CloudFormation can read the packaged template.

        Raise PlaygroundError if `package` has not been called.
        """
        if self._packaged_template is None:
            raise PlaygroundError("The template has not been packaged. Call `package` first.")
        return f"{self.endpoint}/{PACKAGES_BUCKET}/{self._packaged_template.name}"

    def build_deploy_command(self, stack: str, parameters: Mapping[str, str], template: Path) -> list[str]:
        """Return the `sam deploy` command line that a user would type."""
        return [
            *("sam", "deploy", "--template-file", str(template), "--stack-name", stack),
            *("--resolve-s3", "--no-confirm-changeset", "--no-fail-on-empty-changeset"),
            *("--capabilities", *CAPABILITIES),
            *(
                "--parameter-overrides",
                *(f"{name}={_quote_parameter_value(value)}" for name, value in parameters.items()),
            ),
        ]

    def deploy(
        self, stack: str, parameters: Mapping[str, str], *, template: Path | None = None
    ) -> DeploymentResult:
        """Run `sam deploy`, and return a result that says whether the deployment succeeded.

        A failed deployment does not raise an error. The template defaults to `built_template`. A new stack also
        receives the parameters from `get_required_parameters`. An update does not need them, because CloudFormation
        remembers their values.
        """
        is_new = self.get_stack_status(stack) in {"", "REVIEW_IN_PROGRESS"}
        all_parameters = {**(self.get_required_parameters() if is_new else {}), **parameters}
        command = self.build_deploy_command(stack, all_parameters, template or self.built_template)
        return self._run_stack_operation(stack, [*command, "--no-progressbar"])

    def start_stack_update(self, stack: str, parameters: Mapping[str, str], **options: str | bool) -> None:
        """Start a stack update without sam, and return without waiting for it.

        The template and all other parameters keep their previous values. ``options`` are passed on to UpdateStack,
        for example ``RoleARN``.
        """
        unchanged = [name for name in self.get_stack_parameters(stack) if name not in parameters]
        self.client("cloudformation").update_stack(
            StackName=stack,
            UsePreviousTemplate=True,
            Capabilities=list(CAPABILITIES),
            Parameters=[
                *to_api_parameters(parameters),
                *({"ParameterKey": name, "UsePreviousValue": True} for name in unchanged),
            ],
            **options,
        )

    def create_admin_role_for_cloudformation(self, name: str) -> str:
        """Create a service role that grants CloudFormation all permissions, and return its ARN."""
        principal = {"Service": "cloudformation.amazonaws.com"}
        statement = {"Effect": "Allow", "Principal": principal, "Action": "sts:AssumeRole"}
        trust_policy = json.dumps({"Version": "2012-10-17", "Statement": statement})
        role = self.client("iam").create_role(RoleName=name, AssumeRolePolicyDocument=trust_policy)
        permissions = json.dumps(
            {"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "*", "Resource": "*"}}
        )
        self.client("iam").put_role_policy(RoleName=name, PolicyName="everything", PolicyDocument=permissions)
        return str(role["Role"]["Arn"])

    def wait_for_stack_operation(self, stack: str) -> str:
        """Wait until no operation is in progress on a stack, and return the stack's status."""
        from botocore.exceptions import WaiterError  # noqa: PLC0415 - it is slow to import

        waiter = self.get_observer_client().get_waiter("stack_exists")

        def has_finished() -> bool:
            # The local AWS answers a waiter only when the operation has ended, which saves hundreds of requests.
            with contextlib.suppress(WaiterError):
                waiter.wait(StackName=stack, WaiterConfig={"MaxAttempts": 1})
            return not self.get_stack_status(stack).endswith("_IN_PROGRESS")

        wait_until(has_finished, f"no operation is in progress on {stack}", STACK_OPERATION_TIMEOUT_SECONDS)
        return self.get_stack_status(stack)

    def delete_stack(self, stack: str) -> DeploymentResult:
        """Run `sam delete --no-prompts`, and return a result that says whether the deletion succeeded.

        A failed deletion does not raise an error.
        """
        return self._run_stack_operation(
            stack, ["sam", "delete", "--stack-name", stack, "--no-prompts", "--region", self.region]
        )

    def _run_stack_operation(self, stack: str, command: list[str]) -> DeploymentResult:
        """Run a sam command that changes a stack, and return its result with the reason for any failure."""
        stack_id = self.get_stack_id(stack)
        previous_event_id = self._get_latest_event_id(stack)
        started_at = time.monotonic()
        result = self.run_command(*command, timeout=SAM_TIMEOUT_SECONDS, check=False)
        seconds = time.monotonic() - started_at
        name_or_id = stack if self.describe_stack(stack) else stack_id
        ok = result.returncode == 0
        reason = "" if ok else _extract_sam_error(result.stdout)
        if not ok and self._get_latest_event_id(name_or_id) != previous_event_id:
            reason = self.get_failure_reason(name_or_id) or reason
        return DeploymentResult(
            ok, self.get_stack_status(name_or_id), reason, round(seconds, 2), result.stdout
        )

    # ---- instances ----

    def unprotect_instances(self, *instances: str) -> None:
        """Disable the stop protection and the termination protection of EC2 instances.

        Wait up to a minute for EC2 to confirm the change.
        """
        from etcd_resize_cli.cloud.ec2.instance_power import disable_instance_protection  # noqa: PLC0415 - it imports boto3

        disable_instance_protection(self.client("ec2"), instances)


def delete_bucket(s3: Any, name: str) -> None:
    """Delete a bucket with all versions of its objects."""
    for page in list(s3.get_paginator("list_object_versions").paginate(Bucket=name)):
        if versions := [*page.get("Versions", ()), *page.get("DeleteMarkers", ())]:
            objects = [{"Key": entry["Key"], "VersionId": entry["VersionId"]} for entry in versions]
            s3.delete_objects(Bucket=name, Delete={"Objects": objects})
    s3.delete_bucket(Bucket=name)


def get_region_of_address(address: str) -> str:
    """Return the AWS region of a playground machine, based on the third octet of its IP address.

    An address outside the default subnets belongs to the default region.
    """
    third_octet = int(address.split(".")[2])
    return next(
        (
            name
            for name, first_subnet in FIRST_SUBNET_BY_REGION.items()
            if first_subnet <= third_octet < first_subnet + DEFAULT_SUBNET_COUNT
        ),
        DEFAULT_REGION,
    )


def to_api_parameters(values: Mapping[str, str]) -> list[dict[str, str]]:
    """Convert a mapping of parameter values to the list format of CloudFormation's API."""
    return [{"ParameterKey": name, "ParameterValue": value} for name, value in values.items()]


def extract_parameters(description: Mapping[str, Any]) -> dict[str, str]:
    """Return the parameter values from a stack's entry in DescribeStacks.

    A stack in REVIEW_IN_PROGRESS has no parameters yet.
    """
    return {
        parameter["ParameterKey"]: parameter["ParameterValue"]
        for parameter in description.get("Parameters", [])
    }


def read_json(path: Path) -> dict[str, Any]:
    """Return the object in a JSON file, or an empty dictionary if the file does not exist."""
    try:
        content: dict[str, Any] = json.loads(path.read_text(encoding="utf-8"))
    except FileNotFoundError:
        return {}
    return content


def _extract_sam_error(output: str) -> str:
    """Return the last error message in sam's output, or an empty string if there is none.

    This message is the only explanation if sam fails before it starts a stack operation.
    """
    _, marker, message = output.rpartition("Error: ")
    return " ".join(message.split()) if marker else ""


def _quote_parameter_value(value: str) -> str:
    """Quote a parameter value for sam's command line if it is empty or contains special characters."""
    return (
        value
        if re.fullmatch(r"[\w.,:/@+-]+", value)
        else '"' + value.replace("\\", "\\\\").replace('"', '\\"') + '"'
    )
