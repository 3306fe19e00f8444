"""Check a change of the stack against the account's vCPU quota and plan, and suggest what would fit instead.

CloudFormation launches all new instances of an update before it terminates an old one. A replacement therefore needs
vCPUs for both, and replacing all members needs twice the vCPUs of the cluster.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws import find_instances, parse_tags
from etcd_resize.cloudformation.schemas import MAX_CLUSTER_SIZE
from etcd_resize.model.formats.text import format_command
from etcd_resize_cli.cloud.network.networks import list_zones_offering_instance_type
from etcd_resize_cli.cloud.session import account_plan
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.background import start_read
from etcd_resize_cli.command_line.corrections import CommandLine
from etcd_resize_cli.deployment.messages import change_set_summary
from etcd_resize_cli.stack_parameters import StackParameters

QUOTA_CODE = "L-1216C47A"
"""The quota "Running On-Demand Standard instances", which counts vCPUs. A new account can have as few as 5."""
STANDARD_FAMILY_PATTERN = re.compile(r"([acdhimrtz]|im|is)\d")
"""The instance types that count towards this quota."""
ONE_VCPU_TYPES = {"arm64": ("c6g.medium", "c7g.medium"), "x86_64": ("c7a.medium", "t2.small")}
"""Instance types with one vCPU and the 2 GiB of the default type, by architecture, in the order of preference."""
FREE_PLAN_TYPES = {"arm64": ("t4g.small",), "x86_64": ("t3.small", "c7i-flex.large")}
"""Instance types with at least 2 GiB that are suggested on the Free plan, provided that EC2 lists them as eligible."""
PUBLIC_IMAGE_PATTERN = re.compile(r"/aws/service/.*\b(arm64|amd64|x86_64)\b")
"""A public SSM parameter that has the architecture of its image in its name."""
REPLACING_PARAMETER_PATTERN = re.compile(r"\s*(SubnetIds|Members|Replace\d|AutomaticReplacement)\s*=")
"""A parameter that replaces members by itself, whichever members the command names."""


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


@dataclass(frozen=True)
class SmallerType:
    """An instance type with one vCPU that suits a new stack."""

    name: str
    is_allowed: bool | None
    """Whether the account's plan can launch the type, or None if that is unknown."""


def compute_instances_to_launch(before: StackParameters, after: StackParameters) -> Demand:
    """Return the type and the number of the EC2 instances that a change of stack parameters launches.

    ``before`` is empty for a new stack. A new ``InstanceType`` alone launches nothing, because it applies only to
    new members.
    """
    size = after.size
    previous_size = len(before.member_names)
    staying = range(1, min(size, previous_size) + 1)
    replaced = tuple(
        map(after.format_member_name, change_set_summary.find_replaced_member_numbers(before, after, staying))
    )
    return Demand(after.instance_type, size, previous_size, replaced)


