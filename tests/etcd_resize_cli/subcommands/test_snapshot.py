"""Test that ``etcd-resize snapshot`` warns of v2 keys, and that scripts still get only the snapshot's URI."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from etcd_resize.errors import Refused
from tests.support.account.clusters import REPORT, add_maintenance_function, create_account
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.fakes.recovery.recovery_steps import create_stack

URI = "s3://bucket/etcd/snapshots/1.db"
V2_REPORT = REPORT | {"members": [member | {"serves_v2": True} for member in REPORT["members"]]}


@pytest.mark.parametrize(
    ("report", "warns"),
    [(V2_REPORT, True), (REPORT, False), (Refused("the health function has failed", ""), False)],
)
def test_warning_about_v2_keys_goes_to_standard_error(report: object, *, warns: bool) -> None:
    account = create_account("etcd")
    add_maintenance_function(account, {"Snapshot": URI})
    account.lambda_.functions["etcd-etcd-health"] = Mock(side_effect=[report])
    terminal = account.run("etcd-resize snapshot")
    assert terminal.exit_status == 0
    assert (terminal.stdout, "lack the keys of the v2 API" in terminal.stderr) == (f"{URI}\n", warns)


def test_interrupted_snapshot_has_already_warned() -> None:
    account = create_account("etcd")
    account.lambda_.functions["etcd-etcd-health"] = lambda _: V2_REPORT
    account.lambda_.functions["etcd-etcd-upkeep"] = Mock(side_effect=KeyboardInterrupt)
    warning, interruption, _ = account.run("etcd-resize snapshot").error.partition("interrupted")
    assert interruption
    assert "lack the keys of the v2 API" in warning


def test_empty_list_is_explained_on_standard_error() -> None:
    account = SimulatedCluster(create_stack(1)).account
    account.responses["list_objects_v2"] = {"KeyCount": 0}
    terminal = account.run("etcd-resize snapshot --list")
    assert (terminal.exit_status, terminal.stdout) == (0, "")
    assert "etcd has no snapshots" in terminal.stderr
