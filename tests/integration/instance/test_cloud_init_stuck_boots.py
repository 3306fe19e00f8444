"""Test the evidence that the agent gives of a stuck boot, on booted Debian with its real cloud-init."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_resize.model.instance_status import INSTALLING
from etcd_resize.model.specs import INSTANCE_CONFIG_DIR
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.machines import rootfs
from playground.machines.network import Network
from tests.support.fakes.instance import BUCKET_URL
from tests.support.machines.boot_outcomes import TIMEOUT_SECONDS, SingleMemberInstance
from tests.support.machines.join_scenario import UPLOAD_LOG_SCRIPT

pytestmark = [pytest.mark.ci, pytest.mark.integration]

HANGS_IN_BOOTCMD = """\
#cloud-config
bootcmd:
- echo the last $((6 * 7)) words
- tail -f /etc/hostname | grep secret-argument
"""
POLLS_FOREVER = """\
#!/bin/sh
(sleep 1000 &)
echo the last $((6 * 7)) words
until false; do sleep 1; done
"""
WAITS_FOR_ITS_OWN_UNIT = """\
#!/bin/sh
printf '[Unit]\\nAfter=cloud-final.service\\n[Service]\\nExecStart=/bin/true\\n' >/etc/systemd/system/shipper.service
echo the last $((6 * 7)) words
systemctl start shipper.service
"""


@pytest.mark.parametrize(
    ("release", "document", "program", "command"),
    [
        (rootfs.DEFAULT_RELEASE, HANGS_IN_BOOTCMD, "grep", "grep secret-argument"),
        pytest.param("bookworm", HANGS_IN_BOOTCMD, "grep", "grep secret-argument", marks=pytest.mark.long),
        pytest.param("trixie", POLLS_FOREVER, "part-001", "scripts/part-001", marks=pytest.mark.long),
        pytest.param(
            "bookworm", WAITS_FOR_ITS_OWN_UNIT, "systemctl", "start shipper", marks=pytest.mark.long
        ),
    ],
    ids=["bootcmd", "bootcmd-bookworm", "loop", "unit"],
)
def test_stuck_program_is_named_and_its_command_and_output_are_uploaded(
    release: str, document: str, program: str, command: str, *, net: Network, tmp_path: Path
) -> None:
    instance = SingleMemberInstance(tmp_path / "machine", document.encode(), net, release=release)
    try:
        instance.machine.start()
        wait_until(
            lambda: instance.status.running_program == program,
            f"the agent names {program}",
            TIMEOUT_SECONDS,
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )
        status = instance.status
        allow_upload = f"echo LOG_UPLOADS={BUCKET_URL}_logs/ >>{INSTANCE_CONFIG_DIR}/settings"
        log = instance.machine.run("sh", "-c", f"{allow_upload}\n{UPLOAD_LOG_SCRIPT}")
    finally:
        instance.machine.kill_and_detach_from_network()

    output, _, commands = log.partition("-- The commands that cloud-init is still running --")
    assert status.state == INSTALLING
    assert "secret" not in repr(status)
    assert "the last 42 words" in output
    assert command in commands
    assert "tee -a" not in commands
    assert "sleep 1000" not in commands
