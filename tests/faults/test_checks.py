"""The checks find what was wrong at any time during a fault."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from etcd_resize.model.membership import ClusterView, Member
from playground.faults.checks import UNSTARTED_SECONDS, all_the_while
from playground.load.observer import Seen

VOTER = Member(1, "m1", ("http://127.0.0.1:2380",), ("http://127.0.0.1:2379",))
LEARNER = Member(2, "", ("http://127.0.0.2:2380",), is_learner=True)
STOPPED = {"kind": "machine", "what": "stop", "name": "m1", "address": "127.0.0.1", "at": 10.0}


def problems(*views: Seen, records: tuple[dict[str, object], ...] = ()) -> list[str]:
    world = SimpleNamespace(seen=views, records=records)
    return list(all_the_while(world))  # type: ignore[arg-type]


@pytest.mark.parametrize("lasted", [UNSTARTED_SECONDS - 0.1, UNSTARTED_SECONDS + 0.1])
def test_a_learner_must_start_soon(lasted: float) -> None:
    view = ClusterView(1, (VOTER, LEARNER), has_quorum=True)
    views = Seen(1.0, view, 1.0 + lasted), Seen(60.0, ClusterView(1, (VOTER,), has_quorum=True), 90.0)
    assert bool(problems(*views)) == (lasted > UNSTARTED_SECONDS)


@pytest.mark.parametrize(("until", "expected"), [(9.9, False), (10.1, True)])
def test_the_instance_of_a_voter_must_not_be_terminated(until: float, *, expected: bool) -> None:
    """A look that began before the termination proves nothing."""
    voted, removed = ClusterView(1, (VOTER,), has_quorum=True), ClusterView(1, (), has_quorum=False)
    assert bool(problems(Seen(1.0, voted, until), Seen(12.0, removed, 11.0), records=(STOPPED,))) == expected
