"""Test when the stack forgets its own update, and which failed updates keep it from starting another."""

from __future__ import annotations

import pytest

from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.replacement import Outages, SelfUpdate
from etcd_resize.planning.replacement.self_update import (
    UPDATE_VISIBLE_SECONDS,
    RollbackEvidence,
    clear_self_update_after_success,
    find_self_update_problem,
)


@pytest.mark.parametrize(
    ("status", "replacement", "seconds", "is_cleared"),
    [
        ("UPDATE_COMPLETE", "2-3", 1, True),
        ("UPDATE_COMPLETE", "1-all", UPDATE_VISIBLE_SECONDS - 1, False),
        ("UPDATE_COMPLETE", "1-all", UPDATE_VISIBLE_SECONDS, True),
        ("UPDATE_IN_PROGRESS", "2-3", 3600, False),
        ("UPDATE_ROLLBACK_COMPLETE", "1-all", 3600, False),
    ],
)
def test_only_a_success_that_is_not_stale_clears_the_record(
    *, status: str, replacement: str, seconds: float, is_cleared: bool
) -> None:
    outages = Outages(self_update=SelfUpdate("2-3", 1000.0))
    stack = StackDescription(status, parameters={"AutomaticReplacement": replacement})

    cleared = clear_self_update_after_success(outages, stack, 1000.0 + seconds)
    assert cleared == (Outages() if is_cleared else outages)


@pytest.mark.parametrize(
    ("status", "evidence", "is_paused"),
    [
        ("UPDATE_ROLLBACK_COMPLETE", RollbackEvidence(do_members_match=True), False),
        ("UPDATE_ROLLBACK_COMPLETE", RollbackEvidence(), True),
        (
            "UPDATE_ROLLBACK_COMPLETE",
            RollbackEvidence(has_own_update_failed=True, do_members_match=True),
            True,
        ),
        ("UPDATE_ROLLBACK_FAILED", RollbackEvidence(do_members_match=True), True),
        ("UPDATE_IN_PROGRESS", RollbackEvidence(has_own_update_failed=True), False),
        ("UPDATE_COMPLETE", RollbackEvidence(), False),
    ],
)
def test_only_a_users_clean_rollback_is_no_obstacle(
    *, status: str, evidence: RollbackEvidence, is_paused: bool
) -> None:
    problem = find_self_update_problem(StackDescription(status, role="role"), evidence=evidence)
    assert bool(problem) == is_paused
