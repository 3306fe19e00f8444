"""Simulate the synchronous invocations of Lambda."""

from __future__ import annotations

import io
import json
from collections.abc import Callable

from etcd_resize.errors import EtcdResizeError
from tests.support.account.services import Document, build_error
from tests.support.fakes.services.lambda_limit import LambdaTimeout


class LambdaService:
    def __init__(self) -> None:
        self.functions: dict[str, Callable[[Document], object]] = {}
        """The handlers by function name. An exception that is not one of the product's errors fails the test."""

    def get_function_configuration(self, request: Document) -> Document:
        if request["FunctionName"] not in self.functions:
            raise build_error(
                "ResourceNotFoundException", f"Function not found: {request['FunctionName']}", 404
            )
        return {"FunctionName": request["FunctionName"]}

    def invoke(self, request: Document) -> Document:
        self.get_function_configuration(request)
        try:
            reply = self.functions[request["FunctionName"]](json.loads(request["Payload"]))
        except LambdaTimeout:
            failure = {"errorMessage": "Task timed out after 900.00 seconds", "errorType": "Sandbox.Timedout"}
        except EtcdResizeError as error:
            failure = {"errorMessage": str(error), "errorType": type(error).__name__}
        else:
            return {"Payload": io.BytesIO(json.dumps(reply).encode())}
        return {"FunctionError": "Unhandled", "Payload": io.BytesIO(json.dumps(failure).encode())}
