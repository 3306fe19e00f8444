"""Turn the facts about a cluster into the items of the checklist. This module does no I/O.

An item is done or open only if there is evidence. Otherwise, it is unknown.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace

from etcd_resize.etcd.tuning import (
    SIZES_BY_MEMORY,
    SMALL_INSTANCE_CATCH_UP_ENTRIES,
    estimate_page_cache_bytes,
)
from etcd_resize.model.replacement import MEMBER_NUMBERS
from etcd_resize.planning.network.zones import (
    count_tolerated_failures,
    describe_critical_zone,
    find_critical_zone,
)
from etcd_resize.planning.safety import MIN_FAULT_TOLERANT_VOTERS
from etcd_resize_cli.diagnosis.actions import (
    STATUS,
    AwsCommand,
    Replace,
    Subcommand,
    build_protection_action,
    parse_actions,
)
from etcd_resize_cli.diagnosis.checklist import snapshots
from etcd_resize_cli.diagnosis.checklist.model import Checklist, Facts, Item, ItemState
from etcd_resize_cli.diagnosis.checklist.remedies import (
    adapt_remedy,
    build_deployment,
    convert_finding,
    find_disabled_schedule,
)
from etcd_resize_cli.diagnosis.checks import database, network, stack
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.diagnosis.verdict import judge_cluster
from etcd_resize_cli.diagnosis.zones.findings import get_voter_zones
from etcd_resize_cli.terminal.formatting import format_count, format_size

SIZING_PAGE = "docs/guides/production.md#sizing"
CLIENTS_PAGE = "docs/guides/networks.md#admit-clients"
OWN_TOPIC_PAGE = "docs/guides/monitoring.md#use-your-own-topic"
NEW_REQUEST_PAGE = "docs/guides/monitoring.md#get-a-new-request"
BLOCKED_REPLACEMENT_PAGE = "docs/incidents/failed-replacement.md"
HEALING_WARNING = (
    " Your clients have IP addresses, so they need the new ClientEndpoints after each replacement."
)
PATCHING_WARNING = (
    " Your clients have IP addresses, and a replacement of all members changes each of them. The clients then lose"
    " etcd until they get the new ClientEndpoints."
)


def build_checklist(facts: Facts) -> Checklist:
    """Run all checks, and return their items with remedies that suit the stack."""
    return {name: adapt_remedy(check(facts), facts) for name, check in CHECKS.items()}


def check_health(facts: Facts) -> Item:
    """Check that ``status`` finds no problem. Its warnings are only counted, because most have their own item."""
    situation = facts.situation
    if not situation.report.state:
        return Item(ItemState.UNKNOWN, "The health function has returned no report.", (STATUS,))

    verdict = judge_cluster(situation)
    if not verdict.is_healthy:
        return Item(
            ItemState.OPEN, "The cluster has a problem, so it may not survive another failure.", (STATUS,)
        )
    if situation.is_changing:
        return Item(
            ItemState.UNKNOWN, "CloudFormation is changing the stack.", (Subcommand(("status", "--wait")),)
        )
    if verdict.warnings:
        warnings = format_count(len(verdict.warnings), "warning")
        return Item(ItemState.DONE, f"The cluster is healthy, but plain status shows {warnings}.")
    return Item(ItemState.DONE, "The cluster is healthy.")


def check_size(facts: Facts) -> Item:
    """Check for an odd number of at least three voters. The members outside the stack count, too."""
    situation = facts.situation
    voters = _count_voters(facts)
    if not voters:
        return Item(ItemState.UNKNOWN, "etcd has not listed its members.")

    members = format_count(voters, "voting member")
    if voters < MIN_FAULT_TOLERANT_VOTERS:
        text = f"The cluster has {members}, so it stops if one fails."
    elif voters % 2 == 0:
        text = f"The cluster has {members}, which survive no more failures than {voters - 1}."
    else:
        failures = format_count(count_tolerated_failures(voters), "failure")
        return Item(ItemState.DONE, f"The cluster has {members}, which survive {failures}.")

    # A resize is no remedy for a lost member, or in the middle of a migration.
    size = max(MIN_FAULT_TOLERANT_VOTERS, voters + 1)
    if voters != len(situation.stack_members) or size not in MEMBER_NUMBERS:
        remedy = "The voters are not exactly the stack's members. Give the whole cluster three or five."
        return Item(ItemState.OPEN, text, remedy=remedy, page="docs/guides/resizing.md")
    return Item(ItemState.OPEN, text, (Subcommand(("resize", str(size))),))


def _count_voters(facts: Facts) -> int:
    return sum(not member.learner for member in facts.situation.report.members)


def check_zones(facts: Facts) -> Item:
    """Check that the quorum survives the loss of any availability zone."""
    situation = facts.situation
    zones = get_voter_zones(situation.report, situation.displayed_instances)
    if not (zones and all(zones)):
        return Item(ItemState.UNKNOWN, "The availability zone of a member is not known.")
    if not find_critical_zone(zones):
        return Item(
            ItemState.DONE, f"The members are in {len(set(zones))} zones, and survive the loss of any one."
        )

    risk = describe_critical_zone(zones)
    item = Item(ItemState.OPEN, f"{risk[0].upper()}{risk[1:]}.")
    size = check_size(facts)
    if size.state == ItemState.OPEN:
        return replace(size, text=item.text)

    moves = situation.layout_warning
    if moves and moves.command and not situation.failed_zones:
        return replace(item, actions=parse_actions(moves.command))
    return replace(item, page="docs/guides/networks.md#add-a-third-availability-zone")


def check_quota(facts: Facts) -> Item:
    """Check that no member's database is close to its quota."""
    for finding in database.check_database_space(facts.situation):
        return convert_finding(finding, "docs/incidents/database-full.md")

    shares = [member.quota_used for member in facts.situation.report.members]
    if not (shares and all(shares)):
        return Item(ItemState.UNKNOWN, "A member has not reported the size of its database, or its quota.")
    return Item(ItemState.DONE, f"The database uses {max(shares):.0%} of its quota.")


