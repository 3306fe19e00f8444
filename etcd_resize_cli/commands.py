"""Implement the subcommands of ``etcd-resize``.

Each subcommand is a function that takes the account, the stack name and the parsed arguments, and returns the exit
status.
"""

from __future__ import annotations

import dataclasses
import json
import re
import shlex
import sys
from argparse import Namespace
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

from botocore.exceptions import ClientError
from rich.console import Console

from etcd_resize.model.plan import CHECK_STATUS_REMEDY
from etcd_resize.model.recovery_preview import LEASES_AUTO
from etcd_resize_cli import release_files
from etcd_resize_cli.access import client_certificates, connection, etcd_users
from etcd_resize_cli.cloud import function_logs, networks, stacks, uploads
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stack_failures import find_last_failures, has_operation_after_failures
from etcd_resize_cli.cloud.stack_watcher import StackWatcher, poll_until
from etcd_resize_cli.cloud.stacks import (
    ROLLBACK_FAILED_STATUS,
    Stack,
    fetch_health_report,
    find_stack,
    get_cluster_stack,
    invoke_function,
    require_deletable,
    require_updatable,
)
from etcd_resize_cli.deployment import (
    failure_report,
    hcl,
    parameters,
    preflight,
    release_template,
    service_roles,
    upgrade_checks,
    versions,
)
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.deployment.terraform import upload_release_and_generate_terraform_config
from etcd_resize_cli.diagnosis import (
    cluster_list,
    findings,
    member_logs,
    members,
    prefixes,
    situations,
    summary,
)
from etcd_resize_cli.diagnosis.command_history import CommandHistory
from etcd_resize_cli.diagnosis.findings import Situation
from etcd_resize_cli.errors import CommandError, format_global_options
from etcd_resize_cli.formatting import escape_control_characters
from etcd_resize_cli.repair import (
    client_advice,
    last_snapshot,
    lease_preview,
    prefix_restore,
    snapshot_copies,
)
from etcd_resize_cli.repair.operations import StackOperations
from etcd_resize_cli.repair.prompt import confirm_with_stack_name
from etcd_resize_cli.repair.recovery import Recovery
from etcd_resize_cli.repair.workflow import RepairWorkflow
from etcd_resize_cli.restart.procedure import restart_members
from etcd_resize_cli.zones.findings import format_with_command
from etcd_resize_cli.zones.move import prepare_move

PARAMETER_ASSIGNMENT_PATTERN = re.compile(r"[A-Z]\w+=")
PARAMETERS_OMITTED_FROM_RESTORE = snapshot_copies.NON_TRANSFERABLE_PARAMETERS - {
    *networks.VPC_SPECIFIC_PARAMETERS,
    "SnapshotCopyBucket",
}
"""The parameters of a deleted stack that do not apply to a new stack in the same VPC."""


def status(account: Account, name: str, arguments: Namespace) -> int:
    """Print the cluster's health, its members and the command to run next. Return 1 unless it is healthy.

    The options ``--json``, ``--parameters`` and ``--by-prefix`` print other views instead.
    """
    if arguments.parameters:
        changed = release_template.list_non_default_parameters(
            get_cluster_stack(account, name).parameters, ()
        )
        print(
            json.dumps(dict(word.split("=", 1) for word in changed)) if arguments.json else "\n".join(changed)
        )
        return 0
    if arguments.by_prefix:
        prefixes.print_prefix_usage(account, get_cluster_stack(account, name), as_json=arguments.json)
        return 0
    if arguments.json:
        health = situations.fetch_json_status_report(account, get_cluster_stack(account, name))
        print(json.dumps(health, indent=2))
        return 0 if summary.is_cluster_healthy(health) else 1
    stack = stacks.get_stack(account, name)
    with ThreadPoolExecutor() as pool:
        type_check = pool.submit(stacks.require_cluster_stack, account, stack)
        try:
            situation, failures = situations.observe_stack(account, stack)
        finally:
            type_check.result()  # If the stack is not a cluster, that explains any other error.
    print(
        summary.format_health_headline(name, situation.report)
        if stack.has_cluster
        else f"{name} has no cluster now."
    )
    if change := summary.describe_running_or_failed_stack_operation(stack.status):
        print(change)
    if summary.is_failed_status(stack.status):
        print(failure_report.format_failures(failures).removesuffix(f": {CHECK_STATUS_REMEDY}"))
    if stack.has_cluster:
        print("", *summary.format_member_table(situation.report, situation.instances), sep="\n")
        notes = (
            summary.format_snapshot_copy_age(situation.report),
            summary.format_patch_release_notice(situation.report),
        )
        for text in filter(None, (*notes, summary.format_outdated_members_notice(stack.outputs))):
            print(f"\n{text}")
    return _print_problems_and_advice(account, name, situation, arguments)


