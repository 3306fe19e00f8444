"""List the cases that have shown a bug. CI always runs them, whatever its seed selects."""

from __future__ import annotations

from tests.support.sweep.faults import Duration, ErrorKind
from tests.support.sweep.runner import Selection


def _throttle(call_pattern: str, duration: Duration) -> Selection:
    return Selection(call_pattern, [ErrorKind.THROTTLED], [duration])


def _strike_once(call_pattern: str) -> Selection:
    return Selection(call_pattern, durations=[Duration.ONCE])


WITHOUT_ERROR = Selection(fraction=0)

REGRESSIONS = (
    # A late answer made a repair destroy a cluster that worked again.
    ("repair-given-up-cluster", _strike_once(r"^late-answer\.(same-command|cured-members)")),
    # A late answer made a restore break its promise to keep each write.
    ("restore-healthy", _strike_once(r"^late-answer\.(full-disks|hidden-members)")),
    # One missed request discarded the newest data.
    ("repair-two-survivors", _strike_once(r"^silent-agent\(etcd-4\)(?! while joining)(?!.*health)")),
    # One failed start discarded the newest survivor.
    ("repair-stopped-survivor", _strike_once(r"^(no-capacity|futile-start)")),
    # A plain repair terminated an abandoned cluster that had returned.
    ("repair-returned-member", WITHOUT_ERROR),
    ("repair-failed-only-zone", _strike_once(r"^follow-up\.offer-then-cured-members")),
    # A refusal advised a restart that is refused.
    ("repair-before-bootstrap-stopped-old-members", _strike_once(r"^follow-up\.(remedy|no-change-then)")),
    # A restore and a deletion terminated intact data without a last snapshot.
    ("restore-stopped-instances", WITHOUT_ERROR),
    ("restore-hidden-members", WITHOUT_ERROR),
    ("delete-event-rebooted-survivor", WITHOUT_ERROR),
    # One missed request let a deletion take the quorum from another owner's member.
    ("delete-event-foreign-voter", _strike_once(r"^silent-etcd")),
    # A repair did not start the first member of an unfinished recovery.
    ("repair-stopped-first-member", WITHOUT_ERROR),
    ("repair-bootstrapping-stopped-first-member", WITHOUT_ERROR),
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