def check_memory(facts: Facts) -> Item:
    """Check that the stack's members keep the data in memory, and have no instance type for development."""
    situation = facts.situation
    for finding in database.check_database_fits_memory(situation):
        return convert_finding(finding, SIZING_PAGE)

    members = [member for member in situation.assessment.members if member.is_own]
    types = sorted({member.instance.instance_type if member.instance else "" for member in members})
    if small_types := [name for name in types if _is_for_development(name)]:
        text = f"A {small_types[0]} is only for development, because it runs out of memory or CPU credits under load."
        stack_type = situation.parameters.instance_type
        new_type = f"{stack_type.partition('.')[0]}.small" if _is_for_development(stack_type) else stack_type
        return Item(
            ItemState.OPEN, text, (Replace(parameters=(f"InstanceType={new_type}",)),), page=SIZING_PAGE
        )

    sizes = [member.reported.db_in_use for member in members]
    if not (members and all(types) and all(sizes)):
        return Item(ItemState.UNKNOWN, "The size of a member's data, or its instance type, is not known.")
    if max(sizes) > min(map(_estimate_minimum_page_cache, types)):
        return Item(ItemState.UNKNOWN, f"The memory of {' and '.join(types)} is not known.", page=SIZING_PAGE)
    return Item(
        ItemState.DONE, f"The {format_size(max(sizes))} of data fit into the memory of {' and '.join(types)}."
    )


def _is_for_development(instance_type: str) -> bool:
    return instance_type.partition(".")[2] in SMALL_INSTANCE_CATCH_UP_ENTRIES


def _estimate_minimum_page_cache(instance_type: str) -> int:
    """Estimate a member's page cache in bytes. An unknown type counts as one of the family with the least memory."""
    size = instance_type.partition(".")[2]
    known_size = size if size in SIZES_BY_MEMORY else SIZES_BY_MEMORY[-1]
    return estimate_page_cache_bytes(instance_type) or estimate_page_cache_bytes(f"c7g.{known_size}") or 0


def check_alarms(facts: Facts) -> Item:
    """Check that the alarms have a confirmed receiver, and that none of their receivers is known to be broken."""
    situation = facts.situation
    parameters = situation.parameters
    if not parameters.sends_alarms:
        return Item(
            ItemState.OPEN,
            "The alarms notify nobody, so a failure goes unnoticed.",
            (build_deployment("AlarmEmail=you@example.com"),),
            "Use your own address, and open the link that AWS sends to it.",
        )

    if item := _find_broken_receiver(situation) or _find_silenced_alarms(facts):
        return item

    for receiver, topic in (
        (parameters.alarm_email, situation.email_topic),
        (parameters.alarm_topic_arn, situation.alarm_topic),
    ):
        if receiver and topic.has_confirmed_subscription:
            return Item(ItemState.DONE, f"The alarms go to {receiver}, which has a confirmed subscription.")
    return Item(ItemState.UNKNOWN, "SNS has not said whether the alarms have a confirmed subscription.")


