"""Test with real systemd at which hour a Debian member installs its automatic upgrades."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from etcd_resize.instance.cloud_init import render
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec
from playground.machines import containers
from playground.machines.network import Network

pytestmark = [pytest.mark.ci, pytest.mark.integration]

TIMER = "apt-daily-upgrade.timer"
USER_TIMER = f"/etc/systemd/system/{TIMER}"


@pytest.mark.parametrize("debian", [pytest.param("bookworm", marks=pytest.mark.long), "trixie"])
def test_member_upgrades_in_its_own_hour_unless_the_user_decides(
    debian: str, net: Network, tmp_path: Path
) -> None:
    spec = MemberSpec(Identity("etcd", "etcd-3", f"{net.prefix}.1.11"), "token")
    with containers.boot_container(
        render(spec, b""), folder=tmp_path, release=debian, machine_network=net
    ) as machine:

        def show_timer(name: str) -> str:
            return machine.run("systemctl", "show", "--value", "--property", name, TIMER).strip()

        def list_times_after(command: str) -> list[str]:
            machine.run("sh", "-ec", f"{command}; systemctl daemon-reload")
            return re.findall(r"OnCalendar=\S+ (\d+:\d+)", show_timer("TimersCalendar"))

        machine.run_until_success("systemctl", "is-active", "etcd-talk.socket")
        assert show_timer("UnitFileState") == "masked"  # The playground's image turns the upgrades off.
        assert list_times_after(f"rm {USER_TIMER}") == ["12:00"]
        assert show_timer("UnitFileState") == "enabled"
        machine.run("systemctl", "start", TIMER)
        assert re.search(r" (12:\d\d|13:00):\d\d ", show_timer("NextElapseUSecRealtime"))

        next_member = "sh /etc/etcd-resize/upgrade_hour.sh 14"  # It boots from an image of this one.
        assert list_times_after(next_member) == ["14:00"]
        machine.run("systemctl", "disable", "--now", TIMER)
        machine.run("mkdir", f"{USER_TIMER}.d")
        for path in (USER_TIMER, f"{USER_TIMER}.d/00-own.conf", f"/usr/local/lib/systemd/system/{TIMER}"):
            write_timer = rf"printf '[Timer]\nOnCalendar=\nOnCalendar=3:30\n' >{path}"
            assert list_times_after(f"{write_timer}; {next_member}") == ["03:30"]
            machine.run("rm", path)
        assert list_times_after(next_member) == ["14:00"]
        assert (show_timer("UnitFileState"), show_timer("ActiveState")) == ("disabled", "inactive")
