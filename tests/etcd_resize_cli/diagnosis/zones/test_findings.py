"""Test what ``status`` says about failed zones, and about layouts that would not survive one."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize_cli.cloud.cloudformation.stack_failures import StackFailure
from etcd_resize_cli.cloud.ec2 import power_failures
from etcd_resize_cli.cloud.ec2.power_failures import PowerFailure
from etcd_resize_cli.diagnosis.findings import choose_next_command
from etcd_resize_cli.diagnosis.members import parse_state_transition_time
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.diagnosis.verdict import judge_cluster
from etcd_resize_cli.diagnosis.zones.findings import (
    ZoneObservations,
    diagnose_failed_zones,
    find_layout_warning,
    find_placement_problems,
    find_size_warning,
    find_zone_failures,
)
from etcd_resize_cli.diagnosis.zones.placement import Layout, Subnet
from tests.support.account.services.stacks import STACK_TYPE, ResourceRecord
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.fakes.builders.situations import parse_situation
from tests.support.fakes.builders.zone_layouts import build_layout
from tests.support.fakes.stacks.failure_scenarios import MonitoredStack
from tests.support.fakes.stacks.stack import FakeStack

NOW = 1_700_000_000.0
NO_CAPACITY = (
    "We currently do not have sufficient t4g.small capacity in the Availability Zone you requested (b)."
)


def build_situation(layout: Layout, *down: int, **instance_fields: Any) -> Situation:
    """Return the situation with a real health report. ``instance_fields`` applies to the members that are down."""
    world = MonitoredStack(len(layout.member_names))
    for number in down:
        world.kill(number)
    report = serialize_report(world.build_health_report())
    instances = [
        replace(
            MemberInstance(
                name, managed["address"], f"i-{name[-1]}", "running", zone=layout.get_subnet(name).zone
            ),
            **(instance_fields if int(name[-1]) in down else {}),
        )
        for managed in report["managed"]
        for name in [managed["name"]]
    ]
    return parse_situation(report, instances, parameters=layout.parameters)


def advise(situation: Situation, layout: Layout | None, **evidence: Any) -> tuple[str, str]:
    """Return the text of all problems, and the next command."""
    observed = ZoneObservations(situation, layout, NOW, **evidence)
    problems = diagnose_problems(
        replace(
            situation,
            zone_problems=diagnose_failed_zones(observed),
            failed_zones=find_zone_failures(observed),
        )
    )
    return "\n".join(map(str, problems)), choose_next_command(problems)


def build_launch_failure(message: str = NO_CAPACITY, age: float = 0.0) -> list[StackFailure]:
    return [StackFailure(datetime.fromtimestamp(NOW - age, UTC), "etcd-Member2-ABCDEF", "Instance", message)]


@pytest.mark.parametrize(
    ("layout", "command"),
    [
        (build_layout("a,b,b"), "etcd-resize replace etcd-3 --zone c"),
        (build_layout("a"), "etcd-resize replace etcd-3 --zone b && etcd-resize replace etcd-2 --zone c"),
        (build_layout("a,b", 5), "etcd-resize replace etcd-5 --zone c"),
        (build_layout("a,b", 7), "etcd-resize replace etcd-7 --zone c"),
        (build_layout("a,b,c", 4, zones="abcd"), "etcd-resize replace etcd-4 --zone d"),
        (build_layout("a,b,c"), None),
        (build_layout("a,b,c", 5), None),
        (build_layout("a", 1), None),
        (build_layout("a", 2), None),
        (build_layout("a,b,c", 4), None),
        (build_layout("a,b", zones="ab"), ""),
        (build_layout("a,b", zones="ab", extra=[Subnet("c", "c", is_public=True)]), ""),
    ],
)
def test_a_command_needs_a_layout_that_survives_every_zone(layout: Layout, command: str | None) -> None:
    warning = find_layout_warning(build_situation(layout), layout)
    assert (warning and warning.command) == command


@pytest.mark.parametrize(
    ("layout", "sizes"),
    [
        (build_layout("a,b,c", 4), "3 or 5"),
        (build_layout("a,b,c", 4, zones="abcd"), "3 or 5"),
        (build_layout("a,b,c,a,a", 4), "3"),
        (build_layout("a,a,b,b,c", 4), "5"),
        (build_layout("a,b,c", 2), "3"),
    ],
)
def test_size_that_is_less_safe_than_its_neighbour_gets_one_warning_without_a_command(
    layout: Layout, sizes: str
) -> None:
    situation = build_situation(layout)
    move, size = find_layout_warning(situation, layout), find_size_warning(situation, layout)
    verdict = judge_cluster(replace(situation, layout_warning=move, size_warning=size))
    (warning,) = verdict.findings
    assert (verdict.is_healthy, verdict.warnings, warning.command) == (True, [warning], "")
    assert "the zone a has" in warning.text
    assert f"ClusterSize of {sizes} would" in warning.remedy


@pytest.mark.parametrize(
    ("layout", "fields"),
    [
        *((build_layout("a,b,c", size), {}) for size in (1, 3, 6)),
        (build_layout("a,b", 4), {}),
        (build_layout("a,b,unknown", 2), {}),
        (build_layout("a,b,c", 4, parameters={"ExistingEndpoints": "http://10.0.0.9:2379"}), {}),
        (build_layout("a,b,c", 4), {"status": "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS"}),
        (build_layout("a,b,c", 4), {"instances": ()}),
        (build_layout("a,b,c", 5), {"parameters": {"ClusterSize": "4"}}),
    ],
)
def test_size_gets_no_warning_unless_a_neighbour_is_known_to_be_safer(
    layout: Layout, fields: dict[str, Any]
) -> None:
    assert find_size_warning(replace(build_situation(layout), **fields), layout) is None


@pytest.mark.parametrize("zones", ["a", "ab"])
@pytest.mark.parametrize("size", range(3, 8))
def test_critical_zone_is_named_although_the_vpc_has_no_other(size: int, zones: str) -> None:
    situation = build_situation(layout := build_layout(",".join(zones), size, zones=zones))
    verdict = judge_cluster(replace(situation, layout_warning=find_layout_warning(situation, layout)))
    (warning,) = verdict.findings
    assert (verdict.is_healthy, warning.command) == (True, "")
    assert "its loss would cost the quorum" in warning.text
    assert f"{size} members need {4 if size == 4 else 3} zones" in warning.remedy


@pytest.mark.parametrize("fields", [{"status": "UPDATE_IN_PROGRESS"}, {"instances": ()}])
def test_critical_zone_is_not_named_while_members_change_or_are_unknown(fields: dict[str, Any]) -> None:
    layout = build_layout("a,b", zones="ab")
    assert find_layout_warning(replace(build_situation(layout), **fields), layout) is None


def test_size_is_judged_by_the_zones_of_the_instances() -> None:
    spread, crowded = build_layout("a,b,c,d", 4, zones="abcd"), build_layout("a,b,c", 4)
    assert find_size_warning(build_situation(spread), crowded) is None
    assert find_size_warning(build_situation(crowded), None)


def test_the_member_that_moved_last_moves_back() -> None:
    situation = build_situation(layout := build_layout("a,c,c"))
    instances = [replace(it, launched_at=float(it.member == "etcd-2")) for it in situation.instances]
    warning = find_layout_warning(replace(situation, instances=instances), layout)
    assert warning
    assert warning.command == "etcd-resize replace etcd-2 --zone b"


def test_the_warning_admits_that_the_vpc_is_unknown() -> None:
    assert "could not be listed" in str(find_layout_warning(build_situation(build_layout("a,b,b")), None))


def test_a_dead_member_alone_is_no_evidence_against_its_zone() -> None:
    layout = build_layout("a,b,c", impaired="c")
    assert advise(build_situation(layout, 2), layout)[1] == "etcd-resize restart etcd-2"


@pytest.mark.parametrize(
    ("instance", "evidence", "names_other_type"),
    [
        ({"state": "stopped", "state_reason": "Server.InsufficientInstanceCapacity"}, {}, True),
        (
            {"state": "stopped"},
            {"power_failures": {"i-2": PowerFailure("start", "InsufficientInstanceCapacity", NOW)}},
            True,
        ),
        (
            {"state": "stopped"},
            {"power_failures": {"i-2": PowerFailure("start", "InternalError", NOW)}},
            False,
        ),
        ({"state": "stopping"}, {"power_failures": {"i-2": PowerFailure("stop", "timeout", NOW)}}, False),
        ({"state": "terminated"}, {"stack_failures": build_launch_failure(age=86400)}, True),
        (
            {"state": "terminated"},
            {"stack_failures": build_launch_failure("(Service: Ec2, Status Code: 500)")},
            False,
        ),
    ],
)
def test_after_a_failed_call_the_member_is_moved(
    instance: dict[str, str], evidence: dict[str, Any], *, names_other_type: bool
) -> None:
    layout = build_layout("a,b,c")
    text, command = advise(build_situation(layout, 2, **instance), layout, **evidence)
    assert command == "etcd-resize replace etcd-2 --zone a"
    assert ("etcd-resize replace etcd-2 InstanceType=t4g.medium" in text) == names_other_type


def test_a_stop_that_has_completed_after_all_is_no_evidence() -> None:
    layout, failures = build_layout("a,b,c"), {"i-2": PowerFailure("stop", "timeout", NOW)}
    situation = build_situation(layout, 2, state="stopped")
    assert advise(situation, layout, power_failures=failures)[1] == "etcd-resize restart etcd-2"


@pytest.mark.parametrize(
    ("reason", "command"),
    [
        ("User initiated (2023-11-14 22:00:00 GMT)", "etcd-resize replace etcd-2 --zone a"),
        ("User initiated (2023-11-14 22:10:00 GMT)", "etcd-resize restart etcd-2"),
        ("User initiated (yesterday GMT)", "etcd-resize restart etcd-2"),
        ("User initiated", "etcd-resize restart etcd-2"),
    ],
)
def test_a_stop_that_hangs_is_evidence_although_this_computer_has_no_record(
    reason: str, command: str
) -> None:
    layout, requested_at = build_layout("a,b,c"), parse_state_transition_time(reason)
    situation = build_situation(layout, 2, state="stopping", state_changed_at=requested_at)
    assert advise(situation, layout)[1] == command


@pytest.mark.parametrize("heal_after_minutes", ["0", "10"])
def test_the_move_is_named_while_an_automatic_replacement_may_be_stuck(heal_after_minutes: str) -> None:
    layout = build_layout("a,b,c", impaired="b", parameters={"HealAfterMinutes": heal_after_minutes})
    text, _ = advise(replace(build_situation(layout, 2), status="UPDATE_IN_PROGRESS"), layout)
    assert ("etcd-resize replace etcd-2 --zone a cancels it first" in text) == (heal_after_minutes != "0")


def test_a_member_that_is_down_elsewhere_is_replaced_too_but_does_not_move() -> None:
    layout = build_layout("a,b,c", 5, impaired="c")
    assert (
        advise(build_situation(layout, 2, 3), layout)[1]
        == "etcd-resize replace etcd-2 etcd-3 SubnetIds=a,b,a"
    )


def test_no_restart_is_suggested_in_a_failed_zone_even_if_no_move_is_possible() -> None:
    layout = build_layout("a,b,c", impaired="b")
    assert advise(replace(build_situation(layout, 2), status="UPDATE_IN_PROGRESS"), layout)[1] == ""
    layout = build_layout("b", zones="b", impaired="b")
    assert advise(build_situation(layout, 2), layout)[1] == ""


def test_without_another_zone_another_type_is_next() -> None:
    layout = build_layout("b", zones="b")
    situation = build_situation(layout, 2, state="terminated")
    command = advise(situation, layout, stack_failures=build_launch_failure())[1]
    assert command == "etcd-resize replace etcd-2 InstanceType=t4g.medium"


def test_a_lost_quorum_and_a_failed_rollback_are_repaired_first() -> None:
    layout = build_layout("a,b,b", impaired="b")
    text, command = advise(build_situation(layout, 2, 3), layout)
    assert (command, "the zone b is impaired" in text) == ("etcd-resize repair", True)
    layout = build_layout("a,b,c", impaired="b")
    assert advise(replace(build_situation(layout, 2), status="UPDATE_ROLLBACK_FAILED"), layout)[1] == command


def test_a_failed_launch_in_a_healthy_cluster_gets_alternatives_for_an_hour() -> None:
    situation = build_situation(layout := build_layout("a,b,c"))
    text, command = advise(situation, layout, stack_failures=build_launch_failure())
    assert (command, "InstanceType=t4g.medium, or run etcd-resize replace etcd-2 --zone a" in text) == (
        "",
        True,
    )
    assert advise(situation, layout, stack_failures=build_launch_failure(age=4000)) == ("", "")


def advise_after_growth(layout: Layout, size: int, number: int, zone: str, **fields: Any) -> str:
    """Return the advice after a growth to ``size``, in which one zone had no capacity for this member."""
    message = NO_CAPACITY.replace("(b)", f"({zone})")
    failure = StackFailure(
        datetime.fromtimestamp(NOW, UTC), f"etcd-Member{number}-ABCDEF", "Instance", message
    )
    situation = replace(build_situation(layout), **fields)
    text, command = advise(situation, layout, stack_failures=[failure], attempted_size=size)
    assert (command, "etcd-resize replace" in text) == ("", False)
    return text


@pytest.mark.parametrize(
    ("layout", "size", "number", "zone", "ending"),
    [
        (build_layout("a,b,c"), 5, 5, "b", "deploy ClusterSize=5 SubnetIds=a,b,c,a,c"),
        (build_layout("a,b,c"), 5, 4, "a", "deploy ClusterSize=5 SubnetIds=a,b,c,c,b"),
        (build_layout("a,b,c"), 7, 4, "a", "deploy ClusterSize=7 SubnetIds=a,b,c,b,b,c,c"),
        (
            build_layout("a,b,c", 1),
            3,
            2,
            "b",
            "cost the quorum, run etcd-resize deploy ClusterSize=3 SubnetIds=a,a,c",
        ),
        (
            build_layout("a,b,c"),
            5,
            5,
            "c",
            "cost the quorum, run etcd-resize deploy ClusterSize=5 SubnetIds=a,b,c,a",
        ),
        (
            build_layout("b", zones="b"),
            5,
            5,
            "b",
            "or grow with InstanceType=t4g.medium and switch Members, which also replaces the old members",
        ),
    ],
)
def test_growth_without_capacity_moves_only_new_members(
    layout: Layout, size: int, number: int, zone: str, ending: str
) -> None:
    assert advise_after_growth(layout, size, number, zone).endswith(ending)


def test_nested_cluster_grows_through_its_parent() -> None:
    text = advise_after_growth(build_layout("a,b,c"), 5, 5, "b", name="etcd", root_name="Platform")
    assert "set ClusterSize=5 SubnetIds=a,b,c,a,c in the template" in text


def test_why_names_the_size_that_the_failed_growth_has_asked_for() -> None:
    world = FakeStack()
    world.resize(3)
    cluster = SimulatedCluster(world)
    account, stack = cluster.account, cluster.stack
    account.run("etcd-resize status --parameters")  # This publishes the parameters.

    member_stack = account.cloudformation.add_stack("etcd-Member4-ABCDEF", "DELETE_COMPLETE")
    stack.set_status("UPDATE_IN_PROGRESS")
    world.clock.sleep(1)
    message = NO_CAPACITY.replace("(b)", f"({account.region}a)")
    member_stack.add_event("Instance", ResourceRecord("AWS::EC2::Instance", "", "CREATE_FAILED", message))
    stack.add_event("Member5", ResourceRecord(STACK_TYPE, "", "CREATE_IN_PROGRESS"))
    stack.add_event("Member4", ResourceRecord(STACK_TYPE, member_stack.id, "CREATE_FAILED", "It has failed"))
    stack.set_status("UPDATE_ROLLBACK_IN_PROGRESS", "UPDATE_ROLLBACK_COMPLETE")

    output = account.run("etcd-resize why").stdout
    assert (
        "etcd-resize deploy ClusterSize=5 SubnetIds=subnet-a,subnet-b,subnet-c,subnet-c,subnet-b\n" in output
    )
    assert "etcd-resize replace" not in output


@pytest.mark.parametrize(
    ("code", "status", "is_recorded"),
    [
        ("InsufficientInstanceCapacity", 500, True),
        ("UnauthorizedOperation", 403, False),
        ("RequestLimitExceeded", 503, False),
    ],
)
def test_only_errors_of_ec2_itself_are_remembered_until_a_start_succeeds(
    code: str, status: int, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, *, is_recorded: bool
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    response: Any = {"Error": {"Code": code}, "ResponseMetadata": {"HTTPStatusCode": status}}
    with pytest.raises(ClientError), power_failures.record("i-1", "start"):
        raise ClientError(response, "StartInstances")
    for action, is_kept in (("stop", is_recorded), ("start", False)):
        with power_failures.record("i-1", action):  # type: ignore[arg-type]
            pass
        assert bool(power_failures.read("i-1")) == is_kept


def advise_on_placement(layout: Layout) -> tuple[str, str]:
    problems = diagnose_problems(
        replace(build_situation(layout), placement_problems=find_placement_problems(layout))
    )
    return "\n".join(map(str, problems)), choose_next_command(problems)


def test_subnet_without_a_route_to_s3_is_named_unless_the_stack_manages_its_endpoint() -> None:
    extra = [Subnet("c", "c", route_table="private", lacks_s3_route=True)]
    text, command = advise_on_placement(
        build_layout("a,b,c", extra=extra, parameters={"RouteTableIds": "main"})
    )
    assert "no route to S3 from c in SubnetIds" in text
    assert command == "etcd-resize deploy RouteTableIds=main,private"
    assert not find_placement_problems(
        build_layout("a,b,c", extra=extra, parameters={"RouteTableIds": "private"})
    )
    assert not find_placement_problems(build_layout("a,b", extra=extra))


def test_instance_type_that_the_zone_of_a_member_does_not_offer_is_named() -> None:
    layout = build_layout("a,b,unknown")
    assert not find_placement_problems(layout)
    text, _ = advise_on_placement(replace(layout, network=replace(layout.network, offering_zones="a")))
    assert "etcd-2 could not be replaced, because AWS does not offer the InstanceType t4g.small in b" in text
