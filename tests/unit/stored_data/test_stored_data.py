"""Open the objects that stacks of earlier releases have stored, without git's history.

Each JSON file beside this module maps S3 keys to objects. They were copied from the buckets of the stacks that
tests/stack/compatibility/test_older_releases.py has created in the playground, so their private keys protect nothing.
The only edit is that each member's UserData is replaced by the word "removed".

- ``<release>-after-bridge.json`` has the objects after the update to 0.19, before any member was replaced. That update
  has rewritten the state and the settings. The stacks of 0.6 and later had been restored once by their own release.
- ``0.6-during-restore.json`` has the state that release 0.6 wrote while it stopped the members for a restore.
"""

from __future__ import annotations

import io
import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from etcd_resize.aws.bucket import Bucket
from etcd_resize.aws.bucket.state import deserialize_member_record
from etcd_resize.certificates import pki
from etcd_resize.certificates.authority import CertificateAuthority
from etcd_resize.certificates.issuing import ensure_function_credentials
from etcd_resize.cloudformation.properties import TlsSettings
from etcd_resize.cloudformation.stored_settings import parse_stored_settings
from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.model.records import STOPPING
from etcd_resize.planning.recovery.stored_phase import backfill_recovery_phase
from tests.support.fakes.clock import FakeClock

CAPTURED_AT = 1_799_145_600
"""A time shortly after the objects were stored, at which their certificates are valid."""


class StoredStack:
    """The captured objects of one stack, and a read-only bucket that serves them."""

    def __init__(self, name: str) -> None:
        self.objects: dict[str, Any] = json.loads(Path(__file__).with_name(f"{name}.json").read_bytes())
        self.cluster = next(iter(self.objects)).partition("/")[0]
        self.prefix = f"{self.cluster}/stacks/{self.cluster}"
        self.bucket = Bucket("bucket", client=SimpleNamespace(get_object=self._get_object))

    def _get_object(self, **request: str) -> dict[str, Any]:
        return {"Body": io.BytesIO(json.dumps(self.objects[request["Key"]]).encode()), "ETag": "1"}


@pytest.fixture(params=["0.2", "0.6", "0.16"])
def stack(request: pytest.FixtureRequest) -> StoredStack:
    return StoredStack(f"{request.param}-after-bridge")


def list_lost_values(stored: Any, rewritten: Any, path: str = "") -> list[str]:
    """Return the path of each value that is missing or different after a stored object was read and written again."""
    if isinstance(stored, dict) and isinstance(rewritten, dict):
        pairs = [(key, value, rewritten.get(key)) for key, value in stored.items()]
    elif isinstance(stored, list) and isinstance(rewritten, list | tuple) and len(stored) == len(rewritten):
        pairs = [(index, value, rewritten[index]) for index, value in enumerate(stored)]
    else:
        return [] if stored == rewritten else [path]

    return [lost for key, old, new in pairs for lost in list_lost_values(old, new, f"{path}.{key}")]


def test_state_opens_whole(stack: StoredStack) -> None:
    state, _ = stack.bucket.read_state(stack.prefix)

    assert [member.name for member in state.members] == [f"{stack.cluster}-1"]
    assert list_lost_values(stack.objects[f"{stack.prefix}/state.json"], to_dict(state)) == []


def test_settings_open_whole_and_are_valid(stack: StoredStack) -> None:
    stored = stack.bucket.read_settings(stack.prefix)
    assert stored

    settings = parse_stored_settings(dict(stored.properties))
    lost_values = list_lost_values(stack.objects[f"{stack.prefix}/settings.json"], to_dict(stored))

    assert (settings.cluster, settings.size) == (stack.cluster, 1)
    assert lost_values == [".members_before_upgrade"]  # Only a rollback to a release before 0.11 needed it.


def test_member_record_keeps_its_response_and_its_settings(stack: StoredStack) -> None:
    """A record of release 0.2 has further fields, which the update to 0.19 was the last to read."""
    (key,) = (key for key in stack.objects if "/members/" in key)
    stored = stack.objects[key]

    record = deserialize_member_record(stored, key)

    assert (record.state, record.request_id) == (stored["state"], stored["request_id"])
    assert dict(record.response) == stored["answer"]
    assert dict(record.settings) == dict(stored["settings"])


def test_certificate_authority_still_signs_for_the_stored_certificates(stack: StoredStack) -> None:
    authority = CertificateAuthority(stack.bucket, FakeClock(CAPTURED_AT), stack.cluster, TlsSettings(""))

    credentials = ensure_function_credentials(authority, renew=False)
    issued = pki.issue_peer_probe_certificate(authority.signing_ca, stack.cluster, CAPTURED_AT)

    assert credentials.certificate == stack.objects[f"{stack.cluster}/pki/function"]["certificate"]
    assert authority.has_signed(credentials.certificate)
    assert authority.has_signed(issued.certificate)


def test_finished_recovery_without_a_phase_keeps_its_origin_and_stays_finished() -> None:
    stack = StoredStack("0.6-after-bridge")

    state, _ = stack.bucket.read_state(stack.prefix)

    assert state.recovery.snapshot_uri.endswith("-r2-old6-1.db")
    assert backfill_recovery_phase(state) == state


def test_interrupted_restore_without_a_phase_can_restart_its_stopped_member() -> None:
    stack = StoredStack("0.6-during-restore")

    state = backfill_recovery_phase(stack.bucket.read_state(stack.prefix)[0])

    assert state.recovery.phase == STOPPING
    assert state.checkpoint
    assert state.checkpoint.stopped_instances == (state.members[0].instance,)
