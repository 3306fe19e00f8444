"""The account in the local AWS: build and deploy with sam, and read the state of the stacks.

The local AWS must already run. Any process may have started it. This module never talks to etcd.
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

from etcd_resize.model.membership import host_of
from etcd_resize_cli.cloud.reasons import operations
from playground.host import tools
from playground.host.addresses import REGIONS
from playground.host.waiting import wait_until
from playground.machines import in_vpc

HOST = "127.0.0.1"
KINDS = {"process": "127.77", "container": "10.77"}
"""The kinds of machines, each with the default first half of its addresses. The playground skips a range in use."""
PORT = 4566
"""The default port of the local AWS. If another program uses it, the playground takes the next free port."""
REGION = "us-east-1"
SUBNETS = 3
"""How many subnets a default VPC has."""
PACKAGES = "packages"
"""The bucket to which `package` uploads."""
COMMAND_SECONDS = 1200.0
"""How long one sam command may take."""
FUNCTION_SECONDS = 930.0
"""How long boto3 waits for a function. Lambda's limit is 900 seconds, so boto3 never invokes a slow function twice."""
REST_SECONDS = 300.0
"""How long CloudFormation may take for one operation."""
USERS_OWN = ("AWS_PROFILE", "AWS_DEFAULT_PROFILE", "AWS_SESSION_TOKEN")
"""Variables that would lead a command to the user's real account."""
CAPABILITIES = ("CAPABILITY_IAM", "CAPABILITY_NAMED_IAM", "CAPABILITY_AUTO_EXPAND")


class PlaygroundError(Exception):
    """The playground cannot do what was asked. The message says why, and can end with the output of a command."""


@dataclasses.dataclass(frozen=True)
class Deployment:
    """How a deploy or a delete ended."""

    ok: bool
    status: str
    """The stack's status, such as UPDATE_ROLLBACK_COMPLETE. An empty string if the stack does not exist."""
    reason: str
    """The first error message: of a resource, also in a nested stack, or of sam."""
    seconds: float
    output: str
    """What sam printed."""


