"""Save a stack's parameters and tags in the user's samconfig file, so that the next ``sam deploy`` keeps them.

The stack has already changed when these functions run. They therefore report a problem with the file, and never raise.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass

from etcd_resize.aws import parse_tags
from etcd_resize.model.formats.text import format_name
from etcd_resize.model.replacement import AUTOMATIC_REPLACEMENT_PARAMETER, REPLACEMENT_MARKER_PARAMETERS
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.deployment import release_template
from etcd_resize_cli.deployment.save_plans import SavePlan, StackValues, plan_save
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.samconfig import baseline, editing, instructions, selection, writer
from etcd_resize_cli.samconfig.files import OVERRIDES_KEY, TAGS_KEY, Environment, read_environments
from etcd_resize_cli.stack_parameters import SECRET_PARAMETERS
from etcd_resize_cli.terminal.output import print_to_stderr

NEVER_ADDED_PATTERN = re.compile(r"BaseUserData|EtcdRelease|RestoreFrom|RestoreLeases|Members|Replace\d+")
"""The parameters that are updated where the file lists them, but never added.

The first two can hold a secret. A stale value of the others would restore old data, or replace a member again.
"""
ACCOUNT_PATTERN = re.compile(r":(\d{12}):")
"""The ID of the account in an ARN."""


@dataclass(frozen=True)
class SaveReport:
    """The result of saving values in one environment."""

    notes: tuple[str, ...] = ()
    """The lines that say what was saved, and what was left out on purpose."""
    warnings: tuple[str, ...] = ()
    """The values that could not be saved, and how the user can add them."""

    def show(self, echo: Callable[[str], None]) -> None:
        """Print the notes with ``echo``, and the warnings to standard error."""
        for note in self.notes:
            echo(note)
        for warning in self.warnings:
            print_to_stderr(warning)


def save_change(
    before: Stack,
    after: Stack,
    asked: Mapping[str, str],
    asked_tags: Mapping[str, str],
    options: GlobalOptions,
    region: str,
) -> dict[str, SaveReport]:
    """Save a successful change in each environment that provably deploys the stack. Return the reports by name.

    A value that the run was asked for is saved even if the stack already had it, because the file may still have an
    older one. A creation also adds those of the stack's other values that the file lacks.
    """
    others: dict[str, Mapping[str, str]] = {}
    if not before.parameters:
        others[OVERRIDES_KEY] = {**release_template.get_parameter_defaults(), **after.parameters}
        others[TAGS_KEY] = get_own_tags(after)

        # After a failed attempt, the snapshot is no argument anymore. Another one in the file would restore old data.
        if after.parameters.restore_from not in {"", "off"}:
            asked = {**asked, "RestoreFrom": after.parameters.restore_from_with_confirmation}

    previous_role = before.options.get("RoleARN", "")
    return {
        environment.name: save_in_environment(environment, asked, asked_tags, others=others, options=options)
        for environment in find_proven_environments(after, options, region, previous_role=previous_role)
    }


def get_own_tags(stack: Stack) -> dict[str, str]:
    """Return the stack's tags without those that AWS sets."""
    return {name: value for name, value in parse_tags(stack.options).items() if not name.startswith("aws:")}


def find_proven_environments(
    stack: Stack, options: GlobalOptions, region: str, *, previous_role: str = ""
) -> list[Environment]:
    """Return the environments that provably deploy this stack, in the file that the command reads anyway.

    ``previous_role`` is the ARN of the service role that the stack had before its latest change.
    """
    file, _ = selection.get_environment_location(options)
    try:
        environments = read_environments(file).values()
    except CommandError:  # A missing file is normal, and each command has already reported a broken one.
        return []

    roles = {stack.options.get("RoleARN", ""), previous_role} - {""}
    proven = []
    for environment in environments:
        with suppress(CommandError):  # A setting that cannot be parsed proves nothing.
            if _deploys_stack(environment, stack, roles, region, selection.get_profile(options)):
                proven.append(environment)
    return proven


