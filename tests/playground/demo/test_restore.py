"""Test that the restore demo reports each difference between the original and the restored cluster."""

from __future__ import annotations

from typing import Any

import pytest

from playground.demo.restore import Options, find_restore_problems, parse_arguments

CONTENTS = {"keys": 1000, "bytes": 57_000, "sha256": "ab" * 32}
RESULT: dict[str, Any] = {
    "keys": 1000,
    "before": CONTENTS,
    "after": CONTENTS,
    "revisions": [52, 1_000_000_042],
    "held": {"https://h1:2379": 1000},
}


@pytest.mark.parametrize(
    ("changes", "problems"),
    [
        ({}, []),
        ({"after": {**CONTENTS, "sha256": "cd" * 32}}, ["before and after differ"]),
        ({"held": {"https://h1:2379": 999}}, ["https://h1:2379 has 999 keys of 1,000"]),
        ({"revisions": [52, 52]}, ["The revision is 52 after the restore and was 52 before"]),
    ],
)
def test_each_difference_is_one_sentence(changes: dict[str, Any], problems: list[str]) -> None:
    sentences = [*find_restore_problems(RESULT | changes)]
    assert [problem in sentence for problem, sentence in zip(problems, sentences, strict=True)] == [
        True for _ in problems
    ]


def test_number_of_keys_can_have_separators(capsys: pytest.CaptureFixture[str]) -> None:
    assert parse_arguments([]) == Options()
    assert parse_arguments(["--keys", "20,000"]) == Options(keys=20_000)
    with pytest.raises(SystemExit):
        parse_arguments(["--keys", "0"])
    assert "not a number of keys" in capsys.readouterr().err
