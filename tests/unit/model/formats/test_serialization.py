"""Test the conversion of dataclasses to and from JSON, and that release 0.6 uses the same keys."""

from __future__ import annotations

import io
import json
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, is_dataclass
from types import NoneType, SimpleNamespace
from typing import Any, Literal, get_args, get_origin, get_type_hints

import pytest

from etcd_resize.aws.bucket import Bucket
from etcd_resize.errors import MalformedRecord, Problem
from etcd_resize.model import credentials, membership, records
from etcd_resize.model.certificates.client_registry import ClientRegistry
from etcd_resize.model.formats.serialization import from_dict, json_keys, to_dict
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.probes import endpoints
from etcd_resize.model.recovery.preview import RecoveryPreview
from etcd_resize.model.recovery.request import RecoveryRequest
from etcd_resize.model.recovery.snapshots import KeyspaceSummary, SnapshotCheckResult, SnapshotCopyRecord
from etcd_resize.model.replacement import Outages, RefreshRecord


@dataclass(frozen=True)
class Inner:
    name: str
    size: int = 0


@json_keys(started_at="since")
@dataclass(frozen=True)
class Outer:
    started_at: float = 0.0
    enabled: bool = False
    inner: Inner | None = None
    items: tuple[Inner, ...] = ()
    pairs: tuple[tuple[str, float], ...] = ()
    labels: Mapping[str, str] = field(default_factory=dict)
    kind: Literal["known"] = "known"


def test_renamed_field_keeps_its_json_key() -> None:
    assert to_dict(Outer(started_at=1.5))["since"] == 1.5
    assert from_dict(Outer, {"since": 1.5, "started_at": 9.0}) == Outer(started_at=1.5)


def test_unknown_keys_are_ignored_and_missing_keys_get_defaults() -> None:
    data = {"later": [1], "inner": {"name": "a", "later": None}}
    assert from_dict(Outer, data) == Outer(inner=Inner("a"))


def test_integer_is_a_number_and_later_release_may_add_literal_values() -> None:
    record = from_dict(Outer, {"since": 3, "kind": "later"})
    assert (record.started_at, str(record.kind)) == (3, "later")


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        ({"since": "secret"}, "since must be a number, but is a string"),
        ({"since": None}, "since must be a number, but is null"),
        ({"since": True}, "since must be a number, but is a boolean"),
        ({"enabled": "secret"}, "enabled must be a boolean, but is a string"),
        ({"enabled": 0}, "enabled must be a boolean, but is an integer"),
        ({"inner": "secret"}, "inner must be an object, but is a string"),
        ({"inner": {"size": 1}}, "inner lacks the key name"),
        ({"items": "secret"}, "items must be a list, but is a string"),
        ({"items": [{"name": "a"}, {"name": "b", "size": 1.5}]}, "items[1].size must be an integer, but is a number"),
        ({"pairs": [["secret"]]}, "pairs[0] must have 2 items, but has 1"),
        ({"labels": {"a": 1}}, "labels.a must be a string, but is an integer"),
        ({"kind": 1}, "kind must be a string, but is an integer"),
        (["secret"], "the document must be an object, but is a list"),
    ],
)  # fmt: skip
def test_wrong_type_is_reported_with_its_path_and_without_its_value(data: object, expected: str) -> None:
    with pytest.raises(MalformedRecord) as raised:
        from_dict(Outer, data, "etcd/outer.json")
    assert raised.value.problem.text == f"etcd/outer.json is damaged: {expected}"


@pytest.mark.parametrize(
    "body", [b'{"cluster_id": "7"}', b'{"members": null}', b'{"cluster_id": 7', b"[]", b"null"]
)
def test_damaged_state_is_not_mistaken_for_a_new_cluster(body: bytes) -> None:
    bucket = Bucket("bucket")
    bucket.__dict__["_s3"] = SimpleNamespace(get_object=lambda **_: {"Body": io.BytesIO(body), "ETag": "1"})
    with pytest.raises(MalformedRecord, match=r"^etcd/stacks/etcd/state\.json is damaged: .*earlier version"):
        bucket.read_state("etcd/stacks/etcd")


def test_stored_properties_may_have_any_type_that_cloudformation_sends() -> None:
    """No release validates ``ServiceTimeout`` before it stores the properties."""
    stored = {"stack_id": "id", "properties": [["ServiceTimeout", 930]]}
    assert from_dict(records.StoredSettings, stored).properties == (("ServiceTimeout", 930),)


SERIALIZED_TYPES = (
    records.State,
    records.StoredSettings,
    records.MemberRecord,
    SnapshotCheckResult,
    SnapshotCopyRecord,
    KeyspaceSummary,
    Outages,
    RefreshRecord,
    ClientRegistry,
    endpoints.ClusterExamination,
    credentials.Credentials,
    credentials.User,
    InstanceStatus,
    RecoveryPreview,
    RecoveryRequest,
    Problem,
)
"""Each dataclass that is stored or sent as a whole document."""


def build_example(annotation: Any) -> Any:  # noqa: PLR0911 - Each kind of type has one return.
    """Build a value for an annotation in which no optional part and no collection is empty."""
    arguments = [argument for argument in get_args(annotation) if argument not in {Ellipsis, NoneType}]
    if annotation is membership.Alarm:
        return membership.Alarm("NOSPACE", 0x1F, "etcd-1 (1f)")
    if is_dataclass(annotation):
        hints = get_type_hints(annotation)
        return annotation(**{item.name: build_example(hints[item.name]) for item in fields(annotation)})
    if get_origin(annotation) is tuple:
        return tuple(map(build_example, arguments))
    if get_origin(annotation) is Mapping:
        return {"key": build_example(arguments[1])}
    if get_origin(annotation) is Literal:
        return arguments[0]
    if arguments:
        return build_example(arguments[0])
    return {bool: True, int: 2**63, float: 1.5, str: "text", Any: "text"}[annotation]


@pytest.mark.parametrize("record_type", SERIALIZED_TYPES, ids=lambda record_type: record_type.__name__)
def test_record_survives_a_round_trip(record_type: type) -> None:
    example = build_example(record_type)
    document = json.loads(json.dumps(to_dict(example)))
    assert from_dict(record_type, document) == example
