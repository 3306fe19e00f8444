"""Test that the commands in the reason of a stack's failure are complete, name the stack, and can be run."""

from __future__ import annotations

import json
import shlex

import pytest
import yaml

from etcd_resize.cloudformation import response
from etcd_resize.errors import Refused
from etcd_resize_cli import release_files
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.command_line.follow_up import add_global_options
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.subcommands.catalog import (
    ONLINE_SUBCOMMAND_NAMES,
)
from etcd_resize_cli.templates import TemplateLoader

STACK = "my-etcd-prod"
FUNCTION_ARN = f"arn:aws:lambda:eu-west-1:000000000000:function:{STACK}-etcd-resize"


def deliver(reason: str) -> str:
    """Return the reason as CloudFormation receives it."""
    body = response._serialize_response({"Reason": response.name_stack_in_reason(reason, FUNCTION_ARN)})
    assert len(body) <= response.MAX_RESPONSE_BYTES
    return str(json.loads(body)["Reason"])


@pytest.mark.parametrize("name", sorted({*ONLINE_SUBCOMMAND_NAMES} - {"list"}))
def test_every_subcommand_that_acts_on_a_stack_names_it(name: str) -> None:
    assert (
        deliver(f"run etcd-resize {name}, then wait") == f"run etcd-resize {name} --stack {STACK}, then wait"
    )


@pytest.mark.parametrize(
    "words",
    [
        "status",
        "logs etcd-4",
        "resize 5",
        "replace --all InstanceType=t4g.large",
        "repair --give-up etcd-1",
        "client renew orders",
        "user list",
        f"deploy ExistingEndpoints= --stack {STACK}",
    ],
)
@pytest.mark.parametrize("options", [{}, {"stack": STACK}, {"stack": STACK, "region": "eu-west-1"}])
def test_a_command_keeps_its_meaning_when_the_users_options_are_added(
    words: str, options: dict[str, str]
) -> None:
    parser, reason = build_parser(), deliver(f"etcd-resize {words}")
    printed = add_global_options(reason, GlobalOptions(**options), ONLINE_SUBCOMMAND_NAMES)
    expected = vars(parser.parse_args(words.split())) | {"stack": STACK} | options
    assert vars(parser.parse_args(shlex.split(printed)[1:])) == expected
    assert reason.count("--stack") == 1


def test_the_stack_is_not_named_twice() -> None:
    arguments = GlobalOptions(stack=STACK, region="eu-west-1")
    printed = add_global_options(deliver("run etcd-resize repair, then wait"), arguments, ["repair"])
    assert printed == f"run etcd-resize --stack {STACK} --region eu-west-1 repair, then wait"


@pytest.mark.parametrize(
    "text",
    ["a newer release of etcd-resize has deployed it", "BaseUserData 'etcd-resize connect' is invalid"],
)
def test_other_wording_stays(text: str) -> None:
    assert deliver(text) == text


@pytest.mark.parametrize("filler", ["x" * 300, "x" * 5000, "\U0001f600" * 900])
def test_no_command_is_cut_off(filler: str) -> None:
    inner = Refused(f"cannot join {filler}", f"first check {filler}. Then run etcd-resize logs etcd-4")
    outer = Refused(
        f"{inner}; {filler} may still vote", "run etcd-resize replace --all InstanceType=t4g.large"
    )
    reason = deliver(str(outer))
    assert reason.startswith("cannot join ")
    assert f" Then run etcd-resize logs --stack {STACK} etcd-4; " in reason
    assert reason.endswith(f"run etcd-resize replace --stack {STACK} --all InstanceType=t4g.large")


def test_reason_has_no_presigned_url() -> None:
    url = "https://bucket.s3.amazonaws.com/etcd/userdata/etcd-1"
    assert (
        deliver(f'GET "{url}?X-Amz-Security-Token=a%2Fb&X-Amz-Signature=0f" failed') == f'GET "{url}" failed'
    )


def test_whole_sentences_are_dropped_if_the_commands_alone_are_too_long() -> None:
    sentences = deliver(". ".join(["Run etcd-resize repair"] * 300)).split(". ")
    assert {*sentences} == {f"Run etcd-resize repair --stack {STACK}"}


@pytest.mark.parametrize("template", ["template.yaml", "network.yaml", "role.yaml"])
def test_descriptions_of_the_outputs_fit_into_one_line(template: str) -> None:
    outputs = yaml.load(release_files.read_template_text(template), TemplateLoader)["Outputs"]  # noqa: S506 - a SafeLoader
    assert max(len(output.get("Description", "")) for output in outputs.values()) <= 80