class Stacks:
    """Reads the stacks of an account, in the local AWS or the real one."""

    def client(self, service: str) -> Any:
        """The boto3 client for a service, such as ``ec2``."""
        raise NotImplementedError

    def describe(self, stack: str) -> dict[str, Any] | None:
        """The stack as in DescribeStacks, or None if it does not exist. A deleted stack is found only by its ID."""
        client = self.client("cloudformation")
        try:
            described: dict[str, Any] = client.describe_stacks(StackName=stack)["Stacks"][0]
        except client.exceptions.ClientError as error:
            if "does not exist" in str(error):
                return None
            raise
        return described

    def identity(self, stack: str) -> str:
        """The stack's ID, which is also valid after the deletion. If the stack does not exist, its name."""
        return str((self.describe(stack) or {}).get("StackId", stack))

    def given(self, stack: str) -> dict[str, str]:
        """The parameters of a stack, by name."""
        return parameters_of(self.describe(stack) or {})

    def status(self, stack: str) -> str:
        """A stack's status, or an empty string if it does not exist. A deleted stack is found only by its ID."""
        return str((self.describe(stack) or {}).get("StackStatus", ""))

    def outputs(self, stack: str) -> dict[str, str]:
        """The outputs of a stack, by name."""
        described = self.describe(stack) or {}
        return {output["OutputKey"]: output["OutputValue"] for output in described.get("Outputs", [])}

    def names(self, stack: str) -> tuple[str, ...]:
        """The client URLs with DNS names in the output ClientEndpoints. Empty if it has IP addresses."""
        urls = self.outputs(stack).get("ClientEndpoints", "").split(",")
        return tuple(url for url in urls if url and not host_of(url)[-1].isdigit())

    def invoke(self, stack: str, function: str, event: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """Invoke the function with this logical ID, and return its answer. Raises PlaygroundError if it fails."""
        named = self.resources(stack).get(function)
        if not named:
            raise PlaygroundError(f"The stack {stack} has no function {function}.")
        result = self.client("lambda").invoke(FunctionName=named, Payload=json.dumps(event or {}))
        answer = json.loads(result["Payload"].read())
        if "FunctionError" in result:
            raise PlaygroundError(f"{function} failed: {answer.get('errorMessage', answer)}")
        return dict(answer)

    def resources(self, stack: str) -> dict[str, str]:
        """The physical IDs by logical ID. In a nested stack, the logical ID is as in sam: ``Watch/ClusterHealth``."""
        ids = {}
        for resource in self.client("cloudformation").describe_stack_resources(StackName=stack)[
            "StackResources"
        ]:
            logical, physical = resource["LogicalResourceId"], resource.get("PhysicalResourceId", "")
            ids[logical] = physical
            if resource["ResourceType"] == "AWS::CloudFormation::Stack" and physical:
                ids |= {f"{logical}/{name}": inner for name, inner in self.resources(physical).items()}
        return ids

    def reason(self, stack: str) -> str:
        """Why the last operation on a stack failed: the first error message. Empty if it did not fail."""
        client = self.client("cloudformation")
        with contextlib.suppress(client.exceptions.ClientError):
            for _, failed in operations(client, stack):
                return failed[0].message if failed else ""
        return ""

    def _last_event(self, stack: str) -> str:
        """The ID of a stack's newest event, or an empty string if the stack does not exist."""
        client = self.client("cloudformation")
        try:
            events = client.describe_stack_events(StackName=stack)["StackEvents"]
        except client.exceptions.ClientError:
            return ""
        return str(events[0]["EventId"]) if events else ""


class Account(Stacks):
    """The account in the local AWS at `port`, with its files in `directory`.

    `kind` says what its machines are. `network` is the first half of their addresses.
    """

    def __init__(self, directory: Path, *, kind: str, network: str, port: int) -> None:
        self.directory = directory.resolve()
        self.kind = kind
        self.network = network or KINDS[kind]
        self.port = port
        self.region = REGION
        self._clients: dict[str, Any] = {}
        self._making = threading.Lock()
        self._commands: set[subprocess.Popen[str]] = set()
        self._packaged: Path | None = None

    def in_region(self, name: str) -> Self:
        """The same account in another region of REGIONS."""
        there = copy.copy(self)
        vars(there).update(region=name, _clients={})
        return there

    # ---- endpoints and credentials ----

    @property
    def endpoint(self) -> str:
        """The URL of all services of the local AWS."""
        return f"https://{HOST}:{self.port}"

    @property
    def certificate(self) -> Path:
        """The certificate of the local AWS, which clients must trust."""
        return self.directory / "cloud/tmp/ministack-tls/server.crt"

    @property
    def control(self) -> Path:
        """The folder for orders to the local AWS, see ``playground.server.orders``."""
        return self.directory / "control"

    @property
    def programs(self) -> list[Path]:
        """The folders of sam, aws and uv, which a command needs in its PATH. A missing program is left out."""
        folders = []
        for tool in (tools.sam, tools.aws, tools.uv):
            with contextlib.suppress(tools.ToolMissing):
                folders.append(tool().parent)
        return folders

    @property
    def settings(self) -> dict[str, str]:
        """The variables with which sam, aws and boto3 use the playground, without PATH."""
        own = os.environ.get("no_proxy") or os.environ.get("NO_PROXY")
        direct = (own, HOST, ".internal", f"{self.network}.0.0/16") if own != "*" else (own,)
        return {
            "AWS_ENDPOINT_URL": self.endpoint,
            "AWS_CA_BUNDLE": str(self.certificate),
            "AWS_ACCESS_KEY_ID": "playground",
            "AWS_SECRET_ACCESS_KEY": "playground",
            "AWS_DEFAULT_REGION": self.region,
            "AWS_REGION": self.region,
            "SAM_CLI_TELEMETRY": "0",
            **dict.fromkeys(("NO_PROXY", "no_proxy"), ",".join(filter(None, direct))),
        }

    @property
    def environment(self) -> dict[str, str]:
        """The variables that a command needs in addition to os.environ."""
        path = [str(folder) for folder in self.programs] + [os.environ.get("PATH", os.defpath)]
        return self.settings | {"PATH": os.pathsep.join(path)}

    @property
    def name_server(self) -> str:
        """The address of the VPC's name server. Without root, the playground has none."""
        return f"{self.network}.0.2:53"

    @property
    def in_vpc(self) -> list[str]:
        """Put these words before a command that needs the VPC's DNS names. Empty if there is no name server."""
        return in_vpc.command(self.directory)

    def _vpc(self) -> dict[str, Any]:
        """The IDs of the VPC, its subnets and its route table. Empty until the local AWS has started."""
        return read_json(self.directory / f"cloud/network-{self.region}.json")

    @property
    def vpc_id(self) -> str:
        """The ID of the default VPC."""
        return str(self._vpc()["vpc"])

    @property
    def subnet_ids(self) -> list[str]:
        """The IDs of the VPC's first three subnets: <network>.1.0/24, .2.0/24 and .3.0/24."""
        return list(self._vpc()["subnets"])

    @property
    def route_table(self) -> str:
        """The ID of these subnets' route table. It can have only one S3 endpoint, and has one from the start."""
        return str(self._vpc()["route_table"])

    @functools.cached_property
    def subnets_with_nat(self) -> list[str]:
        """Three more subnets, with a NAT gateway: <network>.101.0/24 to .103.0/24. The first use creates them."""
        ec2, zones = self.client("ec2"), ("a", "b", "c")
        created = [
            ec2.create_subnet(
                VpcId=self.vpc_id,
                CidrBlock=f"{self.network}.{number}.0/24",
                AvailabilityZone=self.region + zone,
            )
            for number, zone in enumerate(zones, 101)
        ]
        subnets = [str(answer["Subnet"]["SubnetId"]) for answer in created]
        address = ec2.allocate_address(Domain="vpc")["AllocationId"]
        nat = ec2.create_nat_gateway(SubnetId=self.subnet_ids[0], AllocationId=address)["NatGateway"]
        table = ec2.create_route_table(VpcId=self.vpc_id)["RouteTable"]["RouteTableId"]
        ec2.create_route(
            RouteTableId=table, DestinationCidrBlock="0.0.0.0/0", NatGatewayId=nat["NatGatewayId"]
        )
        for subnet in subnets:
            ec2.associate_route_table(RouteTableId=table, SubnetId=subnet)
        return subnets

    def remove_endpoint(self) -> None:
        """Delete the VPC's S3 endpoint: a new account has none. The next stack with `parameters` creates one."""
        for endpoint in self._endpoints():
            self.client("ec2").delete_vpc_endpoints(VpcEndpointIds=[endpoint["VpcEndpointId"]])

    def _endpoints(self) -> list[dict[str, Any]]:
        own = [{"Name": "vpc-id", "Values": [self.vpc_id]}]
        return list(self.client("ec2").describe_vpc_endpoints(Filters=own)["VpcEndpoints"])

    def parameters(self) -> dict[str, str]:
        """The parameters that every new stack of this project's template needs here."""
        values = {
            "VpcId": self.vpc_id,
            "SubnetIds": ",".join(self.subnet_ids),
            "ClientCidr": "127.0.0.0/8" if self.kind == "process" else f"{self.network}.0.0/16",
        }
        if not self._endpoints():
            values["RouteTableIds"] = self.route_table
        return values

    def client(self, service: str) -> Any:
        """The boto3 client for a service of the playground. Threads may share the client."""
        import boto3  # noqa: PLC0415 - `up` and `down` do without it, and it is slow to import
        from botocore.config import Config  # noqa: PLC0415 - the same

        with self._making:  # boto3.client is not thread-safe
            if service not in self._clients:
                self._clients[service] = boto3.client(
                    service,
                    region_name=self.region,
                    endpoint_url=self.endpoint,
                    verify=str(self.certificate),
                    aws_access_key_id="playground",
                    aws_secret_access_key="playground",  # noqa: S106 - there is nothing to protect
                    config=Config(proxies={}, read_timeout=FUNCTION_SECONDS if service == "lambda" else 60),
                )
            return self._clients[service]

    def let_go(self) -> None:
        """Close the clients."""
        for client in self._clients.values():
            client.close()
        self._clients.clear()

    # ---- commands ----

    def run(self, *command: str, timeout: float, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a command in the checkout, against the playground.

        If `check` is set and the command fails, this raises PlaygroundError.
        """
        environment = {name: value for name, value in os.environ.items() if name not in USERS_OWN}
        program = shutil.which(command[0], path=self.environment["PATH"]) or command[0]
        with subprocess.Popen(
            [program, *command[1:]],
            env=environment | self.environment,
            cwd=tools.ROOT,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            self._commands.add(process)
            try:
                output, _ = process.communicate(timeout=timeout)
            except BaseException:
                process.kill()
                raise
            finally:
                self._commands.discard(process)
        if check and process.returncode:
            line = " ".join(command)
            raise PlaygroundError(f"`{line}` ended with status {process.returncode}:\n{output}")
        return subprocess.CompletedProcess(process.args, process.returncode, output)

    def end_commands(self) -> None:
        """End the commands that other threads run now."""
        for process in list(self._commands):
            process.terminate()

    @property
    def built_template(self) -> Path:
        """The template that `deploy` uses: from `package` if that was called after `build`, otherwise from `build`."""
        return self._packaged or self.directory / "build/template.yaml"

    def build(self, template: Path = tools.ROOT / "template.yaml") -> None:
        """Run `sam build`, and prepare the build for `sam deploy`, as `make build` does."""
        if not template.exists():
            raise PlaygroundError(f"There is no {template} to build.")
        self._packaged = None
        build = str(self.built_template.parent)
        self.run(
            "sam", "build", "--template-file", str(template), "--build-dir", build, timeout=COMMAND_SECONDS
        )
        self.run(sys.executable, "-m", "scripts.prepack", str(self.built_template), timeout=COMMAND_SECONDS)

    def package(self) -> None:
        """Run `sam package` on what was built. Then sam does not package it again for each new stack."""
        packaged = self.directory / "packaged.yaml"
        self.client("s3").create_bucket(Bucket=PACKAGES)
        command = ["sam", "package", "--template-file", str(self.built_template), "--s3-bucket", PACKAGES]
        self.run(*command, "--output-template-file", str(packaged), timeout=COMMAND_SECONDS)
        text = packaged.read_text(encoding="utf-8")  # sam accepts nested templates only from the real S3
        packaged.write_text(
            text.replace(f"{self.endpoint}/", f"https://s3.{REGION}.amazonaws.com/"), encoding="utf-8"
        )
        self.client("s3").put_object(Bucket=PACKAGES, Key=packaged.name, Body=packaged.read_bytes())
        self._packaged = packaged

    def packaged_url(self) -> str:
        """The URL of the template from `package`, for CloudFormation. Raises PlaygroundError if there is none."""
        if self._packaged is None:
            raise PlaygroundError("Nothing is packaged yet.")
        return f"{self.endpoint}/{PACKAGES}/{self._packaged.name}"

    def deploy_command(self, stack: str, parameters: Mapping[str, str], template: Path) -> list[str]:
        """The `sam deploy` that a user would type."""
        return [
            *("sam", "deploy", "--template-file", str(template), "--stack-name", stack),
            *("--resolve-s3", "--no-confirm-changeset", "--no-fail-on-empty-changeset"),
            *("--capabilities", *CAPABILITIES),
            *("--parameter-overrides", *(f"{name}={_value(value)}" for name, value in parameters.items())),
        ]

    def deploy(
        self, stack: str, parameters: Mapping[str, str], *, template: Path | None = None
    ) -> Deployment:
        """Run `sam deploy` with `built_template`, or with another template. A deploy that fails does not raise.

        Only the first deploy of a stack adds the parameters that every new stack needs: CloudFormation keeps them.
        """
        is_new = self.status(stack) in {"", "REVIEW_IN_PROGRESS"}
        typed = {**(self.parameters() if is_new else {}), **parameters}
        command = self.deploy_command(stack, typed, template or self.built_template)
        return self._operate(stack, [*command, "--no-progressbar"])

    def begin_update(self, stack: str, parameters: Mapping[str, str], **options: str) -> None:
        """Start an update without sam, and do not wait. The template and all other parameters stay.

        ``options``: for UpdateStack, such as ``RoleARN``.
        """
        unchanged = [name for name in self.given(stack) if name not in parameters]
        self.client("cloudformation").update_stack(
            StackName=stack,
            UsePreviousTemplate=True,
            Capabilities=list(CAPABILITIES),
            Parameters=[
                *as_parameters(parameters),
                *({"ParameterKey": name, "UsePreviousValue": True} for name in unchanged),
            ],
            **options,
        )

    def service_role(self, name: str) -> str:
        """Create a role with which CloudFormation may do everything. Returns its ARN."""
        trusted = {"Service": "cloudformation.amazonaws.com"}
        statement = {"Effect": "Allow", "Principal": trusted, "Action": "sts:AssumeRole"}
        policy = json.dumps({"Version": "2012-10-17", "Statement": statement})
        role = self.client("iam").create_role(RoleName=name, AssumeRolePolicyDocument=policy)
        permissions = json.dumps(
            {"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "*", "Resource": "*"}}
        )
        self.client("iam").put_role_policy(RoleName=name, PolicyName="everything", PolicyDocument=permissions)
        return str(role["Role"]["Arn"])

    def rest(self, stack: str) -> str:
        """Wait until no operation runs on a stack. Returns the stack's status."""
        wait_until(lambda: not self.status(stack).endswith("_IN_PROGRESS"), f"{stack} rests", REST_SECONDS)
        return self.status(stack)

    def delete(self, stack: str) -> Deployment:
        """Run `sam delete --no-prompts`. A delete that fails does not raise."""
        return self._operate(
            stack, ["sam", "delete", "--stack-name", stack, "--no-prompts", "--region", self.region]
        )

    def _operate(self, stack: str, command: list[str]) -> Deployment:
        identity = self.identity(stack)
        before = self._last_event(stack)
        begin = time.monotonic()
        result = self.run(*command, timeout=COMMAND_SECONDS, check=False)
        seconds = time.monotonic() - begin
        name = stack if self.describe(stack) else identity
        ok = result.returncode == 0
        reason = "" if ok else _sams_error(result.stdout)
        if not ok and self._last_event(name) != before:
            reason = self.reason(name) or reason
        return Deployment(ok, self.status(name), reason, round(seconds, 2), result.stdout)

    # ---- instances ----

    def release(self, *instances: str) -> None:
        """Turn off stop protection and termination protection, and wait up to a minute until EC2 shows this."""
        from etcd_resize_cli.diagnosis.members import release  # noqa: PLC0415 - it imports boto3

        release(self.client("ec2"), instances)


def region_of(address: str) -> str:
    """The region of a machine with this address."""
    place = int(address.split(".")[2])
    return next((name for name, first in REGIONS.items() if first <= place < first + SUBNETS), REGION)


def as_parameters(values: Mapping[str, str]) -> list[dict[str, str]]:
    """Parameters in the form of CloudFormation's API."""
    return [{"ParameterKey": name, "ParameterValue": value} for name, value in values.items()]


def parameters_of(described: Mapping[str, Any]) -> dict[str, str]:
    """The parameters in an answer of DescribeStacks. A stack in REVIEW_IN_PROGRESS has none yet."""
    return {
        parameter["ParameterKey"]: parameter["ParameterValue"]
        for parameter in described.get("Parameters", [])
    }


def read_json(path: Path) -> dict[str, Any]:
    """The object in a JSON file, or an empty one if the file does not exist."""
    try:
        content: dict[str, Any] = json.loads(path.read_text(encoding="utf-8"))
    except FileNotFoundError:
        return {}
    return content


def _sams_error(output: str) -> str:
    """The last error that sam printed. This is the reason if sam started no stack operation."""
    _, marker, sentence = output.rpartition("Error: ")
    return " ".join(sentence.split()) if marker else ""


def _value(value: str) -> str:
    """A parameter's value for sam's command line: in quotes if it is empty or has special characters."""
    return (
        value
        if re.fullmatch(r"[\w.,:/@+-]+", value)
        else '"' + value.replace("\\", "\\\\").replace('"', '\\"') + '"'
    )
