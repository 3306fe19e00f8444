"""A cluster changes to another certificate authority, and no member or client is locked out."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest
from cryptography import x509
from cryptography.exceptions import InvalidSignature

from etcd_resize.errors import EtcdResizeError, Refused
from etcd_resize.model.membership import Identity
from etcd_resize.upkeep.renewal import renew
from tests.support.cloudformation import instance_of
from tests.support.events import PREFIX
from tests.support.fake_clock import FakeClock
from tests.unit.test_killed import Fate, Killed, Mortal

STEPS = ("1", "1,2", "2,1", "2")


def issued(certificate: str, authorities: str) -> bool:
    """Whether one of the authorities has signed the certificate. Both texts are PEM."""
    read = x509.load_pem_x509_certificate(certificate.encode())
    for authority in x509.load_pem_x509_certificates(authorities.encode()):
        with suppress(ValueError, InvalidSignature):
            read.verify_directly_issued_by(authority)
            return True
    return False


class Cluster(Mortal):
    """A cluster with TLS. ``list``: the members that its stack names."""

    def __init__(self, size: int = 3, **settings: str) -> None:
        super().__init__(clock=FakeClock(now=1_795_000_000.0), settings={"Tls": "on", **settings})
        self.list = self.grown(size)

    def order(self, identity: Identity, text: str) -> None:
        """See ``Talk.order``. After each order, every member must trust the certificates of all others."""
        super().order(identity, text)
        self.check_trust()

    def check_trust(self) -> None:
        members = [
            machine for machine in self.machines.values() if machine.joined_at is not None or machine.has_data
        ]
        for machine in members:
            refused = [
                str(other.identity) for other in members if not issued(other.certificate, machine.authorities)
            ]
            assert refused == [], str(machine.identity)

    def change(self, authorities: str, event: str = "") -> None:
        """Update the stack: first the settings, then the cluster, with the same members."""
        self.set(TlsAuthorities=authorities)
        self.send(self.list, event or f"to {authorities}")

    @property
    def restarted(self) -> list[str]:
        return [line for line in self.etcd.history if line.startswith(("restart ", "lead "))]

    def signers(self) -> set[str]:
        """The names of the authorities that have signed the members' certificates."""
        shown = [machine.certificate for machine in self.machines.values()]
        return {x509.load_pem_x509_certificate(text.encode()).issuer.rfc4514_string() for text in shown}

    def bundle(self, name: str) -> str:
        return self.bucket.key_store[f"etcd/client/{name}"].decode()


def test_authority_is_rotated_in_three_updates() -> None:
    world = Cluster()
    for authorities in STEPS[1:]:
        ca, client = world.bundle("ca.pem"), world.bundle("client.pem")
        world.change(authorities)
        for machine in world.machines.values():
            assert issued(client, machine.authorities), f"{authorities}: the bundle of before is refused"
            assert issued(machine.certificate, ca), (
                f"{authorities}: who has the ca.pem of before refuses a member"
            )
    assert world.signers() == {"CN=etcd authority 2"}
    assert {machine.authorities for machine in world.machines.values()} == {world.bundle("ca.pem")}
    assert world.bundle("ca.pem").count("BEGIN") == 1


def test_new_authority_is_copied_to_another_region_at_once() -> None:
    """If the region is lost within the hour, the clients trust the cluster that is created again."""
    world = Cluster(1, SnapshotCopyBucket="copies")
    for authorities in STEPS[1:]:
        world.change(authorities)
        (copied,) = (text for name, text in world.copy_bucket.documents.items() if "authority" in name)
        assert json.loads(copied)["trusted"] == [int(number) for number in authorities.split(",")]
    world.copy_bucket.broken = "the other region is down"
    world.change("2,3")


def test_authority_rotation_restarts_leader_last() -> None:
    world = Cluster()
    leader = next(member.name for member in world.etcd.members if member.id == world.etcd.leader)
    world.change("1,2")
    *first, moved, last = world.restarted
    assert sorted([*first, last]) == [f"restart etcd-{number}" for number in (1, 2, 3)]
    assert (moved.split()[0], last) == ("lead", f"restart {leader}")
    world.etcd.history.clear()
    world.change("2,1")
    assert world.restarted == [], "they trust both already"


@pytest.mark.parametrize(
    ("now", "refused", "steps"),
    [
        ("1", "2", "deploy 1,2 first, then 2,1"),
        ("1", "2,1", "deploy 1,2 first, then 2,1"),
        ("1,2", "2", "deploy 2,1 first, then 2"),
        ("2,1", "1", "deploy 1,2 first, then 1"),
    ],
)
def test_authority_step_that_breaks_trust_is_refused(now: str, refused: str, steps: str) -> None:
    world = Cluster(1)
    for authorities in STEPS[1 : STEPS.index(now) + 1]:
        world.change(authorities)
    with pytest.raises(
        Refused, match=rf"^TlsAuthorities cannot go from {now} to {refused} at once: {steps}$"
    ):
        world.set(TlsAuthorities=refused)


