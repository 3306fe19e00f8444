"""List the cases that have shown a bug. CI always runs them, whatever its seed selects."""

from __future__ import annotations

from tests.support.sweep.faults import Duration, ErrorKind
from tests.support.sweep.runner import Selection


def _throttle(call_pattern: str, duration: Duration) -> Selection:
    return Selection(call_pattern, [ErrorKind.THROTTLED], [duration])


REGRESSIONS = (
    # A repair terminated the survivor with the newest data.
    ("repair-two-survivors", _throttle(r"verify_member_instance\(etcd-4\) in", Duration.ONCE)),
    ("repair-two-survivors", _throttle(r"SEND\(etcd-4\) in", Duration.MINUTE)),
    # The stale data overwrote the newest.
    (
        "repair-two-survivors",
        _throttle(r"verify_member_instance\(etcd-4\) while bootstrapping", Duration.TWICE),
    ),
    # A repair passed over the newest snapshot.
    ("repair-only-snapshots", Selection(r"restore_folder\.\w+\(r102\)", durations=[Duration.FOR_GOOD])),
    # A deletion kept only an older snapshot.
    ("delete-event-only-snapshots", Selection(r"\.verify_and_store_snapshot\(", [ErrorKind.THROTTLED])),
    ("delete-event-stale-survivor", _throttle(r"\.verify_and_store_snapshot\(", Duration.FOR_GOOD)),
    # A restore erased the survivor's data without saving it.
    ("restore-two-survivors", Selection(r"\.verify_and_store_snapshot\(", [ErrorKind.THROTTLED])),
    # Healing forgot that a stopped member had diverged.
    ("healing-stopped-split-member", Selection(r"\.read_health_history\(", [ErrorKind.THROTTLED])),
    # A refused deletion left an instance unprotected.
    ("delete-event-unfinished-recovery", _throttle(r"\.protect\(", Duration.MINUTE)),
    # An update to another template deleted the cluster.
    ("delete-by-update", _throttle(r"stacks\.describe\(", Duration.FOR_GOOD)),
)
"""The name of a world, and the cases to run in it."""
