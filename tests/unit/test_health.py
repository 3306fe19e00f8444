"""The health report: when a cluster is healthy, degraded or unavailable, and how the report says it.

A ghost is a member that is not in the stack's list. A stray is an instance whose member was removed.
"""

from __future__ import annotations

import json
import logging
from argparse import Namespace
from dataclasses import replace
from types import SimpleNamespace

import pytest

from etcd_resize.model.membership import HEALTH_KEY, Health, User, hex_id
from etcd_resize.model.specs import PROGRAMS, UNTUNED
from etcd_resize.upkeep import health
from etcd_resize.upkeep.health import examine
from etcd_resize.upkeep.report import alarming, as_data, as_metrics, as_text, snapshot_limit
from etcd_resize_cli import commands
from etcd_resize_cli.cloud import stacks
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment import costs
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.diagnosis.findings import Situation, findings, next_command
from etcd_resize_cli.diagnosis.summary import headline
from etcd_resize_cli.repair import parts
from tests.support.events import PREFIX
from tests.support.fake_bucket import FakeBucket
from tests.support.fake_etcd import SERVING
from tests.support.fake_stack import FakeStack
from tests.support.troubles import Watched, texts

QUOTA = int(UNTUNED["QuotaBackendBytes"])


@pytest.fixture
def world() -> Watched:
    return Watched()


def test_a_cluster_that_is_not_complete_has_no_report() -> None:
    assert examine(FakeStack().stack()) is None


def test_a_healthy_cluster_is_told_in_the_words_of_etcdctl(world: Watched) -> None:
    text = as_text(world.report())
    ids = [hex_id(member.id) for member in world.etcd.members]
    assert text[:4] == [
        f"member {ids[0]} is healthy: got healthy result from http://10.0.0.2:2379",
        f"member {ids[1]} is healthy: got healthy result from http://10.0.0.3:2379",
        f"member {ids[2]} is healthy: got healthy result from http://10.0.0.4:2379",
        "cluster is healthy",
    ]
    assert text[4] == (
        f"{ids[0]}: name=etcd-1 peerURLs=http://10.0.0.2:2380 clientURLs=http://10.0.0.2:2379 isLeader=true"
    )
    assert len(text) == 10  # the last three lines say how old the images are


def test_one_dead_member_of_three_is_a_degraded_cluster(world: Watched) -> None:
    dead = world.etcd.members[1]
    world.etcd.down.add(dead.id)
    report = world.report()
    assert report.state == "degraded"
    line = f"member {hex_id(dead.id)} is unreachable: no answer from http://10.0.0.3:2379: cannot be reached"
    assert line in as_text(report)
    assert world.metrics()["MembersUnhealthy"] == 1
    assert world.metrics()["HasLeader"] == 1


@pytest.mark.parametrize("size", [2, 4])
def test_a_rollback_that_has_skipped_the_cluster_leaves_another_size_than_that_of_the_stack(
    world: Watched, size: int
) -> None:
    """Until now, the cluster was fine, and the next command deleted an instance of the stack."""
    world.stacks.stack = replace(world.stacks.stack, parameters={"ClusterSize": str(size)})
    report = as_data(world.report())
    assert (report["state"], report["problems"]) == (
        "degraded",
        [f"{size} members are wanted, and 3 are there"],
    )
    assert next_command(findings(Situation(report))) == "etcd-resize replace etcd-2"
    world.stacks.stack = replace(world.stacks.stack, status="UPDATE_IN_PROGRESS")
    assert world.report().state == "healthy", "a resize has begun"


def test_without_a_quorum_the_cluster_is_unavailable_and_nothing_is_written(world: Watched) -> None:
    world.etcd.down |= {member.id for member in world.etcd.members[1:]}
    report = world.report()
    assert report.state == "unavailable"
    assert "cluster is unavailable" in as_text(report)
    assert world.metrics()["HasLeader"] == 0
    assert world.etcd.written == {}


def test_a_cluster_that_does_not_answer_is_a_report_and_counts_as_all_unhealthy(world: Watched) -> None:
    world.etcd.down |= {member.id for member in world.etcd.members}
    report = world.report()
    assert (report.state, report.members) == ("unavailable", ())
    assert "no endpoint answers" in texts(report.problems)[0]
    assert world.metrics()["MembersUnhealthy"] == 3
    assert world.metrics()["HasLeader"] == 0


def test_a_member_whose_data_is_gone_is_to_be_replaced() -> None:
    world = Watched()
    world.empty(2)
    problem = "its data is gone, so etcd does not start: mount the volume again, or replace the member"
    report = world.report()
    assert report.state == "degraded"
    assert texts(report.problems) == (f"{world.etcd.members[1].label}: {problem}",)


