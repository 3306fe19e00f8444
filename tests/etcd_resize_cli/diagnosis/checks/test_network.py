"""Test how ``status`` ranks and reports the rules that the security groups lack."""

from __future__ import annotations

from typing import Any

import pytest

from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize_cli.cloud.network.security_rules import MEMBER_GROUP, Rule
from etcd_resize_cli.diagnosis.output.json_status import build_status_document
from etcd_resize_cli.diagnosis.verdict import judge_cluster
from tests.support.fakes.builders.situations import parse_situation
from tests.support.fakes.stacks.failure_scenarios import (
    FAILURE_SCENARIOS,
    MonitoredStack,
    build_scenario_report,
)

PEER_RULE = Rule("sg-1", "ingress", range(2379, 2381), "sg-1", MEMBER_GROUP)
PROMETHEUS_RULE = Rule("sg-1", "ingress", range(2381, 2382), "sg-2")
EXISTING_MEMBERS_RULE = Rule("sg-1", "ingress", range(2379, 2381), "sg-3")
AUTHORIZE = "aws ec2 authorize-security-group-ingress --group-id sg-1 --protocol tcp"
RESTORE_PEER_RULE = f"{AUTHORIZE} --port 2379-2380 --source-group sg-1"


def run_status(report: dict[str, Any], rule: Rule, options: str = "") -> dict[str, Any]:
    return build_status_document(
        "etcd", judge_cluster(parse_situation(report, missing_rules=[rule], options=options))
    )


@pytest.mark.parametrize("scenario", FAILURE_SCENARIOS)
def test_rule_that_the_cluster_needs_ranks_above_all_other_advice(scenario: str) -> None:
    document = run_status(build_scenario_report(scenario), PEER_RULE)
    assert document["next"] == RESTORE_PEER_RULE
    assert document["state"] != "healthy"
    assert "sg-1 has no rule for inbound TCP 2379-2380 from sg-1 (the members)" in "\n".join(
        document["problems"]
    )


def test_rule_is_the_only_command_while_a_partition_prevents_a_repair() -> None:
    world = MonitoredStack()
    world.cut_links((1, 2), (1, 3), (2, 3))
    findings = run_status(serialize_report(world.build_health_report()), PEER_RULE)["diagnosis"]
    assert [finding["command"] for finding in findings if finding["command"]] == [RESTORE_PEER_RULE]


def test_command_keeps_the_region_and_the_profile_and_needs_no_health_report() -> None:
    document = run_status({}, PEER_RULE, "--stack orders --region eu-west-1 --profile 'on call'")
    assert document["next"] == f"{RESTORE_PEER_RULE} --region eu-west-1 --profile 'on call'"


@pytest.mark.parametrize("rule", [PROMETHEUS_RULE, EXISTING_MEMBERS_RULE])
def test_rule_that_no_member_needs_is_only_a_warning(rule: Rule) -> None:
    document = run_status(build_scenario_report("nothing"), rule)
    assert (document["state"], len(document["warnings"])) == ("healthy", 1)


def test_rule_for_existing_members_is_a_problem_while_they_are_in_the_cluster() -> None:
    report = build_scenario_report("nothing")
    assert (
        run_status(report | {"managed": report["managed"][:1]}, EXISTING_MEMBERS_RULE)["state"] == "degraded"
    )


@pytest.mark.parametrize("scenario", ["nothing", "slow", "old member", "memory"])
def test_rule_for_a_client_ranks_above_replacing_working_members(scenario: str) -> None:
    document = run_status(build_scenario_report(scenario), PROMETHEUS_RULE)
    assert document["next"] == f"{AUTHORIZE} --port 2381 --source-group sg-2"


@pytest.mark.parametrize("scenario", ["dead", "emptied", "no quorum", "was full"])
def test_rule_for_a_client_does_not_hide_the_command_for_an_outage(scenario: str) -> None:
    assert (
        run_status(build_scenario_report(scenario), PROMETHEUS_RULE)["next"] == FAILURE_SCENARIOS[scenario][1]
    )


def test_cluster_without_clients_gets_a_warning_and_no_command() -> None:
    verdict = judge_cluster(parse_situation(build_scenario_report("nothing"), group_without_clients="sg-1"))
    document = build_status_document("etcd", verdict)
    assert (verdict.is_healthy, document["next"]) == (True, "")
    assert "sg-1 admits no client: set ClientCidr" in document["warnings"][0]
