"""Parse the command line, run the command, and turn exceptions into error messages."""

from __future__ import annotations

import argparse
import atexit
import gc
import io
import re
import signal
import sys
from collections.abc import Callable, Sequence
from difflib import get_close_matches
from functools import cache, partial
from itertools import pairwise
from pathlib import Path
from typing import Any, NoReturn

from botocore.exceptions import (
    BotoCoreError,
    ClientError,
    EndpointConnectionError,
    LoginRefreshRequired,
    NoCredentialsError,
    UnauthorizedSSOTokenError,
)

from etcd_resize.errors import EtcdResizeError, InvalidRequest
from etcd_resize.model.recovery_preview import LEASE_POLICIES
from etcd_resize_cli.errors import CommandError, format_global_options

FUNCTION_DESCRIPTIONS = {
    "resize": "changes the cluster",
    "inside": "calls the members, in the VPC",
    "health": "checks the cluster every minute",
    "upkeep": "takes snapshots, and defragments",
    "check": "restores the newest snapshot every day",
    "net": "sets up names, addresses and the S3 endpoint",
}
"""The purpose of each Lambda function of a stack, by short name. The name in AWS is ``<stack>-etcd-<short name>``."""
RECORDED_COMMANDS = {
    "repair",
    "restart",
    "replace",
    "deploy",
    "upgrade",
    "snapshot",
    "defragment",
    "delete",
    "role",
    "logs",
    "client",
}
"""The commands that ``status`` can suggest. Their runs are recorded in the command history."""
EXPIRED_CREDENTIALS_CODES = {"ExpiredToken", "ExpiredTokenException", "RequestExpired"}
"""The error codes with which AWS rejects expired credentials."""
MEMBER_NAME_PATTERN = re.compile(r"[A-Za-z][A-Za-z0-9-]*-[0-9]+")
VALID_CLUSTER_SIZES = tuple("1234567")
EXPIRED_CREDENTIALS_MESSAGE = (
    "your credentials have expired, so sign in again. If CloudFormation had begun a change, run etcd-resize status:"
    " with a service role, the change goes on"
)
MESSAGES_BY_ERROR_CODE = {
    **dict.fromkeys(EXPIRED_CREDENTIALS_CODES, EXPIRED_CREDENTIALS_MESSAGE),
    "InsufficientInstanceCapacity": (
        "Insufficient capacity: EC2 cannot start this instance type in its availability zone. Run etcd-resize status"
    ),
}
"""The messages that replace those of AWS, because they say what to do."""
SAM_ABORT_ARGUMENT = "the-message-above-says-what-to-do"
CONNECT_FAILED_SCRIPT = """unset ETCDCTL_DISCOVERY_SRV
export ETCDCTL_ENDPOINTS=unix:///etcd-resize-connect-has-failed
false"""
STDOUT_AFTER_ERROR = {"vpc": SAM_ABORT_ARGUMENT, "connect": CONNECT_FAILED_SCRIPT}
"""What a command prints to stdout after an error, because the shell ignores the exit status inside ``$(…)``.

sam treats ``SAM_ABORT_ARGUMENT`` as a parameter without a value, and stops. ``CONNECT_FAILED_SCRIPT`` makes
``eval`` and every later etcdctl call fail. Otherwise etcdctl would connect to localhost, or to the previously
selected cluster.
"""


class SuggestingParser(argparse.ArgumentParser):
    """An argument parser that responds to a typo with the closest choice, instead of listing all choices."""

    def error(self, message: str) -> NoReturn:
        """Print the error and exit. If an invalid choice resembles a valid one, suggest the valid one."""
        typo = re.search(r"invalid choice: '(.+)' \(choose from (.+)\)", message)
        if typo and (close_matches := get_close_matches(typo[1], re.findall(r"[\w-]+", typo[2]), n=1)):
            message = f"there is no {typo[1]}: do you mean {close_matches[0]}?"
        super().error(message)


