"""Test what ``restore`` and ``repair`` say about Patroni and about logins, before they ask and at their end."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from etcd_resize.model.formats.serialization import from_dict
from etcd_resize.model.recovery.preview import LeaseSummary
from etcd_resize.planning.recovery.patroni import find_pause_warnings
from etcd_resize_cli.repair.messages.client_advice import (
    NEW_STACK_CONDITION,
    describe_client_steps,
    describe_remaining_client_steps,
)
from tests.support.patroni.patroni_operator import parse_sentences, read_steps

Describe = Callable[..., Iterator[str]]
NOTHING = LeaseSummary(is_patroni_list_complete=True, auth_enabled=False)
PREFIXES = "/service/orders/", "/service/shards/1/"
PAUSED = replace(NOTHING, patroni_prefixes=PREFIXES, paused_prefixes=PREFIXES)

before_and_after = pytest.mark.parametrize(
    "describe", [describe_client_steps, describe_remaining_client_steps]
)


@before_and_after
def test_nothing_is_said_without_patroni_and_users(describe: Describe) -> None:
    assert not list(describe(NOTHING))
    assert not list(describe(NOTHING, is_new_stack=True))


@before_and_after
@pytest.mark.parametrize(
    "summary", [PAUSED, replace(PAUSED, paused_prefixes=()), None], ids=["paused", "unpaused", "unread"]
)
def test_new_stack_names_the_condition_before_any_step(
    describe: Describe, summary: LeaseSummary | None
) -> None:
    lines = [line for line in describe(summary, is_new_stack=True) if "logs in with a password" not in line]

    assert lines[0] == NEW_STACK_CONDITION
    assert NEW_STACK_CONDITION not in describe(summary)


def test_status_sends_nobody_from_a_copy_to_the_nodes_of_production() -> None:
    (warning,) = find_pause_warnings(PREFIXES)

    assert warning.remedy.startswith("only if such a cluster uses this stack, or will use it, follow")


@pytest.mark.parametrize("is_new_stack", [False, True])
def test_only_a_new_stack_asks_for_new_certificates(*, is_new_stack: bool) -> None:
    summary = replace(PAUSED, auth_enabled=True)
    printed = "\n".join(describe_remaining_client_steps(summary, is_new_stack=is_new_stack))

    assert ("new certificates" in read_steps(printed, PREFIXES[0])["6"]) == is_new_stack
    assert ("need no restart" in printed) != is_new_stack


def list_commands(printed: str, prefix: str) -> list[list[str]]:
    """Return the words of each ``patronictl`` command that the steps have for one cluster."""
    steps = "".join(read_steps(printed, prefix).values())
    return [shlex.split(line) for line in re.findall(r"(?m)^ +(patronictl .*)", steps)]


@pytest.mark.parametrize("others", [(), ("/service/other/",)], ids=["alone", "several"])
@pytest.mark.parametrize("command", ["resume", "remove"])
@pytest.mark.parametrize(
    ("prefix", "arguments"),
    [
        *((f"/service/{scope}/", [scope]) for scope in ("orders", "orders db", "bob's", "a$b", "a;b", "15")),
        ("/service/-h/", ["--", "-h"]),
        ("/service/a b/1/", ["--group", "1", "a b"]),
    ],
)
def test_each_command_names_exactly_one_cluster(
    prefix: str, arguments: list[str], command: str, others: tuple[str, ...]
) -> None:
    prefixes = (*others, prefix)
    summary = replace(
        NOTHING, patroni_prefixes=prefixes, paused_prefixes=prefixes if command == "resume" else ()
    )
    printed = "\n".join(describe_remaining_client_steps(summary))
    assert printed.count(f"patronictl {command}") == 1
    assert shlex.join(arguments) in printed
    commands = list_commands(printed, prefix)
    assert ["patronictl", command, *arguments] in commands
    assert all(words[-len(arguments) :] == arguments for words in commands)


@pytest.mark.parametrize(("prefix", "numbers"), [(PREFIXES[0], "12345678"), (PREFIXES[1], "123456789")])
@pytest.mark.parametrize("is_new_stack", [False, True])
def test_each_step_is_printed_once_and_the_tested_operator_understands_it(
    prefix: str, numbers: str, *, is_new_stack: bool
) -> None:
    summary = replace(PAUSED, paused_prefixes=PREFIXES[:1])
    before, after = (
        read_steps("\n".join(describe(summary, is_new_stack=is_new_stack)), prefix)
        for describe in (describe_client_steps, describe_remaining_client_steps)
    )
    assert "".join([*before, *after]) == numbers
    assert before["1"].startswith("Check that you can reach every node")
    for step in filter(None, (*before.values(), *after.values())):
        assert list(parse_sentences(step))


def test_tested_operator_refuses_a_sentence_that_it_does_not_know() -> None:
    with pytest.raises(AssertionError, match="does not understand: Do the same"):
        list(parse_sentences("Start Patroni on the other nodes. Do the same for all clusters."))


@before_and_after
def test_clients_with_passwords_must_be_restarted(describe: Describe) -> None:
    text = "\n".join(describe(replace(PAUSED, auth_enabled=True, password_users=("orders", "root"))))
    assert "Restart every client that logs in with a password (users: orders, root)" in text
    assert "Restart Patroni only as part of the steps" in text
    assert next(describe(NOTHING, had_users=True)).startswith("Restart every client")


@before_and_after
def test_incomplete_summary_requires_the_order_and_leaves_the_rest_unknown(describe: Describe) -> None:
    scopes = [f"/service/db{number}/" for number in range(10, 35)]
    text = "\n".join(describe(from_dict(LeaseSummary, {"revoked": 1, "patroni": scopes})))
    assert "/service/db29/ and 5 more" in text
    assert ("replace <cluster> with: db34" in text) == (describe is describe_remaining_client_steps)
    assert "For any other Patroni cluster" in text
    assert "If etcd has users, restart every client" in text


@before_and_after
def test_data_that_was_not_read_may_have_patroni_and_users(describe: Describe) -> None:
    logins, patroni = describe(None)
    assert logins.startswith("If etcd has users")
    assert "docs/incidents/safe-order.md is required" in patroni
