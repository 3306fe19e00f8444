"""Check a change of the stack against the account's vCPU quota, and suggest what would fit instead.

CloudFormation launches all new instances of an update before it terminates an old one. A replacement therefore needs
vCPUs for both, and replacing all members needs twice the vCPUs of the cluster.
"""

from __future__ import annotations

import re
import shlex
from argparse import Namespace
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws import find_instances, parse_tags
from etcd_resize_cli import command_line
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.networks import list_zones_offering_instance_type
from etcd_resize_cli.deployment import preview

QUOTA_CODE = "L-1216C47A"
"""The quota "Running On-Demand Standard instances", which counts vCPUs. A new account can have as few as 5."""
STANDARD_FAMILY_PATTERN = re.compile(r"([acdhimrtz]|im|is)\d")
"""The instance types that count towards this quota."""
ONE_VCPU_TYPES = {"arm64": ("c6g.medium", "c7g.medium"), "x86_64": ("c7a.medium", "t2.small")}
"""Instance types with one vCPU and the 2 GiB of the default type, by architecture, in the order of preference."""
PUBLIC_IMAGE_PATTERN = re.compile(r"/aws/service/.*\b(arm64|amd64|x86_64)\b")
"""A public SSM parameter that has the architecture of its image in its name."""
REPLACING_PARAMETER_PATTERN = re.compile(r"\s*(SubnetIds|Members|Replace\d|AutomaticReplacement)\s*=")
"""A parameter that replaces members by itself, whichever members the command names."""

Parameters = Mapping[str, str]


@dataclass(frozen=True)
class Demand:
    """The instances that a change launches."""

    instance_type: str
    size: int
    """The number of members after the change."""
    previous_size: int
    """The number of members before the change, which is 0 for a new stack."""
    replaced: tuple[str, ...]
    """The names of the members that get a new instance."""

    @property
    def added_member_count(self) -> int:
        """Return the number of members that the change adds to the cluster."""
        return max(self.size - self.previous_size, 0)

    @property
    def launched_instance_count(self) -> int:
        """Return the number of instances that the change launches, for added and for replaced members."""
        return self.added_member_count + len(self.replaced)


@dataclass(frozen=True)
class Usage:
    """The quota of one region and what uses it, in vCPUs."""

    region: str
    quota: int
    by_cluster: int
    by_others: int
    per_instance: int
    """The vCPUs of each new instance."""

    @property
    def free_vcpus(self) -> int:
        """Return the number of vCPUs of the quota that no instance uses."""
        return max(self.quota - self.by_cluster - self.by_others, 0)


def compute_instances_to_launch(before: Parameters, after: Parameters) -> Demand:
    """Return the type and the number of the EC2 instances that a change of stack parameters launches.

    ``before`` is empty for a new stack. A new ``InstanceType`` alone launches nothing, because it applies only to
    new members.
    """
    size, previous_size = int(after["ClusterSize"]), int(before.get("ClusterSize", 0))
    staying = range(1, min(size, previous_size) + 1)
    cluster = after.get("ClusterName") or "etcd"
    replaced = tuple(
        f"{cluster}-{number}" for number in preview.find_replaced_member_numbers(before, after, staying)
    )
    return Demand(after["InstanceType"].strip(), size, previous_size, replaced)