class PrintVersionAction(argparse.Action):
    """The action of ``--version``, which loads the template lazily, because parsing it is slow."""

    def __call__(self, parser: argparse.ArgumentParser, *_: object) -> None:
        """Print the version of the release and the checksum of its build, and exit."""
        from etcd_resize_cli import release_files  # noqa: PLC0415 - it imports the YAML parser

        release = release_files.load_template()["Metadata"]["AWS::ServerlessRepo::Application"][
            "SemanticVersion"
        ]
        print(f"{parser.prog} {release} (build {release_files.get_build_checksum()})")
        parser.exit()


@cache
def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser. Each subcommand is implemented by the function of the same name in ``commands``."""
    common = SuggestingParser(add_help=False, argument_default=argparse.SUPPRESS)
    common.add_argument("--stack", "--stack-name", help="the name of the stack (default: etcd)")
    common.add_argument("--region", help="the AWS region (default: that of the AWS CLI)")
    common.add_argument("--profile", help="the profile of the AWS CLI")
    root_parser = SuggestingParser(
        prog="etcd-resize", description="Runs etcd clusters on AWS.", parents=[common]
    )
    root_parser.add_argument(
        "--version",
        nargs=0,
        action=PrintVersionAction,
        help="print the release that deploy installs, and exit",
    )
    subcommands = root_parser.add_subparsers(title="commands", metavar="COMMAND", required=True)

    def command(name: str, description: str) -> argparse.ArgumentParser:
        """Add a subcommand to the parser, and return the subcommand's own parser.

        Do not rename this function: scripts/interface searches the source for its calls to find the subcommands.
        """
        subparser = _add_subparser(subcommands, common, name, description)
        subparser.set_defaults(command=name.replace("-", "_"))
        return subparser

    _add_status_options(
        command("status", "check the cluster, and name the next command if something is wrong")
    )
    _add_list_options(
        command("list", "show all clusters of the region, each with its health and its next command")
    )
    deploy = command("deploy", "create a cluster, or update it to this release")
    resize = command("resize", "change the number of members")
    resize.add_argument("size", type=_parse_cluster_size, metavar="SIZE", help="from 1 to 7")
    replace = command("replace", "replace members, for a newer image or changed parameters")
    _add_replace_arguments(replace)
    upgrade = command("upgrade", "upgrade etcd, through all versions that it requires")
    upgrade.add_argument(
        "versions",
        nargs="*",
        metavar="VERSION",
        help="like 3.7.4, by default the newest patch release; intermediate releases with a sha256 can precede it",
    )
    command("why", "print the reason of the last failed change")
    _add_logs_arguments(
        command("logs", "print the etcd log of a member, or the log of a function of the stack")
    )
    command("connect", "download the client's certificate, and print the variables for etcdctl")
    _add_restart_arguments(command("restart", "stop and start the instances of members; their data stays"))
    repair = command("repair", "repair a lost quorum, deleted stored state, or a failed rollback")
    repair.add_argument(
        "--give-up",
        action="extend",
        type=_parse_member_list,
        default=[],
        metavar="MEMBERS",
        help="after a lost quorum, discard the data of these members, like etcd-1,etcd-2, even if it may be intact",
    )
    _add_snapshot_options(command("snapshot", "take a snapshot"))
    restore = command("restore", "restore a snapshot or some of its keys, or create a new stack from it")
    _add_restore_source_arguments(restore)
    _add_client_actions(command("client", "give each application its own certificate"), common)
    _add_user_actions(command("user", "give each database its own user in etcd"), common)
    command("defragment", "defragment the database of each member")
    delete = command("delete", "delete the cluster; its snapshots stay")
    delete.add_argument(
        "--without-snapshot",
        action="store_true",
        help="delete the stack even if no last snapshot can be taken",
    )
    vpc = command("vpc", "print the parameters of a VPC for a new cluster")
    terraform = command("terraform", "upload the release, and print the stack's configuration for Terraform")
    for vpc_parser in (vpc, terraform):
        vpc_parser.add_argument(
            "vpc", nargs="?", default="", metavar="VPC-ID", help="(default: the default VPC)"
        )
    vpc.add_argument("--instance-type", default="", help="the instance type of the members")
    vpc.add_argument("--zones", action="store_true", help="print Zones for a new VPC of network.yaml instead")
    role = command(
        "role", "create or update the account's service role, with which CloudFormation changes stacks"
    )
    _add_role_options(role)
    command("user-data", "print the UserData that an instance would get; this works offline").add_argument(
        "words", nargs="*", metavar="FILE|NAME=VALUE", help="your UserData document, and stack parameters"
    )
    for parameter_parser, example in (
        (deploy, "ClusterSize=3"),
        (restore, "ClusterSize=3"),
        (role, "UploadBucket=my-bucket"),
    ):
        parameter_parser.add_argument(
            "words",
            nargs="*",
            default=[],
            metavar="NAME=VALUE",
            help=f"like {example}; all other parameters stay as they are",
        )
    for recovery_parser in (repair, restore):
        _add_recovery_options(recovery_parser)
    for confirming_parser in (repair, restore, delete):
        confirming_parser.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    for update_parser in (deploy, resize, replace, upgrade, restore):
        _add_stack_change_options(update_parser)
    return root_parser


def _add_status_options(status: argparse.ArgumentParser) -> None:
    """Add the options that choose what ``etcd-resize status`` prints."""
    status.add_argument("--json", action="store_true", help="print the health report as JSON")
    status.add_argument(
        "--parameters", action="store_true", help="print the parameters that differ from their defaults"
    )
    status.add_argument(
        "--by-prefix",
        action="store_true",
        help="show the space that each key prefix uses, the largest first",
    )


def _add_logs_arguments(logs: argparse.ArgumentParser) -> None:
    """Add the arguments of ``etcd-resize logs``."""
    functions = "; ".join(f"{name} {description}" for name, description in FUNCTION_DESCRIPTIONS.items())
    logs.add_argument(
        "source",
        nargs="?",
        default="resize",
        type=_parse_log_source,
        metavar="MEMBER|FUNCTION",
        help=f"a member like etcd-2, or a function (default: %(default)s): {functions}",
    )
    logs.add_argument("--hours", type=float, default=1.0, help="how far to look back (default: %(default)g)")
    logs.add_argument(
        "--saved",
        action="store_true",
        help="print the whole logs that were saved before the member was replaced",
    )


def _add_restart_arguments(restart: argparse.ArgumentParser) -> None:
    """Add the arguments of ``etcd-resize restart``."""
    restart.add_argument("members", nargs="+", metavar="MEMBER", help="like etcd-2")
    restart.add_argument(
        "--user-data", type=Path, metavar="FILE", help="replace the UserData of the instances by this file"
    )


def _add_replace_arguments(replace: argparse.ArgumentParser) -> None:
    """Add the arguments of ``etcd-resize replace``."""
    replace.add_argument(
        "words", nargs="*", metavar="MEMBER|NAME=VALUE", help="like etcd-2, or like VolumeSize=40"
    )
    replace.add_argument("--all", action="store_true", help="replace all members")
    replace.add_argument(
        "--zone", help="move the members to this availability zone, like us-east-1b or use1-az2"
    )


def _add_recovery_options(command: argparse.ArgumentParser) -> None:
    """Add the options that ``etcd-resize repair`` and ``etcd-resize restore`` share."""
    command.add_argument(
        "--leases",
        choices=LEASE_POLICIES,
        help="keep all leases in the restored data, or revoke all (default: auto, which revokes those of at most 5"
        " minutes, and Patroni's). With keep, Patroni is not paused",
    )
    command.add_argument(
        "--abandon",
        action="extend",
        type=_parse_member_list,
        default=[],
        metavar="MEMBERS",
        help="go on although EC2 cannot stop these members or instances, like etcd-2,etcd-3, and risk two clusters",
    )


def _add_snapshot_options(snapshot: argparse.ArgumentParser) -> None:
    """Add the options of ``etcd-resize snapshot``."""
    snapshot.add_argument("--list", action="store_true", help="only list the snapshots, the newest last")
    snapshot.add_argument("--check", action="store_true", help="also verify the snapshot with a test restore")


def _add_restore_source_arguments(restore: argparse.ArgumentParser) -> None:
    """Add the arguments that choose what ``etcd-resize restore`` restores: a snapshot, or only some of its keys."""
    restore.add_argument(
        "snapshot",
        metavar="SNAPSHOT",
        help="like s3://my-bucket/etcd/snapshots/monday.db, or s3://my-copies/ for the newest copy",
    )
    restore.add_argument(
        "--prefix",
        action="append",  # A repeated option is an error, instead of silently replacing the first one.
        help="only write the missing keys under this prefix, like /config/orders/, while etcd keeps running",
    )
    restore.add_argument(
        "--overwrite", action="store_true", help="with --prefix, also reset the keys whose values differ"
    )
    # These abbreviations meant --profile before --prefix existed, and argparse would now find them ambiguous.
    abbreviations = ("--p", "--pr")
    restore.add_argument(*abbreviations, dest="profile", default=argparse.SUPPRESS, help=argparse.SUPPRESS)


def _add_list_options(list_parser: argparse.ArgumentParser) -> None:
    """Add the options of ``etcd-resize list``."""
    list_parser.add_argument("--all-regions", action="store_true", help="show the clusters of all regions")
    list_parser.add_argument("--json", action="store_true", help="print the list as JSON")


def _add_action_argument_and_get_parser_factory(
    command: argparse.ArgumentParser, common: argparse.ArgumentParser
) -> Callable[[str, str], argparse.ArgumentParser]:
    """Give a subcommand a required ACTION argument, and return a function that adds one action's parser.

    An example of an action is ``add`` in ``etcd-resize client add``. Each action accepts the ``common`` options.
    """
    actions = command.add_subparsers(title="actions", metavar="ACTION", dest="action", required=True)
    return partial(_add_subparser, actions, common)


def _add_subparser(
    choices: Any, common: argparse.ArgumentParser, name: str, text: str
) -> argparse.ArgumentParser:
    """Add a subparser that accepts the ``common`` options and uses ``text`` as its help and description."""
    sentence = f"{text[0].upper()}{text[1:]}."
    subparser: argparse.ArgumentParser = choices.add_parser(
        name, help=text, description=sentence, parents=[common]
    )
    return subparser


def _add_client_actions(client: argparse.ArgumentParser, common: argparse.ArgumentParser) -> None:
    """Add the actions of ``etcd-resize client``."""
    action = _add_action_argument_and_get_parser_factory(client, common)
    add = action("add", "issue a certificate, and print the application's settings")
    add.add_argument(
        "--kubernetes",
        action="store_true",
        help="for kube-apiserver, which authenticates with its certificate",
    )
    action("list", "list the certificates").add_argument(
        "--json", action="store_true", help="print the list as JSON"
    )
    renew = action("renew", "issue another certificate; the old one works until it is revoked or expires")
    revoke = action(
        "revoke", "revoke a client's certificates, so that the members refuse its new connections"
    )
    revoke.add_argument("--old", action="store_true", help="keep the newest certificate")
    revoke.add_argument(
        "--disconnect", action="store_true", help="also close open connections: restart one member at a time"
    )
    for named_parser in (add, renew, revoke):
        named_parser.add_argument("client", metavar="NAME", help="like orders")
    for issuing_parser in (add, renew):
        _add_credential_store_options(issuing_parser, "a secret in Secrets Manager for the files")


def _add_credential_store_options(action: argparse.ArgumentParser, secret_help: str) -> None:
    """Add the mutually exclusive options ``--folder`` and ``--secret``, which choose where credentials are stored."""
    group = action.add_mutually_exclusive_group()
    group.add_argument(
        "--folder",
        type=Path,
        help="the folder for the certificate files (default: under ~/.config/etcd-resize)",
    )
    group.add_argument("--secret", default="", help=secret_help)


def _add_user_actions(user: argparse.ArgumentParser, common: argparse.ArgumentParser) -> None:
    """Add the actions of ``etcd-resize user``."""
    action = _add_action_argument_and_get_parser_factory(user, common)
    add = action("add", "add a user, and print its settings for Patroni")
    add.add_argument("user", metavar="NAME", help="like orders")
    keys = add.add_mutually_exclusive_group(required=True)
    keys.add_argument("--prefix", help="the keys that it can read and write, like /service/orders/")
    keys.add_argument(
        "--root", action="store_true", help="give the user the role root, which has all permissions"
    )
    add.add_argument(
        "--certificate", action="store_true", help="also issue a certificate, as client add does"
    )
    _add_credential_store_options(
        add, "a new or empty secret in Secrets Manager for the password, and the certificate's files"
    )
    action("list", "list the users, and what each can read and write")
    action("remove", "remove a user; its keys stay").add_argument("user", metavar="NAME")
    for name, description in (
        ("enable-auth", "enable authentication, so that etcd refuses clients without a user"),
        ("disable-auth", "disable authentication; the users are kept"),
    ):
        action(name, description).add_argument(
            "--yes", action="store_true", help="do not ask for confirmation"
        )


def _add_role_options(role: argparse.ArgumentParser) -> None:
    """Add the options of ``etcd-resize role``: ``--tag``, ``--template`` and ``--delete``."""
    _add_tag_option(role)
    actions = role.add_mutually_exclusive_group()
    actions.add_argument(
        "--template", action="store_true", help="only print its template, for an administrator"
    )
    actions.add_argument("--delete", action="store_true", help="delete the role, unless a stack uses it")


def _add_tag_option(command: argparse.ArgumentParser) -> None:
    command.add_argument(
        "--tag",
        action="append",
        type=_parse_tag,
        default=[],
        metavar="NAME=VALUE",
        help="a tag for the stack and all its resources; repeat the option for more",
    )


def _add_stack_change_options(command: argparse.ArgumentParser) -> None:
    """Add the options of the commands that change a stack, such as ``--dry-run``, ``--role-arn`` and ``--tag``.

    The role, the tags, the SNS topics and the termination protection remain set on the stack after the command.
    """
    command.add_argument(
        "--dry-run", action="store_true", help="only print what would change, and what it would cost"
    )
    command.add_argument(
        "--role-arn", default="", help="the service role that CloudFormation uses from now on"
    )
    _add_tag_option(command)
    command.add_argument(
        "--notification-arn", action="append", default=[], help="an SNS topic for the events of the stack"
    )
    command.add_argument(
        "--termination-protection", choices=["on", "off"], help="whether AWS refuses to delete the stack"
    )


def _parse_member_list(text: str) -> list[str]:
    """Split a list of names that are separated by commas or spaces."""
    return text.replace(",", " ").split()


def _parse_tag(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not (name and equals):
        raise argparse.ArgumentTypeError(f"{text!r} must have a name and a value, like team=databases")
    return name, value


def _parse_log_source(text: str) -> str:
    """Return the text if it names a function or has the form of a member's name, and otherwise raise an error."""
    if text in FUNCTION_DESCRIPTIONS or MEMBER_NAME_PATTERN.fullmatch(text):
        return text
    if close_matches := get_close_matches(text, FUNCTION_DESCRIPTIONS, n=1):
        raise argparse.ArgumentTypeError(f"there is no {text}: do you mean {close_matches[0]}?")
    raise argparse.ArgumentTypeError(
        f"{text!r} must be a member like etcd-2, or one of the functions {', '.join(FUNCTION_DESCRIPTIONS)}"
    )


