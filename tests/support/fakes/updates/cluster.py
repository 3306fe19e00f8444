"""Put the stack of a ``Deployer`` behind the fake account, so that the command's updates run through all phases."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from tests.support.account.services import Document
from tests.support.account.services.stacks import StackRecord
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.fakes.stacks.cloudformation import get_entry_number
from tests.support.fakes.updates.deployment import Deployer
from tests.support.fakes.updates.schedules import invoke_health_function


class DeployedCluster(SimulatedCluster):
    """The stack at its current revision. ``update_stack`` can wrap the deployer's method of that name."""

    def __init__(
        self, deployer: Deployer, update_stack: Callable[[Mapping[str, str]], str] | None = None
    ) -> None:
        super().__init__(deployer.world)
        self._deployer = deployer
        self.stack.apply_parameters = update_stack or deployer.update_stack
        self.stack.after_status_change = lambda: (
            None
        )  # The deployer shows each status to the functions itself.
        subnets = self.account.ec2.subnets
        subnets.append(subnets[0] | {"SubnetId": "subnet-d"})

    def _get_revision(self) -> object:
        return self._deployer.revision

    def _build_parameters(self) -> dict[str, str]:
        return {**self._deployer.revision.parameters}

    def _build_outputs(self) -> dict[str, str]:
        revision = self._deployer.revision
        return {
            **super()._build_outputs(),
            **revision.outputs,
            "EtcdVersion": revision.cluster_attributes["Version"],
        }

    def _add_member_stack(self, entry: str) -> StackRecord:
        stack = super()._add_member_stack(entry)
        stack.parameters["Colour"] = self._deployer.revision.members[get_entry_number(entry) - 1].marker
        stack.outputs["Names"] = "published"
        return stack

    def _check_health(self, event: Document) -> object:
        return invoke_health_function(self.world, self._deployer.revision.parameters, event)
