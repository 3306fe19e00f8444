"""Give the command botocore's real clients, paginators and waiters, whose calls end in a function instead of AWS.

botocore validates each request against the model of its service. Nothing is serialized, signed or retried, so the tests
of retries use ``tests/support/fakes/services/scripted_aws.py``.
"""

from __future__ import annotations

import copy
from collections.abc import Callable
from functools import cache, partial
from types import SimpleNamespace
from typing import Any

from boto3.session import Session
from botocore import xform_name
from botocore.credentials import Credentials
from botocore.exceptions import BotoCoreError, ClientError, ParamValidationError
from botocore.handlers import handle_copy_source_param
from botocore.hooks import HierarchicalEmitter
from botocore.validate import validate_parameters

from tests.support.account.services import Document

Responder = Callable[[str, str, str, Document], Document]
"""Returns the response for a region, a service, an operation and a request."""


class FakeSession:
    """A stand-in for ``boto3.Session``, which would need far longer to create its clients than a command runs."""

    def __init__(self, region: str, credentials: Credentials, respond: Responder) -> None:
        self.region_name, self.events = region, HierarchicalEmitter()
        self._credentials, self._respond = credentials, respond

    def get_credentials(self) -> Credentials:
        return self._credentials

    def client(self, service: str, region_name: str, config: object) -> Any:
        prototype = _create_prototype(service, region_name)
        client = object.__new__(type(prototype))
        vars(client).update(vars(prototype), meta=copy.copy(prototype.meta))
        client.meta.events = self.events
        # The command sets the options of the socket here. Without a real endpoint, no request can leave the process.
        client._endpoint = SimpleNamespace(http_session=SimpleNamespace(_socket_options=[]))
        client._make_api_call = partial(self._make_api_call, client, region_name)
        client.get_paginator = partial(_bind_paginator, prototype, client)
        return client

    def _make_api_call(self, client: Any, region: str, operation: str, request: Document) -> Document:
        model = client.meta.service_model.operation_model(operation)
        service, context = model.service_model.service_name, Document()
        self.events.emit(f"before-parameter-build.{service}", params=request, model=model, context=context)
        handle_copy_source_param(request)
        try:
            validate_parameters(request, model.input_shape)
            return self._respond(region, service, xform_name(operation), request)
        except (
            ParamValidationError
        ) as error:  # The command would take this for the failure of an optional check.
            raise AssertionError(f"the request for {operation} is invalid: {error}") from error
        except BotoCoreError as error:
            self.events.emit(f"after-call-error.{service}", exception=error, context=context)
            raise
        except ClientError as error:
            response = copy.deepcopy(error.response)

        if model.http["method"] == "HEAD" and response["Error"]["Code"] == "AccessDenied":
            response["Error"] = {"Code": "403", "Message": "Forbidden"}  # The response has no body.

        self.events.emit(
            f"after-call.{service}",
            http_response=SimpleNamespace(),
            parsed=response,
            model=model,
            context=context,
        )
        raise client.exceptions.from_code(response["Error"]["Code"])(response, operation)


@cache
def _create_real_session() -> Session:
    return Session("fake", "fake")


@cache
def _create_prototype(service: str, region: str) -> Any:
    client = _create_real_session().client(service, region)
    client.get_paginator = cache(client.get_paginator)
    return client


def _bind_paginator(prototype: Any, client: Any, operation: str) -> Any:
    paginator = copy.copy(prototype.get_paginator(operation))
    paginator._method = getattr(client, operation)
    return paginator
