"""Test what ``etcd-resize status`` reports for each problem, and which command it recommends."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from etcd_resize.errors import Missing, Problem
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.etcd_options import MAX_QUOTA_BYTES
from etcd_resize.planning.replacement.self_update import find_self_update_problem
from etcd_resize_cli.cloud.schedule import Schedule
from etcd_resize_cli.deployment import release_template
from etcd_resize_cli.diagnosis.checks.stack import find_orphaned_instances
from etcd_resize_cli.diagnosis.findings import choose_next_command, needs_connection
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.diagnosis.sizing import find_instance_type_with_enough_memory
from tests.support.fakes.builders.health_reports import (
    GIB,
    UNREACHABLE,
    build_health_report,
    build_member,
    build_problems,
    get_recommended_command,
)
from tests.support.fakes.builders.situations import parse_situation
from tests.support.fakes.stacks.failure_scenarios import build_scenario_report


def build_instance(number: int, state: str = "running", **overrides: Any) -> MemberInstance:
    return MemberInstance(f"etcd-{number}", f"10.0.0.{number}", f"i-{number}", state, **overrides)


HEALTHY_MEMBERS = [build_member(1), build_member(2), build_member(3)]


def test_an_upgrade_that_was_rolled_back_too_late_is_repeated() -> None:
    """Regression: no member could join or be replaced, but ``status`` only advised terminating the old instances."""
    upgraded = [build_member(number, version="3.7.4") for number in (1, 2, 3)]
    old = MemberInstance("etcd-1", "10.0.0.4", "i-4", "running")
    health = build_health_report(*upgraded, state="healthy")
    assert (
        get_recommended_command(health, old, parameters={"EtcdVersion": "3.6.17"})
        == "etcd-resize upgrade 3.7.4"
    )
    assert get_recommended_command(health, old, parameters={"EtcdVersion": "3.7.4"}) == "etcd-resize repair"


def test_members_left_by_late_rollback_are_replaced_with_sufficient_quota() -> None:
    """The database was too large for the quota of the stack, so no member could join."""
    unexpected_members = [f"etcd-{number} ({number:x})" for number in (1, 2, 3)]
    for size, options in ((GIB // 10, ""), (GIB, f" QuotaBackendBytes={2 * GIB}")):
        members = (build_member(number, db_size=size) for number in (1, 2, 3))
        health = build_health_report(
            *members, ghosts=unexpected_members, problems=build_problems("ghost", "1", "2", "3")
        )
        parameters = {"QuotaBackendBytes": str(GIB // 2), "VolumeSize": "20"}
        assert get_recommended_command(health, parameters=parameters) == f"etcd-resize replace --all{options}"


def build_report_after_late_rollback(*previous: int, stored: Sequence[int] = ()) -> dict[str, Any]:
    """Build a report with three stranded voters of etcd 3.7, beside the ``previous`` members that still vote.

    The stored state also lists the members in ``stored``, which have left.
    """
    stranded = [
        build_member(10 + number, name=f"etcd-{number}", version="3.7.4", leader=number == 1)
        for number in (1, 2, 3)
    ]
    health = build_health_report(
        *(build_member(number, leader=False) for number in previous),
        *stranded,
        problems=build_problems("ghost", *(member["id"] for member in stranded)),
    )
    health["managed"] = [health["managed"][number - 1] for number in (*previous, *stored)] + [
        {"name": f"etcd-{number}", "address": f"10.0.0.1{number}", "instance": f"i-1{number}"}
        for number in (1, 2, 3)
    ]
    return health


@pytest.mark.parametrize("stored", [(), (1, 2, 3)], ids=["response lost", "cancelled"])
@pytest.mark.parametrize(
    ("parameters", "recorded_version", "command"),
    [
        ({"EtcdVersion": "3.6.17"}, "3.7.4", "upgrade 3.7.4"),
        ({"EtcdVersion": ""}, "3.6.17", "upgrade 3.7.4"),
        ({"EtcdVersion": ""}, "3.7.4", "replace --all"),
        ({"EtcdVersion": "3.7.4"}, "3.6.17", "replace --all"),
        ({"EtcdRelease": "https://mirror.example/etcd.tar.gz"}, "3.6.17", "replace --all"),
    ],
)
def test_only_voters_are_not_said_to_be_superfluous_after_a_late_rollback(
    stored: Sequence[int], parameters: dict[str, str], recorded_version: str, command: str
) -> None:
    situation = parse_situation(
        build_report_after_late_rollback(stored=stored),
        parameters={"ClusterSize": "3", "QuotaBackendBytes": str(2 * GIB), **parameters},
        recorded_version=recorded_version,
    )
    first, *others = diagnose_problems(situation)
    assert first.text.startswith("an update has failed after it had replaced etcd-1, etcd-2, etcd-3,")
    assert "with etcd 3.7.4 (etcd-1 at 10.0.0.11, " in first.text
    assert first.command == f"etcd-resize {command}"
    assert {finding.kind for finding in others} <= {"outdated"}
    # The output does not prove which version a new member gets, but the parameter does.
    assert any("would get" in finding.text for finding in others) == ("3.6.17" in parameters.values())


@pytest.mark.parametrize("stored", [(), (1, 2)], ids=["response lost", "cancelled"])
def test_members_that_have_not_rejoined_in_a_rollback_are_replaced(stored: Sequence[int]) -> None:
    health = build_report_after_late_rollback(3, stored=stored)
    parameters = {"ClusterSize": "3", "EtcdVersion": "3.6.17"}
    (finding,) = diagnose_problems(parse_situation(health, parameters=parameters))
    assert "after it had replaced etcd-1, etcd-2, and the previous members have not rejoined" in finding.text
    assert finding.command == "etcd-resize replace etcd-1 etcd-2"


def test_member_whose_successor_votes_is_not_said_to_be_missing() -> None:
    health = build_report_after_late_rollback(stored=(1, 2, 3))
    health["managed"].append({"name": "etcd-4", "address": "10.0.0.4", "instance": "i-4"})
    findings = diagnose_problems(parse_situation(health, parameters={"ClusterSize": "4"}))
    (text,) = [finding.text for finding in findings if "is not a member" in finding.text]
    assert text == "etcd-4 is not a member of the cluster"


def test_new_members_are_superfluous_if_all_previous_ones_still_vote() -> None:
    (finding,) = diagnose_problems(parse_situation(build_report_after_late_rollback(1, 2, 3)))
    assert finding.text.startswith("etcd-1 (b) should have left the cluster")


def test_a_healthy_cluster_needs_no_command() -> None:
    assert (
        diagnose_problems(
            parse_situation(
                build_health_report(*HEALTHY_MEMBERS, state="healthy"), [build_instance(1), build_instance(2)]
            )
        )
        == []
    )


@pytest.mark.parametrize(
    ("instances", "expected"),
    [
        ([build_instance(2, "stopped"), build_instance(3)], "restart etcd-2 etcd-3"),
        ([build_instance(2, "terminated"), build_instance(3, "terminated")], "replace etcd-2 etcd-3"),
        ([build_instance(2, "terminated"), build_instance(3, "stopped")], "restart etcd-3"),
        ([build_instance(2, seconds_since_restart=20.0), build_instance(3)], "restart etcd-2 etcd-3"),
        (
            [build_instance(2, seconds_since_restart=400.0), build_instance(3, "terminated")],
            "replace etcd-2 etcd-3",
        ),
    ],
)
def test_unreachable_members_are_replaced_only_if_a_restart_cannot_help(
    instances: list[MemberInstance], expected: str
) -> None:
    """Here, two of five members are down."""
    health = build_health_report(
        build_member(1),
        build_member(2, **UNREACHABLE),
        build_member(3, **UNREACHABLE),
        build_member(4),
        build_member(5),
        managed=[],
    )
    assert get_recommended_command(health, *instances) == f"etcd-resize {expected}"


def test_lost_quorum_recommends_repair_and_lists_terminated_instances() -> None:
    health = build_health_report(
        build_member(1, healthy=False),
        *(build_member(n, **UNREACHABLE) for n in (2, 3)),
        state="unavailable",
        has_quorum=False,
    )
    instances = [build_instance(1), build_instance(2, "terminated"), build_instance(3, "terminated")]
    first, *_ = diagnose_problems(parse_situation(health, instances))
    assert "The instances of etcd-2, etcd-3 no longer exist" in first.text
    assert first.command == "etcd-resize repair"


def test_all_removed_members_are_replaced_by_one_command() -> None:
    assert (
        get_recommended_command(
            build_health_report(build_member(2), problems=build_problems("stray", "etcd-1", "etcd-3"))
        )
        == "etcd-resize replace etcd-1 etcd-3"
    )


def test_member_that_etcd_does_not_list_is_not_said_to_be_removed() -> None:
    """After a failed growth without a rollback, such a member has never joined."""
    health = build_health_report(build_member(1), build_member(2), problems=build_problems("stray", "etcd-3"))
    (finding,) = diagnose_problems(parse_situation(health))
    assert finding.text == "etcd-3 is not a member of the cluster"


def test_dns_records_of_removed_members_do_not_delay_their_replacement() -> None:
    obsolete = [Problem("obsolete-dns", "any text", "delete them", "etcd-resize repair")]
    removed = build_health_report(build_member(2), problems=build_problems("stray", "etcd-1", "etcd-3"))
    assert get_recommended_command(removed, resource_problems=obsolete) == "etcd-resize replace etcd-1 etcd-3"
    complete = build_health_report(*map(build_member, (1, 2, 3)), state="healthy")
    assert get_recommended_command(complete, resource_problems=obsolete) == "etcd-resize repair"


UNMANAGED_MEMBER = {**UNREACHABLE, "id": "9", "name": "", "endpoint": "https://10.0.0.9:2380"}


@pytest.mark.parametrize(
    ("name", "existing", "expected"),
    [
        ("", "", "etcd-resize repair"),
        ("other", "", "etcd-resize repair"),
        ("", "https://10.0.0.9:2379", "etcd-resize repair"),
        ("other", "https://10.0.0.9:2379", ""),
    ],
)
def test_dead_unmanaged_member_is_removed_unless_its_owner_may_restart_it(
    name: str, existing: str, expected: str
) -> None:
    health = build_health_report(*HEALTHY_MEMBERS, {**build_member(9), **UNMANAGED_MEMBER, "name": name})
    situation = parse_situation(health, parameters={"ExistingEndpoints": existing})
    (finding,) = diagnose_problems(situation)
    assert "a quorum needs 3 members, and not 2" in finding.text
    assert finding.command == expected


@pytest.mark.parametrize(
    ("quota", "in_use", "settings", "expected"),
    [
        (2 * GIB, GIB, {}, "repair"),
        (
            2 * GIB,
            2 * GIB,
            {"InstanceType": "t4g.small"},
            "replace --all QuotaBackendBytes=4294967296 InstanceType=t4g.large",
        ),
        (
            4 * GIB,
            4 * GIB,
            {"InstanceType": "t4g.large", "QuotaBackendBytes": str(4 * GIB)},
            "replace --all QuotaBackendBytes=8589934592 InstanceType=t4g.xlarge VolumeSize=28",
        ),
        (2 * GIB, 2 * GIB, {"InstanceType": "m7g.large", "QuotaBackendBytes": str(3 * GIB)}, "replace --all"),
        (MAX_QUOTA_BYTES, MAX_QUOTA_BYTES, {}, "defragment"),
    ],
)
def test_full_database_recommends_defragmentation_or_larger_quota(
    quota: int, in_use: int, settings: dict[str, str], expected: str
) -> None:
    full = build_member(1, db_size=quota, db_in_use=in_use, quota_used=1.0)
    managed = [{"name": "etcd-1", "address": "10.0.0.1", "instance": "i-1", "quota": quota}]
    health = build_health_report(full, managed=managed, problems=build_problems("no-space", "1"))
    assert get_recommended_command(health, parameters=settings) == f"etcd-resize {expected}"
    nearly_full_report = build_health_report({**full, "quota_used": 0.85}, managed=managed)
    assert get_recommended_command(
        nearly_full_report, parameters=settings
    ) == f"etcd-resize {expected}".replace("repair", "defragment")


def test_members_with_a_smaller_quota_than_the_others_only_have_to_be_replaced() -> None:
    full = [
        build_member(number, db_size=2 * GIB, db_in_use=2 * GIB, quota_used=1 / number) for number in (1, 2)
    ]
    managed = [
        {"name": f"etcd-{number}", "address": f"10.0.0.{number}", "instance": "", "quota": number * 2 * GIB}
        for number in (1, 2)
    ]
    health = build_health_report(*full, managed=managed, problems=build_problems("no-space", "1"))
    settings = {"InstanceType": "m7g.large", "QuotaBackendBytes": str(4 * GIB)}
    assert get_recommended_command(health, parameters=settings) == "etcd-resize replace --all"


def test_own_members_are_not_replaced_because_another_owners_member_is_nearly_full() -> None:
    foreign = build_member(4, db_size=GIB, db_in_use=GIB, quota_used=0.9)
    findings = diagnose_problems(parse_situation(build_health_report(*HEALTHY_MEMBERS, foreign), ()))
    (finding,) = (finding for finding in findings if finding.kind == "no-space")
    assert (finding.actions, "raise --quota-backend-bytes on etcd-4" in finding.remedy) == ((), True)


def test_an_instance_type_with_enough_memory_is_not_changed() -> None:
    assert find_instance_type_with_enough_memory("r7g.large", 8 * GIB) == ""
    assert find_instance_type_with_enough_memory("t4g.medium", 4 * GIB) == "t4g.large"


@pytest.mark.parametrize("name", ["HealAfterMinutes", "RefreshDays"])
def test_recommended_deploy_with_new_role_changes_parameter_to_valid_value(
    name: str,
) -> None:
    for value in {*release_template.get_allowed_values().get(name, ["1", "365"])} - {"0"}:
        problem = find_self_update_problem(
            StackDescription("UPDATE_COMPLETE", parameters={name: value}), name
        )
        assert problem
        deploy, changed = get_recommended_command(
            build_health_report(*HEALTHY_MEMBERS, problems=[problem])
        ).rsplit(" ", 1)
        assert deploy == "etcd-resize role --whole-account && etcd-resize deploy"
        assert changed.startswith(f"{name}=")
        assert changed not in {f"{name}={value}", f"{name}=0", f"{name}=366"}


def test_repair_is_recommended_if_slow_leader_makes_all_reads_time_out() -> None:
    timed_out = {"healthy": False, "leader": False, "problem": "no answer in time"}
    members = [build_member(number, **timed_out) for number in (1, 2, 3)]
    health = build_health_report(*members, state="unavailable", has_quorum=False, elected="1")
    (first, *_) = diagnose_problems(parse_situation(health))
    assert first.text.startswith("the leader etcd-1 works too slowly")
    assert first.command == "etcd-resize repair"


@pytest.mark.parametrize(
    ("situation", "expected"),
    [
        (
            parse_situation(
                build_health_report(*HEALTHY_MEMBERS), [build_instance(2, has_provider_tag=False)]
            ),
            "etcd-resize repair",
        ),
        (
            parse_situation(
                build_health_report(*HEALTHY_MEMBERS),
                schedules=[Schedule("etcd-etcd-health", "health", is_enabled=False)],
            ),
            "etcd-resize repair",
        ),
        (
            parse_situation(build_health_report(*HEALTHY_MEMBERS), status="UPDATE_ROLLBACK_FAILED"),
            "etcd-resize repair",
        ),
        (parse_situation({}, status="ROLLBACK_COMPLETE"), "etcd-resize deploy"),
        (
            parse_situation({}, status="ROLLBACK_COMPLETE", prerequisite_command="etcd-resize role"),
            "etcd-resize role && etcd-resize deploy",
        ),
        (
            parse_situation(
                build_health_report(*HEALTHY_MEMBERS),
                status="UPDATE_ROLLBACK_COMPLETE",
                prerequisite_command="etcd-resize role",
            ),
            "",
        ),
        (parse_situation({}, status="DELETE_FAILED"), "etcd-resize delete"),
        (
            parse_situation({}, status="DELETE_FAILED", resource_problems=[Missing("x").problem]),
            "etcd-resize delete",
        ),
        (parse_situation({}, report_error=Missing("x").problem), "etcd-resize repair"),
        (
            parse_situation(build_health_report(*HEALTHY_MEMBERS), alarms=["MaintenanceErrorsAlarm"]),
            "etcd-resize snapshot",
        ),
        (parse_situation(build_health_report(*HEALTHY_MEMBERS), alarms=["UnhealthyMembersAlarm"]), ""),
        (
            parse_situation(
                build_health_report(*HEALTHY_MEMBERS, problems=build_problems("stray", "etcd-2")),
                status="UPDATE_IN_PROGRESS",
            ),
            "",
        ),
    ],
)
def test_aws_resource_problems_have_recommended_commands(situation: Situation, expected: str) -> None:
    assert choose_next_command(diagnose_problems(situation)) == expected


def test_recommended_command_repeats_the_global_options() -> None:
    problems = diagnose_problems(
        parse_situation(build_health_report(build_member(1), build_member(2, **UNREACHABLE), build_member(3)))
    )
    assert choose_next_command(problems, "--stack c2") == "etcd-resize --stack c2 restart etcd-2"


@pytest.mark.parametrize("state", [{"learner": True}, UNREACHABLE], ids=["learner", "dead"])
def test_member_left_by_failed_change_is_removed_by_replacing_another_member(
    state: dict[str, Any],
) -> None:
    """The stack no longer contains that member, so no command can refer to it."""
    health = build_health_report(
        *HEALTHY_MEMBERS,
        build_member(4, **state),
        ghosts=["etcd-4 (4)"],
        problems=build_problems("ghost", "4"),
    )
    health["managed"].append({**health["managed"][0], "name": "etcd-4", "address": "10.0.0.4"})
    assert get_recommended_command(health) == "etcd-resize replace etcd-2"


def test_instances_left_by_rollback_are_reported_only_if_their_data_is_not_needed() -> None:
    healthy_report = build_health_report(*HEALTHY_MEMBERS, state="healthy")
    instances = [*map(build_instance, (1, 2, 3, 4)), build_instance(5, "terminated")]
    instances.append(replace(build_instance(6), member="of-another-stack"))
    assert get_recommended_command(healthy_report, *instances) == "etcd-resize repair"
    assert [
        leftover.id for leftover in find_orphaned_instances(parse_situation(healthy_report, instances))
    ] == ["i-4"]
    assert not get_recommended_command(healthy_report, *instances[:3])
    assert not get_recommended_command(healthy_report, *instances, status="UPDATE_IN_PROGRESS")
    degraded_report = build_health_report(*HEALTHY_MEMBERS[:2], build_member(3, **UNREACHABLE))
    assert not find_orphaned_instances(parse_situation(degraded_report, instances))


def test_global_options_are_not_inserted_into_etcdctl_commands() -> None:
    """``etcd-resize`` is also the name of the functions' etcd user, so it appears in etcdctl commands."""
    problems = diagnose_problems(parse_situation(build_scenario_report("users")))
    assert choose_next_command(problems, "--stack c2") == choose_next_command(problems)
    assert choose_next_command(problems).endswith(" grant-role etcd-resize root")


