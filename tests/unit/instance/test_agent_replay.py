"""Test that the real agent waits for a crashed etcd to apply its log, and reports if the revision is not final.

``sleep`` is a stub that counts the seconds, and runs the events that a test has planned for them.
"""

from __future__ import annotations

import os
import shutil
import struct

import pytest

from etcd_resize.instance.agent import build_resume_command, build_stop_command
from etcd_resize.instance.agent_status import parse_status
from etcd_resize.model.instance_status import InstanceStatus
from tests.support.fakes.builders.snapshots import PAGE_BYTES, build_leaf_page, build_meta_page
from tests.support.fakes.instance import JOIN_COMMAND, FakeInstance

NO_SUCH_PROCESS = 2**22 + 1
GIB = 1024**3


def build_database(meta: dict[bytes, bytes], root_page: bytes = b"") -> bytes:
    """Build a database whose last key has revision 2."""
    inline_header = bytes(16)
    buckets = {
        b"key": inline_header + build_leaf_page(0, {struct.pack(">QcQ", 2, b"_", 0): b""}),
        b"meta": inline_header + build_leaf_page(0, meta),
    }
    metas = b"".join(build_meta_page(number, number, root=2, pages=3) for number in (0, 1))
    return metas + (root_page or build_leaf_page(2, buckets)).ljust(PAGE_BYTES, b"\0")


class CrashedMember:
    """An instance whose etcd is loading its database after a crash. Its limits are a tenth of the real ones."""

    def __init__(self, instance: FakeInstance) -> None:
        self.instance = instance
        self._events = instance.folder.parent / "events"
        self._events.mkdir()
        self._seconds = self._events / "seconds"
        self._seconds.write_text("0\n")

        instance.mark_installed()
        (instance.folder / "join").write_text(JOIN_COMMAND.format("existing"))
        (instance.data / "member/wal").mkdir(parents=True)
        (instance.data / "member/snap").mkdir()
        self.write_database(build_database({}))
        instance.set_unit_properties(ActiveState="activating", NRestarts=0, MainPID=NO_SUCH_PROCESS)
        instance.set_log("0 starting etcd server")
        instance.stub_command(
            "sleep",
            f"read -r now <{self._seconds}; now=$((now + 1)); echo $now >{self._seconds}\n"
            f"[ ! -e {self._events}/$now ] || . {self._events}/$now",
        )

        script = instance.folder / "commands/stop.sh"
        text = script.read_text()
        for limit in ("BASE_REPLAY_SECONDS=120", "REPLAY_SECONDS_PER_GIB=240", "MAX_EXTRA_SECONDS=480"):
            assert limit in text
            text = text.replace(limit, limit.removesuffix("0"))
        script.write_text(text)

    def write_database(self, content: bytes, size: int = 0) -> None:
        path = self.instance.data / "member/snap/db"
        path.write_bytes(content)
        os.truncate(path, size or len(content))
        os.utime(path, (0, 0))

    def plan(self, second: int, command: str) -> None:
        with (self._events / str(second)).open("a") as file:
            file.write(f"{command}\n")

    def plan_log(self, second: int, message: str, *, forgets_older_lines: bool = False) -> None:
        redirection = ">" if forgets_older_lines else ">>"
        self.plan(second, f"echo {second} {message} {redirection}{self.instance.folder.parent}/journal")

    def plan_unit(self, second: int, **properties: object) -> None:
        lines = " ".join(f"{name}={value}" for name, value in properties.items())
        self.plan(second, f"printf '%s\\n' {lines} >{self.instance._properties}")

    def stop(self) -> InstanceStatus:
        self.instance.run("sh", "./agent.sh", stdin=build_stop_command())
        return self.read_status()

    def read_status(self) -> InstanceStatus:
        return parse_status(self.instance.run("sh", "./agent.sh"))

    @property
    def seconds_waited(self) -> int:
        return int(self._seconds.read_text())


@pytest.fixture
def member(instance: FakeInstance) -> CrashedMember:
    return CrashedMember(instance)


