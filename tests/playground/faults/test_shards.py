"""Test how the faults are divided among shards."""

from __future__ import annotations

from collections import Counter

import pytest

from playground.faults import registry
from playground.faults.__main__ import main, parse_arguments
from playground.faults.shards import Shard


@pytest.mark.parametrize("count", [1, 2, 3, 8, 300])
@pytest.mark.parametrize("names", [[], ["aws"], ["denials"]])
def test_shards_cover_each_fault_once(names: list[str], count: int) -> None:
    faults = registry.select_faults(names)
    shards = [Shard(number, count).select_faults(faults) for number in range(1, count + 1)]
    assert Counter(fault.name for shard in shards for fault in shard) == {fault.name: 1 for fault in faults}


def test_sweep_of_denials_has_the_last_shard_and_the_others_are_even() -> None:
    *others, last = (Shard(number, 8).select_faults(registry.FAULTS) for number in range(1, 9))
    assert [fault.name for fault in last] == ["denied nothing"]
    assert max(map(len, others)) - min(map(len, others)) <= 1


def test_list_shows_only_the_faults_of_the_shard(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--list", "--shard", "8/8"]) == 0
    assert capsys.readouterr().out.startswith("denials   denied nothing\n")


@pytest.mark.parametrize("text", ["2", "0/8", "9/8", "1/0", "a/b", "1/2/3", ""])
def test_invalid_shard_is_refused(text: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        parse_arguments(["--shard", text])
    assert "write 2/8 for the second of eight" in capsys.readouterr().err
