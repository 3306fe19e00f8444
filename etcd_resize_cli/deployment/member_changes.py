"""Predict what the provider function does with an update that changes the members' parameters, but names no member.

The prediction uses the function's own rule. If an input of the rule cannot be read, it never foresees a refusal.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

import yaml

from etcd_resize.aws.queries import list_instance_sizes, parse_image
from etcd_resize.cloudformation.member_spec import predict_etcd_version
from etcd_resize.cloudformation.properties import Settings
from etcd_resize.cloudformation.stored_settings import parse_stored_settings
from etcd_resize.errors import REPLACE_ALL_COMMAND, InvalidRequest, Problem, Refused
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.health.report import HealthReport
from etcd_resize.model.records import State, StoredSettings
from etcd_resize.planning.replacement import member_changes as rule
from etcd_resize.planning.replacement.markers import compute_next_markers, format_replace_all_output
from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.cloudformation.releases import find_settings, get_release, is_earlier_release
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, fetch_processed_template
from etcd_resize_cli.cloud.functions.invocations import fetch_health_report
from etcd_resize_cli.cloud.s3.stored_state import open_state_store, read_state
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.background import start_read
from etcd_resize_cli.deployment.messages import risks
from etcd_resize_cli.deployment.release_template import DYNAMIC_REFERENCE_PREFIX, evaluate_settings_properties
from etcd_resize_cli.errors import CommandError

FIRST_RELEASE_WITH_RULE = "0.22.0"
MEMBER_PROPERTIES = (*rule.COMPARED_PROPERTIES, rule.ETCD, "EtcdRelease", "EtcdImage")


@dataclass(frozen=True)
class Prediction:
    """The effect of changed parameters on the members that an update does not name."""

    changed: tuple[str, ...] = ()
    """The members' properties that the update changes."""
    numbers: tuple[int, ...] = ()
    """The numbers of the members that are replaced."""
    is_certain: bool = True
    """Whether the command could apply the rule. Otherwise, ``numbers`` are the members that may be replaced."""
    has_rule: bool = True
    """Whether the stack applies a changed parameter to its running members."""
    refusal: Problem | None = None
    risks: tuple[str, ...] = ()
    """The warnings about the members' data that ``replace`` would give."""

    def add_markers(self, requested: Mapping[str, str]) -> dict[str, str]:
        """Return the parameters of an update that has the same effect, but names the members. It is never deployed."""
        markers = {f"Replace{number}": "switched" for number in self.numbers}
        return {**requested, **markers}

    def add_certain_markers(self, requested: Mapping[str, str]) -> dict[str, str]:
        """Return the result of ``add_markers`` if the prediction is certain, and otherwise the requested parameters."""
        return self.add_markers(requested) if self.is_certain else dict(requested)

    def describe(self, stack: Stack) -> str:
        """Say what happens to the running members, or return an empty string if they need no change."""
        changed = ", ".join(self.changed)
        members = ", ".join(map(stack.parameters.format_member_name, self.numbers))

        if not self.has_rule:
            return (
                f"The running members keep their {changed}, because this stack's template applies that only to new"
                f" members. To replace them, run {REPLACE_ALL_COMMAND}."
            )
        if not self.is_certain:
            return (
                f"{stack.name}: {members} may be replaced to apply {changed}. The command cannot tell, so the stack"
                " decides, and may also refuse the change."
            )
        return f"{stack.name}: {members} will be replaced to apply {changed}." if members else ""


def predict_member_changes(
    account: Account, stack: Stack, requested: Mapping[str, str], *, keeps_template: bool
) -> Prediction:
    """Return what the rule does with an update. Read nothing unless it changes a member's parameter and names none.

    Without ``keeps_template``, the update also installs this command's release.
    """
    staying = tuple(risks.list_staying_numbers(stack, requested))
    changes = _evaluate_changes(release_files.load_template(), stack, requested)
    changed = tuple(name for name in MEMBER_PROPERTIES if name in changes)
    # A move to another subnet replaces a member, but does not name it.
    without_move = {name: value for name, value in requested.items() if name != "SubnetIds"}
    if not (staying and changed) or risks.list_replaced_members(stack, without_move):
        return Prediction()

    if keeps_template and is_earlier_release(stack.release, FIRST_RELEASE_WITH_RULE):
        return Prediction(changed, has_rule=False)

    prediction = None
    with denials.skip_on_error(
        "tell which members will be replaced", CommandError, InvalidRequest, Refused, yaml.YAMLError
    ):
        prediction = _read_and_predict(account, stack, requested, changed, keeps_template=keeps_template)
    return prediction or Prediction(changed, staying, is_certain=False)


