"""Probe and check the account's quotas, and the instance type that the manual suggests for a low one."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from botocore.exceptions import ClientError

from etcd_resize.aws.ec2 import Instances
from etcd_resize_cli.deployment.checks.quota import QUOTA_CODE, Demand, read_vcpu_quota_usage
from etcd_resize_cli.deployment.release_template import get_parameter_defaults
from scripts.aws_trial.capacity import MIN_CONCURRENCY
from scripts.aws_trial.checks import CheckResult
from scripts.aws_trial.context import TrialContext
from scripts.aws_trial.observations import TrialObservations
from scripts.aws_trial.subjects.ec2_instances import DEFAULT_VOLUME_GIB

ONE_VCPU_MEMORY_MIB = 2048
"""The memory that the default instance type has, and that the one for a low quota needs, too."""


def get_vcpus_and_memory_by_instance_type(ec2: Any, names: Iterable[str]) -> dict[str, tuple[int, int]]:
    """Return the vCPUs and the memory in MiB of each instance type. A value that EC2 omits is 0."""
    sizes = {}
    for name in names:
        # EC2 rejects the whole request if the region does not offer one of the types.
        with suppress(ClientError):
            for description in ec2.describe_instance_types(InstanceTypes=[name])["InstanceTypes"]:
                vcpus = description.get("VCpuInfo", {}).get("DefaultVCpus", 0)
                sizes[name] = vcpus, description.get("MemoryInfo", {}).get("SizeInMiB", 0)
    return sizes


def observe_quota_and_image_size(trial: TrialContext) -> None:
    """Record the vCPU quota, its use while the cluster has its peak size, and the size of the default image."""
    quota = trial.account.client("service-quotas").get_service_quota(ServiceCode="ec2", QuotaCode=QUOTA_CODE)
    image = trial.account.client("ssm").get_parameter(Name=get_parameter_defaults()["ImageId"])["Parameter"][
        "Value"
    ]
    trial.facts.limits = int(quota["Quota"]["Value"]), Instances().describe_image(image).size
    demand = Demand(trial.layout.instance_type, trial.layout.peak_size, trial.layout.peak_size, ())
    trial.facts.usage = read_vcpu_quota_usage(trial.account, trial.cluster_name, demand)


def check_quota_and_image_size(facts: TrialObservations) -> CheckResult | None:
    if facts.limits is None:
        return None
    vcpus, gib = facts.limits
    return (vcpus > 0 and 0 < gib <= DEFAULT_VOLUME_GIB, f"{vcpus} vCPUs; the image needs {gib} GiB")


def check_members_count_towards_vcpu_quota(facts: TrialObservations) -> CheckResult | None:
    if (usage := facts.usage) is None:
        return None
    is_counted = usage.by_cluster == facts.peak_size * usage.per_instance
    shown = f"the quota is {usage.quota}; the members use {usage.by_cluster}, and others {usage.by_others}"
    return (is_counted and usage.by_cluster + usage.by_others <= usage.quota, shown)


def check_lambda_concurrency_sufficient(facts: TrialObservations) -> CheckResult | None:
    limit = facts.concurrency
    return None if limit is None else (limit >= MIN_CONCURRENCY, f"it allows {limit}")


def check_small_instance_types_have_one_vcpu(facts: TrialObservations) -> CheckResult | None:
    counts = {name: vcpus for name, (vcpus, _) in facts.one_vcpu_types.items()}
    details = ", ".join(f"{name} has {vcpus}" for name, vcpus in counts.items())
    return (set(counts.values()) == {1}, details) if counts else None


def check_small_instance_types_have_2_gib(facts: TrialObservations) -> CheckResult | None:
    sizes = {name: mib for name, (_, mib) in facts.one_vcpu_types.items()}
    details = ", ".join(f"{name} has {mib} MiB" for name, mib in sizes.items())
    return (set(sizes.values()) == {ONE_VCPU_MEMORY_MIB}, details) if sizes else None
