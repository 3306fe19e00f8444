"""Test that ``etcd-resize snapshot`` warns of v2 keys, and that scripts still get only the snapshot's URI."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from etcd_resize.model.report import HealthReport, ReportedMember
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.subcommands import snapshot

URI = "s3://bucket/etcd/snapshots/1.db"


@pytest.mark.parametrize(
    ("report", "warns"),
    [
        (HealthReport(members=(ReportedMember(name="etcd-1", serves_v2=True),)), True),
        (HealthReport(members=(ReportedMember(name="etcd-1", serves_v2=False),)), False),
        (CommandError("the health function has failed"), False),
    ],
)
def test_warning_about_v2_keys_goes_to_standard_error(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    report: HealthReport | CommandError,
    *,
    warns: bool,
) -> None:
    monkeypatch.setattr(snapshot, "get_cluster_stack", Mock())
    monkeypatch.setattr("etcd_resize_cli.cloud.invocations.invoke_function", lambda *_: {"Snapshot": URI})
    monkeypatch.setattr(snapshot, "fetch_health_report", Mock(side_effect=[report]))
    assert snapshot.run(Mock(), "etcd", build_parser().parse_args(["snapshot"])) == 0
    output = capsys.readouterr()
    assert (output.out, "lack the keys of the v2 API" in output.err) == (f"{URI}\n", warns)


def test_interrupted_snapshot_has_already_warned(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    report = HealthReport(members=(ReportedMember(name="etcd-1", serves_v2=True),))
    monkeypatch.setattr(snapshot, "get_cluster_stack", Mock())
    monkeypatch.setattr(snapshot, "fetch_health_report", Mock(return_value=report))
    monkeypatch.setattr(snapshot, "send_request", Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        snapshot.run(Mock(), "etcd", build_parser().parse_args(["snapshot"]))
    assert "lack the keys of the v2 API" in capsys.readouterr().err
