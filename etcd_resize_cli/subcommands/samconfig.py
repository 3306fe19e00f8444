"""Define the subcommand ``etcd-resize samconfig``."""

from __future__ import annotations

import argparse
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from etcd_resize.model.formats.text import format_command
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.iam.role_prefixes import DEFAULT_PREFIX
from etcd_resize_cli.cloud.iam.roles import format_role_command
from etcd_resize_cli.cloud.network import networks
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.deployment import sam_environment
from etcd_resize_cli.deployment.unknown_parameters import describe_unknown_parameters
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.release_files import is_clone
from etcd_resize_cli.samconfig import selection, writer
from etcd_resize_cli.samconfig.files import BUCKET_KEY, OVERRIDES_KEY, Environment, read_environments
from etcd_resize_cli.stack_parameters import StackParameters
from etcd_resize_cli.subcommands.inputs import read_global_options
from etcd_resize_cli.terminal.output import print_text, print_to_stderr


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Print the stack's environment for sam. With ``--save``, add its missing settings to the file instead."""
    options = read_global_options(arguments)
    file, environment_name = selection.get_environment_location(options)

    if options.config_env is not None and not (environment_name and options.stack is not None):
        raise CommandError(
            "a new environment needs a name and a stack, like --config-env prod --stack etcd-prod"
        )
    if environment_name == "version":
        raise CommandError("sam reserves the name version for the file's format: choose another --config-env")
    if arguments.save and file.suffix != ".toml":
        raise CommandError(f"--save edits only TOML files: leave it out, and copy the settings into {file}")

    environment = selection.find_environment(options) if arguments.save else None
    if environment:
        target = {"stack_name": name, "region": account.region, "profile": selection.get_profile(options)}
        writer.require_same_target(environment, target)

    chosen = _read_chosen_parameters(environment, arguments.vpc)
    client_settings = (
        {} if arguments.save else sam_environment.read_client_settings(options, name, account.region)
    )
    try:
        choice = sam_environment.choose_settings(
            account,
            name,
            chosen,
            dict(arguments.tag),
            print_to_stderr,
            client_settings=client_settings,
        )
    except sam_environment.PrefixRequired as error:
        commands = (_format_command_for_stack(arguments, stack) for stack in error.stack_names)
        raise CommandError("\n  ".join((f"{error}. Choose such a name, for example:", *commands))) from error

    _warn_of_unknown_parameters(options, choice.stack)
    if options.profile:
        choice = replace(choice, settings={"profile": options.profile, **choice.settings})

    if not arguments.save:
        print_text(writer.render_environment(file, environment_name, choice.settings), end="")
        return 0

    changes = sam_environment.select_changes(environment, choice)
    is_incomplete = _save_missing_settings(file, environment_name, environment, choice.settings, changes)

    saved = read_environments(file)[environment_name]
    _report_upload_settings(saved, choice, changes)

    parameters = StackParameters(_read_chosen_parameters(saved, ""))

    if OVERRIDES_KEY in changes and not choice.stack:
        print_text(f"\n{_describe_network(account, parameters)}")
    _advise_on_alarms(file, choice.stack.parameters | parameters if choice.stack else parameters)
    if environment is None and options.config_env is not None:
        selector = format_command(*_list_file_option(options), "--config-env", environment_name)
        print_text(f"To use this environment, add {selector} to each command of sam and etcd-resize.")

    _print_next_step(options, choice, is_incomplete=is_incomplete)
    return 0


def _describe_network(account: Account, parameters: StackParameters) -> str:
    """Say which VPC, zones and clients have been chosen for a new stack."""
    lines = ["The cluster will use this network:", f"  VPC      {parameters.vpc_id}"]
    if "SubnetIds" in parameters:
        zones = "unknown"
        with denials.skip_on_error("name the subnets' zones"):
            zones = ", ".join(networks.list_zones_of_subnets(account, parameters.subnets))
        lines.append(f"  zones    {zones}")
    if cidr := parameters.client_cidr:
        lines.append(f"  clients  {cidr}, the VPC's addresses (ClientCidr). Narrow it if you add Tls=off.")
    return "\n".join(lines)


def _advise_on_alarms(file: Path, parameters: StackParameters) -> None:
    """Say how to get the alarms, unless they will notify somebody after the next deployment."""
    if not parameters.sends_alarms:
        print_text(
            f'\nTo get the alarms, add "AlarmEmail=you@example.com" to {OVERRIDES_KEY} in {file}. After the'
            " deployment, confirm the email that AWS sends."
        )


def _print_next_step(
    options: GlobalOptions, choice: sam_environment.ChosenSettings, *, is_incomplete: bool
) -> None:
    """Print the command that deploys the saved environment, and what the user must do before."""
    file, _ = selection.get_environment_location(options)
    if is_clone(Path.cwd()):
        command, release = _format_sam_command(options), "the clone's release"
    else:
        command, release = _format_deploy_command(options), "this command's release"

    print_text()
    if is_incomplete:
        print_text(f"First compare {file} with the warnings above.")
    if choice.stack:
        print_text(
            f"The deployment applies the file to {choice.stack.name}, and updates that stack to {release}."
        )
    print_text(f"Next: {'etcd-resize delete' if choice.has_failed_creation else command}")


def _format_sam_command(options: GlobalOptions) -> str:
    """Return the command line that builds the clone, and deploys the environment with sam."""
    file, name = selection.get_environment_location(options)
    # sam takes a relative path from the folder of the template.
    file_option = ("--config-file", str(file.absolute())) if options.config_file else ()
    environment_option = ("--config-env", name) if options.config_env is not None else ()
    return f"sam build && {format_command('sam', 'deploy', *file_option, *environment_option)}"