def test_stop_waits_longer_for_a_larger_database_and_says_so_meanwhile(member: CrashedMember) -> None:
    member.write_database(build_database({}), size=GIB)
    member.plan(2, "sh ./commands/status.sh >status-meanwhile")
    member.plan_log(17, "starting etcd server")

    status = member.stop()

    assert (status.stopped, status.replay, status.is_revision_lower_bound) == (True, "finished", False)
    assert member.seconds_waited == 20
    assert parse_status((member.instance.folder / "status-meanwhile").read_text()).is_replaying


def test_stop_waits_longer_while_the_process_works(member: CrashedMember) -> None:
    member.instance.stub_command(
        "cut", f'case $* in */proc/*) echo $$ ;; *) exec {shutil.which("cut")} "$@" ;; esac'
    )
    member.plan_log(17, "starting etcd server")
    assert member.stop().replay == "finished"


def test_revision_is_a_lower_bound_until_a_later_stop_has_finished_the_replay(member: CrashedMember) -> None:
    member.plan_log(2, "the old start message is out of sight", forgets_older_lines=True)

    status = member.stop()
    assert (status.revision, status.replay, status.is_revision_lower_bound) == (2, "unfinished", True)

    member.instance.run("sh", "./agent.sh", stdin=build_resume_command())
    assert member.read_status().replay is None
    member.plan_log(member.seconds_waited + 1, "starting etcd server")
    assert member.stop().replay == "finished"


def test_quiet_database_proves_nothing_while_etcd_loads_it_again_after_a_crash(member: CrashedMember) -> None:
    member.plan_log(1, "starting etcd server")
    member.plan_unit(2, ActiveState="activating", NRestarts=1, MainPID=NO_SUCH_PROCESS + 1)
    assert member.stop().replay == "unfinished"


@pytest.mark.parametrize(("state", "restarts"), [("activating", 3), ("failed", 0)])
def test_etcd_that_cannot_start_is_not_waited_for(member: CrashedMember, state: str, restarts: int) -> None:
    member.instance.set_unit_properties(ActiveState=state, NRestarts=restarts, MainPID=0)
    status = member.stop()
    assert (status.replay, status.is_revision_lower_bound, member.seconds_waited) == ("failed", True, 10)


def test_revision_of_a_serving_etcd_is_final_without_a_restart(member: CrashedMember) -> None:
    member.instance.set_unit_properties(ActiveState="active")
    assert member.stop().replay == "finished"
    assert member.instance.list_unit_changes() == ["stop etcd.service"]


def test_active_unit_whose_etcd_is_still_loading_does_not_pass_for_serving(member: CrashedMember) -> None:
    member.instance.set_unit_properties(ActiveState="active")
    member.instance.set_log("0 ready to serve\n0 starting an etcd server")
    assert member.stop().replay == "unfinished"


def test_hanging_etcd_that_systemd_has_killed_replays_its_log(member: CrashedMember) -> None:
    instance = member.instance
    instance.set_unit_properties(ActiveState="active")
    systemctl = (instance.folder.parent / "bin/systemctl").read_text()
    kill = f"printf 'ActiveState=failed\\nResult=timeout\\n' >{instance._properties}"
    instance.stub_command("systemctl", f'[ "$1" != stop ] || {kill}\n{systemctl}')
    member.plan_log(1, "starting etcd server")

    assert member.stop().replay == "finished"
    assert [change.split()[0] for change in instance.list_unit_changes()] == ["stop", "restart", "stop"]


@pytest.mark.parametrize("key", [b"finishedCompactRev", b"scheduledCompactRev"])
@pytest.mark.parametrize(("compacted", "expected"), [(55, 55), (1, 2)])
def test_revision_counts_a_deletion_that_a_compaction_has_removed(
    member: CrashedMember, key: bytes, compacted: int, expected: int
) -> None:
    member.instance.set_unit_properties(ActiveState="failed", MainPID=0)
    member.write_database(build_database({key: struct.pack(">QcQ", compacted, b"_", 0)}))
    assert member.read_status().database_revision == expected


def test_database_whose_pages_form_cycles_does_not_hang_the_agent(member: CrashedMember) -> None:
    own_child = struct.pack("<IIQ", 0, 0, 2)
    member.instance.set_unit_properties(ActiveState="active")
    member.write_database(build_database({}, root_page=struct.pack("<QHHI", 2, 1, 3, 0) + 3 * own_child))
    status = member.stop()
    assert (status.stopped, status.revision) == (True, 0)
