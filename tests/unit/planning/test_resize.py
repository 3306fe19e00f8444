"""Test every rule of the resize planner and its message. Plans are built from values, without etcd or AWS."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from unittest.mock import ANY

import pytest

from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.instance_status import FAILED, INSTALLING, READY, UNKNOWN, InstanceStatus
from etcd_resize.model.membership import (
    UNKNOWN_MEMBER_LABEL,
    Alarm,
    ClusterView,
    Health,
    Member,
    compute_quorum_size,
)
from etcd_resize.model.plan import AddLearner, JoinCommand, ProtectInstance, Refuse, StartEtcd, Wait
from etcd_resize.model.probes.peer_links import PeerLinks
from etcd_resize.model.urls import build_client_url, build_peer_url
from etcd_resize.planning.resize import (
    DEAD_MEMBER_SECONDS,
    LEARNER_START_TIMEOUT_SECONDS,
    MAX_ETCD_EXITS,
    DesiredState,
    ObservedState,
    plan_instance_protection_changes,
    plan_reconciliation,
    track_unhealthy_voters,
)
from etcd_resize.planning.rules import HEALTH_TIMEOUT_SECONDS, Progress
from etcd_resize.planning.v2_api import PROBATION_SECONDS, SKIP_CHECK_SETTING

NO_PROGRESS = Progress()
SNAPSHOT_TAKEN = Progress(snapshot_taken=True)
READY_STATUS = InstanceStatus(READY, "3.5.16")
AWAITING_ADD_STATUS = InstanceStatus(READY, "3.5.16", "error validating peerURLs: member count is unequal")


def build_member(
    number: int, *, up: bool = True, learner: bool = False, started: bool = True, applied: int = 9
) -> Member:
    """Build the member ``m<number>`` at 10.0.0.<number>, whose leader is m1."""
    address = f"10.0.0.{number}"
    return Member(
        id=number,
        name=f"m{number}" if started else "",
        peer_urls=(build_peer_url(address),),
        client_urls=(build_client_url(address),) if started else (),
        is_learner=learner,
        health=Health(serving=up, reachable=up, leader=1, raft_index=applied, version="3.5.16"),
    )


def build_view(*members: Member, alarms: tuple[str, ...] = ()) -> ClusterView:
    voters = [member for member in members if not member.is_learner]
    up = [voter for voter in voters if voter.health.serving]
    return ClusterView(
        7,
        members,
        has_quorum=len(up) >= compute_quorum_size(len(voters)),
        alarms=tuple(map(Alarm.parse, alarms)),
    )


def build_healthy_view(size: int) -> ClusterView:
    return build_view(*(build_member(number) for number in range(1, size + 1)))


def build_desired_member(number: int, name: str = "", instance: str = "") -> DesiredMember:
    """Build the desired member ``m<number>`` at 10.0.0.<number>, on the instance with the same number."""
    identity = Identity("etcd", name or f"m{number}", f"10.0.0.{number}")
    return DesiredMember(identity, instance or f"i-{number}")


def build_goal(*numbers: int, added: int = 0, **options: object) -> DesiredState:
    """Build the desired state with these members. The function has already added members 1 to ``added``."""
    members = tuple(build_desired_member(number) for number in range(1, added + 1))
    return DesiredState(tuple(map(build_desired_member, numbers)), members, previous_size=added, **options)  # type: ignore[arg-type]


def plan_steps(
    goal: DesiredState,
    view: ClusterView | None,
    progress: Progress = NO_PROGRESS,
    status: InstanceStatus = READY_STATUS,
    dead_for: float = 0.0,
) -> list[str]:
    """Return the planned steps as text. All new instances report ``status``, and m2 was unhealthy for ``dead_for``."""
    statuses = dict.fromkeys((entry.identity for entry in goal.members), status)
    observed = ObservedState(view, statuses, unhealthy_seconds={2: dead_for})
    return [str(step) for step in plan_reconciliation(goal, observed, progress).steps]


# --- the quorum ---


def test_quorum_is_a_majority() -> None:
    assert [compute_quorum_size(voters) for voters in range(1, 8)] == [1, 2, 2, 3, 3, 4, 4]


def test_time_without_a_quorum_does_not_make_a_member_count_as_dead() -> None:
    view = build_view(*(build_member(number, up=False) for number in (1, 2, 3)))
    assert track_unhealthy_voters({2: 50.0}, view, 100.0) == {2: 50.0}


# --- the instances ---


def test_cluster_is_unchanged_until_all_instances_are_ready_and_failed_instance_aborts() -> None:
    goal = build_goal(1, 2, 3, added=1, ready_timeout=600)
    two, three = (entry.identity for entry in goal.members[1:])

    def plan_single_step(*statuses: InstanceStatus, progress: Progress = NO_PROGRESS) -> object:
        observed = ObservedState(build_healthy_view(1), dict(zip((two, three), statuses, strict=True)))
        (only,) = plan_reconciliation(goal, observed, progress).steps
        return only

    command = plan_single_step(READY_STATUS, InstanceStatus(INSTALLING))
    assert isinstance(command, JoinCommand)
    assert str(command) == "tell m2 to join the cluster", "so it has reached the others when m3 is ready"
    progress = Progress(accepted_commands=frozenset({command}))
    assert plan_single_step(READY_STATUS, InstanceStatus(INSTALLING), progress=progress) == Wait(
        "instances", "m3 is still installing etcd", 600, remedy=ANY, unready_members=("m3",)
    )
    assert str(plan_single_step(READY_STATUS, InstanceStatus(FAILED, last_message="E: none"))).startswith(
        "refuse: "
    )
    assert plan_single_step(InstanceStatus(INSTALLING), InstanceStatus()) == Wait(
        "instances",
        "m2 is still installing etcd; m3 does not answer yet",
        600,
        remedy=ANY,
        unready_members=("m2", "m3"),
    )
    assert str(
        plan_single_step(
            InstanceStatus(INSTALLING), InstanceStatus(FAILED, last_message="E: no such package")
        )
    ) == (
        "refuse: m3 could not install etcd: E: no such package: correct BaseUserData,"
        " the image, EtcdVersion or EtcdRelease"
    )


def test_first_desired_member_gets_bootstrap_command_once() -> None:
    goal = build_goal(1, 2)
    assert plan_steps(goal, None) == ["tell m1 to start the cluster"]
    progress = Progress(
        accepted_commands=frozenset({JoinCommand(goal.members[0], "m1=http://10.0.0.1:2380", "new")})
    )
    assert plan_steps(goal, None, progress) == ["wait: m1 has not started etcd yet: it has logged nothing"]


def test_a_release_that_is_too_new_is_refused_before_it_joins() -> None:
    assert plan_steps(
        build_goal(1, 9, added=1), build_healthy_view(1), status=InstanceStatus(READY, "3.6.5")
    ) == [
        (
            "refuse: m9 cannot join: etcd 3.6.5 beside 3.5.16 could bring removed members back:"
            " replace all members with 3.5.37 first"
            " (EtcdVersion selects the version of new members, unless EtcdRelease or EtcdImage does)"
        )
    ]


# --- joining ---


@pytest.mark.parametrize("size", range(1, 7))
def test_new_member_gets_join_command_before_it_is_added_as_learner(size: int) -> None:
    goal = build_goal(*range(1, size + 1), 9, added=size)
    assert plan_steps(goal, build_healthy_view(size)) == [
        "tell m9 to join the cluster",
        "add m9 as a learner",
        "start the etcd of m9",
    ]


@pytest.mark.parametrize(
    ("fatal_error", "restarts", "waited", "expected"),
    [
        ("", 0, 1.0, "has not contacted the other members yet"),
        ("", 0, 20.0, "cannot reach the other members: its etcd has logged no error"),
        ("", 1, 1.0, "cannot start its etcd: the last line"),
        ("the last line", 0, 1.0, "cannot start its etcd: the last line"),
        ("cannot fetch cluster info", 1, 1.0, "cannot reach the other members: the last line"),
    ],
)
def test_log_of_joining_member_is_a_cause_only_after_its_etcd_has_exited(
    fatal_error: str, restarts: int, waited: float, expected: str
) -> None:
    goal = build_goal(1, 9, added=1)
    command = JoinCommand(goal.members[1], "m1=http://10.0.0.1:2380,m9=http://10.0.0.9:2380")
    progress = Progress(accepted_commands=frozenset({command}), waited_for="unreachable", waited=waited)
    status = replace(READY_STATUS, last_message="the last line", fatal_error=fatal_error, restarts=restarts)
    assert plan_steps(goal, build_healthy_view(1), progress, status=status) == [f"wait: m9 {expected}"]


@pytest.mark.parametrize(
    ("message", "detail"), [("added member", ""), ("is restoring a", ": is restoring a")]
)
def test_wait_for_first_member_quotes_its_progress_but_no_harmless_log(message: str, detail: str) -> None:
    goal = build_goal(1)
    command = JoinCommand(goal.members[0], "m1=http://10.0.0.1:2380", "new")
    status = replace(READY_STATUS, last_message=message, fatal_error="", restarts=0)
    steps = plan_steps(goal, None, Progress(accepted_commands=frozenset({command})), status=status)
    assert steps == [f"wait: m1 has not started etcd yet{detail}"]


def test_learner_is_added_only_after_its_etcd_reaches_cluster() -> None:
    goal = build_goal(1, 9, added=1)
    (command, add, _) = plan_reconciliation(
        goal, ObservedState(build_healthy_view(1), {goal.members[1].identity: READY_STATUS}), NO_PROGRESS
    ).steps
    assert command == JoinCommand(goal.members[1], "m1=http://10.0.0.1:2380,m9=http://10.0.0.9:2380")
    assert isinstance(add, AddLearner)
    progress = Progress(accepted_commands=frozenset({command}))
    assert plan_steps(goal, build_healthy_view(1), progress) == [
        "wait: m9 cannot reach the other members: its etcd has logged nothing"
    ]
    unknown_flag = replace(READY_STATUS, fatal_error="flag provided but not defined: -enable-v2")
    assert plan_steps(goal, build_healthy_view(1), progress, unknown_flag) == [
        "wait: the etcd of m9 rejects its options: flag provided but not defined: -enable-v2"
    ]
    assert plan_steps(goal, build_healthy_view(1), progress, AWAITING_ADD_STATUS)[0] == "add m9 as a learner"


def test_duplicate_or_invalid_names_are_replaced_by_ids_in_initial_cluster() -> None:
    odd = replace(build_member(3), name="my etcd\nX=1")
    goal = DesiredState(
        (build_desired_member(1), build_desired_member(9, "m2")),
        (build_desired_member(1), build_desired_member(2)),
    )
    view = build_view(build_member(1), build_member(2), odd)
    command, *_ = plan_reconciliation(
        goal, ObservedState(view, {goal.members[1].identity: READY_STATUS}), NO_PROGRESS
    ).steps
    assert isinstance(command, JoinCommand)
    assert command.initial_cluster == (
        "m2-2=http://10.0.0.2:2380,3=http://10.0.0.3:2380,m1=http://10.0.0.1:2380,m2=http://10.0.0.9:2380"
    )


def test_address_or_name_of_foreign_member_is_refused() -> None:
    assert plan_steps(build_goal(1, 2, added=1), build_healthy_view(2)) == [
        (
            "refuse: m2 (2) already has the address http://10.0.0.2:2380, and does not belong to this stack:"
            " remove that member first"
        )
    ]
    goal = DesiredState((build_desired_member(1), build_desired_member(9, "m2")), (build_desired_member(1),))
    assert (
        "m2 (2) at http://10.0.0.2:2380 already has the name m2" in plan_steps(goal, build_healthy_view(2))[0]
    )


def test_member_of_previous_instance_at_same_address_is_removed_first() -> None:
    """Otherwise, etcd would mistake the new instance for a member that has lost its data."""
    goal = DesiredState(
        (build_desired_member(1), build_desired_member(2, instance="i-new")),
        (build_desired_member(1), build_desired_member(2)),
    )
    assert plan_steps(goal, build_healthy_view(2)) == ["remove m2 (2)"]


@pytest.mark.parametrize(
    ("view", "reason"),
    [
        (build_view(build_member(1), build_member(2, up=False)), "start m2 (2)"),
        (build_view(build_member(1), build_member(2), build_member(3, up=False)), "m3 (3) is not healthy"),
        (
            build_view(build_member(1), build_member(2), build_member(3, up=False, started=False)),
            "http://10.0.0.3:2380 (3) has not started",
        ),
    ],
)
def test_join_waits_for_unhealthy_members_until_timeout(view: ClusterView, reason: str) -> None:
    goal = build_goal(1, 2, 3, 9, added=3)
    step = plan_reconciliation(
        goal, ObservedState(view, {goal.members[-1].identity: READY_STATUS}), NO_PROGRESS
    ).steps[0]
    assert isinstance(step, Wait)
    assert step.timeout == HEALTH_TIMEOUT_SECONDS
    assert reason in step.reason


@pytest.mark.parametrize(
    ("label", "what_to_do"),
    [
        ("m1 (1)", "run etcd-resize repair, then replace this member"),
        (
            UNKNOWN_MEMBER_LABEL,
            "ETCDCTL_ENDPOINTS=http://10.0.0.1:2379,http://10.0.0.2:2379 etcdctl endpoint hashkv shows",
        ),
    ],
)
def test_corrupt_alarm_refuses_join_and_removal_immediately(label: str, what_to_do: str) -> None:
    view = build_view(build_member(1), build_member(2), alarms=(f"CORRUPT on {label}", "NOSPACE on m1 (1)"))
    for goal in (build_goal(1, 2, 9, added=2), build_goal(1, added=2)):
        (refusal,) = plan_steps(goal, view)
        assert refusal.startswith(
            f"refuse: etcd has raised the alarm CORRUPT on {label}, and refuses all writes: "
        )
        assert what_to_do in refusal


def build_full_member(number: int, **more: bool) -> Member:
    """Build a member with a database of 100 MB."""
    small = build_member(number, **more)
    return replace(small, health=replace(small.health, db_size=100_000_000))


def test_full_cluster_accepts_members() -> None:
    """Members may rejoin after a rollback or a restore. The settings resource refuses to add any others."""
    view = build_view(build_full_member(1), alarms=("NOSPACE on m1 (1)",))
    for quota in (100_000_000, 200_000_000):
        assert plan_steps(build_goal(1, 9, added=1, quota=quota), view)[0] == "tell m9 to join the cluster"


def test_nospace_alarm_is_disarmed_once_when_all_members_have_space() -> None:
    small, large = 100_000_000, 200_000_000
    alarms = ("NOSPACE on m1 (1)",)

    def plan_first_step(
        view: ClusterView, quotas: dict[int, int], progress: Progress = SNAPSHOT_TAKEN
    ) -> str:
        by_address = {f"10.0.0.{number}": quota for number, quota in quotas.items()}
        return [*plan_steps(build_goal(2, 3, added=3, quotas=by_address), view, progress), "done"][0]

    with_the_full_one = build_view(
        build_full_member(1), build_full_member(2), build_full_member(3), alarms=alarms
    )
    assert plan_first_step(with_the_full_one, {1: small, 2: large, 3: large}).startswith(
        "move the leadership from m1"
    )
    without_it = build_view(build_full_member(2), build_full_member(3), alarms=alarms)
    quotas = {2: large, 3: large}
    assert plan_first_step(without_it, quotas) == "disarm the alarm NOSPACE"
    assert plan_first_step(without_it, quotas, replace(SNAPSHOT_TAKEN, disarmed=True)) == "done"
    # m3 is a foreign member, so its quota is unknown.
    assert plan_first_step(without_it, {2: large}) == "done"
    assert plan_first_step(build_view(build_full_member(2), build_full_member(3)), quotas) == "done"
    one_is_down = build_view(
        build_full_member(2), build_full_member(3), build_member(4, up=False), alarms=alarms
    )
    assert plan_first_step(one_is_down, {**quotas, 4: large}) == "done"
    assert (
        plan_first_step(
            build_view(build_full_member(2), build_full_member(3), alarms=(*alarms, "CORRUPT on m2 (2)")),
            quotas,
        )
        == "done"
    )


def test_alarm_of_restored_cluster_is_disarmed_before_members_join() -> None:
    """The snapshot of a full cluster contains the cluster's alarm."""
    view = build_view(build_full_member(1), alarms=("NOSPACE on 7",))
    goal = build_goal(1, 2, 3, added=1, quota=200_000_000, quotas={"10.0.0.1": 200_000_000})
    assert plan_steps(goal, view, status=InstanceStatus()) == ["disarm the alarm NOSPACE"]


