"""``etcd-resize user-data`` and ``make user-data`` print the UserData of an instance, or what is wrong."""

from __future__ import annotations

import io
import json
import subprocess
import sys
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path

import pytest
import yaml

from etcd_resize_cli.__main__ import main
from playground.host.tools import ROOT
from tests.support.pages import blocks

(COMMANDS,) = blocks("docs/dialects/user-data.md")["See what an instance would get"]
MAKE = [
    "make user-data FILE=user-data.yaml",
    "make user-data FILE=user-data.ign DIALECT=ignition EtcdVersion=3.7.4",
]
KEEP_TOOLS = ("make", "--old-file", ".venv/stamp")
"""An outdated environment is not installed again under the tests that use it."""
CONFIG = "#cloud-config\ntimezone: Europe/Zürich\nwrite_files: [{path: /etc/motd, content: hello}]\n"
IGNITION = {"ignition": {"version": "3.4.0"}, "storage": {"files": [{"path": "/etc/motd"}]}}


def run(command: str, file: Path) -> subprocess.CompletedProcess[str]:
    typed = command.replace("user-data.", f"{file.with_suffix('')}.")
    name, *words = typed.split()
    if name == "etcd-resize":
        with redirect_stdout(io.StringIO()) as output, redirect_stderr(io.StringIO()) as errors:
            status = main(words)
        return subprocess.CompletedProcess(words, status, output.getvalue(), errors.getvalue())
    return subprocess.run([*KEEP_TOOLS, *words], cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("commands", [COMMANDS, MAKE])
def test_the_user_s_document_is_printed_as_it_is_and_then_the_stack_s(
    commands: list[str], tmp_path: Path
) -> None:
    config, ignition = (tmp_path / f"user-data.{ending}" for ending in ("yaml", "ign"))
    config.write_text(CONFIG)
    ignition.write_text(json.dumps(IGNITION))
    first, second = (run(command, config) for command in commands)
    assert (first.returncode, second.returncode) == (0, 0), first.stderr + second.stderr
    assert first.stdout.startswith(f"{CONFIG}\n#cloud-boothook\n#!/bin/sh\n")
    theirs, _, stack = second.stdout.partition("\n")
    assert json.loads(theirs) == IGNITION
    files = yaml.safe_load(stack)["storage"]["files"]
    assert any("#!/bin/sh\n" in file["contents"].get("inline", "") for file in files)


def test_what_a_deploy_would_refuse_is_named_line_by_line_and_the_status_says_so(tmp_path: Path) -> None:
    file = tmp_path / "user-data.ign"
    entry = {"name": "a.service", "enable": True}
    file.write_text(json.dumps({"ignition": {"version": "3.4.0"}, "systemd": {"units": [entry, entry]}}))
    refused = run(COMMANDS[1], file)
    assert refused.returncode != 0
    assert refused.stdout == ""
    assert "the key 'enable'" in refused.stderr.splitlines()[0]
    assert "'a.service' twice" in refused.stderr.splitlines()[1]


@pytest.mark.parametrize(
    ("command", "sentence"),
    [
        ("etcd-resize user-data VolumeSize=5", "VolumeSize '5' must be"),
        ("make user-data DIALECT=coreos", "Dialect 'coreos' must be one of"),
    ],
)
def test_the_other_settings_are_checked_as_well(command: str, sentence: str) -> None:
    process = run(command, ROOT / "user-data.yaml")
    assert process.returncode != 0
    assert sentence in process.stderr


PARTS = "MIME-Version: 1.0\nContent-Type: multipart/mixed; boundary={}\n\n--parts\n\n#!/bin/sh\n\n--parts--\n"
UNIT = {"name": "etcd.service", "contents": "[Service]\nExecStart=/opt/store\n"}


@pytest.mark.parametrize(
    ("dialect", "document", "sentence"),
    [
        ("ignition", '{"ignition": {"version": "3.4.0"},\n}', "not valid JSON at line 2, column 1"),
        ("ignition", '{"ignition": {"version": "3.4.0"}} // mine', "look for a comment"),
        ("ignition", '{"a":' * 5000, "nested too deeply"),
        ("ignition", '{"ignition": 3}', "must be Ignition's JSON with ignition.version"),
        (
            "ignition",
            json.dumps({**IGNITION, "systemd": {"units": [UNIT]}}),
            "a second etcd in systemd.units",
        ),
        ("cloud-init", "#!/bin/sh\n" + "echo\n" * 20_000, "document must have at most 65536 bytes"),
        ("cloud-init", PARTS.format("“parts”"), "begins with the boundary '“parts”'"),
        ("cloud-init", PARTS.format('"parts"\\'), "no part of BaseUserData begins with the boundary"),
        ("cloud-init", PARTS.format('"other"'), "begins with the boundary 'other'"),
    ],
    ids=range(9),
)
def test_mistakes_are_named_without_python_s_words(
    dialect: str, document: str, sentence: str, tmp_path: Path
) -> None:
    (tmp_path / "document").write_text(document, encoding="utf-8")
    refused = run(f"etcd-resize user-data {tmp_path}/document Dialect={dialect}", tmp_path)
    assert (refused.returncode, sentence in refused.stderr) == (1, True), refused.stderr
    assert "Error" not in refused.stderr


def test_a_document_is_printed_in_utf_8_whatever_the_locale(tmp_path: Path) -> None:
    (tmp_path / "document").write_text(CONFIG, encoding="utf-8")
    command = [sys.executable, "-m", "etcd_resize_cli", "user-data", tmp_path / "document"]
    in_ascii = {"LC_ALL": "C", "PYTHONCOERCECLOCALE": "0", "PYTHONUTF8": "0"}
    assert subprocess.check_output(command, cwd=ROOT, env=in_ascii).startswith(CONFIG.encode())