def read_vcpu_quota_usage(account: Account, stack_name: str, demand: Demand) -> Usage | None:
    """Return the account's vCPU quota in the region, and the vCPUs that this cluster and other instances use.

    Return None if AWS does not report these numbers, or if the new instances are of a type that counts towards
    another quota.
    """
    if not STANDARD_FAMILY_PATTERN.match(demand.instance_type):
        return None
    response = account.client("service-quotas").get_service_quota(ServiceCode="ec2", QuotaCode=QUOTA_CODE)
    if (quota := response.get("Quota", {}).get("Value")) is None:
        return None
    ec2 = account.client("ec2")
    # Stopped instances use no quota. Spot instances and dedicated hosts have quotas of their own.
    running = [
        instance
        for instance in find_instances(ec2, {"instance-state-name": ["pending", "running"]})
        if STANDARD_FAMILY_PATTERN.match(instance["InstanceType"])
        and "InstanceLifecycle" not in instance
        and instance.get("Placement", {}).get("Tenancy") != "host"
    ]
    types = sorted({demand.instance_type, *(instance["InstanceType"] for instance in running)})
    vcpus = {
        described["InstanceType"]: described.get("VCpuInfo", {}).get("DefaultVCpus")
        for described in ec2.describe_instance_types(InstanceTypes=types)["InstanceTypes"]
    }
    if not all(vcpus.get(name) for name in types):
        return None
    by_cluster = by_others = 0
    for instance in running:
        owner = parse_tags(instance).get("aws:cloudformation:stack-name", "")
        if not re.fullmatch(rf"{re.escape(stack_name)}-Member\d-\w+", owner):
            by_others += vcpus[instance["InstanceType"]]
        elif demand.previous_size:  # What a failed creation has left is deleted before the next attempt.
            by_cluster += vcpus[instance["InstanceType"]]
    return Usage(account.region, int(quota), by_cluster, by_others, vcpus[demand.instance_type])


def fits_into_vcpu_quota(demand: Demand, usage: Usage) -> bool:
    """Return whether the vCPU quota has room for all instances that the change launches."""
    return demand.launched_instance_count * usage.per_instance <= usage.free_vcpus


def compute_recommended_vcpu_quota(demand: Demand, usage: Usage) -> int:
    """Return a vCPU quota that is large enough for this change, and for replacing all members at once later."""
    all_new = demand.size * usage.per_instance
    cluster = max(usage.by_cluster + demand.added_member_count * usage.per_instance, all_new)
    return usage.by_others + cluster + all_new


def find_single_vcpu_instance_type(account: Account, parameters: Parameters) -> str | None:
    """Return a single-vCPU instance type that can run the stack's AMI and is offered in all of the stack's subnets.

    Return None if there is no such type, or if the AWS calls fail.
    """
    ec2 = account.client("ec2")
    with suppress(BotoCoreError, ClientError):
        subnet_ids = [subnet.strip() for subnet in parameters["SubnetIds"].split(",") if subnet.strip()]
        subnets = ec2.describe_subnets(SubnetIds=subnet_ids)["Subnets"] if subnet_ids else []
        zones = {subnet["AvailabilityZone"] for subnet in subnets}
        for candidate in ONE_VCPU_TYPES.get(_read_image_architecture(account, parameters["ImageId"]), ()):
            if (offered := list_zones_offering_instance_type(account, candidate)) and zones <= {*offered}:
                return candidate
    return None


def _read_image_architecture(account: Account, image_parameter: str) -> str:
    """Return EC2's name for the architecture of the AMI in an SSM parameter, or an empty string if unknown."""
    if match := PUBLIC_IMAGE_PATTERN.match(image_parameter):
        return match[1].replace("amd64", "x86_64")
    image_id = account.client("ssm").get_parameter(Name=image_parameter)["Parameter"]["Value"]
    images = account.client("ec2").describe_images(ImageIds=[image_id])["Images"]
    return str(images[0].get("Architecture", "")) if images else ""


