"""Test that a cluster rotates its certificate authority without locking out any member or client."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import replace
from functools import cache
from typing import Any

import pytest
from cryptography import x509
from cryptography.exceptions import InvalidSignature

from etcd_resize.certificates import revocation
from etcd_resize.errors import EtcdResizeError, Refused
from etcd_resize.maintenance.renewal import renew_certificates_of_all_stacks
from etcd_resize.model.identity import Identity
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.stacks.cloudformation import get_entry_instance
from tests.support.fakes.stacks.crashes import CrashableStack, CrashInjector, Killed
from tests.support.fakes.stacks.offsite_copies import COPY_SETTINGS
from tests.support.sweep.worlds import situations

ROTATION_STEPS = ("1", "1,2", "2,1", "2")


@cache
def is_signed_by(certificate: str, authorities: str) -> bool:
    """Return whether one of the authorities signed the certificate. Both arguments are PEM text."""
    parsed = x509.load_pem_x509_certificate(certificate.encode())
    for authority in x509.load_pem_x509_certificates(authorities.encode()):
        with suppress(ValueError, InvalidSignature):
            parsed.verify_directly_issued_by(authority)
            return True
    return False


class RotatingCluster(CrashableStack):
    """A TLS cluster that verifies the trust between its members after every command to an agent."""

    def __init__(self, size: int = 3, **settings: str) -> None:
        super().__init__(clock=FakeClock(now=1_795_000_000.0), settings={"Tls": "on", **settings})
        self.stack_members = self.create_cluster(size)

    def send_command(self, identity: Identity, text: str) -> None:
        """Send a command to an agent, then assert that every member still trusts all other members."""
        super().send_command(identity, text)
        self.assert_mutual_trust()

    def assert_mutual_trust(self) -> None:
        members = [
            machine for machine in self.machines.values() if machine.joined_at is not None or machine.has_data
        ]
        for machine in members:
            refused = [
                str(other.identity)
                for other in members
                if not is_signed_by(other.certificate, machine.authorities)
            ]
            assert refused == [], str(machine.identity)

    def deploy_authorities(self, authorities: str, event: str = "") -> None:
        """Update the stack to these authorities: first the settings, then the cluster with unchanged members."""
        self.send_settings_event(TlsAuthorities=authorities)
        self.send_cluster_event(self.stack_members, event or f"to {authorities}")

    @property
    def restart_history(self) -> list[str]:
        return [line for line in self.etcd.history if line.startswith(("restart ", "lead "))]

    def collect_issuers(self) -> set[str]:
        """Return the names of the authorities that signed the members' certificates."""
        certificates = [machine.certificate for machine in self.machines.values()]
        return {
            x509.load_pem_x509_certificate(text.encode()).issuer.rfc4514_string() for text in certificates
        }

    def read_bundle_file(self, name: str) -> str:
        return self.bucket.key_store[f"etcd/client/{name}"].decode()


def test_authority_is_rotated_in_three_updates() -> None:
    world = RotatingCluster()
    for authorities in ROTATION_STEPS[1:]:
        ca, client = world.read_bundle_file("ca.pem"), world.read_bundle_file("client.pem")
        world.deploy_authorities(authorities)
        for machine in world.machines.values():
            assert is_signed_by(client, machine.authorities), (
                f"{authorities}: the bundle of before is refused"
            )
            assert is_signed_by(machine.certificate, ca), (
                f"{authorities}: who has the ca.pem of before refuses a member"
            )
    assert world.collect_issuers() == {"CN=etcd authority 2"}
    assert {machine.authorities for machine in world.machines.values()} == {world.read_bundle_file("ca.pem")}
    assert world.read_bundle_file("ca.pem").count("BEGIN") == 1


def test_revocations_of_a_retired_authority_leave_the_list_until_a_rollback() -> None:
    world = RotatingCluster(1)

    def read_crl() -> tuple[set[int], int]:
        """Return the serial numbers on the current revocation list, and the list's number."""
        authority = world.stack().authority
        assert authority
        crl = x509.load_pem_x509_crl(revocation.build_crl(authority).encode())
        assert len(crl) == revocation.count_revoked_certificates(authority)
        number = crl.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number
        return {entry.serial_number for entry in crl}, number

    def revoke(serial: str) -> None:
        authority = world.stack().authority
        assert authority
        revocation.revoke_certificates(authority, {serial: world.clock.now + 10**6})
        world.clock.sleep(10)

    revoke("a")
    world.deploy_authorities("1,2")
    world.deploy_authorities("2,1")
    revoke("b")  # The new CA may have issued this certificate.
    serials, number = read_crl()
    assert serials == {0xA, 0xB}
    world.send_settings_event(TlsAuthorities="2")
    renew_certificates_of_all_stacks(world.create_services())
    assert read_crl() == (serials, number), "the members still trust the old CA"
    world.send_cluster_event(world.stack_members, "to 2")
    assert read_crl() == ({0xB}, number)
    world.roll_back_settings(world.settings | {"TlsAuthorities": "2,1"})
    assert read_crl() == (serials, number)