def test_member_with_quota_below_database_size_is_refused() -> None:
    """If the member joined, etcd would stop all writes, because a learner's quota applies to the whole cluster."""
    large = replace(build_member(1), health=replace(build_member(1).health, db_size=3_000_000_000))
    view = build_view(large, build_member(2))
    (refusal,) = plan_steps(build_goal(1, 2, 9, added=2, quota=2_147_483_648), view)
    assert "the database has 3000000000 bytes and QuotaBackendBytes is 2147483648" in refusal
    assert "refuse" not in plan_steps(build_goal(1, 2, 9, added=2, quota=3_000_000_001), view)[0]


def test_member_joins_restored_database_that_has_outgrown_the_present_members_too() -> None:
    """Only the next write raises the alarm, so a restored snapshot can lack it."""
    full = replace(build_member(1), health=replace(build_member(1).health, db_size=200_004_096))
    goal = build_goal(1, 9, added=1, quota=200_000_000, quotas={"10.0.0.1": 200_000_000})
    assert "refuse" not in plan_steps(goal, build_view(full))[0]


def test_foreign_learner_is_awaited_without_timeout_once_started() -> None:
    goal = build_goal(1, 9, added=1)
    for started, timeout in ((True, float("inf")), (False, HEALTH_TIMEOUT_SECONDS)):
        view = build_view(build_member(1), build_member(5, learner=True, started=started))
        (step,) = plan_reconciliation(
            goal, ObservedState(view, {goal.members[1].identity: READY_STATUS}), NO_PROGRESS
        ).steps
        assert isinstance(step, Wait)
        assert (step.cause, step.timeout) == ("learner", timeout)


