"""Simulate a cluster with TLS, and issue and inspect its certificates."""

from __future__ import annotations

import hashlib
import json
from typing import Any

from cryptography import x509

from etcd_resize.maintenance import client_certificates
from etcd_resize.maintenance.renewal import renew_certificates_of_all_stacks
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.stacks.crashes import CrashableStack
from tests.support.fakes.stacks.stack import FakeMachine, FakeStack

DAY_SECONDS = 86400
YEAR_SECONDS = 366 * DAY_SECONDS


class TlsCluster(CrashableStack):
    """A new cluster with TLS."""

    def __init__(self, size: int = 3) -> None:
        super().__init__(clock=FakeClock(now=1_795_000_000.0), settings={"Tls": "on"})
        self.stack_members = self.create_cluster(size)

    def advance_and_renew(self, seconds: float) -> None:
        """Advance the clock, then renew certificates as the hourly schedule does."""
        self.clock.now += seconds
        renew_certificates_of_all_stacks(self.create_services())

    def find_instance(self, number: int) -> FakeMachine:
        return next(
            machine for machine in self.machines.values() if machine.identity.name == f"etcd-{number}"
        )

    def read_certificates(self) -> dict[str, x509.Certificate]:
        """Return the current certificate of each member, keyed by the member's name."""
        return {
            machine.identity.name: parse_certificate(machine.certificate)
            for machine in self.machines.values()
        }

    def read_stored_json(self, name: str) -> dict[str, Any]:
        content: dict[str, Any] = json.loads(self.bucket.key_store[f"etcd/{name}"])
        return content


def parse_certificate(text: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate(text.encode())


def invoke_action(world: FakeStack, action: str, name: str = "", **extra_fields: object) -> dict[str, Any]:
    """Invoke a client certificate action with a valid proof of access, and return the response."""
    proof = hashlib.sha256(world.bucket.key_store.get("etcd/client/client-key.pem", b"")).hexdigest()
    event = {"stack": STATE_PREFIX, "action": action, "name": name, "proof": proof, **extra_fields}
    with world.lambda_limit.limit_invocation():
        return client_certificates.handle_client_certificate_request(
            world.create_services(), event, world.budget
        )


def find_rejecting_members(world: FakeStack, serial: str) -> list[str]:
    """Return the names of the members whose revocation list contains this serial number."""
    return sorted(
        machine.identity.name
        for machine in world.machines.values()
        if x509.load_pem_x509_crl(machine.revoked.encode()).get_revoked_certificate_by_serial_number(
            int(serial, 16)
        )
    )