def list_clusters(account: Account, _: str, arguments: Namespace) -> int:
    """Print the clusters of one or all regions. Return 1 if one is not healthy, or a region cannot be listed."""
    return 0 if cluster_list.print_clusters_and_check_all_healthy(account, arguments) else 1


def record_command_run(account: Account, name: str, command_line: Sequence[str], error: str) -> None:
    """Record a command line and its error message in the stack's local command history.

    ``etcd-resize status`` reads the history, so that it does not suggest a command again that did not help.
    """
    with suppress(CommandError):  # No region is configured.
        CommandHistory(connection.get_config_folder(account, name)).record_run(command_line, error)


def _print_problems_and_advice(
    account: Account, name: str, situation: Situation, arguments: Namespace
) -> int:
    """Print the cluster's problems and the command to run next. Return 0 if the cluster is healthy, or else 1.

    If the suggested command was run recently and did not help, print its outcome instead of suggesting it again.
    """
    problems = findings.diagnose_problems(situation)
    for problem in problems:
        print(f"\n{problem}")
    if warning := situation.layout_warning:
        fix = findings.choose_next_command([warning], format_global_options(arguments))
        print(f"\nWarning: {format_with_command(warning, fix)}")
    if failed_attempt := CommandHistory(
        connection.get_config_folder(account, name)
    ).record_problems_and_describe_failed_fix(problems):
        print(f"\n{failed_attempt}")
    elif command := findings.choose_next_command(problems, format_global_options(arguments)):
        print(f"\nNext: {command}")
    return 0 if summary.is_cluster_healthy(situation.report) else 1


def deploy(account: Account, name: str, arguments: Namespace) -> int:
    """Create the stack, or update it to the release that is installed with this command."""
    _upload_and_deploy(_build_stack_changer(account, name, arguments), arguments.words)
    return 0


def _upload_and_deploy(changer: StackChanger, assignments: Sequence[str]) -> None:
    """Validate the ``NAME=VALUE`` parameters, upload the release, and create or update the stack."""
    declared = release_template.get_parameter_types()
    requested = parameters.parse_assignments(assignments, declared)
    parameters.check_allowed_values(requested, release_template.get_allowed_values())
    changer, requested = service_roles.choose_service_role_and_prepare_stack(changer, requested)

    def upload_release() -> str:
        next_step = "says what would change" if changer.dry_run else "creates or updates the stack"
        changer.echo(f"{changer.name}: the release is uploaded, then CloudFormation {next_step}.")
        return uploads.upload_release(
            changer.account, release_files.get_or_build_release_folder(), changer.echo
        )

    if stack := changer.deploy(upload_release, requested, declared):
        changer.echo(f"Clients find the cluster at {stack.get_output('ClientEndpoints')}")
        if outdated_notice := summary.format_outdated_members_notice(stack.outputs):
            changer.echo(outdated_notice)


