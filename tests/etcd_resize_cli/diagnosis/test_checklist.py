"""Test the items of the checklist for production, on plain values."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Network
from typing import Any

import pytest

from etcd_resize.errors import Problem
from etcd_resize.maintenance.report.results import Topic
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.model.health.report import HealthReport
from etcd_resize.model.maintenance.jobs import Job, JobFailure
from etcd_resize_cli.cloud.alarm_topic import AlarmTopic
from etcd_resize_cli.cloud.network.security_rules import RuleAudit
from etcd_resize_cli.cloud.schedule import Schedule, select_own_schedules
from etcd_resize_cli.diagnosis.actions import format_actions
from etcd_resize_cli.diagnosis.checklist.checks import build_checklist
from etcd_resize_cli.diagnosis.checklist.model import Facts, ItemState, is_ready
from etcd_resize_cli.diagnosis.checklist.output import build_checklist_document, format_checklist
from etcd_resize_cli.diagnosis.exposure import is_range_open
from etcd_resize_cli.stack_parameters import StackParameters
from tests.support.checkout.templates import TEMPLATE_DEFAULTS
from tests.support.fakes.builders.health_reports import GIB, UNREACHABLE, build_health_report, build_member
from tests.support.fakes.builders.situations import parse_situation

NOW = 1_800_000_000.0
HOUR = 3600
RULES = ("etcd-etcd-health", "etcd-etcd-check", "etcd-Watch-1-Upkeep")
CONFIRMED = AlarmTopic(exists=True, has_confirmed_subscription=True)
PENDING = AlarmTopic(exists=True, has_confirmed_subscription=False)
OWN_TOPIC = {"AlarmTopicArn": "arn:aws:sns:eu-west-1:123456789012:pager"}
CHECK = {"at": NOW - HOUR, "snapshot": "s3://bucket/etcd/snapshots/1.db"}
MORE_MEMORY = "etcd-resize deploy SnapshotCheckMemory=1024"
FAILED_CHECK = CHECK | {"problem": "out of memory", "command": MORE_MEMORY}
VPC = "10.0.0.0/16"
PARAMETERS = {
    "AlarmEmail": "on-call@example.com",
    "RestartMembers": "on",
    "SnapshotCopyBucket": "copies",
    "SnapshotCopyKeyArn": "arn:aws:kms:eu-west-1:123456789012:key/1",
}


def build_schedules(*disabled: str) -> list[Schedule]:
    return select_own_schedules("etcd", {name: name not in disabled for name in RULES}, {})


def build_facts(
    zones: str = "abc",
    *,
    parameters: dict[str, str] | None = None,
    report: dict[str, Any] | None = None,
    member: dict[str, Any] | None = None,
    instance_type: str = "t4g.small",
    **situation: Any,
) -> Facts:
    """Build the facts of a cluster that passes by default. ``zones`` has a letter for each member."""
    numbers = range(1, len(zones) + 1)
    members = [build_member(number, **(member or {}) if number == len(zones) else {}) for number in numbers]
    managed = [
        {"name": f"etcd-{number}", "address": f"10.0.0.{number}", "instance": f"i-{number}", "quota": 2 * GIB}
        for number in numbers
    ]
    instances = [
        MemberInstance(
            id=entry["instance"],
            member=entry["name"],
            address=entry["address"],
            state="running",
            zone=zone,
            instance_type=instance_type,
        )
        for entry, zone in zip(managed, zones, strict=True)
    ]

    healthy = {"state": "healthy", "wanted": len(zones), "managed": managed}
    snapshots = {"snapshot_age": 60, "snapshot_used": 0.01, "copy_age": 60, "snapshot_checked": CHECK}
    document = build_health_report(*members, **healthy | snapshots | (report or {}))
    values = TEMPLATE_DEFAULTS | PARAMETERS | {"ClusterSize": str(len(zones))} | (parameters or {})
    defaults = {"name": "etcd", "root_name": "etcd", "email_topic": CONFIRMED, "schedules": build_schedules()}

    return Facts(
        parse_situation(document, instances, parameters=values, **defaults | situation),
        NOW,
        alarm_actions={"etcd-Watch-1-QuotaAlarm": True},
        is_protected=True,
    )


def summarize(facts: Facts) -> dict[str, str]:
    """Return the command or the page of each open item, and the word ``unknown`` for each unknown one."""
    return {
        name: "unknown" if item.state == ItemState.UNKNOWN else format_actions(item.actions) or item.page
        for name, item in build_checklist(facts).items()
        if item.state in {ItemState.OPEN, ItemState.UNKNOWN}
    }


@pytest.mark.parametrize("zones", ["abc", "abcab", "abcabca"])
def test_prepared_cluster_passes_whatever_the_choices_are(zones: str) -> None:
    checklist = build_checklist(build_facts(zones, parameters={"ClientCidr": "0.0.0.0/0"}))

    choices = {name for name, item in checklist.items() if item.state == ItemState.CHOICE}
    assert is_ready(checklist)
    assert choices == {"clients", "authentication", "replacement", "patching"}
    assert checklist["snapshot-check"].text == f"{CHECK['snapshot']} was verified at 2027-01-15 07:00:00 UTC."
    assert "0.0.0.0/0" in checklist["clients"].text


@pytest.mark.parametrize(
    ("is_enabled", "beginning"),
    [(True, "Authentication is on"), (False, "Authentication is off"), (None, "The stack has not reported")],
)
def test_checklist_says_whether_authentication_is_on(*, is_enabled: bool | None, beginning: str) -> None:
    facts = build_facts("abc", report={"has_authentication": is_enabled})

    assert build_checklist(facts)["authentication"].text.startswith(beginning)


@pytest.mark.parametrize(
    ("zones", "expected"),
    [
        ("a", dict.fromkeys(("size", "zones", "restarts"), "etcd-resize resize 3")),
        ("ab", dict.fromkeys(("size", "zones", "restarts"), "etcd-resize resize 3")),
        ("abca", dict.fromkeys(("size", "zones"), "etcd-resize resize 5")),
        ("aba", {"zones": "docs/guides/networks.md#add-a-third-availability-zone"}),
    ],
)
def test_fragile_layout_is_open(zones: str, expected: dict[str, str]) -> None:
    assert summarize(build_facts(zones)) == expected


def test_member_that_is_down_is_open_and_holds_back_a_resize() -> None:
    down = UNREACHABLE | {"db_size": 0, "db_in_use": 0, "quota_used": 0}
    summary = summarize(build_facts("abca", member=down, report={"state": "degraded"}))

    assert summary == {
        **dict.fromkeys(("health", "size", "zones"), "etcd-resize status"),
        **dict.fromkeys(("quota", "memory"), "unknown"),
    }


def test_no_replacement_is_advised_while_new_clients_cannot_connect() -> None:
    facts = build_facts(instance_type="t4g.micro", report={"serves_new_clients": False})
    assert summarize(facts) == dict.fromkeys(("health", "memory"), "etcd-resize status")


def test_joined_stack_counts_the_other_members_but_does_not_guess_their_zones() -> None:
    facts = build_facts(parameters={"ClusterSize": "1", "ExistingEndpoints": "https://10.0.0.2:2379"})
    own = facts.situation
    joined = replace(
        own, report=replace(own.report, managed=own.report.managed[:1]), instances=[*own.instances][:1]
    )

    assert summarize(replace(facts, situation=joined)) == {"zones": "unknown"}


@pytest.mark.parametrize(
    ("changes", "name", "remedy"),
    [
        ({"member": {"quota_used": 0.9, "db_size": GIB}}, "quota", "etcd-resize defragment"),
        ({"member": {"db_in_use": 3 * GIB // 2}}, "memory", "etcd-resize replace --all "),
        ({"instance_type": "t4g.micro"}, "memory", "etcd-resize replace --all InstanceType=t4g.small"),
        ({"instance_type": ""}, "memory", "unknown"),
        ({"instance_type": "i4i.large", "member": {"db_in_use": 4 * GIB}}, "memory", "unknown"),
        ({"parameters": {"AlarmEmail": ""}}, "alarms", "etcd-resize deploy AlarmEmail="),
        ({"email_topic": PENDING}, "alarms", "docs/guides/monitoring.md#get-a-new-request"),
        ({"email_topic": AlarmTopic(exists=False)}, "alarms", "etcd-resize deploy AlarmEmail= && "),
        ({"email_topic": AlarmTopic()}, "alarms", "unknown"),
        ({"parameters": OWN_TOPIC, "alarm_topic": PENDING}, "alarms", "docs/"),
        ({"parameters": OWN_TOPIC, "alarm_topic": CONFIRMED, "email_topic": PENDING}, "alarms", "docs/"),
        (
            {"parameters": OWN_TOPIC, "alarm_topic": replace(CONFIRMED, kms_key="alias/aws/sns")},
            "alarms",
            "docs/",
        ),
        ({"parameters": OWN_TOPIC | {"AlarmEmail": ""}}, "alarms", "unknown"),
        ({"parameters": {"RestartMembers": "off"}}, "restarts", "etcd-resize deploy RestartMembers=on"),
        ({"parameters": {"SnapshotCheck": "off"}}, "snapshot-check", "etcd-resize deploy SnapshotCheck=on"),
        ({"parameters": {"SnapshotCopyKeyArn": ""}}, "copies", "docs/guides/snapshots.md#copy"),
        ({"parameters": {"SnapshotCopyBucket": ""}}, "copies", "docs/guides/snapshots.md#copy"),
        ({"report": {"problems": [Problem("key", "the key is unusable")]}}, "snapshots", "docs/"),
        ({"report": {"snapshot_age": None}}, "snapshots", "etcd-resize snapshot"),
        ({"report": {"snapshot_used": 1.5}}, "snapshots", "etcd-resize snapshot"),
        ({"report": {"snapshot_checked": None}}, "snapshot-check", "etcd-resize snapshot --check"),
        (
            {"report": {"snapshot_checked": {"at": NOW - HOUR, "snapshot": ""}}},
            "snapshot-check",
            "etcd-resize snapshot",
        ),
        (
            {"report": {"snapshot_checked": CHECK | {"at": NOW - 31 * HOUR}}},
            "snapshot-check",
            "etcd-resize snapshot",
        ),
        ({"report": {"snapshot_checked": FAILED_CHECK}}, "snapshot-check", "etcd-resize snapshot --check"),
        ({"report": {"copy_age": None}}, "copies", "etcd-resize snapshot"),
        ({"report": {"copy_age": 3 * HOUR}}, "copies", "etcd-resize snapshot"),
        (
            {"report": {"copy_age": HOUR, "problems": [Problem("snapshot", "not copied")]}},
            "copies",
            "etcd-resize",
        ),
        (
            {"parameters": {"Tls": "off"}, "vpc_range": VPC, "is_vpc_open": True},
            "clients",
            "docs/",
        ),
        ({"parameters": {"Tls": "off"}, "vpc_range": VPC}, "clients", "unknown"),
    ],
)
def test_each_gap_affects_its_own_item(changes: dict[str, Any], name: str, remedy: str) -> None:
    summary = summarize(build_facts(**changes))

    assert summary.keys() - {"health"} == {name}
    assert summary[name].startswith(remedy)


@pytest.mark.parametrize(
    "changes",
    [
        {"parameters": {"Tls": "off"}, "vpc_range": VPC, "is_vpc_open": False},
        {"parameters": OWN_TOPIC | {"AlarmEmail": ""}, "alarm_topic": CONFIRMED},
        {"parameters": {"RestartMembers": "off", "HealAfterMinutes": "10"}},
        {"instance_type": "i4i.4xlarge"},
        {"report": {"copy_age": HOUR}},
    ],
)
def test_other_sound_setups_pass(changes: dict[str, Any]) -> None:
    assert summarize(build_facts(**changes)) == {}


@pytest.mark.parametrize("rate", ["off", "", "cron(0 3 * * ? *)"])
def test_snapshots_without_a_schedule_or_an_alarm_are_open(rate: str) -> None:
    checklist = build_checklist(build_facts(parameters={"SnapshotRate": rate}))
    assert checklist["snapshots"].state == checklist["copies"].state == ItemState.OPEN


def test_recent_check_does_not_count_once_the_snapshots_are_off() -> None:
    summary = summarize(build_facts(parameters={"SnapshotRate": "off"}))
    assert summary["snapshot-check"].startswith("etcd-resize deploy")


def test_check_that_has_hit_a_limit_is_repeated_with_more_memory() -> None:
    report = {"snapshot_checked": FAILED_CHECK, "problems": [Problem("snapshot", "failed", "", MORE_MEMORY)]}
    assert (
        summarize(build_facts(report=report))["snapshot-check"]
        == f"{MORE_MEMORY} && etcd-resize snapshot --check"
    )


def test_check_that_has_crashed_since_its_last_result_is_open() -> None:
    failure = JobFailure(problem=Problem("unknown", "timed out"), logged_at=NOW - 60, age_seconds=60)
    facts = build_facts(job_failures={Job.SNAPSHOT_CHECK: failure})
    assert summarize(facts) == {"snapshot-check": "etcd-resize snapshot --check"}


def test_recent_snapshot_does_not_hide_that_the_next_one_has_failed() -> None:
    failure = JobFailure(problem=Problem("unknown", "timed out"), logged_at=NOW - 30, age_seconds=30)
    checklist = build_checklist(build_facts(job_failures={Job.SNAPSHOT: failure}))
    assert checklist["snapshots"].state == ItemState.OPEN


@pytest.mark.parametrize(
    ("client_range", "accepts_anonymous_clients", "state"),
    [
        (VPC, True, ItemState.OPEN),
        (VPC, False, ItemState.DONE),
        (VPC, None, ItemState.UNKNOWN),
        ("10.0.1.0/24", True, ItemState.DONE),
        ("", True, ItemState.UNKNOWN),
    ],
)
def test_clients_without_tls_are_judged_by_the_rules_and_the_authentication(
    client_range: str, *, accepts_anonymous_clients: bool | None, state: ItemState
) -> None:
    parameters = {"Tls": "off", "EtcdUser": "root"}
    audit = RuleAudit(client_ranges=(IPv4Network(client_range),) if client_range else None)
    report = HealthReport(accepts_anonymous_clients=accepts_anonymous_clients)

    is_open = is_range_open(VPC, audit, StackParameters(parameters), report)
    facts = build_facts(parameters=parameters, vpc_range=VPC, is_vpc_open=is_open)

    assert build_checklist(facts)["clients"].state == state


def test_health_is_unknown_while_the_stack_changes() -> None:
    facts = build_facts(status=StackStatus.UPDATE_IN_PROGRESS)
    assert summarize(facts) == {"health": "unknown"}


def test_items_that_need_a_schedule_are_unknown_if_the_schedules_cannot_be_listed() -> None:
    summary = summarize(build_facts(schedules=()))
    assert summary == dict.fromkeys(("alarms", "snapshots", "snapshot-check", "restarts"), "unknown")


@pytest.mark.parametrize("alarm_actions", [None, {}])
def test_confirmed_receiver_does_not_count_without_known_alarms(
    alarm_actions: dict[str, bool] | None,
) -> None:
    assert summarize(replace(build_facts(), alarm_actions=alarm_actions)) == {"alarms": "unknown"}


def test_restarts_are_unknown_if_the_members_are() -> None:
    facts = build_facts()
    without_report = replace(facts, situation=replace(facts.situation, report=HealthReport()))
    assert summarize(without_report)["restarts"] == "unknown"


def test_parts_that_the_health_function_could_not_read_are_unknown() -> None:
    topics = Topic.SNAPSHOT, Topic.SNAPSHOT_CHECK, Topic.SNAPSHOT_COPY
    warnings = [{"kind": "unknown", "text": f"{topic} is unknown (denied)"} for topic in topics]
    missing = dict.fromkeys(("snapshot_age", "snapshot_used", "snapshot_checked", "copy_age"))

    facts = build_facts(report=missing | {"findings": {"warnings": warnings}})
    assert summarize(facts) == dict.fromkeys(("snapshots", "snapshot-check", "copies"), "unknown")


def test_nothing_is_done_or_open_without_answers() -> None:
    situation = replace(
        build_facts().situation, report=HealthReport(), instances=(), email_topic=AlarmTopic()
    )
    states = {item.state for item in build_checklist(Facts(situation, NOW)).values()}
    assert states == {ItemState.UNKNOWN, ItemState.CHOICE}


def test_disabled_actions_and_schedules_are_open() -> None:
    facts = replace(
        build_facts(schedules=build_schedules(*RULES)),
        alarm_actions={"first": False, "second": True},
    )

    assert summarize(facts) == {
        "alarms": "aws cloudwatch enable-alarm-actions --alarm-names first",
        "snapshots": "etcd-resize repair",
        "snapshot-check": "etcd-resize repair",
        "restarts": "etcd-resize repair",
    }


def test_alarms_are_open_while_the_health_function_has_no_schedule() -> None:
    facts = build_facts(schedules=build_schedules("etcd-etcd-health"))
    assert summarize(facts)["alarms"] == "etcd-resize repair"


@pytest.mark.parametrize(
    ("parameters", "situation", "place"),
    [
        ({"ManagedBy": "terraform"}, {}, "Terraform's configuration"),
        ({}, {"root_name": "Platform"}, "the template of Platform"),
        ({}, {"deployment_obstacle": "it would remove a queue"}, "the deployment of your edited template"),
    ],
)
def test_no_update_is_advised_that_another_tool_owns(
    parameters: dict[str, str], situation: dict[str, Any], place: str
) -> None:
    facts = build_facts(parameters=parameters | {"RestartMembers": "off"}, **situation)
    item = build_checklist(facts)["restarts"]

    assert (item.actions, item.remedy) == ((), f"In {place}, set RestartMembers=on.")


def test_deployment_that_changes_the_release_says_so() -> None:
    facts = replace(build_facts(parameters={"RestartMembers": "off"}), is_other_release=True)
    assert "cannot undo" in build_checklist(facts)["restarts"].remedy


@pytest.mark.parametrize(
    ("result", "is_verified"), [(CHECK, True), (FAILED_CHECK, False), (CHECK | {"snapshot": ""}, False)]
)
def test_json_names_only_a_snapshot_that_has_passed_its_check(
    result: dict[str, Any], *, is_verified: bool
) -> None:
    facts = build_facts(report={"snapshot_checked": result})
    document = build_checklist_document(facts, build_checklist(facts), "", None)

    assert (document["verified_snapshot"] is not None) == is_verified


def test_narrow_terminal_breaks_no_command() -> None:
    facts = replace(build_facts(), is_protected=False)
    lines = "\n".join(format_checklist(facts, build_checklist(facts), "", 60)).splitlines()

    command = (
        "aws cloudformation update-termination-protection --enable-termination-protection --stack-name etcd"
    )
    assert command in map(str.strip, lines)
    assert all(len(line) <= 60 for line in lines if line.startswith(("done", "OPEN", "choice")))


@pytest.mark.parametrize("name", ["replacement", "patching"])
def test_nested_stack_is_offered_no_automatic_replacement(name: str) -> None:
    text = build_checklist(build_facts(root_name="platform"))[name].text

    assert "a nested stack cannot update itself" in text
    assert "HealAfterMinutes" not in text
    assert "RefreshDays" not in text


@pytest.mark.parametrize("name", ["replacement", "patching"])
def test_checklist_says_that_the_stack_replaces_members_only_while_it_can(name: str) -> None:
    parameters = {"HealAfterMinutes": "10", "RefreshDays": "30"}
    pause = Problem("stack", "an automatic update of the stack failed")

    def describe(**report: Any) -> str:
        return build_checklist(build_facts(parameters=parameters, report=report))[name].text

    assert describe().startswith("The stack replaces")
    assert describe(findings={"problems": [], "warnings": [to_dict(pause)]}).endswith(
        f"is set, but {pause.text}."
    )
    assert "needs a cluster that is known to work" in describe(has_quorum=False)
