"""Test the restore of a prefix with the real handlers of ``Provider`` and the proxy function, and a real etcd."""

from __future__ import annotations

import hashlib
import logging
import os
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from etcd_resize.errors import Unanswered
from etcd_resize.etcd import key_values
from etcd_resize.model.probes.key_values import HEALTH_KEY
from etcd_resize.recovery import prefix_restore, snapshot_index
from playground.host import tools
from playground.machines import images
from tests.support.fakes.builders import events
from tests.support.fakes.services.aws import FakeSecrets
from tests.support.processes.etcd import UnmanagedCluster, require_etcd
from tests.support.processes.prefix_restore import PREFIX, RefusalError, RestoreRun, SingleMember
from tests.support.processes.process_stack import create_services_for_cluster

pytestmark = pytest.mark.integration

MIB = 1024**2


StartMember = Callable[..., SingleMember]


@pytest.fixture
def start(tmp_path: Path, addresses: list[str]) -> Iterator[StartMember]:
    with ExitStack() as cleanup:

        def start_member(etcd: Path, **options: str) -> SingleMember:
            address = addresses.pop()
            member = SingleMember(etcd, tmp_path / address, address, options)
            cleanup.callback(member.stop)
            member.create_stack()
            return member

        yield start_member


def build_keys(count: int, value: bytes = b"old") -> dict[bytes, bytes]:
    return {PREFIX + b"%05d" % number: value for number in range(count)}


def test_only_missing_keys_are_written_until_overwrite_is_requested(
    each_etcd: Path, start: StartMember, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "etcd_resize")
    member = start(each_etcd)
    missing = {
        PREFIX: b"",
        PREFIX + b"missing": b"confidential",
        PREFIX + b"\xff\0\x1b[2J": bytes(range(256)),
    }
    neighbors = dict.fromkeys((b"/config/orders", b"/config/orders0", b"/config/orders2/a"), b"old")
    member.put({PREFIX + b"missing": b"outdated", PREFIX + b"gone": b"old"})
    member.client.delete(PREFIX + b"gone")
    member.client.put(PREFIX + b"was-leased", b"old", member.client.lease(600))
    member.put(
        {PREFIX + name: b"old" for name in (b"different", b"equal", b"is-leased")} | missing | neighbors
    )
    snapshot = member.save_snapshot()
    member.client.delete_prefix(b"/config/")
    member.put({PREFIX + b"different": b"new", PREFIX + b"equal": b"old", PREFIX + b"added": b"new"})
    member.client.put(PREFIX + b"is-leased", b"new", member.client.lease(600))
    values, revisions = member.read_values(), member.read_revisions()

    run = member.start_restore(snapshot)
    assert run.compare() == {"missing": 3, "different": 1, "equal": 1, "cluster-only": 1, "leased": 2}
    assert run.plan.get_tally("missing").names[-1] == r"/config/orders/\xff\x00\x1b[2J"
    assert member.read_revisions() == revisions
    assert (run.write().restored, member.bucket.snapshots) == (3, [])
    assert member.read_values() == values | missing
    assert revisions.items() <= member.read_revisions().items()

    run = member.start_restore(snapshot, overwrite=True)
    assert run.compare() == {"different": 1, "equal": 4, "cluster-only": 1, "leased": 2}
    run.write_once()
    assert member.bucket.snapshots == [run.progress.backup_uri]
    assert member.read_values() == values | missing
    assert (run.write().restored, len(member.bucket.snapshots)) == (1, 1)
    assert member.read_values() == values | missing | {PREFIX + b"different": b"old"}
    assert "keys are restored" in caplog.text
    assert "confidential" not in caplog.text + (member.folder / "etcd-1.log").read_text(encoding="utf-8")
    assert "orders" not in caplog.text