def _find_broken_receiver(situation: Situation) -> Item | None:
    """Return an open item if ``status`` finds that the alarms do not reach one of their receivers."""
    for finding in stack.check_email_topic(situation):
        # The finding has its commands in running text, whereas an item has them as actions.
        item = convert_finding(finding, NEW_REQUEST_PAGE)
        if situation.email_topic.exists:
            remedy = "Open the link that AWS has sent to that address. If it has expired, get a new request."
            return replace(item, remedy=remedy)

        address = situation.parameters.alarm_email
        renewal = build_deployment("AlarmEmail="), build_deployment(f"AlarmEmail={address}")
        return replace(item, actions=renewal, remedy="Then open the link that AWS sends to that address.")

    for finding in stack.check_own_topic(situation):
        return convert_finding(finding, OWN_TOPIC_PAGE)
    return None


def _find_silenced_alarms(facts: Facts) -> Item | None:
    """Return an open or unknown item unless the alarms are known to be able to fire and notify."""
    if muted := [name for name, is_enabled in (facts.alarm_actions or {}).items() if not is_enabled]:
        text = (
            f"The actions of {format_count(len(muted), 'alarm')} are disabled, so a failure can go unnoticed."
        )
        return Item(
            ItemState.OPEN,
            text,
            (AwsCommand(("cloudwatch", "enable-alarm-actions", "--alarm-names", *muted)),),
        )
    if item := find_disabled_schedule(facts, "health", "most alarms cannot fire"):
        return item
    if not facts.alarm_actions:
        return Item(
            ItemState.UNKNOWN, "CloudWatch has not said whether the actions of the alarms are enabled."
        )
    if not facts.situation.find_schedule("health"):
        return Item(ItemState.UNKNOWN, "EventBridge has not said whether the health check is enabled.")
    return None


def check_termination_protection(facts: Facts) -> Item:
    """Check the termination protection, which only a top-level stack can have."""
    root = facts.situation.root_name
    subject = f"The top-level stack {root}" if facts.is_nested else "The stack"
    if facts.is_protected is None:
        return Item(ItemState.UNKNOWN, f"{subject} could not be described.")
    if facts.is_protected:
        return Item(ItemState.DONE, f"{subject} has termination protection.")

    cdk_note = (
        "If the CDK deploys that stack, also set its terminationProtection, or a deployment turns it off."
    )
    return Item(
        ItemState.OPEN,
        f"{subject} has no termination protection, so one mistaken command can delete the cluster.",
        (build_protection_action(root, enabled=True),),
        cdk_note if facts.is_nested else "",
    )


def check_clients(facts: Facts) -> Item:
    """Check which clients are admitted. Without TLS, the whole VPC must not have access without credentials."""
    situation = facts.situation
    parameters = situation.parameters
    if parameters.has_tls:
        sources = " and ".join(filter(None, (parameters.client_cidr, parameters.client_security_group)))
        text = f"The stack admits clients with a certificate from {sources}. You can narrow that."
        return Item(
            ItemState.CHOICE,
            text if sources else "The stack's parameters admit no client.",
            page=CLIENTS_PAGE,
        )

    for finding in network.check_vpc_is_not_open(situation):
        return convert_finding(finding, CLIENTS_PAGE)
    if situation.is_vpc_open is None:
        return Item(ItemState.UNKNOWN, "TLS is off, and it is not known whether the whole VPC has access.")
    return Item(
        ItemState.DONE, "TLS is off, but the security group or etcd's authentication limits the access."
    )


