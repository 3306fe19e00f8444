"""Every rule for the plan of a resize, and its message. A plan is made from values alone, without etcd or AWS."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import ANY

import pytest

from etcd_resize.errors import REASON_LIMIT
from etcd_resize.model.membership import (
    UNKNOWN,
    ClusterView,
    DesiredMember,
    Health,
    Identity,
    Member,
    client_url,
    peer_url,
    quorum,
)
from etcd_resize.model.plan import AddLearner, Order, Protect, Refuse, StartEtcd, Wait
from etcd_resize.model.specs import FAILED, INSTALLING, READY, InstanceStatus
from etcd_resize.planning.resize import (
    DEATH_SECONDS,
    ENDS,
    UNSTARTED_SECONDS,
    Desired,
    Observed,
    plan_last_snapshot,
    plan_list,
    plan_protection,
)
from etcd_resize.planning.rules import HEALTH_PATIENCE, Progress
from etcd_resize.planning.v2_api import PROBATION_SECONDS, SKIP_CHECK

FRESH = Progress()
SAVED = Progress(snapshot_taken=True)
IS_READY = InstanceStatus(READY, "3.5.16")
KNOCKS = InstanceStatus(READY, "3.5.16", "error validating peerURLs: member count is unequal")


def member(
    number: int, *, up: bool = True, learner: bool = False, started: bool = True, applied: int = 9
) -> Member:
    """``m<number>`` at 10.0.0.<number>. The leader is m1."""
    address = f"10.0.0.{number}"
    return Member(
        id=number,
        name=f"m{number}" if started else "",
        peer_urls=(peer_url(address),),
        client_urls=(client_url(address),) if started else (),
        is_learner=learner,
        health=Health(serving=up, reachable=up, leader=1, applied=applied, version="3.5.16"),
    )


def cluster(*members: Member, alarms: tuple[str, ...] = ()) -> ClusterView:
    voters = [member for member in members if not member.is_learner]
    up = [voter for voter in voters if voter.health.serving]
    return ClusterView(7, members, has_quorum=len(up) >= quorum(len(voters)), alarms=alarms)


def healthy(size: int) -> ClusterView:
    return cluster(*(member(number) for number in range(1, size + 1)))


def listed(number: int, name: str = "", instance: str = "") -> DesiredMember:
    """``m<number>`` at 10.0.0.<number>, on an instance of that number."""
    identity = Identity("etcd", name or f"m{number}", f"10.0.0.{number}")
    return DesiredMember(identity, instance or f"i-{number}")


def target(*numbers: int, added: int = 0, **options: object) -> Desired:
    """The members that the stack wants. The function has added those with the numbers 1 to ``ours``."""
    members = tuple(listed(number) for number in range(1, added + 1))
    return Desired(tuple(map(listed, numbers)), members, before=added, **options)  # type: ignore[arg-type]


def plan(
    goal: Desired, view: ClusterView | None, progress: Progress = FRESH, status: InstanceStatus = IS_READY
) -> list[str]:
    """The steps of the plan. ``said``: the status of all new instances."""
    observed = Observed(view, dict.fromkeys((entry.identity for entry in goal.listed), status))
    return [str(step) for step in plan_list(goal, observed, progress).steps]


# --- the quorum ---


def test_quorum_is_a_majority() -> None:
    assert [quorum(voters) for voters in range(1, 8)] == [1, 2, 2, 3, 3, 4, 4]


# --- the instances ---


def test_the_cluster_is_not_touched_before_all_new_instances_are_ready_and_one_that_failed_ends_it() -> None:
    goal = target(1, 2, 3, added=1, patience=600)
    two, three = (entry.identity for entry in goal.listed[1:])

    def step(*statuses: InstanceStatus, progress: Progress = FRESH) -> object:
        observed = Observed(healthy(1), dict(zip((two, three), statuses, strict=True)))
        (only,) = plan_list(goal, observed, progress).steps
        return only

    order = step(IS_READY, InstanceStatus(INSTALLING))
    assert isinstance(order, Order)
    assert str(order) == "tell m2 to join the cluster", "so it has reached the others when m3 is ready"
    ordered = Progress(ordered=frozenset({order}))
    assert step(IS_READY, InstanceStatus(INSTALLING), progress=ordered) == Wait(
        "instances", "m3 is still installing etcd", 600, remedy=ANY
    )
    assert str(step(IS_READY, InstanceStatus(FAILED, words="E: none"))).startswith("refuse: ")
    assert step(InstanceStatus(INSTALLING), InstanceStatus()) == Wait(
        "instances", "m2 is still installing etcd; m3 does not answer yet", 600, remedy=ANY
    )
    assert str(step(InstanceStatus(INSTALLING), InstanceStatus(FAILED, words="E: no such package"))) == (
        "refuse: m3 could not install etcd: E: no such package: correct BaseUserData,"
        " the image, EtcdVersion or EtcdRelease"
    )


def test_the_first_of_the_list_starts_a_cluster_and_is_told_so_once() -> None:
    goal = target(1, 2)
    assert plan(goal, None) == ["tell m1 to start the cluster"]
    progress = Progress(ordered=frozenset({Order(goal.listed[0], "m1=http://10.0.0.1:2380", "new")}))
    assert plan(goal, None, progress) == ["wait: m1 has not started etcd yet: it has logged nothing"]


def test_a_release_that_is_too_new_is_refused_before_it_joins() -> None:
    assert plan(target(1, 9, added=1), healthy(1), status=InstanceStatus(READY, "3.6.5")) == [
        (
            "refuse: m9 cannot join: etcd 3.6.5 beside 3.5.16 could bring removed members back:"
            " replace all members with 3.5.36 first"
        )
    ]


# --- joining ---


@pytest.mark.parametrize("size", range(1, 7))
def test_a_new_member_is_told_first_and_then_added_as_a_learner(size: int) -> None:
    goal = target(*range(1, size + 1), 9, added=size)
    assert plan(goal, healthy(size)) == [
        "tell m9 to join the cluster",
        "add http://10.0.0.9:2380 as a learner",
        "start the etcd of m9",
    ]


def test_it_is_added_only_when_its_etcd_has_reached_the_others() -> None:
    goal = target(1, 9, added=1)
    (order, add, _) = plan_list(goal, Observed(healthy(1), {goal.listed[1].identity: IS_READY}), FRESH).steps
    assert order == Order(goal.listed[1], "m1=http://10.0.0.1:2380,m9=http://10.0.0.9:2380")
    assert isinstance(add, AddLearner)
    progress = Progress(ordered=frozenset({order}))
    assert plan(goal, healthy(1), progress) == [
        "wait: m9 cannot reach the other members: its etcd has logged nothing"
    ]
    assert plan(goal, healthy(1), progress, KNOCKS)[0] == "add http://10.0.0.9:2380 as a learner"


def test_names_that_two_have_or_that_an_instance_does_not_take_give_way_to_ids() -> None:
    odd = replace(member(3), name="my etcd\nX=1")
    goal = Desired((listed(1), listed(9, "m2")), (listed(1), listed(2)))
    view = cluster(member(1), member(2), odd)
    order, *_ = plan_list(goal, Observed(view, {goal.listed[1].identity: IS_READY}), FRESH).steps
    assert isinstance(order, Order)
    assert order.initial_cluster == (
        "m2-2=http://10.0.0.2:2380,3=http://10.0.0.3:2380,m1=http://10.0.0.1:2380,m2=http://10.0.0.9:2380"
    )


def test_what_somebody_else_has_registered_is_refused() -> None:
    assert plan(target(1, 2, added=1), healthy(2)) == [
        (
            "refuse: m2 (2) already has the address http://10.0.0.2:2380, and is not of this stack:"
            " remove that member first"
        )
    ]
    goal = Desired((listed(1), listed(9, "m2")), (listed(1),))
    assert "m2 (2) at http://10.0.0.2:2380 already has the name m2" in plan(goal, healthy(2))[0]


def test_the_member_of_an_earlier_instance_with_the_same_address_makes_room() -> None:
    """Otherwise, etcd would take the new instance for a member that has lost its data."""
    goal = Desired((listed(1), listed(2, instance="i-new")), (listed(1), listed(2)))
    assert plan(goal, healthy(2)) == ["remove m2 (2)"]


@pytest.mark.parametrize(
    ("view", "reason"),
    [
        (cluster(member(1), member(2, up=False)), "start m2 (2)"),
        (cluster(member(1), member(2), member(3, up=False)), "m3 (3) is not healthy"),
        (
            cluster(member(1), member(2), member(3, up=False, started=False)),
            "http://10.0.0.3:2380 (3) has not started",
        ),
    ],
)
def test_a_join_waits_for_what_may_pass_and_no_longer(view: ClusterView, reason: str) -> None:
    goal = target(1, 2, 3, 9, added=3)
    step = plan_list(goal, Observed(view, {goal.listed[-1].identity: IS_READY}), FRESH).steps[0]
    assert isinstance(step, Wait)
    assert step.patience == HEALTH_PATIENCE
    assert reason in step.reason
    assert len(step.reason) <= REASON_LIMIT


@pytest.mark.parametrize(
    ("label", "what_to_do"),
    [
        ("m1 (1)", "run etcd-resize repair, then replace this member"),
        (UNKNOWN, "etcdctl endpoint hashkv --cluster shows whose data differ"),
    ],
)
def test_damaged_data_refuses_a_join_and_a_leave_at_once(label: str, what_to_do: str) -> None:
    view = cluster(member(1), member(2), alarms=(f"CORRUPT on {label}", "NOSPACE on m1 (1)"))
    for goal in (target(1, 2, 9, added=2), target(1, added=2)):
        (refusal,) = plan(goal, view)
        assert refusal.startswith(
            f"refuse: etcd has raised the alarm CORRUPT on {label}, and refuses all writes: "
        )
        assert what_to_do in refusal
        assert len(refusal) <= REASON_LIMIT


def full(number: int, **more: bool) -> Member:
    """A member with a database of 100 MB."""
    small = member(number, **more)
    return replace(small, health=replace(small.health, db_size=100_000_000))


def test_a_full_cluster_takes_members() -> None:
    """They may come back after a rollback or a restore. ``Settings`` refuses to add others."""
    view = cluster(full(1), alarms=("NOSPACE on m1 (1)",))
    for quota in (100_000_000, 200_000_000):
        assert plan(target(1, 9, added=1, quota=quota), view)[0] == "tell m9 to join the cluster"


def test_the_alarm_is_disarmed_as_soon_as_every_member_has_room_and_once() -> None:
    small, large = 100_000_000, 200_000_000
    alarms = ("NOSPACE on m1 (1)",)

    def first(view: ClusterView, quotas: dict[int, int], progress: Progress = SAVED) -> str:
        by_address = {f"10.0.0.{number}": quota for number, quota in quotas.items()}
        return [*plan(target(2, 3, added=3, quotas=by_address), view, progress), "done"][0]

    with_the_full_one = cluster(full(1), full(2), full(3), alarms=alarms)
    assert first(with_the_full_one, {1: small, 2: large, 3: large}).startswith("move the leadership from m1")
    without_it = cluster(full(2), full(3), alarms=alarms)
    quotas = {2: large, 3: large}
    assert first(without_it, quotas) == "disarm the alarm NOSPACE"
    assert first(without_it, quotas, replace(SAVED, disarmed=True)) == "done"
    assert first(without_it, {2: large}) == "done"  # somebody else has added m3, so its quota is not known
    assert first(cluster(full(2), full(3)), quotas) == "done"
    one_is_down = cluster(full(2), full(3), member(4, up=False), alarms=alarms)
    assert first(one_is_down, {**quotas, 4: large}) == "done"
    assert first(cluster(full(2), full(3), alarms=(*alarms, "CORRUPT on m2 (2)")), quotas) == "done"


def test_before_anybody_joins_a_restored_cluster_takes_writes_again() -> None:
    """A snapshot of a full cluster has the cluster's alarm in it."""
    view = cluster(full(1), alarms=("NOSPACE on 7",))
    goal = target(1, 2, 3, added=1, quota=200_000_000, quotas={"10.0.0.1": 200_000_000})
    assert plan(goal, view, status=InstanceStatus()) == ["disarm the alarm NOSPACE"]


