"""Route the command's calls to the fake services, and run ``main(argv)`` with only its edges replaced."""

from __future__ import annotations

import argparse
import shlex
import shutil
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property
from itertools import pairwise
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import boto3
import pytest
from botocore.credentials import Credentials

from etcd_resize_cli import release_files
from etcd_resize_cli.__main__ import main
from etcd_resize_cli.cloud.s3.uploads import NESTED_TEMPLATE_NAMES
from etcd_resize_cli.cloud.session.account import Account
from tests.support.account import timing
from tests.support.account.services import REGION, Document
from tests.support.account.services.cloudformation import CloudFormationService
from tests.support.account.services.cloudwatch import CloudWatchService
from tests.support.account.services.ec2 import Ec2Service
from tests.support.account.services.eventbridge import EventBridgeService
from tests.support.account.services.free_tier import FreeTierService
from tests.support.account.services.iam import IamService
from tests.support.account.services.kms import KmsService
from tests.support.account.services.lambda_ import LambdaService
from tests.support.account.services.logs import LogsService
from tests.support.account.services.route53 import Route53Service
from tests.support.account.services.s3 import S3Service
from tests.support.account.services.secrets_manager import SecretsManagerService
from tests.support.account.services.service_quotas import ServiceQuotasService
from tests.support.account.services.sns import SnsService
from tests.support.account.services.ssm import SsmService
from tests.support.account.services.sts import StsService
from tests.support.account.session import FakeSession
from tests.support.account.terminal import Terminal
from tests.support.fakes.clock import FakeClock


class FakeAccount:
    """One region of an account. It has a default VPC, and nothing else until a test adds it to a service."""

    def __init__(self, region: str = REGION, clock: FakeClock | None = None) -> None:
        self.region, self.clock = region, clock or FakeClock(now=1_800_000_000.0)
        self.command_clock = timing.CommandClock(self.clock)
        self.regions = {region: self}
        self.credentials = Credentials("fake", "fake")

        self.cloudformation = CloudFormationService(region, self.clock)
        self.cloudwatch = CloudWatchService()
        self.ec2 = Ec2Service(region, self.regions.keys())
        self.events = EventBridgeService()
        self.freetier = FreeTierService()
        self.iam = IamService()
        self.kms = KmsService()
        self.lambda_ = LambdaService()
        self.logs = LogsService()
        self.route53 = Route53Service(self.clock)
        self.s3 = S3Service(region, self.clock)
        self.secretsmanager = SecretsManagerService()
        self.service_quotas = ServiceQuotasService()
        self.sns = SnsService()
        self.ssm = SsmService()
        self.sts = StsService()

        self.calls: list[tuple[str, Document]] = []
        """The operation and the request of each call so far."""
        self.before_call: Callable[[str, Document], object] = lambda *_: None
        """A hook for the test, which gets the operation and the request, and may raise an error."""
        self.responses: dict[str, Any] = {}
        """What replaces a service's response, by operation: a document, an exception, or a function of the request."""
        self.refresh_service: Callable[[str], None] = lambda _: None
        """A hook with which a simulation brings the named service up to date before it responds."""
        self.uses_threads = False
        """Whether the command runs its tasks concurrently, and on the real clock."""
        self._are_edges_replaced = False

    def run(self, line: str, terminal: Terminal | None = None) -> Terminal:
        """Run a command line as the product prints it, and return the terminal with its output and exit status."""
        terminal = terminal or Terminal()
        program, *arguments = shlex.split(line)
        with terminal.attach():
            terminal.exit_status = {"etcd-resize": self.run_command, "aws": self._run_aws_cli}[program](
                *arguments
            )
        return terminal

    def run_command(self, *arguments: str) -> int:
        """Run ``etcd-resize`` on the test's own standard streams, and return its exit status."""
        self.command_clock.waited_seconds = 0.0
        with self.replace_edges():
            return main([*arguments])

    def connect(self) -> Account:
        """Return the product's ``Account``, for a test of one procedure. If that waits, also replace the edges."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(boto3, "Session", self._create_session)
            return Account(self.region)

    def fail_once(self, operation: str, error: BaseException) -> None:
        """Let only the next call of an operation fail."""

        def raise_error(_request: Document) -> None:
            del self.responses[operation]
            raise error

        self.responses[operation] = raise_error

    def list_requests(self, operation: str) -> list[Document]:
        """Return the requests that the account has received for an operation."""
        return [request for name, request in self.calls if name == operation]

    @contextmanager
    def replace_edges(self) -> Iterator[None]:
        """Replace AWS, the clock, the user's folders and the build of a release. A nested use has no effect."""
        with pytest.MonkeyPatch.context() as patch:
            if not self._are_edges_replaced:
                patch.setattr(self, "_are_edges_replaced", True)
                patch.setattr(boto3, "Session", self._create_session)
                patch.setattr(release_files, "get_or_build_release_folder", self._build_empty_release)
                patch.setenv("XDG_CONFIG_HOME", str(self._home))
                if (
                    Path.cwd() == release_files.CHECKOUT_DIR
                ):  # The developer may have edited its samconfig.toml.
                    patch.chdir(self._home)
                if not self.uses_threads:
                    timing.replace_clock(patch, self.command_clock)
                    timing.run_threads_inline(patch)
            yield

    @cached_property
    def _home(self) -> Path:
        folder = mkdtemp(prefix="etcd-resize-home-")
        weakref.finalize(self, shutil.rmtree, folder, ignore_errors=True)
        return Path(folder)

    def _build_empty_release(self) -> Path:
        for name in (release_files.MAIN_TEMPLATE_NAME, *NESTED_TEMPLATE_NAMES):
            (self._home / name).touch()
        return self._home

    def _create_session(self, profile_name: str | None, region_name: str | None) -> FakeSession:
        return FakeSession(region_name or self.region, self.credentials, self._respond)

    def _respond(self, region: str, service: str, operation: str, request: Document) -> Document:
        if region != self.region:
            return self.regions[region]._respond(region, service, operation, request)
        self.calls.append((operation, request))
        self.before_call(operation, request)
        self.refresh_service(service)
        backend = getattr(self, "lambda_" if service == "lambda" else service.replace("-", "_"), None)
        response = self.responses.get(operation, getattr(backend, operation, None))
        assert response is not None, f"the fake account does not know the call {service}.{operation}"
        if isinstance(response, BaseException):
            raise response
        return (response(request) if callable(response) else response) or {}

    def _run_aws_cli(self, *arguments: str) -> int:
        """Send the request of an AWS CLI command whose options are strings and flags."""
        parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
        parser.add_argument("--region", default="")
        parser.add_argument("--profile")
        global_options, (service, command, *options) = parser.parse_known_args(arguments)

        request = Document()
        for option, value in pairwise([*options, "--"]):
            if option.startswith("--"):
                name = option.removeprefix("--no-").title().replace("-", "")
                request[name] = not option.startswith("--no-") if value.startswith("--") else value
        getattr(self.connect().client(service, global_options.region), command.replace("-", "_"))(**request)
        return 0
