"""The stack's bucket in memory. For unit tests."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Any

from etcd_resize.errors import Overtaken, Refused
from etcd_resize.model.issued import Clients
from etcd_resize.model.membership import Identity
from etcd_resize.model.outlook import KEEP, Survey
from etcd_resize.model.records import (
    Checked,
    Contents,
    Copied,
    KeptSettings,
    MemberRecord,
    Outages,
    Refresh,
    State,
    Stored,
)
from etcd_resize.model.specs import Restoration


@dataclass
class FakeBucket:
    """The journal, the snapshots and the vault. If ``broken`` is set, S3 answers with this error message."""

    states: dict[str, tuple[State, str]] = field(default_factory=dict)
    kept_settings: dict[str, KeptSettings] = field(default_factory=dict)
    settings_read: dict[str, KeptSettings | None] = field(default_factory=dict)
    """The settings that were read or written last. They are only replaced if no other event has changed them since."""
    members: dict[str, MemberRecord] = field(default_factory=dict)
    before: tuple[Mapping[str, Any], Mapping[str, Mapping[str, Any]]] | None = None
    """What release 0.2 wrote, see ``Journal.earlier``."""
    snapshots: list[str] = field(default_factory=list)
    stored_at: float = 1000.0
    stored: dict[str, Stored] = field(default_factory=dict)
    """The last snapshot of each cluster."""
    checks: dict[str, Checked] = field(default_factory=dict)
    copies: dict[str, Copied] = field(default_factory=dict)
    down: dict[str, Outages] = field(default_factory=dict)
    looked: dict[str, Outages] = field(default_factory=dict)
    """The outages that were read last. They are only replaced if nobody has changed them since."""
    refreshes: dict[str, Refresh] = field(default_factory=dict)
    issued: dict[str, Clients] = field(default_factory=dict)
    restarting: dict[str, float] = field(default_factory=dict)
    issued_read: dict[str, Clients | None] = field(default_factory=dict)
    members_read: dict[str, MemberRecord | None] = field(default_factory=dict)
    refreshes_read: dict[str, Refresh] = field(default_factory=dict)
    documents: dict[str, bytes] = field(default_factory=dict)
    """UserData that was too large for an answer, by its signed URL."""
    restorations: dict[str, Restoration] = field(default_factory=dict)
    """The snapshots that can be restored, by URI."""
    surveys: dict[str, Survey] = field(default_factory=dict)
    """What is in some of them, by URI."""
    archives: dict[str, bytes] = field(default_factory=dict)
    """Archives of etcd, by cluster and name."""
    brought: dict[str, bytes] = field(default_factory=dict)
    """Documents of the user, by URI."""
    key_store: dict[str, bytes] = field(default_factory=dict)
    """Keys and certificates, by cluster and name."""
    vault_reads: dict[str, bytes | None] = field(default_factory=dict)
    numbers: Iterator[int] = field(default_factory=count)
    broken: str = ""

    # --- the journal ---

    def prefixes(self) -> list[str]:
        self._answer()
        return [*self.states]

    def state(self, prefix: str) -> tuple[State, str]:
        self._answer()
        return self.states.get(prefix, (State(), ""))

    def write_state(self, prefix: str, state: State, version: str) -> str:
        if self.state(prefix)[1] != version:
            raise Overtaken("another one has written")
        written = f"v{next(self.numbers)}"
        self.states[prefix] = (state, written)
        return written

    def settings(self, prefix: str) -> KeptSettings | None:
        self._answer()
        self.settings_read[prefix] = self.kept_settings.get(prefix)
        return self.settings_read[prefix]

    def write_settings(self, prefix: str, settings: KeptSettings) -> bool:
        self._answer()
        if self.kept_settings.get(prefix) != self.settings_read.get(prefix):
            return False
        self.kept_settings[prefix] = self.settings_read[prefix] = settings
        return True

    def clients(self, prefix: str) -> Clients:
        self._answer()
        self.issued_read[prefix] = self.issued.get(prefix)
        return self.issued.get(prefix, Clients())

    def write_clients(self, prefix: str, clients: Clients) -> bool:
        self._answer()
        if self.issued.get(prefix) != self.issued_read.get(prefix):
            return False
        self.issued[prefix] = self.issued_read[prefix] = clients
        return True

    def restarts(self, prefix: str) -> float:
        self._answer()
        return self.restarting.get(prefix, 0.0)

    def write_restarts(self, prefix: str, until: float) -> bool:
        self._answer()
        self.restarting[prefix] = until
        return True

    def checked(self, prefix: str) -> Checked | None:
        self._answer()
        return self.checks.get(prefix)

    def write_checked(self, prefix: str, checked: Checked) -> None:
        self._answer()
        self.checks[prefix] = checked

    def copied(self, prefix: str, bucket: str) -> Copied:
        self._answer()
        copied = self.copies.get(prefix, Copied())
        return copied if copied.bucket == bucket else Copied(bucket)

    def write_copied(self, prefix: str, copied: Copied) -> None:
        self._answer()
        self.copies[prefix] = copied

    def outages(self, prefix: str) -> Outages:
        self._answer()
        self.looked[prefix] = self.down.get(prefix, Outages())
        return self.looked[prefix]

    def write_outages(self, prefix: str, outages: Outages) -> bool:
        self._answer()
        if self.down.get(prefix, Outages()) != self.looked.get(prefix):
            return False
        self.down[prefix] = outages
        return True

    def refresh(self, prefix: str) -> Refresh:
        self._answer()
        self.refreshes_read[prefix] = self.refreshes.get(prefix, Refresh())
        return self.refreshes_read[prefix]

    def write_refresh(self, prefix: str, refresh: Refresh) -> bool:
        self._answer()
        if self.refreshes.get(prefix, Refresh()) != self.refreshes_read.get(prefix):
            return False
        self.refreshes[prefix] = refresh
        return True

    def member(self, identity: Identity) -> MemberRecord | None:
        self._answer()
        self.members_read[str(identity)] = self.members.get(str(identity))
        return self.members_read[str(identity)]

    def add_member(self, identity: Identity, record: MemberRecord) -> bool:
        unchanged = self.members.get(str(identity)) == self.members_read.get(str(identity))
        if unchanged:
            self.record_member(identity, record)
        return unchanged

    def record_member(self, identity: Identity, record: MemberRecord) -> None:
        self._answer()
        self.members[str(identity)] = record

    def earlier(self, cluster: str) -> tuple[Mapping[str, Any], Mapping[str, Mapping[str, Any]]] | None:
        self._answer()
        return self.before

    # --- the snapshots ---

    def store(
        self,
        cluster: str,
        name: str,
        chunks: Iterable[bytes],
        version: str = "",
        contents: Contents | None = None,
    ) -> str:
        self._answer()
        size = sum(len(chunk) for chunk in chunks)
        assert size, "an empty snapshot"
        self.snapshots.append(f"{cluster}/{name}")
        self.stored[cluster] = Stored(self.snapshots[-1], size, version, contents)
        return self.snapshots[-1]

    def newest(self, cluster: str) -> tuple[float, str] | None:
        self._answer()
        return next(
            ((self.stored_at, name) for name in reversed(self.snapshots) if name in self.all_uris(cluster)),
            None,
        )

    def all_uris(self, cluster: str) -> list[str]:
        self._answer()
        return [
            name for name in self.snapshots if name.removeprefix("s3://bucket/").startswith(f"{cluster}/")
        ]

    def last(self, cluster: str) -> Stored | None:
        self._answer()
        return self.stored.get(cluster)

    def fetch(self, stored: Stored, path: str) -> None:
        raise NotImplementedError(f"{stored.uri} to {path}")

    def keep(self, identity: Identity, document: bytes) -> str:
        self._answer()
        url = f"https://bucket/{identity}?signed={next(self.numbers)}"
        self.documents[url] = document
        return url

    def document(self, uri: str, size: int) -> bytes:
        self._answer()
        if uri not in self.brought:
            raise Refused(f"cannot read {uri}: NoSuchKey", remedy="")
        return self.brought[uri][:size]

    def described(self, uri: str) -> Restoration:
        self._answer()
        if uri not in self.restorations:
            raise Refused(f"cannot read {uri}: NoSuchKey", remedy="")
        return self.restorations[uri]

    def prepared(
        self, cluster: str, uris: list[str], leases: str, *, surveys: bool
    ) -> tuple[Restoration, Survey]:
        restoration, survey = self.described(uris[0]), self.surveys.get(uris[0], Survey())
        if leases == KEEP or not survey.revoked:
            return restoration, replace(survey, revoked=0)
        without = replace(
            restoration, uri=f"s3://bucket/{cluster}/restore/revoked/{uris[0].rpartition('/')[2]}"
        )
        self.restorations[without.uri] = without
        return without, survey

    def uploads(self, cluster: str) -> str:
        return f"https://bucket/{cluster}/restore/"

    def check_writable(self, cluster: str) -> None:
        self._answer()

    def invite(self, cluster: str, name: str) -> list[tuple[str, str]]:
        return [(f"s3://bucket/{cluster}/restore/{name}.0", f"{self.uploads(cluster)}{name}.0")]

    def joined(self, uris: list[str]) -> Iterator[bytes]:
        yield self.described(uris[0]).uri.encode()

    def archived(self, cluster: str, name: str) -> str:
        self._answer()
        return f"s3://bucket/{cluster}/etcd/{name}" if f"{cluster}/{name}" in self.archives else ""

    def archive(self, cluster: str, name: str, data: bytes) -> str:
        assert not self.archived(cluster, name), "downloaded twice"
        self.archives[f"{cluster}/{name}"] = data
        return self.archived(cluster, name)

    def lend(self, uri: str) -> str:
        self._answer()
        return f"https://archive/{uri.removeprefix('s3://')}?signed={next(self.numbers)}"

    # --- the vault ---

    def read(self, cluster: str, name: str) -> bytes | None:
        key = f"{cluster}/{name}"
        self.vault_reads[key] = self.adopted(key)
        return self.vault_reads[key]

    def write(self, cluster: str, name: str, document: bytes) -> None:
        self._answer()
        self.key_store[f"{cluster}/{name}"] = document

    def replace(self, cluster: str, name: str, document: bytes) -> bool:
        key = f"{cluster}/{name}"
        if self.key_store.get(key) is not self.vault_reads.get(key):
            return False
        self.write(cluster, name, document)
        return True

    def adopted(self, where: str) -> bytes | None:
        self._answer()
        return self.key_store.get(where)

    def _answer(self) -> None:
        if self.broken:
            raise Refused(self.broken, remedy="")


@dataclass
class FakeCopyBucket:
    """The bucket in another region. If ``broken`` is set, S3 answers with this error message."""

    documents: dict[str, bytes] = field(default_factory=dict)
    """What the functions have written, by key."""
    copied: dict[str, str] = field(default_factory=dict)
    """The URI of the snapshot that was copied, by key."""
    broken: str = ""

    def check(self, account: str) -> None:
        assert account == "000000000000"
        self._answer()

    def write(self, key: str, body: bytes) -> None:
        self._answer()
        self.documents[key] = body

    def copy(self, uri: str, key: str) -> None:
        self._answer()
        self.copied[key] = uri

    def _answer(self) -> None:
        if self.broken:
            raise Refused(self.broken, remedy="")