@pytest.mark.parametrize(("size", "emptied"), [(1, [1]), (3, [1, 3]), (3, [1, 2, 3])])
def test_where_the_data_of_a_majority_is_gone_the_report_leads_to_the_last_snapshot(
    size: int, emptied: list[int]
) -> None:
    world = Watched(size)
    world.bucket.snapshots.append("etcd/20261220T090000Z-r7-etcd-1")
    world.empty(*emptied)
    report = world.report()
    names = ", ".join(f"etcd-{number}" for number in emptied)
    assert report.state == "unavailable"
    assert texts(report.problems)[0].startswith(
        f"the data of {names} is gone, so etcd does not start: mount the volume"
    )
    assert texts(report.problems)[0].endswith(
        f", or create a new stack with RestoreFrom={world.bucket.snapshots[-1]}"
    )


def test_another_cluster_at_our_addresses_is_not_taken_for_ours(world: Watched) -> None:
    world.change_state(cluster_id=0xABC)
    report = world.report()
    assert report.state == "unavailable"
    assert "is abc by the stored state" in texts(report.problems)[0]


def test_a_member_that_the_list_does_not_have_is_a_ghost(world: Watched) -> None:
    world.change_state(accepted=(tuple(world.list[:2]),))
    report = world.report()
    assert as_data(report)["ghosts"] == [world.etcd.members[2].label]
    assert report.state == "degraded"
    assert world.metrics()["MembersOff"] == 1


def test_an_instance_whose_member_is_out_is_a_stray(world: Watched) -> None:
    gateway = world.etcd.connect([world.etcd.members[0].client_urls[0]])
    gateway.remove(world.etcd.members[2])
    assert as_data(world.report())["strays"] == ["etcd-3 at 10.0.0.4 on i-00000000000000003"]
    world.send(world.list[:2], "shrink")
    assert world.report().absent == ()


def test_members_of_others_are_in_the_report_and_do_not_count_as_ours() -> None:
    report = Watched(1, existing={"m1": "10.9.0.1", "m2": "10.9.0.2"}).report()
    assert (report.state, report.own_members, len(report.members), report.unlisted) == ("healthy", 1, 3, ())


def test_fewer_members_than_wanted_is_a_degraded_cluster(world: Watched) -> None:
    world.change_state(accepted=((*world.list, "etcd-4@10.0.0.5/i-4", "etcd-5@10.0.0.6/i-5"),))
    report = world.report()
    assert report.state == "degraded"
    assert texts(report.problems) == ("5 members are wanted, and 3 are there",)


