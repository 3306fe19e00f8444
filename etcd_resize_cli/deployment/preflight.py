"""What AWS can say before the first instance: the quota of vCPUs, the zones, the image, and names in DNS.

Each check that the user has no permission for is left out, and so is one that AWS does not answer.
"""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws.apis import resources_of
from etcd_resize.aws.ec2 import image_of
from etcd_resize.errors import Problem
from etcd_resize.planning.rules import larger_volume
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import NEVER_CREATED, find
from etcd_resize_cli.deployment import quota
from etcd_resize_cli.deployment.documents import defaults
from etcd_resize_cli.problem import Failed

NEEDED = {"ClusterSize", "ImageId", "InstanceType", "SubnetIds", "VolumeSize", "VpcId"}
Values = Mapping[str, str]
Check = Callable[[Account, str, Values, Values], Iterator[Problem]]


def check(
    account: Account,
    name: str,
    requested: Values,
    before: Values,
    say: Callable[[str], None],
    *,
    arguments: Namespace | None = None,
    enforce_quota: bool = True,
) -> None:
    """Raise Failed with everything that would make a change fail or do harm, and warn of the rest.

    ``before`` is empty for a new stack. ``arguments`` is the user's command line, from which a refusal derives one that
    works. Without ``enforce_quota``, a shortage of vCPUs is only a warning.
    """
    values = {**(before or defaults()), **requested}
    if not values.keys() >= NEEDED:  # a template of the user's own
        return
    if not values["ClusterSize"].isdecimal():  # CloudFormation refuses this, and names the allowed values
        return
    shortage = partial(_quota_shortage, arguments=arguments)
    obstacles = _objections(account, name, values, before, _zones, _names)
    shortages = _objections(account, name, values, before, shortage)
    if obstacles := obstacles + (shortages if enforce_quota else []):
        raise Failed("\n".join(obstacles))
    headroom = partial(_quota_headroom, arguments=arguments)
    for warning in shortages or _objections(account, name, values, before, headroom):
        say(f"Warning: {warning}")
    for note in _objections(account, name, values, before, _image):
        say(note)


def warnings(account: Account, name: str, values: Values) -> list[str]:
    """Run the checks for ``sam deploy`` if the stack is new, and return their findings as warnings.

    They stop nothing, because sam's line can have other parameters than the defaults, which are taken here.
    """
    with suppress(BotoCoreError, ClientError):
        if (stack := find(account, name)) and stack.was_created:
            return []
    network = (_zones, _names) if "VpcId" in values else ()
    sentences = _objections(account, name, {**defaults(), **values}, {}, _quota_shortage, _image, *network)
    return [f"Warning: {sentence}" for sentence in sentences]


def _objections(account: Account, name: str, values: Values, before: Values, *checks: Check) -> list[str]:
    sentences: list[str] = []
    for look in checks:
        with suppress(BotoCoreError, ClientError):
            sentences += map(str, look(account, name, values, before))
    return sentences


def _changes(values: Values, before: Values, *names: str) -> bool:
    return any(values[name] != before.get(name) for name in names)


def _quota_shortage(
    account: Account, name: str, values: Values, before: Values, arguments: Namespace | None = None
) -> Iterator[Problem]:
    """Report a change whose new instances do not fit into the vCPU quota."""
    try:
        demand = quota.compute_demand(before, values)
    except ValueError:  # CloudFormation refuses a malformed parameter, and says which one it is
        return
    usage = quota.read_usage(account, name, demand) if demand.launched else None
    if usage and not quota.fits(demand, usage):
        # An existing cluster may need its memory and processors, so only a new one is offered a smaller type.
        one_vcpu_type = None if before else quota.find_one_vcpu_type(account, values)
        yield Problem("refused", quota.describe_shortage(demand, usage, one_vcpu_type, arguments))


def _quota_headroom(
    account: Account, name: str, values: Values, before: Values, arguments: Namespace | None
) -> Iterator[Problem]:
    """Report a change after which the vCPU quota is too small for a replacement of all members."""
    if all(values.get(key) == before.get(key) for key in ("ClusterSize", "InstanceType", "RefreshDays")):
        return
    size, previous_size = int(values["ClusterSize"]), int(before.get("ClusterSize", 0))
    if size < previous_size:  # The members that leave still run, so the usage says little about later.
        return
    demand = quota.Demand(values["InstanceType"].strip(), size, previous_size, replaced=())
    usage = quota.read_usage(account, name, demand)
    if usage and (warning := quota.describe_low_headroom(demand, usage, arguments)):
        yield Problem("refused", warning)


