"""Enforce Lambda's quotas for memory and concurrency. The orders `lambda-memory` and `lambda-concurrency` lower them.

At the concurrency limit, Lambda answers a synchronous invocation with status 429. It keeps an asynchronous event, such
as one from CloudFormation or from a schedule, and retries it with exponential backoff
(https://docs.aws.amazon.com/lambda/latest/dg/invocation-async-error-handling.html).
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from playground.server import limits, parts
from playground.server.stack import Record

USUAL_MEMORY_MB, USUAL_CONCURRENCY = 10240, 1000
USUAL_UNRESERVED = 100
"""The concurrency that must stay unreserved. An account with a lower quota cannot reserve any."""
FIRST_BACKOFF_SECONDS, LONGEST_BACKOFF_SECONDS, EVENT_AGE_SECONDS = 1.0, 300.0, 6 * 3600

is_synchronous: ContextVar[bool] = ContextVar("is_synchronous", default=False)
"""Whether a caller waits for the current invocation. `invocations.py` sets this for each request."""


def install(control: Path) -> None:
    """Make Lambda's API and CloudFormation's functions obey the orders in this folder."""
    _limit_configuration(control)
    _limit_concurrency(control)


def _read_concurrency(control: Path) -> int:
    return limits.read_number(control, "lambda-concurrency", USUAL_CONCURRENCY)


def _find_violation(control: Path, name: str, configuration: Record) -> tuple[str, str] | None:
    """Return AWS's error code and message if the account does not allow this configuration of a function."""
    most = limits.read_number(control, "lambda-memory", USUAL_MEMORY_MB)
    if int(configuration.get("MemorySize", 0)) > most:
        return (
            "ValidationException",
            f"'MemorySize' value failed to satisfy constraint: Member must have value less than or equal to {most}",
        )
    quota = _read_concurrency(control)
    minimum = min(quota, USUAL_UNRESERVED)
    functions = parts.lambda_svc._functions.items()
    reserved = sum(int(function.get("concurrency") or 0) for other, function in functions if other != name)
    requested = int(configuration.get("ReservedConcurrentExecutions", 0))
    if requested and quota - reserved - requested < minimum:
        message = (
            "Specified ReservedConcurrentExecutions for function decreases account's UnreservedConcurrentExecution"
            f" below its minimum value of [{minimum}]."
        )
        return "InvalidParameterValueException", message
    return None


def _limit_configuration(control: Path) -> None:
    """Refuse too much memory and too much reserved concurrency, when a function is created and when it is updated."""
    service = parts.lambda_svc
    handler = parts.provisioners._RESOURCE_HANDLERS["AWS::Lambda::Function"]
    create, update = handler["create"], handler["update"]

    def guard_action(action: Callable[..., Any]) -> Callable[..., Any]:
        def run_if_allowed(*arguments: Any) -> Any:
            *name, configuration = arguments
            violation = _find_violation(control, "".join(name), configuration)
            return service.error_response_json(*violation, 400) if violation else action(*arguments)

        return run_if_allowed

    def validate(name: str, properties: Record) -> None:
        if violation := _find_violation(control, name, properties):
            raise ValueError(f"{violation[1]} (Service: Lambda, Status Code: 400)")

    def create_if_allowed(logical: str, properties: Record, stack: str) -> Any:
        validate("", properties)
        return create(logical, properties, stack)

    def update_if_allowed(physical: str, old: Record, properties: Record, *others: Any, **named: Any) -> Any:
        validate(physical, properties)
        return update(physical, old, properties, *others, **named)

    handler |= {"create": create_if_allowed, "update": update_if_allowed}
    for action in ("_create_function", "_update_config", "_put_function_concurrency"):
        setattr(service, action, guard_action(getattr(service, action)))


def _limit_concurrency(control: Path) -> None:
    """Give ministack the quota, and retry throttled asynchronous events, which ministack would drop."""
    service = parts.lambda_svc
    execute, describe_account = service._execute_function, service._get_account_settings

    def execute_within_quota(function: Record, event: object) -> Record:
        deadline, backoff = time.monotonic() + EVENT_AGE_SECONDS, FIRST_BACKOFF_SECONDS
        while True:
            service._ACCOUNT_CONCURRENCY_CAP = _read_concurrency(control)
            result: Record = execute(function, event)
            if not result.get("throttle"):
                return result
            if is_synchronous.get() or time.monotonic() + backoff > deadline:
                return {**result, "body": {**result["body"], "message": "Rate Exceeded."}}
            time.sleep(backoff)
            backoff = min(2 * backoff, LONGEST_BACKOFF_SECONDS)

    def describe_account_with_quota() -> Any:
        service._ACCOUNT_CONCURRENCY_CAP = _read_concurrency(control)
        return describe_account()

    service._execute_function, service._get_account_settings = (
        execute_within_quota,
        describe_account_with_quota,
    )
