"""The S3 bucket of a stack: stored state, snapshots, keys and certificates.

The functions delete none of its objects, and replace an object only as they have read it: by a
conditional write, which S3 decides. If it comes too late, nothing is written.
"""

from __future__ import annotations

import hashlib
import io
import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from functools import cached_property
from http import HTTPStatus
from operator import itemgetter
from typing import Any, TypeVar

import boto3
from boto3.s3.transfer import TransferConfig
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws import CONFIG, code, entries, refusing
from etcd_resize.errors import Missing, Overtaken, Refused
from etcd_resize.model.issued import Clients
from etcd_resize.model.membership import Identity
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
from etcd_resize.model.serialization import from_dict, parse_json_object, to_dict

_REGIONAL = Config(
    signature_version="s3v4", s3={"addressing_style": "virtual", "us_east_1_regional_endpoint": "regional"}
)
"""Without this, a presigned URL names the global host, and a subnet that has only an endpoint for S3 does not reach
that."""
CONFLICT_TRIES, CONFLICT_PAUSE = 20, 0.5
"""The attempts of a write that conflicts with another one, and the seconds between them."""

_T = TypeVar("_T")


class Objects:
    """The objects of a bucket. Every method raises Refused if S3 does."""

    def __init__(self, name: str, kms_key: str = "") -> None:
        """``name`` of the bucket; ``kms_key`` encrypts the keys in it, else the bucket's own encryption does."""
        self._name = name
        self._kms_key = kms_key
        self._etags: dict[str, str] = {}
        """The ETag of each object when it was read or written last, by key; empty if there was none."""

    @cached_property
    def _s3(self) -> Any:
        client = boto3.client("s3", config=CONFIG.merge(_REGIONAL))
        client.meta.events.register("needs-retry.s3.PutObject", _retry_conflict)
        return client

    def _get(self, key: str, *, stays: bool = False) -> bytes | None:
        """The object, or None. Raises Missing for one that ``stays``, if it was there.

        The functions delete nothing, so a delete marker is from somebody else.
        """
        with self._calling(f"read {key}"):
            try:
                response = self._s3.get_object(Bucket=self._name, Key=key)
            except self._s3.exceptions.NoSuchKey as missing:
                headers = missing.response["ResponseMetadata"].get("HTTPHeaders", {})
                if stays and headers.get("x-amz-delete-marker") == "true":
                    raise Missing(key) from missing
                self._etags[key] = ""
                return None
            self._etags[key] = response["ETag"]
            return bytes(response["Body"].read())

    def _put(self, key: str, body: bytes, **condition: str) -> Any:
        """Write an object. Raises Missing if an object that was to be replaced is deleted."""
        try:
            with self._calling(f"write {key}"):
                written = self._s3.put_object(
                    Bucket=self._name, Key=key, Body=body, ContentType="application/json", **condition
                )
        except Refused as refused:
            if code(refused) == "NoSuchKey":
                raise Missing(key) from refused
            raise
        self._etags[key] = written["ETag"]
        return written

    def _replace(self, key: str, body: bytes) -> bool:
        """Replace the object that was read before; False if somebody else has changed it since, see ``write_state``."""
        written = self._unless_overtaken(key, lambda condition: self._put(key, body, **condition))
        return written or self._get(key) == body

    def _unless_overtaken(self, key: str, write: Callable[[Mapping[str, str]], None]) -> bool:
        """Whether ``write`` has replaced the object as it was read last. It gets the condition for S3."""
        etag = self._etags.get(key)
        try:
            write({"IfMatch": etag} if etag else {"IfNoneMatch": "*"})
        except Refused as refused:
            if overtaken(refused):
                return False
            raise
        return True

    def _list(self, prefix: str, key: str = "Contents", **more: str) -> list[dict[str, Any]]:
        with self._calling(f"list {prefix}"):
            return [*entries(self._s3, "list_objects_v2", key, Bucket=self._name, Prefix=prefix, **more)]

    def _calling(self, action: str) -> AbstractContextManager[None]:
        remedy = "correct the policy of this bucket, or try again later"
        return refusing(f"{action} in the bucket {self._name}", remedy)