def _build_stack_changer(account: Account, name: str, arguments: Namespace) -> StackChanger:
    """Build a ``StackChanger`` from the command line options."""
    return StackChanger(
        account,
        name,
        _create_console(),
        arguments.role_arn,
        dict(arguments.tag),
        arguments.notification_arn,
        arguments.termination_protection,
        arguments.dry_run,
        arguments,
    )


def _build_changer_with_role(account: Account, name: str, arguments: Namespace) -> StackChanger:
    """Build a ``StackChanger`` from the command line options, with the service role that the update should use.

    Raise CommandError if that role is too old for the stack's release.
    """
    return service_roles.choose_service_role_and_prepare_stack(
        _build_stack_changer(account, name, arguments)
    )[0]


def resize(account: Account, name: str, arguments: Namespace) -> int:
    """Change the number of members, and leave all other parameters unchanged."""
    stack = require_updatable(get_cluster_stack(account, name))
    current_size = stack.parameters["ClusterSize"]
    if arguments.size > int(current_size):
        _require_healthy_voters(account, stack)
    changer = _build_changer_with_role(account, name, arguments)
    description = summary.describe_resize(int(current_size), arguments.size)
    plan = f"{name}: ClusterSize {current_size} → {arguments.size}. {description}"
    changer.update(stack, {"ClusterSize": str(arguments.size)}, plan=plan)
    return 0


def _require_healthy_voters(account: Account, stack: Stack) -> None:
    """Wait briefly for all voting members to be healthy, and raise CommandError if one is not.

    No new member can join while a voter is unhealthy. The provider function would refuse the resize too, but only
    after the new instances have booted. The check is skipped if there is no health report.
    """
    down: list[str] = []

    def are_all_voters_healthy() -> bool:
        down[:] = summary.list_unhealthy_voters(fetch_health_report(account, stack))
        return not down

    # The update can proceed without a health report.
    with suppress(CommandError), _create_console().status("checking the members"):
        poll_until(are_all_voters_healthy, situations.WARM_UP_SECONDS)
    if down:
        raise CommandError(
            f"no member can join, because these are not healthy: {', '.join(down)}. Run etcd-resize status"
        )


def replace(account: Account, name: str, arguments: Namespace) -> int:
    """Replace the named members, or all members, and optionally move them or change parameters in the same update."""
    assignments = [word for word in arguments.words if "=" in word]
    member_names = [word for word in arguments.words if "=" not in word]
    if bool(member_names) == arguments.all:
        raise CommandError("name the members to replace, like etcd-2, or type --all")
    stack, move = get_cluster_stack(account, name), None
    if arguments.zone is not None:
        stack, move = prepare_move(account, stack, member_names, assignments, arguments, _create_console())
    replacement_parameters = members.build_replacement_parameters(
        account, require_updatable(stack), member_names
    )
    changer = _build_changer_with_role(account, name, arguments)
    member_list = ", ".join(member_names) or "all members"
    plan = f"{name}: {member_list} will be replaced. New instances boot and join, then the old ones leave."
    if move:
        replacement_parameters, plan = (
            {**replacement_parameters, **move.parameters},
            f"{plan}\n{move.description}",
        )
        changer = dataclasses.replace(changer, cleanup_timeout=move.cleanup_timeout)
    changer.update(stack, replacement_parameters, assignments, plan=plan)
    return 0