def test_a_database_that_is_larger_than_the_new_member_s_quota_is_refused_before_it_joins() -> None:
    """If it joined, etcd would stop all writes: a learner's quota counts for the whole cluster."""
    large = replace(member(1), health=replace(member(1).health, db_size=3_000_000_000))
    view = cluster(large, member(2))
    (refusal,) = plan(target(1, 2, 9, added=2, quota=2_147_483_648), view)
    assert "the database has 3000000000 bytes and QuotaBackendBytes is 2147483648" in refusal
    assert "refuse" not in plan(target(1, 2, 9, added=2, quota=3_000_000_001), view)[0]


def test_the_learner_of_others_is_waited_for_if_it_makes_progress() -> None:
    goal = target(1, 9, added=1)
    for started, patience in ((True, float("inf")), (False, HEALTH_PATIENCE)):
        view = cluster(member(1), member(5, learner=True, started=started))
        (step,) = plan_list(goal, Observed(view, {goal.listed[1].identity: IS_READY}), FRESH).steps
        assert isinstance(step, Wait)
        assert (step.cause, step.patience) == ("learner", patience)


# --- promotion ---


def test_the_instance_of_a_learner_is_protected_right_before_it_gets_its_vote() -> None:
    view = cluster(member(1), member(2, learner=True))
    protected = frozenset({"i-1"})
    goal = target(1, 2, added=2, protect=True, protected=protected)
    assert plan(goal, view) == ["protect the instance i-2", "promote m2 (2)"]
    assert plan(replace(goal, protected=protected | {"i-2"}), view) == ["promote m2 (2)"]
    assert plan(replace(goal, protect=False, protected=frozenset()), view) == ["promote m2 (2)"]


