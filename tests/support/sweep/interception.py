"""Intercept every call that the functions and the command make to AWS. This module lists none of these calls.

A function's call normally goes to a fake adapter. To fail it, the same method of the real adapter is called with the
same arguments, over a boto3 client that fails. So the product meets exactly what that adapter raises or returns.
"""

from __future__ import annotations

import inspect
import json
import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import cache, partial
from types import SimpleNamespace
from typing import Any, NoReturn
from unittest.mock import patch

import boto3
from botocore.exceptions import ClientError
from botocore.hooks import HierarchicalEmitter

from etcd_resize import aws
from etcd_resize.engine.services import Services, create_services
from etcd_resize.errors import EtcdResizeError
from etcd_resize.handlers.etcd_proxy import EtcdProxy
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import REGION, Document
from tests.support.fakes.recovery.mishaps import Mishap
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack
from tests.support.fakes.services.agent_connection import strip_signature
from tests.support.fakes.services.s3 import BUCKET_NAME, FakeS3
from tests.support.fakes.stacks import stack as fake_stack
from tests.support.sweep.calls import find_target
from tests.support.sweep.faults import ErrorKind, Fault


class _FailingClient:
    """A boto3 client whose requests all fail. A URL is presigned without a request."""

    exceptions = FakeS3.exceptions

    def __init__(self, kind: ErrorKind, requests: list[str], service: str, **_: object) -> None:
        self._kind, self._requests, self._service = kind, requests, service
        self.meta = SimpleNamespace(events=HierarchicalEmitter(), region_name=REGION)

    def __getattr__(self, operation: str) -> Callable[..., NoReturn]:
        return partial(self._fail, operation)

    def _fail(self, operation: str, *_arguments: object, **_request: object) -> NoReturn:
        self._requests.append(operation)
        raise self._kind.build_error(self._service)

    def get_paginator(self, operation: str) -> Any:
        return SimpleNamespace(paginate=getattr(self, operation))

    def generate_presigned_url(self, *_arguments: object, **_options: object) -> str:
        return ""


class _InterceptedAdapter:
    """A fake adapter whose methods pass through the interceptor."""

    def __init__(
        self, interceptor: Interceptor, name: str, fake: object, create_real: Callable[[], Any]
    ) -> None:
        self._interceptor, self._name, self._fake, self._create_real = interceptor, name, fake, create_real

    def __getattr__(self, method: str) -> Any:
        return self._interceptor.wrap_function(
            f"{self._name}.{method}",
            getattr(self._fake, method),
            lambda: getattr(self._create_real(), method),
        )


def _create_real_services() -> Services:
    """Create the real adapters. They create their clients only on first use."""
    with patch.dict(os.environ, BUCKET=BUCKET_NAME, INSIDE="etcd-etcd-inside"):
        return create_services()


def _create_real_service(name: str) -> Any:
    return getattr(_create_real_services(), name)


@cache
def _find_aws_services() -> dict[str, Any]:
    """Return the fields of ``Services`` that belong to the only package that may call AWS."""
    return {
        name: service
        for name, service in vars(_create_real_services()).items()
        if getattr(service, "__module__", "").startswith(aws.__name__)
    }


