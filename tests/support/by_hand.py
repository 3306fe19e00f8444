"""Plays CloudFormation for the function with real etcd. Instances are processes that boot from its UserData."""

from __future__ import annotations

import base64
import itertools
import time
from collections.abc import Iterable
from pathlib import Path

from etcd_resize.model.membership import DesiredMember, Identity, client_url, host_of
from etcd_resize.model.plan import Clock
from etcd_resize.model.records import KeptSettings, ManagedMember, State
from etcd_resize.services import Answer, Services
from playground.machines import machines, userdata
from playground.machines.machines import Conditions, Launch, Machine
from playground.machines.process_machine import ProcessMachine
from tests.support import events, inside
from tests.support.cloudformation import CloudFormation, address_of, instance_of
from tests.support.etcd import HandMade, wait_healthy
from tests.support.fake_aws import FakeImages, FakeInstances, FakeSecrets, FakeStacks
from tests.support.fake_bucket import FakeBucket


class Stack(CloudFormation):
    """A stack whose function runs in this process, and whose instances are process machines."""

    def __init__(self, etcd: Path, folder: Path, addresses: Iterable[str], **settings: str) -> None:
        """Each instance gets the next of the ``addresses``, which no other test uses."""
        super().__init__({"StabilizationSeconds": "0", "TimeoutSeconds": "20"} | settings, budget=60.0)
        self.etcd, self.folder = etcd, folder
        self.trusted = folder / "none"
        """The certificate of an AWS from which the instances can download. By default there is none."""
        self._addresses, self._numbers = iter(addresses), itertools.count(1)
        self._machines: dict[str, ProcessMachine] = {}

    def services(self) -> Services:
        return played_aws(self.bucket, self.instances)

    def identity(self, name: str) -> Identity:
        return Identity("etcd", name, next(self._addresses))

    def run(self, identity: Identity, answer: Answer) -> str:
        listed = DesiredMember(identity, f"i-{next(self._numbers):017x}")
        user_data = base64.b64decode(answer["UserData"])
        elsewhere = userdata.fetches(user_data)  # if it was too large for the answer
        if elsewhere and elsewhere[0] in self.bucket.documents:  # the fake S3 has no server
            user_data = self.bucket.documents[elsewhere[0]]
        launch = Launch(listed.instance, identity.address, answer["ImageId"], user_data, identity.name)
        machine = ProcessMachine(
            self.folder / listed.instance, launch, etcd=lambda _: self.etcd, trusted=self.trusted
        )
        self._machines[str(listed)] = machine
        self.start(machine)
        return str(listed)

    def start(self, machine: ProcessMachine) -> None:
        """Boot an instance. A subclass can do this in another way."""
        assert machine.boot(Conditions(fails=self.fails))

    def terminate(self, entry: str) -> None:
        assert instance_of(entry) not in self.instances.protected, f"EC2 refuses to terminate {entry}"
        self._machines.pop(entry).terminate()

    # --- state and faults ---

    def machine(self, number: int) -> Machine:
        """The current state of a member's instance, for ``machines.kill`` and the like."""
        address = address_of(self.listed[number - 1])
        return next(machine for machine in machines.read(self.folder) if machine.address == address)

    @property
    def endpoints(self) -> list[str]:
        """The client URLs of the members in the stack's list."""
        return [client_url(address_of(entry)) for entry in self.listed]

    def kill(self, number: int) -> None:
        machines.kill(self.machine(number))

    def restart(self, number: int) -> None:
        machines.restart(self.machine(number))

    def names(self) -> list[str]:
        return sorted(member.name for member in wait_healthy(self.endpoints, len(self.listed)).voters)

    def stop(self) -> None:
        for machine in self._machines.values():
            machine.terminate()


def played_aws(bucket: FakeBucket, instances: FakeInstances, clock: Clock = time) -> Services:
    """All that the function can talk to: AWS is a fake, but etcd and the instances are real."""
    return Services(
        inside.members(bucket.store, clock),
        bucket,
        bucket,
        bucket,
        bucket,
        instances,
        FakeImages(),
        FakeStacks(),
        FakeSecrets(),
        clock,
        published=lambda _: {},
    )


def outside_of(made: HandMade, clock: Clock = time) -> Services:
    """The same, with a journal that says that the stack has created this cluster."""
    bucket, observed = FakeBucket(), made.wait_healthy()
    members = [
        DesiredMember(Identity("etcd", voter.name, host_of(voter.client_urls[0])), f"i-{voter.name}")
        for voter in observed.voters
    ]
    state = State(
        events.STACK,
        cluster_id=observed.cluster_id,
        accepted=(tuple(map(str, members)),),
        members=tuple(map(ManagedMember, members)),
    )
    bucket.write_state(events.PREFIX, state, "")
    bucket.write_settings(events.PREFIX, KeptSettings(events.STACK, tuple(events.SETTINGS.items())))
    return played_aws(bucket, FakeInstances(), clock)
