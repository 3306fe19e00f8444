"""Test that an instance reports each way in which its UserData reboots it, on Debian with its real cloud-init."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcd_resize.model.instance_status import READY, InstanceStatus
from playground.host.waiting import wait_until
from playground.machines.containers import REBOOT_EXIT_STATUS
from playground.machines.network import Network
from tests.support.machines.boot_outcomes import HEALTHY, TIMEOUT_SECONDS, SingleMemberInstance

pytestmark = [pytest.mark.long, pytest.mark.integration]

DEBIAN_RELEASES = ("bookworm", "trixie")
GATED_REBOOT = """\
power_state:
  mode: reboot
  delay: now
  condition: until test -e /run/proceed; do sleep 0.1; done
"""
"""A document that keeps cloud-init between its result and its call of shutdown, until the test lets it proceed."""


@contextmanager
def boot_instance(config: str, folder: Path, net: Network, release: str) -> Iterator[SingleMemberInstance]:
    document = f"#cloud-config\n{config}\n".encode()
    instance = SingleMemberInstance(folder / "machine", document, net, release=release)
    try:
        instance.machine.start()
        yield instance
    finally:
        instance.machine.kill_and_detach_from_network()


def wait_for_status(instance: SingleMemberInstance, pending_shutdown: str) -> InstanceStatus:
    """Wait until the instance reports this shutdown, and assert that it was never free to join before."""
    statuses: list[InstanceStatus] = []

    def has_reported() -> bool:
        status = instance.status
        statuses.append(status)
        if status.state != READY:
            return False
        assert status.pending_shutdown in {"cloud-init", pending_shutdown}
        return status.pending_shutdown == pending_shutdown

    wait_until(has_reported, f"the pending shutdown is {pending_shutdown!r}", TIMEOUT_SECONDS)
    return statuses[-1]


@pytest.mark.parametrize("release", DEBIAN_RELEASES)
def test_instance_is_free_to_join_only_after_its_immediate_reboot(
    release: str, net: Network, tmp_path: Path
) -> None:
    with boot_instance(GATED_REBOOT, tmp_path, net, release) as instance:
        wait_for_status(instance, "cloud-init")
        process = instance.machine.process
        assert process

        def has_shut_down() -> bool:
            status = instance.status
            assert status.state != READY or status.pending_shutdown
            return process.poll() == REBOOT_EXIT_STATUS

        instance.machine.run("touch", "/run/proceed", check=False)
        wait_until(has_shut_down, "the instance has shut down", TIMEOUT_SECONDS)

        instance.machine.start()
        wait_for_status(instance, "")
        assert instance.wait_for_outcome() == HEALTHY


@pytest.mark.parametrize(
    ("release", "config", "mode"),
    [
        ("bookworm", "power_state: {mode: reboot, delay: 30}", "reboot"),
        ("trixie", "power_state: {mode: poweroff, delay: 30}", "poweroff"),
        ("bookworm", "runcmd: [shutdown -r +30]", "reboot"),
    ],
)
def test_scheduled_shutdown_is_reported_until_it_is_cancelled(
    release: str, config: str, mode: str, net: Network, tmp_path: Path
) -> None:
    with boot_instance(config, tmp_path, net, release) as instance:
        status = wait_for_status(instance, mode)
        assert status.shutdown_seconds == pytest.approx(30 * 60, abs=TIMEOUT_SECONDS)

        instance.machine.run("shutdown", "-c")
        wait_for_status(instance, "")


@pytest.mark.parametrize(
    ("command", "pending_shutdown"),
    [
        ("(sleep 1800; reboot) >/dev/null 2>&1 &", "command"),
        ("systemd-run --on-active=30min systemctl reboot", "command"),
        ("nohup sleep 1800 >/dev/null 2>&1 &", ""),
    ],
)
def test_background_command_counts_only_if_it_reboots(
    command: str, pending_shutdown: str, net: Network, tmp_path: Path
) -> None:
    with boot_instance(f"runcmd: ['{command}']", tmp_path, net, "trixie") as instance:
        wait_for_status(instance, pending_shutdown)
