"""Test the delays of Route 53 and the cache of the VPC's resolver, with a simulated clock."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

import pytest

from playground.server.route53.slow_dns import CONTROL_FILE_NAME, Answer, AnswerCache, Propagation


@dataclass
class Clock:
    now: float = 0.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def control_file(tmp_path: Path) -> Path:
    file = tmp_path / CONTROL_FILE_NAME
    file.write_text("20\n", encoding="utf-8")
    return file


def test_changes_are_served_in_order_after_their_delay(control_file: Path) -> None:
    clock = Clock()
    propagation = Propagation(control_file.parent, clock)
    first, second, third = ([{"Name": name}] for name in "abc")
    propagation.begin_change("zone", first)
    clock.now = 5
    propagation.begin_change("zone", second)
    assert propagation.get_served_records("other zone", third) == third
    for clock.now, expected in ((19, first), (20, second), (24, second), (25, third)):
        assert propagation.get_served_records("zone", third) == expected


def test_deleting_the_control_file_completes_the_pending_changes(control_file: Path) -> None:
    propagation = Propagation(control_file.parent, Clock())
    deadline = propagation.begin_change("zone", [{"Name": "a"}])
    assert propagation.is_pending(deadline)
    control_file.unlink()
    assert not propagation.is_pending(deadline)
    assert propagation.get_served_records("zone", []) == []


@pytest.mark.parametrize("old", [Answer(("10.0.0.1",), 10), Answer((), 900, name_exists=False)])
def test_records_and_misses_are_cached_until_their_ttl_expires(control_file: Path, old: Answer) -> None:
    clock, new = Clock(), Answer(("10.0.0.2",), 10)
    answers = iter([old, new])
    cache = AnswerCache(lambda _name, _type: next(answers), control_file.parent, clock)
    assert cache.look_up("a.", "A") == old
    clock.now = old.ttl_seconds - 1
    assert cache.look_up("a.", "A") == Answer(old.values, 1, old.name_exists)
    clock.now = old.ttl_seconds
    assert cache.look_up("a.", "A") == new


def test_cache_is_emptied_by_a_new_control_file_and_unused_without_one(control_file: Path) -> None:
    answers = [Answer((f"10.0.0.{number}",), 10) for number in range(4)]
    remaining = iter(answers)
    cache = AnswerCache(lambda _name, _type: next(remaining), control_file.parent, Clock())
    results = [cache.look_up("a.", "A")]
    os.utime(control_file, (1, 1))
    results.append(cache.look_up("a.", "A"))
    control_file.unlink()
    results += [cache.look_up("a.", "A"), cache.look_up("a.", "A")]
    assert results == answers