class Interceptor:
    """The switch between the product and the fakes of one stack."""

    def __init__(self, world: SimulatedStack, account: FakeAccount) -> None:
        self._world, self._account = world, account
        databases = [*world.files.values(), *(host.database for host in world.hosts.values())]
        self._newest_revision = max(database.revision for database in databases)
        self.fault: Fault | None = None
        self.before_call: Callable[[str, str], None] | None = None
        """A hook that gets the operation and the target of each call, and may set ``fault``."""
        self.failed_requests: list[str] = []
        self.proxy_defects: list[str] = []
        """The failed assertions of the fakes, which the proxy function has turned into ordinary refusals."""

    @contextmanager
    def install(self) -> Iterator[None]:
        """Intercept the calls of the functions, of the proxy function and of the command."""
        create_fakes, respond = self._world.create_services, self._account._respond
        with (
            patch.object(self._world, "create_services", lambda: self._wrap_services(create_fakes())),
            patch.object(self._world.mishaps, "strikes", partial(self._strikes, self._world.mishaps.strikes)),
            patch.object(fake_stack, "EtcdProxy", self._create_proxy),
            patch.object(self._account, "_respond", partial(self._respond_to_command, respond)),
        ):
            yield

    def wrap_adapter(self, name: str, fake: object, create_real: Callable[[], Any]) -> Any:
        """Intercept all methods of a fake adapter."""
        return _InterceptedAdapter(self, name, fake, create_real)

    def wrap_function(self, operation: str, fake: Callable[..., Any], get_real: Callable[[], Any]) -> Any:
        """Intercept one function of a fake adapter."""

        def call(*arguments: Any, **keywords: Any) -> Any:
            call_fake = partial(fake, *arguments, **keywords)
            if not (kind := self._choose_error(operation, arguments, call_fake)):
                return call_fake()
            with patch.object(boto3, "client", partial(_FailingClient, kind, self.failed_requests)):
                result = get_real()(*arguments, **keywords)
                if inspect.isgenerator(result):  # It would send its request only after the patch has ended.
                    result = iter([*result])
            return result if self.failed_requests else call_fake()

        return call

    def _wrap_services(self, services: Services) -> Services:
        services.proxy.invoke = partial(self._invoke_proxy, services.proxy.invoke)
        wrapped = dict[str, Any]()
        for name, real in _find_aws_services().items():
            fake = getattr(services, name)
            if isinstance(real, type):
                wrapped[name] = partial(self._open_adapter, fake, real)
            else:
                wrap = self.wrap_function if callable(real) else self.wrap_adapter
                wrapped[name] = wrap(name, fake, partial(_create_real_service, name))
        return replace(services, **wrapped)

    def _open_adapter(self, open_fake: Callable[..., Any], real: type, *arguments: Any) -> Any:
        return self.wrap_adapter(real.__name__, open_fake(*arguments), partial(real, *arguments))

    def _create_proxy(self, *dependencies: Any) -> EtcdProxy:
        """Create the proxy function, and intercept those of its dependencies that are methods of the bucket."""
        bucket = self._world.bucket
        store = self.wrap_adapter("proxy_bucket", bucket, partial(_create_real_service, "snapshots"))
        return EtcdProxy(
            *(
                getattr(store, dependency.__name__)
                if getattr(dependency, "__self__", None) is bucket
                else dependency
                for dependency in dependencies
            )
        )

    def _invoke_proxy(self, invoke: Callable[..., Any], event: Mapping[str, Any], seconds: float) -> Any:
        agent_command = re.match(r"[A-Z_]*", strip_signature(event["told"].get("text", "")))
        operation = f"proxy.{event['do']}.{agent_command and agent_command[0]}".rstrip(".")
        call = self.wrap_function(operation, invoke, lambda: _create_real_services().proxy.invoke)
        response = call(event, seconds)
        if "answer" not in response and "a defect of the function" in str(response):
            self.proxy_defects.append(response["refused"])
        return response

    def _respond_to_command(
        self, respond: Callable[..., Document], region: str, service: str, operation: str, request: Document
    ) -> Document:
        call_fake, name = (
            partial(respond, region, service, operation, request),
            f"command.{service}.{operation}",
        )
        if operation == "invoke":
            name += f".{request['FunctionName'].rpartition('-')[2]}.{json.loads(request['Payload']).get('do', '')}"
        if kind := self._choose_error(name.rstrip("."), request, call_fake):
            self.failed_requests.append(operation)
            raise kind.build_error(service)
        return call_fake()

    def _choose_error(
        self, operation: str, arguments: object, call_fake: Callable[[], object]
    ) -> ErrorKind | None:
        """Return how this call fails, if it does. An unanswered call takes effect, and lasts until its timeout."""
        if not (fault := self.record_call(operation, arguments)):
            return None
        if fault.kind == ErrorKind.UNANSWERED:
            with suppress(EtcdResizeError, ClientError):
                call_fake()
            self._world.clock.sleep(aws.CLIENT_CONFIG.read_timeout)
        return fault.kind

    def _strikes(self, is_planned: Callable[[Mishap, str], bool], mishap: Mishap, instance: str) -> bool:
        """Return whether the fault, or the world's own plan, lets a request to an instance or its start fail."""
        host = self._world.hosts.get(instance)
        if host and self.record_call(mishap, host.name):
            self.failed_requests.append(mishap)
            return True
        return is_planned(mishap, instance)

    def record_call(self, operation: str, arguments: object) -> Fault | None:
        """Record an attempt of a call, and return the fault if that strikes it."""
        if self.before_call:
            self.before_call(operation, self._find_target(arguments))

        fault = self.fault
        if (
            not fault
            or fault.call.operation != operation
            or fault.call.target != self._find_target(arguments)
        ):
            return None
        return fault if fault.record_attempt(self._world.clock.now) else None

    def _find_target(self, arguments: object) -> str:
        """Return the target of a call. The snapshots of a quorum count as one, because clients keep writing."""
        target = find_target(arguments)
        is_new_snapshot = re.fullmatch(r"r\d+", target) and int(target[1:]) > self._newest_revision
        return "new" if is_new_snapshot else target
