"""Define the arguments that several subcommands share."""

from __future__ import annotations

import argparse

from etcd_resize.model.recovery.preview import LEASE_POLICIES
from etcd_resize_cli.command_line.tags import check_tags
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.subcommands.parsers import parse_path


def add_parameter_arguments(
    command: argparse.ArgumentParser, example: str, note: str = "all other parameters stay as they are"
) -> None:
    """Add the ``NAME=VALUE`` arguments that set stack parameters. Their help has the example and the note."""
    command.add_argument(
        "words",
        nargs="*",
        default=[],
        metavar="NAME=VALUE",
        help=f"like {example}; {note}",
    )


def add_vpc_argument(command: argparse.ArgumentParser) -> None:
    """Add the optional ID of a VPC."""
    command.add_argument(
        "vpc",
        nargs="?",
        default="",
        type=_parse_vpc_id,
        metavar="VPC-ID",
        help="the VPC of the members (default: the default VPC)",
    )


def _parse_vpc_id(text: str) -> str:
    if "=" in text:
        raise argparse.ArgumentTypeError(
            f"{text!r} is not the ID of a VPC. This command takes no stack parameters"
        )
    return text


def add_yes_option(command: argparse.ArgumentParser, text: str = "do not ask for confirmation") -> None:
    """Add the option ``--yes``, which skips the confirmation. ``text`` is its help."""
    command.add_argument("--yes", action="store_true", help=text)


def add_recovery_options(command: argparse.ArgumentParser) -> None:
    """Add the options that ``etcd-resize repair`` and ``etcd-resize restore`` share."""
    command.add_argument(
        "--give-up",
        action="extend",
        type=parse_member_list,
        default=[],
        metavar="MEMBERS",
        help="after a lost quorum, go on without the data of these members or unreadable snapshots, like etcd-1,etcd-2,"
        " even if it may be intact",
    )
    command.add_argument(
        "--leases",
        choices=LEASE_POLICIES,
        help="keep all leases in the restored data, or revoke all (default: auto, which revokes those of at most 5"
        " minutes, and Patroni's). With keep, Patroni is not paused",
    )
    command.add_argument(
        "--abandon",
        action="extend",
        type=parse_member_list,
        default=[],
        metavar="MEMBERS",
        help="go on although EC2 cannot stop these members or instances, like etcd-2,etcd-3, and risk two clusters",
    )


def add_credential_store_options(action: argparse.ArgumentParser, secret_help: str) -> None:
    """Add the mutually exclusive options ``--folder`` and ``--secret``, which choose where credentials are stored."""
    group = action.add_mutually_exclusive_group()
    group.add_argument(
        "--folder",
        type=parse_path,
        help="the folder for the certificate files (default: under ~/.config/etcd-resize)",
    )
    group.add_argument("--secret", default="", help=secret_help)


def add_tag_option(command: argparse.ArgumentParser) -> None:
    """Add the option ``--tag``, which can be repeated."""
    command.add_argument(
        "--tag",
        action="append",
        type=_parse_tag,
        default=[],
        metavar="NAME=VALUE",
        help="a tag for the stack and all its resources; NAME= removes it; repeat the option for more",
    )


def add_stack_change_options(command: argparse.ArgumentParser) -> None:
    """Add the options of the commands that change a stack, such as ``--dry-run``, ``--role-arn`` and ``--tag``.

    The role, the tags, the SNS topics and the termination protection remain set on the stack after the command.
    """
    add_yes_option(command, "neither ask for confirmation nor wait before a risky action")
    command.add_argument(
        "--dry-run", action="store_true", help="only print what would change, and what it would cost"
    )

    command.add_argument(
        "--role-arn", default="", help="the service role that CloudFormation uses from now on"
    )
    add_tag_option(command)
    command.add_argument(
        "--notification-arn", action="append", default=[], help="an SNS topic for the events of the stack"
    )
    command.add_argument(
        "--termination-protection", choices=["on", "off"], help="whether AWS refuses to delete the stack"
    )


def parse_member_list(text: str) -> list[str]:
    """Split a list of names that are separated by commas or spaces."""
    return text.replace(",", " ").split()


def _parse_tag(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not (name and equals):
        raise argparse.ArgumentTypeError(f"{text!r} must have a name and a value, like team=databases")

    try:
        check_tags({name: value})
    except CommandError as error:
        raise argparse.ArgumentTypeError(str(error)) from error
    return name, value
