"""Test which losses the options of a recovery accept."""

from __future__ import annotations

from dataclasses import replace

from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.records import ManagedMember, State
from etcd_resize.model.recovery.consent import RecoveryTerms
from etcd_resize.model.recovery.request import RecoveryRequest
from etcd_resize.planning.data_gate import Consent
from etcd_resize.planning.recovery.consent import build_consent

MEMBERS = tuple(
    ManagedMember(DesiredMember(Identity("etcd", f"etcd-{number}", f"10.0.0.{number}"), f"i-{number}"))
    for number in (1, 2, 3)
)


def test_confirmed_options_cover_only_the_losses_that_the_preview_has_shown() -> None:
    state = State(members=MEMBERS)
    request = RecoveryRequest("etcd", "run", give_up=("etcd-1", "etcd-2"), abandoned_instances=("i-3",))
    assert build_consent(request, state) == Consent({"i-1", "i-2"}, {"i-3"})

    confirmed = replace(request, confirmed_terms=RecoveryTerms(lost=("i-1",)))
    assert build_consent(confirmed, state) == Consent({"i-1"}, set())