def names_other_account(environment: Environment, stack: Stack) -> bool:
    """Return whether the environment's role belongs to another account than the stack."""
    return len(set(ACCOUNT_PATTERN.findall(f"{stack.id} {environment.get_text('role_arn')}"))) > 1


def _deploys_stack(
    environment: Environment, stack: Stack, roles: Collection[str], region: str, profile: str
) -> bool:
    """Return whether an environment identifies the stack. A name alone can stand for a stack in any account."""
    if (
        environment.get_text("stack_name") != stack.name
        or environment.get_text("region") not in {"", region}
        or environment.get_text("profile") not in {"", profile}
        or names_other_account(environment, stack)
    ):
        return False

    if environment.get_text("region") and environment.get_text("role_arn") in roles:
        return True
    return stack.parameters.has_vpc and environment.parse_overrides().get("VpcId") == stack.parameters.vpc_id


def save_in_environment(
    environment: Environment,
    parameters: Mapping[str, str],
    tags: Mapping[str, str] | None = None,
    *,
    others: Mapping[str, Mapping[str, str]] | None = None,
    options: GlobalOptions | None = None,
) -> SaveReport:
    """Save the parameters and tags that the run was asked to change, as far as ``plan_save`` allows.

    The environment must come from ``find_proven_environments``. ``others`` holds the stack's other values by the name
    of their setting. These are only added. ``options`` has the values with which the run began.
    """
    tags = tags or {}
    others = others or {}
    defaults = release_template.get_parameter_defaults() if others else {}
    offered = {
        OVERRIDES_KEY: StackValues(parameters, others.get(OVERRIDES_KEY, {}), defaults),
        TAGS_KEY: StackValues(tags, others.get(TAGS_KEY, {})),
    }

    try:
        with writer.lock_environment(environment) as current:
            return _plan_and_save(current, offered, options or GlobalOptions())
    except CommandError as error:
        names = _format_names(parameters, tags) or "the stack's values"
        return SaveReport(warnings=(f"Warning: {error}\nCheck that the next sam deploy keeps {names}",))


def _plan_and_save(
    environment: Environment, offered: Mapping[str, StackValues], options: GlobalOptions
) -> SaveReport:
    """Save values in a locked environment, and report those that stay. Raise CommandError if it cannot be parsed."""
    plans = {}
    notes: list[str] = []
    warnings: list[str] = []

    for key, stack_values in offered.items():
        is_needed = stack_values.asked or stack_values.others
        listed = baseline.parse_values(environment, key) if is_needed else {}
        initial = listed if options.baseline is None else options.baseline.get((environment.name, key), {})

        plans[key] = plan_save(stack_values, listed, initial, are_parameters=key == OVERRIDES_KEY)
        notes.extend(_describe_differences(environment, key, plans[key], listed))
        warnings.extend(_describe_conflicts(environment, key, plans[key], listed))

    report = _save_in_locked_environment(environment, plans[OVERRIDES_KEY].writes, plans[TAGS_KEY].writes)
    _update_baseline(environment, plans, options)
    return SaveReport((*report.notes, *notes), (*report.warnings, *warnings))


def _update_baseline(environment: Environment, plans: Mapping[str, SavePlan], options: GlobalOptions) -> None:
    """Record the values that have reached the file, so that the next step of this run can replace them again."""
    if options.baseline is None:
        return

    current = baseline.read_baseline(options, environment.get_text("stack_name"))
    for key, plan in plans.items():
        location = (environment.name, key)
        saved = plan.writes.items() & current.get(location, {}).items()
        options.baseline.setdefault(location, {}).update(saved)


