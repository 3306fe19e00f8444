"""Test that services which do not run as root can read the stack's files, although the image has a strict umask."""

from __future__ import annotations

import stat
import subprocess
from pathlib import Path

import pytest

from etcd_resize.instance import cloud_init
from etcd_resize.instance.on_instance import read_program
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec
from tests.support.fakes.instance import FakeInstance

SYSTEM_DIRS = ("/etc", "/usr/lib/", "/usr/local/lib/", "/var/", "/run/")


def run_script(instance: FakeInstance, root: Path, script: str, *arguments: str) -> None:
    """Run a script with the umask 077, and with the system's directories below ``root``."""
    for system_dir in SYSTEM_DIRS:
        for start in " =:\n>":
            script = script.replace(f"{start}{system_dir}", f"{start}{root}{system_dir}")
    path = instance.folder / "script.sh"
    path.write_text(script)

    variables = {**instance.variables, "INSTANCE_ID": "i-1"}
    subprocess.run(["sh", path, *arguments], cwd=instance.folder, env=variables, umask=0o077, check=True)


def list_private_paths(root: Path) -> list[str]:
    """Return the files that only their owner can read, and the directories that only their owner can enter."""
    return [
        str(path.relative_to(root))
        for path in root.rglob("*")
        if not path.stat().st_mode & (stat.S_IXOTH if path.is_dir() else stat.S_IROTH)
    ]


@pytest.fixture
def root(tmp_path: Path) -> Path:
    return tmp_path / "root"


def test_first_boot_writes_no_private_file(instance: FakeInstance, root: Path) -> None:
    instance.stub_command("systemd-run", "")
    spec = MemberSpec(Identity("etcd", "etcd-2", "10.0.0.2"), "etcd")
    run_script(instance, root, cloud_init.render(spec, b"").decode())

    assert (root / "etc/etcd-resize/lib/common.sh").exists()
    assert list_private_paths(root) == []


def test_zincati_can_read_its_schedule(instance: FakeInstance, root: Path) -> None:
    for name in ("etc/zincati/config.d", "etc/systemd/system/etcd.service.d"):
        (root / name).mkdir(parents=True)
    (instance.folder / "defaults").touch()
    run_script(instance, root, read_program("container.sh"), "Mon")

    assert (root / "etc/zincati/config.d/60-etcd-resize.toml").stat().st_mode & stat.S_IROTH


def test_timesyncd_can_read_its_new_configuration(instance: FakeInstance, root: Path) -> None:
    (root / "etc/systemd").mkdir(parents=True)
    run_script(instance, root, read_program("clock.sh"))

    assert (root / "etc/systemd/timesyncd.conf").stat().st_mode & stat.S_IROTH


def test_etcd_can_read_the_mark_of_its_data(instance: FakeInstance, root: Path) -> None:
    (instance.data / "member/wal").mkdir(parents=True)
    run_script(instance, root, read_program("data.sh"), "mark")

    assert (instance.folder / "joined").stat().st_mode & stat.S_IROTH


def test_restore_keeps_only_a_new_data_directory_private_and_not_its_parents(
    instance: FakeInstance, root: Path
) -> None:
    instance.add_settings(DATA=root / "mnt/volume/etcd")
    instance.stub_command("etcdutl", "")
    script = '. ./lib/common.sh; . ./lib/new_data.sh; source=data; build_new_data "$DATA/draft"'
    run_script(instance, root, script)

    assert list_private_paths(root) == ["mnt/volume/etcd", "mnt/volume/etcd/draft"]
