"""Test that an instance reports what has failed in its UserData, on Debian with its real cloud-init."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_resize.instance import mime
from etcd_resize.model.instance_status import READY
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.machines.containers import REBOOT_EXIT_STATUS
from playground.machines.network import Network
from tests.support.machines.boot_outcomes import HEALTHY, TIMEOUT_SECONDS, SingleMemberInstance

pytestmark = [
    pytest.mark.long,
    pytest.mark.integration,
    pytest.mark.parametrize("release", ["bookworm", "trixie"]),
]

FAILING_CONFIG = b"""\
#cloud-config
bootcmd: ["test -e /root/booted || ! touch /root/booted"]
write_files: [{path: /etc/agent.conf, owner: no-such-user, content: secret}]
runcmd: [install-agent --token secret]
power_state: {mode: reboot, delay: now}
"""
INTERRUPTED_CONFIG = b"""\
#cloud-config
write_files: [{path: /etc/agent.conf, owner: no-such-user, defer: true}]
runcmd: [reboot, sleep 100]
"""
HARMLESS_CONFIG = b"""\
#cloud-config
no_such_key: causes a warning
bootcmd: ["test ! -e /root/fail"]
runcmd: ["false", "true"]
"""


def wait_for_boot_errors(instance: SingleMemberInstance) -> list[str]:
    """Return the errors once cloud-init has finished, with the same spelling of the modules for all its versions."""

    def has_finished() -> bool:
        status = instance.status
        return status.state == READY and not status.pending_shutdown

    wait_until(has_finished, "the instance is ready", TIMEOUT_SECONDS, interval=SLOW_POLL_INTERVAL_SECONDS)
    return [error.replace("_", "-") for error in instance.status.boot_errors]


def test_errors_of_the_first_boot_outlast_power_state_and_the_join(
    release: str, net: Network, tmp_path: Path
) -> None:
    document = mime.build_multipart(
        mime.build_mime_part("text/cloud-config", FAILING_CONFIG),
        mime.build_mime_part("text/x-shellscript", b"#!/bin/sh\nexit 3\n"),
    )
    expected = ["bootcmd", "write-files", "scripts-user/part-002", "scripts-user/runcmd"]
    instance = SingleMemberInstance(tmp_path / "machine", document, net, release=release)

    try:
        instance.machine.start()
        process = instance.machine.process
        assert process
        wait_until(
            lambda: process.poll() == REBOOT_EXIT_STATUS, "the instance has shut down", TIMEOUT_SECONDS
        )

        instance.machine.start()
        assert wait_for_boot_errors(instance) == expected
        assert '"errors": []' in instance.machine.run("cat", "/run/cloud-init/result.json")

        assert instance.wait_for_outcome() == HEALTHY
        instance.machine.reboot()
        assert wait_for_boot_errors(instance) == expected
    finally:
        instance.machine.kill_and_detach_from_network()


def test_failed_module_outlasts_a_script_that_reboots(release: str, net: Network, tmp_path: Path) -> None:
    instance = SingleMemberInstance(tmp_path / "machine", INTERRUPTED_CONFIG, net, release=release)

    try:
        instance.machine.start()
        assert instance.wait_for_outcome() == HEALTHY
        assert wait_for_boot_errors(instance) == ["write-files-deferred"]
    finally:
        instance.machine.kill_and_detach_from_network()


def test_warnings_and_errors_of_a_boot_after_the_join_do_not_count(
    release: str, net: Network, tmp_path: Path
) -> None:
    instance = SingleMemberInstance(tmp_path / "machine", HARMLESS_CONFIG, net, release=release)

    try:
        instance.machine.start()
        assert wait_for_boot_errors(instance) == []
        assert "WARNING" in instance.machine.run("cat", "/var/log/cloud-init.log")

        assert instance.wait_for_outcome() == HEALTHY
        instance.machine.run("touch", "/root/fail")
        instance.machine.reboot()
        instance.machine.run_until_success("grep", "bootcmd", "/run/cloud-init/result.json")
        assert wait_for_boot_errors(instance) == []
    finally:
        instance.machine.kill_and_detach_from_network()
