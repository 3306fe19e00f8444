"""Test that no update trusts a retired CA or locks out a known application, and that no rollback is refused."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from etcd_resize.certificates.importing import NEVER_SIGNED_KEY
from etcd_resize.maintenance.renewal import renew_certificates_of_all_stacks
from etcd_resize.resources.settings import validation
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.recovery.recovery_steps import create_stack, restore
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.fakes.stacks.certificates import YEAR_SECONDS, invoke_action
from tests.support.fakes.stacks.stack import FakeStack

STEPS = ("1,2", "2,1", "2")
RETIRED_REFUSAL = (
    "the certificate authority 1 is retired, and is never trusted again: set TlsAuthorities=2."
    " For a new authority, use the next unused number, 3"
)


def deploy_steps(world: FakeStack, *steps: str) -> FakeStack:
    for step in steps:
        world.resize(len(world.member_entries), TlsAuthorities=step)
    return world


def create_cluster(*steps: str, size: int = 1) -> FakeStack:
    """Create a cluster with TLS, and deploy these values of TlsAuthorities."""
    return deploy_steps(create_stack(size, Tls="on"), *steps)


def read_ca_document(world: FakeStack) -> bytes:
    return world.bucket.key_store["etcd/pki/authority"]


def preview(world: FakeStack, step: str) -> str:
    """Return the error of a dry run, or an empty string if it succeeds."""
    terminal = SimulatedCluster(world).account.run(f"etcd-resize deploy TlsAuthorities={step} --dry-run")
    return terminal.error if terminal.exit_status else ""


@pytest.mark.parametrize("requested", ["1", "1,2", "2,1", "3,1"])
def test_retired_authority_is_refused_before_anything_changes(requested: str) -> None:
    world = create_cluster(*STEPS)
    invoke_action(world, "add", "orders")
    document = read_ca_document(world)

    assert RETIRED_REFUSAL in preview(world, requested)
    assert world.deploy(1, TlsAuthorities=requested).reason == RETIRED_REFUSAL
    assert read_ca_document(world) == document

    deploy_steps(world, "2,3")


def test_authority_stays_retired_if_the_state_has_only_its_default() -> None:
    world = create_cluster(*STEPS)
    state, etag = world.bucket.read_state(STATE_PREFIX)
    world.bucket.write_state(STATE_PREFIX, replace(state, authorities=(1,)), etag)

    assert world.deploy(1, TlsAuthorities="2,1").reason == RETIRED_REFUSAL


def test_authority_stays_retired_after_a_restore() -> None:
    world = create_stack(1, Tls="on")
    snapshot = world.take_snapshot()
    deploy_steps(world, *STEPS)
    restore(world, uri=snapshot)

    assert world.deploy(1, TlsAuthorities="2,1").reason == RETIRED_REFUSAL


@pytest.mark.parametrize("requested", ["1", "1,2", "2,1"])
def test_new_stack_does_not_trust_an_inherited_retired_authority(requested: str) -> None:
    earlier = create_cluster(*STEPS)
    world = FakeStack(clock=earlier.clock)
    world.bucket = FakeBucket(key_store={"copies/a.json": read_ca_document(earlier)})
    world.digest = ""
    inheritance = {"Tls": "on", "ExistingTlsBucketKey": "copies/a.json"}

    assert world.deploy(1, TlsAuthorities=requested, **inheritance).reason == RETIRED_REFUSAL
    world.resize(1, TlsAuthorities="2", **inheritance)


@pytest.mark.parametrize("step", ["2", "2,3"])
def test_last_step_can_be_taken_back_until_the_members_have_finished_it(step: str) -> None:
    world = create_cluster("1,2", "2,1")
    world.send_settings_event(TlsAuthorities=step)

    deploy_steps(world, "2,1")


@pytest.mark.parametrize("step", range(len(STEPS)))
def test_finished_step_is_rolled_back_and_blocks_no_later_update(step: int) -> None:
    world = create_cluster(*STEPS[:step])
    settings = dict(world.settings)
    trusted = world.stack().state.authorities
    deploy_steps(world, STEPS[step])
    invoke_action(world, "add", "orders")

    world.roll_back_settings(settings)
    world.roll_back_cluster(world.member_entries)

    assert world.stack().state.authorities == trusted
    world.resize(2)

    invoke_action(world, "renew", "orders")
    assert not preview(world, STEPS[step])
    deploy_steps(world, STEPS[step])


def test_rollback_skips_no_step_of_the_authorities() -> None:
    world = create_cluster()
    document = read_ca_document(world)

    world.roll_back_settings(world.settings | {"TlsAuthorities": "2"})

    assert read_ca_document(world) == document


def test_rollback_may_lock_out_a_client() -> None:
    world = create_cluster("1,2", "2,1")
    invoke_action(world, "add", "orders")
    deploy_steps(world, "1,2")
    assert "would lock out orders" in world.deploy(1, TlsAuthorities="1").reason

    world.roll_back_settings(world.settings | {"TlsAuthorities": "1"})
    world.roll_back_cluster(world.member_entries)

    assert world.stack().state.authorities == (1,)


def test_member_is_replaced_after_a_rollback_that_has_not_reached_the_authorities() -> None:
    world = create_cluster("1,2", "2,1", size=3)
    settings = dict(world.settings)
    deploy_steps(world, "2")
    document = read_ca_document(world)
    world.roll_back_settings(settings)
    world.bucket.key_store["etcd/pki/authority"] = document

    world.resize(3, Replace1="green", StabilizationSeconds="7")


def test_stack_that_has_gone_back_works_and_is_offered_an_unused_number(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_cluster(*STEPS, "2,3", "3,2", "3")
    with monkeypatch.context() as previous_release:
        previous_release.setattr(validation, "check_requested_authorities", lambda *_: None)
        deploy_steps(world, "3,2")

    world.resize(2)
    deploy_steps(world, "2,3", "2")

    assert preview(world, "1").endswith("the next unused number, 4")
    assert world.deploy(2, TlsAuthorities="1").reason.endswith("the next unused number, 4")


@pytest.mark.parametrize("release", ["current", "previous"])
def test_newer_authority_that_has_signed_is_retired_once_the_members_drop_it(
    release: str,
) -> None:
    world = create_cluster("1,2", "2,1", "1,2", "1,3", "1")
    if release == "previous":
        document = json.loads(read_ca_document(world))
        del document[NEVER_SIGNED_KEY]
        world.bucket.key_store["etcd/pki/authority"] = json.dumps(document).encode()
    refusal = (
        "the certificate authority 2 is retired, and is never trusted again: set TlsAuthorities=1."
        " For a new authority, use the next unused number, 4"
    )

    assert refusal in preview(world, "1,2")
    assert world.deploy(1, TlsAuthorities="1,2").reason == refusal

    deploy_steps(world, "1,4", "4,1", "4")


@pytest.mark.parametrize("step", ["2,1", "2"])
def test_step_is_refused_until_each_client_is_renewed(step: str) -> None:
    world = create_cluster(*STEPS[: STEPS.index(step) - 1])
    for name in ("billing", "orders", "renewed", "revoked"):
        invoke_action(world, "add", name)
    deploy_steps(world, STEPS[STEPS.index(step) - 1])
    invoke_action(world, "renew", "renewed")
    invoke_action(world, "revoke", "revoked")
    document = read_ca_document(world)
    refusal = (
        f"TlsAuthorities={step} would lock out billing, orders: run etcd-resize client renew billing,"
        " etcd-resize client renew orders, and install the new files first"
    )

    assert refusal in preview(world, step)
    assert world.deploy(1, TlsAuthorities=step).reason == refusal
    assert read_ca_document(world) == document

    for name in ("billing", "orders"):
        invoke_action(world, "renew", name)
    assert not preview(world, step)
    deploy_steps(world, step)


def test_skipped_step_is_named_instead_of_a_renewal_that_cannot_help() -> None:
    world = create_cluster()
    invoke_action(world, "add", "orders")

    assert "deploy 1,2 first" in preview(world, "2")
    assert "deploy 1,2 first" in world.deploy(1, TlsAuthorities="2").reason


def test_client_with_an_expired_certificate_blocks_no_step() -> None:
    world = create_cluster()
    invoke_action(world, "add", "orders")
    for _ in range(2):
        world.clock.sleep(1.6 * YEAR_SECONDS)
        renew_certificates_of_all_stacks(world.create_services())

    deploy_steps(world, *STEPS)


def test_quick_change_after_a_leak_needs_no_installation() -> None:
    world = create_cluster()
    invoke_action(world, "add", "orders")
    account = SimulatedCluster(world).account
    (commands,) = read_command_blocks("docs/incidents/leaked-key.md")["Retire a leaked CA at once"]

    for command in commands:
        terminal = account.run(command + " --yes" * (" deploy " in command))
        assert terminal.exit_status == 0, terminal.output

    certificates = invoke_action(world, "list")["Certificates"]
    assert [issued["state"] for issued in certificates if issued["name"] == "orders"] == [
        "untrusted",
        "untrusted",
        "valid",
    ]
    assert world.stack().state.authorities == (2,)
