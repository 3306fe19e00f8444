"""Test how the argument parser treats repeated and conflicting options."""

from __future__ import annotations

import pytest

from etcd_resize_cli.__main__ import build_parser


@pytest.mark.parametrize(
    "command",
    [
        "role --prefix orders --prefix billing",
        "role --policy deploy --policy on-call",
        "client add orders --secret first --secret second",
        "user add orders --root --certificate --folder first --folder second",
        "replace etcd-1 --zone us-east-1a --zone us-east-1b",
    ],
)
def test_second_target_is_refused(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        build_parser().parse_args(command.split())

    assert "give it only once" in " ".join(capsys.readouterr().err.split())


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ("--root --read-prefix /a/", "not allowed"),
        ("--root --prefix /a/", "not allowed"),
        ("", "is required"),
    ],
)
def test_new_user_needs_either_prefixes_or_the_role_root(
    options: str, reason: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        build_parser().parse_args(f"user add orders {options}".split())

    assert reason in " ".join(capsys.readouterr().err.split())


def test_setting_can_be_overridden_and_a_target_can_be_repeated() -> None:
    command = "--stack a role --stack b --region c --region d --prefix orders --prefix orders"

    arguments = build_parser().parse_args(command.split())

    assert (arguments.stack, arguments.region, arguments.prefix) == ("b", "d", "orders")
