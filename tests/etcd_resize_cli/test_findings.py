"""What ``etcd-resize status`` says about each trouble, and the one command that follows."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

import pytest

from etcd_resize.errors import Kind, Missing, Problem
from etcd_resize.model.records import Deployed
from etcd_resize.model.serialization import to_dict
from etcd_resize.planning.replacing import incapable
from etcd_resize_cli.deployment import documents, parameters
from etcd_resize_cli.diagnosis.findings import (
    LARGEST_QUOTA,
    Instance,
    Situation,
    findings,
    left_over,
    next_command,
    with_memory,
)
from tests.support.troubles import reported

GIB = 1024**3
SILENT = {"healthy": False, "leader": False, "version": "", "problem": "cannot be reached"}


def member(number: int, **changes: Any) -> dict[str, Any]:
    """A member of the health report. The first one leads."""
    return {
        "id": f"{number:x}",
        "name": f"etcd-{number}",
        "endpoint": f"https://10.0.0.{number}:2379",
        "healthy": True,
        "problem": "",
        "leader": number == 1,
        "learner": False,
        "version": "3.6.17",
        "db_size": GIB // 10,
        "db_in_use": GIB // 10,
        "quota_used": 0.05,
        "read_seconds": 0.002,
    } | changes


def report(*members: dict[str, Any], wrong: Iterable[Problem] = (), **changes: Any) -> dict[str, Any]:
    """The health report of a stack whose three members are managed, and have the default quota."""
    managed = [
        {"name": f"etcd-{number}", "address": f"10.0.0.{number}", "instance": f"i-{number}", "quota": 2 * GIB}
        for number in (1, 2, 3)
    ]
    base = {"state": "degraded", "has_quorum": True, "wanted": 3, "members": members, "managed": managed}
    return base | {"findings": {"problems": [*map(to_dict, wrong)], "warnings": []}} | changes


def about(kind: Kind, *members: str) -> list[Problem]:
    return [Problem(kind, "any text", member=member) for member in members]


def instance(number: int, state: str = "running", **changes: Any) -> Instance:
    return Instance(f"etcd-{number}", f"10.0.0.{number}", f"i-{number}", state, **changes)


def command(health: dict[str, Any], *instances: Instance, **changes: Any) -> str:
    """The next command. The template accepts its parameters."""
    following = next_command(findings(Situation(health, instances, **changes)))
    words = re.findall("[A-Z][A-Za-z]+=[^ ]+", following) if following.startswith("etcd-resize") else []
    parameters.check(parameters.read(words, documents.declared()), documents.allowed())
    return following


HEALTHY = [member(1), member(2), member(3)]


def test_an_upgrade_that_was_rolled_back_too_late_is_repeated() -> None:
    """No member could join or be replaced, and ``status`` only asked to terminate the instances of the old members."""
    upgraded = [member(number, version="3.7.4") for number in (1, 2, 3)]
    old = Instance("etcd-1", "10.0.0.4", "i-4", "running")
    health = report(*upgraded, state="healthy")
    assert command(health, old, parameters={"EtcdVersion": "3.6.17"}) == "etcd-resize upgrade 3.7.4"
    assert command(health, old, parameters={"EtcdVersion": "3.7.4"}) == "etcd-resize repair"


def test_members_of_an_update_that_was_rolled_back_too_late_are_replaced_with_their_quota() -> None:
    """The database was too large for the quota of the stack, so no member could join."""
    ghosts = [f"etcd-{number} ({number:x})" for number in (1, 2, 3)]
    for size, options in ((GIB // 10, ""), (GIB, f" QuotaBackendBytes={2 * GIB}")):
        members = (member(number, db_size=size) for number in (1, 2, 3))
        health = report(*members, ghosts=ghosts, wrong=about("ghost", "1", "2", "3"))
        parameters = {"QuotaBackendBytes": str(GIB // 2), "VolumeSize": "20"}
        assert command(health, parameters=parameters) == f"etcd-resize replace --all{options}"


def test_a_healthy_cluster_needs_no_command() -> None:
    assert findings(Situation(report(*HEALTHY, state="healthy"), [instance(1), instance(2)])) == []


@pytest.mark.parametrize(
    ("instances", "expected"),
    [
        ([instance(2, "stopped"), instance(3)], "restart etcd-2 etcd-3"),
        ([instance(2, "terminated"), instance(3, "terminated")], "replace etcd-2 etcd-3"),
        ([instance(2, "terminated"), instance(3, "stopped")], "restart etcd-3"),
        ([instance(2, restarted=20.0), instance(3)], "restart etcd-2 etcd-3"),
        ([instance(2, restarted=400.0), instance(3, "terminated")], "replace etcd-2 etcd-3"),
    ],
)
def test_members_that_are_down_are_restarted_and_replaced_only_if_that_cannot_help(
    instances: list[Instance], expected: str
) -> None:
    """Here, two of five members are down."""
    health = report(member(1), member(2, **SILENT), member(3, **SILENT), member(4), member(5), managed=[])
    assert command(health, *instances) == f"etcd-resize {expected}"


def test_without_a_quorum_there_is_one_command_and_the_instances_that_no_longer_exist_are_named() -> None:
    health = report(member(1, healthy=False), *(member(n, **SILENT) for n in (2, 3)), state="unavailable")
    instances = [instance(1), instance(2, "terminated"), instance(3, "terminated")]
    first, *_ = findings(Situation(health, instances))
    assert "The instances of etcd-2, etcd-3 no longer exist" in first.text
    assert first.command == "etcd-resize repair"


def test_all_removed_members_are_replaced_by_one_command() -> None:
    assert (
        command(report(member(2), wrong=about("stray", "etcd-1", "etcd-3")))
        == "etcd-resize replace etcd-1 etcd-3"
    )


FOREIGN = {**SILENT, "id": "9", "name": "", "endpoint": "https://10.0.0.9:2380"}


@pytest.mark.parametrize(
    ("name", "existing", "expected"),
    [
        ("", "", "etcd-resize repair"),
        ("other", "", "etcd-resize repair"),
        ("", "https://10.0.0.9:2379", "etcd-resize repair"),
        ("other", "https://10.0.0.9:2379", ""),
    ],
)
def test_a_dead_member_of_others_is_removed_unless_they_may_start_it_again(
    name: str, existing: str, expected: str
) -> None:
    health = report(*HEALTHY, {**member(9), **FOREIGN, "name": name})
    situation = Situation(health, parameters={"ExistingEndpoints": existing})
    (finding,) = findings(situation)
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
        (LARGEST_QUOTA, LARGEST_QUOTA, {}, "defragment"),
    ],
)
def test_a_full_database_gets_room_by_a_defragmentation_or_a_larger_quota(
    quota: int, in_use: int, settings: dict[str, str], expected: str
) -> None:
    full = member(1, db_size=quota, db_in_use=in_use, quota_used=1.0)
    managed = [{"name": "etcd-1", "address": "10.0.0.1", "instance": "i-1", "quota": quota}]
    health = report(full, managed=managed, wrong=about("no-space", "1"))
    assert command(health, parameters=settings) == f"etcd-resize {expected}"
    nearly = report({**full, "quota_used": 0.85}, managed=managed)
    assert command(nearly, parameters=settings) == f"etcd-resize {expected}".replace("repair", "defragment")


def test_members_with_a_smaller_quota_than_the_others_only_have_to_be_replaced() -> None:
    full = [member(number, db_size=2 * GIB, db_in_use=2 * GIB, quota_used=1 / number) for number in (1, 2)]
    managed = [
        {"name": f"etcd-{number}", "address": f"10.0.0.{number}", "instance": "", "quota": number * 2 * GIB}
        for number in (1, 2)
    ]
    health = report(*full, managed=managed, wrong=about("no-space", "1"))
    settings = {"InstanceType": "m7g.large", "QuotaBackendBytes": str(4 * GIB)}
    assert command(health, parameters=settings) == "etcd-resize replace --all"


def test_an_instance_type_with_enough_memory_is_not_changed() -> None:
    assert with_memory("r7g.large", 8 * GIB) == ""
    assert with_memory("t4g.medium", 4 * GIB) == "t4g.large"


@pytest.mark.parametrize("name", ["HealAfterMinutes", "RefreshDays"])
def test_a_deploy_with_the_new_role_changes_a_parameter_to_a_value_that_the_template_accepts(
    name: str,
) -> None:
    for value in {*documents.allowed().get(name, ["1", "365"])} - {"0"}:
        problem = incapable(Deployed("UPDATE_COMPLETE", parameters={name: value}), name)
        assert problem
        deploy, changed = command(report(*HEALTHY, wrong=[problem])).rsplit(" ", 1)
        assert deploy == "etcd-resize role && etcd-resize deploy"
        assert changed.startswith(f"{name}=")
        assert changed not in {f"{name}={value}", f"{name}=0", f"{name}=366"}


def test_a_slow_leader_makes_all_members_slow_so_only_the_leader_is_replaced() -> None:
    slow = [{**one, "read_seconds": 0.9} for one in HEALTHY]
    assert command(report(*slow)) == "etcd-resize replace etcd-1"
    late = member(3, healthy=False, problem="no answer in time")
    assert (
        command(report(HEALTHY[0], slow[1], late, wrong=about("slow", "3")))
        == "etcd-resize replace etcd-2 etcd-3"
    )


def test_another_member_leads_if_the_leader_is_so_slow_that_no_read_is_answered() -> None:
    late = {"healthy": False, "leader": False, "problem": "no answer in time"}
    all_late = [member(number, **late) for number in (1, 2, 3)]
    health = report(*all_late, state="unavailable", has_quorum=False, elected="1")
    (first, *_) = findings(Situation(health))
    assert first.text.startswith("the leader etcd-1 works too slowly")
    assert first.command == "etcd-resize repair"


@pytest.mark.parametrize(
    ("situation", "expected"),
    [
        (Situation(report(*HEALTHY), [instance(2, tagged=False)]), "etcd-resize repair"),
        (Situation(report(*HEALTHY), idle=["etcd-etcd-health"]), "etcd-resize repair"),
        (Situation(report(*HEALTHY), status="UPDATE_ROLLBACK_FAILED"), "etcd-resize repair"),
        (Situation({}, status="ROLLBACK_COMPLETE"), "etcd-resize deploy"),
        (Situation({}, status="ROLLBACK_COMPLETE", first="etcd-resize role"), "etcd-resize role && etcd-resize deploy"),
        (Situation(report(*HEALTHY), status="UPDATE_ROLLBACK_COMPLETE", first="etcd-resize role"), ""),
        (Situation({}, status="DELETE_FAILED"), "etcd-resize delete"),
        (Situation({}, unreported=Missing("x").problem), "etcd-resize repair"),
        (Situation(report(*HEALTHY), alarms=["MaintenanceErrorsAlarm"]), "etcd-resize snapshot"),
        (Situation(report(*HEALTHY), alarms=["UnhealthyMembersAlarm"]), ""),
        (Situation(report(*HEALTHY, wrong=about("stray", "etcd-2")), status="UPDATE_IN_PROGRESS"), ""),
    ],
)  # fmt: skip
def test_what_aws_says_has_a_command(situation: Situation, expected: str) -> None:
    assert next_command(findings(situation)) == expected


def test_the_command_has_the_options_that_the_user_has_typed() -> None:
    known = findings(Situation(report(member(1), member(2, **SILENT), member(3))))
    assert next_command(known, "--stack c2") == "etcd-resize --stack c2 restart etcd-2"


@pytest.mark.parametrize("state", [{"learner": True}, SILENT], ids=["learner", "dead"])
def test_a_member_that_a_failed_change_has_left_is_removed_by_replacing_another_one(
    state: dict[str, Any],
) -> None:
    """The stack does not know it any more, so no command can name it."""
    left = report(*HEALTHY, member(4, **state), ghosts=["etcd-4 (4)"], wrong=about("ghost", "4"))
    left["managed"].append({**left["managed"][0], "name": "etcd-4", "address": "10.0.0.4"})
    assert command(left) == "etcd-resize replace etcd-2"


def test_instances_that_a_rollback_has_left_are_named_when_their_data_is_not_needed() -> None:
    fine = report(*HEALTHY, state="healthy")
    instances = [*map(instance, (1, 2, 3, 4)), instance(5, "terminated")]
    assert command(fine, *instances) == "etcd-resize repair"
    assert [left.id for left in left_over(Situation(fine, instances))] == ["i-4"]
    assert not command(fine, *instances[:3])
    assert not command(fine, *instances, status="UPDATE_IN_PROGRESS")
    assert "i-4" not in command(report(*HEALTHY[:2], member(3, **SILENT)), *instances)


def test_the_users_options_are_only_for_this_projects_command() -> None:
    """``etcd-resize`` is also the name of the functions' user, which etcdctl creates."""
    known = findings(Situation(reported("users")))
    assert next_command(known, "--stack c2") == next_command(known)
    assert next_command(known).endswith(" grant-role etcd-resize root")


