"""Test that ``status`` reads the console of an instance only if nothing else can explain its silence."""

from __future__ import annotations

from dataclasses import replace

from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.instance_status import UNREACHABLE
from etcd_resize_cli.diagnosis import observation
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import build_error
from tests.support.fakes.builders.situations import parse_situation
from tests.support.fakes.stacks.failure_scenarios import MonitoredStack


def test_console_is_quoted_for_a_running_instance_whose_agent_is_silent(account: FakeAccount) -> None:
    world = MonitoredStack(5)
    world.stop_etcd(2, 3, state=UNREACHABLE)
    world.stop_etcd(4)
    instances = [
        MemberInstance(
            f"etcd-{number}", f"10.0.0.{number + 1}", f"i-{number}", "stopped" if number == 3 else "running"
        )
        for number in range(1, 6)
    ]
    situation = parse_situation(serialize_report(world.build_health_report()), instances)
    account.responses["get_console_output"] = {
        "Output": "[ 9.1] EXT4-fs error (device sda1): bad block\nhost login: "
    }
    failures = observation._fetch_console_failures(account.connect(), situation)
    assert account.list_requests("get_console_output") == [{"InstanceId": "i-2", "Latest": True}]
    assert 'etcd-2: the console of its instance shows "EXT4-fs error (device sda1): bad block"' in map(
        str, diagnose_problems(replace(situation, console_failures=failures))
    )

    account.responses["get_console_output"] = build_error("UnauthorizedOperation")
    assert observation._fetch_console_failures(account.connect(), situation) == {}
