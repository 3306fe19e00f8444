"""Turn the options of the subcommands that change a stack into that change."""

from __future__ import annotations

import argparse
from collections.abc import Mapping, Sequence
from dataclasses import replace

from etcd_resize.errors import REPAIR_COMMAND, Refused
from etcd_resize.model.health.report import HealthReport
from etcd_resize.model.instance_status import READY, InstanceStatus
from etcd_resize.model.records import State
from etcd_resize.planning.health.assessment import Assessment, assess_cluster
from etcd_resize.planning.health.comparison import check_diverged_data_is_saved
from etcd_resize.planning.recovery.plans import SurvivingMembers
from etcd_resize.planning.recovery.standing import list_fallback_instances, list_returned_members_within_reach
from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.functions.invocations import fetch_health_report
from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.cloud.s3 import uploads
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment import parameters, release_template, replacement
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.deployment.checks.release_change import announce_release_change
from etcd_resize_cli.deployment.messages import risks
from etcd_resize_cli.deployment.roles import service_roles
from etcd_resize_cli.deployment.unknown_parameters import describe_repeated_parameters
from etcd_resize_cli.diagnosis.members import list_instances
from etcd_resize_cli.diagnosis.output import summary
from etcd_resize_cli.errors import UpdateError
from etcd_resize_cli.samconfig import values
from etcd_resize_cli.samconfig.files import OVERRIDES_KEY, TAGS_KEY, Environment, resolve_overrides
from etcd_resize_cli.subcommands.inputs import read_command_line
from etcd_resize_cli.terminal.console import create_console
from etcd_resize_cli.terminal.interruptions import NOT_STARTED_NOTE, report_if_interrupted
from etcd_resize_cli.terminal.output import print_to_stderr

STACK_OPTIONS = ("role_arn", "tag", "notification_arn", "termination_protection")
"""The options that take effect only if the stack is created or updated."""


def upload_and_deploy(
    changer: StackChanger, assignments: Sequence[str], configured: Mapping[str, str] | None = None
) -> None:
    """Validate the ``NAME=VALUE`` parameters, upload the release, and create or update the stack.

    ``configured`` holds the parameters of a samconfig file or of a snapshot copy. The ``assignments`` take precedence
    over them, and are the only ones that replace values in that file.
    """
    declared = release_template.get_parameter_types()
    asked = parameters.parse_assignments(assignments, declared)
    changer = replace(changer, asked_parameters=asked)

    requested = {**(configured or {}), **asked}
    parameters.check_allowed_values(requested, release_template.get_allowed_values())
    release_template.check_characters(requested)
    release_template.check_numbers(requested)

    # Choosing the role can already update the stack.
    changer.check_template_is_replaceable()
    if not changer.dry_run:  # The preview names the releases itself.
        announce_release_change(changer.account, changer.name)
    changer, requested = service_roles.choose_service_role_and_prepare_stack(changer, requested)

    def upload_release() -> str:
        with report_if_interrupted(NOT_STARTED_NOTE):
            return uploads.upload_release(
                changer.account,
                changer.name,
                release_files.get_or_build_release_folder(),
                changer.echo,
                requested.get(roles.PREFIX_PARAMETER, ""),
            )

    stack = changer.deploy(upload_release, requested, declared)
    if stack and (outdated_notice := summary.format_outdated_members_notice(stack.outputs)):
        changer.echo(outdated_notice)


def apply_environment(changer: StackChanger, environment: Environment) -> tuple[StackChanger, dict[str, str]]:
    """Return a ``StackChanger`` with an environment's role, tags and SNS topics, and the environment's parameters.

    The command line takes precedence. Raise CommandError if a setting cannot be used.
    """
    configured = environment.parse_setting(OVERRIDES_KEY, _parse_declared_overrides)
    for warning in describe_repeated_parameters(environment):
        print_to_stderr(warning)

    changer = replace(
        changer,
        role=changer.role or environment.get_text("role_arn"),
        configured_tags=environment.parse_setting(TAGS_KEY, values.parse_tags),
        topics=changer.topics or environment.parse_setting("notification_arns", values.parse_words),
    )
    return changer, configured


