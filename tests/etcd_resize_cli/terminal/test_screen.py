"""Test that the output fits a narrow terminal, and that whatever the user may copy stays on one line."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_resize_cli.__main__ import main
from etcd_resize_cli.deployment import sam_environment
from etcd_resize_cli.diagnosis.output import cluster_list
from etcd_resize_cli.subcommands import status as status_command
from etcd_resize_cli.subcommands.catalog import (
    SUBCOMMANDS,
)
from etcd_resize_cli.terminal.console import create_console
from etcd_resize_cli.terminal.formatting import format_table
from etcd_resize_cli.terminal.output import print_text
from etcd_resize_cli.terminal.screen import wrap_text
from tests.support.account.clusters import REPORT, create_account
from tests.support.processes.terminal import COLUMNS, run_on_terminal

SENTENCE = (
    "The member on i-0123456789abcdef0 in eu-central-1a doesn't answer, and its well-known port is closed."
)
ROWS = [
    ("member", "", "etcd", "database", "zone", "address", "instance"),
    (
        "orders-1",
        "leader",
        "3.6.17",
        "20.0 MiB, 1%",
        "eu-central-1a",
        "172.31.100.200",
        "i-0123456789abcdef0",
    ),
]


def print_lines(lines: list[str]) -> None:
    print_text(*lines, sep="\n")


@pytest.mark.parametrize("width", range(30, 100, 7))
def test_sentences_are_broken_between_words_and_keep_their_indentation(width: int) -> None:
    lines = wrap_text(f"  {SENTENCE} {SENTENCE}", width).splitlines()
    assert all(len(line) <= width and line.startswith("  ") for line in lines)
    assert " ".join(lines).split() == SENTENCE.split() * 2


@pytest.mark.parametrize(
    "command",
    [
        "etcd-resize --stack orders --region eu-central-1 replace etcd-1 InstanceType=m7g.large",
        "etcd-resize deploy 'SnapshotRate=rate(2 hours), or so' --termination-protection on",
        "aws cloudformation rollback-stack --stack-name orders",
        "etcdctl member remove 8e9e05c52164694d",
        "--stack orders",
    ],
)
def test_command_in_a_sentence_stays_on_one_line(command: str) -> None:
    for width in range(20, 120):
        assert command in wrap_text(f"To repair the cluster, run {command}, which takes a minute.", width)


@pytest.mark.parametrize(
    "text",
    [
        "Next: etcd-resize repair && etcd-resize user add the --prefix /a/",
        "etcd-resize restore s3://bucket/a.db 'BaseUserData=first line\nsecond line of the value' Tls=off",
        'parameter_overrides = ["ClusterSize=5", "Tls=off", "VolumeSize=20"]',
        '      parameter_overrides: ["ClusterSize=5", "Tls=off", "VolumeSize=20"]',
        r'  "EtcdOptions=\"max-txn-ops=1024 metrics=extensive\""',
        "```\nmake tools check test test-ci test-long\n```",
    ],
)
def test_line_to_copy_is_never_broken(text: str) -> None:
    assert wrap_text(f"Copy this:\n{text}\n", 20) == f"Copy this:\n{text}\n"


def test_progress_line_beside_a_spinner_continues_below_its_text() -> None:
    text = "\r\x1b[2K  10:00:00  etcd-4 joins as a learner\n"
    assert wrap_text(text, 30) == "\r\x1b[2K  10:00:00  etcd-4 joins as a\n            learner\n"


def test_wide_table_continues_below_only_on_a_terminal() -> None:
    assert [line.split()[-1] for line in format_table(ROWS)] == ["instance", "i-0123456789abcdef0"]
    lines = run_on_terminal(lambda: print_lines(format_table(ROWS)))
    assert max(map(len, lines)) <= COLUMNS
    assert lines[2:] == ["", "member    instance", "orders-1  i-0123456789abcdef0"]


def test_cell_that_does_not_fit_beside_the_first_gets_its_own_line() -> None:
    rows = [("Endpoints", "e" * 75), ("Key", "key.pem")]
    lines = run_on_terminal(lambda: print_lines(format_table(rows)))
    assert lines == ["Endpoints", f"  {'e' * 75}", "Key        key.pem"]


def test_list_fits_the_terminal() -> None:
    lines = run_on_terminal(
        lambda: create_account("etcd-of-the-order-service-in-production").run_command("list")
    )
    assert max(map(len, lines)) <= COLUMNS
    assert {"healthy", "3.6.17", "snapshot"} <= {*" ".join(lines).split()}


def test_messages_are_wrapped_after_their_commands_are_completed(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    message = "The member does not answer, and its port is closed: run etcd-resize repair"

    def print_messages(*_: object) -> int:
        print_lines([message])
        create_console().print(message)
        return 0

    monkeypatch.setattr(status_command, "run", print_messages)
    expected = [message.removesuffix(" etcd-resize repair"), "etcd-resize --stack orders repair"]
    assert run_on_terminal(lambda: main(["status", "--stack", "orders"])) == expected * 2
    main(["status", "--stack", "orders"])
    assert capsys.readouterr().out.splitlines() == [" ".join(expected)] * 2


def test_help_breaks_no_word_at_a_hyphen(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COLUMNS", str(COLUMNS))
    for name in SUBCOMMANDS:
        with pytest.raises(SystemExit, match="0"):
            main([name, "--help"])
    lines = capsys.readouterr().out.splitlines()
    assert [line for line in lines if line.endswith("-")] == []


def test_clusters_that_respond_one_after_the_other_form_one_table(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_list, "FIRST_BATCH_TIMEOUT_SECONDS", 0.0)
    monkeypatch.setitem(REPORT, "state", "degraded")
    names = ["billing-etcd", "etcd", "orders-etcd"]
    header, *lines = run_on_terminal(lambda: create_account(*names).run_command("list"))
    assert max(map(len, [header, *lines])) <= COLUMNS
    assert {line.index("degraded") for line in lines[:3]} == {header.index("health")}
    assert sorted(line.split()[:4] for line in lines[3:]) == [
        ["Next:", "etcd-resize", "--stack", name] for name in names
    ]


def test_samconfig_wraps_its_message_about_the_saved_settings(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    settings = dict.fromkeys(("stack_name", "region", "role_arn", "capabilities", "s3_prefix"), "etcd")
    monkeypatch.setattr(
        sam_environment, "choose_settings", lambda *_, **__: sam_environment.ChosenSettings(settings)
    )
    monkeypatch.chdir(tmp_path)
    Path("template.yaml").touch()
    lines = run_on_terminal(lambda: main(["samconfig", "--save", "--region", "eu-west-1"]))
    assert lines[0].startswith("Saved in")
    assert max(map(len, lines)) <= COLUMNS