def upgrade(account: Account, name: str, arguments: Namespace) -> int:
    """Upgrade etcd, with one stack update for each minor version between the current and the target version."""
    stack = require_updatable(get_cluster_stack(account, name))
    upgrade_checks.check_no_custom_etcd_source(stack)
    changer = _build_changer_with_role(account, name, arguments)
    current = stack.get_output("EtcdVersion")
    upgrade_path = versions.plan_upgrade_steps(
        current, arguments.versions or [upgrade_checks.find_newest_patch_release(current)]
    )
    if not upgrade_path:
        changer.echo(f"{name} runs etcd {current} already.")
        return 0
    upgrade_checks.check_v2_api_unused(account, stack, upgrade_path[-1], changer.echo)
    upgrade_path = [
        upgrade_checks.append_checksum_to_version_if_needed(account, stack, version, changer.echo)
        for version in upgrade_path
    ]
    path_text = " → ".join([current, *(version.partition("#")[0] for version in upgrade_path)])
    changer.echo(f"{name}: etcd {path_text}. Each step replaces all members, one at a time.")
    for number, version in enumerate(upgrade_path, 1):
        plan = f"Step {number} of {len(upgrade_path)}: etcd {version.partition('#')[0]}"
        changed = {"EtcdVersion": version, **members.build_replacement_parameters(account, stack, ())}
        updated = changer.update(stack, changed, plan=plan)
        if updated is None:  # A dry run previews only the first step.
            break
        stack = updated
    return 0


def why(account: Account, name: str, _: Namespace) -> int:
    """Print the error messages of the stack's last failed operation, and what to do about them."""
    if (stack := find_stack(account, name)) is None:
        raise CommandError(f"there is no stack {name} in {account.region}: check --stack and --region")
    client = account.client("cloudformation")
    failures = find_last_failures(client, name)
    if (
        not stack.is_changing
        and not summary.is_failed_status(stack.status)
        and has_operation_after_failures(client, name, failures)
    ):
        print("A later change has succeeded, so this failure is resolved:")
    print(failure_report.format_failures(failures) or "Nothing has failed.")
    if not stack.was_created and (
        bucket_notice := failure_report.suggest_deleting_leftover_bucket(account, stack.id)
    ):
        print(bucket_notice)
    return 0


def logs(account: Account, name: str, arguments: Namespace) -> int:
    """Print the recent log lines of a member's etcd, or of one of the stack's Lambda functions."""
    source = arguments.source
    is_member = "-" in source  # No function has a hyphen in its short name.
    if arguments.saved and not is_member:
        raise CommandError("--saved needs the name of a member, like etcd-resize logs etcd-2 --saved")
    stack = get_cluster_stack(account, name)
    if arguments.saved:
        member_logs.print_saved_logs(account, stack, source)
    elif is_member:
        member_logs.print_member_log(account, stack, source, arguments.hours)
    else:
        for line in function_logs.read_log_lines(account, stack, source, arguments.hours):
            print(escape_control_characters(line))
    return 0


def connect(account: Account, name: str, _: Namespace) -> int:
    """Download the client certificate, and print shell commands for ``eval "$(etcd-resize connect)"``."""
    print(
        *connection.download_certificates_and_build_etcdctl_exports(
            account, get_cluster_stack(account, name)
        ),
        sep="\n",
    )
    return 0


def restart(account: Account, name: str, arguments: Namespace) -> int:
    """Restart the instances of the named members, and wait until the members are healthy."""
    stack = get_cluster_stack(account, name)
    document = arguments.user_data.read_bytes() if arguments.user_data else None
    restart_members(account, stack, arguments.members, document, _create_console())
    return 0


def repair(account: Account, name: str, arguments: Namespace) -> int:
    """Repair deleted resources, the stored state, a lost quorum and a failed rollback.

    Each stage prints what it will do, and asks for confirmation before it changes anything.
    """
    stack = get_cluster_stack(account, name)
    if stack.status != ROLLBACK_FAILED_STATUS:
        require_updatable(stack)
    operations = StackOperations(account, stack, _create_console(), needs_confirmation=not arguments.yes)
    outcome = RepairWorkflow(
        operations,
        leases=arguments.leases or LEASES_AUTO,
        give_up=arguments.give_up,
        abandon=arguments.abandon,
    ).run()
    if outcome.situation is None:
        return 1
    if outcome.is_complete and not outcome.has_acted:
        print(f"{name}: there is nothing to repair.")
    print(summary.format_health_headline(name, outcome.situation.report))
    _print_problems_and_advice(account, name, outcome.situation, arguments)
    return 0 if outcome.is_complete else 1