def test_the_instance_is_protected_while_the_learner_receives_its_data() -> None:
    goal = target(1, 2, added=2, protect=True, protected=frozenset({"i-1"}))
    view = cluster(member(1), member(2, learner=True, up=False))
    assert plan(goal, view) == [
        "protect the instance i-2",
        "wait: m2 (2) is not healthy yet: no answer",
    ]
    unstarted = cluster(member(1), member(2, learner=True, up=False, started=False))
    assert plan(goal, unstarted) == ["start the etcd of m2"]


def test_a_learner_that_does_not_serve_is_waited_for() -> None:
    view = cluster(member(1), member(2, learner=True, up=False))
    assert plan(target(1, 2, added=2), view) == ["wait: m2 (2) is not healthy yet: no answer"]


@pytest.mark.parametrize(
    ("status", "patience"), [(IS_READY, float("inf")), (InstanceStatus(), HEALTH_PATIENCE)]
)
def test_a_learner_may_take_long_for_its_data_but_not_once_its_instance_is_silent(
    status: InstanceStatus, patience: float
) -> None:
    view = cluster(member(1), member(2, learner=True, up=False))
    goal = target(1, 2, added=2)
    observed = Observed(view, {goal.listed[1].identity: status})
    (wait,) = plan_list(goal, observed, FRESH).steps
    assert isinstance(wait, Wait)
    assert wait.patience == patience


