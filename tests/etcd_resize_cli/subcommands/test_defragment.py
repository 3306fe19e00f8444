"""Test that ``etcd-resize defragment`` discards history only with the user's consent."""

from __future__ import annotations

import io
from contextlib import suppress
from unittest.mock import Mock

import pytest

from etcd_resize.model.report import HealthReport
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.subcommands import defragment


@pytest.mark.parametrize(
    ("options", "answer", "actions"),
    [
        ("", "", ["defragment"]),
        ("--yes", "", ["defragment"]),
        ("--compact", "", []),
        ("--compact", "no\n", []),
        ("--compact", "etcd\n", ["compact"]),
        ("--compact --yes", "", ["compact"]),
    ],
)
def test_compaction_needs_its_option_and_a_confirmation(
    options: str, answer: str, actions: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    invoke = Mock(return_value={})
    monkeypatch.setattr(defragment, "get_cluster_stack", Mock())
    monkeypatch.setattr(defragment, "fetch_health_report", lambda *_: HealthReport())
    monkeypatch.setattr("etcd_resize_cli.cloud.invocations.invoke_function", invoke)
    monkeypatch.setattr("sys.stdin", io.StringIO(answer))
    with suppress(CommandError):
        defragment.run(Mock(), "etcd", build_parser().parse_args(["defragment", *options.split()]))
    assert [call.args[-1]["action"] for call in invoke.call_args_list] == actions
