"""Test that ``etcd-resize user-data`` prints an instance's UserData or its errors."""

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
from tests.support.checkout.doc_pages import read_command_blocks

CLOUD_CONFIG = "#cloud-config\ntimezone: Europe/Zürich\nwrite_files: [{path: /etc/motd, content: hello}]\n"
IGNITION_CONFIG = {"ignition": {"version": "3.4.0"}, "storage": {"files": [{"path": "/etc/motd"}]}}


def run_user_data_command(command: str, file: Path) -> subprocess.CompletedProcess[str]:
    """Run a documented command, with the path of ``file`` in place of its example file name."""
    command_line = command.replace("user-data.", f"{file.with_suffix('')}.")
    _, *arguments = command_line.split()

    with redirect_stdout(io.StringIO()) as output, redirect_stderr(io.StringIO()) as errors:
        status = main(arguments)
    return subprocess.CompletedProcess(arguments, status, output.getvalue(), errors.getvalue())


@pytest.mark.ci
def test_user_document_is_printed_unchanged_before_the_stack_document(tmp_path: Path) -> None:
    (documented_commands,) = read_command_blocks("docs/guides/user-data.md")["See what an instance would get"]
    config, ignition = (tmp_path / f"user-data.{extension}" for extension in ("yaml", "ign"))
    config.write_text(CLOUD_CONFIG)
    ignition.write_text(json.dumps(IGNITION_CONFIG))
    first, second = (run_user_data_command(command, config) for command in documented_commands)
    assert (first.returncode, second.returncode) == (0, 0), first.stderr + second.stderr
    assert first.stdout.startswith(f"{CLOUD_CONFIG}\n#cloud-boothook\n#!/bin/sh\n")
    user_document, _, stack_document = second.stdout.partition("\n")
    assert json.loads(user_document) == IGNITION_CONFIG
    files = yaml.safe_load(stack_document)["storage"]["files"]
    assert any("#!/bin/sh\n" in file["contents"].get("inline", "") for file in files)


def test_invalid_document_fails_with_one_line_per_error(tmp_path: Path) -> None:
    (documented_commands,) = read_command_blocks("docs/guides/user-data.md")["See what an instance would get"]
    file = tmp_path / "user-data.ign"
    entry = {"name": "a.service", "enable": True}
    file.write_text(json.dumps({"ignition": {"version": "3.4.0"}, "systemd": {"units": [entry, entry]}}))
    refused = run_user_data_command(documented_commands[1], file)
    assert refused.returncode != 0
    assert refused.stdout == ""
    assert "the key 'enable'" in refused.stderr.splitlines()[0]
    assert "'a.service' twice" in refused.stderr.splitlines()[1]


@pytest.mark.parametrize(
    ("command", "sentence"),
    [
        ("etcd-resize user-data VolumeSize=5", "VolumeSize '5' must be"),
        ("etcd-resize user-data Dialect=coreos", "Dialect 'coreos' must be one of"),
    ],
)
def test_the_other_settings_are_checked_as_well(command: str, sentence: str) -> None:
    process = run_user_data_command(command, ROOT / "user-data.yaml")
    assert process.returncode != 0
    assert sentence in process.stderr


MULTIPART_TEMPLATE = (
    "MIME-Version: 1.0\nContent-Type: multipart/mixed; boundary={}\n\n--parts\n\n#!/bin/sh\n\n--parts--\n"
)
CONFLICTING_UNIT = {"name": "etcd.service", "contents": "[Service]\nExecStart=/opt/store\n"}


@pytest.mark.parametrize(
    ("dialect", "document", "sentence"),
    [
        (
            "ignition",
            '{"ignition": {"version": "3.4.0"},\n}',
            # Python 3.13 points at the comma, and earlier versions at the bracket.
            "not valid JSON at "
            + ("line 1, column 34" if sys.version_info >= (3, 13) else "line 2, column 1"),
        ),
        ("ignition", '{"ignition": {"version": "3.4.0"}} // mine', "look for a comment"),
        ("ignition", "[" * 60_000, "nested too deeply"),
        ("ignition", '{"ignition": 3}', "must be Ignition's JSON with ignition.version"),
        (
            "ignition",
            json.dumps({**IGNITION_CONFIG, "systemd": {"units": [CONFLICTING_UNIT]}}),
            "a second etcd in systemd.units",
        ),
        ("cloud-init", "#!/bin/sh\n" + "echo\n" * 20_000, "document must have at most 65536 bytes"),
        ("cloud-init", MULTIPART_TEMPLATE.format("“parts”"), "begins with the boundary '“parts”'"),
        (
            "cloud-init",
            MULTIPART_TEMPLATE.format('"parts"\\'),
            "no part of BaseUserData begins with the boundary",
        ),
        ("cloud-init", MULTIPART_TEMPLATE.format('"other"'), "begins with the boundary 'other'"),
    ],
    ids=range(9),
)
def test_errors_are_reported_without_python_exception_names(
    dialect: str, document: str, sentence: str, tmp_path: Path
) -> None:
    (tmp_path / "document").write_text(document, encoding="utf-8")
    refused = run_user_data_command(f"etcd-resize user-data {tmp_path}/document Dialect={dialect}", tmp_path)
    assert (refused.returncode, sentence in refused.stderr) == (1, True), refused.stderr
    assert "Error" not in refused.stderr


def test_a_document_is_printed_in_utf_8_whatever_the_locale(tmp_path: Path) -> None:
    (tmp_path / "document").write_text(CLOUD_CONFIG, encoding="utf-8")
    command = [sys.executable, "-m", "etcd_resize_cli", "user-data", tmp_path / "document"]
    in_ascii = {"LC_ALL": "C", "PYTHONCOERCECLOCALE": "0", "PYTHONUTF8": "0"}
    assert subprocess.check_output(command, cwd=ROOT, env=in_ascii).startswith(CLOUD_CONFIG.encode())