def _zones(account: Account, _: str, values: Values, before: Values) -> Iterator[Problem]:
    if not values["SubnetIds"] or not _changes(values, before, "SubnetIds", "InstanceType", "ClusterSize"):
        return
    ec2, kind = account.client("ec2"), values["InstanceType"].strip()
    zones = quota.list_zones(account, kind)
    size, had = int(values["ClusterSize"]), int(before.get("ClusterSize", 0))
    subnets = values["SubnetIds"].split(",")
    first = 0 if _changes(values, before, "SubnetIds", "InstanceType") else had
    used = sorted({subnets[number % len(subnets)].strip() for number in range(first, size)})
    described = ec2.describe_subnets(SubnetIds=used)["Subnets"] if used else []
    if lacking := [subnet for subnet in described if subnet["AvailabilityZone"] not in zones]:
        places = ", ".join(f"{subnet['AvailabilityZone']} ({subnet['SubnetId']})" for subnet in lacking)
        elsewhere = f", or SubnetIds in {', '.join(zones)}" if zones else ""
        yield Problem("refused", f"AWS has no {kind} in {places}", f"choose another InstanceType{elsewhere}")


def _image(account: Account, _: str, values: Values, before: Values) -> Iterator[Problem]:
    if _changes(values, before, "ImageId", "VolumeSize") and values["VolumeSize"].isdigit():
        image = account.client("ssm").get_parameter(Name=values["ImageId"])["Parameter"]["Value"]
        for described in account.client("ec2").describe_images(ImageIds=[image])["Images"]:
            yield from filter(None, [larger_volume(int(values["VolumeSize"]), image_of(described))])


def _names(account: Account, name: str, values: Values, before: Values) -> Iterator[Problem]:
    """A VPC asks only the private zone with the longest matching name, so a new zone hides names of the others."""
    domain = _domain(name, values)
    if values.get("HostedZoneId") or domain in {"", _domain(name, before)}:
        return
    for zone in _private_zones(account, values["VpcId"]):
        apex = zone["Name"].lower()
        if apex == domain:
            text = f"the VPC has a hosted zone {domain[:-1]} already"
        elif domain.endswith(f".{apex}") and (hidden := _below(account, zone["HostedZoneId"], domain)):
            text = f"the stack's zone {domain[:-1]} would hide {hidden[0][:-1]} of the zone {apex[:-1]} from the VPC"
        else:
            continue
        if not _belongs_to_failed_stack(account, name, zone["HostedZoneId"]):
            yield Problem("refused", text, f"set another Domain, like Domain=etcd.{domain[:-1]}")


def _belongs_to_failed_stack(account: Account, name: str, zone_id: str) -> bool:
    """Tell whether a failed creation of the stack left this zone behind. It is deleted before the next attempt."""
    stack = find(account, name)
    if stack is None or stack.status not in NEVER_CREATED:
        return False
    return any(
        resource["ResourceType"] == "AWS::Route53::HostedZone"
        and resource.get("PhysicalResourceId") == zone_id
        for resource in resources_of(account.client("cloudformation"), stack.id)
    )


def _domain(name: str, values: Values) -> str:
    """The domain of the stack, with a dot at its end; empty for none."""
    domain = values.get("Domain", "off")
    if domain == "off":
        return ""
    return f"{(domain or f'{name}.internal').lower().rstrip('.')}."


def _private_zones(account: Account, vpc: str) -> Iterator[Mapping[str, Any]]:
    route53, more = account.client("route53"), dict[str, str]()
    while True:
        page = route53.list_hosted_zones_by_vpc(VPCId=vpc, VPCRegion=account.region, **more)
        yield from page["HostedZoneSummaries"]
        if not page.get("NextToken"):
            return
        more = {"NextToken": page["NextToken"]}


def _below(account: Account, zone: str, domain: str) -> list[str]:
    """The first names of a zone that are the domain or end in it. Route 53 lists them together."""
    with suppress(ClientError):  # the zone can belong to another account
        page = account.client("route53").list_resource_record_sets(HostedZoneId=zone, StartRecordName=domain)
        names = (record["Name"].replace("\\052", "*") for record in page["ResourceRecordSets"])
        return list(takewhile(lambda name: f".{name}".endswith(f".{domain}"), names))
    return []
