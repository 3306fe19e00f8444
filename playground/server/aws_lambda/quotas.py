"""Enforce Lambda's quotas for memory and concurrency.

The control files `lambda-memory` and `lambda-concurrency` lower these quotas.

At the concurrency limit, Lambda rejects a synchronous invocation with status 429. It queues an asynchronous event,
such as one from CloudFormation or from a schedule, and retries it with exponential backoff
(https://docs.aws.amazon.com/lambda/latest/dg/invocation-async-error-handling.html).
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from playground.server import internals, limits
from playground.server.internals import Record

DEFAULT_MAX_MEMORY_MB, DEFAULT_CONCURRENCY_QUOTA = 10240, 1000
MIN_UNRESERVED_CONCURRENCY = 100
"""The concurrency that must stay unreserved. An account with a lower quota cannot reserve any."""
FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS, MAX_EVENT_AGE_SECONDS = 1.0, 300.0, 6 * 3600

is_synchronous: ContextVar[bool] = ContextVar("is_synchronous", default=False)
"""Whether a caller waits for the current invocation. `faults.py` sets this for each request."""


def install_quotas(control_dir: Path) -> None:
    """Patch ministack to enforce Lambda's memory and concurrency quotas.

    The quotas are read from files in `control_dir`. They apply to Lambda's API and to the functions that a stack
    deploys.
    """
    _enforce_memory_and_reservation_quotas(control_dir)
    _enforce_concurrency_quota(control_dir)


def _read_concurrency_quota(control_dir: Path) -> int:
    return limits.read_control_number(control_dir, "lambda-concurrency", DEFAULT_CONCURRENCY_QUOTA)


def _find_quota_violation(control_dir: Path, name: str, configuration: Record) -> tuple[str, str] | None:
    """Return AWS's error code and message if a function's memory or reserved concurrency exceeds the quota.

    Return None if the configuration is allowed.
    """
    max_memory = limits.read_control_number(control_dir, "lambda-memory", DEFAULT_MAX_MEMORY_MB)
    if int(configuration.get("MemorySize", 0)) > max_memory:
        message = (
            "'MemorySize' value failed to satisfy constraint:"
            f" Member must have value less than or equal to {max_memory}"
        )
        return "ValidationException", message
    quota = _read_concurrency_quota(control_dir)
    minimum = min(quota, MIN_UNRESERVED_CONCURRENCY)
    functions = internals.lambda_svc._functions.items()
    reserved = sum(int(function.get("concurrency") or 0) for other, function in functions if other != name)
    requested = int(configuration.get("ReservedConcurrentExecutions", 0))
    if requested and quota - reserved - requested < minimum:
        message = (
            "Specified ReservedConcurrentExecutions for function decreases account's UnreservedConcurrentExecution"
            f" below its minimum value of [{minimum}]."
        )
        return "InvalidParameterValueException", message
    return None


def _enforce_memory_and_reservation_quotas(control_dir: Path) -> None:
    """Patch ministack to reject a Lambda function whose memory or reserved concurrency exceeds the quota."""
    service = internals.lambda_svc
    handler = internals.provisioners._RESOURCE_HANDLERS["AWS::Lambda::Function"]
    create, update = handler["create"], handler["update"]

    def guard_action(action: Callable[..., Any]) -> Callable[..., Any]:
        def run_if_allowed(*arguments: Any) -> Any:
            *name, configuration = arguments
            violation = _find_quota_violation(control_dir, "".join(name), configuration)
            return service.error_response_json(*violation, 400) if violation else action(*arguments)

        return run_if_allowed

    def validate(name: str, properties: Record) -> None:
        if violation := _find_quota_violation(control_dir, name, properties):
            raise ValueError(f"{violation[1]} (Service: Lambda, Status Code: 400)")

    def create_if_allowed(logical: str, properties: Record, stack: str) -> Any:
        validate("", properties)
        return create(logical, properties, stack)

    def update_if_allowed(physical: str, old: Record, properties: Record, *args: Any, **kwargs: Any) -> Any:
        validate(physical, properties)
        return update(physical, old, properties, *args, **kwargs)

    handler |= {"create": create_if_allowed, "update": update_if_allowed}
    for action in ("_create_function", "_update_config", "_put_function_concurrency"):
        setattr(service, action, guard_action(getattr(service, action)))


def _enforce_concurrency_quota(control_dir: Path) -> None:
    """Patch ministack to throttle Lambda invocations that exceed the account's concurrency quota.

    A throttled asynchronous event is retried with exponential backoff. ministack would drop the event.
    """
    service = internals.lambda_svc
    execute, describe_account = service._execute_function, service._get_account_settings

    def execute_within_quota(function: Record, event: object) -> Record:
        deadline, backoff = time.monotonic() + MAX_EVENT_AGE_SECONDS, FIRST_BACKOFF_SECONDS
        while True:
            service._ACCOUNT_CONCURRENCY_CAP = _read_concurrency_quota(control_dir)
            result: Record = execute(function, event)
            if not result.get("throttle"):
                return result
            if is_synchronous.get() or time.monotonic() + backoff > deadline:
                return {**result, "body": {**result["body"], "message": "Rate Exceeded."}}
            time.sleep(backoff)
            backoff = min(2 * backoff, MAX_BACKOFF_SECONDS)

    def describe_account_with_quota() -> Any:
        service._ACCOUNT_CONCURRENCY_CAP = _read_concurrency_quota(control_dir)
        return describe_account()

    service._execute_function, service._get_account_settings = (
        execute_within_quota,
        describe_account_with_quota,
    )
