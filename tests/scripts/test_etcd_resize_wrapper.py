"""Test that the `etcd-resize` wrapper script runs the code of its own checkout, even if `.tools` is a symlink."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from playground.host.tools import ROOT

STUB_MAIN_MODULE = "import sys\ndef main():\n    print(__file__, *sys.argv[1:])\n    return 3\n"


def test_wrapper_runs_its_own_checkout_with_tools_linked_from_another(tmp_path: Path) -> None:
    tools, command = tmp_path / "other/.tools/sam/bin", tmp_path / "a clone/etcd_resize_cli/__main__.py"
    tools.mkdir(parents=True)
    (tools / "python").symlink_to(sys.executable)
    program = (ROOT / "scripts/etcd-resize.sh").read_text(encoding="utf-8")
    (tools / "etcd-resize").write_text(program, encoding="utf-8")
    (tools / "etcd-resize").chmod(0o755)
    command.parent.mkdir(parents=True)
    command.write_text(STUB_MAIN_MODULE, encoding="utf-8")
    (tmp_path / "a clone/.tools").symlink_to(tmp_path / "other/.tools")

    path = os.pathsep.join([str(tmp_path / "a clone/.tools/sam/bin"), os.environ["PATH"]])
    command_line = ["sh", "-c", "etcd-resize deploy 'Name=a b'"]
    process = subprocess.run(
        command_line,
        env=os.environ | {"PATH": path},
        cwd=tmp_path,
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    assert (process.returncode, process.stdout) == (3, f"{command} deploy Name=a b\n")
