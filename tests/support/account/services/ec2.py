"""Simulate the instances of EC2, with their types and images."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from datetime import UTC, datetime

from etcd_resize.aws import STACK_ID_TAG, format_tags, parse_tags
from tests.support.account.services import Document, build_error
from tests.support.account.services.stacks import LONG_AGO
from tests.support.account.services.vpc import VPC_ID, VpcService, apply_filters
from tests.support.fakes.builders.events import build_nested_stack_id

FREE_TYPES = ("t3.small", "t4g.micro", "t4g.small")
ROOT_DEVICE = "/dev/xvda"


@dataclass
class InstanceRecord:
    """An instance, which by default is the protected instance of the first member of the stack ``etcd``."""

    address: str = "10.0.0.1"
    name: str = "etcd-1"
    stack_id: str = build_nested_stack_id(1)
    state: str = "running"
    started_at: float = 0.0
    stopped_at: float | None = None
    is_protected: bool = True
    """Whether it has termination protection."""
    has_stop_protection: bool = True
    volume_gib: int = 20
    user_data: bytes = b""
    tags: dict[str, str] = field(default_factory=dict)
    details: Document = field(default_factory=dict)
    """Further fields of the description, such as ``Placement``."""

    def set_state(self, state: str) -> None:
        self.state = state

    def set_protection(self, *, is_protected: bool) -> None:
        self.is_protected = is_protected

    def terminate(self) -> str:
        """Terminate the instance, or return why EC2 refuses."""
        if self.is_protected and self.state != "terminated":
            return "The instance has termination protection"
        self.set_state("terminated")
        return ""

    def describe(self, instance_id: str) -> Document:
        time = (
            "" if self.stopped_at is None else f" ({datetime.fromtimestamp(self.stopped_at, UTC):%F %T} GMT)"
        )
        stack_tags = {
            STACK_ID_TAG: self.stack_id,
            "aws:cloudformation:stack-name": self.stack_id.split("/")[1],
        }
        return {
            "InstanceId": instance_id,
            "InstanceType": "t4g.small",
            "State": {"Name": self.state},
            "StateTransitionReason": f"User initiated{time}",
            "LaunchTime": datetime.fromtimestamp(self.started_at, UTC),
            "RootDeviceName": ROOT_DEVICE,
            "BlockDeviceMappings": [{"Ebs": {"AttachTime": LONG_AGO}}],
            "Tags": format_tags({"Name": self.name, **stack_tags, **self.tags}),
            **({} if self.state == "terminated" else {"PrivateIpAddress": self.address, "VpcId": VPC_ID}),
            **self.details,
        }


class Ec2Service(VpcService):
    def __init__(self, region: str, regions: Collection[str]) -> None:
        super().__init__(region)
        self._regions = regions
        self.instances: dict[str, InstanceRecord] = {}
        self.image_architecture = "arm64"

    def describe_regions(self, request: Document) -> Document:
        return {"Regions": [{"RegionName": name} for name in self._regions]}

    def describe_images(self, request: Document) -> Document:
        image = {"Architecture": self.image_architecture, "RootDeviceName": ROOT_DEVICE}
        return {"Images": [image | {"ImageId": image_id} for image_id in request["ImageIds"]]}

    def describe_instance_types(self, request: Document) -> Document:
        types = [
            {
                "InstanceType": name,
                "VCpuInfo": {"DefaultVCpus": 1 if name.endswith(".medium") else 2},
                "FreeTierEligible": name in FREE_TYPES,
            }
            for name in request.get("InstanceTypes", (*FREE_TYPES, "m7g.large"))
        ]
        return {"InstanceTypes": apply_filters(types, request)}

    def describe_instances(self, request: Document) -> Document:
        ids = request.get("InstanceIds", self.instances)
        descriptions = [self.instances[instance_id].describe(instance_id) for instance_id in ids]
        return {"Reservations": [{"Instances": apply_filters(descriptions, request)}]}

    def describe_volumes(self, request: Document) -> Document:
        (attachment_filter,) = request["Filters"]
        assert attachment_filter["Name"] == "attachment.instance-id"

        volumes = [
            {"Size": instance.volume_gib, "Attachments": [{"InstanceId": instance_id, "Device": ROOT_DEVICE}]}
            for instance_id, instance in self.instances.items()
            if instance_id in attachment_filter["Values"] and instance.state != "terminated"
        ]
        return {"Volumes": volumes}

    def get_console_output(self, request: Document) -> Document:
        return {"InstanceId": request["InstanceId"]}

    def describe_instance_attribute(self, request: Document) -> Document:
        instance = self.instances[request["InstanceId"]]
        return {
            "disableApiStop": {"DisableApiStop": {"Value": instance.has_stop_protection}},
            "disableApiTermination": {"DisableApiTermination": {"Value": instance.is_protected}},
        }[request["Attribute"]]

    def modify_instance_attribute(self, request: Document) -> None:
        instance = self._get_live_instance(request["InstanceId"])
        if "DisableApiStop" in request:
            instance.has_stop_protection = request["DisableApiStop"]["Value"]
        elif "DisableApiTermination" in request:
            instance.set_protection(is_protected=request["DisableApiTermination"]["Value"])
        elif instance.state == "stopped":
            instance.user_data = request["UserData"]["Value"]
        else:
            raise build_error("IncorrectInstanceState")

    def create_tags(self, request: Document) -> None:
        for instance_id in request["Resources"]:
            self.instances[instance_id].tags |= parse_tags(request)

    def stop_instances(self, request: Document) -> None:
        for instance in map(self._get_live_instance, request["InstanceIds"]):
            if instance.has_stop_protection:
                raise build_error("OperationNotPermitted")
            instance.set_state("stopped")

    def start_instances(self, request: Document) -> None:
        for instance in map(self._get_live_instance, request["InstanceIds"]):
            instance.set_state("running")

    def terminate_instances(self, request: Document) -> None:
        for instance_id in request["InstanceIds"]:
            reason = self.instances[instance_id].terminate()
            assert not reason, f"the command has tried to terminate {instance_id}: {reason}"

    def _get_live_instance(self, instance_id: str) -> InstanceRecord:
        if self.instances[instance_id].state == "terminated":
            raise build_error("IncorrectInstanceState")
        return self.instances[instance_id]
