"""Define the subcommand ``etcd-resize upgrade``."""

from __future__ import annotations

import argparse

from etcd_resize.etcd import releases
from etcd_resize.instance.userdata import RENDERERS
from etcd_resize_cli.cloud.cloudformation.stacks import (
    get_cluster_stack,
    require_updatable,
)
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment import replacement, versions
from etcd_resize_cli.deployment.checks import upgrade_checks
from etcd_resize_cli.deployment.messages import risks
from etcd_resize_cli.subcommands.stack_changes import (
    build_changer_with_role,
    warn_about_ignored_stack_options,
)
from etcd_resize_cli.terminal.interruptions import report_if_interrupted


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Upgrade etcd, with one stack update for each minor version between the current and the target version."""
    stack = require_updatable(get_cluster_stack(account, name))
    upgrade_checks.check_no_custom_etcd_source(stack)
    changer = build_changer_with_role(account, stack, arguments)

    current = stack.get_output("EtcdVersion")
    install_method = RENDERERS[stack.parameters.dialect].install_method
    targets = arguments.versions or [
        upgrade_checks.choose_default_target(current, install_method, changer.echo)
    ]
    upgrade_path = versions.plan_upgrade_steps(current, targets, install_method)

    if not upgrade_path:
        changer.echo(f"{name} runs etcd {current} already.")
        is_stranded = upgrade_checks.are_all_voters_stranded(account, stack)
        if is_stranded or releases.find_version_conflict(stack.parameters.etcd_version, [current]):
            requested = arguments.versions[-1] if arguments.versions else current
            version = upgrade_checks.append_checksum_to_version_if_needed(
                account, stack, requested, changer.echo
            )
            changed = {"EtcdVersion": version}
            plan = "A new member could not join with the stack's EtcdVersion, so only that parameter changes."
            if is_stranded:
                changed |= replacement.build_replacement_parameters(account, stack, ())
                plan = "A rollback has taken the running members out of the stack, so they are all replaced."
            changer.update(stack, changed, plan=plan)
        else:
            warn_about_ignored_stack_options(arguments, "the stack needs no update")
            if arguments.versions and stack.parameters.etcd_version:
                changer.save_parameters(stack, stack, {"EtcdVersion": stack.parameters.etcd_version})
        return 0

    upgrade_checks.check_v2_api_unused(account, stack, upgrade_path[-1], changer.echo)
    upgrade_path = [
        upgrade_checks.append_checksum_to_version_if_needed(account, stack, version, changer.echo)
        for version in upgrade_path
    ]

    path_text = " → ".join([current, *(version.partition("#")[0] for version in upgrade_path)])
    changer.echo(
        f"{name}: etcd {path_text}. Each step replaces all members, whose new instances boot together."
    )
    if warning := releases.describe_untested_version(upgrade_path[-1].lower()):
        changer.echo(f"Warning: {warning}")
    changer.announce(risks.describe_upgrade_risk(stack, upgrade_path[-1]))

    for number, version in enumerate(upgrade_path, 1):
        plan = f"Step {number} of {len(upgrade_path)}: etcd {version.partition('#')[0]}"
        changed = {"EtcdVersion": version, **replacement.build_replacement_parameters(account, stack, ())}
        with report_if_interrupted(_describe_remaining_steps(upgrade_path[number:])):
            updated = changer.update(stack, changed, plan=plan, is_announced=True)
        if updated is None:  # A dry run previews only the first step.
            break
        stack = updated

    return 0


def _describe_remaining_steps(remaining_versions: list[str]) -> str:
    """Return the note about the steps that follow the running one, or an empty string if there are none."""
    if not remaining_versions:
        return ""
    names = " and ".join(version.partition("#")[0] for version in remaining_versions)
    return f"The upgrade to etcd {names} has not started. When the current step has ended, run this command again."