def snapshot(account: Account, name: str, arguments: Namespace) -> int:
    """Take a snapshot and print its URI, or list the existing snapshots."""
    stack = get_cluster_stack(account, name)
    if arguments.list:
        for uri, details in members.list_snapshots(account, stack).items():
            print(f"{details}  {uri}")
        return 0
    response = invoke_function(account, stack, "upkeep", {"action": "snapshot"})
    print(response.get("Snapshot") or " ".join(response.values()))
    if arguments.check:
        _print_function_response(invoke_function(account, stack, "check", {}))
    return 0


def user(account: Account, name: str, arguments: Namespace) -> int:
    """Add, list or remove etcd users, or enable or disable authentication."""
    etcd_users.run_user_command(account, get_cluster_stack(account, name), arguments)
    return 0


def client(account: Account, name: str, arguments: Namespace) -> int:
    """Add, list, renew or revoke the certificates of applications."""
    client_certificates.run_client_command(account, get_cluster_stack(account, name), arguments)
    return 0


def restore(account: Account, name: str, arguments: Namespace) -> int:
    """Restore a snapshot into the existing stack, or create a new stack from the snapshot.

    With ``--prefix``, only some keys are restored, and the cluster keeps running.
    """
    if arguments.prefix is not None or arguments.overwrite:
        prefix_restore.restore_prefix(account, name, arguments, _create_console())
        return 0
    if (stack := find_stack(account, name)) and stack.was_created:
        snapshot_copies.require_single_snapshot_uri(arguments.snapshot, name)
        if arguments.words:
            raise CommandError(
                f"the stack {name} exists, and a restore keeps its parameters: leave out {' '.join(arguments.words)},"
                f" or name a new stack, like --stack {name}-2"
            )
        stack = require_updatable(get_cluster_stack(account, name))
        operations = StackOperations(account, stack, _create_console(), needs_confirmation=not arguments.yes)
        recovery = Recovery(operations, leases=arguments.leases or LEASES_AUTO, abandon=arguments.abandon)
        lost_members = recovery.restore_snapshot(arguments.snapshot, dry_run=arguments.dry_run)
        if not arguments.dry_run:
            recovery.replace_lost_members(lost_members)
            print(f"{name} has the data of the snapshot.")
        return 0
    changer = _build_stack_changer(account, name, arguments)
    assignments = [*arguments.words, *([f"RestoreLeases={arguments.leases}"] if arguments.leases else [])]
    assignments = snapshot_copies.find_snapshot_and_build_new_stack_parameters(
        account, arguments.snapshot, assignments, changer.echo
    )
    requested = parameters.parse_assignments(assignments, release_template.get_parameter_types())
    lease_summary = lease_preview.download_snapshot_and_print_lease_preview(
        account, requested["RestoreFrom"], requested.get("RestoreLeases", LEASES_AUTO), changer.echo
    )
    _upload_and_deploy(changer, assignments)
    if not arguments.dry_run:
        for line in client_advice.describe_remaining_client_steps(lease_summary):
            changer.echo(line)
    return 0


def defragment(account: Account, name: str, _: Namespace) -> int:
    """Defragment the members one at a time, with the leader last. Warn first if their etcd version is risky."""
    stack, warning = get_cluster_stack(account, name), ""
    # The defragmentation does not need a health report.
    with suppress(ClientError, CommandError):
        warning = summary.describe_defragmentation_risk(fetch_health_report(account, stack))
    if warning:
        print(f"Warning: {warning}", file=sys.stderr, flush=True)
    with _create_console().status("defragmenting the members, one at a time"):
        response = invoke_function(account, stack, "upkeep", {"action": "defragment"})
    if warning:
        response.pop("Warning", None)
    _print_function_response(response)
    return 0


def _print_function_response(response: Mapping[str, object]) -> None:
    print(*(f"{key}: {value}" for key, value in response.items()), sep="\n")


