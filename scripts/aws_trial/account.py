"""Run commands and stack operations in the account that the environment selects."""

from __future__ import annotations

import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize_cli.cloud.cloudformation.stacks import find_stack
from etcd_resize_cli.cloud.session.account import Account
from playground.client.account import PlaygroundError, StackReader, to_api_parameters
from playground.host import tools
from scripts.aws_trial.observations import STACK_RESOURCE_TYPE, TRIAL_PREFIX, Event

POLL_INTERVAL_SECONDS = 2.0
PROGRESS_INTERVAL_SECONDS = 30.0
MAX_DELETE_ATTEMPTS = 6


class TrialAccount(Account, StackReader):
    """The account in which the trial runs. ``echo`` receives the progress lines and the output of commands."""

    def __init__(self, echo: Callable[[str], None]) -> None:
        super().__init__()
        self._echo = echo
        self.cluster_name = TRIAL_PREFIX
        """The name of the stack on which the commands act."""

    @property
    def credentials_source(self) -> str:
        """Return boto3's name for the source of the credentials, such as ``login``."""
        return getattr(self._session.get_credentials(), "method", "none")

    def run_command(self, *arguments: str) -> tuple[int, str]:
        """Run ``etcd-resize`` for the trial's cluster, and return its exit status and its standard output."""
        arguments = (*arguments, "--stack", self.cluster_name, "--region", self.region)
        self._echo(f"$ etcd-resize {shlex.join(arguments)}")
        return self.run_program(sys.executable, "-u", "-m", "etcd_resize_cli", *arguments)

    def run_program(self, *command: str) -> tuple[int, str]:
        """Run a program, show its output as it arrives, and return its exit status and its standard output."""
        lines = []
        with subprocess.Popen(
            command, cwd=tools.ROOT, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, encoding="utf-8"
        ) as process:
            try:
                for line in process.stdout or ():
                    lines.append(line)
                    self._echo(line.rstrip())
            except BaseException:  # The program must not create resources while the trial is deleting them.
                process.kill()
                process.wait()
                raise
        return process.returncode, "".join(lines)

    def create_bucket(self, name: str, region: str) -> None:
        """Create a bucket in a region."""
        location = {"CreateBucketConfiguration": {"LocationConstraint": region}}
        self.client("s3", region).create_bucket(Bucket=name, **({} if region == "us-east-1" else location))

    def create_stack(self, stack: str, template: Path, parameters: Mapping[str, str], **options: str) -> None:
        """Create a stack and wait for it. Raise PlaygroundError if the creation fails."""
        self.client("cloudformation").create_stack(
            StackName=stack,
            TemplateBody=template.read_text(encoding="utf-8"),
            Capabilities=["CAPABILITY_IAM"],
            Parameters=to_api_parameters(parameters),
            **options,
        )
        if (status := self.wait_for_stack_operation(stack)) != "CREATE_COMPLETE":
            raise PlaygroundError(f"The stack {stack} is in {status}. {self.get_failure_reason(stack)}")

    def delete_stack(self, stack: str, mode: str = "STANDARD") -> str:
        """Delete a stack and return its final status. Retry if the credentials expire during the deletion."""
        stack_id = self.get_stack_id(stack)
        for _ in range(MAX_DELETE_ATTEMPTS):
            self.client("cloudformation").delete_stack(StackName=stack_id, DeletionMode=mode)
            status = self.wait_for_stack_operation(stack_id)
            if status != "DELETE_FAILED" or "expired" not in self.get_failure_reason(stack_id):
                break
        return status

    def wait_for_stack_operation(self, stack: str) -> str:
        """Wait until no operation is in progress on a stack, and return its status."""
        last_progress_at = time.monotonic()
        while (status := self.get_stack_status(stack)).endswith(
            "_IN_PROGRESS"
        ) and status != StackStatus.REVIEW_IN_PROGRESS:
            if time.monotonic() - last_progress_at > PROGRESS_INTERVAL_SECONDS:
                last_progress_at = time.monotonic()
                self._echo(f"  {stack.split('/')[-2] if '/' in stack else stack} is in {status}")
            time.sleep(POLL_INTERVAL_SECONDS)
        return status

    def get_stack_status(self, stack: str) -> str:
        """Return the status of a stack, or an empty string without a stack. The answer is not an outdated one."""
        return current.status if (current := find_stack(self, stack)) else ""

    def get_outputs(self, stack: str) -> dict[str, str]:
        """Return the outputs of a stack, keyed by name. The answer is not an outdated one."""
        return dict(current.outputs) if (current := find_stack(self, stack)) else {}

    def collect_events(self, *stacks: str) -> list[Event]:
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