def test_one_that_never_starts_is_taken_out_and_told_again() -> None:
    view = cluster(member(1), member(2, learner=True, up=False, started=False))
    goal = target(1, 2, added=2)
    assert plan(goal, view) == ["start the etcd of m2"]
    progress = Progress(started=frozenset({StartEtcd(listed(2))}))
    assert plan(goal, view, progress) == ["wait: m2 was added, but has not started etcd yet"]
    waited = replace(progress, waited_for="unstarted", waited=UNSTARTED_SECONDS)
    assert plan(goal, view, waited) == ["remove http://10.0.0.2:2380 (2)"]


def test_the_next_one_is_told_in_time_and_each_is_told_of_those_before_it() -> None:
    goal = target(1, 2, 3, 4, added=1)
    first, second = (
        Order(listed(2), "m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380"),
        Order(listed(3), "m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380"),
    )
    let_in = [AddLearner(listed(2).identity), StartEtcd(listed(2))]
    observed = Observed(healthy(1), {entry.identity: IS_READY for entry in goal.listed})
    assert [*plan_list(goal, observed, FRESH).steps] == [first, second, *let_in]
    steps = plan_list(replace(goal, protect=True), observed, FRESH).steps
    assert [*steps] == [first, second, *let_in, Protect("i-2")]
    progress = Progress(ordered=frozenset({first}))
    observed = Observed(healthy(1), {entry.identity: KNOCKS for entry in goal.listed})
    assert [*plan_list(goal, observed, progress).steps] == [*let_in, second]
    progress = Progress(ordered=frozenset({first, second}))
    assert plan(replace(goal, own_members=goal.listed), healthy(2), progress, KNOCKS) == [
        "add http://10.0.0.3:2380 as a learner",
        "start the etcd of m3",
        "tell m4 to join the cluster",
    ]