def _describe_differences(
    environment: Environment, key: str, plan: SavePlan, listed: Mapping[str, str]
) -> Iterator[str]:
    """Yield the notes on the stack's values that the file does not get, because the run was not asked to save them."""
    if plan.differences:
        differences = _format_differences(key, plan.differences, listed)
        yield f"Note: {_describe_environment(environment)} keeps values that differ from the stack's: {differences}"

    if plan.withheld:
        yield (
            f"Not saved in {environment.file}, which describes another network or other clients:"
            f" {', '.join(plan.withheld)}"
        )


def _describe_conflicts(
    environment: Environment, key: str, plan: SavePlan, listed: Mapping[str, str]
) -> Iterator[str]:
    """Yield a warning if values are not saved because the user or another run has changed them in the file."""
    if plan.conflicts:
        yield (
            f"Warning: {_describe_environment(environment)} has changed since this command began, so it keeps its"
            f" values: {_format_differences(key, plan.conflicts, listed)}. Check them before the next deployment."
        )


def _save_in_locked_environment(
    environment: Environment, parameters: Mapping[str, str], tags: Mapping[str, str]
) -> SaveReport:
    """Write the planned values, and name the parameters that ``_may_write`` leaves out."""
    listed = environment.parse_overrides() if parameters else {}
    own_names = environment.parse_setting(OVERRIDES_KEY, editing.list_own_parameters) if listed else set()

    omitted = [name for name in parameters if not _may_write(name, own_names)]
    new_parameters = {name: value for name, value in parameters.items() if name not in omitted}
    report = _write_values(environment, new_parameters, tags)

    notes = list(report.notes)
    warnings = list(report.warnings)
    # A replacement marker that the file does not list needs no attention, because sam keeps the stack's value.
    if unsaved := [name for name in omitted if name not in REPLACEMENT_MARKER_PARAMETERS]:
        notes.append(
            f"Not saved in {environment.file}, where a value could expose a secret, replace a member or restore old"
            f" data: {', '.join(unsaved)}"
        )
    if included := [name for name in omitted if name in listed and name not in own_names]:
        warnings.append(
            f"Warning: {environment.describe_location(OVERRIDES_KEY)} includes a file that sets"
            f" {', '.join(included)}, so the next sam deploy will undo this change. To keep it, update that file."
        )
    return SaveReport(tuple(notes), tuple(warnings))


def _may_write(name: str, own_names: Collection[str]) -> bool:
    """Return whether a parameter may be written into an environment that itself lists ``own_names``."""
    if name == AUTOMATIC_REPLACEMENT_PARAMETER:
        return False
    return name in own_names or not NEVER_ADDED_PATTERN.fullmatch(name)


def _write_values(
    environment: Environment, parameters: Mapping[str, str], tags: Mapping[str, str]
) -> SaveReport:
    """Write all values that sam can read back, in one replacement of the file."""
    edits: list[tuple[str, list[object]]] = []
    saved_parameters = {}
    saved_tags = {}

    setting = environment.get_setting(OVERRIDES_KEY)
    for name, value in parameters.items():
        with suppress(ValueError):
            setting = editing.set_parameter(setting, name, value, may_add=_may_write(name, ()))
            edits.append((OVERRIDES_KEY, setting))
            saved_parameters[name] = value

    setting = environment.get_setting(TAGS_KEY)
    for name, value in tags.items():
        with suppress(ValueError):
            if _is_tag_removal(environment, name, value):
                setting = editing.remove_tag(setting, name)
            else:
                setting = editing.set_tag(setting, name, value)
            edits.append((TAGS_KEY, setting))
            saved_tags[name] = value

    notes = []
    warnings = []
    if edits:
        names = _format_names(saved_parameters, saved_tags)
        try:
            changes = _format_changes(environment, saved_parameters, saved_tags)
            comment_notes = writer.save_edits(environment, edits)
            notes.append(f"Saved in {_describe_environment(environment)}: {changes}")
            notes.extend(comment_notes)
            notes.extend(instructions.describe_overridden_values(environment, saved_parameters))
        except CommandError as error:
            warnings.append(f"Warning: this command could not save {names}: {error}")
            warnings.extend(_describe_manual_edits(environment, saved_parameters, saved_tags))

    unsaved_parameters = [name for name in parameters if name not in saved_parameters]
    unsaved_tags = [name for name in tags if name not in saved_tags]
    if names := _format_names(unsaved_parameters, unsaved_tags):
        warnings.append(
            f"Warning: this command could not save {names}: sam would read another value from"
            f" {_describe_environment(environment)}. The next sam deploy can undo this change."
        )
    return SaveReport(tuple(notes), tuple(warnings))


