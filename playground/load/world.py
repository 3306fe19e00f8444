"""One stack with its cluster, for tests and measurements: what a user does, and what can be seen.

It deploys through CloudFormation's API, with the template that sam built and packaged. ``sam deploy`` would take ten
seconds more each time.
"""

from __future__ import annotations

import hashlib
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from typing import Any, Literal

from botocore.exceptions import ClientError

from etcd_resize.errors import EtcdResizeError
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import ClusterView, client_url
from playground.client.account import CAPABILITIES, Deployment, PlaygroundError, as_parameters
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load import client_bundle
from playground.load.observer import is_whole
from playground.load.stream import Stream
from playground.machines.machines import Machine

Record = dict[str, Any]

QUICK = {"StabilizationSeconds": "0", "TimeoutSeconds": "20"}
"""Here, a new member need not be healthy for long, and a failing resize need not wait the default ten minutes."""
BOOTING = {"TimeoutSeconds": "120"}
"""A container boots a whole Debian system, which takes longer."""

OF_CLUSTER = {"Settings", "Member", "Cluster", "Voter"}
"""The custom resources that belong to the cluster, without the prefix of their type. The others set up the network."""
STORY_OF_MACHINES = {"start", "stop", "reboot", "never-booted", "refused"}
"""The records about machines that ``story`` includes."""


