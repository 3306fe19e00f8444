"""Test that advised commands address the stack, region and profile that the user has chosen."""

from __future__ import annotations

import json
import shlex

import pytest

from etcd_resize_cli.__main__ import build_parser, main
from etcd_resize_cli.command_line.follow_up import add_global_options
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.deployment import hcl
from etcd_resize_cli.samconfig.values import format_overrides
from etcd_resize_cli.subcommands.catalog import (
    ONLINE_SUBCOMMAND_NAMES,
)
from etcd_resize_cli.subcommands.inputs import list_argument_texts, read_global_options
from etcd_resize_cli.subcommands.parsers import load_subcommand
from etcd_resize_cli.terminal.console import create_console
from etcd_resize_cli.terminal.output import print_text

GLOBAL_OPTIONS = GlobalOptions(stack="prod", region="eu-west-1", profile="on call\\1")
AWS_OPTIONS = "--region eu-west-1 --profile 'on call\\1'"
OPTIONS = f"--stack prod {AWS_OPTIONS}"


@pytest.mark.parametrize(
    "message",
    [
        "check --stack and --region. To create it, run etcd-resize {options}deploy",
        "etcd-resize {options}why says why.\nThen run etcd-resize {options}role && etcd-resize {options}repair",
        "the members' data isn't lost: run etcd-resize {options}repair, which uses the stack's and the clients' keys",
        "Run `aws {aws_options}ec2 create-default-subnet`",
        f"Next: etcd-resize {OPTIONS} repair",
        f"  etcd-resize deploy ClusterSize=1 {OPTIONS}\nor see etcd-resize {{options}}status",
        f"Next: aws ec2 authorize-security-group-ingress {AWS_OPTIONS} && etcd-resize {{options}}status",
        "run etcd-resize help runbook, etcd-resize user-data, or aws login",
        "etcdctl user add etcd-resize --no-password; this release of etcd-resize has; role/etcd-resize user",
        "add $(etcd-resize {options}vpc --zones) to the parameters",
        "This installs them on the client's machine: json=$(aws secretsmanager get-secret-value)",
    ],
)
def test_each_command_gets_the_options_once(message: str) -> None:
    plain, names = message.format(options="", aws_options=""), ONLINE_SUBCOMMAND_NAMES
    expected = message.format(options=f"{OPTIONS} ", aws_options=f"{AWS_OPTIONS} ")
    assert add_global_options(plain, GLOBAL_OPTIONS, names) == expected
    assert add_global_options(plain, GlobalOptions(), names) == plain


USER_DATA = "#!/bin/sh\necho \"it's\" 'here'; aws s3 cp s3://a/b /b\netcd-resize connect"


@pytest.mark.parametrize(
    "printed_value",
    [
        shlex.quote(f"BaseUserData={USER_DATA}"),
        json.dumps(format_overrides({"ClusterSize": "3", "BaseUserData": USER_DATA})),
        "\n".join(hcl.format_changed_arguments({}, {"BaseUserData": USER_DATA})),
    ],
    ids=["shell", "samconfig", "terraform"],
)
def test_command_in_the_value_of_a_parameter_stays_as_it_is(printed_value: str) -> None:
    assert "aws s3 cp" in printed_value
    message = f"{printed_value}\nThen run etcd-resize status"
    completed = add_global_options(message, GLOBAL_OPTIONS, ONLINE_SUBCOMMAND_NAMES)
    assert completed == f"{printed_value}\nThen run etcd-resize {OPTIONS} status"


@pytest.mark.parametrize(
    "text", ["my etcd-resize logs.txt", "the members' aws s3 backups", "a 'b\" etcd-resize repair"]
)
def test_argument_of_the_user_stays_as_it_is(text: str) -> None:
    completed = add_global_options(
        f"cannot use {text}: run etcd-resize logs", GLOBAL_OPTIONS, ["logs", "repair"], [text]
    )
    assert completed == f"cannot use {text}: run etcd-resize {OPTIONS} logs"


def test_tag_that_names_a_command_does_not_keep_the_advice_from_being_completed() -> None:
    arguments = build_parser().parse_args(["deploy", "--stack", "prod", "--tag", "Tool=etcd-resize deploy"])
    completed = add_global_options(
        "run etcd-resize deploy", read_global_options(arguments), ["deploy"], list_argument_texts(arguments)
    )
    assert completed == "run etcd-resize --stack prod deploy"


def test_another_stack_that_a_message_names_takes_precedence() -> None:
    advice = add_global_options("etcd-resize restore s3://a/b --stack prod-2", GLOBAL_OPTIONS, ["restore"])
    arguments = build_parser().parse_args(advice.replace("'on call\\1'", "p").split()[1:])
    assert (arguments.stack, arguments.region) == ("prod-2", "eu-west-1")


@pytest.mark.parametrize(
    ("command_line", "is_data"),
    [
        *((line, False) for line in ("status", "why", "repair", "resize 3", "client revoke orders")),
        *(
            (line, True)
            for line in ("status --json", "logs", "user list", "connect", "restore s3://a/b --prefix /a")
        ),
    ],
)
def test_messages_are_completed_and_data_stays_as_it_is(
    command_line: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], *, is_data: bool
) -> None:
    def advise(*_: object) -> int:
        print_text("run etcd-resize repair")
        create_console().print("run etcd-resize repair")
        create_console(stderr=True).print("run etcd-resize repair")
        return 0

    monkeypatch.setattr(load_subcommand(command_line.split(maxsplit=1)[0]), "run", advise)
    assert main([*command_line.split(), "--stack", "prod"]) == 0
    completed = "run etcd-resize --stack prod repair\n"
    assert capsys.readouterr() == (2 * ("run etcd-resize repair\n" if is_data else completed), completed)