def test_what_clients_do_while_the_command_runs_is_kept(each_etcd: Path, start: StartMember) -> None:
    member = start(each_etcd)
    names = b"early", b"created", b"updated", b"rewritten", b"deleted", b"equal", b"leased", b"untouched"
    early, created, updated, rewritten, deleted, equal, leased, untouched = (PREFIX + name for name in names)
    snapshot = member.save_snapshot_and_delete({PREFIX + name: b"old" for name in names})
    member.put(dict.fromkeys((early, updated, rewritten, deleted, untouched), b"bad") | {equal: b"old"})
    run = member.start_restore(snapshot, overwrite=True)
    run.begin()
    member.put({early: b"client"})
    assert run.compare() == {"changed": 1, "missing": 2, "different": 4, "equal": 1}

    member.put({created: b"client", updated: b"client", rewritten: b"bad"})
    member.client.put(leased, b"old", member.client.lease(600))
    member.client.delete(deleted)
    member.client.delete(equal)
    member.client.compact(max(member.read_revisions().values()))
    expected = member.read_values() | {untouched: b"old"}
    outcome = run.write()
    assert (outcome.restored, outcome.changed.count) == (1, 5)
    assert member.read_values() == expected
    assert member.client.get(leased)[1].lease_id


def test_patroni_and_stack_keys_are_skipped_wherever_the_prefix_starts(
    etcd: Path, start: StartMember
) -> None:
    member = start(etcd)
    complete = {
        b"/service/a/" + name: b"{}" for name in (b"initialize", b"config", b"sync", b"optime/leader")
    }
    complete[b"/service/a/initialize"] = b"7000000001"
    incomplete = {b"/service/b/config": b"{}", b"/service/b/sync": b"{}"}
    others = {b"/service/ab/config": b"{}", b"/service/c/sync": b"1", b"/config": b"1", b"/initialize": b"1"}
    member.put(complete | incomplete | others | {HEALTH_KEY.encode(): b"1"})
    snapshot = member.save_snapshot()
    member.client.delete_prefix(b"/")
    running = {b"/service/b/initialize": b"7000000002", b"/service/b/config": b'{"ttl": 20}'}
    member.put(running)

    for prefix in (b"/service/a/sync", b"/service/a/optime/", b"/service/b/sync"):
        run = member.start_restore(snapshot, prefix, overwrite=True)
        assert (run.compare(), run.plan.batches) == ({"patroni": 1}, ())
    run = member.start_restore(snapshot, b"/", overwrite=True)
    assert run.compare() == {"patroni": 6, "reserved": 1, "missing": 4, "cluster-only": 1}
    run.write()
    assert member.read_values() == running | others


def test_keys_named_initialize_and_config_are_restored_unless_they_have_patronis_values(
    etcd: Path, start: StartMember
) -> None:
    member = start(etcd)
    shop = {b"/shop/initialize": b"1", b"/shop/config": b"{}", b"/shop/cart": b"full"}
    member.put(shop)
    snapshot = member.save_snapshot()
    member.client.delete_prefix(b"/shop/")
    member.put({b"/shop/initialize": b"done", b"/shop/config": b"broken"})
    run = member.start_restore(snapshot, b"/shop/", overwrite=True)
    assert run.compare() == {"missing": 1, "different": 2}
    run.write()
    assert member.read_values() == shop


@pytest.mark.long
def test_value_that_is_too_large_for_a_guarded_write_is_skipped_and_named(
    each_etcd: Path, start: StartMember
) -> None:
    source = start(each_etcd, ETCD_MAX_REQUEST_BYTES=str(10 * MIB))
    limit, borderline = 3 * MIB // 2, PREFIX + b"borderline"
    fitting = {PREFIX + b"large": os.urandom(limit - 1000), PREFIX + b"small": b"1"}
    oversized = {PREFIX + b"huge%d" % number: os.urandom(7 * MIB) for number in range(3)}
    oversized[borderline] = b"x" * (limit - 2 * len(borderline) - 1)
    snapshot = source.save_snapshot_and_delete(fitting | oversized)

    member = start(each_etcd, ETCD_MAX_TXN_OPS="2")
    run = member.start_restore(snapshot)
    assert run.compare() == {"missing": 3, "too-large": 3}
    assert run.plan.get_tally("too-large").names == tuple(f"/config/orders/huge{n}" for n in range(3))
    assert run.write().too_large.names == (borderline.decode(),)
    assert member.read_values() == fitting

    source.store_settings(MaxRequestBytes=str(10 * MIB))
    run = source.start_restore(snapshot)
    assert (run.compare(), run.write().restored) == ({"missing": 6}, 6)
    assert source.start_restore(snapshot).compare() == {"equal": 6}


