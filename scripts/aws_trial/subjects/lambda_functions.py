"""Probe and check Lambda's limits, its sandbox, its cold starts and its network interfaces."""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor
from statistics import median
from typing import Any

from botocore.exceptions import WaiterError

from etcd_resize.etcd.proxy_client import CHANGE_START_TIMEOUT_SECONDS
from scripts.aws_trial.checks import CheckResult, check_response_contains, measure_change_durations
from scripts.aws_trial.context import TrialContext, create_proxy_client
from scripts.aws_trial.observations import TrialObservations
from scripts.aws_trial.responses import ACCEPTED, call_and_describe_outcome

MEMORY_SIZES_MB = (3008, 10241)
"""Many new accounts refuse the first size. The second one is more than Lambda gives to an ordinary function."""
CONCURRENT_INVOCATIONS, SEQUENTIAL_INVOCATIONS = 5, 20
"""The numbers of concurrent and of sequential invocations whose duration is measured.

At most one of the concurrent invocations finds the function running, so the others cause cold starts.
"""
MAX_INTERFACE_DELETION_SECONDS = 45 * 60
"""The longest time for which AWS keeps the network interfaces of deleted functions, according to its users."""


def probe_lambda_memory_limit_error(lambda_: Any, function: str) -> str:
    """Increase a Lambda function's memory size until AWS refuses, and return the error message.

    Return ``ACCEPTED`` if AWS accepts all sizes in ``MEMORY_SIZES_MB``.
    """
    for size in MEMORY_SIZES_MB:
        response = call_and_describe_outcome(
            lambda_.update_function_configuration, FunctionName=function, MemorySize=size
        )
        if response != ACCEPTED:
            return response
        lambda_.get_waiter("function_updated_v2").wait(FunctionName=function)
    return ACCEPTED


def probe_repeated_subnet(lambda_: Any, function: str) -> str:
    """List a subnet twice in the VPC configuration of a Lambda function, and return AWS's response."""
    current = lambda_.get_function_configuration(FunctionName=function)["VpcConfig"]
    subnets = [*current["SubnetIds"], current["SubnetIds"][0]]
    response = call_and_describe_outcome(
        lambda_.update_function_configuration,
        FunctionName=function,
        VpcConfig={"SubnetIds": subnets, "SecurityGroupIds": current["SecurityGroupIds"]},
    )
    try:
        lambda_.get_waiter("function_updated_v2").wait(FunctionName=function)
    except WaiterError as error:
        return str(error.last_response.get("Configuration", {}).get("LastUpdateStatusReason", error))
    return response


def probe_lambda_sandbox(lambda_: Any, function: str) -> tuple[str, bool]:
    """Return how Lambda answers the function's call of ``fallocate``, and whether the function has shared memory."""
    response = json.load(
        lambda_.invoke(FunctionName=function, Payload=json.dumps({"sandbox": True}))["Payload"]
    )
    return str(response.get("fallocate", response)), bool(response.get("has_shared_memory"))


def measure_cold_and_warm_start_times(trial: TrialContext) -> None:
    """Record the response times of the proxy function for cold and warm starts."""
    members = create_proxy_client(trial.cluster_name)

    def time_invocation(_: int) -> float:
        begin = time.monotonic()
        members.can_resolve("localhost")
        return time.monotonic() - begin

    with ThreadPoolExecutor(CONCURRENT_INVOCATIONS) as pool:
        trial.facts.cold_start_seconds = max(pool.map(time_invocation, range(CONCURRENT_INVOCATIONS)))
    trial.facts.warm_start_seconds = median(map(time_invocation, range(SEQUENTIAL_INVOCATIONS)))


def check_repeated_subnet_accepted(facts: TrialObservations) -> CheckResult | None:
    response = facts.repeated_subnet
    return None if response is None else (response == ACCEPTED, response)


def check_memory_refusal(facts: TrialObservations) -> CheckResult | None:
    return check_response_contains(facts.memory_refusal, "'MemorySize' value failed to satisfy constraint")


def check_sandbox_matches_playground(facts: TrialObservations) -> CheckResult | None:
    if facts.sandbox is None:
        return None
    fallocate, has_shared_memory = facts.sandbox
    details = f"fallocate: {fallocate}; shared memory: {'yes' if has_shared_memory else 'no'}"
    return fallocate == "EPERM" and not has_shared_memory, details


def check_lambda_and_security_group_deletion_time(facts: TrialObservations) -> CheckResult | None:
    """Check that AWS deleted each Lambda function and security group within 45 minutes.

    Both kinds of deletion have to wait for the network interfaces of the functions.
    """
    durations = measure_change_durations(
        facts, {"AWS::Lambda::Function", "AWS::EC2::SecurityGroup"}, "DELETE"
    )
    return (
        (max(durations) <= MAX_INTERFACE_DELETION_SECONDS, f"the longest took {max(durations):.0f} s")
        if durations
        else None
    )


def check_cold_start_time(facts: TrialObservations) -> CheckResult | None:
    if facts.cold_start_seconds is None or facts.warm_start_seconds is None:
        return None
    details = (
        f"{facts.cold_start_seconds:.2f} s for the slowest cold start,"
        f" {facts.warm_start_seconds:.3f} s for a warm start"
    )
    return (facts.cold_start_seconds < CHANGE_START_TIMEOUT_SECONDS, details)