# --- promotion ---


def test_learner_instance_is_protected_before_promotion() -> None:
    view = build_view(build_member(1), build_member(2, learner=True))
    protected = frozenset({"i-1"})
    goal = build_goal(1, 2, added=2, protect=True, protected=protected)
    assert plan_steps(goal, view) == ["protect the instance i-2", "promote m2 (2)"]
    assert plan_steps(replace(goal, protected=protected | {"i-2"}), view) == ["promote m2 (2)"]
    assert plan_steps(replace(goal, protect=False, protected=frozenset()), view) == ["promote m2 (2)"]


def test_the_instance_is_protected_while_the_learner_receives_its_data() -> None:
    goal = build_goal(1, 2, added=2, protect=True, protected=frozenset({"i-1"}))
    view = build_view(build_member(1), build_member(2, learner=True, up=False))
    assert plan_steps(goal, view) == [
        "protect the instance i-2",
        "wait: m2 (2) is not healthy yet: no answer",
    ]
    unstarted = build_view(build_member(1), build_member(2, learner=True, up=False, started=False))
    assert plan_steps(goal, unstarted) == ["start the etcd of m2"]


def test_a_learner_that_does_not_serve_is_waited_for() -> None:
    view = build_view(build_member(1), build_member(2, learner=True, up=False))
    assert plan_steps(build_goal(1, 2, added=2), view) == ["wait: m2 (2) is not healthy yet: no answer"]


