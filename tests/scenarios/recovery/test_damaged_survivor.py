"""Test that a damaged database does not stand in for an intact one that is older."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

import pytest

from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import REPLAY_FAILED, InstanceStatus
from tests.support.fakes.recovery.recovery_steps import get_host, restore
from tests.support.fakes.recovery.simulated_recovery import DAMAGED_DATA_OUTPUT
from tests.support.fakes.recovery.write_ledger import WriteLedger
from tests.support.sweep.worlds import situations


def test_restore_saves_the_intact_survivor_if_the_newest_one_is_damaged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = situations.leave_two_survivors()
    newest_host = get_host(world, 4)
    newest_host.database = replace(newest_host.database, is_damaged=True)
    get_statuses = world.get_statuses

    def report_damage(identities: Iterable[Identity]) -> dict[Identity, InstanceStatus]:
        statuses = dict(get_statuses(identities))
        identity = newest_host.machine.identity
        if identity in statuses and newest_host.database.is_damaged:
            statuses[identity] = replace(
                statuses[identity], replay=REPLAY_FAILED, fatal_error=DAMAGED_DATA_OUTPUT
            )
        return statuses

    monkeypatch.setattr(world, "get_statuses", report_damage)
    ledger = WriteLedger(world)

    output = restore(world)

    ledger.check()
    assert "-r103-etcd-5.db" in output