def _parse_cluster_size(text: str) -> int:
    if text not in VALID_CLUSTER_SIZES:
        raise argparse.ArgumentTypeError(f"{text!r} must be a number from 1 to 7, like 5")
    return int(text)


def main(argv: list[str] | None = None) -> int:
    """Run ``etcd-resize`` with the arguments ``argv`` or those of this process, and return the exit status.

    If ``vpc`` or ``connect`` fails, also print a text to stdout that makes the calling shell command fail.
    """
    if argv is None:
        # Let ``etcd-resize … | head`` end without an error.
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        # Python's last garbage collection would scan all of boto3's service models, and delay the exit.
        atexit.register(gc.freeze)
        for stream in (sys.stdout, sys.stderr):  # Documents and keys are UTF-8 in every locale.
            if isinstance(stream, io.TextIOWrapper) and stream.encoding.lower() in {
                "ascii",
                "ansi_x3.4-1968",
            }:
                stream.reconfigure(encoding="utf-8")
    command_line = sys.argv[1:] if argv is None else argv
    status: object = 1
    try:
        arguments = _parse_arguments(command_line or ["--help"])
        return (status := _run_command_and_report_errors(arguments, command_line))
    except SystemExit as system_exit:  # argparse exits after --help or an invalid option.
        status = system_exit.code
        raise
    finally:
        if status and (output := STDOUT_AFTER_ERROR.get(_extract_command_name(command_line))):
            print(output)


