"""Test that all views of ``status`` agree, and that it can wait for a healthy cluster."""

from __future__ import annotations

import json
import sys

import pytest

from etcd_resize_cli.diagnosis.progress import ProgressPrinter
from tests.support.account.clusters import REPORT, add_cluster, create_account
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED


def test_text_json_and_list_show_the_same_findings(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(REPORT["members"][0], "quota_used", 0.95)
    monkeypatch.setitem(REPORT["managed"][0], "quota", 2**31)
    outputs = []
    for command in ("status --stack etcd", "status --json --stack etcd", "list --json"):
        assert create_account("etcd").run_command(*command.split()) == 0
        outputs.append(capsys.readouterr().out)
    lines, document, (row,) = outputs[0].splitlines(), json.loads(outputs[1]), json.loads(outputs[2])
    assert lines[0] == document["headline"] == "etcd works, but needs attention: 1 of 1 members are healthy."
    assert (
        lines[-1].removeprefix("Next: ")
        == document["next"]
        == row["next"]
        == "etcd-resize --stack etcd defragment"
    )
    assert document["diagnosis"] == row["diagnosis"]
    assert [finding["text"] in lines for finding in document["diagnosis"]] == [True]
    assert (document["state"], document["quorum"]) == ("healthy", "present")


def test_finding_that_names_a_page_is_followed_by_the_help_command(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    page = "docs/operations.md#snapshot-check-fails"
    warning = {"kind": "snapshot", "text": "the check has failed", "remedy": f"see {page}"}
    monkeypatch.setitem(REPORT, "findings", {"problems": [], "warnings": [warning]})
    create_account("etcd").run_command("status")
    assert f"{page}\nTo read the page, run: etcd-resize help {page}\n" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("dialect", "running", "advice"),
    [
        ("cloud-init", "3.6.17", "etcd 3.6.18 is a newer patch release: etcd-resize upgrade installs it."),
        ("ignition", "3.6.14", "etcd 3.6.17 is a newer patch release: etcd-resize upgrade installs it."),
        ("ignition", "3.6.17", "then run etcd-resize upgrade 3.6.18#sha256=<the digest>"),
    ],
)
def test_newer_patch_release_is_advised_in_a_way_that_the_dialect_can_install(
    dialect: str, running: str, advice: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(REPORT, "version", running)
    monkeypatch.setitem(REPORT, "newer_version", "3.6.18")
    account = FakeAccount()
    add_cluster(account).parameters["Dialect"] = dialect

    assert advice in " ".join(account.run("etcd-resize status").stdout.split())


def test_v2_keys_are_named_without_changing_the_verdict(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(REPORT["members"][0], "serves_v2", value=True)
    terminal = create_account("etcd").run("etcd-resize status")
    assert terminal.exit_status == 0
    assert "Snapshots lack the keys of the v2 API" in terminal.stdout


def test_json_needs_no_permission_for_ec2(capsys: pytest.CaptureFixture[str]) -> None:
    def deny_ec2(operation: str, _: object) -> None:
        if operation == "describe_instances":
            raise ACCESS_DENIED

    account = create_account("etcd")
    account.before_call = deny_ec2
    assert account.run_command("status", "--json") == 0
    assert json.loads(capsys.readouterr().out)["members"][0]["zone"] is None


@pytest.mark.parametrize(("recovers_at", "seconds", "exit_status"), [(3, "600", 0), (None, "1", 1)])
def test_wait_ends_when_the_cluster_is_healthy_or_the_time_is_up(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    recovers_at: int | None,
    seconds: str,
    exit_status: int,
) -> None:
    account, operations = create_account("etcd"), []

    def recover(operation: str, _: object) -> None:
        operations.append(operation)
        if operation == "invoke":
            monkeypatch.setitem(
                REPORT, "state", "healthy" if operations.count("invoke") == recovers_at else "degraded"
            )

    account.before_call = recover
    assert account.run_command("status", "--json", "--wait", seconds) == exit_status
    assert json.loads(capsys.readouterr().out)["state"] == ("degraded" if exit_status else "healthy")


@pytest.mark.parametrize("seconds", ["-1", "5m", "nan", "86401"])
def test_wait_needs_a_number_of_seconds(seconds: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        create_account("etcd").run_command("status", "--wait", seconds)
    assert "is not a whole number from 0 to 86400" in capsys.readouterr().err


def test_advice_for_etcdctl_says_how_to_reach_the_cluster(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    problem = {"kind": "downgrade", "text": "a downgrade is enabled", "command": "etcdctl downgrade cancel"}
    monkeypatch.setitem(REPORT, "findings", {"problems": [problem], "warnings": []})
    create_account("orders").run_command("status", "--stack", "orders")
    printed = capsys.readouterr().out
    assert "etcd-auth.md#without-an-administrator\n" in printed
    assert printed.endswith(
        'eval "$(etcd-resize --stack orders connect)"\n\nNext: etcdctl downgrade cancel\n'
    )
    create_account("orders").run_command("list", "--json")
    assert json.loads(capsys.readouterr().out)[0]["next"] == "etcd-resize --stack orders status"


def test_wait_prints_a_step_before_the_headline_that_shows_its_effect(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def print_step_and_recover(*_: object) -> None:
        sys.stderr.write("promote etcd-1\n")
        monkeypatch.setitem(REPORT, "state", "healthy")

    monkeypatch.setitem(REPORT, "state", "degraded")
    monkeypatch.setattr(ProgressPrinter, "print_new_steps", print_step_and_recover)
    assert create_account("etcd").run_command("status", "--wait") == 0
    assert capsys.readouterr().err.startswith("promote etcd-1\nWaiting for")
