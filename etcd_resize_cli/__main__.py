"""The command line: the commands with their options, and the error messages."""

from __future__ import annotations

import argparse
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
from etcd_resize.model.outlook import LEASES
from etcd_resize_cli.problem import Failed, own_options

FUNCTIONS = {
    "resize": "changes the cluster",
    "inside": "calls the members, in the VPC",
    "health": "checks the cluster every minute",
    "upkeep": "takes snapshots, and defragments",
    "check": "restores the newest snapshot every day",
    "net": "sets up names, addresses and the S3 endpoint",
}
"""The functions of a stack, and what each does. In AWS, their names begin with the stack's name and ``-etcd-``."""
ADVISED = {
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
"""The commands that ``status`` can name."""
ENDED = {"ExpiredToken", "ExpiredTokenException", "RequestExpired"}
"""What AWS says when the credentials have ended."""
SIZES = tuple("1234567")
SIGN_IN = (
    "your credentials have ended, so sign in again. If CloudFormation had begun a change, run etcd-resize status: with"
    " a service role, the change goes on"
)
STOPS_SAM = "the-message-above-says-what-to-do"
NO_CLUSTER = """unset ETCDCTL_DISCOVERY_SRV
export ETCDCTL_ENDPOINTS=unix:///etcd-resize-connect-has-failed
false"""
AFTER_ERROR = {"vpc": STOPS_SAM, "connect": NO_CLUSTER}
"""What is printed after an error in ``$(etcd-resize …)``, where the shell ignores the exit status.

sam takes STOPS_SAM for a parameter without a value, and stops. NO_CLUSTER makes ``eval`` fail, and then each etcdctl.
Otherwise, etcdctl would talk to localhost, or to the cluster that was chosen before.
"""


class Parser(argparse.ArgumentParser):
    """Answers a typo with the nearest choice, instead of a list of all."""

    def error(self, message: str) -> NoReturn:
        """See argparse."""
        typo = re.search(r"invalid choice: '(.+)' \(choose from (.+)\)", message)
        if typo and (near := get_close_matches(typo[1], re.findall(r"[\w-]+", typo[2]), n=1)):
            message = f"there is no {typo[1]}: do you mean {near[0]}?"
        super().error(message)


class Version(argparse.Action):
    """Prints the release and its build. Only this option needs the template, which takes long to read."""

    def __call__(self, parser: argparse.ArgumentParser, *_: object) -> None:
        """See argparse."""
        from etcd_resize_cli import files  # noqa: PLC0415 - it loads a parser of YAML

        release = files.template()["Metadata"]["AWS::ServerlessRepo::Application"]["SemanticVersion"]
        print(f"{parser.prog} {release} (build {files.build()})")
        parser.exit()


@cache
def parser() -> argparse.ArgumentParser:
    """The parser of the command line. Each command has a function of the same name in ``commands``."""
    common = Parser(add_help=False, argument_default=argparse.SUPPRESS)
    common.add_argument("--stack", "--stack-name", help="the name of the stack (default: etcd)")
    common.add_argument("--region", help="the AWS region (default: that of the AWS CLI)")
    common.add_argument("--profile", help="the profile of the AWS CLI")
    whole = Parser(prog="etcd-resize", description="Runs etcd clusters on AWS.", parents=[common])
    whole.add_argument(
        "--version", nargs=0, action=Version, help="print the release that deploy installs, and exit"
    )
    subcommands = whole.add_subparsers(title="commands", metavar="COMMAND", required=True)

    def command(name: str, description: str) -> argparse.ArgumentParser:
        subparser = _add(subcommands, common, name, description)
        subparser.set_defaults(command=name.replace("-", "_"))
        return subparser

    _take_reports(command("status", "check the cluster, and name the next command if something is wrong"))
    _take_regions(
        command("list", "show all clusters of the region, each with its health and its next command")
    )
    deploy = command("deploy", "create a cluster, or update it to this release")
    resize = command("resize", "change the number of members")
    resize.add_argument("size", type=_size, metavar="SIZE", help="from 1 to 7")
    replace = command("replace", "replace members, for a newer image or changed parameters")
    replace.add_argument(
        "words", nargs="*", metavar="MEMBER|NAME=VALUE", help="like etcd-2, or like VolumeSize=40"
    )
    replace.add_argument("--all", action="store_true", help="replace all members")
    upgrade = command("upgrade", "upgrade etcd, through all versions that it requires")
    upgrade.add_argument(
        "versions",
        nargs="*",
        metavar="VERSION",
        help="like 3.7.4, by default the newest patch release; releases whose sha256 you bring can come before it",
    )
    command("why", "print the reason of the last failed change")
    log = command("logs", "print what a function of the stack has logged")
    log.add_argument(
        "function",
        nargs="?",
        default="resize",
        choices=FUNCTIONS,
        help="; ".join(f"{name} {description}" for name, description in FUNCTIONS.items()),
    )
    log.add_argument("--hours", type=float, default=1.0, help="how far to look back (default: %(default)g)")
    command("connect", "download the client's certificate, and print the variables for etcdctl")
    _take_members(command("restart", "stop and start the instances of members; their data stays"))
    repair = command("repair", "repair a lost quorum, deleted stored state, or a failed rollback")
    snapshot = command("snapshot", "take a snapshot")
    snapshot.add_argument("--list", action="store_true", help="only list the snapshots, the newest last")
    snapshot.add_argument("--check", action="store_true", help="also restore it, to check that it is valid")
    restore = command("restore", "bring the cluster back to a snapshot, or create a new stack from it")
    restore.add_argument(
        "snapshot",
        metavar="SNAPSHOT",
        help="like s3://my-bucket/etcd/snapshots/monday.db, or s3://my-copies/ for the newest copy",
    )
    _take_clients(command("client", "give each application its own certificate"), common)
    _take_users(command("user", "give each database its own user in etcd"), common)
    command("defragment", "defragment the database of each member")
    delete = command("delete", "delete the cluster; its snapshots stay")
    delete.add_argument(
        "--without-snapshot",
        action="store_true",
        help="delete although no last snapshot can be taken",
    )
    vpc = command("vpc", "print the parameters of a VPC for a new cluster")
    terraform = command("terraform", "upload the release, and print the stack's configuration for Terraform")
    for in_vpc in (vpc, terraform):
        in_vpc.add_argument("vpc", nargs="?", default="", metavar="VPC-ID", help="(default: the default VPC)")
    vpc.add_argument("--instance-type", default="", help="of the members")
    vpc.add_argument("--zones", action="store_true", help="print Zones for a new VPC of network.yaml instead")
    role = command(
        "role", "create or update the account's service role, with which CloudFormation changes stacks"
    )
    _take_actions(role)
    command("user-data", "print the UserData that an instance would get; this works offline").add_argument(
        "words", nargs="*", metavar="FILE|NAME=VALUE", help="your document, and parameters"
    )
    for name, example in (
        (deploy, "ClusterSize=3"),
        (restore, "ClusterSize=3"),
        (role, "UploadBucket=my-bucket"),
    ):
        name.add_argument(
            "words",
            nargs="*",
            default=[],
            metavar="NAME=VALUE",
            help=f"like {example}; all other parameters stay as they are",
        )
    for restoring in (repair, restore):
        restoring.add_argument(
            "--leases",
            choices=LEASES,
            help="keep all leases in the restored data, or revoke all (default: auto, which revokes those of at most 5"
            " minutes)",
        )
    for confirmed in (repair, restore, delete):
        confirmed.add_argument("--yes", action="store_true", help="do not ask")
    for changing in (deploy, resize, replace, upgrade, restore):
        _take_options(changing)
    return whole


def _take_reports(status: argparse.ArgumentParser) -> None:
    """Add the options that choose what ``etcd-resize status`` prints."""
    status.add_argument("--json", action="store_true", help="print the health report as data")
    status.add_argument(
        "--parameters", action="store_true", help="print the parameters that differ from their defaults"
    )
    status.add_argument(
        "--by-prefix",
        action="store_true",
        help="show what the keys under each prefix take, the largest first",
    )


def _take_members(restart: argparse.ArgumentParser) -> None:
    """Add the arguments of ``etcd-resize restart``."""
    restart.add_argument("members", nargs="+", metavar="MEMBER", help="like etcd-2")
    restart.add_argument(
        "--user-data", type=Path, metavar="FILE", help="replace the UserData of the instances by this file"
    )


def _take_regions(listing: argparse.ArgumentParser) -> None:
    """Add the options of ``etcd-resize list``."""
    listing.add_argument("--all-regions", action="store_true", help="show the clusters of all regions")
    listing.add_argument("--json", action="store_true", help="print them as data")


def _actions(
    command: argparse.ArgumentParser, common: argparse.ArgumentParser
) -> Callable[[str, str], argparse.ArgumentParser]:
    """A function that adds an action to the command, with the ``common`` options."""
    actions = command.add_subparsers(title="actions", metavar="ACTION", dest="action", required=True)
    return partial(_add, actions, common)


def _add(choices: Any, common: argparse.ArgumentParser, name: str, text: str) -> argparse.ArgumentParser:
    sentence = f"{text[0].upper()}{text[1:]}."
    added: argparse.ArgumentParser = choices.add_parser(
        name, help=text, description=sentence, parents=[common]
    )
    return added


def _take_clients(client: argparse.ArgumentParser, common: argparse.ArgumentParser) -> None:
    """Add the actions of ``etcd-resize client``."""
    action = _actions(client, common)
    add = action("add", "issue a certificate, and print the application's settings")
    add.add_argument(
        "--kubernetes", action="store_true", help="for kube-apiserver, which logs in by its certificate"
    )
    action("list", "list the certificates").add_argument(
        "--json", action="store_true", help="print them as data"
    )
    renew = action("renew", "issue another certificate; the old one works until it is revoked or expires")
    revoke = action("revoke", "let the members refuse new connections of a client")
    revoke.add_argument("--old", action="store_true", help="keep the newest certificate")
    revoke.add_argument(
        "--disconnect", action="store_true", help="also close open connections: restart one member at a time"
    )
    for named in (add, renew, revoke):
        named.add_argument("client", metavar="NAME", help="like orders")
    for issuing in (add, renew):
        _take_destination(issuing, "a secret in Secrets Manager for the files")


def _take_destination(action: argparse.ArgumentParser, secret: str) -> None:
    where = action.add_mutually_exclusive_group()
    where.add_argument(
        "--folder", type=Path, help="for the certificate's files (default: one under ~/.config/etcd-resize)"
    )
    where.add_argument("--secret", default="", help=secret)


def _take_users(user: argparse.ArgumentParser, common: argparse.ArgumentParser) -> None:
    """Add the actions of ``etcd-resize user``."""
    action = _actions(user, common)
    add = action("add", "add a user, and print its settings for Patroni")
    add.add_argument("user", metavar="NAME", help="like orders")
    keys = add.add_mutually_exclusive_group(required=True)
    keys.add_argument("--prefix", help="the keys that it can read and write, like /service/orders/")
    keys.add_argument("--root", action="store_true", help="an administrator, who can do everything")
    add.add_argument(
        "--certificate", action="store_true", help="also issue a certificate, as client add does"
    )
    _take_destination(
        add, "a new or empty secret in Secrets Manager for the password, and the certificate's files"
    )
    action("list", "list the users, and what each can read and write")
    action("remove", "remove a user; its keys stay").add_argument("user", metavar="NAME")
    for name, description in (
        ("enable-auth", "let etcd refuse clients without a user"),
        ("disable-auth", "let etcd answer clients without a user; the users stay"),
    ):
        action(name, description).add_argument("--yes", action="store_true", help="do not ask")


def _take_actions(role: argparse.ArgumentParser) -> None:
    """Add the tags of the role, and what the command can do in place of creating it."""
    _take_tags(role)
    actions = role.add_mutually_exclusive_group()
    actions.add_argument(
        "--template", action="store_true", help="only print its template, for an administrator"
    )
    actions.add_argument("--delete", action="store_true", help="delete it, if no stack has it")


def _take_tags(command: argparse.ArgumentParser) -> None:
    command.add_argument(
        "--tag",
        action="append",
        type=_tag,
        default=[],
        metavar="NAME=VALUE",
        help="a tag for the stack and all its resources; repeat the option for more",
    )


def _take_options(changing: argparse.ArgumentParser) -> None:
    """Add the options of a command that changes the stack. The stack keeps what is set once."""
    changing.add_argument(
        "--dry-run", action="store_true", help="only print what would change, and what it would cost"
    )
    changing.add_argument(
        "--role-arn", default="", help="the service role that CloudFormation uses from now on"
    )
    _take_tags(changing)
    changing.add_argument(
        "--notification-arn", action="append", default=[], help="an SNS topic for the events of the stack"
    )
    changing.add_argument(
        "--termination-protection", choices=["on", "off"], help="whether AWS refuses to delete the stack"
    )


def _tag(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not (name and equals):
        raise argparse.ArgumentTypeError(f"{text!r} must have a name and a value, like team=databases")
    return name, value


def _size(text: str) -> int:
    if text not in SIZES:
        raise argparse.ArgumentTypeError(f"{text!r} must be a number from 1 to 7, like 5")
    return int(text)


def main(words: list[str] | None = None) -> int:
    """Run a command line, by default that of this process, and return its exit status."""
    if words is None:
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # ``etcd-resize … | head`` ends without an error
        for stream in (sys.stdout, sys.stderr):  # documents and keys are UTF-8, whatever the locale
            if isinstance(stream, io.TextIOWrapper) and stream.encoding.lower() in {
                "ascii",
                "ansi_x3.4-1968",
            }:
                stream.reconfigure(encoding="utf-8")
    typed = sys.argv[1:] if words is None else words
    status: object = 1
    try:
        arguments = _read(typed or ["--help"])
        return (status := _run(arguments, typed))
    except SystemExit as end:  # after --help, or because of a wrong option
        status = end.code
        raise
    finally:
        if status and (output := AFTER_ERROR.get(_command(typed))):
            print(output)


def _command(typed: Sequence[str]) -> str:
    """The command in a command line, which may have other errors."""
    options = {before for before in typed if before.startswith("--") and "=" not in before}
    words = (word for before, word in pairwise(["", *typed]) if before not in options)
    return next((word for word in words if not word.startswith("-")), "")


def _read(typed: list[str]) -> argparse.Namespace:
    """Parse the command line. argparse alone does not accept more ``words`` after an option."""
    whole = parser()
    arguments, rest = whole.parse_known_args(typed)
    if rest and ("words" not in arguments or any(word.startswith("-") for word in rest)):
        command = arguments.command.replace("_", "-")
        whole.error(f"{command} does not take {' '.join(rest)}: see etcd-resize {command} --help")
    if rest:
        arguments.words = [*arguments.words, *rest]
    return arguments


def _run(arguments: argparse.Namespace, typed: Sequence[str]) -> int:
    note: Callable[[str], None] = lambda _: None  # noqa: E731
    try:
        # these imports load boto3, which takes a second: --help and a wrong option do not need it
        from etcd_resize_cli import commands  # noqa: PLC0415
        from etcd_resize_cli.cloud.account import Account  # noqa: PLC0415

        account = Account(getattr(arguments, "region", ""), getattr(arguments, "profile", ""))
        name = getattr(arguments, "stack", "etcd")
        if arguments.command in ADVISED:
            note = partial(commands.note, account, name, typed)
        note("")
        function = "list_clusters" if arguments.command == "list" else arguments.command  # Python has a list
        status: int = getattr(commands, function)(account, name, arguments)
    except (BotoCoreError, ClientError, EtcdResizeError, KeyboardInterrupt, OSError, Failed) as error:
        note(text := _message(error))
        print(text, file=sys.stderr)
        options = own_options(arguments)
        if "etcd-resize " in text and "--stack" not in text and options not in text:
            print(f"Add {options} to this command, too.", file=sys.stderr)
        return 1
    return status


def _message(error: BaseException) -> str:
    text = str(error)
    match error:
        case NoCredentialsError():
            text = "you are not signed in to AWS: run aws login or aws configure, or name a --profile"
        case LoginRefreshRequired() | UnauthorizedSSOTokenError():
            text = SIGN_IN
        case EndpointConnectionError():
            text = f"{text}. Check the name of the region, and your connection to the internet"
        case ClientError() if error.response["Error"].get("Code") in ENDED:
            text = SIGN_IN
        case ClientError():
            text = str(error.response["Error"].get("Message") or error)
        case InvalidRequest():
            text = "\n".join(error.problems)
        case EtcdResizeError():
            text = error.whole
        case OSError(filename=str() as file):
            text = f"cannot use {file}: {error.strerror}"
        case KeyboardInterrupt():
            text = "stopped. What has begun in AWS continues: run etcd-resize status"
    return text


if __name__ == "__main__":
    sys.exit(main())
