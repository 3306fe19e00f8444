"""Send events for ``Custom::EtcdNetworkDefaults`` to the network function, with a fake of EC2."""

from __future__ import annotations

import pytest

from etcd_resize.resources.network import ResourceResponse, release_defaults


class FakeNetworkInterfaceClient:
    """A fake EC2 with one network interface, in a subnet that assigns public addresses."""

    def __init__(self) -> None:
        self.public = True

    def has_public_ip_on_launch(self, _: str) -> bool:
        return True

    def set_public_address(self, _: str, *, public: bool) -> None:
        self.public = public


def send_defaults_event(
    monkeypatch: pytest.MonkeyPatch,
    ec2: FakeNetworkInterfaceClient,
    wanted: str = "",
    markers: str = "blue",
    physical: str = "",
    internet: str = "",
    **domain: str,
) -> ResourceResponse:
    """Send a Create or Update event for the network defaults, and return the response."""
    monkeypatch.setattr(release_defaults, "NetworkInterfaces", lambda: ec2)
    monkeypatch.setattr("time.sleep", lambda _: None)
    properties = {"Provider": "arn", "PublicAddresses": wanted, "Markers": markers.split()}
    properties |= {"Internet": internet, "NewUserData": "checksum"}
    properties |= {"SubnetIds": ["subnet-1"], "NewSnapshotCheckMemory": "512"}
    properties |= {"HostedZoneId": "", "Domain": "etcd.internal", "ExistingEndpoints": "", **domain}
    event = {"RequestType": "Update" if physical else "Create", "StackId": "stack"}
    return release_defaults.handle_release_defaults_resource(
        {**event, "ResourceProperties": properties, "PhysicalResourceId": physical}
    )
