"""A power cut at any step of an order: the programs of an instance run with stand-ins for its commands."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from etcd_resize.instance import on_instance
from etcd_resize.instance.agent import OWN_DATA, to_join

URL = "etcd-1=http://127.0.0.1:2380"
CUT = """#!/bin/sh
/bin/{name} "$@"
echo >>steps
[ $(wc -l <steps) != {step} ] || kill -KILL 0
"""
TOOL = """#!/bin/sh
case "$*" in
    *--help*) echo "--bump-revision int" ;;
    snapshot*) mkdir -p data/draft/new/member/wal && { cat "$3" && echo "$*"; } >data/draft/new/member/written ;;
esac
"""
"""Replaces etcdutl. The new data has the old one in it."""


class Instance:
    """A folder with the programs. ``cut`` is the number of the file operation after which the power fails."""

    def __init__(self, top: Path, cut: int, **files: str) -> None:
        self.top = top
        (top / "bin").mkdir()
        (top / "data/member/wal").mkdir(parents=True)
        (top / "data/member/snap").mkdir()
        (top / "data/member/snap/db").write_text("old\n")
        stubs = {name: CUT.format(name=name, step=cut) for name in ("rm", "mv", "sync")}
        for name, text in {**stubs, "systemctl": "#!/bin/sh\n", "etcdutl": TOOL}.items():
            (top / "bin" / name).write_text(text)
            (top / "bin" / name).chmod(0o755)
        for name in ("talk.sh", "restore.sh", "data.sh"):
            (top / name).write_text((Path(on_instance.__file__).parent / name).read_text())
        settings = f"UNIT=etcd\nDATA={top}/data\n"
        for name, text in {**files, "settings": settings, "state": "ready 3.6.17\n"}.items():
            (top / name).write_text(text)

    def run(self, *command: str, order: str = "") -> int:
        return subprocess.run(
            ["sh", *command],
            cwd=self.top,
            env={"PATH": f"{self.top}/bin:{os.environ['PATH']}"},
            input=order.encode(),
            check=False,
            start_new_session=True,
        ).returncode

    def steps(self) -> int:
        return len((self.top / "steps").read_text())

    def cluster(self) -> str:
        """The order with which etcd would start now; empty if it would not."""
        join = self.top / "join"
        return "" if self.run("./data.sh", "check") or not join.exists() else join.read_text()


@pytest.mark.parametrize("step", range(1, 9))
def test_a_power_cut_inside_an_order_starts_no_empty_cluster(step: int, tmp_path: Path) -> None:
    """The first member of the cluster was removed, and joins again. Its earlier order says that the cluster is new."""
    instance = Instance(tmp_path, step, joined="0\n", join=to_join(URL, "new"))
    instance.run("./talk.sh", order=to_join(URL, "existing"))
    assert instance.steps() == step
    assert "=new" not in instance.cluster() or (tmp_path / "data/member/wal").exists()


@pytest.mark.parametrize("step", range(1, 17))
def test_after_a_power_cut_inside_an_order_to_begin_the_same_order_goes_on(step: int, tmp_path: Path) -> None:
    instance = Instance(tmp_path, step, joined="0\n", revision="7\n")
    order = to_join(URL, "new", restore=f"{OWN_DATA} 1000", token="etcd-1")
    instance.run("./talk.sh", order=order)
    assert instance.steps() == step
    written = tmp_path / "data/member/written"
    assert not instance.cluster() or written.exists(), "etcd would start with its old data"
    for _ in range(2):
        instance.run("./talk.sh", order=order)
        assert "TOKEN=etcd-1" in instance.cluster()
        assert written.read_text().startswith("old\nsnapshot restore")
        assert (tmp_path / "data.left/snap/db").read_text() == "old\n"
    assert {path.name for path in (tmp_path / "data").iterdir()} == {"member"}
