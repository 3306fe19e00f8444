"""EC2, SSM and Route 53: instances, their images, and the network of a cluster."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, TypeAlias

from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws import (
    CONFIG,
    PRESENT,
    PROVIDER,
    as_tags,
    calling,
    code,
    instances_with,
    lazy,
    parameters_of,
    tags_of,
)
from etcd_resize.errors import LATER, Refused
from etcd_resize.model.membership import DesiredMember
from etcd_resize.model.records import child_of
from etcd_resize.model.specs import TERMINATED, Condition, Image
from etcd_resize.planning.vpc import Create, Delete, Endpoint, Move, Step, Tag, Untag

_PROTECTIONS = ("DisableApiStop", "DisableApiTermination")
"""EC2 changes one attribute at a time. The first one also keeps CloudFormation from restarting a voting member."""
_STACK = "aws:cloudformation:stack-id"
"""The tag that CloudFormation gives to its resources. Nobody but AWS can set it."""
_ENDS = ("instance-retirement", "instance-stop")
"""Scheduled events after which an instance does not run any more. After the others, it runs again."""
_LINE = 200
"""So many characters of a console's last line fit into an error message."""


class Instances:
    """The instances of members."""

    _ec2 = lazy("ec2", patient=True)

    def image(self, image: str) -> Image:
        """What EC2 says of an image."""
        with calling(f"look up the image {image}"):
            response = self._ec2.describe_images(ImageIds=[image])["Images"]
        if not response:
            raise Refused(f"there is no image {image}", "correct ImageId")
        return image_of(response[0])

    def confirm(self, listed: DesiredMember, stack_id: str) -> None:
        """Raise Refused unless the instance has this address, and a stack nested in ``stack_id`` has created it."""
        name, instance = listed.name, listed.instance
        with calling(f"look up the instance {instance}"):
            response = self._ec2.describe_instances(InstanceIds=[instance])["Reservations"]
        described = [instance for reservation in response for instance in reservation["Instances"]]
        if any(map(_has_ended, described)):
            raise Refused(f"{name} should run on {instance}, which is terminated", "replace this member")
        addresses = [instance.get("PrivateIpAddress") for instance in described]
        if listed.identity.address not in addresses:
            text = f"{name} should run on {instance}, but EC2 shows another address for that instance"
            raise Refused(text, "undo the change of its network interface")
        if not any(child_of(stack_id, _stack_of(instance)) for instance in described):
            text = f"{name} should run on {instance}, but this stack did not create that instance"
            raise Refused(text, "let only CloudFormation invoke the function")

    def stacks(self, provider: str) -> set[str]:
        """The IDs of the stacks that have created instances with the function ``provider``."""
        with calling("look up the instances"):
            return {*map(_stack_of, instances_with(self._ec2, {f"tag:{PROVIDER}": [provider]}))}

    def protect(self, instance: str) -> None:
        """Let EC2 refuse to stop and to terminate the instance, unless it is terminated already."""
        self._set(instance, protected=True)

    def unprotect(self, instance: str) -> None:
        """Let EC2 stop and terminate the instance. It may be gone already."""
        self._set(instance, protected=False)

    def is_protected(self, instance: str) -> bool:
        """Whether EC2 shows the instance as protected. It may do so for half a minute after a change."""
        for name in _PROTECTIONS:
            attribute = name[0].lower() + name[1:]
            try:
                described = self._ec2.describe_instance_attribute(InstanceId=instance, Attribute=attribute)
            except (ClientError, BotoCoreError):
                return False  # it is gone, or its state is unknown: then there is nothing to wait for
            if described.get(name, {}).get("Value"):
                with suppress(Refused):  # an instance that AWS has ended keeps its attributes
                    return not any(map(_has_ended, self._shown(instance)))
                return True
        return False

    def last_line(self, instance: str) -> str:
        """The last line of its console; empty if there is none.

        ``Latest`` is what the console says now, on instances of the Nitro system.
        """
        try:
            output = self._ec2.get_console_output(InstanceId=instance, Latest=True).get("Output", "")
        except (ClientError, BotoCoreError):
            return ""
        lines = ["".join(char for char in line if " " <= char <= "~").strip() for line in output.splitlines()]
        return next((line[:_LINE] for line in reversed(lines) if line), "")

    def condition(self, instance: str) -> Condition:
        """Whether it runs, and whether AWS has announced its end.

        EC2 lists an event for a week after its end.

        Its description then begins with ``[``.
        """
        try:
            with calling(f"look up the instance {instance}"):
                response = self._ec2.describe_instance_status(
                    InstanceIds=[instance], IncludeAllInstances=True
                )["InstanceStatuses"]
        except Refused as refused:
            if _is_gone(refused):
                return Condition(TERMINATED)
            raise
        if not response:
            return Condition(TERMINATED)
        events = [
            event
            for event in response[0].get("Events", [])
            if event.get("Code") in _ENDS and not event.get("Description", "").startswith("[")
        ]
        state = response[0]["InstanceState"]["Name"]
        dates = [f"{event['NotBefore']:%Y-%m-%d}" for event in events if "NotBefore" in event]
        ends = min(dates, default="a day that it has not named" if events else "")
        return Condition(TERMINATED if state == "shutting-down" else state, ends)

    def start(self, instance: str) -> None:
        """Start one that was stopped."""
        with calling(f"start {instance}"):
            self._ec2.start_instances(InstanceIds=[instance])

    def reboot(self, instance: str) -> None:
        """Restart one that runs, also if it hangs.

        If an instance does not shut down, EC2 switches it off and on after some minutes.
        """
        with calling(f"restart {instance}"):
            self._ec2.reboot_instances(InstanceIds=[instance])

    def _set(self, instance: str, *, protected: bool) -> None:
        change = "turn on" if protected else "turn off"
        for name in _PROTECTIONS:
            attribute = {name: {"Value": protected}}
            try:
                with calling(f"{change} the termination protection of {instance}"):
                    self._ec2.modify_instance_attribute(InstanceId=instance, **attribute)
            except Refused as refused:
                if protected and code(refused) != "IncorrectInstanceState":
                    raise
                shown = [] if _is_gone(refused) else self._shown(instance)
                if any(map(_has_ended, shown)) or not (shown or protected):
                    return
                raise

    def _shown(self, instance: str) -> list[dict[str, Any]]:
        """The instance, if EC2 lists it.

        EC2 lists a terminated instance for about an hour, and refuses to change it with IncorrectInstanceState. Later
        it has no tags, and without them the function has no right to change it.
        """
        with calling(f"look up the instance {instance}"):
            return instances_with(self._ec2, {"instance-id": [instance]})