@pytest.mark.parametrize(
    ("status", "timeout"),
    [
        (READY_STATUS, float("inf")),
        (InstanceStatus(), HEALTH_TIMEOUT_SECONDS),
        (InstanceStatus(UNKNOWN), HEALTH_TIMEOUT_SECONDS),
    ],
)
def test_data_transfer_has_no_timeout_unless_instance_is_unreachable(
    status: InstanceStatus, timeout: float
) -> None:
    view = build_view(build_member(1), build_member(2, learner=True, up=False))
    goal = build_goal(1, 2, added=2)
    observed = ObservedState(view, {goal.members[1].identity: status})
    (wait,) = plan_reconciliation(goal, observed, NO_PROGRESS).steps
    assert isinstance(wait, Wait)
    assert wait.timeout == timeout


def test_learner_that_never_starts_is_removed_for_retry() -> None:
    view = build_view(build_member(1), build_member(2, learner=True, up=False, started=False))
    goal = build_goal(1, 2, added=2)
    assert plan_steps(goal, view) == ["start the etcd of m2"]
    progress = Progress(started=frozenset({StartEtcd(build_desired_member(2))}))
    assert plan_steps(goal, view, progress) == ["wait: m2 was added, but has not started etcd yet"]
    waited = replace(progress, waited_for="unstarted", waited=LEARNER_START_TIMEOUT_SECONDS)
    assert plan_steps(goal, view, waited) == ["remove http://10.0.0.2:2380 (2)"]


