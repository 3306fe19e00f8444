"""Provide what the probes of all subjects share: the account, the observations, and the means to run commands."""

from __future__ import annotations

import json
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws.apis import LambdaFunction
from etcd_resize.etcd.proxy_client import ProxyClient
from etcd_resize.model.credentials import Credentials
from etcd_resize.model.formats.s3_uris import parse_s3_uri
from etcd_resize_cli.errors import CommandError
from playground.client.account import PlaygroundError
from playground.host import tools
from scripts.aws_trial import capacity
from scripts.aws_trial.account import TrialAccount
from scripts.aws_trial.observations import CLUSTER_STACK_NAME, Event, Probe, TrialObservations
from scripts.aws_trial.resources import TrialResources
from scripts.aws_trial.responses import is_forbidden

TRIAL_DIR = Path(__file__).parent
CLIENT_TEMPLATE = TRIAL_DIR / "client.yaml"


def create_proxy_client() -> ProxyClient:
    """Return a client for the proxy function of the trial's cluster."""
    return ProxyClient(LambdaFunction(f"{CLUSTER_STACK_NAME}-etcd-inside").invoke, time)


class TrialContext:
    """The state of a trial in one account. The names of all its stacks begin with ``CLUSTER_STACK_NAME``.

    ``echo`` receives the progress lines. ``vpc_cidr`` is the address range of the VPC that the trial creates if the
    account has no default VPC. ``role_prefix`` is the prefix of the service role, or empty for the whole account. The
    constructor raises PlaygroundError if the account's quotas are too low, or if a resource already has one of the
    trial's names.
    """

    def __init__(
        self, folder: Path, vpc_cidr: str, echo: Callable[[str], None], *, is_aws: bool, role_prefix: str
    ) -> None:
        self.facts, self._is_aws = TrialObservations(), is_aws
        self._folder, self._vpc_cidr, self.echo = folder.resolve(), vpc_cidr, echo
        self.account = TrialAccount(echo)
        self.resources = TrialResources(self.account, echo, role_prefix)
        self.facts.concurrency = capacity.get_and_validate_lambda_concurrency_limit(self.account)
        self.layout = capacity.choose_layout(self.account, CLUSTER_STACK_NAME)
        self.express_events: set[Event] = set()
        self.terminated_instance: tuple[str, float] | None = None
        """The ID of the instance of instance.yaml, and the monotonic time of its termination."""
        self.credentials_expiry: float | None = None
        """The monotonic time by which the credentials have expired that CloudFormation received for the expiry
        stack."""

    @contextmanager
    def time_phase(self, title: str) -> Iterator[None]:
        """Announce a phase of the trial, and record the duration of the ``with`` block."""
        self.echo(f"{title} …")
        begin = time.monotonic()
        yield
        self.facts.phase_seconds[title] = time.monotonic() - begin
        self.echo(f"{title}: {self.facts.phase_seconds[title]:.0f} s")

    @contextmanager
    def skip_if_forbidden(self, probe: Probe) -> Iterator[None]:
        """Let the trial continue if the probe in the ``with`` block fails.

        A probe that the account forbids is reported as skipped. After any other error, its assumptions are reported
        as not seen.
        """
        try:
            yield
        except (BotoCoreError, ClientError, CommandError, PlaygroundError) as error:
            if is_forbidden(error):
                self.record_skip(probe, str(error))
            else:
                self.echo(f"Could not finish {probe}: {error}")

    def record_skip(self, probe: Probe, reason: str) -> None:
        """Record and announce that a probe is skipped."""
        self.facts.skipped[probe] = reason
        self.echo(f"Skipping {probe}: {reason}")

    def run_command(self, name: str, *arguments: str) -> str:
        """Run a subcommand of ``etcd-resize``, and return its standard output. Raise PlaygroundError if it fails."""
        status, output = self.account.run_command(name, *arguments)
        self.facts.commands.append((name, status))
        if status:
            raise PlaygroundError(f"`etcd-resize {name}` failed: see its message above.")
        return output

    def replace_members_with_sam(self, *arguments: str) -> None:
        """Replace all members with ``sam deploy``, which receives the stack's current template.

        ``arguments`` contains further parameters, followed by options. Raise PlaygroundError if sam fails.
        """
        response = self.account.client("cloudformation").get_template(
            StackName=CLUSTER_STACK_NAME, TemplateStage="Original"
        )
        body, template = response["TemplateBody"], self._folder / "deployed-template.yaml"
        template.write_text(body if isinstance(body, str) else json.dumps(body), encoding="utf-8")
        for name in ("LICENSE", "README.md"):  # sam uploads the files that the template's metadata names.
            shutil.copy(tools.ROOT / name, self._folder)
        status, _ = self.account.run_program(
            *(str(tools.find_sam()), "deploy", "--stack-name", CLUSTER_STACK_NAME),
            *("--template-file", str(template), "--s3-bucket", self.resources.bucket),
            *("--capabilities", "CAPABILITY_IAM", "CAPABILITY_AUTO_EXPAND"),
            *("--parameter-overrides", *self.account.get_outputs(CLUSTER_STACK_NAME)["ReplaceAll"].split()),
            *arguments,
        )
        if status:
            raise PlaygroundError(
                f"`sam deploy` failed. {self.account.get_failure_reason(CLUSTER_STACK_NAME)}"
            )

    @cached_property
    def client_credentials(self) -> Credentials:
        """Return the CA's certificate, the shared client certificate and its key."""
        command = self.account.get_outputs(CLUSTER_STACK_NAME)["ClientBundleCommand"]
        bucket, folder = parse_s3_uri(command.partition("s3://")[2].split()[0])
        names = ("ca.pem", "client.pem", "client-key.pem")
        objects = (
            self.account.client("s3").get_object(Bucket=bucket, Key=f"{folder}{name}") for name in names
        )
        return Credentials(*(stored_object["Body"].read().decode() for stored_object in objects))

    def search_log(self, function: str, pattern: str) -> list[str]:
        """Return the lines in the log of one of the cluster's functions that match a filter pattern."""
        paginator = self.account.client("logs").get_paginator("filter_log_events")
        pages = paginator.paginate(
            logGroupName=f"/aws/lambda/{CLUSTER_STACK_NAME}-etcd-{function}", filterPattern=pattern
        )
        return [event["message"] for page in pages for event in page["events"]]
