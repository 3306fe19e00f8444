"""What users read after a wrong size, without a subcommand, or without credentials."""

from __future__ import annotations

import io
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
from botocore.exceptions import EndpointConnectionError, NoCredentialsError

from etcd_resize_cli import commands
from etcd_resize_cli.__main__ import NO_CLUSTER, STOPS_SAM, main
from etcd_resize_cli.access import connecting
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack, invoke
from etcd_resize_cli.problem import Failed
from scripts import release
from tests.support.etcd import HandMade


@pytest.mark.parametrize("size", ["9", "0", "three", "3.5", ""])
def test_a_wrong_size_is_answered_with_a_right_one(size: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["resize", size])
    assert f"{size!r} must be a number from 1 to 7, like 5\n" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("typed", "answer"),
    [
        ("statsu", "there is no statsu: do you mean status?"),
        ("user lst", "there is no lst: do you mean list?"),
        ("snapshot --lst", "snapshot does not take --lst: see etcd-resize snapshot --help"),
        ("restore", "the following arguments are required: SNAPSHOT\n"),
    ],
)
def test_a_typo_is_answered_with_what_may_be_meant(
    typed: str, answer: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(typed.split())
    assert answer in capsys.readouterr().err


def test_the_command_in_an_error_message_needs_the_same_stack(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fails(*_: object) -> int:
        raise Failed("it failed: run etcd-resize repair")

    monkeypatch.setattr(commands, "status", fails)
    assert main(["status", "--stack", "staging"]) == 1
    assert capsys.readouterr().err.endswith("repair\nAdd --stack staging to this command, too.\n")


def test_a_refusal_of_a_function_reads_as_one_and_not_as_a_crash(monkeypatch: pytest.MonkeyPatch) -> None:
    account = Account("eu-west-1", "")
    for kind, begin in (
        ("Refused", "there is no user x"),
        ("KeyError", "etcd-etcd-upkeep failed: there is no"),
    ):
        payload = json.dumps({"errorType": kind, "errorMessage": "there is no user x"})
        answer = {"FunctionError": "Unhandled", "Payload": io.StringIO(payload)}
        function = SimpleNamespace(
            invoke=lambda answer=answer, **_: answer,
            exceptions=SimpleNamespace(ResourceNotFoundException=KeyError),
        )
        monkeypatch.setattr(account, "client", lambda _, function=function: function)
        with pytest.raises(Failed, match=f"^{begin}"):
            invoke(account, Stack("etcd", "", "", {}, {}), "upkeep", {})


def test_the_command_alone_lists_what_can_follow(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="0"):
        main([])
    assert "change the number of members" in capsys.readouterr().out


def test_broken_pipe_does_not_kill_program_that_calls_command() -> None:
    """It killed pytest when a program that a later test had started ended before it had read its input."""
    with pytest.raises(SystemExit, match="0"):
        main([])
    assert signal.getsignal(signal.SIGPIPE) == signal.SIG_IGN


def test_the_version_is_that_of_the_release(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="0"):
        main(["--version"])
    assert capsys.readouterr().out == f"etcd-resize {release.version()} (build {release.checksum()})\n"


@pytest.mark.parametrize(
    "changed", ["member.yaml", "etcd_resize_cli/a/b.py", "functions/a/b.sh", "layers/a.txt"]
)
def test_builds_of_one_version_differ_if_their_sources_do(changed: str, tmp_path: Path) -> None:
    file = tmp_path / changed
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("1")
    before = release.checksum(tmp_path)
    (tmp_path / "README.md").touch()
    file.with_suffix(".pyc").touch()
    assert release.checksum(tmp_path) == before
    file.write_text("2")
    assert release.checksum(tmp_path) != before


@pytest.mark.parametrize(
    ("typed", "printed"),
    [
        ("vpc --wrong", STOPS_SAM),
        ("--region eu-west-1 vpc --wrong", STOPS_SAM),
        ("--stack vpc connect --wrong", NO_CLUSTER),
        ("--stack=connect status --wrong", ""),
    ],
)
def test_a_failure_inside_a_substitution_stops_what_follows(
    typed: str, printed: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(typed.split())
    assert capsys.readouterr().out.strip() == printed


@pytest.mark.integration
@pytest.mark.parametrize("shell", ["sh", "bash", "dash", "zsh"])
def test_after_a_failed_connect_etcdctl_reaches_no_other_cluster(
    shell: str, etcd: Path, hand_made: Callable[[int], HandMade]
) -> None:
    if not shutil.which(shell):
        pytest.skip(f"there is no {shell} here")
    other = hand_made(1).endpoints[0]
    script = f"""
        PATH={etcd.parent}:$PATH
        etcdctl put before value || exit 3
        eval "$({sys.executable} -m etcd_resize_cli connect --wrong)" && exit 4
        etcdctl --command-timeout=1s put after value && exit 5
        echo "the shell is open"
    """
    chosen_before = {"ETCDCTL_ENDPOINTS": other, "PYTHONPATH": "functions"}
    process = subprocess.run(
        [shell, "-c", script],
        env={**os.environ, **chosen_before},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (process.returncode, process.stdout) == (0, "OK\nthe shell is open\n"), process.stderr
    assert "etcd-resize-connect-has-failed" in process.stderr


def test_connect_chooses_the_cluster_also_if_another_one_was_chosen_by_srv() -> None:
    stack = Stack(
        "c", "arn", "CREATE_COMPLETE", {"Tls": "off"}, {"ClientEndpoints": "http://c.internal:2379"}
    )
    assert connecting.connect(Account("", ""), stack) == [
        "unset ETCDCTL_DISCOVERY_SRV",
        "export ETCDCTL_ENDPOINTS=http://c.internal:2379",
    ]


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        (NoCredentialsError(), "run aws login"),
        (EndpointConnectionError(endpoint_url="https://sts.eu-wset-1.amazonaws.com"), "name of the region"),
    ],
)
def test_errors_of_boto3_say_what_to_do(
    error: Exception, advice: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def asks_aws(*_: object) -> int:
        raise error

    monkeypatch.setattr(commands, "status", asks_aws)
    assert main(["status"]) == 1
    assert advice in capsys.readouterr().err