def test_next_join_command_is_sent_early_and_lists_preceding_members() -> None:
    goal = build_goal(1, 2, 3, 4, added=1)
    first, second = (
        JoinCommand(build_desired_member(2), "m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380"),
        JoinCommand(
            build_desired_member(3), "m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380"
        ),
    )
    let_in = [AddLearner(build_desired_member(2).identity), StartEtcd(build_desired_member(2))]
    observed = ObservedState(build_healthy_view(1), {entry.identity: READY_STATUS for entry in goal.members})
    assert [*plan_reconciliation(goal, observed, NO_PROGRESS).steps] == [first, second, *let_in]
    steps = plan_reconciliation(replace(goal, protect=True), observed, NO_PROGRESS).steps
    assert [*steps] == [first, second, *let_in, ProtectInstance("i-2")]
    progress = Progress(accepted_commands=frozenset({first}))
    observed = ObservedState(
        build_healthy_view(1), {entry.identity: AWAITING_ADD_STATUS for entry in goal.members}
    )
    assert [*plan_reconciliation(goal, observed, progress).steps] == [*let_in, second]
    progress = Progress(accepted_commands=frozenset({first, second}))
    assert plan_steps(
        replace(goal, managed_members=goal.members), build_healthy_view(2), progress, AWAITING_ADD_STATUS
    ) == [
        "add m3 as a learner",
        "start the etcd of m3",
        "tell m4 to join the cluster",
    ]


def test_learner_that_never_starts_is_refused_after_three_attempts() -> None:
    tried = Progress(unstarted=(build_peer_url("10.0.0.2"),) * 3)
    status = InstanceStatus(READY, "3.5.16", "no space left on device", disk_free_bytes=10**9)
    assert plan_steps(build_goal(1, 2, added=1), build_healthy_view(1), tried, status) == [
        (
            "refuse: m2 was added 3 times, and its etcd did not start: no space left on device:"
            " check EtcdOptions, the options of etcd in BaseUserData, and VolumeSize"
        )
    ]


def test_removals_wait_for_stabilization_after_join() -> None:
    goal = build_goal(2, 3, added=3, stabilization_seconds=5)
    assert plan_steps(goal, build_healthy_view(3), Progress(joined=True, healthy_for=4)) == [
        "watch the members for 5 s"
    ]
    assert "remove m1 (1)" in plan_steps(goal, build_healthy_view(3), Progress(joined=True, healthy_for=5))


def test_reconciliation_waits_for_unhealthy_member_except_in_rollback() -> None:
    view = build_view(build_member(1, up=False), build_member(2), build_member(3))
    joined = Progress(joined=True)
    assert plan_steps(build_goal(1, 2, 3, added=3), view, joined)[0].startswith("wait: m1 (1) is not healthy")
    assert plan_steps(build_goal(1, 2, 3, added=3, rollback=True), view, joined) == []


# --- replacing a dead member ---


def test_leader_that_does_not_respond_is_removed_after_the_other_dead_members() -> None:
    view = build_view(*(build_member(number, up=number > 2) for number in range(1, 6)))
    goal = build_goal(8, 9, 3, 4, 5, added=5)
    assert plan_steps(goal, view, SNAPSHOT_TAKEN, dead_for=DEAD_MEMBER_SECONDS) == ["remove m2 (2)"]


