"""Send events for ``Custom::EtcdNetworkDefaults`` to the network function, with fakes of EC2 and CloudFormation."""

from __future__ import annotations

import pytest

from etcd_resize.errors import Refused
from etcd_resize.resources.network import ResourceResponse, aws_calls, release_defaults


class FakeNetworkInterfaceClient:
    """A fake EC2 with one network interface, in a subnet that assigns public addresses."""

    def __init__(self, *, members: bool = False) -> None:
        self.members, self.public = members, True

    def has_member_instances(self, *_: str) -> bool:
        return self.members

    def has_public_ip_on_launch(self, _: str) -> bool:
        return True

    def set_public_address(self, _: str, *, public: bool) -> None:
        self.public = public


class FakeNestedStacksClient:
    """A fake CloudFormation with one stack and the nested stacks of its members."""

    def __init__(self, *members: str, refuses: bool = False, is_new: bool = False) -> None:
        self.refuses = refuses
        self.listed = {
            "stack": {f"Member{number}": f"nested-{number}" for number in range(1, len(members) + 1)}
        }
        self.listed["stack"] |= {} if is_new else {"Cluster": "cluster"}
        self.listed |= {f"nested-{number}": {element: ""} for number, element in enumerate(members, 1)}

    def list_resources(self, name: str) -> dict[str, str]:
        if self.refuses:
            raise Refused("AccessDenied", remedy="")
        return self.listed[name]


def send_defaults_event(
    monkeypatch: pytest.MonkeyPatch,
    ec2: FakeNetworkInterfaceClient,
    wanted: str = "",
    markers: str = "blue",
    physical: str = "",
    stacks: FakeNestedStacksClient | None = None,
    internet: str = "",
    **domain: str,
) -> ResourceResponse:
    """Send a Create or Update event for the network defaults, and return the response."""
    monkeypatch.setattr(release_defaults, "NetworkInterfaces", lambda: ec2)
    monkeypatch.setattr(aws_calls, "Stacks", lambda: stacks or FakeNestedStacksClient())
    monkeypatch.setattr(release_defaults, "Stacks", lambda: stacks or FakeNestedStacksClient())
    monkeypatch.setattr("time.sleep", lambda _: None)
    properties = {"Provider": "arn", "PublicAddresses": wanted, "Markers": markers.split()}
    properties |= {"Internet": internet, "SubnetIds": ["subnet-1"], "NewSnapshotCheckMemory": "512"}
    properties |= {"HostedZoneId": "", "Domain": "etcd.internal", "ExistingEndpoints": "", **domain}
    event = {"RequestType": "Update" if physical else "Create", "StackId": "stack"}
    return release_defaults.handle_release_defaults_resource(
        {**event, "ResourceProperties": properties, "PhysicalResourceId": physical}
    )
