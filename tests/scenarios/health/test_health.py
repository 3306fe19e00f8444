"""Test when the health report calls a cluster healthy, degraded or unavailable, and how it says so.

In the report's JSON, ``ghosts`` are members that are not among the stack's desired members, and ``strays`` are
instances whose member was removed.
"""

from __future__ import annotations

import json
import logging
from argparse import Namespace
from dataclasses import replace
from types import SimpleNamespace

import pytest

from etcd_resize.handlers import health
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.report.document import format_report_lines, serialize_report
from etcd_resize.maintenance.report.metrics import build_metrics, select_metrics_needed_by_alarms
from etcd_resize.maintenance.report.warnings import compute_max_snapshot_age
from etcd_resize.model.credentials import User
from etcd_resize.model.etcd_options import ETCD_DEFAULTS
from etcd_resize.model.membership import Health, format_hex_id
from etcd_resize.model.probes.key_values import HEALTH_KEY
from etcd_resize.model.specs import AGENT_VERSION
from etcd_resize_cli.cloud import monitoring, resource_inventory
from etcd_resize_cli.cloud.cloudformation import stacks
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.functions import invocations
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment.messages import costs
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.diagnosis.findings import choose_next_command
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from etcd_resize_cli.subcommands import status as status_command
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.builders.situations import format_headline, parse_situation
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.fakes.services.etcd import SERVING
from tests.support.fakes.stacks.failure_scenarios import MonitoredStack, format_problems
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.fakes.stacks.unapplied_values import leave_values_unapplied

QUOTA_BYTES = int(ETCD_DEFAULTS["QuotaBackendBytes"])


@pytest.fixture
def world() -> MonitoredStack:
    return MonitoredStack()


def test_incomplete_cluster_has_no_report() -> None:
    assert check_cluster_health(FakeStack().stack()) is None


def test_healthy_cluster_is_reported_in_etcdctl_format(world: MonitoredStack) -> None:
    text = format_report_lines(world.build_health_report())
    ids = [format_hex_id(member.id) for member in world.etcd.members]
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


def test_one_dead_member_of_three_degrades_cluster(world: MonitoredStack) -> None:
    dead = world.etcd.members[1]
    world.etcd.down.add(dead.id)
    report = world.build_health_report()
    assert report.state == "degraded"
    line = f"member {format_hex_id(dead.id)} is unreachable: no answer from http://10.0.0.3:2379: cannot be reached"
    assert line in format_report_lines(report)
    assert world.collect_cluster_metrics()["MembersUnhealthy"] == 1
    assert world.collect_cluster_metrics()["HasLeader"] == 1


@pytest.mark.parametrize("size", [2, 4])
def test_size_mismatch_after_rollback_that_skipped_cluster_is_reported(
    world: MonitoredStack, size: int
) -> None:
    """Regression test: the cluster was reported as healthy, and the next command deleted an instance of the stack."""
    world.stacks.stack = replace(world.stacks.stack, parameters={"ClusterSize": str(size)})
    assert world.build_health_report().state == "healthy", (
        "right after an update, the description may be outdated"
    )
    world.clock.sleep(60)
    report = serialize_report(world.build_health_report())
    assert (report["state"], report["problems"]) == (
        "degraded",
        [f"{size} members are wanted, and 3 are there"],
    )
    assert choose_next_command(diagnose_problems(parse_situation(report))) == "etcd-resize replace etcd-2"
    world.stacks.stack = replace(world.stacks.stack, status="UPDATE_IN_PROGRESS")
    assert world.build_health_report().state == "healthy", "a resize has begun"


def test_without_a_quorum_the_cluster_is_unavailable_and_nothing_is_written(world: MonitoredStack) -> None:
    world.etcd.down |= {member.id for member in world.etcd.members[1:]}
    report = world.build_health_report()
    assert report.state == "unavailable"
    assert "cluster is unavailable" in format_report_lines(report)
    assert world.collect_cluster_metrics()["HasLeader"] == 0
    assert world.etcd.written == {}


def test_unreachable_cluster_is_reported_with_all_members_unhealthy(world: MonitoredStack) -> None:
    world.etcd.down |= {member.id for member in world.etcd.members}
    report = world.build_health_report()
    assert (report.state, report.members) == ("unavailable", ())
    assert "no endpoint answers" in format_problems(report.problems)[0]
    assert world.collect_cluster_metrics()["MembersUnhealthy"] == 3
    assert world.collect_cluster_metrics()["HasLeader"] == 0