def _retry_conflict(attempts: int, response: tuple[Any, Any] | None, **_: object) -> float | None:
    """The pause before boto3 retries the write; None for no retry.

    S3 answers 409 if concurrent requests for an object conflict. It has not evaluated the condition then, and a retry
    tells whether the object has changed (https://docs.aws.amazon.com/AmazonS3/latest/userguide/conditional-writes.html).
    """
    conflicts = response is not None and response[0].status_code == HTTPStatus.CONFLICT
    return CONFLICT_PAUSE if conflicts and attempts < CONFLICT_TRIES else None


def overtaken(refused: Refused) -> bool:
    """Whether a conditional write came too late."""
    return code(refused) == "PreconditionFailed"


class StateStore(Objects):
    """The stored state: JSON in ``<cluster>/stacks/<stack name>/`` and ``<cluster>/members/``."""

    def prefixes(self) -> list[str]:
        """The folders of all stacks that have a state.

        It lists only the folders ``stacks``, because a cluster can have many snapshots.

        A stack whose state was deleted is left out. Certificates are renewed two years before they expire, and the
        health report fails within a minute.
        """
        folders = self._list("", "CommonPrefixes", Delimiter="/")
        keys = [entry["Key"] for cluster in folders for entry in self._list(f"{cluster['Prefix']}stacks/")]
        return [key.removesuffix("/state.json") for key in keys if key.endswith("/state.json")]

    def state(self, prefix: str) -> tuple[State, str]:
        """The last state of the cluster, and its version. If there is none, a new state and an empty version.

        The version is S3's ETag.
        """
        key = f"{prefix}/state.json"
        stored = self._read(key)
        return (from_dict(State, stored, key) if stored else State()), self._etags[key]

    def write_state(self, prefix: str, state: State, version: str) -> str:
        """Replace that version; the new version. Raises Overtaken, and writes nothing, if there is a later one.

        S3 decides who was first.

        If an answer of S3 is lost, boto3 writes again, and S3 refuses that, because the first write has changed the
        object. So after a refusal, the object is read. If it is what was to be written, all is well.
        """
        key, body = f"{prefix}/state.json", _json(to_dict(state))
        condition = {"IfMatch": version} if version else {"IfNoneMatch": "*"}
        try:
            return str(self._put(key, body, **condition)["ETag"])
        except Refused as refused:
            if not overtaken(refused):
                raise
            if self._get(key) == body:
                return self._etags[key]
            raise Overtaken(f"{key} was written by a later event") from refused

    def settings(self, prefix: str) -> KeptSettings | None:
        """The stack's settings, or None."""
        return self._record(KeptSettings, f"{prefix}/settings.json")

    def write_settings(self, prefix: str, stored: KeptSettings) -> bool:
        """Replace them; False if somebody else has changed them since ``settings`` read them."""
        return self._replace(f"{prefix}/settings.json", _json(to_dict(stored)))

    def checked(self, prefix: str) -> Checked | None:
        """The result of the last check of a snapshot, or None."""
        return self._record(Checked, f"{prefix}/checked.json", stays=True)

    def write_checked(self, prefix: str, checked: Checked) -> None:
        """Replace it."""
        self._put(f"{prefix}/checked.json", _json(to_dict(checked)))

    def copied(self, prefix: str, bucket: str) -> Copied:
        """The newest copy in this other bucket. It says nothing if the last one is in a bucket of before."""
        copied = self._record(Copied, f"{prefix}/copied.json")
        return copied if copied and copied.bucket == bucket else Copied(bucket)

    def write_copied(self, prefix: str, copied: Copied) -> None:
        """Replace it."""
        self._put(f"{prefix}/copied.json", _json(to_dict(copied)))

    def outages(self, prefix: str) -> Outages:
        """The members that were not healthy at the last look.

        If somebody has deleted them, the times of the members that are down start again.
        """
        return self._record(Outages, f"{prefix}/outages.json") or Outages()

    def write_outages(self, prefix: str, outages: Outages) -> bool:
        """Replace them; False if somebody else has changed them since ``outages`` read them."""
        return self._replace(f"{prefix}/outages.json", _json(to_dict(outages)))

    def refresh(self, prefix: str) -> Refresh:
        """The last time that the stack replaced all its members by itself. Raises Missing if that was deleted."""
        return self._record(Refresh, f"{prefix}/refresh.json", stays=True) or Refresh()

    def write_refresh(self, prefix: str, refresh: Refresh) -> bool:
        """Replace it; False if somebody else has changed it since ``refresh`` read it."""
        return self._replace(f"{prefix}/refresh.json", _json(to_dict(refresh)))

    def clients(self, prefix: str) -> Clients:
        """The client certificates that the stack has issued. Raises Missing if the record was deleted."""
        return self._record(Clients, f"{prefix}/clients.json", stays=True) or Clients()

    def write_clients(self, prefix: str, clients: Clients) -> bool:
        """Replace them; False if somebody else has changed them since ``clients`` read them."""
        return self._replace(f"{prefix}/clients.json", _json(to_dict(clients)))

    def restarts(self, prefix: str) -> float:
        """Until when a function may be restarting members, in seconds since the epoch."""
        return float((self._read(f"{prefix}/restarts.json") or {}).get("until", 0.0))

    def write_restarts(self, prefix: str, until: float) -> bool:
        """Replace it; False if somebody else has changed it since ``restarts`` read it."""
        return self._replace(f"{prefix}/restarts.json", _json({"until": until}))

    def member(self, identity: Identity) -> MemberRecord | None:
        """What was answered for the member, or None."""
        stored = self._read(record_key(identity))
        if not stored:
            return None
        if isinstance(stored.get("answer"), dict):  # The response is stored as an object, not as pairs.
            stored["answer"] = [*stored["answer"].items()]
        return from_dict(MemberRecord, stored, record_key(identity))

    def record_member(self, identity: Identity, record: MemberRecord) -> None:
        """Replace the member's record."""
        self._put(record_key(identity), record_json(record))

    def add_member(self, identity: Identity, record: MemberRecord) -> bool:
        """The same, but False, and nothing is written, if somebody else has written one since ``member`` read it."""
        return self._replace(record_key(identity), record_json(record))

    def earlier(self, cluster: str) -> tuple[Mapping[str, Any], Mapping[str, Mapping[str, Any]]] | None:
        """What release 0.2 wrote of the cluster, and of each member by ``name@address``; None if it wrote nothing."""
        record = self._read(f"{cluster}/cluster.json")
        if record is None:
            return None
        prefix = f"{cluster}/members/"
        keys = [entry["Key"] for entry in self._list(prefix)]
        return record, {key.removeprefix(prefix).removesuffix(".json"): self._read(key) or {} for key in keys}

    def _record(self, kind: type[_T], key: str, *, stays: bool = False) -> _T | None:
        stored = self._read(key, stays=stays)
        return from_dict(kind, stored, key) if stored else None

    def _read(self, key: str, *, stays: bool = False) -> dict[str, Any] | None:
        body = self._get(key, stays=stays)
        return parse_json_object(body, key) if body is not None else None


