"""Test certificate renewal with certificates that are valid for seconds instead of years."""

from __future__ import annotations

import time

from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.world import FaultWorld
from playground.host.waiting import wait_until

LIFETIME_SECONDS = 45
"""How long a certificate is valid.

A certificate must outlast one renewal that misses its member, because the function abandons a command that is late.
On a busy host, one renewal takes ten seconds.
"""
RENEWAL_COUNT = 10


def check_repeated_renewals_keep_members_running(world: FaultWorld, _: ResponseMailbox) -> None:
    """Renew short-lived certificates at least ten times, and check that no member restarts or becomes unhealthy.

    The renewals continue for longer than the lifetime of one certificate.
    """
    started_at, process_ids = time.monotonic(), [machine.pid for machine in world.machines]
    world.write_control_file("lives", str(LIFETIME_SECONDS))
    expiry_times: set[float] = set()
    while len(expiry_times) < RENEWAL_COUNT or time.monotonic() < started_at + 1.5 * LIFETIME_SECONDS:
        world.renew_certificates()
        world.expect(world.has_healthy_voters(world.size), "a member is not healthy after a renewal")
        expiry_times.add(_read_earliest_certificate_expiry(world))
    world.expect([machine.pid for machine in world.machines] == process_ids, "an etcd was restarted")
    _renew_certificates_with_normal_lifetime(world)


def check_renewal_after_certificate_expires_offline(world: FaultWorld, _: ResponseMailbox) -> None:
    """Keep an instance off until its certificate has expired, and check that a renewal makes it healthy again.

    The other members get new certificates in the meantime.
    """
    world.write_control_file("lives", str(LIFETIME_SECONDS))
    world.renew_certificates()
    world.kill(3)
    until = time.monotonic() + LIFETIME_SECONDS
    while time.monotonic() < until:
        world.renew_certificates()
        time.sleep(LIFETIME_SECONDS / 8)
    world.restart(3)
    world.expect(
        not world.has_healthy_voters(3), "a member with an expired certificate was accepted by its peers"
    )
    _renew_certificates_with_normal_lifetime(world)


def check_renewal_resumes_after_lambda_is_killed(world: FaultWorld, _: ResponseMailbox) -> None:
    """Kill the Lambda function during a certificate renewal, and check that the next renewal reaches all members.

    The function is killed once before and once after it delivers a new certificate to the first member.
    """
    before = _read_earliest_certificate_expiry(world)
    for point in ("before-hand-out", "after-hand-out"):
        world.write_control_file("lives", str(LIFETIME_SECONDS))
        world.write_control_file("points", f"{point} kill")
        world.renew_certificates()
        world.wait_for_injection_point(point)
        _renew_certificates_with_normal_lifetime(world)
    world.expect(
        _read_earliest_certificate_expiry(world) >= before, "a member still has a short-lived certificate"
    )


def check_ca_rotation_survives_killed_lambda(world: FaultWorld, _: ResponseMailbox) -> None:
    """Kill the Lambda function during an update that adds a second CA, and check that the update still completes.

    The function is killed after the first member has restarted to trust the new CA.
    """
    world.write_control_file("points", "after-restart kill")
    world.deploy(3, TlsAuthorities="1,2")
    world.expect_stack_status("UPDATE_COMPLETE")
    world.expect("after-restart" in world.read_control_file("reached"), "no member has restarted")


def _renew_certificates_with_normal_lifetime(world: FaultWorld) -> None:
    """Renew the certificates with their normal lifetime of three years, and wait until all members are healthy."""
    world.remove_control_files("lives")
    world.renew_certificates()
    wait_until(
        lambda: world.has_healthy_voters(world.size), "all members accept each other's certificates", 30
    )


def _read_earliest_certificate_expiry(world: FaultWorld) -> float:
    """Return the earliest expiry time of the members' certificates, in seconds since the epoch."""
    with world.connect() as etcd:
        return min(etcd.fetch_certificate_expiry(member) or 0 for member in etcd.observe_cluster().members)


def _build_certificate_fault(name: str, cause: str, expected_outcome: str, run: object) -> Fault:
    return Fault(f"certificates {name}", "certificates", cause, expected_outcome, 3, 2, run)  # type: ignore[arg-type]


FAULTS = (
    _build_certificate_fault(
        "are renewed ten times",
        f"each is valid for {LIFETIME_SECONDS} s",
        "no member restarts or becomes unhealthy",
        check_repeated_renewals_keep_members_running,
    ),
    _build_certificate_fault(
        "expire while an instance is off",
        "the instance's certificate has expired when it starts again",
        "the next renewal brings it back",
        check_renewal_after_certificate_expires_offline,
    ),
    _build_certificate_fault(
        "get another authority from a function that dies",
        "after the first restart",
        "the next run restarts the rest",
        check_ca_rotation_survives_killed_lambda,
    ),
    _build_certificate_fault(
        "are renewed by a function that dies",
        "before and after the first instance",
        "the next run renews the rest",
        check_renewal_resumes_after_lambda_is_killed,
    ),
)