def test_member_that_lost_its_data_is_reported_for_replacement() -> None:
    world = MonitoredStack()
    world.unmount_data(2)
    problem = "its data is gone, so etcd does not start: mount the volume again, or replace the member"
    report = world.build_health_report()
    assert report.state == "degraded"
    assert format_problems(report.problems) == (f"{world.etcd.members[1].label}: {problem}",)


@pytest.mark.parametrize(("size", "emptied"), [(1, [1]), (3, [1, 3]), (3, [1, 2, 3])])
def test_report_suggests_newest_snapshot_if_majority_lost_its_data(size: int, emptied: list[int]) -> None:
    world = MonitoredStack(size)
    world.bucket.snapshots.append("etcd/20261220T090000Z-r7-etcd-1")
    world.unmount_data(*emptied)
    report = world.build_health_report()
    names = ", ".join(f"etcd-{number}" for number in emptied)
    assert report.state == "unavailable"
    assert format_problems(report.problems)[0].startswith(
        f"the data of {names} is gone, so etcd does not start: mount the volume"
    )
    assert format_problems(report.problems)[0].endswith(
        f", or create a new stack with RestoreFrom={world.bucket.snapshots[-1]}"
    )


def test_foreign_cluster_at_same_addresses_is_reported_as_unavailable(world: MonitoredStack) -> None:
    world.change_state(cluster_id=0xABC)
    report = world.build_health_report()
    assert report.state == "unavailable"
    assert "the stored ID of etcd is abc" in format_problems(report.problems)[0]


def test_member_that_is_not_desired_is_reported_as_unexpected(world: MonitoredStack) -> None:
    world.change_state(reconciled_member_lists=(tuple(world.initial_entries[:2]),))
    report = world.build_health_report()
    assert serialize_report(report)["ghosts"] == [world.etcd.members[2].label]
    assert report.state == "degraded"
    assert world.collect_cluster_metrics()["MembersOff"] == 1


def test_instance_of_removed_member_is_reported_as_missing_member(world: MonitoredStack) -> None:
    gateway = world.etcd.connect([world.etcd.members[0].client_urls[0]])
    gateway.remove(world.etcd.members[2])
    assert serialize_report(world.build_health_report())["strays"] == [
        "etcd-3 at 10.0.0.4 on i-00000000000000003"
    ]
    world.send_cluster_event(world.initial_entries[:2], "shrink")
    assert world.build_health_report().missing_members == ()


def test_foreign_members_are_reported_but_not_counted_as_own() -> None:
    report = MonitoredStack(1, existing={"m1": "10.9.0.1", "m2": "10.9.0.2"}).build_health_report()
    assert (report.state, report.own_member_count, len(report.members), report.unexpected_members) == (
        "healthy",
        1,
        3,
        (),
    )


def test_quota_of_a_foreign_member_comes_from_its_metrics_and_is_never_assumed() -> None:
    world = MonitoredStack(1, existing={"m1": "10.9.0.1", "m2": "10.9.0.2"})
    world.etcd.size = QUOTA_BYTES // 2
    world.etcd.metrics[world.etcd.members[0].id] = {"quota": 4 * QUOTA_BYTES}
    usage = {entry.name: entry.quota_used for entry in world.build_health_report().members}
    assert usage == {"m1": 1 / 8, "m2": 0, "etcd-1": 1 / 2}


def test_fewer_members_than_desired_degrade_cluster(world: MonitoredStack) -> None:
    world.change_state(
        reconciled_member_lists=((*world.initial_entries, "etcd-4@10.0.0.5/i-4", "etcd-5@10.0.0.6/i-5"),)
    )
    report = world.build_health_report()
    assert report.state == "degraded"
    assert format_problems(report.problems) == ("5 members are wanted, and 3 are there",)