@pytest.mark.parametrize(
    ("health", "alarm", "is_over"),
    [
        (report(*HEALTHY, state="healthy"), "UnhealthyMembersAlarm", True),
        (report(*HEALTHY, state="healthy"), "HealthErrorsAlarm", False),
        (report(*HEALTHY, state="healthy"), "FailedResizeAlarm", False),
        (report(*HEALTHY, state="healthy", snapshot_age=1.0), "MaintenanceErrorsAlarm", False),
        (
            report(*HEALTHY, state="healthy", wrong=[Problem("snapshot", "no copy")]),
            "SnapshotAgeAlarm",
            False,
        ),
        (report(wrong=[Problem("login", "no access")]), "NoLeaderAlarm", False),
        ({}, "NoLeaderAlarm", False),
    ],
)
def test_an_unknown_cause_of_an_alarm_is_not_said_to_be_over(
    health: dict[str, Any], alarm: str, *, is_over: bool
) -> None:
    *_, fires = findings(Situation(health, alarms=[alarm]))
    assert fires.text.startswith(f"{alarm} fires")
    assert ("is over" in fires.text) == is_over


def test_an_alarm_is_said_to_be_over_whatever_other_alarms_fire() -> None:
    alarms = ["FailedResizeAlarm", "NoLeaderAlarm", "UnhealthyMembersAlarm"]
    problems = findings(Situation(report(*HEALTHY, state="healthy"), alarms=alarms))
    assert ["is over" in problem.text for problem in problems] == [False, True, True]
