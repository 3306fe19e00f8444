"""Decide whether a recovery or a deletion may discard a member's data, or pass over a snapshot.

``judge_data`` is the only function that permits either. It knows three kinds of reasons:

1. The data is saved, or is known to be no newer than what is kept.
2. The data is proved to be gone or damaged.
3. The user has given the data up.

Silence, a stopped instance, a failed start and an error's code are no reasons. The callers only collect facts, and
must leave a field at its default unless they have evidence for it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from etcd_resize.model.data_verdict import (
    DAMAGED,
    GIVEN_UP,
    GONE,
    NO_NEWER,
    SAVED,
    DataVerdict,
    Reason,
    Release,
)


@dataclass(frozen=True)
class DataCopy:
    """What is known about the data of one instance or one snapshot, which an operation would not keep."""

    key: str
    """The ID of the instance, or the URI of the snapshot."""
    member: str = ""
    """The name of the instance's member, or empty for a snapshot."""
    revision: int = 0
    """The revision of the data, or 0 if it is unknown."""
    is_revision_lower_bound: bool = False
    """Whether the data may have writes after ``revision``, for example in a log that etcd has not applied."""
    is_diverged: bool = False
    """Whether the data may belong to another history than the kept data, so that their revisions do not compare."""
    is_saved: bool = False
    """Whether a snapshot that never expires has this very data."""
    is_gone: bool = False
    """Whether EC2 has terminated the instance, or its agent reports that there is no data."""
    is_damaged: bool = False
    is_out_of_reach: bool = False
    """Whether the instance is silent, and EC2 has not stopped it. Only then does ``--abandon`` give up its data."""
    earlier_release: Release | None = None
    """The stored verdict of an earlier step about this data, if the instance has received no other data since."""
    problem: str = ""
    """Why the data cannot be read or saved. This and ``remedy`` only serve the message."""
    remedy: str = ""

    @property
    def name(self) -> str:
        """Return the name by which ``--give-up`` knows the data."""
        return self.member or self.key

    @property
    def label(self) -> str:
        """Return the name of the data for use in a message."""
        return f"the member {self.member}" if self.member else f"the snapshot {self.key}"


@dataclass(frozen=True)
class KeptData:
    """The newest data that outlasts the operation, in the new cluster or in the bucket. The default keeps nothing."""

    revision: int = 0
    is_from_quorum: bool = False
    """Whether a quorum has provided the data. It then covers every member that has not diverged, even a silent one."""
    is_permanent: bool = False
    """Whether the data is in a snapshot that never expires, so that what it covers counts as saved for good."""


@dataclass(frozen=True)
class Consent:
    """The losses that the user has accepted. ``--yes`` accepts none."""

    given_up: Collection[str] = ()
    """The instance IDs and the snapshot URIs of ``--give-up``."""
    abandoned: Collection[str] = ()
    """The instance IDs of ``--abandon``."""
    gives_up_everything: bool = False
    """Whether the user has passed ``--without-snapshot``."""


@dataclass(frozen=True)
class DataJudgement:
    """The answer of the gate."""

    verdict: DataVerdict
    blocking: tuple[DataCopy, ...] = ()
    """The data for whose loss there is no reason. The operation may go on only if this is empty."""

    def __str__(self) -> str:
        released = (f"{release.key} is {release.reason}" for release in self.verdict.releases)
        blocking = (f"{copy.key} must be kept" for copy in self.blocking)
        return "judge the data: " + ("; ".join((*released, *blocking)) or "none is discarded")


def judge_data(copies: Iterable[DataCopy], kept: KeptData, consent: Consent) -> DataJudgement:
    """Return the reason for which each of these copies may be discarded, and the copies for which there is none."""
    releases = []
    blocking = []
    for copy in copies:
        if reason := _find_reason(copy, kept, consent):
            releases.append(Release(copy.key, reason, _get_final_revision(copy)))
        else:
            blocking.append(copy)

    return DataJudgement(DataVerdict(tuple(releases)), tuple(blocking))


def _find_reason(copy: DataCopy, kept: KeptData, consent: Consent) -> Reason | None:
    """Return why a copy may be discarded. The user's consent comes last, so that it marks only real losses."""
    if copy.is_gone:
        return GONE
    is_covered_by_quorum = kept.is_from_quorum and not copy.is_diverged
    if copy.is_saved or is_covered_by_quorum:
        return SAVED
    if not copy.is_diverged and 0 < _get_final_revision(copy) <= kept.revision:
        return SAVED if kept.is_permanent else NO_NEWER
    if copy.is_damaged:
        return DAMAGED

    if copy.earlier_release and _still_holds(copy.earlier_release, copy):
        return copy.earlier_release.reason

    is_abandoned = copy.is_out_of_reach and copy.key in consent.abandoned
    is_given_up = consent.gives_up_everything or copy.key in consent.given_up
    return GIVEN_UP if is_given_up or is_abandoned else None


def _still_holds(release: Release, copy: DataCopy) -> bool:
    """Return whether a stored verdict stands. A comparison does not, because the kept data may have been lost since."""
    has_taken_writes = 0 < release.revision < copy.revision
    return release.reason != NO_NEWER and not has_taken_writes


def _get_final_revision(copy: DataCopy) -> int:
    """Return the highest revision that a copy can have, or 0. A silent instance still has the one that was stored."""
    if copy.is_revision_lower_bound:
        return 0
    if copy.revision or not copy.earlier_release:
        return copy.revision
    return copy.earlier_release.revision
