"""Test what the health check concludes if an agent omits lines, because systemd or its disk does not answer."""

from __future__ import annotations

from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.model.instance_status import DATABASE_FILE
from tests.support.fakes.stacks.failure_scenarios import MonitoredStack


def test_full_disk_is_found_in_the_last_message_if_its_figures_are_missing() -> None:
    world = MonitoredStack()
    message = "write member/wal/0.tmp: no space left on device"
    world.stop_etcd(2, disk_free_bytes=None, disk_total_bytes=None, last_message=message)

    report = serialize_report(world.build_health_report())

    assert "its disk is full" in str(report["causes"])


def test_deleted_files_are_remembered_until_systemd_answers_again() -> None:
    world = MonitoredStack()

    def count_remembered_instances(**answer: object) -> int:
        world.agent_answers["etcd-2"] = answer
        report = serialize_report(world.build_health_report())
        return str(report).count("'had_deleted_files': True")

    assert count_remembered_instances(deleted_files=(DATABASE_FILE,)) == 1
    assert count_remembered_instances(unit_state=None, etcd_uptime_seconds=None) == 1
    assert count_remembered_instances() == 0
