"""Each error message of the functions says what to do, or docs/errors.md does.

The code puts names and numbers into its messages where it raises them. So this test collects every text of the code
that has two words side by side. Each text needs a row on the page. If it already says what to do, it needs a line in
``messages.txt`` instead. So the test finds every new message. Texts that are not messages are listed here.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path

from etcd_resize_cli.advice import advice, rows
from playground.host.tools import ROOT

CODE = ROOT / "functions/etcd_resize"
PAGE = (ROOT / "docs/errors.md").read_text(encoding="utf-8")
OWN_MESSAGES = PAGE.partition("## AWS error messages")[0]
CLEAR = (Path(__file__).parent / "messages.txt").read_text(encoding="utf-8").splitlines()
"""The messages that say what to do, with … for names and numbers."""

NO_MESSAGES: Mapping[str, str] = {
    **dict.fromkeys(("health.py", "report.py"), "the report, which docs/operations.md explains"),
    "model/steps.py": "a plan in the function's log",
    "cloudformation/forms.py": "the form that a parameter must have, behind its name and value",
}
"""Files and folders whose texts are not error messages, and what they are."""
CALLS = ("logger.", "logging.", "matching", "lines")
"""Calls whose texts go into the log or a file, or are the form of one parameter."""
NOT_EXPLAINED = frozenset(
    {
        *("user name is empty", "user name not found", "user not found", "authentication failed"),
        *("invalid auth token", "revision of auth store is old", "revision in header is old"),
        *(
            "given member URLs are invalid",
            "Hostname Verification",
            "Unwrap failed",
            "member count is unequal",
        ),
        *("no quorum", "not serving", "disallowed custom content in v2store"),
        *("Task timed out", "Runtime exited"),
        "look at the cluster before instances are made",
        *(
            "… was written by a later event",
            "HTTP status …",
            "this event was replaced by a later one before",
            "a later event changes the cluster of … now",
            "the cluster is not complete yet",
            "CloudFormation could not be told",
        ),
        *("running scripts", "there is no snapshot yet"),
    }
)
"""Texts of etcd, gRPC and Lambda, reasons for waiting, the goal of a plan, and answers that are not errors."""
NO_WORDS = re.compile(r"PUBLIC KEY|systemctl|apt-get|DPkg|command -v|^# |^sync |^PATH=|^ExecStart|\[|\\[n.]")
"""Marks the texts that an instance runs or reads, and patterns."""
TWO_WORDS = re.compile(r"[A-Za-z]{2,}[,;:]? [A-Za-z]{2,}")


@cache
def texts() -> Mapping[str, str]:
    """All texts in the code except docstrings, with … for names and numbers, and the file and line of each."""
    return {text: place for place, text in _texts()}


def _texts() -> Iterator[tuple[str, str]]:
    for path in sorted(CODE.rglob("*.py")):
        name = str(path.relative_to(CODE))
        if name.partition("/")[0] in NO_MESSAGES or name in NO_MESSAGES:
            continue
        tree = ast.parse(path.read_text(encoding="utf-8"))
        left_out = {id(inner) for node in ast.walk(tree) if _is_other(node) for inner in ast.walk(node)}
        for node in ast.walk(tree):  # an f-string comes before its parts
            if id(node) in left_out:
                continue
            if isinstance(node, ast.JoinedStr):
                left_out |= {id(part) for part in node.values if isinstance(part, ast.Constant)}
                parts = [str(part.value) if isinstance(part, ast.Constant) else "…" for part in node.values]
                yield f"{name}:{node.lineno}", _plain("".join(parts))
            elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                yield f"{name}:{node.lineno}", _plain(node.value)
    for path in sorted(CODE.rglob("*.sh")):
        for refusal in re.findall(r'refuse "([^"]+)"', path.read_text(encoding="utf-8")):
            yield path.name, refusal


def _is_other(node: ast.AST) -> bool:
    remark = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    goal = isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "goal"
    return remark or goal or (isinstance(node, ast.Call) and ast.unparse(node.func).startswith(CALLS))


def _plain(text: str) -> str:
    return " ".join(text.split()).strip(" .,;:()")


def messages() -> list[str]:
    """The texts that a user may read."""
    messages = [text for text in texts() if TWO_WORDS.search(text)]
    assert len(messages) > 200
    return [text for text in messages if text not in NOT_EXPLAINED and not NO_WORDS.search(text)]


def test_each_error_message_has_remedy() -> None:
    missing = [
        f"{texts()[text]}: {text}" for text in messages() if text not in CLEAR and not advice(text, PAGE)
    ]
    assert missing == [], "add a row to docs/errors.md, or if these say all, add them to messages.txt"


def test_each_row_of_error_page_has_message() -> None:
    rows_by_words = {words: f"| `{words}` | {meaning} |" for words, meaning in rows(OWN_MESSAGES)}
    outdated = [
        words for words, row in rows_by_words.items() if not any(advice(text, row) for text in texts())
    ]
    assert outdated == []


def test_messages_txt_has_only_current_messages() -> None:
    assert [text for text in CLEAR if text not in messages()] == []
    assert sorted(set(CLEAR), key=str.lower) == CLEAR


def test_the_rows_are_sorted_by_their_first_words() -> None:
    table = [row for row in OWN_MESSAGES.splitlines() if row.startswith("| `")]
    firsts = [re.sub(r"^[^a-z]*", "", row.lower()) for row in table]
    assert firsts == sorted(firsts)


def test_nothing_that_is_left_out_is_gone() -> None:
    assert set(texts()) >= NOT_EXPLAINED
    assert all((CODE / name).exists() for name in NO_MESSAGES)