def test_new_authority_is_copied_to_another_region_immediately() -> None:
    """If the region is lost before the hourly copy, the clients must still trust the recreated cluster."""
    world = RotatingCluster(1, **COPY_SETTINGS)
    for authorities in ROTATION_STEPS[1:]:
        world.deploy_authorities(authorities)
        (copied,) = (text for name, text in world.copy_bucket.documents.items() if "authority" in name)
        assert json.loads(copied)["trusted"] == [int(number) for number in authorities.split(",")]
    world.copy_bucket.broken = "the other region is down"
    world.deploy_authorities("2,3")


def test_authority_rotation_restarts_leader_last() -> None:
    world = RotatingCluster()
    leader = next(member.name for member in world.etcd.members if member.id == world.etcd.leader)
    world.deploy_authorities("1,2")
    *first, moved, last = world.restart_history
    assert sorted([*first, last]) == [f"restart etcd-{number}" for number in (1, 2, 3)]
    assert (moved.split()[0], last) == ("lead", f"restart {leader}")
    world.etcd.history.clear()
    world.deploy_authorities("2,1")
    assert world.restart_history == [], "they trust both already"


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
    world = RotatingCluster(1)
    for authorities in ROTATION_STEPS[1 : ROTATION_STEPS.index(now) + 1]:
        world.deploy_authorities(authorities)
    with pytest.raises(
        Refused, match=rf"^TlsAuthorities cannot go from {now} to {refused} at once: {steps}$"
    ):
        world.send_settings_event(TlsAuthorities=refused)


@pytest.mark.ci
@pytest.mark.parametrize("step", ROTATION_STEPS[1:])
def test_authority_rotation_completes_after_crash_at_any_change(step: str) -> None:
    def rotate_with_crash(survived_changes: int) -> int:
        world = RotatingCluster(2)
        for authorities in ROTATION_STEPS[1 : ROTATION_STEPS.index(step)]:
            world.deploy_authorities(authorities)
        world.send_settings_event(TlsAuthorities=step)
        world.crash_injector = CrashInjector(survived_changes)
        try:
            world.send_cluster_event(world.stack_members, "event")
        except Killed:
            world.clock.sleep(60)
            world.send_cluster_event(world.stack_members, "event")
        state, _ = world.bucket.read_state(STATE_PREFIX)
        assert (state.settled, state.authorities) == (True, tuple(map(int, step.split(","))))
        assert {machine.authorities for machine in world.machines.values()} == {
            world.read_bundle_file("ca.pem")
        }
        return world.crash_injector.changes_made

    changes = rotate_with_crash(-1)
    assert changes > 3
    for survived_changes in range(1, changes + 1):
        rotate_with_crash(survived_changes)


@pytest.mark.ci
@pytest.mark.parametrize("step", ROTATION_STEPS[1:])
def test_authority_rotation_can_be_rolled_back_at_any_change(step: str) -> None:
    before = ROTATION_STEPS[ROTATION_STEPS.index(step) - 1]

    def crash_and_roll_back(survived_changes: int) -> int:
        world = RotatingCluster(2)
        for authorities in ROTATION_STEPS[1 : ROTATION_STEPS.index(step)]:
            world.deploy_authorities(authorities)
        authorities_before = {machine.authorities for machine in world.machines.values()}
        world.send_settings_event(TlsAuthorities=step)
        world.crash_injector = CrashInjector(survived_changes)
        try:
            world.send_cluster_event(world.stack_members, "event")
        except Killed:
            world.clock.sleep(60)
            world.roll_back_settings(world.settings | {"TlsAuthorities": before})
            world.send_cluster_event(world.stack_members, "rollback")
            assert {machine.authorities for machine in world.machines.values()} == authorities_before
        return world.crash_injector.changes_made

    for survived_changes in range(1, crash_and_roll_back(-1) + 1):
        crash_and_roll_back(survived_changes)