@pytest.mark.parametrize(
    ("health", "alarm", "is_over"),
    [
        (build_health_report(*HEALTHY_MEMBERS, state="healthy"), "UnhealthyMembersAlarm", True),
        (build_health_report(*HEALTHY_MEMBERS, state="healthy"), "HealthErrorsAlarm", False),
        (build_health_report(*HEALTHY_MEMBERS, state="healthy"), "FailedResizeAlarm", False),
        (
            build_health_report(*HEALTHY_MEMBERS, state="healthy", snapshot_age=1.0),
            "MaintenanceErrorsAlarm",
            False,
        ),
        (
            build_health_report(*HEALTHY_MEMBERS, state="healthy", problems=[Problem("snapshot", "no copy")]),
            "SnapshotAgeAlarm",
            False,
        ),
        (build_health_report(problems=[Problem("login", "no access")]), "NoLeaderAlarm", False),
        ({}, "NoLeaderAlarm", False),
    ],
)
def test_alarm_with_unknown_cause_is_not_reported_as_resolved(
    health: dict[str, Any], alarm: str, *, is_over: bool
) -> None:
    *_, alarm_finding = diagnose_problems(parse_situation(health, alarms=[alarm]))
    assert alarm_finding.text.startswith(f"{alarm} fires")
    assert ("is over" in alarm_finding.text) == is_over


def test_alarm_is_reported_as_resolved_regardless_of_other_alarms() -> None:
    alarms = ["FailedResizeAlarm", "NoLeaderAlarm", "UnhealthyMembersAlarm"]
    problems = diagnose_problems(
        parse_situation(build_health_report(*HEALTHY_MEMBERS, state="healthy"), alarms=alarms)
    )
    assert ["is over" in problem.text for problem in problems] == [False, True, True]


def test_corruption_alarm_without_a_member_advises_a_comparison_before_any_restore() -> None:
    findings = diagnose_problems(parse_situation(build_scenario_report("all corrupt")))
    (finding,) = (finding for finding in findings if finding.kind == "corrupt")
    assert "no majority" not in finding.text
    assert "docs/incidents/corrupt-data.md" in finding.remedy
    assert choose_next_command(findings).endswith(" etcdctl endpoint hashkv")
    assert needs_connection(findings)