def image_of(described: Mapping[str, Any]) -> Image:
    """Parse an image of DescribeImages. Raises Refused if it has no root device, as in the instance store."""
    root = described.get("RootDeviceName")
    if not root:
        raise Refused(
            f"EC2 names no root device for the image {described.get('ImageId', 'of ImageId')}",
            "set ImageId to an image whose root device is an EBS volume",
        )
    devices = {
        device.get("DeviceName"): device.get("Ebs", {}) for device in described.get("BlockDeviceMappings", ())
    }
    size = devices.get(root, {}).get("VolumeSize", 0)
    return Image(root, described["Architecture"], described.get("OwnerId", ""), size)


def _has_ended(described: Mapping[str, Any]) -> bool:
    return described.get("State", {}).get("Name") in {"shutting-down", TERMINATED}


def _stack_of(described: Mapping[str, Any]) -> str:
    """The ID of the stack that has created the instance; empty if it has no such tag."""
    return tags_of(described).get(_STACK, "")


def _is_gone(refused: Refused) -> bool:
    return code(refused).startswith("InvalidInstanceID")


_QUICK = CONFIG.merge(Config(connect_timeout=2, read_timeout=4, retries={"total_max_attempts": 1}))
"""The health report comes without the images rather than late."""
KEPT_SECONDS = 3600.0
"""How long a warm function goes by what it was told. It looks every minute, and CloudTrail and GuardDuty may charge for
each call."""

_newest: dict[str, tuple[float, str]] = {}
"""When it was asked for, and the image, by stack."""
_created: dict[str, float] = {}
"""By image. This never changes."""


class Images:
    """The images of members, and the one that new members get."""

    _cloudformation = lazy("cloudformation", _QUICK)
    _ec2 = lazy("ec2", _QUICK)
    _ssm = lazy("ssm", _QUICK)

    def newest(self, stack: str, *, afresh: bool = False) -> str:
        """The image that new members of the stack get. Unless ``afresh``, it may be the one of an hour ago."""
        at, image = _newest.get(stack, (-KEPT_SECONDS, ""))
        if afresh or not 0 <= time.time() - at < KEPT_SECONDS:
            image = self._named(self._parameter(stack))
            _newest[stack] = time.time(), image
        return image

    def created(self, image: str) -> float | None:
        """Return when the image was created, in seconds since the epoch, or None if its owner has withdrawn it.

        Raises Refused if EC2 does not tell.
        """
        if image not in _created:
            try:
                with calling(f"look up the image {image}"):
                    response = self._ec2.describe_images(ImageIds=[image])["Images"]
            except Refused as refused:
                if code(refused).startswith("InvalidAMIID"):
                    return None
                raise
            if not response:
                return None
            if not response[0].get("CreationDate"):
                raise Refused(f"EC2 does not say when the image {image} was created", "set another ImageId")
            _created[image] = datetime.fromisoformat(response[0]["CreationDate"]).timestamp()
        return _created[image]

    def _parameter(self, stack: str) -> str:
        """What ImageId is, which a template cannot see: there it has the image already."""
        with calling(f"look up the stack {stack}"):
            (described,) = self._cloudformation.describe_stacks(StackName=stack)["Stacks"]
        return parameters_of(described).get("ImageId", "")

    def _named(self, parameter: str) -> str:
        with calling(
            f"read the SSM parameter {parameter}, which is ImageId",
            "correct ImageId. A parameter of your own needs the tag etcd-resize=image",
            f"aws ssm add-tags-to-resource --resource-type Parameter --resource-id {parameter}"
            " --tags Key=etcd-resize,Value=image",
        ):
            return str(self._ssm.get_parameter(Name=parameter)["Parameter"]["Value"])


