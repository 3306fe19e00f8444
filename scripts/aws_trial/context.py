"""Provide what the probes of all subjects share: the account, the observations, and the means to run commands."""

from __future__ import annotations

import json
import secrets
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
from etcd_resize_cli.cloud.iam.role_prefixes import DEFAULT_PREFIX
from etcd_resize_cli.errors import CommandError
from playground.client.account import PlaygroundError
from playground.host import tools
from scripts.aws_trial import capacity
from scripts.aws_trial.account import TrialAccount
from scripts.aws_trial.observations import TRIAL_PREFIX, Event, Probe, TrialObservations
from scripts.aws_trial.resources import TrialResources, find_default_role_conflict
from scripts.aws_trial.responses import is_forbidden

TRIAL_DIR = Path(__file__).parent
CLIENT_TEMPLATE = TRIAL_DIR / "client.yaml"


def create_proxy_client(cluster_name: str) -> ProxyClient:
    """Return a client for the proxy function of a cluster."""
    return ProxyClient(LambdaFunction(f"{cluster_name}-etcd-inside").invoke, time)


class TrialContext:
    """The state of a trial in one account.

    ``echo`` receives the progress lines. ``vpc_cidr`` is the address range of the VPC that the trial creates if the
    account has no default VPC. ``whole_account`` selects the service role without a prefix. The constructor raises
    PlaygroundError if the account's quotas are too low, or if a resource already has one of the trial's names.
    """

    def __init__(
        self, folder: Path, vpc_cidr: str, echo: Callable[[str], None], *, is_aws: bool, whole_account: bool
    ) -> None:
        self.facts, self._is_aws = TrialObservations(), is_aws
        self._folder, self._vpc_cidr, self.echo = folder.resolve(), vpc_cidr, echo
        self.account = TrialAccount(echo)

        conflict = (
            "WHOLE_ACCOUNT=1 selects another role"
            if whole_account
            else find_default_role_conflict(self.account)
        )
        self.takes_readme_route = not conflict
        if self.takes_readme_route:
            self.role_prefix = DEFAULT_PREFIX
            self.account.cluster_name = f"{DEFAULT_PREFIX}-trial-{secrets.token_hex(4)}"
        else:
            self.role_prefix = "" if whole_account else TRIAL_PREFIX
            self.record_skip(Probe.README_ROUTE, conflict)

        self.cluster_name = self.facts.cluster_name = self.account.cluster_name
        self.samconfig = self._folder / f"samconfig-{self.cluster_name}.toml"
        """The file with the settings of the README's route."""
        self.resources = TrialResources(self.account, echo, self.role_prefix)
        self.facts.concurrency = capacity.get_and_validate_lambda_concurrency_limit(self.account)
        self.layout = capacity.choose_layout(self.account, self.cluster_name)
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

    def run_sam(self, name: str, *arguments: str) -> None:
        """Run a subcommand of sam, on the README's route with the trial's file. Raise PlaygroundError if it fails."""
        file_option = ("--config-file", str(self.samconfig)) if self.takes_readme_route else ()
        status, _ = self.account.run_program(str(tools.find_sam()), name, *file_option, *arguments)
        if status:
            stack = self.account.describe_stack(self.cluster_name)
            reason = self.account.get_failure_reason(self.cluster_name) if stack else "See its message above."
            raise PlaygroundError(f"`sam {name}` failed. {reason}")

    def replace_members_with_sam(self, *arguments: str) -> None:
        """Replace all members with ``sam deploy``, which receives the stack's current template.

        ``arguments`` contains further parameters, followed by options. Raise PlaygroundError if sam fails.
        """
        response = self.account.client("cloudformation").get_template(
            StackName=self.cluster_name, TemplateStage="Original"
        )
        body, template = response["TemplateBody"], self._folder / "deployed-template.yaml"
        template.write_text(body if isinstance(body, str) else json.dumps(body), encoding="utf-8")
        for name in ("LICENSE", "README.md"):  # sam uploads the files that the template's metadata names.
            shutil.copy(tools.ROOT / name, self._folder)

        self.run_sam(
            *("deploy", "--stack-name", self.cluster_name, "--template-file", str(template)),
            *("--capabilities", "CAPABILITY_IAM", "CAPABILITY_AUTO_EXPAND"),
            *(() if self.takes_readme_route else ("--s3-bucket", self.resources.bucket)),
            *("--parameter-overrides", *self.account.get_outputs(self.cluster_name)["ReplaceAll"].split()),
            *arguments,
        )

    @cached_property
    def client_credentials(self) -> Credentials:
        """Return the CA's certificate, the shared client certificate and its key."""
        command = self.account.get_outputs(self.cluster_name)["ClientBundleCommand"]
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
            logGroupName=f"/aws/lambda/{self.cluster_name}-etcd-{function}", filterPattern=pattern
        )
        return [event["message"] for page in pages for event in page["events"]]
