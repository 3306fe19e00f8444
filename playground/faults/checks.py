"""Apply the checks of ``invariants.py`` and ``names.py``, for the fault table and for the histories alike.

Each function records what it finds in ``world.problems``.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence

from playground.faults import invariants, names
from playground.faults.world import FaultWorld

SETTLE_TIMEOUT_SECONDS = 15.0
"""How long a leader election or the shutdown of a machine may take before it counts as a problem."""


def check_members_and_machines(world: FaultWorld) -> None:
    """Check that the stack, its machines and the members of its cluster agree."""
    _wait_until_settled(world, lambda: invariants.find_current_invariant_violations(world))


def check_names(world: FaultWorld, exemption: names.NameExemption | None = None) -> None:
    """Check the stack's DNS records, and that a new client can write through them."""
    _wait_until_settled(world, lambda: names.find_name_violations(world, exemption))


def check_past_events(world: FaultWorld, *, pauses: bool) -> None:
    """Check the rules that hold at all times. If the function ``pauses``, a learner may stay unstarted meanwhile."""
    world.problems += invariants.find_terminated_voters(world)
    if not pauses:
        world.problems += invariants.find_unstarted_learners(world)


def check_writes(
    world: FaultWorld, lost: Sequence[int], failures: Sequence[object], *, is_outage: bool
) -> None:
    """Check that no write is lost, and that none has failed unless the fault itself was an outage."""
    world.expect(not lost, f"{len(lost)} acknowledged writes are lost: {lost[:5]}")
    world.expect(is_outage or not failures, f"{len(failures)} writes failed: {failures[:1]}")


def check_last_snapshot(world: FaultWorld, bucket: str) -> None:
    """Check that the newest snapshot that the stack's deletion has left has every acknowledged write."""
    s3 = world.playground.client("s3")
    listing = s3.list_objects_v2(Bucket=bucket, Prefix=f"{world.stack}/snapshots/last-")
    name = max((entry["Key"] for entry in listing.get("Contents", ())), default="")
    check_saved_writes(world, s3.get_object(Bucket=bucket, Key=name)["Body"].read() if name else b"")


def check_saved_writes(world: FaultWorld, snapshot: bytes) -> None:
    """Stop the client, and add each acknowledged write whose key the snapshot lacks to ``world.lost_writes``."""
    stream = world.write_stream
    stream.stop()

    missing = (
        number for number in stream.ledger.acked_numbers if stream.keys.build_key(number) not in snapshot
    )
    world.lost_writes = sorted({*world.lost_writes, *missing})


def _wait_until_settled(world: FaultWorld, find_problems: Callable[[], Iterable[str]]) -> None:
    """Repeat a check until it finds no problems, and record any problems that are left at the timeout."""
    deadline = time.monotonic() + SETTLE_TIMEOUT_SECONDS
    while (problems := list(find_problems())) and time.monotonic() < deadline:
        time.sleep(0.3)
    world.problems += problems