def test_report_data_contains_status_of_each_member(
    world: MonitoredStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    figures = {"etcd-1": (900, 0), "etcd-2": (900, 40), "etcd-3": (870, 0)}

    def health(member: object) -> Health:
        applied, pending = figures[member.name]  # type: ignore[attr-defined]
        return Health(
            serving=True,
            reachable=True,
            leader=world.etcd.leader,
            version="3.5.16",
            raft_index=applied,
            term=7,
            db_size=QUOTA_BYTES // 4,
            pending_entries=pending,
            db_in_use=4096,
            read_seconds=0.001,
        )

    monkeypatch.setattr(world.etcd, "get_health", health)
    data = json.loads(json.dumps(serialize_report(world.build_health_report())))
    assert [member["lag"] for member in data["members"]] == [0, 40, 30]
    assert [member["applied"] for member in data["members"]] == [900, 860, 870]
    first = data["members"][0]
    assert (first["leader"], first["learner"], first["term"], first["version"]) == (True, False, 7, "3.5.16")
    assert (first["db_size"], first["db_in_use"], first["quota_used"]) == (QUOTA_BYTES // 4, 4096, 0.25)
    assert (first["read_seconds"], first["write_seconds"]) == (0.001, 0.002)
    assert world.collect_cluster_metrics()["QuotaUsed"] == 25


def test_quota_usage_is_based_on_quota_of_each_instance(
    world: MonitoredStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(world.etcd, "get_health", lambda _: replace(SERVING, db_size=QUOTA_BYTES // 2))
    world.change_member("etcd-1", settings=(("QuotaBackendBytes", str(QUOTA_BYTES * 4)),))
    world.change_member("etcd-2", settings=(("Dialect", "cloud-init"),))
    assert [member.quota_used for member in world.build_health_report().members] == [1 / 8, 1 / 2, 1 / 2]


def test_pending_quota_increase_is_reported_when_database_is_full(world: MonitoredStack) -> None:
    """Release 0.21 has raised QuotaBackendBytes without replacing the members, so etcd still refuses writes."""
    with leave_values_unapplied():
        world.send_settings_event(QuotaBackendBytes=str(QUOTA_BYTES * 2))
    assert format_problems(world.build_health_report().warnings) == ()
    world.etcd.alarms, world.etcd.size = ("NOSPACE on etcd-1",), QUOTA_BYTES
    (warning,) = format_problems(world.build_health_report().warnings)
    assert warning.startswith("the quota of etcd-1 (")
    assert warning.endswith(") is smaller than QuotaBackendBytes: replace all members")
    for number in (1, 2, 3):
        world.change_member(
            f"etcd-{number}",
            settings=(("QuotaBackendBytes", str(QUOTA_BYTES * 2)), ("Release", AGENT_VERSION)),
        )
    assert format_problems(world.build_health_report().warnings) == ()


def test_members_with_outdated_agent_are_reported_until_replaced(
    world: MonitoredStack,
) -> None:
    """An older release created the instances, and the update to this release did not change them."""
    world.change_member("etcd-2", settings=())
    report = world.build_health_report()
    warning = "an older release has made etcd-2, without later fixes: replace all members"
    assert (report.state, format_problems(report.warnings)) == ("healthy", (warning,))


def test_write_probe_overwrites_single_key(world: MonitoredStack) -> None:
    world.build_health_report()
    world.clock.now = 2060
    world.build_health_report()
    assert world.etcd.written == {HEALTH_KEY: "2060"}


@pytest.mark.parametrize(("delay", "expected"), [(45, {HEALTH_KEY: "2000"}), (46, {})])
def test_proxy_function_does_not_write_a_time_that_is_too_old(
    world: MonitoredStack, delay: int, expected: dict[str, str]
) -> None:
    stack = world.stack()
    state = stack.reload()
    world.clock.now = 2000 + delay
    stack.connect(state).examine_with_statuses(state.cluster_id, HEALTH_KEY, "2000", ())
    assert world.etcd.written == expected


def test_an_alarm_of_etcd_degrades_the_cluster(world: MonitoredStack) -> None:
    world.etcd.alarms = ("NOSPACE on etcd-2",)
    report = world.build_health_report()
    assert (report.state, format_problems(report.problems)) == ("degraded", ("alarm NOSPACE on etcd-2",))
    assert world.collect_cluster_metrics()["EtcdAlarms"] == 1


def test_earliest_certificate_expiry_and_snapshot_age_are_metrics(world: MonitoredStack) -> None:
    assert not {"CertificateDays", "SnapshotAgeSeconds"} & set(world.collect_cluster_metrics())
    world.set_certificate_lifetimes(40, 3, 90)
    world.bucket.snapshots.append("etcd/20260101T000000Z")
    world.bucket.stored_at = world.clock.now - 90
    assert world.collect_cluster_metrics()["CertificateDays"] == 3
    assert world.collect_cluster_metrics()["SnapshotAgeSeconds"] == 90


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
def test_snapshot_age_limit_is_twice_schedule_interval(rate: str, hours: int, seconds: float | None) -> None:
    assert compute_max_snapshot_age(rate, hours) == seconds


def test_overdue_or_missing_snapshot_causes_warning(world: MonitoredStack) -> None:
    created_at = world.bucket.states[STATE_PREFIX][0].lock.started_at

    def read_age_and_warnings() -> tuple[float, tuple[str, ...]]:
        report = world.build_health_report(7200)
        assert report.state == "healthy"
        return world.collect_cluster_metrics(7200)["SnapshotAgeUsed"], format_problems(report.warnings)

    world.clock.now = created_at + 7200
    assert read_age_and_warnings() == (100, ())
    world.clock.now += 72
    assert read_age_and_warnings() == (
        101,
        ("there is no snapshot; there should be one from the last 2 hours",),
    )
    world.bucket.snapshots.append("etcd/20260101T000000Z")
    world.bucket.stored_at = world.clock.now
    assert read_age_and_warnings() == (0, ())
    world.clock.now += 3 * 3600
    assert read_age_and_warnings() == (
        150,
        ("the newest snapshot is too old; there should be one from the last 2 hours",),
    )
    assert "SnapshotAgeUsed" not in world.collect_cluster_metrics()


def test_certificate_expiring_within_30_days_causes_warning_but_cluster_stays_healthy(
    world: MonitoredStack,
) -> None:
    world.set_certificate_lifetimes(29, 31, 400)
    report = world.build_health_report()
    label = f"etcd-1 ({format_hex_id(world.etcd.members[0].id)})"
    warning = f"the certificate of {label} ends in 29 days, and was not renewed: see the log of Provider,"
    warning += " or replace the member"
    assert format_problems(report.warnings) == (warning,)
    assert report.state == "healthy"
    assert format_report_lines(report)[-1] == warning
    assert serialize_report(report)["warnings"] == [warning]
    world.clock.now += 2 * 86400
    assert len(format_problems(world.build_health_report().warnings)) == 2


def test_expiry_of_function_certificate_is_reported_without_renewing_it() -> None:
    world = MonitoredStack(1, settings={"Tls": "on"})
    certificate = json.loads(world.bucket.key_store["etcd/pki/function"])
    world.clock.now = float(certificate["expires"]) - 86400
    assert world.collect_cluster_metrics()["CertificateDays"] == 1
    warning = "the function's certificate ends in 1 days, and was not renewed: see the log of Provider"
    assert format_problems(world.build_health_report().warnings)[0] == warning
    shown = world.etcd.presented_credentials[-1]
    assert shown
    assert shown.certificate == certificate["certificate"]


def test_handler_returns_report_and_logs_metrics_and_one_line_per_member(
    world: MonitoredStack, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    environment = {
        "STATE_PREFIX": STATE_PREFIX, "SNAPSHOT_RATE": "rate(1 hour)", "SNAPSHOT_MAX_AGE_HOURS": "0",
        "METRICS": "all", "SNAPSHOT_CHECK": "on", "HEAL_AFTER_MINUTES": "0", "REFRESH_DAYS": "0",
    }  # fmt: skip
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(health, "create_services", world.create_services)
    # Powertools reuses this logger, which still has the output stream of an earlier test.
    logger = logging.getLogger("etcd-resize")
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
    assert len(logged) < costs.LOG_BYTES_PER_REPORT + 3 * costs.LOG_BYTES_PER_MEMBER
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


def test_only_leader_metric_and_alarming_metrics_are_sent(
    world: MonitoredStack,
) -> None:
    def collect_sent_metrics(limit: float | None = None) -> dict[str, float]:
        return {
            metric.name: metric.value
            for metric in select_metrics_needed_by_alarms(build_metrics(world.build_health_report(limit)))
        }

    assert collect_sent_metrics() == {"HasLeader": 1, "DnsFailed": 0}
    world.etcd.down.add(world.etcd.members[2].id)
    world.etcd.alarms = ("NOSPACE on etcd-1",)
    world.etcd.size = QUOTA_BYTES
    world.change_state(reconciled_member_lists=(tuple(world.initial_entries[:2]),))
    world.set_certificate_lifetimes(29, 400, 400)
    assert collect_sent_metrics(1.0) == {
        "HasLeader": 1,
        "DnsFailed": 0,
        "MembersUnhealthy": 1,
        "MembersOff": 1,
        "EtcdAlarms": 1,
        "QuotaUsed": 100,
        "SnapshotAgeUsed": pytest.approx(
            100 * (world.clock.now - world.bucket.states[STATE_PREFIX][0].lock.started_at)
        ),
        "CertificateDays": 29,
    }
    world.etcd.down |= {member.id for member in world.etcd.members}
    assert collect_sent_metrics()["HasLeader"] == 0


def test_handler_reports_incomplete_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("STATE_PREFIX", "SNAPSHOT_RATE"):
        monkeypatch.setenv(name, STATE_PREFIX)
    monkeypatch.setenv("SNAPSHOT_MAX_AGE_HOURS", "0")
    monkeypatch.setenv("SNAPSHOT_CHECK", "off")
    monkeypatch.setattr(health, "create_services", FakeStack().create_services)
    assert health.handler({}, None) == {"text": ["the cluster is not complete yet"]}


def configure_handler(world: MonitoredStack, monkeypatch: pytest.MonkeyPatch) -> None:
    """Set the environment and services with which the health handler runs for this stack."""
    environment = {
        "STATE_PREFIX": STATE_PREFIX,
        "SNAPSHOT_RATE": "off",
        "SNAPSHOT_MAX_AGE_HOURS": "0",
    }
    environment |= {"METRICS": "alarms", "SNAPSHOT_CHECK": "off", "REFRESH_DAYS": "0"}
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(health, "create_services", world.create_services)


def test_handler_heals_only_if_enabled_and_reports_its_action(
    world: MonitoredStack, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    configure_handler(world, monkeypatch)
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
    )  # This metric fires the alarm: healing is off until an update succeeds.


def test_rejected_etcd_user_is_reported_as_access_problem(world: MonitoredStack) -> None:
    world.etcd.root = User("resizer", "changed")
    report = world.build_health_report()
    assert (report.state, format_problems(report.problems)) == (
        "degraded",
        ("etcd asks for a user and a password: set EtcdUser and EtcdPasswordSecret",),
    )
    assert world.collect_cluster_metrics()["HasLeader"] == 0  # The leader is unknown, so the alarm fires.
    assert (
        format_headline(serialize_report(report)) == "etcd works, but its functions have no access to etcd."
    )


def test_missing_snapshot_permission_degrades_cluster(world: MonitoredStack) -> None:
    """The cluster is degraded although clients can write and every member is healthy."""
    world.etcd.forbidden = "cannot take snapshots or change members: permission denied: set EtcdUser"
    report = world.build_health_report()
    assert (report.state, format_problems(report.problems)) == ("degraded", (world.etcd.forbidden,))
    assert all(member.healthy for member in report.members)
    assert world.etcd.forbidden in [
        finding.text for finding in diagnose_problems(parse_situation(serialize_report(report)))
    ]


def test_status_command_changes_nothing(
    world: MonitoredStack, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Only the scheduled health check restarts a member, even if the status command ran just before it."""
    configure_handler(world, monkeypatch)
    monkeypatch.setenv("HEAL_AFTER_MINUTES", "10")
    context = SimpleNamespace(aws_request_id="r-1")
    world.etcd.down.add(world.etcd.members[2].id)
    world.instances.stopped.add("i-00000000000000003")
    for _ in range(2):
        world.clock.now += 60
        health.handler({}, context)
    world.clock.now += 60
    stack = Stack("etcd", "", "UPDATE_COMPLETE", {}, {"ClientEndpoints": ""})
    monkeypatch.setattr(stacks, "get_stack", lambda *_: stack)
    monkeypatch.setattr(stacks, "identify_stack", lambda *_: stack)
    monkeypatch.setattr(invocations, "invoke_function", lambda *call: health.handler(call[-1], context))
    monkeypatch.setattr(resource_inventory, "take_inventory", lambda *_: resource_inventory.Inventory())
    for name in ("list_firing_alarms", "fetch_rule_states"):
        monkeypatch.setattr(monitoring, name, lambda *_, **__: {})
    monkeypatch.setattr(members, "list_instances", lambda *_, **__: [])
    written = dict(world.etcd.written)
    with monkeypatch.context() as forbidden:
        for name in (
            "write_member_outages",
            "write_last_instance_refresh",
            "write_settings",
            "write_state",
            "write_encrypted_pki_object",
            "replace_pki_object_if_unchanged",
        ):
            forbidden.setattr(FakeBucket, name, lambda *_: pytest.fail("status has written to the bucket"))
        capsys.readouterr()
        for _ in range(2):
            assert (
                status_command.run(
                    Account("eu-central-1"),
                    "etcd",
                    Namespace(json=False, by_prefix=False, checklist=False, parameters=False, wait=0),
                )
                == 1
            )
            printed = capsys.readouterr().out
            assert "the stack does this automatically: start i-00000000000000003" in printed
            assert "_aws" not in printed, "a metric was sent"
    assert (world.instances.power_actions, world.etcd.written) == ([], written)
    health.handler({}, context)
    assert world.instances.power_actions == ["start i-00000000000000003"]