@pytest.mark.parametrize("step", ROTATION_STEPS[1:])
def test_authority_rotation_is_rolled_back_despite_lost_member(step: str) -> None:
    """Regression test: the rollback failed, and the stack could then no longer replace the member."""
    before = ROTATION_STEPS[ROTATION_STEPS.index(step) - 1]
    world = RotatingCluster()
    for authorities in ROTATION_STEPS[1 : ROTATION_STEPS.index(step) + 1]:
        world.deploy_authorities(authorities)  # The response to the last update is lost.
    lost = world.stack_members[0]
    world.kill(1)
    del world.machines[get_entry_instance(lost)]
    running = world.stacks.stack
    world.stacks.stack = replace(running, status="UPDATE_ROLLBACK_IN_PROGRESS")
    world.deploy_authorities(before, "rollback")
    world.stacks.stack = running

    world.stack_members = [world.launch_member("etcd-1"), *world.stack_members[1:]]
    world.call_after_change("remove etcd-1", world.etcd.down.clear)
    world.send_cluster_event(world.stack_members, "replace")
    world.deploy_authorities(step, "again")
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]
    assert {machine.authorities for machine in world.machines.values()} == {world.read_bundle_file("ca.pem")}


def test_authority_rotation_is_refused_while_member_is_down() -> None:
    world = RotatingCluster()
    world.send_settings_event(TlsAuthorities="1,2")
    world.etcd.down.add(world.etcd.members[2].id)
    with pytest.raises(Refused, match=r"^etcd-3 .* is not healthy.*: run etcd-resize status"):
        world.send_cluster_event(world.stack_members, "event")
    assert world.restart_history == []


def test_member_without_authority_support_refuses_rotation() -> None:
    world = RotatingCluster(2)
    for machine in world.machines.values():
        if machine.identity.name == "etcd-2":
            machine.certificate = ""  # An instance of release 0.2 does not report its certificate.
    world.send_settings_event(TlsAuthorities="1,2")
    with pytest.raises(
        Refused,
        match=r"^etcd-2 .* cannot switch to another certificate authority: replace each member that does",
    ):
        world.send_cluster_event(world.stack_members, "event")
    assert world.restart_history == []


def test_member_added_during_authority_rotation_is_trusted() -> None:
    world = RotatingCluster(1)
    for authorities in ROTATION_STEPS[1:]:
        world.send_settings_event(TlsAuthorities=authorities)
        world.stack_members = [
            *world.stack_members,
            world.launch_member(f"etcd-{len(world.stack_members) + 1}"),
        ]
        world.send_cluster_event(world.stack_members, f"to {authorities}")
        world.assert_mutual_trust()
    assert len(world.list_member_names()) == 4


def test_hourly_renewal_uses_current_authority() -> None:
    world = RotatingCluster(2)
    world.deploy_authorities("1,2")
    before = world.collect_issuers()
    world.clock.now += 4000
    assert renew_certificates_of_all_stacks(world.create_services()) == {STATE_PREFIX: ""}
    assert world.collect_issuers() == before


def test_stored_document_has_the_signing_authority_at_its_top_level() -> None:
    world = RotatingCluster(1)
    stored: dict[str, Any] = json.loads(world.bucket.key_store["etcd/pki/authority"])
    assert is_signed_by(world.read_bundle_file("client.pem"), stored["certificate"])
    assert "PRIVATE KEY" in stored["key"]


def test_only_creating_stack_can_rotate_authority() -> None:
    with pytest.raises(EtcdResizeError, match="TlsAuthorities can change only after"):
        CrashableStack(existing={"m1": "10.9.0.1"}, settings={"Tls": "on", "TlsAuthorities": "1,2"})


def test_rotation_restarts_no_member_if_the_files_of_one_were_deleted() -> None:
    world = situations.break_hosts(situations.create_healthy_stack(Tls="on"), 2, has_deleted_database=True)
    members = world.member_entries

    world.send_settings_event(TlsAuthorities="1,2")
    with pytest.raises(Refused, match=r"the files of etcd-2 .*were deleted"):
        world.send_cluster_event(members, "rotation")
    world.send_settings_event(TlsAuthorities="1")
    world.send_cluster_event(members, "rollback")

    assert not any(line.startswith("restart ") for line in world.etcd.history)
