"""Test that the restore into a new stack warns of Patroni only if its snapshot was not searched."""

from __future__ import annotations

import pytest

from etcd_resize.planning.recovery import snapshot_edit
from etcd_resize_cli.repair.restore.lease_preview import download_snapshot_and_print_lease_preview
from tests.support.account.fake_account import FakeAccount
from tests.support.fakes.builders.snapshots import build_snapshot

WARNING = "Not all data could be searched for Patroni"
PATRONI_KEYS = {b"/service/orders/initialize": b"7000000000000000001", b"/service/orders/config": b"{}"}


def preview(snapshot: bytes, leases: str = "auto") -> str:
    account = FakeAccount()
    account.s3.add_object("copies", "a.db", snapshot)
    lines: list[str] = []
    download_snapshot_and_print_lease_preview(account.connect(), "s3://copies/a.db", leases, lines.append)
    return "\n".join(lines)


def test_snapshot_that_was_read_completely_gets_no_warning() -> None:
    assert "Patroni" not in preview(build_snapshot(keys={b"/app/key": b"value"}))


@pytest.mark.parametrize(
    ("leases", "outcome"), [("auto", "will be"), ("revoke", "will be"), ("keep", "will not be")]
)
def test_patroni_cluster_in_the_snapshot_is_named(leases: str, outcome: str) -> None:
    output = preview(build_snapshot(keys=PATRONI_KEYS), leases)
    assert (f"/service/orders/ {outcome} paused" in output, WARNING in output) == (True, False)


def test_first_steps_precede_the_creation_because_there_is_no_confirmation() -> None:
    output = preview(build_snapshot(keys=PATRONI_KEYS))
    assert "do steps 1 to 3 before the stack is created" in output
    assert "confirm" not in output


def test_warning_stays_for_an_unreadable_snapshot() -> None:
    assert WARNING in preview(b"not a snapshot")


def test_warning_stays_if_the_keys_of_a_large_snapshot_are_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_edit, "LARGE_SNAPSHOT_BYTES", 0)
    # The quick search looks for a key's suffix and the tag of the next field, which this builder does not write.
    snapshot = build_snapshot(keys={b"/service/orders/initialize\x10": b"7"})
    assert WARNING in preview(snapshot, "keep")