class World:
    """One stack. Its cluster has the same name."""

    def __init__(self, playground: Playground, stack: str) -> None:
        self.playground, self.stack = playground, stack
        self.id = stack
        """The stack's ID, which is also valid after the deletion. Its name until the ID is known."""
        self.tls = True
        self.client_bundle = client_bundle.of_stack(playground, stack)
        self._cloudformation = playground.client("cloudformation")
        self.mark()

    @property
    def patience(self) -> Mapping[str, str]:
        """The parameters that say how long a resize may wait."""
        return QUICK | BOOTING if self.playground.kind == "container" else QUICK

    # ---- what a user does ----

    def deploy(self, size: int | str, **parameters: str) -> Deployment:
        """Create the stack, or update these parameters. Returns how that ended."""
        begin = time.monotonic()
        try:
            self.begin(size, **parameters)
        except ClientError as refused:
            nothing = "No updates are to be performed" in str(refused)
            return Deployment(nothing, self.status, str(refused), 0, str(refused))
        status = self.rest()
        ok = status in {"CREATE_COMPLETE", "UPDATE_COMPLETE"}
        reason = "" if ok else self.reason
        return Deployment(ok, status, reason, round(time.monotonic() - begin, 2), reason)

    def resize(self, size: int, **parameters: str) -> Deployment:
        """Deploy. Raises PlaygroundError if that fails."""
        deployment = self.deploy(size, **parameters)
        if not deployment.ok:
            raise PlaygroundError(f"{self.stack} is in {deployment.status}: {deployment.reason}")
        return deployment

    def begin(self, size: int | str, **parameters: str) -> None:
        """Start a deploy, and do not wait. Raises ClientError if CloudFormation refuses it at once."""
        typed = {"ClusterSize": str(size), **parameters}
        self.tls = typed.get("Tls", "on" if self.tls else "off") == "on"
        if self.exists:
            self.playground.begin_update(self.stack, typed)
            return
        typed = {"ClusterName": self.stack, **self.playground.parameters(), **self.patience, **typed}
        self.id = self._cloudformation.create_stack(
            StackName=self.stack,
            TemplateURL=self.playground.packaged_url(),  # TemplateBody may have at most 51,200 bytes
            Capabilities=list(CAPABILITIES),
            Parameters=as_parameters(typed),
        )["StackId"]

    def take_role(self, **parameters: str) -> None:
        """Update the stack as ``sam deploy --role-arn`` does. From now on, the stack has a service role."""
        role = self.playground.service_role(f"{self.stack}-deployer")
        self.playground.begin_update(self.stack, parameters, RoleARN=role)
        self.rest()

    def delete(self) -> None:
        """Delete the stack. Raises PlaygroundError if that fails."""
        if (status := self.try_delete()) != "DELETE_COMPLETE":
            raise PlaygroundError(f"{self.stack} is in {status}: {self.reason}")

    def try_delete(self, mode: Literal["STANDARD", "FORCE_DELETE_STACK"] = "STANDARD") -> str:
        """Delete the stack, and return its last status."""
        self.id = self.playground.identity(self.stack) if self.exists else self.id
        self._cloudformation.delete_stack(StackName=self.stack, DeletionMode=mode)
        return self.rest()

    def end(self) -> None:
        """Delete the stack if it exists, even if EC2 protects its instances."""
        if self.exists:
            self.playground.release(*(machine.instance for machine in self.machines))
            self.try_delete()

    def rest(self) -> str:
        """Wait until no operation runs on the stack. Returns the stack's status."""
        return self.playground.rest(self.id)

    def kill(self, number: int) -> None:
        """Cut the power of a member's machine."""
        self.playground.kill(self.machine(number))

    def restart(self, number: int) -> None:
        """Start a member's machine again."""
        self.playground.restart(self.machine(number))

    # ---- what can be seen ----

    @property
    def exists(self) -> bool:
        """Whether the stack exists."""
        return self.playground.describe(self.stack) is not None

    @property
    def status(self) -> str:
        """The stack's status."""
        return self.playground.status(self.id)

    @property
    def reason(self) -> str:
        """Why the last operation failed. Empty if it did not fail."""
        return self.playground.reason(self.id)

    @property
    def records(self) -> list[Record]:
        """The journal's records since `mark` about this stack, its members' nested stacks and its machines."""
        stacks = re.compile(rf"{self.stack}(-Member\d-\w+)?")
        return [
            record
            for record in self.playground.journal.records()[self._marked :]
            if stacks.fullmatch(record.get("stack", ""))
            or record.get("name", "").startswith(f"{self.stack}-")
        ]

    def mark(self) -> None:
        """Leave out all earlier records of the journal."""
        self._marked = len(self.playground.journal.records())

    @property
    def machines(self) -> list[Machine]:
        """The machines of this stack's members, by name. A machine can also have exactly the stack's name."""
        members = [
            machine
            for machine in self.playground.machines()
            if f"{machine.name}-".startswith(f"{self.stack}-")
        ]
        return sorted(members, key=lambda machine: machine.name)

    def machine(self, number: int) -> Machine:
        """The machine of a member."""
        return next(machine for machine in self.machines if machine.name == f"{self.stack}-{number}")

    def replaced(self, old: Machine) -> bool:
        """Whether the member of this machine now has another instance."""
        return any(machine.name == old.name and machine.instance != old.instance for machine in self.machines)

    def protected(self) -> list[str]:
        """The members whose instances EC2 refuses to terminate."""
        return [machine.name for machine in self.machines if machine.protected]

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The client URLs of the running machines."""
        running = [machine for machine in self.machines if machine.state == "running"]
        return tuple(client_url(machine.address, tls=self.tls) for machine in running)

    @contextmanager
    def gateway(self, endpoints: Sequence[str] = ()) -> Iterator[EtcdClient]:
        """A connection to the cluster, with the same code as in the Lambda function."""
        gateway = EtcdClient(endpoints or self.endpoints, self.client_bundle() if self.tls else None)
        try:
            yield gateway
        finally:
            gateway.close()

    def view(self, endpoints: Sequence[str] = ()) -> ClusterView:
        """The current state of the cluster. Raises EtcdResizeError if no member answers."""
        with self.gateway(endpoints) as gateway:
            return gateway.view()

    def is_whole(self, size: int) -> bool:
        """Whether the cluster has exactly ``size`` members, all of them healthy voters."""
        with suppress(EtcdResizeError):
            return is_whole(self.view(), size)
        return False

    def wait_whole(self, size: int) -> ClusterView:
        """Wait until the cluster has exactly ``size`` members, all of them healthy voters."""
        wait_until(lambda: self.is_whole(size), f"{self.stack}: {size} healthy voters")
        return self.view()

    def names(self, endpoints: Sequence[str] = ()) -> list[str]:
        """The members' names, sorted. A member without a name has its peer URL there."""
        return sorted(member.name or member.peer_urls[0] for member in self.view(endpoints).members)

    def identities(self) -> dict[str, str]:
        """The peer URL of each member by its ID, with the word learner if it is one."""
        return {
            f"{member.id:x}": f"{member.peer_urls[0]}{' learner' if member.is_learner else ''}"
            for member in self.view().members
        }

    def membership(self) -> list[str]:
        """Every change of the membership in the etcd log of the first machine."""
        log = (self.machines[0].folder / "etcd.log").read_text(encoding="utf-8")
        return re.findall(r'"msg":"((?:added|removed|promoted?) [a-z ]*member[a-z ]*)"', log)

    def frozen(self) -> dict[str, tuple[str, str, int | None]]:
        """What a resize must not change: the UserData, the image and the process of each machine."""
        return {
            machine.name: (hashlib.sha256(machine.user_data).hexdigest(), machine.image, machine.pid)
            for machine in self.machines
        }

    @property
    def story(self) -> list[str]:
        """The events of ``OF_CLUSTER`` and the machines' starts and stops, in order, a few words each."""
        return [text for record in self.records if (text := self._tell(record))]

    def _tell(self, record: Record) -> str:
        if record["kind"] == "event" and not record["logical"].startswith("UserData"):
            number = re.match(rf"{self.stack}-Member(\d)-", record["stack"])
            kind = record["resource"].removeprefix("Custom::Etcd")
            return f"{record['request']} {kind}{number[1] if number else ''}" if kind in OF_CLUSTER else ""
        if record["kind"] == "machine" and record["what"] in STORY_OF_MACHINES:
            return f"{record['what']} {record['name'].removeprefix(f'{self.stack}-')}"
        return ""

    # ---- while something else happens ----

    @contextmanager
    def written_to(self, seeds: Sequence[str] = ()) -> Iterator[Stream]:
        """Write to the cluster during the block. At the end, raises PlaygroundError if a write failed or is lost."""
        with closing(Stream(lambda: seeds or self.endpoints, self.client_bundle, self.stack)) as stream:
            stream.start()
            yield stream
            if problems := stream.lost() or stream.ledger.failures:
                raise PlaygroundError(f"lost or failed writes to {self.stack}: {problems[:5]}")

    @contextmanager
    def ordered(self, name: str, text: str = "") -> Iterator[None]:
        """Give the local AWS an order during the block: one of ``playground.server.orders``, or of ``Machines``."""
        order = self.playground.control / name
        order.write_text(f"{text}\n", encoding="utf-8")
        try:
            yield
        finally:
            order.unlink(missing_ok=True)
