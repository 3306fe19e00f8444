"""Read and write the stored state: the JSON records of a stack and of its members."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from etcd_resize.aws.bucket.objects import CONFLICT_ATTEMPTS, ObjectStore, is_precondition_failure
from etcd_resize.errors import RETRY_LATER_REMEDY, MalformedRecord, Overtaken, Refused
from etcd_resize.model.certificates.client_registry import ClientRegistry
from etcd_resize.model.dns import PublicationRecord
from etcd_resize.model.forced_deletion import ForcedDeletion
from etcd_resize.model.formats.serialization import from_dict, parse_json_object, to_dict
from etcd_resize.model.health.history import PLANNED_RESTARTS_OBJECT_NAME, HealthHistory, PlannedRestarts
from etcd_resize.model.identity import Identity
from etcd_resize.model.records import MemberRecord, State, StoredSettings, get_member_record_key
from etcd_resize.model.recovery.snapshots import SnapshotCheckResult, SnapshotCopyRecord
from etcd_resize.model.replacement import Outages, RefreshRecord
from etcd_resize.model.restart_lock import RESTART_LOCK_OBJECT_NAME, RestartLock

_T = TypeVar("_T")


class StateStore(ObjectStore):
    """The stored state, as JSON objects in ``<cluster>/stacks/<stack name>/`` and ``<cluster>/members/``."""

    def list_stack_prefixes(self, *, include_missing_state: bool = False) -> list[str]:
        """Return the S3 key prefix of each stack that has a ``state.json`` in the bucket.

        Only the ``stacks`` folders are listed, because a cluster can have many snapshots.

        By default, a stack whose state was deleted is omitted. That is harmless for certificates, which are renewed
        two years before they expire. With ``include_missing_state``, any other object of the stack suffices.
        """
        folders = self._list_objects("", "CommonPrefixes", Delimiter="/")
        keys = [
            entry["Key"] for cluster in folders for entry in self._list_objects(f"{cluster['Prefix']}stacks/")
        ]
        if include_missing_state:
            return sorted({"/".join(key.split("/")[:3]) for key in keys})
        return [key.removesuffix("/state.json") for key in keys if key.endswith("/state.json")]

    def read_state(self, prefix: str) -> tuple[State, str]:
        """Return the stored state and its version, which is S3's ETag.

        If there is no stored state, the result is an empty state and an empty version.
        """
        key = f"{prefix}/state.json"
        stored = self._read_json(key)
        return (from_dict(State, stored, key) if stored else State()), self._etags[key]

    def write_state(self, prefix: str, state: State, version: str) -> str:
        """Replace the state if it still has this ``version``, and return the new version.

        Raises Overtaken, and writes nothing, if another event has written the state first.

        If a response of S3 is lost, boto3 repeats the write, and S3 rejects the repetition because the first write
        has changed the object. So after a rejection, the object is read again. If it has the intended content, the
        write has succeeded.
        """
        key = f"{prefix}/state.json"
        body = _dump_json(to_dict(state))
        condition = {"IfMatch": version} if version else {"IfNoneMatch": "*"}
        try:
            return str(self._put_object(key, body, **condition)["ETag"])
        except Refused as error:
            if not is_precondition_failure(error):
                raise
            if self._get_object(key) == body:
                return self._etags[key]
            raise Overtaken(f"{key} was written by a later event") from error

    def read_settings(self, prefix: str) -> StoredSettings | None:
        """Return the stack's stored settings, or None if there are none."""
        return self._read_record(StoredSettings, f"{prefix}/settings.json")

    def write_settings(self, prefix: str, stored: StoredSettings) -> bool:
        """Replace the settings. Returns False if another writer has changed them since ``read_settings``."""
        return self._replace_if_unchanged(f"{prefix}/settings.json", _dump_json(to_dict(stored)))

    def read_snapshot_check_result(self, prefix: str) -> SnapshotCheckResult | None:
        """Return the result of the last check of a snapshot, or None if there was none.

        Raises Missing if the result was deleted.
        """
        return self._read_record(SnapshotCheckResult, f"{prefix}/checked.json", fail_if_deleted=True)

    def write_snapshot_check_result(self, prefix: str, result: SnapshotCheckResult) -> None:
        """Store the result of the check of a snapshot, unless a later check has overtaken it."""
        self._update_record(
            SnapshotCheckResult,
            f"{prefix}/checked.json",
            lambda stored: stored if stored and stored.has_overtaken(result) else result,
        )

    def read_offsite_copy_status(self, prefix: str, bucket: str) -> SnapshotCopyRecord:
        """Return the outcome of the last attempt to copy a snapshot to the offsite bucket named ``bucket``.

        The status is empty if the last copy went to a different bucket.
        """
        copied = self._read_record(SnapshotCopyRecord, f"{prefix}/copied.json")
        return copied if copied and copied.bucket == bucket else SnapshotCopyRecord(bucket)

    def record_offsite_copy_attempt(self, prefix: str, bucket: str, started_at: float, problem: str) -> None:
        """Store the outcome of an attempt to copy a snapshot to the offsite bucket. ``problem`` is empty on success."""
        self._update_record(
            SnapshotCopyRecord,
            f"{prefix}/copied.json",
            lambda stored: (stored or SnapshotCopyRecord()).with_attempt(bucket, started_at, problem),
        )

    def read_member_outages(self, prefix: str) -> Outages:
        """Return the members that were unhealthy at the last health check.

        If the object was deleted, the outage times of the members that are down start again.
        """
        return self._read_record(Outages, f"{prefix}/outages.json") or Outages()

    def write_member_outages(self, prefix: str, outages: Outages) -> bool:
        """Store which members are unhealthy, and return False if another writer has changed the record.

        Call ``read_member_outages`` first, because the write is conditional on the version that was read.
        """
        return self._replace_if_unchanged(f"{prefix}/outages.json", _dump_json(to_dict(outages)))

    def read_health_history(self, prefix: str) -> HealthHistory:
        """Return what the last health checks have recorded. The history is empty if the object does not exist."""
        return self._read_record(HealthHistory, f"{prefix}/history.json") or HealthHistory()

    def write_health_history(self, prefix: str, history: HealthHistory) -> bool:
        """Store the history for the next health check.

        Returns False, and writes nothing, if another check has changed the history since it was read.
        """
        return self._replace_if_unchanged(f"{prefix}/history.json", _dump_json(to_dict(history)))

    def read_planned_restarts(self, prefix: str) -> PlannedRestarts:
        """Return when the stack has last restarted each member. The record is empty if the object does not exist."""
        return (
            self._read_record(PlannedRestarts, f"{prefix}/{PLANNED_RESTARTS_OBJECT_NAME}")
            or PlannedRestarts()
        )

    def write_planned_restarts(self, prefix: str, restarts: PlannedRestarts) -> None:
        """Store when the stack has last restarted each member.

        The write is unconditional, because a lost entry only makes the health check count one more dropout.
        """
        self._put_object(f"{prefix}/{PLANNED_RESTARTS_OBJECT_NAME}", _dump_json(to_dict(restarts)))

    def read_forced_deletion(self, prefix: str) -> ForcedDeletion:
        """Return when a user has last confirmed ``--without-snapshot``. The record is empty if nobody has."""
        return self._read_record(ForcedDeletion, f"{prefix}/forced-deletion.json") or ForcedDeletion()

    def write_forced_deletion(self, prefix: str, deletion: ForcedDeletion) -> None:
        """Store that a user has confirmed ``--without-snapshot``. Only the command writes this record."""
        self._put_object(f"{prefix}/forced-deletion.json", _dump_json(to_dict(deletion)))

    def read_publication(self, prefix: str) -> PublicationRecord:
        """Return the outcome of the last attempt to publish the voters' addresses in DNS."""
        return self._read_record(PublicationRecord, f"{prefix}/dns.json") or PublicationRecord()

    def write_publication(self, prefix: str, publication: PublicationRecord) -> bool:
        """Store the outcome of an attempt to publish the voters' addresses in DNS.

        Returns False, and writes nothing, if another writer has changed the record since it was read.
        """
        return self._replace_if_unchanged(f"{prefix}/dns.json", _dump_json(to_dict(publication)))

    def read_last_instance_refresh(self, prefix: str) -> RefreshRecord:
        """Return the record of the last automatic replacement of all members. Raises Missing if it was deleted."""
        return (
            self._read_record(RefreshRecord, f"{prefix}/refresh.json", fail_if_deleted=True)
            or RefreshRecord()
        )

    def write_last_instance_refresh(self, prefix: str, refresh: RefreshRecord) -> bool:
        """Store the record of the last automatic replacement of all members.

        Returns False, and writes nothing, if another writer has changed the record since it was read.
        """
        return self._replace_if_unchanged(f"{prefix}/refresh.json", _dump_json(to_dict(refresh)))

    def read_client_certificate_registry(self, prefix: str) -> ClientRegistry:
        """Return the record of the client certificates that the stack has issued. Raises Missing if it was deleted."""
        return (
            self._read_record(ClientRegistry, f"{prefix}/clients.json", fail_if_deleted=True)
            or ClientRegistry()
        )

    def write_client_certificate_registry(self, prefix: str, clients: ClientRegistry) -> bool:
        """Store the registry of client certificates.

        Returns False, and writes nothing, if another writer has changed the registry since it was read.
        """
        return self._replace_if_unchanged(f"{prefix}/clients.json", _dump_json(to_dict(clients)))

    def read_restart_lock(self, prefix: str) -> RestartLock:
        """Return the lock for disruptive steps. It is free if the object does not exist."""
        return self._read_record(RestartLock, f"{prefix}/{RESTART_LOCK_OBJECT_NAME}") or RestartLock()

    def write_restart_lock(self, prefix: str, lock: RestartLock) -> bool:
        """Store the lock for disruptive steps.

        Returns False, and writes nothing, if another writer has changed the lock since it was read.
        """
        return self._replace_if_unchanged(f"{prefix}/{RESTART_LOCK_OBJECT_NAME}", _dump_json(to_dict(lock)))

    def read_member_record(self, identity: Identity) -> MemberRecord | None:
        """Return the stored UserData and launch settings of a member, or None if the member has no record."""
        key = get_member_record_key(identity)
        stored = self._read_json(key)
        return deserialize_member_record(stored, key) if stored else None

    def write_member_record_if_unchanged(self, identity: Identity, record: MemberRecord) -> bool:
        """Write the member's record, unless another writer has changed the stored record since it was read.

        Returns whether the record was written.
        """
        body = _dump_json(serialize_member_record(record))
        return self._replace_if_unchanged(get_member_record_key(identity), body)

    def _update_record(self, record_type: type[_T], key: str, update: Callable[[_T | None], _T]) -> None:
        """Replace a record with the result of ``update``, and start again if another writer has changed it meanwhile.

        ``update`` receives None if the record is missing or damaged. Raises Refused if every attempt conflicts.
        """
        for _ in range(CONFLICT_ATTEMPTS):
            try:
                stored = self._read_record(record_type, key)
            except MalformedRecord:
                stored = None
            if self._replace_if_unchanged(key, _dump_json(to_dict(update(stored)))):
                return
        raise Refused(f"other writers keep changing {key}", RETRY_LATER_REMEDY)

    def _read_record(self, record_type: type[_T], key: str, *, fail_if_deleted: bool = False) -> _T | None:
        """Read a JSON object and deserialize it as ``record_type``, or return None if it does not exist."""
        stored = self._read_json(key, fail_if_deleted=fail_if_deleted)
        return from_dict(record_type, stored, key) if stored else None

    def _read_json(self, key: str, *, fail_if_deleted: bool = False) -> dict[str, Any] | None:
        body = self._get_object(key, fail_if_deleted=fail_if_deleted)
        return parse_json_object(body, key) if body is not None else None


def serialize_member_record(record: MemberRecord) -> dict[str, Any]:
    """Convert a member's record into the JSON object that S3 stores.

    The response attributes become a JSON object, which is the stored form of every release.
    """
    return {**to_dict(record), "answer": dict(record.response)}


def deserialize_member_record(stored: Mapping[str, Any], key: str) -> MemberRecord:
    """Convert the JSON object with this S3 key into a member's record."""
    if isinstance(stored.get("answer"), dict):
        stored = {**stored, "answer": list(stored["answer"].items())}
    return from_dict(MemberRecord, stored, key)


def _dump_json(record: Mapping[str, object]) -> bytes:
    return json.dumps(record, indent=1, sort_keys=True).encode()