@pytest.mark.long
def test_transactions_are_split_for_an_etcd_that_accepts_few_operations(
    etcd: Path, start: StartMember
) -> None:
    snapshot = start(etcd).save_snapshot_and_delete(build_keys(30))
    member = start(etcd, ETCD_MAX_TXN_OPS="8")
    run = member.start_restore(snapshot)
    run.compare()
    assert (run.write().restored, member.read_values()) == (30, build_keys(30))


@pytest.mark.long
@pytest.mark.parametrize(
    "version",
    [tools.SUPPORTED_ETCD_VERSIONS[0], pytest.param(images.BOOKWORM.etcd_version, marks=pytest.mark.long)],
)
def test_snapshot_of_an_older_etcd_is_restored_into_a_cluster_with_users(
    version: str, each_etcd: Path, start: StartMember
) -> None:
    snapshot = start(require_etcd(version)).save_snapshot_and_delete({PREFIX + b"a": b"old"})
    member = start(each_etcd)
    member.run_etcdctl("user", "add", "root:secret")
    member.run_etcdctl("user", "grant-role", "root", "root")
    member.run_etcdctl("auth", "enable")
    with pytest.raises(RefusalError, match="etcd asks for a user and a password"):
        member.start_restore(snapshot).begin()

    member.store_settings(EtcdUser="root", EtcdPasswordSecret="name")
    member.services = replace(member.services, secrets=FakeSecrets({"name": "secret"}))
    run = member.start_restore(snapshot)
    assert (run.compare(), run.write().restored) == ({"missing": 1}, 1)
    assert member.run_etcdctl("--user=root:secret", "get", "--prefix", "/").split() == [
        "/config/orders/a",
        "old",
    ]


