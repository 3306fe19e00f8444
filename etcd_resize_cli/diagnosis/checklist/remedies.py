"""Build the commands that close the items of the checklist, and withhold those that do not suit the stack.

This module does no I/O.
"""

from __future__ import annotations

from dataclasses import replace

from etcd_resize_cli.cloud.schedule import Purpose
from etcd_resize_cli.diagnosis.actions import REPAIR, STATUS, Action, AwsCommand, Replace, Subcommand
from etcd_resize_cli.diagnosis.checklist.model import Facts, Item, ItemState
from etcd_resize_cli.diagnosis.findings import Finding
from etcd_resize_cli.diagnosis.preconditions import find_obstacle, is_deployment, needs_update
from etcd_resize_cli.diagnosis.template_replacement import EDITED_TEMPLATE_PAGE

TERRAFORM_PAGE = "docs/guides/deployment-tools.md#change-the-configuration"
NESTING_PAGE = "docs/guides/nesting.md#check-the-cluster"
UPGRADE_PAGE = "docs/guides/upgrading.md"


def build_deployment(assignment: str) -> Subcommand:
    """Return the command that sets a parameter, which is given as ``NAME=VALUE``."""
    return Subcommand(("deploy", assignment))


def convert_finding(finding: Finding, page: str) -> Item:
    """Convert a finding of ``status`` to an open item."""
    actions = () if finding.obstacle else finding.actions
    remedy = f"This has to wait: {finding.obstacle}" if finding.obstacle else finding.remedy
    return Item(ItemState.OPEN, _format_sentence(finding.text), actions, _format_sentence(remedy), page)


def _format_sentence(text: str) -> str:
    """Capitalize a clause, unless it begins with a command or a member's name, and end it with a period."""
    first_word = text.partition(" ")[0]
    start = text[:1].upper() if first_word.isalpha() else text[:1]
    return f"{start}{text[1:].removesuffix('.')}." if text else ""


def find_disabled_schedule(facts: Facts, purpose: Purpose, risk: str) -> Item | None:
    """Return an open item if the rule with this purpose is known to be disabled."""
    schedule = facts.situation.find_schedule(purpose)
    if schedule and not schedule.is_enabled:
        return Item(ItemState.OPEN, f"The schedule {schedule.name} is disabled, so {risk}.", (REPAIR,))
    return None


def adapt_remedy(item: Item, facts: Facts) -> Item:
    """Return the item without its commands if another tool would undo them, or if they would be refused now."""
    if item.state != ItemState.OPEN or item.actions == (STATUS,):
        return item

    if owner := _find_owner_of_parameters(item, facts):
        return _refer_to_owner(item, *owner)

    if obstacle := next(filter(None, (_find_obstacle(action, facts) for action in item.actions)), ""):
        return replace(item, actions=(STATUS,), remedy=f"This has to wait: {obstacle}.")

    if facts.is_other_release and any(map(is_deployment, item.actions)):
        note = "The deployment also installs this command's release, which you cannot undo."
        return replace(item, remedy=f"{item.remedy} {note}".lstrip(), page=UPGRADE_PAGE)
    return item


def _find_owner_of_parameters(item: Item, facts: Facts) -> tuple[str, str] | None:
    """Return where the item's update must be made instead, and the page about that, or None if the command may."""
    situation = facts.situation
    if not any(map(needs_update, item.actions)):
        return None

    if facts.is_nested:
        return f"the template of {situation.root_name}", NESTING_PAGE
    if situation.parameters.managed_by:
        return "Terraform's configuration", TERRAFORM_PAGE
    if situation.deployment_obstacle and any(map(is_deployment, item.actions)):
        return "the deployment of your edited template", EDITED_TEMPLATE_PAGE
    return None


def _find_obstacle(action: Action, facts: Facts) -> str:
    """Return why an action must wait, or an empty string. The AWS CLI's commands do not depend on the cluster."""
    situation = facts.situation
    if isinstance(action, AwsCommand):
        return ""

    # Only plain status knows the order in which the problems of an unhealthy cluster must be fixed.
    changes_members = needs_update(action) and not is_deployment(action)
    if changes_members and not situation.is_healthy:
        return "the cluster must be healthy first"
    return find_obstacle(action, situation)


def _refer_to_owner(item: Item, place: str, page: str) -> Item:
    """Replace the item's commands with the changes to make in the ``place`` that holds the stack's parameters."""
    changes = dict.fromkeys(filter(None, map(_describe_change, item.actions)))
    remedy = f"In {place}, {', and then '.join(changes)}. {item.remedy}"
    return replace(item, actions=(), remedy=remedy.rstrip(), page=page)


def _describe_change(action: Action) -> str:
    """Describe the change of the parameters that has the effect of an action, or return an empty string."""
    match action:
        case Subcommand(("resize", size)):
            return f"set ClusterSize={size}"
        case Subcommand(("deploy", *assignments)):
            return f"set {' '.join(assignments)}"
        case Replace(members, zone=zone) if zone:
            return f"give {', '.join(members)} a subnet of {zone} in SubnetIds"
        case Replace(parameters=assignments):
            settings = f"set {' '.join(assignments)}, and " if assignments else ""
            return f"{settings}switch Members between blue and green"
    return ""
