"""All that the function talks to, in memory: CloudFormation, the bucket, and instances that install etcd and join.

The events go through the whole function, except for crhelper. For unit tests.
"""

from __future__ import annotations

import base64
import gzip
import itertools
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import cache

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd.releases import DISTRIBUTION
from etcd_resize.inside import Inside
from etcd_resize.model.membership import DesiredMember, Identity, client_url
from etcd_resize.model.outlook import Survey
from etcd_resize.model.specs import FAILED, INSTALLING, READY, Archives, InstanceStatus, Restoration, Upload
from etcd_resize.services import Answer, Members, Services
from tests.support.cloudformation import CloudFormation, instance_of
from tests.support.fake_bucket import FakeCopyBucket
from tests.support.fake_clock import FakeClock
from tests.support.fake_etcd import SERVING, FakeCluster
from tests.support.inside import invoked

STABILIZATION = 5
RESTART_SECONDS = 2.0
DRAIN_SECONDS = 7.0


@cache
def public_key() -> str:
    """The public key of every instance in these tests."""
    key = ec.generate_private_key(ec.SECP256R1()).public_key()
    form = serialization.PublicFormat.SubjectPublicKeyInfo
    return key.public_bytes(serialization.Encoding.PEM, form).decode()


@dataclass
class Etcd:
    """The etcd of an instance."""

    identity: Identity
    ready_at: float
    version: str = SERVING.version
    initial_size: int = 0
    """How many members its initial cluster has."""
    has_data: bool = False
    data_of: int = 0
    """The ID of the only member that can use its data."""
    joined_at: float | None = None
    """When it joined its cluster."""
    order: str = ""
    certificate: str = ""
    revoked: str = ""
    authorities: str = ""
    resting: bool = False
    """An order has stopped it."""
    revision: int = 100
    """The revision of its data."""
    unrestorable: bool = False
    """Its disk is full, so it cannot begin with restored data."""
    upload: Upload | None = field(default_factory=Upload)
    """None on an instance of release 0.5."""
    unsendable: bool = False
    """It cannot reach the bucket."""
    survey: Survey = field(default_factory=Survey)
    """What is in its data."""
    restarts_until: float = 0.0
    """Until then, it restarts to trust other certificate authorities, and its member is down."""
    drains: bool = True
    """False on an instance of release 0.6."""
    drained_at: list[float] = field(default_factory=list)
    """When it got the order to send its clients away. For DRAIN_SECONDS, its member then votes, but does not answer."""
    draining: int = 0
    """The ID of that member, during this time."""