def test_run_continues_across_invocations_and_can_be_repeated_after_an_interrupt(
    etcd: Path, start: StartMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(prefix_restore, "COMPARE_KEYS", 70)
    monkeypatch.setattr(key_values, "PAGE_KEYS", 20)
    member, keys = start(etcd), build_keys(300)
    snapshot = member.save_snapshot_and_delete(keys)
    added = {PREFIX + b"00100/%d" % number: b"new" for number in range(400)} | {PREFIX + b"~": b"new"}
    member.put(added | dict([*keys.items()][::3]))
    run = member.start_restore(snapshot)
    run.budget = 0
    assert run.compare() == {"missing": 200, "equal": 100, "cluster-only": 401}
    assert run.actions.count("compare") > 5
    run.write_once()
    written = run.progress.restored
    assert 0 < written < 200

    again = member.start_restore(snapshot)
    again.budget = 0
    assert again.compare() == {"missing": 200 - written, "equal": 100 + written, "cluster-only": 401}
    assert again.write().restored == 200 - written
    assert member.read_values() == keys | added


def test_batch_is_repeated_after_a_lost_response_without_writing_twice(
    etcd: Path, start: StartMember
) -> None:
    member = start(etcd)
    run = member.start_restore(member.save_snapshot_and_delete(build_keys(3)))
    run.compare()
    invoke, lost = member.services.proxy.invoke, list[object]()

    def lose_first_write_response(event: Mapping[str, Any], seconds: float) -> Mapping[str, Any]:
        response = invoke(event, seconds)
        if event["do"] == "write_batch" and not lost:
            lost.append(response)
            raise Unanswered("no answer")
        return response

    member.services.proxy.invoke = lose_first_write_response
    outcome = run.write()
    assert (len(lost), outcome.restored, outcome.changed.count) == (1, 3, 0)
    assert [pair.version for pair in member.client.get_all_response().kvs] == [1, 1, 1]


@pytest.mark.long
@pytest.mark.parametrize("value_bytes", [200, 1000, 2100])
def test_keys_that_exceed_the_quota_are_refused_before_any_write(
    etcd: Path, start: StartMember, value_bytes: int
) -> None:
    """The estimate is compared with the size that the same keys have in a real database."""
    snapshot = start(etcd).save_snapshot_and_delete(build_keys(MIB // value_bytes, b"x" * value_bytes))
    member, size = start(etcd), snapshot.stat().st_size
    state, version = member.bucket.read_state(events.STATE_PREFIX)

    def plan_with_quota(quota: float) -> RestoreRun:
        managed = replace(state.members[0], settings=(("QuotaBackendBytes", str(int(quota))),))
        member.bucket.states[events.STATE_PREFIX] = replace(state, members=(managed,)), version
        run = member.start_restore(snapshot)
        run.compare()
        return run

    assert plan_with_quota(size * 1.4).obstacle == ""
    run = plan_with_quota(size)
    assert run.obstacle.startswith("the keys do not fit into the quota: the database of etcd-1")
    with pytest.raises(RefusalError, match="do not fit into the quota"):
        run.write()
    assert member.read_values() == {}


def test_unusable_requests_are_refused_and_change_nothing(
    etcd: Path, start: StartMember, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = start(etcd)
    snapshot = member.save_snapshot_and_delete(build_keys(3) | {HEALTH_KEY.encode(): b"1"})
    revisions, damaged = member.read_revisions(), tmp_path / "damaged.db"
    damaged.write_bytes(snapshot.read_bytes().replace(b"old", b"bad"))
    for source, prefix, message in (
        (snapshot, b"", "the prefix is empty"),
        (snapshot, b"/other/", "monday.db has no keys under /other/"),
        (snapshot, b"\xff", r"monday.db has no keys under \\xff"),
        (snapshot, b"/etcd-resize/", "belong to the stack"),
        (snapshot, b"/etcd-resize", "belong to the stack"),
        (damaged, PREFIX, "damaged.db is damaged"),
    ):
        with pytest.raises(RefusalError, match=message):
            member.start_restore(source, prefix).compare()

    run = member.start_restore(snapshot)
    run.compare()
    assert run.send("create-secret", proof="") == {}
    (run.run_folder / "proof").write_bytes(b"chosen by the caller")
    for action in ("begin", "compare", "write"):
        for wrong in (
            {"proof": ""},
            {"run": "0" * 32, "proof": hashlib.sha256(b"").hexdigest()},
            {"proof": hashlib.sha256(b"chosen by the caller").hexdigest()},
        ):
            with pytest.raises(RefusalError, match="does not prove access"):
                run.send(action, plan=run.plan, **wrong)
    with pytest.raises(RefusalError, match="was restored or repaired after this command started"):
        run.send("write", plan=replace(run.plan, cluster_id=1))
    batch = run.run_folder / run.plan.batches[0].sha256
    batch.write_bytes(batch.read_bytes().replace(b"old", b"bad"))
    with pytest.raises(RefusalError, match="were modified"):
        run.write()
    monkeypatch.setattr(snapshot_index, "MAX_INDEX_BYTES", 300)
    with pytest.raises(RefusalError, match="restore longer prefixes one after another"):
        member.start_restore(snapshot).compare()
    assert member.read_revisions() == revisions


def test_nothing_is_written_if_the_snapshot_before_an_overwrite_fails(etcd: Path, start: StartMember) -> None:
    member = start(etcd)
    snapshot = member.save_snapshot_and_delete(build_keys(2))
    member.put(build_keys(1, b"new"))
    run = member.start_restore(snapshot, overwrite=True)
    run.compare()
    invoke = member.services.proxy.invoke
    denied = {
        "refused": "cannot store it",
        "problem": {"kind": "refused", "text": "cannot store it"},
        "now": time.time(),
    }
    member.services.proxy.invoke = lambda event, seconds: (
        denied if event["do"] == "copy" else invoke(event, seconds)
    )
    with pytest.raises(RefusalError, match="no key was written, because the snapshot before it failed"):
        run.write()
    assert member.read_values() == build_keys(1, b"new")


@pytest.mark.long
def test_restore_survives_the_loss_of_the_leader_and_is_refused_without_a_quorum(
    hand_made: Callable[[int], UnmanagedCluster],
    etcd: Path,
    start: StartMember,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    snapshot, cluster = start(etcd).save_snapshot_and_delete(build_keys(3)), hand_made(3)
    services = create_services_for_cluster(cluster)
    run = RestoreRun(services, tmp_path / "bucket", snapshot, PREFIX)
    run.compare()
    leader = cluster.wait_until_healthy().leader
    assert leader
    cluster.get_member(leader.name).kill()
    assert run.write().restored == 3

    next(member for member in cluster.members if member.is_running).kill()
    monkeypatch.setattr(prefix_restore, "HEALTH_TIMEOUT_SECONDS", 0)
    with pytest.raises(RefusalError, match=r"the cluster has no quorum: 1 of 3 .*: run etcd-resize status"):
        RestoreRun(services, tmp_path / "bucket", snapshot, PREFIX).begin()