def test_one_that_never_starts_is_added_three_times() -> None:
    tried = Progress(unstarted=(peer_url("10.0.0.2"),) * 3)
    status = InstanceStatus(READY, "3.5.16", "no space left on device")
    assert plan(target(1, 2, added=1), healthy(1), tried, status) == [
        (
            "refuse: m2 was added 3 times, and its etcd did not start: no space left on device:"
            " check the options of etcd in BaseUserData, and VolumeSize"
        )
    ]


def test_who_has_joined_must_stay_healthy_for_a_while_before_anybody_leaves() -> None:
    goal = target(2, 3, added=3, stabilization=5)
    assert plan(goal, healthy(3), Progress(joined=True, healthy_for=4)) == ["watch the members for 5 s"]
    assert "remove m1 (1)" in plan(goal, healthy(3), Progress(joined=True, healthy_for=5))


def test_a_list_is_not_true_while_one_of_it_is_down_however_short_all_are_watched() -> None:
    view = cluster(member(1, up=False), member(2), member(3))
    joined = Progress(joined=True)
    assert plan(target(1, 2, 3, added=3), view, joined)[0].startswith("wait: m1 (1) is not healthy")
    assert plan(target(1, 2, 3, added=3, rollback=True), view, joined) == []


# --- replacing a dead member ---


def test_a_dead_one_is_given_time_then_saved_and_removed_and_only_then_replaced() -> None:
    view = cluster(member(1), member(2, up=False), member(3))
    goal = target(1, 9, 3, added=3)
    assert plan(goal, view) == [
        "wait: m2 (2) is not healthy: if it stays so, it is removed before the others join"
    ]
    waited = Progress(waited_for="dead", waited=DEATH_SECONDS)
    assert plan(goal, view, waited) == ["snapshot from m3 (3)", "remove m2 (2)"]
    assert plan(goal, view, replace(waited, snapshot_taken=True)) == ["remove m2 (2)"]
    assert plan(goal, view, replace(waited, waited_for="unhealthy"))[0].startswith("wait: ")


@pytest.mark.parametrize(
    ("view", "reason"),
    [
        (cluster(member(1), member(2, up=False)), "start m2 (2)"),
        (
            cluster(member(1), member(2, up=False), member(3, up=False), member(4), member(5)),
            "m3 (3) is not healthy: start it again or replace it",
        ),
        (
            cluster(member(1), member(2, up=False), member(3), member(6, learner=True)),
            "m6 (6) is still a learner",
        ),
        (cluster(member(1), member(2, up=False), member(3), alarms=("CORRUPT on m1 (1)",)), "alarm CORRUPT"),
    ],
)
def test_a_dead_one_stays_if_nobody_could_join_without_it(view: ClusterView, reason: str) -> None:
    waited = Progress(waited_for="dead", waited=DEATH_SECONDS, snapshot_taken=True)
    steps = plan(target(1, 3, 4, 5, 9, added=5), view, waited)
    assert not steps[0].startswith("remove")
    assert reason in steps[0]


