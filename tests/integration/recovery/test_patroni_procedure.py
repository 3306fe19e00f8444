"""Test that the printed procedure for Patroni loses no row, whatever has happened before and during a recovery."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from tests.support.patroni_scenarios import Case, Scenario, list_possible_cases, select_pairwise
from tests.support.patroni_site import Site, run_for_each

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]

SEED = 1
BATCHES = 3
"""The cases of each kind of recovery are split into this many batches. The clusters of a batch share one etcd."""
FORMER_PRIMARY_BOOTS = Case("rebuild", "crash", primary="running", rival="running")


def play_until_etcd_is_back(site: Site, cases: Sequence[Case]) -> list[Scenario]:
    """Run a Patroni cluster for each case, and recover their etcd."""
    (recovery,) = {case.recovery for case in cases}
    scenarios = [Scenario(site, f"case{number}", case) for number, case in enumerate(cases)]
    run_for_each(Scenario.start_nodes, scenarios)
    snapshot = site.etcd.take_snapshot()
    run_for_each(Scenario.change_primary_and_write, scenarios)
    run_for_each(lambda scenario: scenario.operator.prepare_for_recovery(), scenarios)
    live = site.etcd.find_patroni_clusters()
    member_data = site.etcd.stop()
    run_for_each(Scenario.play_outage, scenarios)
    summary = site.etcd.start_from(*((snapshot, live) if recovery == "restore" else (member_data, ())))
    assert len(summary.paused_prefixes) == len(cases)
    run_for_each(Scenario.wait_for_pause, scenarios)
    return scenarios


def check_procedure(site: Site, cases: Sequence[Case]) -> None:
    scenarios = play_until_etcd_is_back(site, cases)
    run_for_each(Scenario.follow_procedure, scenarios)
    run_for_each(Scenario.assert_no_rows_lost, scenarios)


@pytest.mark.ci
def test_no_row_is_lost_if_a_crashed_former_primary_boots_after_a_rebuild(site: Site) -> None:
    check_procedure(site, [FORMER_PRIMARY_BOOTS])


@pytest.mark.long
def test_no_row_is_lost_if_a_former_primary_has_kept_running_without_patroni(site: Site) -> None:
    check_procedure(site, [FORMER_PRIMARY_BOOTS._replace(crashes_only_patroni=True)])


@pytest.mark.long
def test_steps_of_release_0_7_lose_rows_if_a_crashed_former_primary_boots(site: Site) -> None:
    (scenario,) = play_until_etcd_is_back(site, [FORMER_PRIMARY_BOOTS])
    scenario.operator.resume_as_in_release_0_7()
    with pytest.raises(AssertionError, match="rows were lost"):
        scenario.assert_no_rows_lost()


@pytest.mark.long
@pytest.mark.parametrize("batch", range(BATCHES))
@pytest.mark.parametrize("recovery", ["restore", "rebuild"])
def test_no_row_is_lost_in_any_pair_of_circumstances(site: Site, recovery: str, batch: int) -> None:
    cases = [case for case in select_pairwise(list_possible_cases(), SEED) if case.recovery == recovery]
    check_procedure(site, cases[batch::BATCHES])


@pytest.mark.long
def test_primary_that_all_nodes_follow_is_not_stopped(site: Site) -> None:
    case = Case("restore", "switchover", "running", "running", is_rival_behind=False, failsafe_mode=True)
    check_procedure(site, [case])
    assert "shutdown request" not in (site.folder / "case0/b/log").read_text(encoding="utf-8")
