"""Instances whose etcd rests, and begins anew with its own data or with a snapshot."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from itertools import groupby
from pathlib import Path

import pytest

from etcd_resize.etcd.client import EtcdClient
from etcd_resize.instance.agent import BUMP, OWN_DATA, to_join, to_rest
from etcd_resize.model.specs import FOLDER
from playground.host.waiting import wait_until
from playground.machines import machines
from tests.support import inside
from tests.support.changes import added, promoted
from tests.support.resting import PATIENCE, Member, served

pytestmark = [pytest.mark.integration, pytest.mark.timeout(300)]

OWN = f"{OWN_DATA} {BUMP}"

LATE = "ETCD_BACKEND_BATCH_INTERVAL=1h"

Make = Callable[[int], list[Member]]


@pytest.fixture
def make(each_etcd: Path, addresses: list[str], tmp_path: Path) -> Iterator[Make]:
    """Start a cluster of this size, which has begun together."""
    with ExitStack() as ending:

        def started(size: int) -> list[Member]:
            members = list[Member]()
            for number in range(1, size + 1):
                members.append(Member(each_etcd, tmp_path, f"etcd-{number}", addresses[number]))
                ending.callback(members[-1].machine.terminate)
            for member in members:
                member.order(to_join(",".join(each.alone for each in members), "new"))
            for member in members:
                member.serves()
            return members

        yield started


def test_a_cluster_without_a_majority_begins_anew_with_the_data_of_one_member(make: Make) -> None:
    first, second, dead = make(3)
    written = first.put("key")
    dead.machine.terminate()
    assert (first.rest(), second.rest()) == (written, written)

    first.order(to_rest())
    machines.restart(first.machine._machine())  # a reboot
    first.machine.run("systemctl", "restart", "etcd")
    assert first.machine.run("systemctl", "is-active", "etcd") == (3, "inactive\n")
    assert first.status().revision == written

    first.begin(OWN)
    first.serves()
    status = first.until(lambda status: status.joined and not status.resting, "it does not rest any more")
    assert first.get("key") == "value"
    assert first.put("next") == written + BUMP + 1
    assert (first.left / "snap/db").exists()
    pid = first.machine.run("systemctl", "show", "-p", "MainPID", "etcd")
    first.begin(OWN)
    assert first.machine.run("systemctl", "show", "-p", "MainPID", "etcd") == pid
    assert (status.ends, first.status().ends) == (0, 0)

    with closing(EtcdClient([first.identity.client_url])) as gateway:
        second.order(to_join(f"{first.alone},{second.alone}", "existing"))
        second.until(lambda status: status.waits_to_be_added, "etcd waits to be added")
        added(gateway, second.identity.peer_url)
        second.serves()
        learner = gateway.view().at(second.identity.peer_url)
        assert learner
        promoted(gateway, learner)
    assert second.get("next") == "value"
    assert (second.left / "snap/db").exists()


def test_a_crashed_member_has_its_last_writes_when_it_rests(make: Make) -> None:
    """etcd writes them into its log at once, and into its database later."""
    members = make(3)
    for member in members:
        member.machine.run("sh", "-c", f"mkdir -p /etc/default; echo {LATE} >/etc/default/etcd")
        member.machine.run("systemctl", "restart", "etcd")
    written = [members[0].put(f"key-{number}") for number in range(50)][-1]
    for member in members:
        member.machine.run("rm", "/etc/default/etcd")
        machines.kill(member.machine._machine())
    machines.restart(members[0].machine._machine())
    assert written - 5 <= members[0].rest() <= written


@pytest.fixture
def source(addresses: list[str], tmp_path: Path) -> Iterator[Callable[[str], str]]:
    with served(tmp_path, addresses[8]) as source:
        yield source


def test_a_new_instance_begins_with_a_snapshot_if_its_sha256_is_right(
    source: Callable[[str], str], make: Make, each_etcd: Path, addresses: list[str], tmp_path: Path
) -> None:
    (member,) = make(1)
    written = member.put("key")
    words = ["--endpoints", member.identity.client_url, "snapshot", "save", str(tmp_path / "snapshot.db")]
    subprocess.run([each_etcd.parent / "etcdctl", *words], check=True, capture_output=True)
    member.put("later")

    new = Member(each_etcd, tmp_path, "etcd-9", addresses[0])
    try:
        url, sha256 = source("snapshot.db").split()
        new.begin(f"{url} {'0' * 64} {BUMP}")
        assert (
            new.fails() == f"cannot restore snapshot.db: its sha256 is {sha256[:16]}..., wanted {'0' * 16}..."
        )
        assert (new.status().resting, new.status().revision) == (True, 0)
        new.begin(f"{url} {sha256} {BUMP}")
        new.serves()
        assert (new.get("key"), new.get("later")) == ("value", "")
        assert new.put("next") == written + BUMP + 1
    finally:
        new.machine.terminate()

    member.rest()  # a cluster that has members goes back to a snapshot, too
    (tmp_path / "damaged.db").write_bytes(b"-" * 4096)
    member.begin(f"{source('damaged.db')} {BUMP}")
    assert member.fails().startswith("cannot restore damaged.db: ")
    member.begin(f"{source('snapshot.db')} {BUMP}")
    member.serves()
    assert (member.get("key"), member.get("later")) == ("value", "")


def test_after_a_power_cut_while_it_begins_the_same_order_goes_on(make: Make) -> None:
    (member,) = make(1)
    for number in range(3):
        member.put(f"key-{number}")
        member.rest()
        steps = (member.root / "etc/etcd-resize/beginning", member.data / "draft/new", member.left)
        member.begin(OWN, f"token-{number}")
        wait_until(steps[number].exists, "it has begun", PATIENCE)
        member.cut()
        member.begin(OWN, f"token-{number}")
        member.serves()
        assert member.get(f"key-{number}") == "value"


@pytest.mark.long
def test_a_full_volume_keeps_its_data_and_the_same_order_works_when_there_is_room(
    each_etcd: Path, addresses: list[str], tmp_path_factory: pytest.TempPathFactory
) -> None:
    """The volume is mounted where etcd has its data, so the old data must stay there, too."""
    if os.geteuid():
        pytest.skip("only root can mount a volume")
    folder = tmp_path_factory.mktemp("full")  # the message has the path, and at most 200 characters
    member = Member(each_etcd, folder, "etcd-1", addresses[0])

    def resize(megabytes: int) -> None:
        options = ["-t", "tmpfs", "-o", f"size={megabytes}m{',remount' * member.data.is_mount()}"]
        subprocess.run(["mount", *options, "tmpfs", member.data], check=True)

    resize(400)
    try:
        member.order(to_join(member.alone, "new"))
        member.serves()
        written = member.put("key")
        member.rest()
        resize(shutil.disk_usage(member.data).used // 1024**2 + 8)
        member.begin(OWN)
        assert member.fails().endswith("no space left on device")
        assert (member.status().resting, member.status().revision) == (True, written)
        assert [path.name for path in member.data.iterdir()] == ["member"]
        resize(400)
        member.begin(OWN)
        member.serves()
        assert member.get("key") == "value"
        assert {path.name for path in member.data.iterdir()} == {"member", "left"}
    finally:
        member.machine.terminate()
        subprocess.run(["umount", member.data], check=True)


def test_a_member_without_tls_shuts_down_before_its_removal_and_stays_down(make: Make) -> None:
    started = make(3)
    gateway = inside.members().connect([member.identity.client_url for member in started], None, None)
    view = gateway.view()
    follower = next(voter for voter in view.voters if voter != view.leader)
    leaving = next(member for member in started if member.identity.name == follower.name)
    log = leaving.machine.folder / "etcd.log"
    connected = time.monotonic() + 5  # until then, etcd refuses a removal
    wait_until(lambda: time.monotonic() > connected, "the members have been connected for long enough")
    assert leaving.status().drains

    gateway.remove(follower, leaving.identity)
    wait_until(
        lambda: leaving.machine.run("systemctl", "is-active", "etcd")[1] == "inactive\n", "it has ended"
    )
    wait_until(
        lambda: leaving.machine.run("flock", "-n", f"{FOLDER}/lock", "true")[0] == 0, "the order is done"
    )
    assert len(gateway.view().members) == 2
    assert leaving.machine.run("systemctl", "is-active", "etcd") == (3, "inactive\n")
    story = re.findall("ready to serve|received signal|permanently removed", log.read_text(encoding="utf-8"))
    assert [step for step, _ in groupby(story)] == [
        "ready to serve",
        "received signal",
        "permanently removed",
    ]
