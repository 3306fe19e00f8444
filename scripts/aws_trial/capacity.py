"""Check whether the trial fits into the account's quotas, before anything is created."""

from __future__ import annotations

from contextlib import suppress

from botocore.exceptions import ClientError

from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.deployment import quota, release_template
from playground.client.account import PlaygroundError

MAX_MEMBERS = 3
"""The maximum number of concurrent instances. The trial replaces a member only in a cluster of one."""
MIN_CONCURRENCY = 10
"""The concurrent executions of Lambda that the trial needs, and that a new account is assumed to have."""


def choose_instance_type(account: Account, stack: str) -> str:
    """Return the instance type for the trial's cluster, preferably the template's default.

    If the default exceeds the account's vCPU quota, return a type with one vCPU. Raise PlaygroundError if neither
    fits. If AWS does not report the quota, return the default.
    """
    defaults = release_template.get_parameter_defaults()
    default = defaults["InstanceType"]
    demand = build_peak_instance_demand(default)
    try:
        usage = quota.read_vcpu_quota_usage(account, stack, demand)
    except ClientError:
        return default
    if usage is None or quota.fits_into_vcpu_quota(demand, usage):
        return default
    smaller = quota.find_single_vcpu_instance_type(account, {**defaults, "SubnetIds": ""})
    if smaller and usage.free_vcpus >= MAX_MEMBERS:
        return smaller
    needed = MAX_MEMBERS * (1 if smaller else usage.per_instance)
    raise PlaygroundError(
        f"The trial needs {needed} vCPUs, and this account's quota in {usage.region}"
        f" has {usage.free_vcpus} of {usage.quota}"
        f" left. Nothing was created. Raise EC2's quota {quota.QUOTA_CODE} in the Service Quotas console, or choose"
        " another region."
    )


def build_peak_instance_demand(instance_type: str, previous_size: int = 0) -> quota.Demand:
    """Describe the most EC2 instances that the trial runs at once, as input for the vCPU quota check."""
    return quota.Demand(instance_type, MAX_MEMBERS, previous_size, ())


def get_and_validate_lambda_concurrency_limit(account: Account) -> int | None:
    """Return Lambda's concurrency limit, or None if it is unknown. Raise PlaygroundError if it is too low."""
    limit: int | None = None
    with suppress(ClientError):
        settings = account.client("lambda").get_account_settings()
        limit = settings.get("AccountLimit", {}).get("ConcurrentExecutions")
    if limit is not None and limit < MIN_CONCURRENCY:
        raise PlaygroundError(
            f"The trial needs {MIN_CONCURRENCY} concurrent executions of Lambda, and this account allows {limit}."
            " Nothing was created. Raise this quota in the Service Quotas console."
        )
    return limit
