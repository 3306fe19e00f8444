"""One stack in the playground, with its cluster: what a user does to it, and the orders that break it.

`checks.py` has what must hold after every fault.
"""

from __future__ import annotations

import contextlib
import json
import os
import ssl
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from etcd_resize.errors import EtcdResizeError
from etcd_resize.model.membership import Member
from playground.client.account import PlaygroundError
from playground.client.local import Playground
from playground.faults.cloud import TIMEOUT_SECONDS
from playground.faults.mailbox import Mailbox
from playground.host import tools
from playground.host.waiting import wait_until
from playground.load import client_bundle
from playground.load.observer import Seen
from playground.load.world import QUICK, Record, World
from playground.machines import machines, network
from playground.machines.machines import Machine

RETRIES = "1", "2"
"""If the function dies, Lambda runs its event again after these seconds. On AWS, after one and two minutes."""


class Breakable(World):
    """A stack whose cluster can be broken by orders."""

    def __init__(self, playground: Playground, stack: str) -> None:
        super().__init__(playground, stack)
        self.orders = playground.control / stack
        self.problems: list[str] = []
        """What did not hold, one sentence each."""
        self.seeds: tuple[str, ...] = ()
        """Client URLs of the members of an existing cluster that the stack joins."""
        self.seen: Sequence[Seen] = ()
        """What the cluster looked like during the fault. Each entry has one look, or several with the same result."""
        self.orders.mkdir(parents=True, exist_ok=True)
        self.lift_all()

    @property
    def patience(self) -> Mapping[str, str]:
        """See ``World``."""
        return QUICK | {"TimeoutSeconds": str(TIMEOUT_SECONDS)}

    # ---- what a user does ----

    @contextlib.contextmanager
    def resizing(self, size: int, **parameters: str) -> Iterator[None]:
        """Resize the cluster while the block runs. At the end of the block, wait until the resize has ended."""
        self.begin(size, **parameters)
        try:
            yield
        finally:
            self.order("go-on")
            self.rest()

    def cancelled_at(self, point: str, size: int, **parameters: str) -> None:
        """Cancel a resize while its function waits at a point. The function goes on when the rollback has ended."""
        self.order("points", f"{point} pause")
        self.begin(size, **parameters)
        self.reached(point)
        self.cancel()
        self.rest()
        self.order("points", "over note")
        self.order("go-on")
        self.reached("over")

    def cancel(self) -> None:
        """Cancel the current update."""
        self._cloudformation.cancel_update_stack(StackName=self.stack)

    # ---- what can be seen ----

    @property
    def size(self) -> int:
        """The parameter ClusterSize in CloudFormation."""
        return int(self.parameter("ClusterSize"))

    def parameter(self, name: str) -> str:
        """The value of a parameter in CloudFormation."""
        return self.playground.given(self.id)[name]

    def flipped(self, *numbers: int) -> dict[str, str]:
        """The parameters that replace these members, by giving each the other colour."""
        names = [f"Replace{number}" for number in numbers]
        return {name: "green" if self.parameter(name) == "blue" else "blue" for name in names}

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The client URLs of the running machines, and of the existing cluster that the stack joins."""
        return (*self.seeds, *super().endpoints)

    def has_quorum(self) -> bool:
        """Whether the cluster answers a linearizable read."""
        with contextlib.suppress(EtcdResizeError):
            return self.view().has_quorum
        return False

    def member(self, number: int) -> Member:
        """A member by its number."""
        member = self.view().named(f"{self.stack}-{number}")
        if member is None:
            raise PlaygroundError(f"{self.stack}-{number} is no member")
        return member

    def lead(self, number: int) -> None:
        """Make a member the leader."""
        with self.gateway() as gateway:
            view = gateway.view()
            successor = view.named(f"{self.stack}-{number}")
            if successor and view.leader and view.leader != successor:
                gateway.move_leader(view.leader, successor)
        wait_until(lambda: self._leads(number), f"{self.stack}-{number} leads")

    def _leads(self, number: int) -> bool:
        leader = self.view().leader
        return leader is not None and leader.name == f"{self.stack}-{number}"

    def leader(self) -> int:
        """The number of the member that leads."""
        wait_until(lambda: self.view().leader, f"{self.stack} has a leader")
        leader = self.view().leader
        return int(leader.name.rpartition("-")[2]) if leader else 0

    # ---- the playground's journal ----

    def happened(self, kind: str, **fields: str) -> bool:
        """Whether the journal has such a record."""
        return any(
            record["kind"] == kind and all(record.get(name) == value for name, value in fields.items())
            for record in self.records
        )

    def wait_for(self, kind: str, **fields: str) -> None:
        """Wait until the journal has such a record."""
        wait_until(lambda: self.happened(kind, **fields), f"{self.stack}: {kind} {fields}")

    # ---- orders ----

    def order(self, name: str, *lines: str) -> None:
        """Write an order for this stack."""
        draft = self.orders / f".{name}"
        draft.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
        draft.replace(self.orders / name)

    def lift(self, *names: str) -> None:
        """Delete orders."""
        for name in names:
            (self.orders / name).unlink(missing_ok=True)

    def lift_all(self) -> None:
        """Delete all orders, then write those that are always there: `retries`, and an empty `machines`."""
        for file in self.orders.iterdir():
            file.unlink(missing_ok=True)
        self.order("machines")
        self.order("retries", *RETRIES)

    def lines(self, name: str) -> list[str]:
        """The lines of an order, or of a file that the function writes, such as `reached`."""
        with contextlib.suppress(FileNotFoundError):
            return (self.orders / name).read_text(encoding="utf-8").splitlines()
        return []

    def reached(self, point: str) -> None:
        """Wait until the function has reached a point."""
        wait_until(lambda: point in self.lines("reached"), f"{self.stack}: the function at {point}", 60)

    @contextlib.contextmanager
    def stopped_at(self, point: str, size: int, **parameters: str) -> Iterator[None]:
        """Resize the cluster, and run the block while the function waits at a point. Then let the resize end."""
        self.order("points", f"{point} pause")
        with self.resizing(size, **parameters):
            self.reached(point)
            yield

    def give_up(self) -> None:
        """Let the current event time out, as if its ServiceTimeout had passed."""
        self.order("time-out")
        wait_until(
            lambda: not (self.orders / "time-out").exists(), f"{self.stack}: an event was given up", 60
        )

    def call(self, match: str, do: str, seconds: float = 0) -> str:
        """A line of the order `calls`."""
        return json.dumps({"match": match, "do": do, "seconds": seconds})

    # ---- breaking and repairing by hand ----

    def kill(self, *numbers: int) -> None:
        """Turn off the power of some members' machines."""
        for number in numbers:
            self.power_off(self.machine(number))

    def restart(self, *numbers: int) -> None:
        """Start some members' machines again."""
        for number in numbers:
            self.power_on(self.machine(number))

    def power_off(self, machine: Machine) -> None:
        """Turn off the power of a machine, whether its etcd has started or not."""
        if machine.state == "booting":
            machines.kill(machine)
        else:
            self.playground.kill(machine)

    def power_on(self, machine: Machine) -> None:
        """Start a machine again, whether its etcd had started or not."""
        if machine.state == "booting":
            machines.order(machine.folder, running=True)
        else:
            self.playground.restart(machine)

    @contextlib.contextmanager
    def cut_off(self, *machines: Machine) -> Iterator[None]:
        """While the block runs, these machines are isolated, also from each other. Needs root."""
        with contextlib.ExitStack() as healing:
            for machine in machines:
                route = ("blackhole", f"{machine.address}/32", "table", "local")
                network.ip("route", "replace", *route)
                healing.callback(network.ip, "route", "delete", *route)
            yield

    def etcdctl(self, *words: str, endpoint: str = "") -> str:
        """Run etcdctl with all endpoints, or only with this one. Raises PlaygroundError."""
        control = tools.etcd().parent / "etcdctl"
        process = subprocess.run(
            [str(control), *words],
            env={
                "PATH": os.defpath,
                **self._etcdctl_settings(),
                **({"ETCDCTL_ENDPOINTS": endpoint} if endpoint else {}),
            },
            capture_output=True,
            text=True,
            timeout=20,
            check=False,
        )
        if process.returncode:
            raise PlaygroundError(f"etcdctl {' '.join(words)}: {process.stderr.strip()[-300:]}")
        return process.stdout

    def context(self) -> ssl.SSLContext | None:
        """The certificates with which a program talks HTTPS to a member; None without TLS."""
        settings = self._etcdctl_settings()
        if "ETCDCTL_CACERT" not in settings:
            return None
        context = ssl.create_default_context(cafile=settings["ETCDCTL_CACERT"])
        context.load_cert_chain(settings["ETCDCTL_CERT"], settings["ETCDCTL_KEY"])
        return context

    def _etcdctl_settings(self) -> dict[str, str]:
        settings = {"ETCDCTL_ENDPOINTS": ",".join(self.endpoints)}
        shown = self.client_bundle() if self.tls else None
        if shown:
            settings |= client_bundle.as_files(
                shown, self.playground.directory / "client_bundle" / self.stack
            )
        return settings

    def terminate(self, instance: str) -> None:
        """Terminate an instance and delete its network interface, as an operator does if they are left over."""
        self.playground.release(instance)
        ec2 = self.playground.client("ec2")
        interfaces = [
            interface["NetworkInterfaceId"]
            for interface in ec2.describe_network_interfaces()["NetworkInterfaces"]
            if (interface.get("Attachment") or {}).get("InstanceId") == instance
        ]
        ec2.terminate_instances(InstanceIds=[instance])
        for interface in interfaces:
            ec2.delete_network_interface(NetworkInterfaceId=interface)

    # ---- events that a fault sends itself ----

    @property
    def function(self) -> str:
        """The name of the function."""
        return f"{self.stack}-etcd-resize"

    def invoke(self, mailbox: Mailbox, event: Mapping[str, Any]) -> Record:
        """Send an event to the function. Returns its answer, or {} if there is none within 30 seconds."""
        url, answered = mailbox.address()
        payload = json.dumps({**event, "ResponseURL": url}).encode()
        self.playground.client("lambda").invoke(FunctionName=self.function, Payload=payload)
        return answered(30.0)

    def repeat(self, event: Mapping[str, Any]) -> None:
        """Send an earlier event again, unchanged, and wait until the function has ended."""
        self.playground.client("lambda").invoke(
            FunctionName=self.function, Payload=json.dumps(event).encode()
        )

    def renew(self) -> None:
        """Renew the certificates, as the function's schedule does every hour."""
        with contextlib.suppress(PlaygroundError):  # an order may kill the function
            self.playground.invoke(self.stack, "Provider", {"renew": True})

    # ---- what must hold ----

    def expect(self, holds: object, sentence: str) -> None:
        """Note the sentence as a problem if this does not hold."""
        if not holds:
            self.problems.append(sentence)

    def expect_untouched(self) -> None:
        """Note a problem if the members have changed at any time during this fault."""
        memberships = {
            frozenset(member.id for member in view.members) for _, view, _ in self.seen if view.members
        }
        self.expect(len(memberships) == 1, f"the members were changed {len(memberships) - 1} times")

    def expect_status(self, expected: str) -> None:
        """Note a problem unless the stack has this status."""
        status = self.status
        self.expect(status == expected, f"the stack is in {status}, not in {expected}: {self.reason}")

    def expect_sentence(self, part: str) -> None:
        """Note a problem unless the stack's error message contains this part."""
        reason = self.reason
        self.expect(part in reason, f"the stack did not say {part!r} but {reason!r}")
