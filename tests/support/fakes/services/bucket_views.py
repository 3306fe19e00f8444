"""Show the objects of a ``FakeS3`` as dictionaries, through which a test inspects and changes the stored records.

A view bypasses the stores, so it also works while S3 fails. A deletion leaves no delete marker.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, MutableMapping
from functools import lru_cache
from typing import Any

from etcd_resize.aws.bucket import state as state_store
from etcd_resize.model.formats.serialization import from_dict, to_dict
from etcd_resize.model.records import MemberRecord, State
from tests.support.fakes.services.s3 import FakeS3


class DocumentView(MutableMapping[str, Any]):
    """The keys and certificates as bytes, by ``<cluster>/<name>``, or by ``<bucket>/<key>`` in another bucket."""

    _key_pattern = r"(?![^/]+/(?:stacks/|members/|cluster\.json))(.+)"
    """Matches the S3 keys of this view. Its groups make up the name of the entry."""

    def __init__(self, s3: FakeS3) -> None:
        self._s3 = s3

    def __getitem__(self, name: str) -> Any:
        return self._s3.objects[self._build_key(name)]

    def __setitem__(self, name: str, body: Any) -> None:
        self._s3.objects[self._build_key(name)] = body

    def __delitem__(self, name: str) -> None:
        del self._s3.objects[self._build_key(name)]

    def __iter__(self) -> Iterator[str]:
        matches = map(re.compile(self._key_pattern).fullmatch, [*self._s3.objects])
        return ("".join(match.groups()) for match in matches if match)

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __repr__(self) -> str:
        return repr(dict(self))

    def copy(self) -> dict[str, Any]:
        """Return the current entries as a dictionary that later writes do not change."""
        return dict(self)

    def _build_key(self, name: str) -> str:
        return name


class RecordView(DocumentView):
    """The records of one type, by the prefix of their stack."""

    def __init__(self, s3: FakeS3, object_name: str, record_type: type) -> None:
        super().__init__(s3)
        self._object_name, self._record_type = object_name, record_type
        self._key_pattern = f"(.+)/{re.escape(object_name)}"

    def __getitem__(self, prefix: str) -> Any:
        return _deserialize_record(self._record_type, super().__getitem__(prefix), self._build_key(prefix))

    def __setitem__(self, prefix: str, record: Any) -> None:
        super().__setitem__(prefix, state_store._dump_json(to_dict(record)))

    def _build_key(self, name: str) -> str:
        return f"{name}/{self._object_name}"


class StateView(RecordView):
    """The state of each stack with its version. An assignment ignores the version, because S3 chooses the ETag."""

    def __init__(self, s3: FakeS3) -> None:
        super().__init__(s3, "state.json", State)

    def __getitem__(self, prefix: str) -> tuple[State, str]:
        return super().__getitem__(prefix), self._s3.compute_etag(self._build_key(prefix))

    def __setitem__(self, prefix: str, state_and_version: tuple[State, str]) -> None:
        super().__setitem__(prefix, state_and_version[0])


class MemberView(DocumentView):
    """The records of the members, by ``<cluster>/<name>@<address>``."""

    _key_pattern = r"([^/]+/)members/(.+)\.json"

    def __getitem__(self, identity: str) -> MemberRecord:
        return state_store.deserialize_member_record(
            json.loads(super().__getitem__(identity)), self._build_key(identity)
        )

    def __setitem__(self, identity: str, record: MemberRecord) -> None:
        super().__setitem__(identity, state_store._dump_json(state_store.serialize_member_record(record)))

    def _build_key(self, name: str) -> str:
        return f"{name.replace('/', '/members/', 1)}.json"


@lru_cache(256)
def _deserialize_record(record_type: type, body: bytes, key: str) -> Any:
    """Deserialize a stored record. The result can be cached, because records are frozen."""
    return from_dict(record_type, json.loads(body), key)
