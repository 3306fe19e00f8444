"""Test the one function that permits discarding data."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.model.data_verdict import DAMAGED, GIVEN_UP, GONE, NO_NEWER, SAVED, Waiver
from etcd_resize.planning.data_gate import Consent, DataCopy, KeptData, judge_data

SILENT = DataCopy("i-1", "etcd-1", problem="it does not answer")
KEPT = KeptData(100)
FROM_QUORUM = KeptData(100, is_from_quorum=True)
NO_CONSENT = Consent()


def find_reason(copy: DataCopy, kept: KeptData = KEPT, consent: Consent = NO_CONSENT) -> str | None:
    judgement = judge_data([copy], kept, consent)
    waiver = judgement.verdict.find_waiver(copy.key)
    assert judgement.blocking == (() if waiver else (copy,))
    return waiver.reason if waiver else None


@pytest.mark.parametrize(
    ("copy", "reason"),
    [
        (SILENT, None),
        (replace(SILENT, is_out_of_reach=True), None),
        (replace(SILENT, revision=101), None),
        (replace(SILENT, revision=100), NO_NEWER),
        (replace(SILENT, revision=99, is_diverged=True), None),
        (replace(SILENT, revision=101, is_diverged=True, is_saved=True), SAVED),
        (replace(SILENT, is_gone=True), GONE),
        (replace(SILENT, revision=101, is_damaged=True), DAMAGED),
    ],
)
def test_only_evidence_releases_data(copy: DataCopy, reason: str | None) -> None:
    assert find_reason(copy) == reason


GIVEN_UP_EARLIER = replace(SILENT, earlier_waiver=Waiver("i-1", GIVEN_UP, 90))


@pytest.mark.parametrize(
    ("copy", "kept", "reason"),
    [
        (replace(GIVEN_UP_EARLIER, may_have_later_writes=True), KEPT, None),
        (replace(GIVEN_UP_EARLIER, may_have_later_writes=True, revision=100), KEPT, NO_NEWER),
        (replace(SILENT, may_have_later_writes=True), FROM_QUORUM, None),
        (replace(SILENT, is_diverged=True, is_revision_lower_bound=True), KeptData(100, key="i-1"), NO_NEWER),
        (replace(SILENT, revision=99), KeptData(100, key="i-2", is_diverged=True), None),
        (SILENT, KeptData(has_early_snapshot=True), SAVED),
        (replace(SILENT, is_diverged=True), KeptData(has_early_snapshot=True), None),
        (replace(SILENT, may_have_later_writes=True), KeptData(has_early_snapshot=True), None),
        (replace(SILENT, is_no_member=True, is_stopped=True), KeptData(), NO_NEWER),
        (replace(SILENT, is_unused_or_shared=True), KeptData(), NO_NEWER),
        (replace(SILENT, is_unused_or_shared=True, is_stopped=True), KeptData(), None),
        (replace(SILENT, current_waiver=Waiver("i-1", NO_NEWER)), KeptData(), NO_NEWER),
    ],
)
def test_named_facts_decide(copy: DataCopy, kept: KeptData, reason: str | None) -> None:
    assert find_reason(copy, kept) == reason


def test_unknown_revision_is_not_older_than_nothing() -> None:
    assert find_reason(SILENT, KeptData()) is None


def test_quorum_covers_a_silent_member_unless_it_has_diverged() -> None:
    assert find_reason(SILENT, FROM_QUORUM) == SAVED
    assert find_reason(replace(SILENT, is_diverged=True), FROM_QUORUM) is None


def test_consent_names_instances_and_not_members() -> None:
    assert find_reason(SILENT, consent=Consent(["i-1"])) == GIVEN_UP
    assert find_reason(SILENT, consent=Consent(["etcd-1", "i-2"])) is None
    assert find_reason(SILENT, consent=Consent(gives_up_everything=True)) == GIVEN_UP


def test_data_that_is_no_newer_does_not_count_as_a_loss() -> None:
    assert find_reason(replace(SILENT, revision=100), consent=Consent(["i-1"])) == NO_NEWER


def test_abandoning_holds_only_while_the_instance_is_out_of_reach() -> None:
    consent = Consent(abandoned=["i-1"])
    assert find_reason(replace(SILENT, is_out_of_reach=True), consent=consent) == GIVEN_UP
    assert find_reason(SILENT, consent=consent) is None


def test_stored_verdict_stands_but_a_stored_comparison_is_repeated() -> None:
    assert find_reason(replace(SILENT, earlier_waiver=Waiver("i-1", GIVEN_UP))) == GIVEN_UP

    compared = replace(SILENT, earlier_waiver=Waiver("i-1", NO_NEWER, 100))
    assert find_reason(compared) == NO_NEWER
    assert find_reason(compared, KeptData(99)) is None
    assert find_reason(replace(compared, revision=101)) is None


def test_stored_consent_holds_only_for_data_as_new_as_the_chosen_member() -> None:
    consent = Consent(given_up=("i-1",))
    (for_member,) = judge_data([SILENT], KeptData(100, key="i-2"), consent).verdict.waivers
    (for_snapshot,) = judge_data([SILENT], KeptData(100), consent).verdict.waivers

    assert find_reason(replace(SILENT, earlier_waiver=for_member), KeptData(100)) == GIVEN_UP
    assert find_reason(replace(SILENT, earlier_waiver=for_member), KeptData(99)) is None
    assert find_reason(replace(SILENT, earlier_waiver=for_snapshot), KeptData()) == GIVEN_UP


def test_stored_verdict_does_not_cover_later_writes() -> None:
    saved = replace(SILENT, earlier_waiver=Waiver("i-1", SAVED, 150))
    assert find_reason(replace(saved, revision=150)) == SAVED
    assert find_reason(replace(saved, revision=151)) is None


def test_judgement_can_be_printed() -> None:
    judgement = judge_data([SILENT, DataCopy("i-2", "etcd-2", is_gone=True)], KEPT, NO_CONSENT)
    assert str(judgement) == "judge the data: i-2 is gone; i-1 must be kept"