def record_key(identity: Identity) -> str:
    """The object with the record of a member."""
    return f"{identity.cluster}/members/{identity.name}@{identity.address}.json"


def record_json(record: MemberRecord) -> bytes:
    """The answer is an object, as release 0.2 has it."""
    return _json({**to_dict(record), "answer": dict(record.answer)})


def _json(record: Mapping[str, object]) -> bytes:
    return json.dumps(record, indent=1, sort_keys=True).encode()


URL_SECONDS = 3600
"""How long an instance may take to fetch its UserData. The function waits up to 840 seconds, and EC2 may be slow."""
_PART_BYTES = 8 * 1024 * 1024
_VERSION, _CONTENTS = "version", "contents"
"""The metadata of a snapshot's object: the version of the etcd that wrote it, and its contents as JSON."""


class SnapshotStore(Objects):
    """Snapshots, archives of etcd, and documents for instances."""

    def store(
        self,
        cluster: str,
        name: str,
        chunks: Iterable[bytes],
        version: str = "",
        contents: Contents | None = None,
    ) -> str:
        """Keep the bytes of ``chunks``, with the version of the etcd that wrote them and their ``contents``; their URI.

        Nothing is kept if ``chunks`` raises.
        """
        metadata = {_VERSION: version, **({_CONTENTS: json.dumps(to_dict(contents))} if contents else {})}
        return self._upload(f"{cluster}/snapshots/{name}.db", chunks, metadata)

    def _upload(self, key: str, chunks: Iterable[bytes], metadata: dict[str, str]) -> str:
        """In parts of 8 MiB, two at a time, so the memory stays small."""
        transfer = TransferConfig(multipart_chunksize=_PART_BYTES, max_concurrency=2)
        with self._calling(f"store {key}"):
            self._s3.upload_fileobj(
                # buffered, because boto3 takes a short read for the end of the file
                io.BufferedReader(_Stream(iter(chunks)), _PART_BYTES),
                self._name,
                key,
                ExtraArgs={"Metadata": metadata},
                Config=transfer,
            )
        return f"s3://{self._name}/{key}"

    def newest(self, cluster: str) -> tuple[float, str] | None:
        """When the cluster's newest snapshot was stored, in seconds since the epoch, and its URI; None without one.

        By S3's own time.
        """
        last = self._oldest_first(cluster)[-1:]
        return (last[0]["LastModified"].timestamp(), f"s3://{self._name}/{last[0]['Key']}") if last else None

    def _oldest_first(self, cluster: str) -> list[dict[str, Any]]:
        return sorted(self._list(f"{cluster}/snapshots/"), key=itemgetter("LastModified", "Key"))

    def all_uris(self, cluster: str) -> list[str]:
        """Where all of them are, the oldest first."""
        return [f"s3://{self._name}/{entry['Key']}" for entry in self._oldest_first(cluster)]

    def last(self, cluster: str) -> Stored | None:
        """The same snapshot, with what is known of it. The metadata of the object say what is in it."""
        if not (stored := self._oldest_first(cluster)):
            return None
        key = stored[-1]["Key"]
        with self._calling(f"look at {key}"):
            head = self._s3.head_object(Bucket=self._name, Key=key)
        metadata = head["Metadata"]
        contents = from_dict(Contents, json.loads(metadata[_CONTENTS])) if _CONTENTS in metadata else None
        return Stored(f"s3://{self._name}/{key}", head["ContentLength"], metadata.get(_VERSION, ""), contents)

    def fetch(self, stored: Stored, path: str) -> None:
        """Copy it into a file."""
        name, _, key = stored.uri.removeprefix("s3://").partition("/")
        with self._calling(f"fetch {key}"):
            self._s3.download_file(name, key, path)

    def keep(self, identity: Identity, document: bytes) -> str:
        """Keep the member's UserData; a URL at which everybody who knows it gets the UserData, for URL_SECONDS.

        The key has the document's sha256 in it, so no other document can replace it.
        """
        digest = hashlib.sha256(document).hexdigest()
        key = f"{identity.cluster}/userdata/{identity.name}@{identity.address}-{digest[:16]}"
        return self.lend(self._store(key, document))

    def archived(self, cluster: str, name: str) -> str:
        """The URI of etcd's archive of that name, which is kept for the instances; empty if there is none."""
        key = f"{cluster}/etcd/{name}"
        return f"s3://{self._name}/{key}" if any(entry["Key"] == key for entry in self._list(key)) else ""

    def archive(self, cluster: str, name: str, data: bytes) -> str:
        """Keep that archive; its URI."""
        return self._store(f"{cluster}/etcd/{name}", data)

    def _store(self, key: str, data: bytes) -> str:
        with self._calling(f"store {key}"):
            self._s3.put_object(Bucket=self._name, Key=key, Body=data)
        return f"s3://{self._name}/{key}"

    def lend(self, uri: str) -> str:
        """A URL at which everybody who knows it gets that object, for URL_SECONDS."""
        name, _, key = uri.removeprefix("s3://").partition("/")
        return self._presigned(name, key)

    def document(self, uri: str, size: int) -> bytes:
        """The first ``size`` bytes of the user's own object at ``s3://bucket/key``, in any bucket.

        Raises Retryable if this is not allowed: a new right counts only after some seconds.
        """
        name, _, key = uri.removeprefix("s3://").partition("/")
        with refusing(
            f"read {uri}", "check BaseUserData, and the policy of that bucket", passing="AccessDenied"
        ):
            return bytes(self._s3.get_object(Bucket=name, Key=key)["Body"].read(size))

    def _presigned(self, name: str, key: str, operation: str = "get_object") -> str:
        asked_for = {"Bucket": name, "Key": key}
        with self._calling(f"sign a URL of {key}"):
            return str(self._s3.generate_presigned_url(operation, asked_for, ExpiresIn=URL_SECONDS))


