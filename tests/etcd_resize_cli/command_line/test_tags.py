"""Test that a tag which IAM would refuse in the middle of an update is refused before the update starts."""

from __future__ import annotations

import pytest
from rich.console import Console

from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.errors import CommandError
from tests.support.account.fake_account import FakeAccount


@pytest.mark.parametrize("subcommand", ["deploy", "role", "samconfig"])
@pytest.mark.parametrize("tag", ["a=1,b=2", "Key=team,Value=a", "owner=“Anna”", "a;b=1"])
def test_option_refuses_a_character_that_iam_refuses(
    subcommand: str, tag: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        build_parser().parse_args([subcommand, "--tag", tag])

    assert "which IAM refuses" in " ".join(capsys.readouterr().err.split())


@pytest.mark.parametrize("value", ["", "big data", "Zürich", "a_b.c:d/e=f+g-h@i"])
def test_option_accepts_what_iam_accepts(value: str) -> None:
    assert build_parser().parse_args(["deploy", "--tag", f"team={value}"]).tag == [("team", value)]


def test_tag_of_an_environment_is_refused_before_the_upload() -> None:
    account = FakeAccount().connect()
    changer = StackChanger(account, "etcd", Console(quiet=True), configured_tags={"a": "1,b=2"})

    with pytest.raises(CommandError, match="has the character ','"):
        changer.deploy(lambda: pytest.fail("it uploads the release"), {"VpcId": "vpc-1"}, ["VpcId"])
