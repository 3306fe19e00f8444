"""Drive stacks whose clusters have the same name. Only a tag tells which stack created an instance."""

from __future__ import annotations

from playground.client.local import Playground
from playground.load import client_bundle
from playground.load.world import World
from playground.machines.machines import Machine

DEFAULT_CLUSTER_NAME = "etcd"
"""The default of ClusterName."""


class SameNameWorld(World):
    """A driver for one of several stacks that all use the default ClusterName."""

    def __init__(self, playground: Playground, stack: str) -> None:
        super().__init__(playground, stack)
        self.client_bundle = client_bundle.create_bundle_loader(playground, stack, DEFAULT_CLUSTER_NAME)

    def start_deploy(self, size: int | str, **parameters: str) -> None:
        """Start a deployment that uses the default cluster name instead of the stack's name."""
        name = {} if self.exists else {"ClusterName": DEFAULT_CLUSTER_NAME}
        super().start_deploy(size, **name, **parameters)

    @property
    def machines(self) -> list[Machine]:
        """Return the machines that are tagged as belonging to this stack, sorted by member name."""
        tag_filter = {"Name": "tag:etcd-resize:provider", "Values": [f"*:function:{self.stack}-etcd-resize"]}
        reservations = self.playground.client("ec2").describe_instances(Filters=[tag_filter])["Reservations"]
        instances = {
            instance["InstanceId"] for reservation in reservations for instance in reservation["Instances"]
        }
        return sorted(
            (machine for machine in self.playground.list_machines() if machine.instance in instances),
            key=lambda machine: machine.name,
        )

    def get_machine(self, number: int) -> Machine:
        return next(
            machine for machine in self.machines if machine.name == f"{DEFAULT_CLUSTER_NAME}-{number}"
        )
