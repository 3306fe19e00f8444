"""Test that real Patroni loses no row on its way to a new stack, which its nodes reach one at a time.

A second etcd with another address stands for the new stack. No node can use it before it has the new settings.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize_cli.repair.messages.client_advice import (
    describe_client_steps,
    describe_remaining_client_steps,
)
from playground.host.waiting import wait_until
from tests.support.patroni.patroni_scenarios import Case, Scenario
from tests.support.patroni.patroni_site import Site, format_etcd_section
from tests.support.patroni.servers import Node
from tests.support.processes.bare_restore import RestorableEtcd, preview_recovery

pytestmark = pytest.mark.integration

LAGGING_REPLICA = Case("restore", "none", primary="running", rival="running", is_rival_behind=True)


@pytest.fixture
def new_etcd(etcd: Path, addresses: list[str], site: Site) -> RestorableEtcd:
    member = RestorableEtcd(etcd, site.folder / "new-etcd", addresses[1])
    site.cleanup.callback(member.process.kill)
    member.stop()
    return member


@pytest.fixture
def scenario(site: Site, new_etcd: RestorableEtcd) -> Scenario:
    """Run a Patroni cluster on the old etcd, with a replica that lacks the primary's rows."""
    scenario = Scenario(site, "orders", LAGGING_REPLICA)
    scenario.operator.new_etcd_section = format_etcd_section(new_etcd)
    scenario.start_nodes()
    scenario.change_primary_and_write()
    return scenario


def create_new_stack(scenario: Scenario, new_etcd: RestorableEtcd, snapshot: bytes) -> str:
    """Follow the first steps, start the new etcd from the snapshot, and return the remaining steps."""
    first_steps = describe_client_steps(preview_recovery(snapshot), is_new_stack=True)
    scenario.operator.follow("\n".join(first_steps))

    summary = new_etcd.start_from(snapshot)
    return "\n".join(describe_remaining_client_steps(summary, is_new_stack=True))


def delete_old_stack(site: Site, scenario: Scenario) -> bytes:
    """Stop the old etcd, wait until the primary is read-only, and return the last snapshot."""
    snapshot = site.etcd.stop()
    scenario.play_outage()
    return snapshot


def connect_replica_first(scenario: Scenario) -> Node:
    """Restart the replica with the new settings while the primary is out of its reach, and return it."""
    replica, primary = scenario.operator.nodes
    primary.stop_or_kill()

    replica.stop_or_kill()
    scenario.operator.configure_for_new_stack(replica)
    replica.launch()
    return replica


@pytest.mark.ci
def test_lagging_replica_that_arrives_first_does_not_take_over(
    site: Site, new_etcd: RestorableEtcd, scenario: Scenario
) -> None:
    snapshot = delete_old_stack(site, scenario)
    steps = create_new_stack(scenario, new_etcd, snapshot)

    replica = connect_replica_first(scenario)
    replica.wait_for_log("PAUSE: ", 4)
    scenario.follow_steps(steps)

    scenario.assert_no_rows_lost()


@pytest.mark.long
def test_lagging_replica_that_arrives_first_loses_rows_without_the_pause(
    site: Site, new_etcd: RestorableEtcd, scenario: Scenario
) -> None:
    snapshot = delete_old_stack(site, scenario)
    new_etcd.start_from(snapshot, pause=False)

    replica = connect_replica_first(scenario)
    wait_until(lambda: replica.has_role("primary"), "the replica has taken over", 120)

    with pytest.raises(AssertionError, match="rows were lost"):
        scenario.assert_no_rows_lost()


@pytest.mark.ci
def test_no_replica_takes_over_in_an_old_etcd_that_still_works(
    site: Site, new_etcd: RestorableEtcd, scenario: Scenario
) -> None:
    replica, _ = scenario.operator.nodes
    steps = create_new_stack(scenario, new_etcd, site.etcd.take_snapshot())

    scenario.follow_steps(steps)

    scenario.assert_no_rows_lost()
    assert "promoted self" not in replica.log
    assert new_etcd.run_etcdctl("get", "--print-value-only", "/service/orders/leader") == "a"


@pytest.mark.long
def test_safe_order_also_works_for_a_paused_cluster(
    site: Site, new_etcd: RestorableEtcd, scenario: Scenario
) -> None:
    """Follow the safe order, as the command advises if it cannot read the snapshot that the stack then pauses."""
    snapshot = site.etcd.take_snapshot()
    unpaused = replace(preview_recovery(snapshot), paused_prefixes=())
    scenario.operator.follow("\n".join(describe_client_steps(unpaused, is_new_stack=True)))

    new_etcd.start_from(snapshot)
    for node in scenario.operator.nodes:
        scenario.operator.configure_for_new_stack(node)
    scenario.follow_steps("\n".join(describe_remaining_client_steps(unpaused, is_new_stack=True)))

    scenario.assert_no_rows_lost()
    assert "pause" not in new_etcd.run_etcdctl("get", "--print-value-only", "/service/orders/config")