def _format_deploy_command(options: GlobalOptions) -> str:
    """Return the command line that deploys the environment without a clone.

    It names even the environment ``default``, because ``deploy`` would otherwise ignore the file.
    """
    _, name = selection.get_environment_location(options)
    return format_command("etcd-resize", "deploy", *_list_file_option(options), "--config-env", name)


def _warn_of_unknown_parameters(options: GlobalOptions, stack: Stack | None) -> None:
    """Print a warning for each parameter of the environment that the template lacks."""
    with suppress(CommandError):  # A broken file must not prevent printing, and --save reports it.
        if environment := selection.find_environment(options):
            for warning in describe_unknown_parameters(environment, stack):
                print_to_stderr(warning)


def _report_upload_settings(
    saved: Environment, choice: sam_environment.ChosenSettings, changes: writer.Settings
) -> None:
    """Say what a move to sam's own bucket requires, and where ``sam delete`` can still delete shared files."""
    if BUCKET_KEY in writer.list_removed_keys(changes):
        print_text(f"\n{_describe_move_to_bucket_of_sam()}")

    if saved.get_setting(BUCKET_KEY):
        _warn_of_earlier_uploads(choice.stack, changes)
    elif choice.has_default_role:
        _warn_of_environments_to_move(saved.file)


def _warn_of_earlier_uploads(stack: Stack | None, changes: writer.Settings) -> None:
    """Print a warning if an existing stack gets its own folder only now, because its present files may be shared."""
    if stack and "s3_prefix" in changes:
        print_to_stderr(
            f"Warning: until sam has deployed {stack.name} with these settings, sam delete can delete files that"
            " other stacks need. Use etcd-resize delete instead"
        )


def _describe_move_to_bucket_of_sam() -> str:
    """Say why the environment has lost its bucket, and what the next deployment needs."""
    role_command = format_role_command(DEFAULT_PREFIX)
    return (
        f"Removed {BUCKET_KEY}. sam now uploads to its own bucket, from which sam delete removes no files. Keep the"
        " old bucket, because stacks still use it.\n"
        "The role is up to date. Before an operator or a pipeline deploys this file, update their policies. Print"
        " each like this:\n"
        f"  {role_command} --policy deploy\n"
        "If sam has no bucket in this region yet, an administrator must run the first sam deploy, which creates it."
    )


def _warn_of_environments_to_move(file: Path) -> None:
    """Print a warning for each environment of the file that still names an upload bucket of the default role."""
    for environment in filter(sam_environment.names_default_role_bucket, read_environments(file).values()):
        print_to_stderr(
            f"Warning: the environment {environment.name} still has {BUCKET_KEY}, so sam delete can delete files that"
            f" other stacks need. Run {writer.format_save_command(environment)}"
        )


def _read_chosen_parameters(environment: Environment | None, vpc: str) -> dict[str, str]:
    """Return the parameters of the environment, with the VPC of the command line. Refuse two different VPCs."""
    chosen: dict[str, str] = {}
    if environment:
        with suppress(CommandError):  # This is reported as a warning about the kept settings.
            chosen = environment.parse_overrides()
        if vpc and chosen.get("VpcId", vpc) != vpc:
            raise CommandError(
                f"nothing was saved, because {environment.describe_location(OVERRIDES_KEY)} has"
                f" VpcId={chosen['VpcId']}, and not {vpc}. Remove that setting to choose the network again, or add"
                " --config-env with a new name to save another environment"
            )
    return chosen | ({"VpcId": vpc} if vpc else {})


def _format_command_for_stack(arguments: argparse.Namespace, stack: str) -> str:
    """Return the user's command line for another stack, with an environment of its own."""
    options = read_global_options(arguments)
    # The environment default of the shipped file names the stack etcd.
    is_new = options.config_env is not None and selection.chooses_new_environment(options)
    return format_command(
        *("etcd-resize", "samconfig"),
        *(["--save"] if arguments.save else []),
        *filter(None, [arguments.vpc]),
        *_list_file_option(options),
        *("--config-env", arguments.config_env if is_new else stack, "--stack", stack),
        *(word for tag in arguments.tag for word in ("--tag", "=".join(tag))),
    )


def _list_file_option(options: GlobalOptions) -> list[str]:
    return ["--config-file", str(options.config_file)] if options.config_file else []


def _save_missing_settings(
    file: Path,
    name: str,
    environment: Environment | None,
    settings: writer.Settings,
    changes: writer.Settings,
) -> bool:
    """Save the ``changes``, and print the result with its warnings. Return whether a kept setting is incomplete."""
    warnings = list(writer.describe_kept_settings(environment, settings)) if environment else []
    is_incomplete = bool(warnings)
    if changes:
        warnings += writer.save_settings(file, name, changes)
        for section, saved in writer.group_by_section(changes).items():
            print_text(f"Saved in [{name}.{section}.parameters] of {file}: {', '.join(saved)}")
    elif warnings:
        print_text(f"Nothing was saved, because --save keeps the values that the environment {name} has.")
    else:
        print_text(f"The environment {name} of {file} lacks no setting.")

    environments = read_environments(file)
    for warning in (*warnings, *writer.describe_shared_uploads(environments[name], environments.values())):
        print_to_stderr(warning)
    return is_incomplete