def test_what_each_member_says_of_itself_is_in_the_data(
    world: Watched, monkeypatch: pytest.MonkeyPatch
) -> None:
    figures = {"etcd-1": (900, 0), "etcd-2": (900, 40), "etcd-3": (870, 0)}

    def health(member: object) -> Health:
        applied, pending = figures[member.name]  # type: ignore[attr-defined]
        return Health(
            serving=True,
            reachable=True,
            leader=world.etcd.leader,
            version="3.5.16",
            applied=applied,
            term=7,
            db_size=QUOTA // 4,
            pending=pending,
            db_in_use=4096,
            read_seconds=0.001,
        )

    monkeypatch.setattr(world.etcd, "health", health)
    data = json.loads(json.dumps(as_data(world.report())))
    assert [member["lag"] for member in data["members"]] == [0, 40, 30]
    assert [member["applied"] for member in data["members"]] == [900, 860, 870]
    first = data["members"][0]
    assert (first["leader"], first["learner"], first["term"], first["version"]) == (True, False, 7, "3.5.16")
    assert (first["db_size"], first["db_in_use"], first["quota_used"]) == (QUOTA // 4, 4096, 0.25)
    assert (first["read_seconds"], first["write_seconds"]) == (0.001, 0.002)
    assert world.metrics()["QuotaUsed"] == 25


def test_a_quota_is_the_one_that_the_member_s_instance_was_made_with(
    world: Watched, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(world.etcd, "health", lambda _: replace(SERVING, db_size=QUOTA // 2))
    world.change_member("etcd-1", settings=(("QuotaBackendBytes", str(QUOTA * 4)),))
    world.change_member("etcd-2", settings=(("Dialect", "cloud-init"),))
    assert [member.quota_used for member in world.report().members] == [1 / 8, 1 / 2, 1 / 2]


def test_a_larger_quota_that_the_members_do_not_have_yet_is_told_of_when_they_need_it(world: Watched) -> None:
    """The user has changed QuotaBackendBytes, but has not replaced the members. So etcd still refuses writes."""
    world.set(QuotaBackendBytes=str(QUOTA * 2))
    assert texts(world.report().warnings) == ()
    world.etcd.alarms, world.etcd.size = ("NOSPACE on etcd-1",), QUOTA
    (warning,) = texts(world.report().warnings)
    assert warning.startswith("the quota of etcd-1 (")
    assert warning.endswith(") is smaller than QuotaBackendBytes: replace all members")
    for number in (1, 2, 3):
        world.change_member(
            f"etcd-{number}", settings=(("QuotaBackendBytes", str(QUOTA * 2)), ("Release", PROGRAMS))
        )
    assert texts(world.report().warnings) == ()


def test_members_with_the_programs_of_an_older_release_are_named_until_they_are_replaced(
    world: Watched,
) -> None:
    """An older release has created their instances, and the update to this release has not changed them."""
    world.change_member("etcd-2", settings=())
    report = world.report()
    warning = "an older release has made etcd-2, without later fixes: replace all members"
    assert (report.state, texts(report.warnings)) == ("healthy", (warning,))


def test_the_write_is_one_key_that_is_overwritten(world: Watched) -> None:
    world.report()
    world.clock.now = 2060
    world.report()
    assert world.etcd.written == {HEALTH_KEY: "2060"}


def test_an_alarm_of_etcd_degrades_the_cluster(world: Watched) -> None:
    world.etcd.alarms = ("NOSPACE on etcd-2",)
    report = world.report()
    assert (report.state, texts(report.problems)) == ("degraded", ("alarm NOSPACE on etcd-2",))
    assert world.metrics()["EtcdAlarms"] == 1


def test_the_certificate_that_ends_first_and_the_newest_snapshot_are_metrics(world: Watched) -> None:
    assert not {"CertificateDays", "SnapshotAgeSeconds"} & set(world.metrics())
    world.certificates_end(40, 3, 90)
    world.bucket.snapshots.append("etcd/20260101T000000Z")
    world.bucket.stored_at = world.clock.now - 90
    assert world.metrics()["CertificateDays"] == 3
    assert world.metrics()["SnapshotAgeSeconds"] == 90


@pytest.mark.parametrize(
    ("rate", "hours", "seconds"),
    [
        ("rate(1 hour)", 0, 7200),
        ("rate(15 minutes)", 0, 1800),
        ("rate(2 days)", 0, 4 * 86400),
        ("rate(1 hour)", 6, 6 * 3600),
        ("cron(0 3 * * ? *)", 0, None),
        ("cron(0 3 * * ? *)", 48, 48 * 3600),
        ("off", 0, None),
        ("", 0, None),
    ],
)
def test_a_snapshot_may_be_twice_as_old_as_its_schedule_s_interval(
    rate: str, hours: int, seconds: float | None
) -> None:
    assert snapshot_limit(rate, hours) == seconds


def test_a_snapshot_that_is_overdue_is_warned_of_and_one_that_never_came_as_well(world: Watched) -> None:
    created_at = world.bucket.states[PREFIX][0].turn.since

    def age_and_warnings() -> tuple[float, tuple[str, ...]]:
        report = world.report(7200)
        assert report.state == "healthy"
        return world.metrics(7200)["SnapshotAgeUsed"], texts(report.warnings)

    world.clock.now = created_at + 7200
    assert age_and_warnings() == (100, ())
    world.clock.now += 72
    assert age_and_warnings() == (101, ("there is no snapshot, and one of the last 2 hours is wanted",))
    world.bucket.snapshots.append("etcd/20260101T000000Z")
    world.bucket.stored_at = world.clock.now
    assert age_and_warnings() == (0, ())
    world.clock.now += 3 * 3600
    assert age_and_warnings() == (
        150,
        ("the newest snapshot is too old, and one of the last 2 hours is wanted",),
    )
    assert "SnapshotAgeUsed" not in world.metrics()


def test_a_certificate_is_warned_of_thirty_days_before_its_end_and_the_cluster_is_healthy_still(
    world: Watched,
) -> None:
    world.certificates_end(29, 31, 400)
    report = world.report()
    label = f"etcd-1 ({hex_id(world.etcd.members[0].id)})"
    warning = f"the certificate of {label} ends in 29 days, and was not renewed: see the log of Provider,"
    warning += " or replace the member"
    assert texts(report.warnings) == (warning,)
    assert report.state == "healthy"
    assert as_text(report)[-1] == warning
    assert as_data(report)["warnings"] == [warning]
    world.clock.now += 2 * 86400
    assert len(texts(world.report().warnings)) == 2


def test_the_certificate_that_the_function_shows_counts_and_the_report_renews_nothing() -> None:
    world = Watched(1, settings={"Tls": "on"})
    certificate = json.loads(world.bucket.key_store["etcd/pki/function"])
    world.clock.now = float(certificate["expires"]) - 86400
    assert world.metrics()["CertificateDays"] == 1
    warning = "the function's certificate ends in 1 days, and was not renewed: see the log of Provider"
    assert texts(world.report().warnings)[0] == warning
    shown = world.etcd.shown[-1]
    assert shown
    assert shown.certificate == certificate["certificate"]


def test_the_function_answers_the_report_and_logs_metrics_and_a_line_a_member(
    world: Watched, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    environment = {
        "STATE_PREFIX": PREFIX, "SNAPSHOT_RATE": "rate(1 hour)", "SNAPSHOT_MAX_AGE_HOURS": "0",
        "METRICS": "all", "SNAPSHOT_CHECK": "on", "HEAL_AFTER_MINUTES": "0", "REFRESH_DAYS": "0",
    }  # fmt: skip
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(health, "real_services", world.services)
    logger = logging.getLogger("etcd-resize")  # powertools reuses it, with the output of an earlier test
    for name, nothing in (("init", False), ("powertools_handler", None), ("handlers", [])):
        monkeypatch.setattr(logger, name, nothing, raising=False)
    dead = world.etcd.members[2]
    world.etcd.down.add(dead.id)
    health.handler({}, SimpleNamespace(aws_request_id="r-1"))
    assert '"request":"r-1"' in capsys.readouterr().out
    answer = health.handler({}, SimpleNamespace(aws_request_id="r-2"))
    assert answer["state"] == "degraded"
    assert "cluster is degraded" in answer["text"]
    logged = capsys.readouterr().out
    assert len(logged) < costs.REPORT_BYTES + 3 * costs.MEMBER_BYTES
    lines = [json.loads(line) for line in logged.splitlines()]
    metrics = [line for line in lines if "_aws" in line]
    (cluster,) = [line for line in metrics if "Member" not in line]
    (described,) = cluster["_aws"]["CloudWatchMetrics"]
    assert (described["Namespace"], described["Dimensions"]) == ("EtcdResize", [["Stack"]])
    assert (cluster["Stack"], cluster["MembersUnhealthy"]) == ("etcd", [1.0])
    assert {line["Member"]: line["Healthy"] for line in metrics if "Member" in line} == {
        "etcd-1": [1.0],
        "etcd-2": [1.0],
        "etcd-3": [0.0],
    }
    messages = [line for line in lines if "_aws" not in line]
    assert {(line["stack"], line["cluster"], line["request"]) for line in messages} == {
        ("etcd", "etcd", "r-2")
    }
    assert [(line["member"], line["level"]) for line in messages if "member" in line] == [
        ("etcd-1", "INFO"),
        ("etcd-2", "INFO"),
        ("etcd-3", "WARNING"),
    ]


def test_cloudwatch_gets_one_metric_while_all_is_well_and_another_one_only_while_it_alarms(
    world: Watched,
) -> None:
    def sent(limit: float | None = None) -> dict[str, float]:
        return {metric.name: metric.value for metric in alarming(as_metrics(world.report(limit)))}

    assert sent() == {"HasLeader": 1}
    world.etcd.down.add(world.etcd.members[2].id)
    world.etcd.alarms = ("NOSPACE on etcd-1",)
    world.etcd.size = QUOTA
    world.change_state(accepted=(tuple(world.list[:2]),))
    world.certificates_end(29, 400, 400)
    assert sent(1.0) == {
        "HasLeader": 1,
        "MembersUnhealthy": 1,
        "MembersOff": 1,
        "EtcdAlarms": 1,
        "QuotaUsed": 100,
        "SnapshotAgeUsed": pytest.approx(100 * (world.clock.now - world.bucket.states[PREFIX][0].turn.since)),
        "CertificateDays": 29,
    }
    world.etcd.down |= {member.id for member in world.etcd.members}
    assert sent()["HasLeader"] == 0


def test_the_function_of_a_cluster_that_is_not_complete_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("STATE_PREFIX", "SNAPSHOT_RATE"):
        monkeypatch.setenv(name, PREFIX)
    monkeypatch.setenv("SNAPSHOT_MAX_AGE_HOURS", "0")
    monkeypatch.setenv("SNAPSHOT_CHECK", "off")
    monkeypatch.setattr(health, "real_services", FakeStack().services)
    assert health.handler({}, None) == {"text": ["the cluster is not complete yet"]}


def deployed(world: Watched, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let ``health.handler`` run as the function of this stack."""
    environment = {
        "STATE_PREFIX": PREFIX,
        "SNAPSHOT_RATE": "off",
        "SNAPSHOT_MAX_AGE_HOURS": "0",
    }
    environment |= {"METRICS": "alarms", "SNAPSHOT_CHECK": "off", "REFRESH_DAYS": "0"}
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(health, "real_services", world.services)


def test_the_report_heals_only_if_somebody_has_turned_that_on_and_says_what_it_does(
    world: Watched, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    deployed(world, monkeypatch)
    world.etcd.down.add(world.etcd.members[2].id)
    world.instances.terminated.add("i-00000000000000003")
    context = SimpleNamespace(aws_request_id="r-1")
    monkeypatch.setenv("HEAL_AFTER_MINUTES", "0")
    assert health.handler({}, context)["healing"] == "off"
    assert world.stacks.updates == []
    monkeypatch.setenv("HEAL_AFTER_MINUTES", "10")
    step = "replace etcd-3"
    answer = health.handler({}, context)
    assert (answer["healing"], answer["text"][-1]) == (step, f"healing: {step}")
    assert world.stacks.updates == [{"AutomaticReplacement": "1-3"}]
    assert "HealingOff" not in capsys.readouterr().out
    world.stacks.stack = replace(world.stacks.stack, status="UPDATE_ROLLBACK_COMPLETE")
    health.handler({}, context)
    assert (
        '"HealingOff":[1.0]' in capsys.readouterr().out
    )  # the alarm's metric: healing is off until an update succeeds


def test_a_cluster_that_does_not_accept_the_functions_user_works_and_needs_no_repair(world: Watched) -> None:
    world.etcd.root = User("resizer", "changed")
    report = world.report()
    assert (report.state, texts(report.problems)) == (
        "degraded",
        ("etcd asks for a user and a password: set EtcdUser and EtcdPasswordSecret",),
    )
    assert world.metrics()["HasLeader"] == 0  # nobody knows, so the alarm fires
    assert headline("etcd", as_data(report)) == "etcd works, but its functions have no access to etcd."


def test_a_cluster_that_lets_the_functions_take_no_snapshot_is_not_fine(world: Watched) -> None:
    """Its clients can write, and every member is healthy."""
    world.etcd.forbidden = "cannot take snapshots or change members: permission denied: set EtcdUser"
    report = world.report()
    assert (report.state, texts(report.problems)) == ("degraded", (world.etcd.forbidden,))
    assert all(member.healthy for member in report.members)
    assert world.etcd.forbidden in [finding.text for finding in findings(Situation(as_data(report)))]


def test_status_command_changes_nothing(
    world: Watched, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Only the scheduled report restarts a member, also if the command has been run just before."""
    deployed(world, monkeypatch)
    monkeypatch.setenv("HEAL_AFTER_MINUTES", "10")
    context = SimpleNamespace(aws_request_id="r-1")
    world.etcd.down.add(world.etcd.members[2].id)
    world.instances.stopped.add("i-00000000000000003")
    for _ in range(2):
        world.clock.now += 60
        health.handler({}, context)
    world.clock.now += 60
    stack = Stack("etcd", "", "UPDATE_COMPLETE", {}, {"ClientEndpoints": ""})
    monkeypatch.setattr(stacks, "named", lambda *_: stack)
    monkeypatch.setattr(stacks, "check", lambda *_: None)
    monkeypatch.setattr(stacks, "invoke", lambda *call: health.handler(call[-1], context))
    monkeypatch.setattr(parts, "inventory", lambda *_: parts.Inventory())
    for name in ("instances", "alarms", "idle_schedules"):
        monkeypatch.setattr(members, name, lambda *_, **__: [])
    written = dict(world.etcd.written)
    with monkeypatch.context() as forbidden:
        for name in ("write_outages", "write_refresh", "write_settings", "write_state", "write", "replace"):
            forbidden.delattr(FakeBucket, name)
        capsys.readouterr()
        for _ in range(2):
            assert (
                commands.status(
                    Account("eu-central-1"), "etcd", Namespace(json=False, by_prefix=False, parameters=False)
                )
                == 1
            )
            printed = capsys.readouterr().out
            assert "the stack does this automatically: start i-00000000000000003" in printed
            assert "_aws" not in printed, "a metric was sent"
    assert (world.instances.power_actions, world.etcd.written) == ([], written)
    health.handler({}, context)
    assert world.instances.power_actions == ["start i-00000000000000003"]