def test_dead_member_is_not_removed_before_a_replacement_if_the_others_cannot_reach_each_other() -> None:
    leader = build_member(1, up=False)
    links = PeerLinks(("1", "2", "3"), ("2", "3"), broken=(("2", "3"), ("3", "2")))
    view = replace(build_view(leader, build_member(2), build_member(3)), links=links)
    observed = ObservedState(
        view, {build_desired_member(9).identity: READY_STATUS}, unhealthy_seconds={1: DEAD_MEMBER_SECONDS}
    )
    (step,) = plan_reconciliation(build_goal(9, 2, 3, added=3), observed, SNAPSHOT_TAKEN).steps
    assert isinstance(step, Wait)


def test_protection_is_lifted_only_once_the_member_has_left() -> None:
    goal = build_goal(1, added=3, protect=True, protected=frozenset({"i-1", "i-2", "i-3"}))
    assert plan_steps(goal, build_healthy_view(2), SNAPSHOT_TAKEN) == [
        "remove m2 (2)",
        "lift the protection of the instance i-3",
    ]


def test_dead_member_is_removed_after_grace_period_and_snapshot_before_replacement() -> None:
    view = build_view(build_member(1), build_member(2, up=False), build_member(3))
    goal = build_goal(1, 9, 3, added=3)
    assert plan_steps(goal, view) == [
        "wait: m2 (2) is not healthy: if it stays so, it is removed before the others join"
    ]
    assert plan_steps(goal, view, dead_for=DEAD_MEMBER_SECONDS) == ["snapshot from m3 (3)", "remove m2 (2)"]
    progress = Progress(snapshot_taken=True, waited_for="unhealthy")
    assert plan_steps(goal, view, progress, dead_for=DEAD_MEMBER_SECONDS) == ["remove m2 (2)"]


@pytest.mark.parametrize(
    ("view", "reason"),
    [
        (build_view(build_member(1), build_member(2, up=False)), "start m2 (2)"),
        (
            build_view(
                build_member(1),
                build_member(2, up=False),
                build_member(3, up=False),
                build_member(4),
                build_member(5),
            ),
            "m3 (3) is not healthy",
        ),
        (
            build_view(
                build_member(1), build_member(2, up=False), build_member(3), build_member(6, learner=True)
            ),
            "m6 (6) is still a learner",
        ),
        (
            build_view(
                build_member(1), build_member(2, up=False), build_member(3), alarms=("CORRUPT on m1 (1)",)
            ),
            "alarm CORRUPT",
        ),
    ],
)
def test_dead_member_is_kept_if_replacement_could_not_join(view: ClusterView, reason: str) -> None:
    goal = build_goal(1, 3, 4, 5, 9, added=5)
    steps = plan_steps(goal, view, Progress(snapshot_taken=True), dead_for=DEAD_MEMBER_SECONDS)
    assert not steps[0].startswith("remove")
    assert reason in steps[0]


@pytest.mark.parametrize(
    "goal", [build_goal(1, 2, 3, added=4, rollback=True), build_goal(1, 2, 3, 4, added=4)]
)
def test_no_member_is_removed_without_quorum(goal: DesiredState) -> None:
    """etcd would not respond to the removal, so a rollback would hang."""
    learner = build_member(4, learner=True, up=False, started=False)
    waited = Progress(
        started=frozenset({StartEtcd(build_desired_member(4))}),
        waited_for="unstarted",
        waited=LEARNER_START_TIMEOUT_SECONDS,
    )
    assert plan_steps(
        goal, build_view(build_member(1), build_member(2), build_member(3), learner), waited
    ) == ["remove http://10.0.0.4:2380 (4)"]
    (step,) = plan_steps(
        goal,
        build_view(build_member(1), build_member(2, up=False), build_member(3, up=False), learner),
        waited,
    )
    assert step.startswith("wait: as far as the functions can see, the cluster has no quorum")


# --- leaving ---


def test_shrink_takes_snapshot_moves_leadership_once_and_removes_leader_last() -> None:
    assert plan_steps(build_goal(2, 3, added=5), build_healthy_view(5)) == [
        "snapshot from m2 (2)",
        "move the leadership from m1 (1) to m2 (2)",
        "remove m4 (4)",
        "remove m5 (5)",
        "remove m1 (1)",
    ]


def test_leadership_moves_to_member_with_highest_applied_index() -> None:
    view = build_view(build_member(1), build_member(2, applied=1), build_member(3))
    assert (
        plan_steps(build_goal(2, 3, added=3), view, SNAPSHOT_TAKEN)[0]
        == "move the leadership from m1 (1) to m3 (3)"
    )


def test_foreign_members_are_not_removed() -> None:
    assert plan_steps(build_goal(4, added=0), build_healthy_view(4))[0].startswith(
        "refuse: m4 (4) already has the address"
    )
    own = DesiredState((build_desired_member(4),), (build_desired_member(4), build_desired_member(3)))
    assert plan_steps(own, build_healthy_view(4), SNAPSHOT_TAKEN) == ["remove m3 (3)"]


def test_no_member_is_removed_while_remaining_member_is_down() -> None:
    view = build_view(
        build_member(1), build_member(2, up=False), build_member(3), build_member(4), build_member(5)
    )
    assert plan_steps(build_goal(1, 2, 3, added=5), view) == ["wait: m2 (2) is not healthy"]


