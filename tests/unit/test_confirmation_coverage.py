"""Fail if the command waits for the user without checking afterwards that the answer still holds.

The check finds each use of something that reads an answer. The function that contains it must be listed here.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

SOURCE_FOLDER = Path(__file__).parents[2] / "etcd_resize_cli"
HELP = "see docs/contributing/design-gates.md#a-confirmation-holds-only-for-what-it-showed"

READERS = {"stdin", "__stdin__", "getpass", "fileinput", "_ask_for_stack_name", "_wait_for_cancellation"}
"""The names through which code can read an answer, apart from calls of ``input``."""
READING_MODULES = {"rich.prompt", "getpass", "fileinput"}
MECHANISM = {
    "prompt.py:confirm",
    "prompt.py:confirm_without_stack",
    "prompt.py:_ask_for_stack_name",
    "countdown.py:announce_risks",
    "countdown.py:_wait_for_cancellation",
    "countdown.py:_can_read_terminal",
}
EXEMPTIONS = {
    "role.py:_announce_default_role": "The new role belongs to no cluster, and CloudFormation creates it only once.",
}
FIXED_TERMS = {
    "defragment.py:run": "The user discards the whole history, whatever it contains.",
    "etcd_users.py:disable_authentication": "Disabling the authentication locks nobody out.",
    "prefix_restore.py:restore_prefix": "The function writes each planned key only if it is unchanged.",
}
"""The questions that observe nothing again, apart from the stack and its stored state."""


def list_units(tree: ast.Module | ast.ClassDef) -> Iterator[ast.stmt]:
    """Yield each function, method and other statement outside a function."""
    for node in tree.body:
        if isinstance(node, ast.ClassDef):
            yield from list_units(node)
        else:
            yield node


def get_name(node: ast.AST) -> str:
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) else ""


def list_calls(unit: ast.stmt, name: str) -> list[ast.Call]:
    return [node for node in ast.walk(unit) if isinstance(node, ast.Call) and get_name(node.func) == name]


def reads_answer(unit: ast.stmt) -> bool:
    """Return whether the code asks a question of its own, or runs a countdown that nothing checks afterwards."""
    for node in ast.walk(unit):
        if get_name(node) in READERS:
            return True
        if isinstance(node, ast.ImportFrom) and node.module in READING_MODULES:
            return True
        if isinstance(node, ast.alias) and node.name in READERS | READING_MODULES:
            return True

    announcements = list_calls(unit, "announce_risks")
    has_countdown = any("wait=False" not in ast.unparse(call) for call in announcements)
    if has_countdown and not list_calls(unit, "check_after_countdown"):
        return True
    return bool(list_calls(unit, "input"))


def collect_units() -> list[tuple[str, ast.stmt]]:
    """Return each unit of the command, with its name in the form ``file:function``."""
    return [
        (f"{path.name}:{getattr(unit, 'name', '<module>')}", unit)
        for path in SOURCE_FOLDER.rglob("*.py")
        for unit in list_units(ast.parse(path.read_text(encoding="utf-8")))
    ]


def test_only_the_prompt_reads_an_answer() -> None:
    readers = {name for name, unit in collect_units() if reads_answer(unit)}

    assert readers == MECHANISM | EXEMPTIONS.keys(), HELP


def test_each_question_without_a_second_observation_has_a_reason() -> None:
    questions = {name for name, unit in collect_units() if list_calls(unit, "confirm_fixed_terms")}

    assert questions == FIXED_TERMS.keys(), HELP


@pytest.mark.parametrize(
    ("body", "is_bypass"),
    [
        ("input('Go on? ')", True),
        ("console.input('Go on? ')", True),
        ("sys.stdin.readline()", True),
        ("from rich.prompt import Confirm", True),
        ("prompt._ask_for_stack_name(name)", True),
        ("announce_risks(risks, wait=True)", True),
        ("announce_risks(risks, wait=False)", False),
        ("with check_after_countdown(account): announce_risks(risks, wait=wait)", False),
        ("operations.confirm(lines, plan, observe, get_terms)", False),
    ],
)
def test_check_notices_a_new_question(body: str, *, is_bypass: bool) -> None:
    (unit,) = list_units(ast.parse(f"def act():\n {body}"))

    assert reads_answer(unit) == is_bypass
