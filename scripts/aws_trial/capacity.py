"""Check whether the trial fits into the account's quotas and plan, before anything is created."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize_cli.cloud.network import networks
from etcd_resize_cli.cloud.session import account_plan
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment import release_template
from etcd_resize_cli.deployment.checks import quota
from etcd_resize_cli.stack_parameters import StackParameters
from playground.client.account import PlaygroundError

ONE_VCPU_TYPE = "c6g.medium"
"""The instance type that the manual suggests for a low quota."""
MAX_MEMBERS = 3
"""The size to which the cluster grows if the quota allows it."""
MIN_INSTANCES = 2
"""The number of concurrent instances that the trial needs to replace the member of a cluster of one."""
MIN_CONCURRENCY = 10
"""The concurrent executions of Lambda that the trial needs, and that a new account is assumed to have."""


@dataclass(frozen=True)
class Layout:
    """The instance type of the trial's cluster, and the size to which the cluster grows."""

    instance_type: str
    peak_size: int = MAX_MEMBERS


def choose_layout(account: Account, stack: str) -> Layout:
    """Return a layout that the account can launch, or raise PlaygroundError if there is none.

    If three instances of the default type exceed the vCPU quota, choose a type with one vCPU, provided that the
    account's plan is known to allow it. Otherwise, choose fewer members. An unknown quota refuses nothing.
    """
    defaults = StackParameters(release_template.get_parameter_defaults())
    demand, usage = quota.Demand(defaults.instance_type, MAX_MEMBERS, 0, ()), None
    with suppress(BotoCoreError, ClientError):
        if quota.check_free_plan(account, demand.instance_type):
            raise PlaygroundError(
                f"The trial needs {demand.instance_type}, which this account's Free plan cannot launch in"
                f" {account.region}. Nothing was created."
            )
    with suppress(ClientError):
        usage = quota.read_vcpu_quota_usage(account, stack, demand)
    if usage is None or quota.fits_into_vcpu_quota(demand, usage):
        return Layout(demand.instance_type)
    instance_type, vcpus = demand.instance_type, usage.per_instance
    if _can_launch_one_vcpu_type(account):
        instance_type, vcpus = ONE_VCPU_TYPE, 1
    if (room := usage.free_vcpus // vcpus) >= MIN_INSTANCES:
        return Layout(instance_type, min(room, MAX_MEMBERS))
    raise PlaygroundError(
        f"The trial needs {MIN_INSTANCES * vcpus} vCPUs, and this account's quota in {usage.region} has"
        f" {usage.free_vcpus} of {usage.quota} left. Nothing was created. Raise EC2's quota {quota.QUOTA_CODE} in"
        " the Service Quotas console."
    )


def _can_launch_one_vcpu_type(account: Account) -> bool:
    """Return whether the account is known to be on the paid plan, in a region that offers the instance type."""
    with suppress(BotoCoreError, ClientError):
        if account_plan.read_account_plan(account) == "paid":
            return bool(networks.list_zones_offering_instance_type(account, ONE_VCPU_TYPE))
    return False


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
