"""A playground on real etcd without CloudFormation: ``Stack`` does what CloudFormation would do."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from etcd_resize.model.membership import Identity
from etcd_resize.services import Answer
from playground.client.account import Deployment
from playground.host.journal import Journal
from playground.machines.machines import Machine
from tests.support import events
from tests.support.by_hand import Stack
from tests.support.cloudformation import address_of, instance_of, name_of
from tests.support.etcd import view

OUTPUT = "Deploying\n\nError: the change set cannot be made\n\nSee a web page\n"


class RecordedStack(Stack):
    """A stack that records its instances in a journal."""

    def __init__(self, etcd: Path, folder: Path, addresses: Sequence[str]) -> None:
        super().__init__(etcd, folder, addresses)
        folder.mkdir()
        self.journal = Journal(folder / "journal.jsonl")

    def run(self, identity: Identity, answer: Answer) -> str:
        entry = super().run(identity, answer)
        self._record("start", entry)
        return entry

    def terminate(self, entry: str) -> None:
        super().terminate(entry)
        self._record("stop", entry)

    def _record(self, what: str, entry: str) -> None:
        machine = {"instance": instance_of(entry), "address": address_of(entry), "name": name_of(entry)}
        self.journal.write("machine", what=what, image=events.IMAGE, **machine)


@dataclass
class HandMadeCloud:
    """What the demo needs of a playground. ``failures``: the error message of a deployment, by its size."""

    stack: RecordedStack
    failures: Mapping[int, str] = field(default_factory=dict)
    remaining: Sequence[Machine] = ()
    """The machines that still exist at the end."""
    before_answer: Callable[[HandMadeCloud], None] = lambda _: None
    deployed: list[Mapping[str, str]] = field(default_factory=list)
    leaders: list[str] = field(default_factory=list)
    """The leader at the beginning of each deployment after the first one."""
    name_server: str = ""

    @property
    def journal(self) -> Journal:
        return self.stack.journal

    def build(self) -> None:
        """Nothing is built."""

    def names(self, stack: str) -> tuple[str, ...]:
        return ()

    def parameters(self) -> dict[str, str]:
        return {"VpcId": "vpc-1"}

    def deploy(self, stack: str, parameters: Mapping[str, str]) -> Deployment:
        self.deployed.append(dict(parameters))
        settings = {name: value for name, value in parameters.items() if name in events.SETTINGS}
        size = int(settings.pop("ClusterSize"))
        if size in self.failures:
            return Deployment(ok=False, status="", reason=self.failures[size], seconds=0.5, output=OUTPUT)
        if self.stack.listed and (leader := view(self.stack.endpoints).leader):
            self.leaders.append(leader.name)
        replaced = {name: value for name, value in parameters.items() if name.startswith("Replace")}
        deployment = self.stack.deploy(size, **settings, **replaced)
        self.before_answer(self)
        return deployment

    def delete(self, stack: str) -> Deployment:
        self.stack.instances.protected.clear()
        for entry in self.stack.listed:
            self.stack.terminate(entry)
        return Deployment(ok=True, status="DELETE_COMPLETE", reason="", seconds=0.5, output="")

    def machines(self) -> Sequence[Machine]:
        return self.remaining

    def kill_member(self, name: str) -> None:
        self.stack.kill(int(name.rpartition("-")[2]))
