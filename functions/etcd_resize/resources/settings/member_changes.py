"""Apply a change of the members' parameters to the running members, or refuse it. The planner has the rule."""

from __future__ import annotations

from dataclasses import dataclass, replace

from etcd_resize.cloudformation.member_spec import predict_etcd_version
from etcd_resize.cloudformation.properties import Settings
from etcd_resize.cloudformation.stored_settings import parse_stored_settings
from etcd_resize.engine.comparison import find_divergences
from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import ManagedStack, with_published_etcd_releases
from etcd_resize.errors import Refused
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.records import State, StoredSettings
from etcd_resize.planning.replacement import member_changes as rule
from etcd_resize.planning.replacement.markers import flip_markers, format_replace_all_output
from etcd_resize.resources.settings.permissions import retry_until_permitted


@dataclass(frozen=True)
class UnnamedReplacement:
    """The replacement of the members that lack a changed value, in an update that names no member."""

    before: dict[str, str]
    """The launch settings from before the update."""
    members: tuple[rule.RunningMember, ...]
    lookup_error: Refused | None = None
    """The reason why EC2 has not reported the members' types and volumes."""

    def mark_members(self, record: StoredSettings) -> StoredSettings:
        """Return the settings record with the markers that replace the members."""
        numbers = [member.number for member in self.members]
        return replace(record, markers=flip_markers(record.markers, numbers))

    def require_no_objection(
        self, stack: ManagedStack, state: State, record: StoredSettings, view: ClusterView
    ) -> None:
        """Raise Refused if the update must name the members. Call this after the checks that have better reasons."""
        diverged = {divergence.member for divergence in find_divergences(stack, state, view)}
        versions = {member.name: member.health.version for member in view.members}
        members = [
            replace(member, version=versions.get(member.name, ""), may_have_diverged=member.name in diverged)
            for member in self.members
        ]

        settings = stack.settings
        changes = rule.plan_member_changes(_describe_update(self.before, settings, record, state), members)
        if not changes.objections:
            return

        next_marker = format_replace_all_output(settings.replacement_parameters, settings.size)
        refusal = changes.describe_refusal(next_marker)
        if self.lookup_error:
            refusal = replace(refusal, remedy=f"{refusal.remedy}. The function {self.lookup_error}")
        raise Refused.from_problem(refusal)


def find_unnamed_replacement(
    services: Services, settings: Settings, record: StoredSettings, state: State
) -> UnnamedReplacement | None:
    """Return the members that lack a value which this update changes, or None if the rule leaves them alone."""
    has_markers = settings.replacement_parameters and record.previous_markers.current
    if not (has_markers and record.previous_properties and state.members) or state.restarts_on_new_instances:
        return None

    before = dict(parse_stored_settings(dict(record.previous_properties), record.documents).launch_settings)
    if not rule.list_changed_properties(before, dict(settings.launch_settings)):
        return None

    members = rule.list_staying_members(state, settings.size, before)
    count = len(members)
    if not members or record.markers.current[:count] != record.previous_markers.current[:count]:
        return None

    lookup_error = None
    instances = [member.instance for member in members]
    try:
        sizes = retry_until_permitted(services, lambda: services.instances.list_sizes(instances))
        members = [replace(member, size=sizes.get(member.instance)) for member in members]
    except Refused as error:
        lookup_error = error

    replaced = rule.plan_member_changes(_describe_update(before, settings, record, state), members).replaced
    return UnnamedReplacement(before, replaced, lookup_error) if replaced else None


def _describe_update(
    before: dict[str, str], settings: Settings, record: StoredSettings, state: State
) -> rule.MemberUpdate:
    settings = with_published_etcd_releases(settings, record.published_releases)
    return rule.MemberUpdate(
        before,
        dict(settings.launch_settings),
        predict_etcd_version(settings, state.version),
        record.image_size,
        state.dns_names_unresolvable,
    )
