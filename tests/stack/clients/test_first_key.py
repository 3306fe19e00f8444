"""Follow the steps from a new cluster to its first key. Container machines have no sshd, so SSH is not tested."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.host.tools import ROOT
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load.world import World
from playground.machines.containers import run_in_container
from tests.support.checkout.doc_pages import read_code_samples, read_command_blocks
from tests.support.checkout.doc_shell import DocShell

pytestmark = [pytest.mark.stack, pytest.mark.long]


def test_trial_host_writes_a_key_without_any_permission_in_aws(
    playground_containers: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    launch, write, clean_up = read_command_blocks("docs/guides/clients.md")["Write your first key"]
    playground, ec2 = playground_containers, playground_containers.client("ec2")
    world, host = new_world(playground, "etcd"), new_world(playground, "trial-host")
    shell = DocShell(world, tmp_path / "clone")
    (shell.folder / "examples").symlink_to(ROOT / "examples")
    files = {*shell.folder.iterdir()}
    with world.inject_fault("security-groups"):
        world.resize(1)
        groups = ec2.describe_security_groups()["SecurityGroups"]
        printed = shell.run_verbatim(['export TMPDIR="$PWD"', *launch, 'echo "$host"', 'echo "$keys"'])
        *_, address, keys = printed.splitlines()
        assert "etcd3:" not in printed, "the steps show the settings for Patroni"

        (machine,) = host.machines
        (instance,) = ec2.describe_instances(InstanceIds=[machine.instance])["Reservations"][0]["Instances"]
        assert (instance["PublicIpAddress"], instance.get("IamInstanceProfile")) == (address, None)
        (new_group,) = (
            group for group in ec2.describe_security_groups()["SecurityGroups"] if group not in groups
        )
        (rule,) = new_group["IpPermissions"]
        assert (rule["FromPort"], rule["ToPort"]) == (22, 22)
        assert [source["CidrIp"] for source in rule["IpRanges"]] == ["203.0.113.7/32"]

        wait_until(lambda: host.machines[0].pid, "the host has started")
        run = partial(run_in_container, host.machines[0].pid or 0, timeout_seconds=300)
        public_key = Path(keys, "ssh-key.pub").read_text(encoding="utf-8").strip()
        wait_until(
            lambda: public_key in run("cat", "/home/trial/.ssh/authorized_keys", check=False),
            "the user can log in",
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )
        run_as_user = partial(run, "runuser", "--login", "trial", "--command")
        for file in Path(keys).glob("*.pem"):
            run_as_user(f"cat >{file.name} <<'END'\n{file.read_text(encoding='utf-8')}\nEND")
        _login, output = read_code_samples("docs/guides/clients.md", "text")
        assert run_as_user("\n".join(write)).split()[-3:] == output.split()

        printed = shell.run_verbatim([f"keys={shlex.quote(keys)}", *clean_up])
        assert "The certificates of trial are revoked" in printed
        wait_until(lambda: not host.exists, "the host's stack is deleted")
        assert (host.machines, {*shell.folder.iterdir()}) == ([], files)
        assert ec2.describe_security_groups()["SecurityGroups"] == groups