@pytest.mark.parametrize("goal", [target(1, 2, 3, added=4, rollback=True), target(1, 2, 3, 4, added=4)])
def test_nobody_is_removed_without_a_quorum(goal: Desired) -> None:
    """etcd would not answer, and a rollback would hang."""
    learner = member(4, learner=True, up=False, started=False)
    waited = Progress(
        started=frozenset({StartEtcd(listed(4))}), waited_for="unstarted", waited=UNSTARTED_SECONDS
    )
    assert plan(goal, cluster(member(1), member(2), member(3), learner), waited) == [
        "remove http://10.0.0.4:2380 (4)"
    ]
    (step,) = plan(goal, cluster(member(1), member(2, up=False), member(3, up=False), learner), waited)
    assert step.startswith("wait: the cluster has no quorum")


# --- leaving ---


def test_those_who_leave_do_so_after_a_snapshot_and_the_leader_last_after_handing_over_once() -> None:
    assert plan(target(2, 3, added=5), healthy(5)) == [
        "snapshot from m2 (2)",
        "move the leadership from m1 (1) to m2 (2)",
        "remove m4 (4)",
        "remove m5 (5)",
        "remove m1 (1)",
    ]


def test_the_leadership_goes_to_the_one_that_has_applied_most() -> None:
    view = cluster(member(1), member(2, applied=1), member(3))
    assert plan(target(2, 3, added=3), view, SAVED)[0] == "move the leadership from m1 (1) to m3 (3)"


def test_members_that_the_function_has_not_let_in_stay() -> None:
    assert plan(target(4, added=0), healthy(4))[0].startswith("refuse: m4 (4) already has the address")
    own = Desired((listed(4),), (listed(4), listed(3)))
    assert plan(own, healthy(4), SAVED) == ["remove m3 (3)"]


def test_nobody_leaves_while_one_that_stays_is_down() -> None:
    view = cluster(member(1), member(2, up=False), member(3), member(4), member(5))
    assert plan(target(1, 2, 3, added=5), view) == [
        "wait: m2 (2) is not healthy: start it again or replace it, then deploy again"
    ]


def test_a_rollback_takes_out_who_has_come_though_one_that_stays_is_down() -> None:
    view = cluster(member(1, up=False), member(2), member(3), member(4))
    assert plan(target(1, 2, 3, added=4, rollback=True), view, SAVED) == ["remove m4 (4)"]
    lost = cluster(member(1, up=False), member(2), member(3))
    assert plan(target(1, 2, added=3, rollback=True), lost, SAVED)[0].startswith(
        "wait: without m3 (3) the cluster would have no quorum: 1 of 2"
    )


def test_a_dead_one_that_leaves_is_no_obstacle_and_goes_first() -> None:
    view = cluster(member(1), member(2), member(3, up=False), member(4), member(5))
    assert plan(target(1, 2, 5, added=5), view, SAVED) == ["remove m3 (3)", "remove m4 (4)"]


def test_a_shrink_is_walked_through_removal_by_removal() -> None:
    view = cluster(member(1), member(2), member(3, up=False), member(4, up=False), member(5))
    assert plan(target(1, 2, added=5), view, SAVED) == ["remove m3 (3)", "remove m4 (4)", "remove m5 (5)"]
    going_down = cluster(member(1), member(2), *(member(number, up=False) for number in (3, 4, 5)))
    (refusal,) = plan(target(1, 2, added=5), replace(going_down, has_quorum=True), SAVED)
    assert refusal.startswith(
        "wait: without m3 (3) the cluster would have no quorum: 2 of 4 voting members would answer,"
        " and 3 must; start m4"
    )
    lost = cluster(member(1), member(2, up=False), member(3, up=False))
    assert plan(target(1, added=3), lost)[0].startswith("wait: the cluster has no quorum")


def test_the_last_voter_is_never_removed() -> None:
    assert plan(target(added=1), healthy(1)) == [
        "refuse: no voting member would be left, and the last one is never removed: delete the stack instead"
    ]


def test_the_instances_of_those_who_are_out_may_go() -> None:
    goal = target(1, added=2, protected=frozenset({"i-1", "i-2"}), protect=True)
    assert plan(goal, healthy(1)) == ["lift the protection of the instance i-2"]
    assert plan(goal, healthy(1), Progress(released=frozenset({"i-2"}))) == []


