"""Look up whether the account is on AWS's Free plan, and which instance types that plan can launch."""

from __future__ import annotations

from typing import Literal

from etcd_resize.aws import paginate
from etcd_resize_cli.cloud.session.account import Account

Plan = Literal["free", "paid", "unknown"]
PLAN_BY_API_NAME: dict[str, Plan] = {"FREE": "free", "PAID": "paid"}


def read_account_plan(account: Account) -> Plan:
    """Return the account's plan. Raise boto3's error if access is denied, or if AWS has no plan on record."""
    state = account.client("freetier").get_account_plan_state()
    return PLAN_BY_API_NAME.get(state.get("accountPlanType"), "unknown")


def requires_paid_plan(account: Account, instance_type: str) -> bool:
    """Return whether EC2 states that an instance type is not eligible for the Free Tier."""
    response = account.client("ec2").describe_instance_types(InstanceTypes=[instance_type])
    return any(described.get("FreeTierEligible") is False for described in response["InstanceTypes"])


def list_free_plan_types(account: Account) -> list[str]:
    """Return the instance types that an account on the Free plan can launch in this region."""
    eligible = [{"Name": "free-tier-eligible", "Values": ["true"]}]
    types = paginate(account.client("ec2"), "describe_instance_types", "InstanceTypes", Filters=eligible)
    return sorted(described["InstanceType"] for described in types)