def _is_tag_removal(environment: Environment, name: str, value: str) -> bool:
    """Return whether a planned write removes a tag. An empty tag that the file lacks is the stack's, and is added."""
    return not value and name in baseline.parse_values(environment, TAGS_KEY)


def _describe_manual_edits(
    environment: Environment, parameters: Mapping[str, str], tags: Mapping[str, str]
) -> Iterator[str]:
    """Yield the items that the user must put into a file that the command cannot edit."""
    if parameters:
        listed = environment.parse_overrides()
        if undone := [name for name in parameters if name in listed]:
            risk = f"also sets {', '.join(undone)}, so the next sam deploy"
        else:
            risk = f"lacks {', '.join(parameters)}, so sam deploy --guided"
        instruction = instructions.describe_parameters_to_commit(environment, parameters)
        yield f"Warning: {environment.file} {risk} will undo this change. To keep it, {instruction}"

    removed = [name for name, value in tags.items() if _is_tag_removal(environment, name, value)]
    if removed:
        yield (
            f"Warning: the next sam deploy will bring back {_format_names((), removed)}. To prevent that, edit"
            f" {environment.describe_location(TAGS_KEY)}."
        )

    if new_tags := {name: value for name, value in tags.items() if name not in removed}:
        instruction = instructions.describe_tags_to_commit(environment, new_tags)
        yield f"Warning: the next sam deploy will undo the change of the tags. To keep it, {instruction}"


def _describe_environment(environment: Environment) -> str:
    return f"the environment {environment.name} of {environment.file}"


def _format_changes(environment: Environment, parameters: Mapping[str, str], tags: Mapping[str, str]) -> str:
    """Join the old and the new values of a save. A parameter that can hold a secret is only named."""
    changes: list[str] = []
    for key, new_values in ((OVERRIDES_KEY, parameters), (TAGS_KEY, tags)):
        old_values = baseline.list_values(environment, key)
        changes += _format_value_pairs(key, "{name} {listed} → {stack}", new_values, old_values)
    return ", ".join(changes)


def _format_differences(key: str, stack_values: Mapping[str, str], listed: Mapping[str, str]) -> str:
    """Join the values of the file and of the stack. A parameter that can hold a secret is only named."""
    return ", ".join(_format_value_pairs(key, "{name} {listed} (stack: {stack})", stack_values, listed))


def _format_value_pairs(
    key: str, pattern: str, stack_values: Mapping[str, str], listed: Mapping[str, str]
) -> Iterator[str]:
    """Yield ``pattern`` for each of the stack's values, or only the name if the value can hold a secret."""
    for name, value in stack_values.items():
        if key == OVERRIDES_KEY and name in SECRET_PARAMETERS:
            yield name
        else:
            label = f"the tag {format_name(name)}" if key == TAGS_KEY else name
            is_removed = key == TAGS_KEY and not value
            stack_text = _format_value(None if is_removed else value)
            yield pattern.format(name=label, listed=_format_value(listed.get(name)), stack=stack_text)


def _format_value(value: str | None) -> str:
    """Return a value for a sentence. None stands for one that the file does not list."""
    if value is None:
        return "unset"
    return format_name(value) or "''"


def _format_names(parameters: Collection[str], tags: Collection[str]) -> str:
    """Join the names of parameters and tags. Values are left out, because they can be long or confidential."""
    return ", ".join([*parameters, *(f"the tag {format_name(name)}" for name in tags)])
