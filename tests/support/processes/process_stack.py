"""Simulate CloudFormation for the function with real etcd. Instances are processes that boot from the UserData."""

from __future__ import annotations

import base64
import itertools
import time
from collections.abc import Iterable
from pathlib import Path

from etcd_resize.engine.services import Attributes, Services
from etcd_resize.model.aws.instances import InstanceSize
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.plan import Clock
from etcd_resize.model.records import ManagedMember, State, StoredSettings
from etcd_resize.model.urls import build_client_url, parse_host
from playground.machines import machines, userdata
from playground.machines.machines import BootConditions, LaunchSpec, Machine
from playground.machines.process_machine import ProcessMachine
from tests.support.fakes.builders import events
from tests.support.fakes.services import in_process_proxy
from tests.support.fakes.services.aws import FakeImages, FakeInstances, FakeSecrets, FakeStacks
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.fakes.stacks.cloudformation import (
    FakeCloudFormation,
    get_entry_address,
    get_entry_instance,
)
from tests.support.processes.etcd import UnmanagedCluster, wait_for_healthy_cluster


class ProcessStack(FakeCloudFormation):
    """A stack whose function runs in this process, and whose instances are process machines."""

    def __init__(self, etcd: Path, folder: Path, addresses: Iterable[str], **settings: str) -> None:
        """Create the stack. Each instance takes the next of the ``addresses``, which no other test may use."""
        super().__init__({"StabilizationSeconds": "0", "TimeoutSeconds": "60"} | settings, budget=60.0)
        self.etcd, self.folder = etcd, folder
        self.trusted = folder / "none"
        """The path of the certificate of an AWS from which instances can download. By default, no such file exists."""
        self._addresses, self._numbers = iter(addresses), itertools.count(1)
        self._machines: dict[str, ProcessMachine] = {}

    def create_services(self) -> Services:
        return create_services_with_fake_aws(self.bucket, self.instances, stacks=self.stacks)

    def allocate_identity(self, name: str) -> Identity:
        return Identity("etcd", name, next(self._addresses))

    def start_instance(self, identity: Identity, attributes: Attributes) -> str:
        desired = DesiredMember(identity, f"i-{next(self._numbers):017x}")
        user_data = base64.b64decode(attributes["UserData"])
        # UserData that was too large for the response refers to a download.
        download = userdata.parse_download_reference(user_data)
        # The fake S3 has no server to download from.
        if download and download[0] in self.bucket.documents:
            user_data = self.bucket.documents[download[0]]
        launch = LaunchSpec(
            desired.instance, identity.address, attributes["ImageId"], user_data, identity.name
        )
        machine = ProcessMachine(
            self.folder / desired.instance, launch, find_etcd=lambda _: self.etcd, ca_certificate=self.trusted
        )
        self._machines[str(desired)] = machine
        self.instances.sizes[desired.instance] = InstanceSize(
            attributes["InstanceType"], int(attributes["VolumeSize"])
        )
        self.boot_machine(machine)
        return str(desired)

    def boot_machine(self, machine: ProcessMachine) -> None:
        """Boot an instance. A subclass can override how this is done."""
        assert machine.boot(BootConditions(install_error=self.install_error))

    def terminate(self, entry: str) -> None:
        assert get_entry_instance(entry) not in self.instances.protected, f"EC2 refuses to terminate {entry}"
        self._machines.pop(entry).terminate()

    # --- Inspection and fault injection ---

    def get_machine(self, number: int) -> Machine:
        """Return the current state of a member's machine, to pass to functions such as ``machines.kill``."""
        address = get_entry_address(self.member_entries[number - 1])
        return next(machine for machine in machines.read(self.folder) if machine.address == address)

    @property
    def endpoints(self) -> list[str]:
        """Return the client URLs of the stack's desired members."""
        return [build_client_url(get_entry_address(entry)) for entry in self.member_entries]

    def kill(self, number: int) -> None:
        machines.kill(self.get_machine(number))

    def restart(self, number: int) -> None:
        machines.restart(self.get_machine(number))

    def list_member_names(self) -> list[str]:
        return sorted(
            member.name
            for member in wait_for_healthy_cluster(self.endpoints, len(self.member_entries)).voters
        )

    def stop(self) -> None:
        for machine in self._machines.values():
            machine.terminate()


def create_services_with_fake_aws(
    bucket: FakeBucket, instances: FakeInstances, clock: Clock = time, stacks: FakeStacks | None = None
) -> Services:
    """Return services for the function in which AWS is fake, but etcd and the instances are real."""
    store = bucket.open_store()
    return Services(
        in_process_proxy.create_proxy_client(bucket.upload_snapshot, clock),
        store,
        bucket,
        bucket,
        store,
        instances,
        FakeImages(),
        stacks or FakeStacks(),
        FakeSecrets(),
        clock,
        find_published_releases=lambda _: {},
        fetch_newer_releases=lambda _: {},
        fetch_checksums=lambda _: {},
    )


def create_services_for_cluster(cluster: UnmanagedCluster, clock: Clock = time) -> Services:
    """Return services with a fake AWS whose stored state says that the stack created the given real cluster."""
    bucket, view = FakeBucket(), cluster.wait_until_healthy()
    members = [
        DesiredMember(Identity("etcd", voter.name, parse_host(voter.client_urls[0])), f"i-{voter.name}")
        for voter in view.voters
    ]
    state = State(
        events.STACK_ID,
        cluster_id=view.cluster_id,
        reconciled_member_lists=(tuple(map(str, members)),),
        members=tuple(map(ManagedMember, members)),
    )
    bucket.write_state(events.STATE_PREFIX, state, "")
    bucket.write_settings(
        events.STATE_PREFIX, StoredSettings(events.STACK_ID, tuple(events.SETTINGS.items()))
    )
    return create_services_with_fake_aws(bucket, FakeInstances(), clock)