def test_without_a_quorum_nobody_counts_as_out() -> None:
    """Without a quorum, a member may give an old list of members."""
    goal = target(1, 2, added=3, protected=frozenset({"i-1", "i-2", "i-3"}), protect=True)
    assert plan(goal, cluster(member(1), member(2, up=False))) == []


def test_protection_is_turned_on_and_off_for_all_that_stay() -> None:
    on = target(1, 2, added=2, protect=True, protected=frozenset({"i-1"}))
    assert list(map(str, plan_protection(on, FRESH))) == ["protect the instance i-2"]
    off = replace(on, protect=False)
    assert list(map(str, plan_protection(off, FRESH))) == ["lift the protection of the instance i-1"]


# --- the last snapshot, and new members that fail ---


def test_the_last_snapshot_is_waited_for_while_a_leader_can_be_elected() -> None:
    assert str(plan_last_snapshot(healthy(3), FRESH)) == "take the last snapshot: snapshot from m2 (2)"
    assert str(plan_last_snapshot(healthy(3), SAVED)) == "take the last snapshot: done"
    electing = replace(healthy(3), has_quorum=False)
    broken = cluster(member(1), member(2, up=False))
    for view, patience in ((electing, float("inf")), (broken, HEALTH_PATIENCE)):
        (step,) = plan_last_snapshot(view, FRESH).steps
        assert isinstance(step, Wait)
        assert step.patience == patience


def test_a_newcomer_whose_member_somebody_has_removed_is_told_again() -> None:
    goal = target(1, 2, added=2)
    statuses = {goal.listed[1].identity: replace(IS_READY, joined=True)}
    observed = Observed(cluster(member(1)), statuses)
    order, *_ = plan_list(goal, observed, FRESH).steps
    assert isinstance(order, Order)
    waiting = Progress(ordered=frozenset({order}), waited_for="unreachable", waited=UNSTARTED_SECONDS)
    assert plan_list(goal, observed, waiting).steps == (order,)


def test_a_newcomer_whose_etcd_ends_again_and_again_fails_the_update_soon() -> None:
    goal = target(1, 2, added=2)
    newcomer = goal.listed[1].identity
    for learner in (member(2, started=False, learner=True), member(2, up=False, learner=True)):
        view = cluster(member(1), learner)
        status = replace(IS_READY, joined=True, ends=ENDS - 1, words="out of memory")
        assert isinstance(plan_list(goal, Observed(view, {newcomer: status}), FRESH).steps[0], Wait)
        status = replace(status, ends=ENDS)
        (step,) = plan_list(goal, Observed(view, {newcomer: status}), FRESH).steps
        assert isinstance(step, Refuse)
        assert step.reason == "m2 has joined, but its etcd stopped 3 times: out of memory"


def test_a_learner_of_3_6_votes_beside_older_members_only_after_it_has_answered_for_a_while() -> None:
    """The leader's next request of the v2 API would end its etcd, and with it the quorum of a cluster of one."""
    learner = member(2, learner=True)
    view = cluster(member(1), replace(learner, health=replace(learner.health, version="3.6.17")))
    goal, waited = target(1, 2, added=2), Progress(waited_for="probation 2", waited=PROBATION_SECONDS)
    for early in (FRESH, replace(waited, waited=0.5), replace(waited, waited_for="not serving")):
        assert plan(goal, view, early) == ["wait: m2 (2) must be healthy before it votes"]
    assert plan(goal, view, waited) == plan(goal, cluster(member(1), learner)) == ["promote m2 (2)"]


def test_a_learner_that_old_v2_keys_end_is_removed_and_the_refusal_names_the_setting() -> None:
    goal = target(1, 2, added=2)
    dead = replace(IS_READY, words="detected disallowed custom content in v2store", joined=True)
    assert plan(goal, cluster(member(1), member(2, learner=True, up=False)), status=dead) == ["remove m2 (2)"]
    (refusal,) = plan(goal, healthy(1), status=dead)
    assert refusal.startswith("refuse: m2 cannot join: the cluster has old keys of the v2 API")
    assert refusal.endswith(f"set {SKIP_CHECK} in BaseUserData, which loses them for good")
    assert len(refusal) + 63 <= REASON_LIMIT, "the stack's events have all of it, also with the longest name"
