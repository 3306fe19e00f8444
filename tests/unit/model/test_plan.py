"""Test that every step of a plan can be formatted, because operators read the plan in the log."""

from __future__ import annotations

from dataclasses import MISSING, fields
from typing import Any

import pytest

from etcd_resize.errors import Refused
from etcd_resize.model.data_verdict import DataVerdict
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.membership import Member
from etcd_resize.model.plan import Step
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.planning.recovery import phases  # noqa: F401 - It defines the steps of a recovery.

IDENTITY = Identity("etcd", "etcd-2", "10.0.0.2")
SAMPLE_VALUES = {
    "str": "{a text}",
    "bool": True,
    "int": 7,
    "float": 5.0,
    "frozenset[str]": frozenset({IDENTITY.address}),
    "WaitCause": "retry",
    "Refused": Refused("{a text}", ""),
    "DataVerdict": DataVerdict(),
    "Identity": IDENTITY,
    "RestoreSnapshot": RestoreSnapshot(),
    "DesiredMember": DesiredMember(IDENTITY, "i-2"),
    "tuple[DesiredMember, ...]": (DesiredMember(IDENTITY, "i-2"),),
    "Member": Member(2, "etcd-2", (IDENTITY.peer_url,)),
}


@pytest.mark.parametrize("kind", Step.__subclasses__())
def test_step_is_formatted_with_its_values_verbatim(kind: Any) -> None:
    step = kind(*(SAMPLE_VALUES[str(field.type)] for field in fields(kind) if field.default is MISSING))
    assert "{" not in str(step).replace("{a text}", "")
    assert str(step)[0].islower()
