"""Test the command line: usage errors, the version, and the messages for common failures."""

from __future__ import annotations

import io
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from botocore.exceptions import (
    ClientError,
    EndpointConnectionError,
    LoginRefreshRequired,
    NoCredentialsError,
    SSOTokenLoadError,
    TokenRetrievalError,
)

from etcd_resize_cli import __main__ as command
from etcd_resize_cli.__main__ import build_parser, main
from etcd_resize_cli.access import connection
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.functions.invocations import invoke_function
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.subcommands import delete as delete_command
from etcd_resize_cli.subcommands import status as status_command
from etcd_resize_cli.subcommands.catalog import (
    CONNECT_FAILED_SCRIPT,
    SAM_ABORT_ARGUMENT,
    SUBCOMMANDS,
)
from scripts import release
from tests.support.account.fake_account import FakeAccount
from tests.support.processes.etcd import UnmanagedCluster


@pytest.mark.parametrize("size", ["9", "0", "three", "3.5", ""])
def test_invalid_size_error_includes_a_valid_example(size: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["resize", size])
    assert f"{size!r} must be a number from 1 to 7, like 5\n" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("typed", "answer"),
    [
        ("statsu", "there is no statsu: do you mean status?"),
        ("create", "there is no create: do you mean deploy?"),
        ("user create", "there is no create: do you mean add?"),
        ("user lst", "there is no lst: do you mean list?"),
        ("snapshot --lst", "snapshot does not take --lst: do you mean --list?"),
        ("snapshot --xyz", "snapshot does not take --xyz: see etcd-resize snapshot --help"),
        ("user add dashboard --ro", "user add does not take --ro: do you mean --read-prefix or --root?"),
        ("user add orders --prefx=/a/", "user add does not take --prefx: do you mean --prefix?"),
        ("user --reg eu-west-1 list", "user does not take --reg: do you mean --region?"),
        ("--prof prod status", "etcd-resize does not take --prof: do you mean --profile?"),
        ("--prof prod etcdctl get a", "etcd-resize does not take --prof: do you mean --profile?"),
        ("delete --y", "delete does not take --y: do you mean --yes?"),
        ("delete -yes", "delete does not take -yes: do you mean --yes?"),
        ("restore", "the following arguments are required: SNAPSHOT\n"),
    ],
)
def test_typo_error_includes_a_suggestion(
    typed: str, answer: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(typed.split())
    assert answer in capsys.readouterr().err


def test_command_in_an_error_message_addresses_the_same_stack(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fail_status(*_: object) -> int:
        raise CommandError("it failed: run etcd-resize repair")

    monkeypatch.setattr(status_command, "run", fail_status)
    assert main(["status", "--stack", "staging"]) == 1
    assert capsys.readouterr().err == "it failed: run etcd-resize --stack staging repair\n"


@pytest.mark.parametrize("name", ["köln", "k\udcc3\udcb6ln"], ids=["UTF-8 locale", "ASCII locale"])
def test_stack_name_outside_ascii_is_refused(
    name: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(status_command, "run", lambda *_: 0)
    assert main(["status", "--stack", name]) == 1
    assert "only ASCII letters" in capsys.readouterr().err


def test_refusal_by_a_function_is_not_reported_as_a_crash(account: FakeAccount) -> None:
    for error_type, expected_prefix in (
        ("Refused", "there is no user x"),
        ("KeyError", "etcd-etcd-upkeep failed: there is no"),
    ):
        payload = json.dumps({"errorType": error_type, "errorMessage": "there is no user x"})
        account.responses["invoke"] = {"FunctionError": "Unhandled", "Payload": io.StringIO(payload)}
        with pytest.raises(CommandError, match=f"^{expected_prefix}"):
            invoke_function(account.connect(), Stack("etcd", "", "", {}, {}), "upkeep", {})


def test_command_without_arguments_lists_subcommands(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="0"):
        main([])
    assert "change the number of members" in capsys.readouterr().out


def test_help_lists_each_command_under_a_task_and_has_three_valid_examples() -> None:
    parser = build_parser()
    text = parser.format_help()
    tasks, _, rest = text.partition("\noptions:\n")
    assert re.findall(r"(?m)^  ([a-z-]+)  ", tasks) == [*SUBCOMMANDS]
    assert "\ncheck a cluster:\n  status " in tasks
    examples = re.findall(r"(?m)^  etcd-resize (.+?)  ", rest)
    assert [parser.parse_args(example.split()).command for example in examples] == [
        "deploy",
        "resize",
        "status",
    ]


def test_main_leaves_sigpipe_ignored_for_its_caller() -> None:
    """Regression: SIGPIPE killed pytest when a subprocess of a later test exited before reading its input."""
    with pytest.raises(SystemExit, match="0"):
        main([])
    assert signal.getsignal(signal.SIGPIPE) == signal.SIG_IGN


def test_version_option_prints_release_and_build_checksum(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="0"):
        main(["--version"])
    assert (
        capsys.readouterr().out
        == f"etcd-resize {release.read_version()} (build {release.compute_source_checksum()})\n"
    )


@pytest.mark.parametrize(
    "changed", ["member.yaml", "etcd_resize_cli/a/b.py", "functions/a/b.sh", "layers/a.txt"]
)
def test_build_checksum_changes_only_with_the_sources(changed: str, tmp_path: Path) -> None:
    file = tmp_path / changed
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("1")
    before = release.compute_source_checksum(tmp_path)
    (tmp_path / "README.md").touch()
    file.with_suffix(".pyc").touch()
    assert release.compute_source_checksum(tmp_path) == before
    file.write_text("2")
    assert release.compute_source_checksum(tmp_path) != before


@pytest.mark.parametrize(
    ("typed", "printed"),
    [
        ("vpc --wrong", SAM_ABORT_ARGUMENT),
        ("--region eu-west-1 vpc --wrong", SAM_ABORT_ARGUMENT),
        ("--stack vpc connect --wrong", CONNECT_FAILED_SCRIPT),
        ("--stack=connect status --wrong", ""),
    ],
)
def test_failure_in_command_substitution_stops_the_outer_command(
    typed: str, printed: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(typed.split())
    assert capsys.readouterr().out.strip() == printed


@pytest.mark.integration
@pytest.mark.parametrize("shell", ["sh", "bash", "dash", "zsh"])
def test_after_a_failed_connect_etcdctl_reaches_no_other_cluster(
    shell: str, etcd: Path, hand_made: Callable[[int], UnmanagedCluster]
) -> None:
    if not shutil.which(shell):
        pytest.skip(f"there is no {shell} here")
    other_endpoint = hand_made(1).endpoints[0]
    script = f"""
        PATH={etcd.parent}:$PATH
        etcdctl put before value || exit 3
        eval "$({sys.executable} -m etcd_resize_cli connect --wrong)" && exit 4
        etcdctl --command-timeout=1s put after value && exit 5
        echo "the shell is open"
    """
    previous_environment = {"ETCDCTL_ENDPOINTS": other_endpoint, "PYTHONPATH": "functions"}
    process = subprocess.run(
        [shell, "-c", script],
        env={**os.environ, **previous_environment},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (process.returncode, process.stdout) == (0, "OK\nthe shell is open\n"), process.stderr
    assert "etcd-resize-connect-has-failed" in process.stderr


def test_connect_unsets_srv_discovery_of_another_cluster() -> None:
    stack = Stack(
        "c", "arn", "CREATE_COMPLETE", {"Tls": "off"}, {"ClientEndpoints": "http://c.internal:2379"}
    )
    assert connection.download_certificates_and_build_etcdctl_exports(Account("", ""), stack) == [
        "unset ETCDCTL_DISCOVERY_SRV",
        "export ETCDCTL_ENDPOINTS=http://c.internal:2379",
    ]


@pytest.mark.parametrize(
    ("variables", "advice"),
    [
        ({}, ""),
        ({"https_proxy": "http://proxy"}, "export NO_PROXY=a.c.internal,10.0.0.2"),
        (
            {"HTTPS_PROXY": "http://proxy", "no_proxy": "my.corp,.internal"},
            "export NO_PROXY=my.corp,.internal,10.0.0.2",
        ),
        ({"https_proxy": "http://proxy", "NO_PROXY": "c.internal, 10.0.0.2"}, ""),
        ({"https_proxy": "http://proxy", "no_proxy": "*"}, ""),
    ],
)
def test_connect_says_how_to_bypass_a_proxy(variables: dict[str, str], advice: str) -> None:
    note = connection.describe_proxy("https://a.c.internal:2379,https://10.0.0.2:2379", variables)
    assert note.rpartition("run: ")[2] == advice


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        (NoCredentialsError(), "run aws login"),
        (SSOTokenLoadError(error_msg="Token for work does not exist"), "aws sso login"),
        (TokenRetrievalError(provider="sso", error_msg="Token has expired"), "sign in again"),
        (
            UnicodeEncodeError("utf-8", "K\udcc3\udcb6ln", 1, 3, "surrogates not allowed"),
            "use a UTF-8 locale",
        ),
        (EndpointConnectionError(endpoint_url="https://sts.eu-wset-1.amazonaws.com"), "name of the region"),
    ],
)
def test_boto3_errors_include_advice(
    error: Exception, advice: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def raise_aws_error(*_: object) -> int:
        raise error

    monkeypatch.setattr(status_command, "run", raise_aws_error)
    assert main(["status"]) == 1
    assert advice in capsys.readouterr().err


# Test the message for credentials that expire while a command waits for CloudFormation.
#
# If the stack has a service role, CloudFormation continues the operation.


@pytest.mark.parametrize(
    "error",
    [
        ClientError({"Error": {"Code": "ExpiredToken", "Message": "is expired"}}, "DescribeStacks"),
        LoginRefreshRequired(),
    ],
)
def test_expired_credentials_are_not_reported_as_a_failed_change(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], error: Exception
) -> None:
    def delete(*_: object) -> int:
        raise error

    monkeypatch.setattr(delete_command, "run", delete)
    assert command.main(["delete", "--region", "eu-west-1"]) == 1
    printed = capsys.readouterr().err
    assert "sign in again" in printed
    assert "run etcd-resize --region eu-west-1 status" in printed
