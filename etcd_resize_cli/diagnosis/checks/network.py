"""Check whether the security groups admit too little or too much. No stack update restores an unchanged rule."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from ipaddress import IPv4Network

from etcd_resize_cli.cloud.network import client_access
from etcd_resize_cli.cloud.network.security_rules import ALL_ADDRESSES, FUNCTION_GROUP, MEMBER_GROUP, Rule
from etcd_resize_cli.diagnosis.actions import AwsCommand
from etcd_resize_cli.diagnosis.findings import Finding, Severity
from etcd_resize_cli.diagnosis.situation import Situation

PEER_LABELS = {MEMBER_GROUP: "the members", FUNCTION_GROUP: "the stack's functions"}


def check_cluster_rules(situation: Situation) -> Iterator[Finding]:
    """Report the missing rules that the members or the functions need."""
    if rules := situation.missing_cluster_rules:
        remedy = (
            "allow this traffic again before you restart or replace any member. Members that seem to be down may be"
            " working, and connections that are still open cannot be opened again (docs/incidents/missing-rule.md)"
        )
        yield _build_finding(rules, situation, remedy, Severity.PROBLEM)


def check_client_rules(situation: Situation) -> Iterator[Finding]:
    """Report the missing rules for clients and Prometheus as a warning, because the deletion may be intended."""
    if rules := [rule for rule in situation.missing_rules if rule not in situation.missing_cluster_rules]:
        remedy = (
            "allow this traffic again. If it is blocked on purpose, change the stack parameter that names this source"
            " instead (docs/incidents/missing-rule.md)"
        )
        yield _build_finding(rules, situation, remedy, Severity.WARNING)


def check_clients_are_admitted(situation: Situation) -> Iterator[Finding]:
    """Warn if no rule admits clients. There is no command, because only the user knows where the clients are."""
    if group := situation.group_without_clients:
        yield Finding(
            "security-group",
            f"the members' security group {group} admits no client",
            client_access.ADMIT_CLIENTS_ADVICE,
            severity=Severity.WARNING,
        )


def check_vpc_is_not_open(situation: Situation) -> Iterator[Finding]:
    """Warn if every host of the VPC can write without credentials. The cluster works, so this is not a problem."""
    if not situation.is_vpc_open:
        return

    vpc_range = situation.vpc_range
    if client_access.includes_range(situation.parameters.client_cidr, vpc_range):
        remedy = client_access.NARROW_CLIENTS_ADVICE
    else:
        remedy = "narrow the rules for port 2379 that were added to the members' security group"

    yield Finding(
        "security-group",
        f"every host of the VPC ({vpc_range}) can read and change all data without credentials",
        f"{remedy}. Alternatively, enable authentication (docs/guides/etcd-auth.md)",
        severity=Severity.WARNING,
    )


def _build_finding(rules: Sequence[Rule], situation: Situation, remedy: str, severity: Severity) -> Finding:
    text = "; ".join(
        f"the security group {group} has no rule for "
        + ", or for ".join(_describe_traffic(rule, situation) for rule in rules if rule.group == group)
        for group in dict.fromkeys(rule.group for rule in rules)
    )
    actions = tuple(dict.fromkeys(map(_build_authorize_command, rules)))
    return Finding("security-group", text, remedy, actions, severity)


def _describe_traffic(rule: Rule, situation: Situation) -> str:
    """Describe the connections of a rule, and name its peer by its role in the stack or by its parameter."""
    label = PEER_LABELS.get(rule.peer_name) or ", ".join(
        name for name, value in situation.parameters.items() if value.strip() == str(rule.peer)
    )
    direction, preposition = ("inbound", "from") if rule.direction == "ingress" else ("outbound", "to")
    return f"{direction} TCP {_format_ports(rule.ports)} {preposition} {rule.peer}{f' ({label})' if label else ''}"


def _build_authorize_command(rule: Rule) -> AwsCommand:
    """Return the command that restores the stack's rule. Its only outbound rule is EC2's default, for all traffic."""
    command = ("ec2", f"authorize-security-group-{rule.direction}", "--group-id", rule.group)
    if rule.direction == "egress":
        return AwsCommand((*command, "--protocol", "all", "--cidr", str(ALL_ADDRESSES)))
    peer_option = "--cidr" if isinstance(rule.peer, IPv4Network) else "--source-group"
    return AwsCommand(
        (*command, "--protocol", "tcp", "--port", _format_ports(rule.ports), peer_option, str(rule.peer))
    )


def _format_ports(ports: range) -> str:
    return f"{ports[0]}-{ports[-1]}" if len(ports) > 1 else str(ports[0])