def _require_safe_deletion(stack: Stack, health: findings.HealthReport, obstacle: str) -> None:
    """Raise CommandError if the stack cannot be deleted safely.

    A deletion is unsafe if members of other stacks would lose their quorum, or if no last snapshot can be taken.

    ``obstacle`` is the reason why the last snapshot cannot be taken, or empty. An unsafe deletion would fail
    halfway, after CloudFormation has deleted the Lambda functions that a retry needs.
    """
    if (foreign_members := summary.list_foreign_voters(health)) and not stack.parameters.get(
        "ExistingEndpoints"
    ):
        raise CommandError(
            f"nothing was deleted, because {', '.join(foreign_members)} would lose the quorum: first delete the"
            " stack of these members, or run etcdctl member remove for each of them"
        )
    if obstacle:
        raise CommandError(
            f"nothing was deleted, because the functions cannot take a last snapshot: {obstacle}. To delete the stack"
            " all the same, add --without-snapshot"
        )


def delete(account: Account, name: str, arguments: Namespace) -> int:
    """Delete the stack after confirmation, and print the command that recreates the cluster from a snapshot.

    The provider Lambda function takes a last snapshot during the deletion. ``--without-snapshot`` forces the
    deletion of a stack that can take no snapshot.
    """
    stack, console = require_deletable(get_cluster_stack(account, name)), _create_console()
    shares_s3_endpoint = stack.parameters.get("RouteTableIds")
    bucket = stack.outputs.get("SnapshotsBucket", "with the snapshots")
    health, obstacle = last_snapshot.fetch_health_and_final_snapshot_blocker(account, stack)
    _require_safe_deletion(stack, health, "" if arguments.without_snapshot else obstacle)

    def try_snapshot() -> str:
        """Take a trial snapshot. Return the error message, or an empty string on success."""
        with console.status("taking a trial snapshot before the deletion"):
            return last_snapshot.take_trial_snapshot(account, stack)

    can_take_snapshot = bool(health.get("has_quorum")) and not obstacle
    if arguments.without_snapshot and can_take_snapshot and not try_snapshot():
        raise CommandError(
            "--without-snapshot is only for a stack that can take no snapshot, or whose deletion has failed: run"
            " etcd-resize delete"
        )
    bucket_fate = (
        "stays, but it will have no last snapshot."
        if arguments.without_snapshot
        else summary.describe_whether_deletion_takes_snapshot(health)
    )
    console.print(
        (
            f"This deletes the stack {name}, its members and their data.\nThe bucket {bucket} {bucket_fate}"
            if stack.was_created
            else f"This deletes what is left of {name}, whose first deploy failed."
        )
        + (
            "\nThe last cluster in the VPC deletes the S3 endpoint that clusters share."
            if shares_s3_endpoint
            else ""
        )
        + (f"\n{hcl.TERRAFORM_DELETE_WARNING}" if stack.parameters.get(hcl.MANAGED_BY_PARAMETER) else ""),
    )
    if not arguments.yes:
        confirm_with_stack_name(name, "delete it", "nothing was deleted")
    if can_take_snapshot and not arguments.without_snapshot:
        _require_safe_deletion(stack, health, try_snapshot())
    client = account.client("cloudformation")
    if arguments.without_snapshot:
        members.disable_instance_protection(
            account.client("ec2"), members.list_owned_instance_ids(account, stack)
        )
    role_option = service_roles.choose_role_argument_for_stack_deletion(account, stack, console)

    def try_delete(mode: str = "STANDARD") -> bool:
        watcher = StackWatcher(account, stack, console)
        client.delete_stack(StackName=stack.id, DeletionMode=mode, **role_option)
        return watcher.wait_for_completion() == "DELETE_COMPLETE"

    deleted = try_delete() or (members.delete_orphaned_member_stacks(account, stack) and try_delete())
    if not deleted and arguments.without_snapshot:
        if remaining := members.list_owned_instance_ids(account, stack):
            raise CommandError(f"the instances {', '.join(remaining)} still run: run this again in a minute")
        members.delete_orphaned_member_stacks(account, stack, include_owned=True)
        deleted = try_delete("FORCE_DELETE_STACK")
    if not deleted:
        raise CommandError(failure_report.explain_last_failure(account, stack.id))
    _print_restore_command(account, stack, format_global_options(arguments))
    return 0


