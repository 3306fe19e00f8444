"""Provide a fake playground that runs real etcd, with ``Stack`` in place of CloudFormation."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from etcd_resize.engine.services import Attributes
from etcd_resize.model.identity import Identity
from playground.client.account import DeploymentResult
from playground.host.journal import Journal
from playground.machines.machines import Machine
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.cloudformation import get_entry_address, get_entry_instance, get_entry_name
from tests.support.processes.etcd import read_cluster_view
from tests.support.processes.process_stack import ProcessStack

FAILED_DEPLOY_OUTPUT = "Deploying\n\nError: the change set cannot be made\n\nSee a web page\n"


class JournalingStack(ProcessStack):
    """A stack that records its instances in a journal."""

    def __init__(self, etcd: Path, folder: Path, addresses: Sequence[str]) -> None:
        super().__init__(etcd, folder, addresses)
        folder.mkdir()
        self.journal = Journal(folder / "journal.jsonl")

    def start_instance(self, identity: Identity, attributes: Attributes) -> str:
        entry = super().start_instance(identity, attributes)
        self._record_machine_event("start", entry)
        return entry

    def terminate(self, entry: str) -> None:
        super().terminate(entry)
        self._record_machine_event("stop", entry)

    def _record_machine_event(self, what: str, entry: str) -> None:
        machine = {
            "instance": get_entry_instance(entry),
            "address": get_entry_address(entry),
            "name": get_entry_name(entry),
        }
        self.journal.write("machine", what=what, image=events.IMAGE_ID, **machine)


@dataclass
class FakePlayground:
    """The subset of a playground that the demo uses.

    ``failures`` maps a cluster size to the error message with which a deployment of that size fails.
    """

    stack: JournalingStack
    failures: Mapping[int, str] = field(default_factory=dict)
    remaining_machines: Sequence[Machine] = ()
    """The machines that still exist at the end."""
    after_deploy: Callable[[FakePlayground], None] = lambda _: None
    """A hook that is called at the end of each successful deployment, before its result is returned."""
    deployed: list[Mapping[str, str]] = field(default_factory=list)
    leaders: list[str] = field(default_factory=list)
    """The leader at the beginning of each deployment after the first one."""
    name_server: str = ""

    @property
    def journal(self) -> Journal:
        return self.stack.journal

    def build(self) -> None:
        """Do nothing, because the fake needs no build."""

    def get_dns_endpoints(self, stack: str) -> tuple[str, ...]:
        return ()

    def get_required_parameters(self) -> dict[str, str]:
        return {"VpcId": "vpc-1"}

    def deploy(self, stack: str, parameters: Mapping[str, str]) -> DeploymentResult:
        self.deployed.append(dict(parameters))
        settings = {name: value for name, value in parameters.items() if name in events.SETTINGS}
        size = int(settings.pop("ClusterSize"))
        if size in self.failures:
            return DeploymentResult(
                ok=False, status="", reason=self.failures[size], seconds=0.5, output=FAILED_DEPLOY_OUTPUT
            )
        if self.stack.member_entries and (leader := read_cluster_view(self.stack.endpoints).leader):
            self.leaders.append(leader.name)
        replaced = {name: value for name, value in parameters.items() if name.startswith("Replace")}
        deployment = self.stack.deploy(size, **settings, **replaced)
        self.after_deploy(self)
        return deployment

    def delete_stack(self, stack: str) -> DeploymentResult:
        self.stack.instances.protected.clear()
        for entry in self.stack.member_entries:
            self.stack.terminate(entry)
        return DeploymentResult(ok=True, status="DELETE_COMPLETE", reason="", seconds=0.5, output="")

    def list_machines(self) -> Sequence[Machine]:
        return self.remaining_machines

    def kill_member(self, name: str) -> None:
        self.stack.kill(int(name.rpartition("-")[2]))