Record: TypeAlias = Mapping[str, Any]

_GOING = ("deleting", "deleted")
_NOT_FOUND = {"InvalidChangeBatch", "NoSuchHostedZone"}
"""What Route 53 says if a record that is to be deleted does not exist."""


class Interfaces:
    """Network interfaces of members. All methods raise Refused if EC2 refuses."""

    _ec2 = lazy("ec2")

    def has_members(self, provider: str) -> bool:
        """Whether the function with this ARN has members."""
        return bool(_members(self._ec2, {f"tag:{PROVIDER}": [provider]}))

    def find_member_vpcs(self, provider: str) -> set[str]:
        """Return the VPCs in which the function with this ARN has members."""
        members = _members(self._ec2, {f"tag:{PROVIDER}": [provider]})
        return {member["VpcId"] for member in members if member.get("VpcId")}

    def providers(self, members: Mapping[str, str]) -> set[str]:
        """The functions of these members: their names by address. Instances that are terminated do not count."""
        criteria = {"private-ip-address": [*members], "tag:Name": [*members.values()]}
        instances = _members(self._ec2, criteria) if members else []
        return {tags[PROVIDER] for tags in map(tags_of, instances) if PROVIDER in tags}

    def maps_public(self, subnet: str) -> bool:
        """Whether instances in the subnet get a public address by default."""
        with calling(f"look up the subnet {subnet}"):
            response = self._ec2.describe_subnets(SubnetIds=[subnet])["Subnets"]
        return bool(response[0]["MapPublicIpOnLaunch"])

    def make_public(self, interface: str, *, public: bool) -> None:
        """Give the interface a public address, or take it away. This also works while its instance runs."""
        with calling(f"change the public address of {interface}"):
            self._ec2.modify_network_interface_attribute(
                NetworkInterfaceId=interface, AssociatePublicIpAddress=public
            )


def _key(record: Record) -> tuple[object, ...]:
    return record["Name"].rstrip("."), record["Type"], record.get("SetIdentifier")


class Zone:
    """A hosted zone. Route 53 takes one change of it at a time, and refuses all others for a moment."""

    _route53 = lazy("route53")

    def __init__(self, identity: str) -> None:
        self._id = identity

    def write(self, records: Iterable[Record]) -> None:
        """Create or replace these records in one change. Raises Refused."""
        self._change("UPSERT", records)

    def remove(self, records: Sequence[Record]) -> None:
        """Delete these records, as far as they exist. Raises Refused if Route 53 is busy, or does not allow it."""
        try:
            self._change("DELETE", records)
        except Refused as refused:
            if code(refused) not in _NOT_FOUND:
                raise
            if len(records) > 1 and not self._are_replaced(records):
                for record in records:
                    self.remove([record])

    def _are_replaced(self, records: Sequence[Record]) -> bool:
        """Whether a newer instance of the member has written its names over these. Not all of them have an address."""
        try:
            # An alias record has no ResourceRecords, and a hosted zone of the user's own may contain some.
            values = {_key(record): record.get("ResourceRecords") for record in self._records()}
        except Refused:
            return False
        return any(
            values.get(_key(record), record["ResourceRecords"]) != record["ResourceRecords"]
            for record in records
        )

    def members(self, domain: str) -> dict[str, str]:
        """The members that have names in this domain: the name of each by its address."""
        return {
            record["ResourceRecords"][0]["Value"]: record["SetIdentifier"].rpartition("-")[0]
            for record in self._records(StartRecordName=domain, StartRecordType="A")
            if (record["Name"].rstrip("."), record["Type"]) == (domain, "A")
            and "SetIdentifier" in record
            and record.get("ResourceRecords")  # an alias record has none
        }

    def check_empty(self) -> None:
        """Raise Refused if the zone has records besides its own two."""
        try:
            names = [record["Name"] for record in self._records() if record["Type"] not in {"NS", "SOA"}]
        except Refused as refused:
            if code(refused) in _NOT_FOUND:
                return
            raise
        if names:
            raise Refused(f"the hosted zone {self._id} still has the name {names[0]}", "delete it")

    def _records(self, **start: str) -> list[dict[str, Any]]:
        """The first 300 records, from ``start`` on."""
        with calling(f"read the names in the hosted zone {self._id}"):
            return list(
                self._route53.list_resource_record_sets(HostedZoneId=self._id, **start)["ResourceRecordSets"]
            )

    def _change(self, action: str, records: Iterable[Record]) -> None:
        changes = [{"Action": action, "ResourceRecordSet": record} for record in records]
        with calling(f"change the names in the hosted zone {self._id}"):
            self._route53.change_resource_record_sets(HostedZoneId=self._id, ChangeBatch={"Changes": changes})