@pytest.mark.parametrize("step", STEPS[1:])
def test_authority_rotation_completes_after_crash_at_any_change(step: str) -> None:
    def ended(survived_changes: int) -> int:
        world = Cluster(2)
        for authorities in STEPS[1 : STEPS.index(step)]:
            world.change(authorities)
        world.set(TlsAuthorities=step)
        world.fate = Fate(survived_changes)
        try:
            world.send(world.list, "event")
        except Killed:
            world.clock.sleep(60)
            world.send(world.list, "event")
        state, _ = world.bucket.state(PREFIX)
        assert (state.settled, state.authorities) == (True, tuple(map(int, step.split(","))))
        assert {machine.authorities for machine in world.machines.values()} == {world.bundle("ca.pem")}
        return world.fate.changes_made

    changes = ended(-1)
    assert changes > 3
    for survived_changes in range(1, changes + 1):
        ended(survived_changes)


@pytest.mark.parametrize("step", STEPS[1:])
def test_authority_rotation_can_be_rolled_back_at_any_change(step: str) -> None:
    before = STEPS[STEPS.index(step) - 1]

    def rolled_back(survived_changes: int) -> int:
        world = Cluster(2)
        for authorities in STEPS[1 : STEPS.index(step)]:
            world.change(authorities)
        authorities_before = {machine.authorities for machine in world.machines.values()}
        world.set(TlsAuthorities=step)
        world.fate = Fate(survived_changes)
        try:
            world.send(world.list, "event")
        except Killed:
            world.clock.sleep(60)
            world.change(before, "rollback")
            assert {machine.authorities for machine in world.machines.values()} == authorities_before
        return world.fate.changes_made

    for survived_changes in range(1, rolled_back(-1) + 1):
        rolled_back(survived_changes)


@pytest.mark.parametrize("step", STEPS[1:])
def test_authority_rotation_is_rolled_back_without_a_lost_member(step: str) -> None:
    """The rollback failed, and then the stack could not replace the member."""
    before = STEPS[STEPS.index(step) - 1]
    world = Cluster()
    for authorities in STEPS[1 : STEPS.index(step) + 1]:
        world.change(authorities)  # the last answer is lost
    lost = world.list[0]
    world.kill(1)
    del world.machines[instance_of(lost)]
    running = world.stacks.stack
    world.stacks.stack = replace(running, status="UPDATE_ROLLBACK_IN_PROGRESS")
    world.change(before, "rollback")
    world.stacks.stack = running

    world.list = [world.launch("etcd-1"), *world.list[1:]]
    world.after("remove etcd-1", world.etcd.down.clear)
    world.send(world.list, "replace")
    world.change(step, "again")
    assert world.names() == ["etcd-1", "etcd-2", "etcd-3"]
    assert {machine.authorities for machine in world.machines.values()} == {world.bundle("ca.pem")}


def test_authority_rotation_is_refused_while_member_is_down() -> None:
    world = Cluster()
    world.set(TlsAuthorities="1,2")
    world.etcd.down.add(world.etcd.members[2].id)
    with pytest.raises(Refused, match=r"^etcd-3 .* is not healthy: start it again"):
        world.send(world.list, "event")
    assert world.restarted == []


def test_member_without_authority_support_refuses_rotation() -> None:
    world = Cluster(2)
    for machine in world.machines.values():
        if machine.identity.name == "etcd-2":
            machine.certificate = ""  # an instance of release 0.2 does not send it
    world.set(TlsAuthorities="1,2")
    with pytest.raises(
        Refused, match=r"^etcd-2 .* cannot take another certificate authority: replace each member that stays"
    ):
        world.send(world.list, "event")
    assert world.restarted == []


def test_member_added_during_authority_rotation_is_trusted() -> None:
    world = Cluster(1)
    for authorities in STEPS[1:]:
        world.set(TlsAuthorities=authorities)
        world.list = [*world.list, world.launch(f"etcd-{len(world.list) + 1}")]
        world.send(world.list, f"to {authorities}")
        world.check_trust()
    assert len(world.names()) == 4


def test_hourly_renewal_uses_current_authority() -> None:
    world = Cluster(2)
    world.change("1,2")
    before = world.signers()
    world.clock.now += 4000
    assert renew(world.services()) == {PREFIX: ""}
    assert world.signers() == before


def test_release_0_2_finds_signing_authority() -> None:
    """After a rollback of the update to this release, release 0.2 needs it."""
    world = Cluster(1)
    stored: dict[str, Any] = json.loads(world.bucket.key_store["etcd/pki/authority"])
    assert issued(world.bundle("client.pem"), stored["certificate"])
    assert "PRIVATE KEY" in stored["key"]


def test_only_creating_stack_can_rotate_authority() -> None:
    with pytest.raises(
        EtcdResizeError, match="TlsAuthorities is only for the stack that created the cluster"
    ):
        Mortal(existing={"m1": "10.9.0.1"}, settings={"Tls": "on", "TlsAuthorities": "1,2"})
