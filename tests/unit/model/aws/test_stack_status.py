"""Test the table of the statuses of a stack."""

from __future__ import annotations

import botocore.session
import pytest

from etcd_resize.model.aws.stack_status import STATUS_RULES, Allows, StackStatus
from etcd_resize.model.formats.serialization import to_json


def test_table_has_every_status_of_botocores_model() -> None:
    model = botocore.session.get_session().get_service_model("cloudformation")
    assert {*STATUS_RULES} == {*model.shape_for("StackStatus").enum} == {*StackStatus} - {StackStatus.UNKNOWN}


@pytest.mark.parametrize("status", STATUS_RULES)
def test_status_either_allows_an_update_or_has_a_way_out(status: StackStatus) -> None:
    assert status.allows(Allows.UPDATE) == (status.way_out is None)


@pytest.mark.parametrize("status", STATUS_RULES)
def test_phase_agrees_with_the_name_of_the_status(status: StackStatus) -> None:
    assert status.is_changing == (status.endswith("_IN_PROGRESS") and status != "REVIEW_IN_PROGRESS")
    assert status.is_complete == status.endswith("_COMPLETE")
    assert status.has_failed == status.endswith(("_FAILED", "ROLLBACK_COMPLETE"))


def test_unknown_status_keeps_its_name_and_blocks_commands_only_while_in_progress() -> None:
    status = StackStatus("MOVE_PAUSED")
    assert (f"{status}", to_json(status)) == ("MOVE_PAUSED", '"MOVE_PAUSED"')
    assert status.allows(Allows.ALL)
    assert not status.is_complete
    assert not status.has_failed
    assert not StackStatus("MOVE_IN_PROGRESS").allows(Allows.REPAIR)