class S3Endpoints:
    """The gateway endpoints for S3 of one VPC. All methods raise Refused if EC2 refuses.

    ``token``: a new one for each event. EC2 creates the same endpoint only once for it, even if it shows it late.
    """

    _ec2 = lazy("ec2")

    def __init__(self, vpc: str, token: str) -> None:
        self._vpc = vpc
        self._token = token

    @property
    def _service(self) -> str:
        return f"com.amazonaws.{self._ec2.meta.region_name}.s3"

    def all(self) -> list[Endpoint]:
        """All of them, the one with the lowest ID first."""
        described = self._described({"vpc-id": self._vpc, "service-name": self._service})
        endpoints = [
            Endpoint(
                endpoint["VpcEndpointId"], frozenset(endpoint.get("RouteTableIds", ())), tags_of(endpoint)
            )
            for endpoint in described
            if endpoint["VpcEndpointType"] == "Gateway" and endpoint["State"].lower() not in _GOING
        ]
        return sorted(endpoints, key=lambda endpoint: endpoint.id)

    def are_needed(self) -> bool:
        """Whether the VPC has members of etcd clusters of this project."""
        return bool(_members(self._ec2, {"vpc-id": [self._vpc], "tag-key": [PROVIDER]}))

    def take(self, step: Step) -> None:
        """Take a step of the plan."""
        match step:
            case Create():
                self._create(step)
            case Move(tables, source, target):
                for endpoint, change in ((source, "RemoveRouteTableIds"), (target, "AddRouteTableIds")):
                    if endpoint:
                        self._modify(endpoint, {change: sorted(tables)})
            case Tag(endpoint, tags):
                with calling(f"tag {endpoint}"):
                    self._ec2.create_tags(Resources=[endpoint], Tags=as_tags(tags))
            case Untag(endpoint, keys):
                with calling(f"remove tags of {endpoint}"):
                    self._ec2.delete_tags(Resources=[endpoint], Tags=[{"Key": key} for key in sorted(keys)])
            case Delete(endpoint):
                with calling(f"delete {endpoint}"):
                    answer = self._ec2.delete_vpc_endpoints(VpcEndpointIds=[endpoint])
                for failed in answer.get("Unsuccessful", []):
                    raise Refused(f"cannot delete {endpoint}: {failed['Error']['Message']}", LATER)

    def _create(self, step: Create) -> None:
        copied = self._described({"vpc-endpoint-id": step.like})[0] if step.like else {}
        policy = {"PolicyDocument": copied["PolicyDocument"]} if copied.get("PolicyDocument") else {}
        with calling(f"create an endpoint for S3 in {self._vpc}"):
            self._ec2.create_vpc_endpoint(
                ClientToken=f"{self._token}{step.like}",
                VpcEndpointType="Gateway",
                VpcId=self._vpc,
                ServiceName=self._service,
                RouteTableIds=sorted(step.tables),
                TagSpecifications=[{"ResourceType": "vpc-endpoint", "Tags": as_tags(step.tags)}],
                **policy,
            )

    def _modify(self, endpoint: str, change: Mapping[str, list[str]]) -> None:
        with calling(f"change the route tables of {endpoint}"):
            self._ec2.modify_vpc_endpoint(VpcEndpointId=endpoint, **change)

    def _described(self, filters: Mapping[str, str]) -> list[dict[str, Any]]:
        with calling(f"look up the endpoints of {self._vpc}"):
            response: list[dict[str, Any]] = self._ec2.describe_vpc_endpoints(
                Filters=[{"Name": name, "Values": [value]} for name, value in filters.items()]
            )["VpcEndpoints"]
        return response


def _members(ec2: Any, criteria: Mapping[str, list[str]]) -> list[dict[str, Any]]:
    """The instances that fit these filters, and are not terminated."""
    with calling("look up the members"):
        return instances_with(ec2, {**criteria, **PRESENT})