def _extract_command_name(command_line: Sequence[str]) -> str:
    """Return the name of the subcommand in a command line, even if the command line cannot be parsed."""
    options = {previous for previous in command_line if previous.startswith("--") and "=" not in previous}
    words = (word for previous, word in pairwise(["", *command_line]) if previous not in options)
    return next((word for word in words if not word.startswith("-")), "")


def _parse_arguments(command_line: list[str]) -> argparse.Namespace:
    """Parse the command line, or exit with a usage error.

    Unlike plain argparse, this function also accepts ``NAME=VALUE`` arguments that follow an option.
    """
    root_parser = build_parser()
    arguments, unparsed = root_parser.parse_known_args(command_line)
    if unparsed and ("words" not in arguments or any(word.startswith("-") for word in unparsed)):
        command = arguments.command.replace("_", "-")
        root_parser.error(f"{command} does not take {' '.join(unparsed)}: see etcd-resize {command} --help")
    if unparsed:
        arguments.words = [*arguments.words, *unparsed]
    return arguments


def _run_command_and_report_errors(arguments: argparse.Namespace, command_line: Sequence[str]) -> int:
    """Run the subcommand, and return its exit status.

    An expected exception is printed without a traceback, and results in the status 1. The commands in
    ``RECORDED_COMMANDS`` are also recorded in the local command history.
    """
    record_run: Callable[[str], None] = lambda _: None  # noqa: E731
    try:
        # These imports load boto3, which takes a second. --help and usage errors should not wait for it.
        from etcd_resize_cli import commands  # noqa: PLC0415
        from etcd_resize_cli.cloud.account import Account  # noqa: PLC0415

        account = Account(getattr(arguments, "region", ""), getattr(arguments, "profile", ""))
        name = getattr(arguments, "stack", "etcd")
        if arguments.command in RECORDED_COMMANDS:
            record_run = partial(commands.record_command_run, account, name, command_line)
        record_run("")
        # ``list`` is a builtin.
        function = "list_clusters" if arguments.command == "list" else arguments.command
        status: int = getattr(commands, function)(account, name, arguments)
    except (BotoCoreError, ClientError, EtcdResizeError, KeyboardInterrupt, OSError, CommandError) as error:
        record_run(text := _format_error(error))
        print(text, file=sys.stderr)
        options = format_global_options(arguments)
        if "etcd-resize " in text and "--stack" not in text and options not in text:
            print(f"Add {options} to this command, too.", file=sys.stderr)
        return 1
    return status


def _format_error(error: BaseException) -> str:
    """Return the message that the user sees for an exception."""
    text = str(error)
    match error:
        case NoCredentialsError():
            text = "you are not signed in to AWS: run aws login or aws configure, or name a --profile"
        case LoginRefreshRequired() | UnauthorizedSSOTokenError():
            text = EXPIRED_CREDENTIALS_MESSAGE
        case EndpointConnectionError():
            text = f"{text}. Check the name of the region, and your connection to the internet"
        case ClientError():
            details = error.response["Error"]
            text = MESSAGES_BY_ERROR_CODE.get(details.get("Code", ""), str(details.get("Message") or error))
        case InvalidRequest():
            text = "\n".join(error.problems)
        case EtcdResizeError():
            text = error.full_message
        case OSError(filename=str() as file):
            text = f"cannot use {file}: {error.strerror}"
        case KeyboardInterrupt():
            text = "interrupted. Operations that have started in AWS continue: run etcd-resize status"
    return text


if __name__ == "__main__":
    sys.exit(main())