def test_rollback_removes_new_member_although_remaining_member_is_down() -> None:
    view = build_view(build_member(1, up=False), build_member(2), build_member(3), build_member(4))
    assert plan_steps(build_goal(1, 2, 3, added=4, rollback=True), view, SNAPSHOT_TAKEN) == ["remove m4 (4)"]
    lost = build_view(build_member(1, up=False), build_member(2), build_member(3))
    assert plan_steps(build_goal(1, 2, added=3, rollback=True), lost, SNAPSHOT_TAKEN)[0].startswith(
        "wait: without m3 (3) the cluster would have no quorum: 1 of 2"
    )


def test_dead_member_does_not_block_shrink_and_is_removed_first() -> None:
    view = build_view(
        build_member(1), build_member(2), build_member(3, up=False), build_member(4), build_member(5)
    )
    assert plan_steps(build_goal(1, 2, 5, added=5), view, SNAPSHOT_TAKEN) == [
        "remove m3 (3)",
        "remove m4 (4)",
    ]


def test_shrink_checks_quorum_for_each_removal() -> None:
    view = build_view(
        build_member(1),
        build_member(2),
        build_member(3, up=False),
        build_member(4, up=False),
        build_member(5),
    )
    assert plan_steps(build_goal(1, 2, added=5), view, SNAPSHOT_TAKEN) == [
        "remove m3 (3)",
        "remove m4 (4)",
        "remove m5 (5)",
    ]
    going_down = build_view(
        build_member(1), build_member(2), *(build_member(number, up=False) for number in (3, 4, 5))
    )
    (refusal,) = plan_steps(build_goal(1, 2, added=5), replace(going_down, has_quorum=True), SNAPSHOT_TAKEN)
    assert refusal.startswith(
        "wait: without m3 (3) the cluster would have no quorum: 2 of 4 voting members would answer,"
        " and 3 must; start m4"
    )
    lost = build_view(build_member(1), build_member(2, up=False), build_member(3, up=False))
    assert plan_steps(build_goal(1, added=3), lost)[0].startswith(
        "wait: as far as the functions can see, the cluster has no quorum"
    )


def test_the_last_voter_is_never_removed() -> None:
    assert plan_steps(build_goal(added=1), build_healthy_view(1)) == [
        "refuse: no voting member would be left, and the last one is never removed: keep at least one member"
    ]


def test_instances_of_removed_members_are_unprotected() -> None:
    goal = build_goal(1, added=2, protected=frozenset({"i-1", "i-2"}), protect=True)
    assert plan_steps(goal, build_healthy_view(1)) == ["lift the protection of the instance i-2"]
    assert plan_steps(goal, build_healthy_view(1), Progress(unprotected=frozenset({"i-2"}))) == []


def test_no_instance_is_unprotected_without_quorum() -> None:
    """Without a quorum, a member may return a stale member list."""
    goal = build_goal(1, 2, added=3, protected=frozenset({"i-1", "i-2", "i-3"}), protect=True)
    assert plan_steps(goal, build_view(build_member(1), build_member(2, up=False))) == [
        "wait: the cluster has no quorum: 1 of 2 voting members answer, and 2 must; start m2 (2)"
    ]


def test_protection_setting_applies_to_all_remaining_members() -> None:
    on = build_goal(1, 2, added=2, protect=True, protected=frozenset({"i-1"}))
    assert list(map(str, plan_instance_protection_changes(on, NO_PROGRESS))) == ["protect the instance i-2"]
    off = replace(on, protect=False)
    assert list(map(str, plan_instance_protection_changes(off, NO_PROGRESS))) == [
        "lift the protection of the instance i-1"
    ]


# --- new members that fail ---


def test_externally_removed_new_member_gets_join_command_again() -> None:
    goal = build_goal(1, 2, added=2)
    statuses = {goal.members[1].identity: replace(READY_STATUS, joined=True)}
    observed = ObservedState(build_view(build_member(1)), statuses)
    command, *_ = plan_reconciliation(goal, observed, NO_PROGRESS).steps
    assert isinstance(command, JoinCommand)
    waiting = Progress(
        accepted_commands=frozenset({command}), waited_for="unreachable", waited=LEARNER_START_TIMEOUT_SECONDS
    )
    assert plan_reconciliation(goal, observed, waiting).steps == (command,)


def test_crash_looping_new_member_fails_update_early() -> None:
    goal = build_goal(1, 2, added=2)
    newcomer = goal.members[1].identity
    for learner in (build_member(2, started=False, learner=True), build_member(2, up=False, learner=True)):
        view = build_view(build_member(1), learner)
        status = replace(
            READY_STATUS, joined=True, exit_count=MAX_ETCD_EXITS - 1, last_message="out of memory"
        )
        assert isinstance(
            plan_reconciliation(goal, ObservedState(view, {newcomer: status}), NO_PROGRESS).steps[0], Wait
        )
        status = replace(status, exit_count=MAX_ETCD_EXITS)
        (step,) = plan_reconciliation(goal, ObservedState(view, {newcomer: status}), NO_PROGRESS).steps
        assert isinstance(step, Refuse)
        assert step.reason == "m2 has joined, but its etcd stopped 3 times: out of memory"


