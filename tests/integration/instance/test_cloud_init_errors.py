"""Test that an instance reports what has failed in its UserData, on Debian with its real cloud-init."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from etcd_resize.instance import mime
from etcd_resize.model.instance_status import READY
from etcd_resize.model.specs import INSTANCE_CONFIG_DIR
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.machines.containers import REBOOT_EXIT_STATUS
from playground.machines.network import Network
from tests.support.fakes.instance import BUCKET_URL
from tests.support.machines.boot_outcomes import HEALTHY, TIMEOUT_SECONDS, SingleMemberInstance
from tests.support.machines.join_scenario import UPLOAD_LOG_SCRIPT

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
REDIRECTING_SCRIPT = b"""\
#!/bin/bash
set -e
seq -f 'ordinary output %g' 300
echo "short message $((6 * 7))" | systemd-cat -t user-data
logger -p local0.err "single message $((6 * 7))"
exec &> >(tee /var/log/user-data.log | logger -t user-data)
dpkg -i /var/tmp/missing.deb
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


def test_log_has_the_output_that_a_script_has_sent_to_the_journal_before_a_reboot(
    release: str, net: Network, tmp_path: Path
) -> None:
    instance = SingleMemberInstance(tmp_path / "machine", REDIRECTING_SCRIPT, net, release=release)
    allow_upload = f"echo LOG_UPLOADS={BUCKET_URL}_logs/ >>{INSTANCE_CONFIG_DIR}/settings"

    try:
        instance.machine.start()
        assert wait_for_boot_errors(instance) == ["scripts-user/part-001"]
        instance.machine.reboot()
        assert wait_for_boot_errors(instance) == ["scripts-user/part-001"]
        log = instance.machine.run("sh", "-c", f"{allow_upload}\n{UPLOAD_LOG_SCRIPT}")
    finally:
        instance.machine.kill_and_detach_from_network()

    _, _, messages = log.partition("-- The end of the scripts' output in the journal --")
    assert "cannot access archive" in messages
    assert "short message 42" in messages
    assert "single message 42" in messages
    assert "ordinary output" not in messages


def prepare_image_without_init_local(root: Path) -> None:
    """Leave the errors of an earlier boot in the image, and skip the stage init-local, as Amazon Linux 2023 does."""
    errors = [str((module, OSError())) for module in ("bootcmd", "puppet")]
    stages = {
        stage: {
            "errors": errors if stage == "init" else [],
            "recoverable_errors": {},
            "start": 1,
            "finished": 2,
        }
        for stage in ("init-local", "init", "modules-config", "modules-final")
    }
    files = {
        "var/lib/cloud/data/status.json": json.dumps({"v1": {"datasource": None, **stages}}, indent=1),
        "var/log/cloud-init.log": "2027-01-08 12:00:00,000 - util.py[WARNING]: Running module puppet (a) failed\n",
        # A newer cloud-init looks for the seed in a later stage only if it has no other choice.
        "etc/cloud/cloud.cfg.d/zz-test.cfg": "datasource_list: [NoCloud]\n",
    }
    # A newer cloud-init also runs all stages in one process, which cannot skip one.
    commands = {
        "cloud-init-main": "true",
        "cloud-init-local": "true",
        "cloud-init-network": "cloud-init init",
        "cloud-config": "cloud-init modules --mode=config",
        "cloud-final": "cloud-init modules --mode=final",
    }
    for unit, command in commands.items():
        files[f"etc/systemd/system/{unit}.service.d/skip.conf"] = (
            f"[Service]\nType=oneshot\nExecStart=\nExecStart={command}\n"
        )

    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def test_only_the_instances_own_errors_count_without_init_local(
    release: str, net: Network, tmp_path: Path
) -> None:
    instance = SingleMemberInstance(
        tmp_path / "machine", HARMLESS_CONFIG, net, release=release, prepare=prepare_image_without_init_local
    )

    try:
        instance.machine.start()
        assert wait_for_boot_errors(instance) == []
        assert "running 'init-local'" not in instance.machine.run("cat", "/var/log/cloud-init.log")

        instance.machine.run("touch", "/root/fail")
        instance.machine.reboot()
        assert wait_for_boot_errors(instance) == ["bootcmd"]

        instance.machine.run("rm", "/root/fail")
        instance.machine.reboot()
        assert wait_for_boot_errors(instance) == ["bootcmd"]
    finally:
        instance.machine.kill_and_detach_from_network()
