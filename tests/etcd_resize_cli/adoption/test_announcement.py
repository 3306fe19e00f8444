"""Test what ``etcd-resize adopt`` says about the history and about the CA's key."""

from __future__ import annotations

import pytest

from etcd_resize.model.maintenance.adoption import AdoptionSurvey
from etcd_resize_cli.adoption.announcement import describe_adoption
from etcd_resize_cli.cloud.cloudformation.stacks import Stack

PARAMETERS = {"ExistingTlsBucketKey": "theirs/ca", "SnapshotCopyBucket": "copies"}
STACK = Stack("etcd", "id", "UPDATE_COMPLETE", PARAMETERS, {"SnapshotsBucket": "ours"})


@pytest.mark.parametrize(
    ("mode", "retention", "expected"),
    [
        ("periodic", "30m", "older than 30m."),
        ("periodic", "10", "older than 10h."),
        ("revision", "1000", "the last 1000 revisions"),
        ("periodic", "0", "does not compact"),
        ("", "", "settings are unknown"),
    ],
)
def test_preview_says_which_history_is_discarded(mode: str, retention: str, expected: str) -> None:
    *_, history, compaction = describe_adoption(
        STACK, AdoptionSurvey((), 3, compactions=((mode, retention),))
    )
    assert "unknown" in history
    assert expected in compaction


def test_preview_names_each_place_of_the_key() -> None:
    text = "\n".join(describe_adoption(STACK, AdoptionSurvey((), 3)))
    assert "from s3://theirs/ca to s3://ours/etcd/pki/authority" in text
    assert "also copied to the bucket copies" in text