@pytest.mark.parametrize(
    ("evidence", "cause", "remedy"),
    [
        ({"memory_kills": 6}, "the kernel has killed etcd 6 times", "an InstanceType that has more memory"),
        ({"disk_free_bytes": 0}, "its disk is full", "increase VolumeSize"),
        ({}, "the cause is unknown", "etcd-resize logs m2"),
    ],
)
def test_crashing_learner_is_refused_with_the_evidence_instead_of_the_error_from_before_it_was_added(
    evidence: dict[str, Any], cause: str, remedy: str
) -> None:
    error = "error validating peerURLs: member count is unequal"
    status = replace(
        READY_STATUS,
        joined=True,
        exit_count=MAX_ETCD_EXITS,
        last_message=error,
        fatal_error=error,
        **evidence,
    )
    view = build_view(build_member(1), build_member(2, up=False, learner=True))
    (refusal,) = plan_steps(build_goal(1, 2, added=2), view, status=status)
    assert refusal.startswith(f"refuse: m2 has joined, but its etcd stopped 3 times: {cause}")
    assert remedy in refusal
    assert "unequal" not in refusal


def test_learner_of_3_6_is_promoted_among_older_members_only_after_probation() -> None:
    """The leader's next v2 API request could crash the new voter, costing a single-member cluster its quorum."""
    learner = build_member(2, learner=True)
    view = build_view(build_member(1), replace(learner, health=replace(learner.health, version="3.6.17")))
    goal, waited = (
        build_goal(1, 2, added=2),
        Progress(waited_for="probation", waited_for_member=2, waited=PROBATION_SECONDS),
    )
    for early in (
        NO_PROGRESS,
        replace(waited, waited=0.5),
        replace(waited, waited_for="not serving"),
        replace(waited, waited_for_member=3),
    ):
        assert plan_steps(goal, view, early) == ["wait: m2 (2) must be healthy before it votes"]
    assert (
        plan_steps(goal, view, waited)
        == plan_steps(goal, build_view(build_member(1), learner))
        == ["promote m2 (2)"]
    )


def test_learner_that_crashes_on_v2_keys_is_removed_and_refusal_names_setting() -> None:
    goal = build_goal(1, 2, added=2)
    dead = replace(READY_STATUS, last_message="detected disallowed custom content in v2store", joined=True)
    assert plan_steps(
        goal, build_view(build_member(1), build_member(2, learner=True, up=False)), status=dead
    ) == ["remove m2 (2)"]
    (refusal,) = plan_steps(goal, build_healthy_view(1), status=dead)
    assert refusal.startswith("refuse: m2 cannot join: the cluster has old keys of the v2 API")
    assert refusal.endswith(f"set {SKIP_CHECK_SETTING} in BaseUserData, which loses them for good")


def test_resize_does_not_end_with_a_protected_instance_if_an_election_follows_the_last_removal() -> None:
    target = build_goal(1, 2, added=3, protect=True, protected=frozenset({"i-1", "i-2", "i-3"}))
    electing = build_view(build_member(1), build_member(2, up=False))
    (wait,) = plan_reconciliation(target, ObservedState(electing, {}), SNAPSHOT_TAKEN).steps
    assert isinstance(wait, Wait)
    (step,) = plan_reconciliation(target, ObservedState(build_healthy_view(2), {}), SNAPSHOT_TAKEN).steps
    assert str(step) == "lift the protection of the instance i-3"


# --- pending reboots ---


def test_rollback_does_not_wait_for_a_pending_reboot() -> None:
    status = replace(READY_STATUS, pending_shutdown="reboot", shutdown_seconds=10)
    goal = build_goal(1, 2, added=1, rollback=True)

    assert plan_steps(goal, build_healthy_view(1), status=status)[0] == "tell m2 to join the cluster"


@pytest.mark.parametrize("seconds", [None, -500], ids=["not scheduled", "overdue"])
def test_replacement_of_a_lost_member_stops_waiting_for_a_reboot_that_does_not_come(
    seconds: int | None,
) -> None:
    status = replace(READY_STATUS, pending_shutdown="reboot", shutdown_seconds=seconds)
    goal = replace(build_goal(1, 2, 3, added=1, ready_timeout=600), previous_size=3)
    started = Progress(started=frozenset({StartEtcd(goal.members[1])}))

    def plan_first_step(progress: Progress) -> str:
        return plan_steps(goal, build_healthy_view(1), progress, status)[0]

    assert plan_first_step(NO_PROGRESS).startswith("wait: m2 cannot join before its pending reboot;")
    assert plan_first_step(Progress(waited_for="instances", waited=421)) == "tell m2 to join the cluster"
    assert plan_first_step(started) == "tell m2 to join the cluster"
