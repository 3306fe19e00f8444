"""Test that a CA or a shared certificate is named before and after its expiry, and that the advice ends the warning."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from etcd_resize.certificates import pki
from etcd_resize.errors import Problem, Refused
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.renewal import renew_certificates_of_all_stacks
from etcd_resize.maintenance.report.metrics import build_metrics, select_metrics_needed_by_alarms
from etcd_resize.maintenance.report.results import HealthCheck
from etcd_resize.resources.settings import validation
from etcd_resize_cli.diagnosis.findings import choose_next_command
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.workflow import RepairWorkflow
from tests.support.fakes.recovery.recovery_steps import create_stack, get_host, open_operations, restore
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.fakes.stacks.certificates import DAY_SECONDS, invoke_action, parse_certificate

START = 1_795_000_000.0


def create_ca(days: float, name: str = "theirs") -> pki.CaKeyPair:
    """Create a CA that expires this many days after the start of a simulated stack."""
    return pki.create_ca(name, START + (days - pki.CA_VALIDITY_DAYS) * DAY_SECONDS)


def create_intermediate_ca(root: pki.CaKeyPair, days: float) -> pki.CaKeyPair:
    pair, root_key = (
        create_ca(days, "intermediate"),
        serialization.load_pem_private_key(root.key.encode(), None),
    )
    assert isinstance(root_key, ec.EllipticCurvePrivateKey)
    original = parse_certificate(pair.certificate)
    certificate = x509.CertificateBuilder(
        parse_certificate(root.certificate).subject,
        original.subject,
        original.public_key(),
        original.serial_number,
        datetime.fromtimestamp(START, UTC),
        original.not_valid_after_utc,
        [*original.extensions],
    ).sign(root_key, hashes.SHA256())
    return pki.CaKeyPair(
        root.certificate + certificate.public_bytes(serialization.Encoding.PEM).decode(), pair.key
    )


def create_stack_with_ca(authority: pki.CaKeyPair) -> SimulatedStack:
    document = json.dumps({"certificate": authority.certificate, "key": authority.key}).encode()
    world = SimulatedStack(
        settings={"Tls": "on", "ExistingTlsBucketKey": "own/ca.json"},
        bucket=FakeBucket(key_store={"own/ca.json": document}),
    )
    world.resize(1)
    del world.bucket.key_store["own/ca.json"]  # The stack has imported it.
    return world


def advance_and_renew(world: SimulatedStack, days: float) -> None:
    world.clock.sleep(days * DAY_SECONDS)
    renew_certificates_of_all_stacks(world.create_services())


def check_health(world: SimulatedStack) -> HealthCheck:
    report = check_cluster_health(world.stack(), read_only=True)
    assert report
    return report


def list_warnings(world: SimulatedStack) -> list[Problem]:
    return [*check_health(world).warnings]


def is_alarm_firing(world: SimulatedStack) -> bool:
    metrics = select_metrics_needed_by_alarms(build_metrics(check_health(world)))
    return any(metric.name == "CertificateDays" for metric in metrics)


def follow_warnings(world: SimulatedStack) -> list[str]:
    """Run the commands that the warnings name until none is left, and return the deployed values of TlsAuthorities."""
    deployed = []
    for _ in range(10):
        if not (warnings := list_warnings(world)):
            return deployed
        if names := re.findall(r"client revoke (\S+) --old", warnings[-1].remedy):
            assert "Refused" not in invoke_action(world, "revoke", names[0], old=True)
        elif warnings[-1].kind == "client":
            assert "Refused" not in invoke_action(world, "renew", warnings[-1].command.split()[-1])
        else:
            deployed += re.findall(
                r"deploy TlsAuthorities=(\S+)", warnings[-1].command or warnings[-1].remedy
            )
            world.resize(1, TlsAuthorities=deployed[-1])
    raise AssertionError(f"the warnings do not end: {warnings}")


def test_deployment_warns_of_a_ca_that_expires_soon_and_refuses_an_expired_one() -> None:
    warnings = create_stack_with_ca(create_ca(1)).stack().stored_settings.warnings
    assert warnings[0].startswith("the certificate authority expires on 2026-11-19")
    with pytest.raises(Refused, match="expired on 2026-11-18"):
        create_stack_with_ca(create_ca(0))


@pytest.mark.parametrize("days", [365, pki.CERTIFICATE_VALIDITY_DAYS + 100])
def test_only_the_expiring_ca_is_named_and_its_advice_ends_the_warning(days: int) -> None:
    """With the longer validity, the first certificates expire less than a year before their CA."""
    world = create_stack_with_ca(create_ca(days))
    advance_and_renew(world, days - 31)
    invoke_action(world, "add", "orders")
    assert not list_warnings(world)
    advance_and_renew(world, 2)
    assert [warning.kind for warning in list_warnings(world)] == ["ca-expiring"]
    assert is_alarm_firing(world)
    assert follow_warnings(world) == ["1,2", "2,1", "2"]
    assert not is_alarm_firing(world)


def test_advice_for_a_stack_that_has_gone_back_leads_to_an_unused_number(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_stack_with_ca(create_ca(20))
    with monkeypatch.context() as previous_release:
        previous_release.setattr(validation, "check_requested_authorities", lambda *_: None)
        for step in ("1,2", "2,1", "2", "2,1", "1,2", "1"):
            world.resize(1, TlsAuthorities=step)

    (warning,) = list_warnings(world)
    assert warning.command == "etcd-resize deploy TlsAuthorities=1,2"
    assert world.deploy(1, TlsAuthorities="1,2").reason.endswith("use the next unused number, 3")

    world.resize(1, TlsAuthorities="1,3")
    assert follow_warnings(world) == ["3,1", "3"]


@pytest.mark.parametrize(("day", "verb"), [(90, "expires"), (110, "expired")])
def test_root_that_expires_before_its_intermediate_is_named(day: int, verb: str) -> None:
    world = create_stack_with_ca(create_intermediate_ca(create_ca(100), 1000))
    advance_and_renew(world, day)
    (warning,) = list_warnings(world)
    assert warning.text == f"an issuer of the certificate authority {verb} on 2027-02-26"
    assert is_alarm_firing(world)
    assert follow_warnings(world) == ["1,2", "2,1", "2"]


def test_expired_ca_that_no_longer_signs_blocks_nothing_and_never_signs_again() -> None:
    world = create_stack_with_ca(create_ca(100))
    world.resize(1, TlsAuthorities="1,2")
    world.resize(1, TlsAuthorities="2,1")
    advance_and_renew(world, 101)
    world.resize(2)
    assert "expired on 2027-02-26" in world.deploy(2, TlsAuthorities="1,2").reason
    assert list_warnings(world)[0].text == "the previous certificate authority expired on 2027-02-26"
    assert follow_warnings(world) == ["2"]


def test_restore_stops_no_member_after_the_ca_has_expired() -> None:
    world = create_stack_with_ca(create_ca(1))
    snapshot, state = world.take_snapshot(), world.state
    world.clock.sleep(2 * DAY_SECONDS)
    assert check_health(world).problems[0].kind == "ca-expired"
    with pytest.raises(CommandError, match="the-certificate-authority-has-expired"):
        restore(world, uri=snapshot)
    assert world.state == state


def test_expired_ca_leads_to_a_new_stack_and_repair_restarts_nothing() -> None:
    world = create_stack_with_ca(create_ca(1))
    snapshot = world.take_snapshot()
    get_host(world, 1).is_firewalled = True  # The fake etcd does not verify certificates.
    world.clock.sleep(2 * DAY_SECONDS)
    with open_operations(world) as operations:
        outcome = RepairWorkflow(operations).run()
    assert outcome.situation
    assert (outcome.is_complete, outcome.has_acted) == (False, False)
    (finding,) = diagnose_problems(replace(outcome.situation, own_snapshot=""))
    assert "No snapshot was found" in finding.remedy
    findings = diagnose_problems(outcome.situation)
    assert choose_next_command(findings).startswith(f"etcd-resize restore {snapshot} ")
    assert choose_next_command(findings).endswith(" --stack etcd-2")


def test_warning_about_the_shared_certificate_outlasts_its_expiry_and_later_renewals() -> None:
    world = create_stack(1, Tls="on")
    for days in (0, 366, 366, 360):
        advance_and_renew(world, days)
    assert "shared bundle that clients may still use expires in 4 days" in list_warnings(world)[0].text
    for days in (5, 366):
        advance_and_renew(world, days)
        assert "shared bundle that clients may still use expired on" in list_warnings(world)[0].text
        assert is_alarm_firing(world)
    assert not follow_warnings(world)
    assert not is_alarm_firing(world)


def test_expired_ca_does_not_become_the_signer_again() -> None:
    world = create_stack_with_ca(create_ca(100))
    world.resize(1, TlsAuthorities="1,2")
    world.resize(1, TlsAuthorities="2,1")
    advance_and_renew(world, 101)
    with pytest.raises(Refused, match="expired"):
        world.send_settings_event(TlsAuthorities="1,2")
    assert json.loads(world.bucket.key_store["etcd/pki/authority"])["trusted"] == [2, 1]