def _evaluate_changes(
    template: Mapping[str, object], stack: Stack, requested: Mapping[str, str]
) -> dict[str, str]:
    """Return the new values of the properties of ``Custom::EtcdSettings`` that the requested parameters change."""
    before = evaluate_settings_properties(template, stack.name, stack.parameters)
    after = evaluate_settings_properties(template, stack.name, stack.parameters | requested)
    return {name: value for name, value in after.items() if value != before[name]}


def _read_and_predict(
    account: Account,
    stack: Stack,
    requested: Mapping[str, str],
    changed: tuple[str, ...],
    *,
    keeps_template: bool,
) -> Prediction | None:
    """Read the inputs of the rule, and apply it. Return None if one of them is unknown."""
    get_record = start_read(lambda: open_state_store(account, stack).read_settings(stack.state_prefix))
    get_state = start_read(read_state, account, stack)
    get_report = start_read(fetch_health_report, account, stack)
    get_image_gib = start_read(_fetch_changed_image_size, account, stack, requested)

    template = (
        fetch_processed_template(account, stack.id) if keeps_template else release_files.load_template()
    )
    if not _has_rule(template):
        return Prediction(changed, has_rule=False)

    changes = _evaluate_changes(template, stack, requested)
    has_reference = any(DYNAMIC_REFERENCE_PREFIX in value for value in changes.values())
    record = get_record()
    # After a failure without a rollback, the members do not belong to the stored settings.
    if not record or has_reference or stack.status == StackStatus.UPDATE_FAILED:
        return None

    before = parse_stored_settings(dict(record.properties), record.documents)
    after = parse_stored_settings(dict(record.properties) | changes, record.documents)
    if after.base_user_data_uri:  # Only the function downloads a new document.
        return None

    state = get_state()
    if _is_left_alone(before, after, record, state):
        return Prediction()

    after = replace(after, version=replace(after.version, published=record.published_releases))
    update = rule.MemberUpdate(
        dict(before.launch_settings),
        dict(after.launch_settings),
        predict_etcd_version(after, state.version),
        get_image_gib() or record.image_size,
        state.dns_names_unresolvable,
    )
    members = rule.list_staying_members(state, after.size, update.before)
    sizes = list_instance_sizes(account.client("ec2"), [member.instance for member in members])
    members = [replace(member, size=sizes.get(member.instance)) for member in members]
    return _apply_rule(update, members, get_report(), after)


def _has_rule(template: Mapping[str, object]) -> bool:
    """Return whether a template has replacement markers, and is not known to be older than the rule."""
    properties = (find_settings(template) or {}).get("Properties", {})
    is_older = is_earlier_release(get_release(template), FIRST_RELEASE_WITH_RULE)
    return "Replacements" in properties and not is_older


def _is_left_alone(before: Settings, after: Settings, record: StoredSettings, state: State) -> bool:
    """Return whether an update changes only spellings, is part of a recovery, or switches a member's marker."""
    if not rule.list_changed_properties(dict(before.launch_settings), dict(after.launch_settings)):
        return True
    if state.restarts_on_new_instances or not (state.members and record.markers.current):
        return True

    markers = compute_next_markers(record.markers, after.replacement_parameters, after.automatic_replacement)
    count = min(before.size, after.size)
    return markers.current[:count] != record.markers.current[:count]


def _fetch_changed_image_size(account: Account, stack: Stack, requested: Mapping[str, str]) -> int:
    """Return the size of the new image in GiB, or 0 if the update keeps ``ImageId``."""
    name = (stack.parameters | requested).image_parameter
    if name == stack.parameters.image_parameter:
        return 0

    image = account.client("ssm").get_parameter(Name=name)["Parameter"]["Value"]
    descriptions = account.client("ec2").describe_images(ImageIds=[image])["Images"]
    return max((parse_image(description).size for description in descriptions), default=0)


def _apply_rule(
    update: rule.MemberUpdate, members: list[rule.RunningMember], report: HealthReport, after: Settings
) -> Prediction | None:
    """Apply the rule to the members as the health report shows them. Return None if their condition is unknown."""
    if not report.state or any(member.size is None for member in members):
        return None

    diverged = {divergence.member for divergence in report.divergences or ()}
    versions = {reported.name: reported.version for reported in report.members}
    members = [
        replace(member, version=versions.get(member.name, ""), may_have_diverged=member.name in diverged)
        for member in members
    ]

    changes = rule.plan_member_changes(update, members)
    if changes.objections:
        next_marker = format_replace_all_output(after.replacement_parameters, after.size)
        return Prediction(refusal=changes.describe_refusal(next_marker))

    numbers = tuple(member.number for member in changes.replaced)
    data_risks = tuple(risks.describe_data_risk(report)) if numbers else ()
    return Prediction(changes.changed, numbers, risks=data_risks)
