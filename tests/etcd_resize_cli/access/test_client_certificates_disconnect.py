"""Test the progress that ``etcd-resize client revoke --disconnect`` prints."""

from __future__ import annotations

from argparse import Namespace
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError

from etcd_resize.model.membership import Member
from etcd_resize.model.plan import PLAN_LOG_PREFIX, Plan, RestartMember
from etcd_resize_cli.access import client_certificates
from etcd_resize_cli.cloud import stack_watcher
from tests.support.fakes.described_stack import STACK


@pytest.mark.parametrize("may_read_events", [True, False])
def test_each_restart_is_printed_if_the_user_may_follow_the_stack(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], *, may_read_events: bool
) -> None:
    plan = Plan("close all connections", (RestartMember(Member(10, "etcd-2", ())),))
    log = [{"timestamp": 0, "message": f"{PLAN_LOG_PREFIX}{plan}"}]
    denied = ClientError({"Error": {"Code": "AccessDenied"}}, "DescribeStackEvents")
    list_events = Mock(return_value=iter(()), side_effect=None if may_read_events else denied)
    invoke = Mock(side_effect=[{"Revoked": 1, "Unfinished": []}, {"Restarted": ["etcd-2"]}])
    monkeypatch.setattr(stack_watcher, "iter_stack_events", list_events)
    monkeypatch.setattr(stack_watcher, "fetch_log_events", Mock(return_value=log))
    monkeypatch.setattr("etcd_resize_cli.cloud.stacks.invoke_function", invoke)
    arguments = Namespace(action="revoke", client="orders", old=False, disconnect=True)
    client_certificates.run_client_command(Mock(), STACK, arguments)
    printed = capsys.readouterr()
    assert printed.out.endswith("Restarted etcd-2.\n")
    assert ("  restart etcd-2 (a)\n" in printed.err) == may_read_events
