"""Test how the agent reports a pending reboot or shutdown."""

from __future__ import annotations

import time

import pytest

from etcd_resize.model.instance_status import READY
from tests.support.fakes.instance import FakeInstance, fetch_status

pytestmark = pytest.mark.ci  # These tests run the instance's shell programs.

HOUR_SECONDS = 3600


def write_systemd_file(instance: FakeInstance, name: str, text: str) -> None:
    path = instance.folder / "run/systemd" / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def schedule_shutdown(instance: FakeInstance, mode: str) -> None:
    microseconds = int(time.time() + HOUR_SECONDS) * 1_000_000
    write_systemd_file(instance, "shutdown/scheduled", f"USEC={microseconds}\nWARN_WALL=1\nMODE={mode}\n")


@pytest.mark.parametrize("mode", ["reboot", "poweroff", "halt"])
def test_scheduled_shutdown_is_reported_in_a_state_that_earlier_releases_accept(
    instance: FakeInstance, mode: str
) -> None:
    instance.mark_installed()
    schedule_shutdown(instance, mode)

    status = fetch_status()

    assert (status.state, status.pending_shutdown) == (READY, mode)
    assert status.shutdown_seconds == pytest.approx(HOUR_SECONDS, abs=600)


def test_mere_warning_is_no_shutdown(instance: FakeInstance) -> None:
    instance.mark_installed()
    schedule_shutdown(instance, "dry-reboot")

    assert fetch_status().pending_shutdown == ""


def test_unreadable_schedule_counts_as_a_shutdown(instance: FakeInstance) -> None:
    instance.mark_installed()
    write_systemd_file(instance, "shutdown/scheduled", "")

    status = fetch_status()

    assert (status.pending_shutdown, status.shutdown_seconds) == ("shutdown", None)


def test_member_reports_no_shutdown(instance: FakeInstance) -> None:
    instance.mark_installed()
    schedule_shutdown(instance, "reboot")
    (instance.folder / "join").touch()
    (instance.data / "member/wal").mkdir(parents=True)

    assert fetch_status().pending_shutdown == ""


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ('"/usr/bin/systemctl" "reboot"', "command"),
        ('"/usr/sbin/shutdown" "-r" "now"', "command"),
        ('"/bin/sh" "-c" "sleep 60 && sudo reboot"', "command"),
        ('"/usr/bin/reboot-notifier"', ""),
        ('"/usr/bin/agent" "--on-error" "shutdown"', ""),
    ],
)
def test_transient_unit_counts_only_if_it_shuts_down(
    instance: FakeInstance, command: str, expected: str
) -> None:
    instance.mark_installed()
    write_systemd_file(instance, "transient/run-1.service", f"[Service]\nExecStart=\nExecStart={command}\n")

    assert fetch_status().pending_shutdown == expected