def check_restarts(facts: Facts) -> Item:
    """Check that the stack restarts a dead member, which it does only while the others have a quorum."""
    risk = "a dead member stays down until you restart it"
    if not facts.situation.parameters.restarts_members:
        return Item(
            ItemState.OPEN, f"RestartMembers is off, so {risk}.", (build_deployment("RestartMembers=on"),)
        )
    if item := find_disabled_schedule(facts, "health", risk):
        return item

    voters = _count_voters(facts)
    if 0 < voters < MIN_FAULT_TOLERANT_VOTERS:
        return replace(check_size(facts), text=f"Automatic restarts need three members, so {risk}.")
    if not voters or not facts.situation.find_schedule("health"):
        return Item(
            ItemState.UNKNOWN, "RestartMembers is on, but the members or the schedules could not be listed."
        )
    return Item(ItemState.DONE, "The stack restarts a dead member.")


def describe_authentication(facts: Facts) -> Item:
    """Describe the choice of etcd's authentication."""
    benefit = "If several applications share the cluster, authentication can limit each to its own keys."
    texts = {
        True: "Authentication is on, so each application reaches only the keys of its user.",
        False: f"Authentication is off. {benefit}",
        None: f"The stack has not reported whether authentication is on. {benefit}",
    }
    text = texts[facts.situation.report.has_authentication]
    return Item(ItemState.CHOICE, text, page="docs/guides/etcd-auth.md")


def describe_replacement(facts: Facts) -> Item:
    """Describe the choice of replacing dead members automatically."""
    parameters = facts.situation.parameters
    warning = HEALING_WARNING if facts.clients_have_addresses else ""
    if facts.is_nested:
        text = "You replace dead members yourself, because a nested stack cannot update itself."
        return Item(ItemState.CHOICE, text, page="docs/guides/nesting.md")

    if parameters.heals_members:
        if 0 < _count_voters(facts) < MIN_FAULT_TOLERANT_VOTERS:
            return Item(ItemState.CHOICE, "HealAfterMinutes is set, but it needs three members.")
        text = f"The stack replaces a dead member after {parameters['HealAfterMinutes']} minutes.{warning}"
        return _find_paused_replacement(facts, "HealAfterMinutes") or Item(ItemState.CHOICE, text)

    text = f"You replace dead members yourself. With HealAfterMinutes, the stack does that.{warning}"
    return Item(ItemState.CHOICE, text, page="docs/guides/replacing.md#replace-dead-members-automatically")


def describe_patching(facts: Facts) -> Item:
    """Describe the choice of replacing the members automatically if their image is old."""
    parameters = facts.situation.parameters
    warning = PATCHING_WARNING if facts.clients_have_addresses else ""
    if facts.is_nested:
        text = "You patch the operating system yourself, because a nested stack cannot update itself."
        return Item(ItemState.CHOICE, text, page="docs/guides/nesting.md")

    if parameters.refreshes_members:
        text = (
            f"The stack replaces the members if their image is older than {parameters['RefreshDays']} days."
        )
        return _find_paused_replacement(facts, "RefreshDays") or Item(ItemState.CHOICE, text + warning)

    text = f"You patch the operating system yourself. With RefreshDays, the stack does that.{warning}"
    return Item(ItemState.CHOICE, text, page="docs/guides/replacing.md#patch-the-operating-system")


def _find_paused_replacement(facts: Facts, parameter: str) -> Item | None:
    """Return an item if the stack may replace no member now, although this parameter asks for that."""
    report = facts.situation.report
    if problems := report.select_problems("stack"):
        text = f"{parameter} is set, but {problems[0].text}."
        return Item(ItemState.CHOICE, text, page=BLOCKED_REPLACEMENT_PAGE)

    if item := find_disabled_schedule(facts, "health", f"{parameter} has no effect"):
        return Item(ItemState.CHOICE, item.text)
    if not report.has_quorum or report.recovering:
        return Item(ItemState.CHOICE, f"{parameter} is set, but it needs a cluster that is known to work.")
    return None


CHECKS: Mapping[str, Callable[[Facts], Item]] = {
    "health": check_health,
    "size": check_size,
    "zones": check_zones,
    "quota": check_quota,
    "memory": check_memory,
    "alarms": check_alarms,
    "snapshots": snapshots.check_schedule,
    "snapshot-check": snapshots.check_verification,
    "copies": snapshots.check_copies,
    "protection": check_termination_protection,
    "restarts": check_restarts,
    "clients": check_clients,
    "authentication": describe_authentication,
    "replacement": describe_replacement,
    "patching": describe_patching,
}
"""The check of each item. The names are a part of the JSON output, so they must not change."""
