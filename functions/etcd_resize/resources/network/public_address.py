"""Handle ``Custom::EtcdPublicAddress``, which gives a member's network interface a public address, or none."""

from __future__ import annotations

from etcd_resize.aws.vpc import NetworkInterfaces
from etcd_resize.resources.network import SUBNET_DEFAULT, Event, ResourceResponse
from etcd_resize.resources.network.aws_calls import retry_while_refused


def handle_public_address_resource(request: Event) -> ResourceResponse:
    """Handle ``Custom::EtcdPublicAddress``: add or remove the public address of a member's network interface.

    This runs before the instance is launched, and whenever the setting changes.
    """
    properties = request["ResourceProperties"]
    old_properties = request.get("OldResourceProperties", {})
    interface = properties["NetworkInterface"]
    setting = properties["PublicAddresses"]
    result = ResourceResponse(interface, {"PrivateAddress": properties["PrivateAddress"]})
    changed = setting != old_properties.get("PublicAddresses", SUBNET_DEFAULT)
    if request["RequestType"] != "Delete" and (setting != SUBNET_DEFAULT or changed):
        interfaces = NetworkInterfaces()
        public = setting == "on"
        if setting == SUBNET_DEFAULT:
            public = retry_while_refused(lambda: interfaces.has_public_ip_on_launch(properties["SubnetId"]))
        retry_while_refused(lambda: interfaces.set_public_address(interface, public=public))
    return result
