"""What AWS can say before the first instance: the quota of vCPUs, the zones, the image, and names in DNS.

Each check that the user has no permission for is left out, and so is one that AWS does not answer.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import takewhile
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws import instances_with
from etcd_resize.aws.ec2 import image_of
from etcd_resize.errors import Problem
from etcd_resize.planning.rules import larger_volume
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import find
from etcd_resize_cli.deployment.documents import defaults
from etcd_resize_cli.problem import Failed

QUOTA = "L-1216C47A"
"""Running On-Demand Standard instances, in vCPUs. A new account can have 5."""
STANDARD = re.compile(r"([acdhimrtz]|im|is)\d")
"""The instance types that count towards it."""
NEEDED = {"ClusterSize", "ImageId", "InstanceType", "SubnetIds", "VolumeSize", "VpcId"}
Values = Mapping[str, str]
Check = Callable[[Account, str, Values, Values], Iterator[Problem]]


def check(account: Account, name: str, requested: Values, before: Values, say: Callable[[str], None]) -> None:
    """Raise Failed with all that would make a change fail, or do harm. ``before``: empty for a new stack."""
    values = {**(before or defaults()), **requested}
    if not values.keys() >= NEEDED:  # a template of the user's own
        return
    if obstacles := _objections(account, name, values, before, _quota, _zones, _names):
        raise Failed("; ".join(obstacles))
    for note in _objections(account, name, values, before, _image):
        say(note)


def warnings(account: Account, name: str, values: Values) -> list[str]:
    """The same sentences for ``sam deploy``, if the stack is new.

    They stop nothing, because sam's line can have other parameters than the defaults, which are taken here.
    """
    with suppress(BotoCoreError, ClientError):
        if (stack := find(account, name)) and stack.was_created:
            return []
    network = (_zones, _names) if "VpcId" in values else ()
    sentences = _objections(account, name, {**defaults(), **values}, {}, _quota, _image, *network)
    return [f"Warning: {sentence}" for sentence in sentences]


def _objections(account: Account, name: str, values: Values, before: Values, *checks: Check) -> list[str]:
    sentences: list[str] = []
    for look in checks:
        with suppress(BotoCoreError, ClientError):
            sentences += map(str, look(account, name, values, before))
    return sentences


def _changes(values: Values, before: Values, *names: str) -> bool:
    return any(values[name] != before.get(name) for name in names)


def _quota(account: Account, _: str, values: Values, before: Values) -> Iterator[Problem]:
    kind, size = values["InstanceType"].strip(), values["ClusterSize"]
    new = int(size) - int(before.get("ClusterSize", 0)) if size.isdigit() else 0
    if new <= 0 or not STANDARD.match(kind):
        return
    answer = account.client("service-quotas").get_service_quota(ServiceCode="ec2", QuotaCode=QUOTA)
    quota, ec2 = int(answer["Quota"]["Value"]), account.client("ec2")
    running = _running(ec2)
    described = ec2.describe_instance_types(InstanceTypes=sorted({kind, *running}))["InstanceTypes"]
    vcpus = {entry["InstanceType"]: entry["VCpuInfo"]["DefaultVCpus"] for entry in described}
    used, needed = sum(vcpus[other] * count for other, count in running.items()), new * vcpus[kind]
    if used + needed > quota:
        spare = used + needed + vcpus[kind]
        yield Problem(
            "refused",
            f"ClusterSize={size} needs {needed} {'more ' if before else ''}vCPUs, and this account's quota in"
            f" {account.region} has {max(quota - used, 0)} of {quota} left",
            "choose a smaller ClusterSize, or ask for enough to replace a member, too, with aws service-quotas"
            f" request-service-quota-increase --region {account.region} --service-code ec2 --quota-code {QUOTA}"
            f" --desired-value {spare}",
        )


def _running(ec2: Any) -> Counter[str]:
    """How many instances of each type count towards the quota. Spot instances and dedicated hosts have their own."""
    return Counter(
        instance["InstanceType"]
        for instance in instances_with(ec2, {"instance-state-name": ["pending", "running"]})
        if STANDARD.match(instance["InstanceType"])
        and "InstanceLifecycle" not in instance
        and instance["Placement"].get("Tenancy") != "host"
    )


def _zones(account: Account, _: str, values: Values, before: Values) -> Iterator[Problem]:
    if not values["SubnetIds"] or not _changes(values, before, "SubnetIds", "InstanceType", "ClusterSize"):
        return
    ec2, kind = account.client("ec2"), values["InstanceType"].strip()
    offers = ec2.describe_instance_type_offerings(
        LocationType="availability-zone", Filters=[{"Name": "instance-type", "Values": [kind]}]
    )["InstanceTypeOfferings"]
    zones = sorted(offer["Location"] for offer in offers)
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
        yield Problem("refused", text, f"set another Domain, like Domain=etcd.{domain[:-1]}")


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