def _parse_declared_overrides(setting: object) -> dict[str, str]:
    """Parse ``parameter_overrides``, and reject a misspelled name, which sam would ignore."""
    overrides = resolve_overrides(setting)
    declared = release_template.get_parameter_types()
    if unknown := [name for name in overrides if name not in declared]:
        raise ValueError("; ".join(parameters.describe_unknown_name(name, declared) for name in unknown))
    return overrides


def list_given_options(arguments: argparse.Namespace, names: Sequence[str]) -> list[str]:
    """Return those of the named options that the command line has, spelled like ``--role-arn``."""
    return [f"--{name.replace('_', '-')}" for name in names if getattr(arguments, name)]


def warn_about_ignored_stack_options(arguments: argparse.Namespace, reason: str) -> None:
    """Print a warning if the command line has options for a stack update that the command does not make."""
    if options := list_given_options(arguments, STACK_OPTIONS):
        print_to_stderr(f"Warning: this command ignores {', '.join(options)}, because {reason}.")


def build_stack_changer(account: Account, name: str, arguments: argparse.Namespace) -> StackChanger:
    """Build a ``StackChanger`` from the command line options."""
    return StackChanger(
        account,
        name,
        create_console(),
        arguments.role_arn,
        dict(arguments.tag),
        arguments.notification_arn,
        arguments.termination_protection,
        arguments.dry_run,
        needs_confirmation=not arguments.yes,
        command_line=read_command_line(arguments),
    )


def build_changer_with_role(account: Account, stack: Stack, arguments: argparse.Namespace) -> StackChanger:
    """Build a ``StackChanger`` from the command line options, with the service role that the update should use.

    Raise CommandError if that role is too old for the stack's release.
    """
    changer = build_stack_changer(account, stack.name, arguments)
    if stack.kind.is_foreign:  # The project's roles are made for the project's templates.
        return changer

    changer, _ = service_roles.choose_service_role_and_prepare_stack(changer)
    return changer


def check_no_data_is_discarded(changer: StackChanger, stack: Stack) -> None:
    """Raise CommandError if a diverged member's data is not saved, and warn if members may have newer data.

    The provider function would refuse the update, too, but it cannot warn.
    Without a health report, the change continues after a warning, because it may be the remedy for that failure.
    """
    try:
        report = fetch_health_report(changer.account, stack)
    except denials.CALL_ERRORS as error:
        denials.dismiss(error)
        changer.announce([risks.describe_unknown_data_risk(str(error))])
        return

    try:
        check_diverged_data_is_saved(report.divergences or ())
    except Refused as reason:
        raise UpdateError(str(reason)) from reason
    _check_no_member_has_returned(changer.account, stack, report)

    changer.announce(
        risks.describe_data_risk(report),
        lambda: risks.describe_data_risk(fetch_health_report(changer.account, stack)),
    )


def _check_no_member_has_returned(account: Account, stack: Stack, report: HealthReport) -> None:
    """Raise UpdateError if a member that a recovery has left behind has returned, and ``repair`` can take it back."""
    state = replacement.try_read_state(account, stack) if report.unstopped or report.abandoned else None
    if not (state and list_fallback_instances(state)):
        return

    assessment = assess_cluster(report, list_instances(account, stack))
    survivors = _describe_fallback_members(state, assessment)
    returned = list_returned_members_within_reach(state, survivors)
    if returned:
        names = ", ".join(sorted(managed.name for managed in returned))
        raise UpdateError(
            f"nothing was changed, because {names} may have returned with the newest data, and no new"
            f" cluster has started. To continue from that data, or to give it up, run {REPAIR_COMMAND}"
        )


def _describe_fallback_members(state: State, assessment: Assessment) -> SurvivingMembers:
    """Return what the health report and EC2 show about the members that ``repair`` could take back."""
    fallback_ids = list_fallback_instances(state)
    instances = [member.instance for member in assessment.members if member.instance]
    ec2_states = {instance.id: instance.state for instance in instances if instance.id in fallback_ids}
    launch_times = {instance.id: instance.launched_at for instance in instances}

    members = tuple(managed for managed in state.members if managed.instance in ec2_states)
    answering = {member.address for member in assessment.members if member.figures.has_agent_answered}
    statuses = {
        managed.identity: InstanceStatus(READY)
        for managed in members
        if managed.identity.address in answering
    }
    return SurvivingMembers(members, statuses, ec2_states, launch_times)
