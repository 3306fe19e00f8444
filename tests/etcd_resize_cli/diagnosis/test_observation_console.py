"""Test that ``status`` reads the console of an instance only if nothing else can explain its silence."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

from botocore.exceptions import ClientError

from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.model.instance_status import UNREACHABLE
from etcd_resize.model.instances import MemberInstance
from etcd_resize_cli.diagnosis import observation
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from tests.support.fakes.failure_scenarios import MonitoredStack
from tests.support.fakes.situations import parse_situation


def test_console_is_quoted_for_a_running_instance_whose_agent_is_silent() -> None:
    world = MonitoredStack(5)
    world.stop_etcd(2, 3, state=UNREACHABLE)
    world.stop_etcd(4)
    instances = [
        MemberInstance(
            f"etcd-{number}", f"10.0.0.{number + 1}", f"i-{number}", "stopped" if number == 3 else "running"
        )
        for number in range(1, 6)
    ]
    situation, account = parse_situation(serialize_report(world.build_health_report()), instances), Mock()
    get_console_output = account.client().get_console_output
    get_console_output.return_value = {
        "Output": "[ 9.1] EXT4-fs error (device sda1): bad block\nhost login: "
    }
    failures = observation._fetch_console_failures(account, situation)
    get_console_output.assert_called_once_with(InstanceId="i-2", Latest=True)
    assert 'etcd-2: the console of its instance shows "EXT4-fs error (device sda1): bad block"' in map(
        str, diagnose_problems(replace(situation, console_failures=failures))
    )

    get_console_output.side_effect = ClientError(
        {"Error": {"Code": "UnauthorizedOperation"}}, "GetConsoleOutput"
    )
    assert observation._fetch_console_failures(account, situation) == {}