def _print_restore_command(account: Account, stack: Stack, options: str) -> None:
    """Print the command that recreates a deleted stack from its newest snapshot.

    After the deletion, ``etcd-resize snapshot --list`` can no longer find the snapshots.
    """
    with suppress(ClientError, CommandError):  # The user may lack permission to list the bucket.
        if uris := [*members.list_snapshots(account, stack)]:
            restore_arguments = shlex.join(
                [
                    uris[-1],
                    *release_template.list_non_default_parameters(
                        stack.parameters, PARAMETERS_OMITTED_FROM_RESTORE
                    ),
                ]
            )
            command = " ".join(filter(None, ("etcd-resize", options, "restore", restore_arguments)))
            print(f"This creates the cluster again from its newest snapshot:\n{command}")


def vpc(account: Account, name: str, arguments: Namespace) -> int:
    """Print the network parameters that a cluster's stack needs, such as its VPC and subnets.

    The output is meant for ``sam deploy --parameter-overrides ClusterSize=3 $(etcd-resize vpc)``. With ``--zones``,
    print the availability zones for a new VPC instead.
    """
    if arguments.zones:
        print(networks.choose_zones_for_new_vpc(account, name, arguments.instance_type))
        return 0
    defaults, notes = networks.get_or_choose_network_parameters(
        account, name, arguments.vpc, arguments.instance_type
    )
    notes += preflight.collect_preflight_warnings(account, name, defaults)
    print(*notes, sep="\n", end="\n" if notes else "", file=sys.stderr)
    defaults |= service_roles.get_missing_permissions_boundary_parameter(account, name)
    print(*(f"{key}={value}" for key, value in defaults.items()))
    return 0


def terraform(account: Account, name: str, arguments: Namespace) -> int:
    """Print the Terraform configuration of the stack, for ``etcd-resize terraform > etcd.tf``."""
    print(
        upload_release_and_generate_terraform_config(
            account, name, arguments.vpc, lambda text: print(text, file=sys.stderr)
        )
    )
    return 0


def role(account: Account, name: str, arguments: Namespace) -> int:
    """Create, update or delete CloudFormation's service role, or print its template.

    After a creation or an update, print ``--role-arn ARN``, for use in ``sam deploy $(etcd-resize role)``.
    """
    if arguments.template:
        print(release_files.read_template_text(service_roles.ROLE_TEMPLATE_NAME), end="")
        return 0
    if arguments.delete:
        service_roles.delete_role(account)
        return 0
    echo = partial(print, file=sys.stderr)
    service_role = service_roles.create_or_update_role(account, arguments.words, echo, dict(arguments.tag))
    for warning in preflight.collect_preflight_warnings(account, name, {}):
        echo(warning)
    print(f"--role-arn {service_role.arn}")
    return 0


def user_data(_: Account, __: str, arguments: Namespace) -> int:
    """Print the UserData that an instance of a new cluster would get, without calling AWS.

    ``make user-data`` prints the same.
    """
    file_names = [word for word in arguments.words if not PARAMETER_ASSIGNMENT_PATTERN.match(word)]
    if len(file_names) > 1:
        raise CommandError(f"name one file, and not {' and '.join(file_names)}")
    assignments = [word for word in arguments.words if word not in file_names]
    print(release_template.preview_user_data(Path(file_names[0]) if file_names else None, assignments))
    return 0


def _create_console() -> Console:
    return Console(soft_wrap=True, markup=False, highlight=False)
