"""Test that a dry run of a restore deletes its copies of the snapshot, and that a refused restore reports them."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.model.recovery.preview import LeaseSummary
from tests.support.account.damaged_cluster import DamagedCluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED
from tests.support.account.terminal import Terminal
from tests.support.fakes.recovery.recovery_steps import create_stack
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack

FOREIGN_MEMBERS = ("production-1@10.9.9.9",)


def create_cluster(**snapshot_fields: object) -> tuple[SimulatedStack, FakeAccount, str]:
    """Return a cluster, its account, and the URI of a snapshot that has these fields."""
    world = create_stack(1)
    uri = world.bucket.snapshots[0]
    world.bucket.restorations[uri] = replace(world.bucket.restorations[uri], **snapshot_fields)
    world.synchronize()
    return world, DamagedCluster(world).account, uri


def list_copies(world: SimulatedStack) -> list[str]:
    return [uri for uri in world.bucket.restorations if "/restore/" in uri]


def test_dry_run_deletes_its_own_copy_and_keeps_that_of_another_run() -> None:
    world, account, uri = create_cluster()
    account.run(f"etcd-resize restore {uri}", Terminal(lambda _: "no"))
    (shared_copy,) = list_copies(world)

    assert account.run(f"etcd-resize restore {shared_copy} --dry-run").exit_status == 0

    assert list_copies(world) == [shared_copy]
    own_key = account.list_requests("copy_object")[-1]["Key"]
    assert own_key.startswith("etcd/restore/dry-run-")
    assert own_key.endswith(f"/{uri.rpartition('/')[2]}")


def test_refused_dry_run_leaves_no_copy_and_names_the_option_that_accepts_the_snapshot() -> None:
    world, account, uri = create_cluster(members=FOREIGN_MEMBERS)
    terminal = account.run(f"etcd-resize restore {uri} --dry-run")
    assert f"{uri} is a snapshot of another cluster" in terminal.error
    assert "--prefix" in terminal.error
    assert (list_copies(world), "remains" in terminal.output) == ([], False)


def test_refused_dry_run_advises_the_original_instead_of_the_deleted_copy() -> None:
    _, account, uri = create_cluster(size=500 * 1024**3)
    error = account.run(f"etcd-resize restore {uri} --dry-run").error
    assert f"etcd-resize restore {uri} --stack" in error
    assert "dry-run-" not in error


def test_interrupted_dry_run_deletes_its_copy() -> None:
    world, account, uri = create_cluster()

    def interrupt_preview(operation: str, _: object) -> None:
        if operation == "invoke" and list_copies(world):
            raise KeyboardInterrupt

    account.before_call = interrupt_preview
    assert "may remain" in account.run(f"etcd-resize restore {uri} --dry-run").error
    assert list_copies(world) == []


@pytest.mark.parametrize(
    ("operation", "response"),
    [
        ("list_object_versions", ACCESS_DENIED),
        ("delete_objects", ACCESS_DENIED),
        ("delete_objects", lambda request: {"Errors": request["Delete"]["Objects"]}),
    ],
)
def test_dry_run_reports_a_copy_that_it_cannot_delete(operation: str, response: object) -> None:
    world, account, uri = create_cluster()
    account.responses[operation] = response
    terminal = account.run(f"etcd-resize restore {uri} --dry-run")
    (copy,) = list_copies(world)
    assert (terminal.exit_status, f"remains at {copy} until S3 deletes it" in terminal.output) == (0, True)


def test_dry_run_deletes_the_copy_that_the_function_has_edited() -> None:
    world, account, uri = create_cluster()
    world.bucket.surveys[uri] = LeaseSummary(revoked=1)

    output = account.run(f"etcd-resize restore {uri} --dry-run").output

    assert "1 are revoked" in output
    assert "remains at" not in output
    assert list_copies(world) == []


def test_refused_restore_reports_each_copy() -> None:
    world, account, uri = create_cluster(members=FOREIGN_MEMBERS)
    world.bucket.surveys[uri] = LeaseSummary(revoked=1)
    output = account.run(f"etcd-resize restore {uri} --yes").output
    assert [f"remains at {copy} until S3 deletes it" in output for copy in list_copies(world)] == [True, True]