@dataclass
class FakeStack(CloudFormation):
    """All that the function talks to. An instance needs ``boot_seconds`` until etcd is installed."""

    clock: FakeClock = field(default_factory=FakeClock)
    etcd: FakeCluster = field(init=False)
    machines: dict[str, Etcd] = field(default_factory=dict)
    """The etcd of each instance, by instance ID."""
    copy_bucket: FakeCopyBucket = field(default_factory=FakeCopyBucket)
    boot_seconds: float = 10.0
    data_seconds: float = 0.0
    """How long an instance takes to receive the data of its cluster."""
    existing: Mapping[str, str] = field(default_factory=dict)
    """The members of an existing cluster that the stack joins: addresses by name."""
    numbers: Iterable[int] = field(default_factory=lambda: itertools.count(1))
    broken: dict[str, str] = field(default_factory=dict)
    """Why an instance could not install etcd, by instance ID."""
    out_of_reach: tuple[str, ...] = ()
    """The members' subnets cannot reach a URL that contains one of these."""
    published: Archives = field(default_factory=dict)
    """The releases of etcd that are on GitHub, and not in the table."""
    finds_names: bool = True
    """Whether the VPC's name server knows the cluster's domain."""
    longest_unstarted: float = 0.0
    _unstarted: dict[int, float] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.etcd = FakeCluster(self.clock)
        if self.existing:
            addresses = [*self.existing.values()]
            self.etcd = FakeCluster.bootstrapped(self.clock, addresses, tls=self.tls)
            self.etcd.members = [
                replace(member, name=name)
                for member, name in zip(self.etcd.members, self.existing, strict=True)
            ]
            self.settings["ExistingEndpoints"] = ",".join(
                client_url(address, tls=self.tls) for address in addresses
            )
        self.clock.ticks.append(self.tick)
        self.set("Create")

    @property
    def tls(self) -> bool:
        return self.settings.get("Tls") == "on"

    def services(self) -> Services:
        inside = Inside(self.etcd.connect, self, self.bucket.store, self.clock, self.reach, self.resolves)
        return Services(
            members=Members(invoked(lambda: inside), self.clock),
            state_store=self.bucket,
            snapshots=self.bucket,
            restore_folder=self.bucket,
            key_store=self.bucket,
            instances=self.instances,
            images=self.images,
            stacks=self.stacks,
            secrets=self.secrets,
            clock=self.clock,
            published=lambda _: self.published,
            download=self.download,
            copies=lambda _: self.copy_bucket,  # type: ignore[arg-type, return-value]
        )

    def reach(self, urls: Iterable[str]) -> None:
        for url in urls:
            if any(blocked in url for blocked in self.out_of_reach):
                raise Refused(f"new instances cannot reach {url}", remedy="")

    def resolves(self, _: str) -> bool:
        return self.finds_names

    def download(self, url: str, sums: Iterable[str]) -> bytes:
        """Get a file from the internet, which has every file."""
        return f"{url} {[*sums]}".encode()

    # --- instances ---

    def identity(self, name: str) -> Identity:
        number = next(iter(self.numbers))
        return Identity("etcd", name, f"10.0.{number // 250}.{number % 250 + 1}", self.tls)

    def run(self, identity: Identity, answer: Answer) -> str:
        del answer
        _, _, high, low = map(int, identity.address.split("."))
        instance = f"i-{high * 250 + low - 1:017x}"
        machine = self.machines[instance] = Etcd(identity, self.clock.now + self.boot_seconds)
        record = self.bucket.members.get(str(identity))
        version = dict(record.settings).get("EtcdVersion", DISTRIBUTION) if record else DISTRIBUTION
        if version != DISTRIBUTION:
            machine.version = version
        if self.tls:  # as in its UserData
            machine.authorities = self.stack().authority.certificate()  # type: ignore[union-attr]
        if self.fails:
            self.broken[instance] = self.fails
        return str(DesiredMember(identity, instance))

    def launch(self, name: str) -> str:
        """Start an instance with the function's answer to ``Custom::EtcdMember``. Return its entry for the list."""
        identity = self.identity(name)
        return self.run(identity, self.member(identity))

    def user_data(self, identity: Identity) -> str:
        """The UserData of a new instance, with all that it fetches."""
        answered = base64.b64decode(self.member(identity)["UserData"])
        own = gzip.decompress(answered) if answered.startswith(b"\x1f\x8b") else answered
        return b"".join([own, *self.bucket.documents.values()]).decode()

    def grown(self, size: int) -> list[str]:
        """Create a cluster of that size with one event. Return its list."""
        self.reach_list([self.launch(f"etcd-{number}") for number in range(1, size + 1)])
        return self.listed

    def after(self, change: str, happens: Callable[[], object]) -> None:
        """Call ``happens`` right after a change of the cluster, which is a line in ``FakeCluster.history``."""

        class History(list[str]):
            def append(self, line: str) -> None:
                super().append(line)
                if line == change:
                    happens()

        self.etcd.history = History()

    def terminate(self, entry: str) -> None:
        instance = instance_of(entry)
        if instance in self.instances.protected:
            return
        self.instances.terminated.add(instance)
        identity = self.machines.pop(instance).identity
        voting = {member.id for member in self.etcd.voters if identity.peer_url in member.peer_urls}
        assert not voting or "Delete Cluster" in self.story, (
            f"the instance of a voter was terminated: {entry}"
        )
        self.etcd.down |= {member.id for member in self.etcd.members if identity.peer_url in member.peer_urls}

    def kill(self, number: int) -> None:
        self.etcd.down |= {voter.id for voter in self.etcd.voters if voter.name == f"etcd-{number}"}

    def restart(self, number: int) -> None:
        self.etcd.down -= {voter.id for voter in self.etcd.voters if voter.name == f"etcd-{number}"}

    def names(self) -> list[str]:
        return sorted(member.name for member in self.etcd.voters)

    # --- the instances' answers to the function ---

    def ask(self, identities: Iterable[Identity]) -> Mapping[Identity, InstanceStatus]:
        return {identity: self._status(identity) for identity in identities}

    def order(self, identity: Identity, text: str) -> None:
        machine = self._at(identity)
        if machine is None:
            raise Retryable(f"cannot configure {identity.name}: no answer in time")
        if text.startswith("START\n"):  # in `tick`, it starts by itself
            assert text == f"START\n{machine.certificate}{machine.revoked}"
            return
        if text.startswith("DRAIN\n"):
            assert machine.drains, "an older instance does not know this order"
            shown = self.etcd.shown[-1]
            assert text == f"DRAIN\n{shown.certificate if shown else ''}"
            (machine.draining,) = (
                voter.id for voter in self.etcd.voters if identity.peer_url in voter.peer_urls
            )
            machine.drained_at.append(self.clock.now)
            self.etcd.hidden.add(machine.draining)
            return
        if text.startswith(("SEND=", "WAKE\n")):
            self._send_or_wake(machine, *text.partition("\n")[0].removeprefix("SEND=").split())
            return
        if self.tls:
            machine.certificate, machine.revoked = (
                re.search(rf"-----BEGIN {kind}-----[^-]+-----END {kind}-----\n", text)[0]  # type: ignore[index]
                for kind in ("CERTIFICATE", "X509 CRL")
            )
        if self.tls and text.startswith(machine.certificate + machine.revoked):
            self._trust(machine, text.removeprefix(machine.certificate + machine.revoked))
            return
        if text.startswith("REST\n"):
            machine.resting = True
            self.etcd.down |= {
                member.id for member in self.etcd.members if identity.peer_url in member.peer_urls
            }
            self.etcd.history.append(f"rest {identity.name}")
        else:
            self._join(machine, text)

    def _join(self, machine: Etcd, text: str) -> None:
        identity = machine.identity
        initial = re.match(
            r"ETCD_INITIAL_CLUSTER=([A-Za-z0-9_.:/=,-]+)\nETCD_INITIAL_CLUSTER_STATE=(new|existing)\n", text
        )
        assert initial, text
        assert self.tls == ("BEGIN CERTIFICATE" in text) == ("BEGIN X509 CRL" in text), text
        if initial[2] == "new":
            restored = re.search(r"^RESTORE=(data -|https:\S+ \w{64})(?: (\d+))?$", text, re.MULTILINE)
            if machine.has_data and not (machine.resting and restored):
                raise Retryable(f"cannot configure {identity.name}: refused: it has data")
            if machine.unrestorable:
                machine.order = text
                return
            others = [other for other in self.machines.values() if other is not machine and other.has_data]
            assert all(other.resting for other in others), "two clusters"
            token = re.search(r"^ETCD_INITIAL_CLUSTER_TOKEN=(\S+)$", text, re.MULTILINE)
            fresh = FakeCluster.bootstrapped(
                self.clock, [identity.address], token[1] if token else "t", tls=self.tls
            )
            if restored:
                self.etcd.history.append(f"begin {identity.name} {restored[1].split()[0]}")
                machine.revision += int(restored[2] or 10**9)
            self.etcd.members = [replace(fresh.members[0], name=identity.name)]
            self.etcd.leader, self.etcd.cluster_id = fresh.leader, fresh.cluster_id
            self.etcd.started_at = fresh.started_at
            self.etcd.versions = {fresh.leader: machine.version}
            machine.has_data = True
        machine.initial_size, machine.order, machine.joined_at = initial[1].count("="), text, None
        machine.data_of, machine.resting = 0, False

    def _send_or_wake(self, machine: Etcd, name: str, _: str = "", url: str = "") -> None:
        assert machine.upload, "an older instance does not know this order"
        if name == "WAKE":
            assert machine.resting or "RESTORE=" not in machine.order, (
                "the old cluster wakes beside a new one"
            )
            machine.resting, machine.order = False, ""
            self.etcd.down -= {
                member.id for member in self.etcd.members if member.name == machine.identity.name
            }
            self.etcd.history.append(f"wake {machine.identity.name}")
            return
        revision, sends = machine.revision * machine.has_data, bool(url) and not machine.unsendable
        machine.upload = Upload(
            name, revision, int(sends), "curl: (28) Connection timed out" * machine.unsendable
        )
        if sends:
            uri = url.replace("https://", "s3://")
            self.bucket.restorations[uri] = Restoration(uri, "1" * 64, 1000, revision=revision)
            self.bucket.surveys[uri] = machine.survey

    def _status(self, identity: Identity) -> InstanceStatus:
        machine = self._at(identity)
        if machine is None:
            return InstanceStatus()
        if self.clock.now < machine.ready_at:
            return InstanceStatus(INSTALLING)
        instance = next(name for name, candidate in self.machines.items() if candidate is machine)
        if instance in self.broken:
            return InstanceStatus(FAILED, words=self.broken[instance])
        # after it has joined, an instance still says why its etcd ended before that
        reaches = machine.initial_size > len(self.etcd.members) or machine.data_of > 0
        words = "member count is unequal" if reaches else "cannot fetch cluster info"
        if machine.data_of and all(machine.data_of != member.id for member in self.etcd.members):
            words = "the member has been permanently removed from the cluster"
        if machine.unrestorable and "RESTORE=" in machine.order:
            words = "cannot restore: no space left on device"
        key = public_key() if self.tls else ""
        certificates = (key, machine.certificate, machine.authorities)
        return InstanceStatus(
            READY,
            machine.version,
            words,
            *certificates,
            joined=machine.joined_at is not None or (machine.has_data and machine.initial_size == 1),
            resting=machine.resting,
            upload=machine.upload,
            drains=machine.drains,
            revision=machine.revision if machine.resting and machine.has_data else 0,
        )

    def _trust(self, machine: Etcd, text: str) -> None:
        """Trust other certificate authorities, and restart etcd for that."""
        authorities, voucher, rest = text.partition("-----BEGIN VOUCHER-----")
        if voucher:
            assert rest.count("BEGIN") == 0, text
            member = next(
                listed for listed in self.etcd.members if machine.identity.peer_url in listed.peer_urls
            )
            assert not self.etcd.down, f"{member.name} restarts while another one is down"
            machine.authorities = authorities.replace("AUTHORITY", "CERTIFICATE")
            machine.restarts_until = self.clock.now + RESTART_SECONDS
            self.etcd.down.add(member.id)
            self.etcd.history.append(f"restart {member.name}")

    def _at(self, identity: Identity) -> Etcd | None:
        return next((machine for machine in self.machines.values() if machine.identity == identity), None)

    def tick(self) -> None:
        """Time passes. An etcd joins if its order has as many members as the cluster. Restarts end when it is time."""
        for restarting in self.machines.values():
            if restarting.draining and self.clock.now >= restarting.drained_at[-1] + DRAIN_SECONDS:
                self.etcd.hidden.discard(restarting.draining)
                restarting.draining = 0
            if 0 < restarting.restarts_until <= self.clock.now:
                restarting.restarts_until = 0
                self.etcd.down -= {
                    listed.id
                    for listed in self.etcd.members
                    if restarting.identity.peer_url in listed.peer_urls
                }
        for member in self.etcd.members:
            machine = next(
                (
                    candidate
                    for candidate in self.machines.values()
                    if candidate.identity.peer_url in member.peer_urls
                ),
                None,
            )
            if member.started:
                self._unstarted.pop(member.id, None)
            elif (
                machine
                and machine.data_of in {0, member.id}
                and (machine.joined_at is not None or machine.initial_size == len(self.etcd.members))
            ):
                machine.data_of = member.id
                machine.joined_at = self.clock.now if machine.joined_at is None else machine.joined_at
                if self.clock.now - machine.joined_at >= self.data_seconds:
                    self.etcd.boot(machine.identity.address, machine.identity.name, machine.version)
                    machine.has_data = True
            else:
                since = self._unstarted.setdefault(member.id, self.clock.now)
                self.longest_unstarted = max(self.longest_unstarted, self.clock.now - since)
