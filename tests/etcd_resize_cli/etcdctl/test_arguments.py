"""Test which arguments reach etcdctl, and which are refused before anything runs."""

from __future__ import annotations

import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from etcd_resize_cli.command_line.global_options import GLOBAL_OPTION_NAMES
from etcd_resize_cli.etcdctl.arguments import EtcdctlArguments
from etcd_resize_cli.etcdctl.process import build_environment, build_timeout_flags
from etcd_resize_cli.subcommands.parsers import build_global_options_parser, split_program_arguments
from playground.host.tools import ROOT
from tests.support.account.fake_account import FakeAccount
from tests.support.processes.etcd import require_etcd

LOCK_LINES = (
    *("lock name true", "loc name true", "lo name true", "--hex lock name true", "--user a:b lock name true"),
    *("--ttl 5 lock name true", "-w json lock name true", "-wjson lock name true", "'' lock name true"),
    *("--user get lock name true", "--password -- lock name true", "--debug=false lock name true"),
)
"""Command lines with which etcdctl would run a program."""


def read_refusal(account: FakeAccount, arguments: str) -> str:
    """Return the one line with which the command refuses these arguments, without having called AWS."""
    terminal = account.run(f"etcd-resize etcdctl {arguments}")
    assert (terminal.exit_status, terminal.stdout, account.calls) == (1, "", [])
    (line,) = terminal.stderr.splitlines()
    return line


@pytest.mark.parametrize(
    "arguments",
    [
        *LOCK_LINES,
        "watch key",
        "w key",
        "el name",
        "lease keep-alive 1",
        "le k --once 1",
        "ma host",
        "get --stream a",
    ],
)
def test_stream_is_refused_with_the_alternative(account: FakeAccount, arguments: str) -> None:
    refusal = read_refusal(account, arguments)
    assert "needs a stream" in refusal
    assert "on a host in the VPC" in refusal


@pytest.mark.integration
@pytest.mark.ci
@pytest.mark.parametrize("version", ["3.4.23", "3.5.37", "3.6.18", "3.7.5"])
def test_real_etcdctl_finds_the_same_command(version: str) -> None:
    etcdctl = require_etcd(version).with_name("etcdctl")
    for line in (*LOCK_LINES, "le k", "s sa", "--user lock get key", "get lock", "le g", "en"):
        words = shlex.split(line)
        process = subprocess.run([etcdctl, *words, "--help"], capture_output=True, text=True, check=True)
        usage = process.stdout.lower().partition("usage:")[2].split()
        expected = ["etcdctl", *EtcdctlArguments(words).command.split()]
        assert expected[1:], line
        assert usage[: len(expected)] == expected, line


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ("snapshot save a.db", "run etcd-resize snapshot"),
        ("--stack orders s sa a.db", "run etcd-resize --stack orders snapshot"),
        ("--reg eu-west-1 del a", "etcdctl does not take --reg: do you mean --region?"),
        ("check perf", "would flood the proxy function"),
        ("--endpoints 127.0.0.1:1 get a", "--endpoints would lead etcdctl past the relay"),
        ("get a --endpoints=127.0.0.1:1", "--endpoints would lead etcdctl past the relay"),
        ("get a --discovery-srv localhost", "past the relay"),
        ("get a -dlocalhost", "-d would lead etcdctl past the relay"),
        ("txn -id localhost", "-d would lead etcdctl past the relay"),
        ("endpoint status --cluster", "each member is already an endpoint"),
        ("get a --cert a.pem", "shared certificate"),
    ],
)
def test_way_past_the_relay_is_refused_with_the_reason(
    account: FakeAccount, arguments: str, reason: str
) -> None:
    assert reason in read_refusal(account, arguments)


@pytest.mark.parametrize(
    "arguments",
    [
        *(f"put key hidden {option} orders" for option in GLOBAL_OPTION_NAMES),
        *("del key --stack=hidden", "del key --sta hidden", "--user a:hidden --region eu-west-1 get key"),
        *(
            "-- put key hidden --stack orders",
            "put -- key hidden --stack orders",
            "get -- key --stack=hidden",
        ),
    ],
)
def test_global_option_after_the_first_argument_is_refused(account: FakeAccount, arguments: str) -> None:
    refusal = read_refusal(account, arguments)
    assert "must stand before etcdctl's first argument" in refusal
    assert "hidden" not in refusal


def test_list_of_global_options_is_complete() -> None:
    assert set(GLOBAL_OPTION_NAMES) == set(build_global_options_parser()._option_string_actions)


@pytest.mark.parametrize(
    "arguments",
    [
        *(
            "get lock",
            "put watch snapshot",
            "lease grant 5",
            "snapshot status a.db",
            "help lock",
            "get --prefix ''",
        ),
        *(
            "put key -- --stack",
            "put -- --endpoints -d",
            "get key --user a --password --cluster",
            "get a --rev 1",
        ),
    ],
)
def test_keys_and_values_may_look_like_commands_and_flags(arguments: str) -> None:
    EtcdctlArguments(shlex.split(arguments)).check()


@pytest.mark.parametrize(
    ("line", "own", "passed"),
    [
        ("etcdctl --user a get --help", "etcdctl", "--user a get --help"),
        (
            "--stack etcdctl etcdctl --region=x --profile p get a",
            "--stack etcdctl etcdctl --region=x --profile p",
            "get a",
        ),
        ("etcdctl -- put a -- -1 --version", "etcdctl", "put a -- -1 --version"),
        ("etcdctl -h", "etcdctl --help", ""),
    ],
)
def test_arguments_of_etcdctl_pass_the_parser_unchanged(line: str, own: str, passed: str) -> None:
    assert split_program_arguments(line.split()) == (own.split(), passed.split())


def test_default_timeouts_yield_to_the_users_variable() -> None:
    inherited = {
        "ETCDCTL_DIAL_TIMEOUT": "1s",
        "ETCDCTL_USER": "a:b",
        "ETCDCTL_API": "2",
        "https_proxy": "proxy",
    }

    assert build_timeout_flags(inherited) == ["--command-timeout=30s", "--dial-timeout=1s"]
    assert build_environment(inherited, ["unix:///a"]) == {
        "ETCDCTL_USER": "a:b",
        "ETCDCTL_ENDPOINTS": "unix:///a",
    }


def test_missing_etcdctl_gets_one_message(
    account: FakeAccount, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert "sudo apt install etcd-client" in read_refusal(account, "get a")


def test_loading_the_subcommands_does_not_import_grpc() -> None:
    script = (
        "import sys; from etcd_resize_cli.subcommands import catalog, parsers\n"
        "for spec in catalog.SUBCOMMANDS.values(): parsers.load_subcommand(spec.module_name)\n"
        "sys.exit('grpc' in sys.modules)"
    )
    subprocess.run([sys.executable, "-c", script], cwd=ROOT, check=True)