def region_of(s3: Any, bucket: str) -> str:
    """The region of a bucket. boto3 follows S3 to another region, but a signed URL does not lead there.

    S3 tells the region also to those who may not list the bucket. Empty if it is not known.
    """
    try:
        answer = s3.head_bucket(Bucket=bucket)
    except ClientError as refusal:
        answer = refusal.response
    except BotoCoreError:
        return ""
    headers = answer.get("ResponseMetadata", {}).get("HTTPHeaders", {})
    return str(headers.get("x-amz-bucket-region", ""))


class _Stream(io.RawIOBase):
    """Chunks as a file that can only be read forward."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._rest = b""

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not self._rest:
            chunk = next(self._chunks, None)
            if chunk is None:
                return 0
            self._rest = chunk
        part = self._rest[: len(buffer)]
        buffer[: len(part)] = part
        self._rest = self._rest[len(part) :]
        return len(part)


class KeyStore(Objects):
    """The keys and certificates of a cluster. Raises Refused if S3 does."""

    def read(self, cluster: str, name: str) -> bytes | None:
        """The document of the cluster with that name, or None.

        Raises Missing if somebody has deleted the document.
        """
        return self._get(f"{cluster}/{name}", stays=True)

    def write(self, cluster: str, name: str, document: bytes) -> None:
        """Keep it, encrypted. Encrypted with the key of the stack, which few may use."""
        self._seal(f"{cluster}/{name}", document, {})

    def replace(self, cluster: str, name: str, document: bytes) -> bool:
        """Replace the document that was read last; False if somebody else has changed it since."""
        key = f"{cluster}/{name}"
        return self._unless_overtaken(key, lambda condition: self._seal(key, document, condition))

    def adopted(self, where: str) -> bytes | None:
        """The user's own object at ``<bucket>/<key>``, or None."""
        bucket, _, key = where.partition("/")
        return KeyStore(bucket)._get(key)  # noqa: SLF001 - its own kind

    def _seal(self, key: str, document: bytes, condition: Mapping[str, str]) -> None:
        encryption = (
            {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": self._kms_key} if self._kms_key else {}
        )
        with self._calling(f"write {key}"):
            self._s3.put_object(Bucket=self._name, Key=key, Body=document, **encryption, **condition)


class Bucket(StateStore, SnapshotStore, KeyStore):
    """All that the functions keep. docs/design.md lists the objects."""