def read_vcpu_quota_usage(account: Account, stack_name: str, demand: Demand) -> Usage | None:
    """Return the account's vCPU quota in the region, and the vCPUs that this cluster and other instances use.

    Return None if AWS does not report these numbers, or if the new instances are of a type that counts towards
    another quota.
    """
    if not STANDARD_FAMILY_PATTERN.match(demand.instance_type):
        return None

    ec2 = account.client("ec2")
    get_instances = start_read(find_instances, ec2, {"instance-state-name": ["pending", "running"]})
    response = account.client("service-quotas").get_service_quota(ServiceCode="ec2", QuotaCode=QUOTA_CODE)
    if (quota := response.get("Quota", {}).get("Value")) is None:
        return None

    # Stopped instances use no quota. Spot instances and dedicated hosts have quotas of their own.
    running = [
        instance
        for instance in get_instances()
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


def find_single_vcpu_instance_type(account: Account, parameters: StackParameters) -> SmallerType | None:
    """Return a single-vCPU instance type that suits the stack, or None if none is known."""
    if not (name := _find_suitable_instance_type(account, parameters, ONE_VCPU_TYPES)):
        return None
    with suppress(BotoCoreError, ClientError):
        plan = account_plan.read_account_plan(account)
        if plan == "paid" or name in account_plan.list_free_plan_types(account):
            return SmallerType(name, is_allowed=True)
        if plan == "free":
            return SmallerType(name, is_allowed=False)
    return SmallerType(name, is_allowed=None)


def _find_suitable_instance_type(
    account: Account, parameters: StackParameters, candidates: Mapping[str, Sequence[str]]
) -> str | None:
    """Return the first candidate for the AMI's architecture that is offered in all of the stack's subnets.

    Return None if there is no such type, or if the AWS calls fail.
    """
    ec2 = account.client("ec2")
    with suppress(BotoCoreError, ClientError):
        subnets = ec2.describe_subnets(SubnetIds=parameters.subnets)["Subnets"] if parameters.subnets else []
        zones = {subnet["AvailabilityZone"] for subnet in subnets}
        for candidate in candidates.get(read_image_architecture(account, parameters.image_parameter), ()):
            if (offered := list_zones_offering_instance_type(account, candidate)) and zones <= set(offered):
                return candidate
    return None


def read_image_architecture(account: Account, image_parameter: str) -> str:
    """Return EC2's name for the architecture of the AMI in an SSM parameter, or an empty string if unknown."""
    if match := PUBLIC_IMAGE_PATTERN.match(image_parameter):
        return match[1].replace("amd64", "x86_64")
    image_id = account.client("ssm").get_parameter(Name=image_parameter)["Parameter"]["Value"]
    images = account.client("ec2").describe_images(ImageIds=[image_id])["Images"]
    return str(images[0].get("Architecture", "")) if images else ""


def check_free_plan(
    account: Account,
    stack_name: str,
    demand: Demand,
    parameters: StackParameters,
    command_line: CommandLine | None,
) -> str:
    """Return an error message with advice if the Free plan excludes the instance type, or else an empty string.

    An unknown plan refuses nothing. The layout that is suggested for a new stack also fits into the vCPU quota.
    """
    if not account_plan.requires_paid_plan(account, demand.instance_type):
        return ""
    if account_plan.read_account_plan(account) != "free":
        return ""

    eligible = account_plan.list_free_plan_types(account)
    layout = ""
    candidates = {
        architecture: [name for name in names if name in eligible]
        for architecture, names in FREE_PLAN_TYPES.items()
    }
    if not demand.previous_size and (name := _find_suitable_instance_type(account, parameters, candidates)):
        room = demand.size
        with suppress(BotoCoreError, ClientError):
            if usage := read_vcpu_quota_usage(account, stack_name, replace(demand, instance_type=name)):
                room = usage.free_vcpus // usage.per_instance
        layout = _suggest_layout(demand, room, command_line, name)

    advice = layout or "Choose an InstanceType from this list that has the architecture of the image."
    return (
        f"This account is on AWS's Free plan, which cannot launch {demand.instance_type}. It allows only these"
        f" instance types: {', '.join(eligible) or 'none in this region'}.\n{advice}\n"
        "Or upgrade to the paid plan, and try again. You cannot undo this, and AWS then bills what your credits do"
        " not cover:\n"
        f"  aws freetier upgrade-account-plan --region {account.region} --account-plan-type PAID"
        f"{_format_profile_option(command_line)}"
    )


def describe_vcpu_shortage(
    demand: Demand, usage: Usage, one_vcpu_type: SmallerType | None, command_line: CommandLine | None
) -> str:
    """Return a message that explains why a change exceeds the vCPU quota, and what the user can do instead.

    Each suggested command is on a line of its own. ``command_line`` is None if another
    tool, like sam, will make the change.
    """
    if not demand.previous_size:
        change = f"ClusterSize={demand.size} with {demand.instance_type}"
        alternative = _suggest_smaller_cluster(demand, usage, one_vcpu_type, command_line)
    elif demand.replaced:
        growth = f"growing to ClusterSize={demand.size} and " if demand.added_member_count else ""
        change = f"{growth}replacing {', '.join(demand.replaced)}"
        alternative = _suggest_replacing_fewer_members(demand, usage, command_line)
    else:
        change = f"ClusterSize={demand.size}"
        size = _round_down_to_odd(demand.previous_size + usage.free_vcpus // usage.per_instance)
        alternative = f"There is room for ClusterSize={size}." if size > demand.previous_size else ""

    needed = f"{demand.launched_instance_count * usage.per_instance} {'more ' if demand.previous_size else ''}vCPUs"
    reason = " The old instances run until the new ones have joined." if demand.replaced else ""
    shortage = (
        f"{change} needs {needed}, and this account's quota in {usage.region} has {usage.free_vcpus} of"
        f" {usage.quota} left.{reason}"
    )
    request = (
        f"{'Or request' if alternative else 'Request'} a quota that also allows later replacements and upgrades, and"
        f" try again when AWS has granted it:\n  {_format_quota_increase_command(demand, usage, command_line)}"
    )

    return "\n".join(filter(None, (shortage, alternative, request)))


def describe_low_vcpu_headroom(demand: Demand, usage: Usage, command_line: CommandLine | None) -> str:
    """Return a warning if the vCPU quota is too small to replace all members at once, or else an empty string."""
    if compute_recommended_vcpu_quota(demand, usage) <= usage.quota:
        return ""
    largest_size = max((usage.quota - usage.by_others) // usage.per_instance, demand.size)
    growth = (
        f" The cluster cannot grow beyond ClusterSize={largest_size}."
        if largest_size < MAX_CLUSTER_SIZE
        else ""
    )
    return (
        f"this account's quota of {usage.quota} vCPUs in {usage.region} leaves no room to replace all members at"
        f" once, as upgrade, replace --all and RefreshDays do.{growth} To request enough, run:\n"
        f"  {_format_quota_increase_command(demand, usage, command_line)}"
    )


def _suggest_smaller_cluster(
    demand: Demand, usage: Usage, one_vcpu_type: SmallerType | None, command_line: CommandLine | None
) -> str:
    """Return a message that suggests parameters with which a new cluster fits into the vCPU quota.

    It suggests a smaller instance type first, and fewer members only if necessary. Return an empty string if
    nothing fits. If the account's plan is unknown, the message has a suggestion for each plan.
    """
    fewer_members = _suggest_layout(demand, usage.free_vcpus // usage.per_instance, command_line)
    if not one_vcpu_type or usage.per_instance == 1 or not usage.free_vcpus:
        return fewer_members

    name = one_vcpu_type.name
    smaller_instances = _suggest_layout(
        demand, usage.free_vcpus, command_line, name, ", which has one vCPU and 2 GiB of memory"
    )
    if one_vcpu_type.is_allowed:
        return smaller_instances

    if one_vcpu_type.is_allowed is None:
        lines = [
            smaller_instances,
            f"This account's plan is unknown. If it is AWS's Free plan, EC2 will refuse {name}.",
            fewer_members and f"In that case, keep the instance type. {fewer_members}",
        ]
    else:
        lines = [
            f"This account is on AWS's Free plan, which cannot launch a type with one vCPU, such as {name}.",
            fewer_members,
        ]

    return "\n".join(filter(None, lines))


def _round_down_to_odd(size: int) -> int:
    """Round a cluster size down, because an even size tolerates no more failures than the odd one below it."""
    return size if size % 2 else size - 1


def _suggest_layout(
    demand: Demand,
    room: int,
    command_line: CommandLine | None,
    instance_type: str = "",
    type_details: str = "",
) -> str:
    """Return a message that suggests a new cluster of at most ``room`` members, or an empty string if that is 0.

    ``instance_type`` replaces the requested type, and ``type_details`` follows its name in the message.
    """
    if not room:
        return ""

    overrides = {}
    description = []
    verdict = ""
    if instance_type:
        overrides["InstanceType"] = instance_type
        description.append(instance_type + type_details)
    if room < demand.size:
        size = _round_down_to_odd(room)
        overrides["ClusterSize"] = str(size)
        description.append(f"{size} members" if size > 1 else "one member, which tolerates no failure")
        verdict = f"The vCPU quota has no room for {demand.size} members. "

    introduction = f"{verdict}The cluster fits with {', and with '.join(description)}"
    if command_line:
        return f"{introduction}:\n  {command_line.format_with_parameters(overrides)}"
    words = " ".join(f"{name}={value}" for name, value in overrides.items())
    return f"{introduction}. Add {words} at the end of the parameters, unless you have chosen your own."


def _suggest_replacing_fewer_members(demand: Demand, usage: Usage, command_line: CommandLine | None) -> str:
    """Return a message with a ``replace`` command for only as many members as the vCPU quota allows.

    Return an empty string if no member fits, or if the user's command cannot be limited in this way.
    """
    room = usage.free_vcpus // usage.per_instance - demand.added_member_count
    if room <= 0 or not command_line or command_line.subcommand != "replace":
        return ""
    if any(REPLACING_PARAMETER_PATTERN.match(word) for word in command_line.words):
        return ""
    return (
        f"There is room to replace {room} at a time. Begin with this command, then replace"
        f" {', '.join(demand.replaced[room:])}:\n"
        f"  {command_line.format_with_members(demand.replaced[:room])}"
    )


def _format_quota_increase_command(demand: Demand, usage: Usage, command_line: CommandLine | None) -> str:
    """Return the AWS CLI command that requests an increase of the vCPU quota to the recommended value."""
    return (
        f"aws service-quotas request-service-quota-increase --region {usage.region} --service-code ec2"
        f" --quota-code {QUOTA_CODE} --desired-value {compute_recommended_vcpu_quota(demand, usage)}"
        + _format_profile_option(command_line)
    )


def _format_profile_option(command_line: CommandLine | None) -> str:
    profile = command_line.global_options.profile if command_line else ""
    return f" --profile {format_command(profile)}" if profile else ""
