"""Test the check that runs before ``replace`` and before a shrink."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from etcd_resize.model.report import HealthReport
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.subcommands import stack_changes


def list_warnings(monkeypatch: pytest.MonkeyPatch, outcome: HealthReport | CommandError) -> list[str]:
    monkeypatch.setattr(stack_changes, "fetch_health_report", Mock(side_effect=[outcome]))
    warnings: list[str] = []
    stack_changes.check_no_data_is_discarded(Mock(announce=warnings.extend), Mock())
    return warnings


def test_missing_health_report_is_announced_and_does_not_block_the_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    (warning,) = list_warnings(monkeypatch, CommandError("etcd-health failed: Task timed out"))
    assert warning.startswith("It is unknown whether a member that leaves has writes")
    assert warning.endswith("etcd-health failed: Task timed out")


def test_report_without_a_diverged_member_causes_no_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    assert list_warnings(monkeypatch, HealthReport(divergences=())) == []