def describe_vcpu_shortage(
    demand: Demand, usage: Usage, one_vcpu_type: str | None, arguments: Namespace | None
) -> str:
    """Return a message that explains why a change exceeds the vCPU quota, and what the user can do instead.

    Each suggested command is on a line of its own. ``arguments`` is the user's command line. It is None if another
    tool, like sam, will make the change.
    """
    if not demand.previous_size:
        change = f"ClusterSize={demand.size} with {demand.instance_type}"
        alternative = _suggest_smaller_cluster(demand, usage, one_vcpu_type, arguments)
    elif demand.replaced:
        growth = f"growing to ClusterSize={demand.size} and " if demand.added_member_count else ""
        change = f"{growth}replacing {', '.join(demand.replaced)}"
        alternative = _suggest_replacing_fewer_members(demand, usage, arguments)
    else:
        change = f"ClusterSize={demand.size}"
        room = usage.free_vcpus // usage.per_instance
        alternative = f"There is room for ClusterSize={demand.previous_size + room}." if room else ""
    needed = f"{demand.launched_instance_count * usage.per_instance} {'more ' if demand.previous_size else ''}vCPUs"
    reason = " The old instances run until the new ones have joined." if demand.replaced else ""
    shortage = (
        f"{change} needs {needed}, and this account's quota in {usage.region} has {usage.free_vcpus} of"
        f" {usage.quota} left.{reason}"
    )
    request = (
        f"{'Or request' if alternative else 'Request'} a quota that also allows later replacements and upgrades, and"
        f" try again when AWS has granted it:\n  {_format_quota_increase_command(demand, usage, arguments)}"
    )
    return "\n".join(filter(None, (shortage, alternative, request)))


def describe_low_vcpu_headroom(demand: Demand, usage: Usage, arguments: Namespace | None) -> str:
    """Return a warning if the vCPU quota is too small to replace all members at once, or else an empty string."""
    if compute_recommended_vcpu_quota(demand, usage) <= usage.quota:
        return ""
    return (
        f"this account's quota of {usage.quota} vCPUs in {usage.region} leaves no room to replace all members at"
        " once, as upgrade, replace --all and RefreshDays do. To request enough, run:\n"
        f"  {_format_quota_increase_command(demand, usage, arguments)}"
    )


def _suggest_smaller_cluster(
    demand: Demand, usage: Usage, one_vcpu_type: str | None, arguments: Namespace | None
) -> str:
    """Return a message that suggests parameters with which a new cluster fits into the vCPU quota.

    It suggests a smaller instance type first, and fewer members only if necessary. Return an empty string if
    nothing fits.
    """
    overrides, description = {}, []
    room = usage.free_vcpus // usage.per_instance
    if one_vcpu_type and usage.per_instance > 1:
        room = usage.free_vcpus
        overrides["InstanceType"] = one_vcpu_type
        description.append(f"{one_vcpu_type}, which has one vCPU and 2 GiB of memory")
    if not room:
        return ""
    if room < demand.size:
        # An even size tolerates no more failures than the odd one below.
        size = room if room % 2 else room - 1
        overrides["ClusterSize"] = str(size)
        description.append(f"{size} members" if size > 1 else "one member, which tolerates no failure")
    introduction = f"The cluster fits with {', and with '.join(description)}"
    if arguments:
        return f"{introduction}:\n  {command_line.format_command_with_parameters(arguments, overrides)}"
    words = " ".join(f"{name}={value}" for name, value in overrides.items())
    return f"{introduction}. Add {words} at the end of the parameters, unless you have chosen your own."


def _suggest_replacing_fewer_members(demand: Demand, usage: Usage, arguments: Namespace | None) -> str:
    """Return a message with a ``replace`` command for only as many members as the vCPU quota allows.

    Return an empty string if no member fits, or if the user's command cannot be limited in this way.
    """
    room = usage.free_vcpus // usage.per_instance - demand.added_member_count
    if room <= 0 or not arguments or arguments.command != "replace":
        return ""
    if any(REPLACING_PARAMETER_PATTERN.match(word) for word in arguments.words):
        return ""
    return (
        f"There is room to replace {room} at a time. Begin with this command, then replace"
        f" {', '.join(demand.replaced[room:])}:\n"
        f"  {command_line.format_replace_command_for_members(arguments, demand.replaced[:room])}"
    )


def _format_quota_increase_command(demand: Demand, usage: Usage, arguments: Namespace | None) -> str:
    """Return the AWS CLI command that requests an increase of the vCPU quota to the recommended value."""
    profile = getattr(arguments, "profile", "")
    return (
        f"aws service-quotas request-service-quota-increase --region {usage.region} --service-code ec2"
        f" --quota-code {QUOTA_CODE} --desired-value {compute_recommended_vcpu_quota(demand, usage)}"
        + (f" --profile {shlex.quote(profile)}" if profile else "")
    )
