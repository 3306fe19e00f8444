"""``RestoreFrom``: a new cluster starts from a snapshot, which the function checks before there is an instance."""

from __future__ import annotations

import hashlib
import io
import re
from types import SimpleNamespace
from typing import Any

import pytest
from botocore.exceptions import ClientError
from botocore.response import StreamingBody

from etcd_resize.aws.restore_folder import RestoreFolder
from etcd_resize.errors import Refused
from etcd_resize.instance.userdata import RENDERERS
from etcd_resize.model.specs import Restoration
from tests.support.fake_bucket import FakeBucket
from tests.support.fake_stack import FakeStack
from tests.support.snapshots import snapshot

SNAPSHOT = "s3://earlier/etcd/snapshots/20260101T000000Z-r7-etcd-2.db"
SUM = "ab" * 32


class Archive(FakeBucket):
    """A bucket with a snapshot. ``data``: its bytes, which the function's own code then checks."""

    def __init__(self, data: bytes = b"") -> None:
        super().__init__(restorations={SNAPSHOT: Restoration(SNAPSHOT, SUM, 4096)})
        self.data = data

    def described(self, uri: str) -> Restoration:
        return restorable(self.data) if self.data else super().described(uri)


def test_the_first_instance_is_told_the_snapshot_and_its_sum_and_nobody_else_is() -> None:
    world = FakeStack(settings={"RestoreFrom": SNAPSHOT}, bucket=Archive())
    world.grown(3)
    orders = [machine.order for machine in world.machines.values()]
    assert re.search(rf"^RESTORE=https://archive/\S+ {SUM}\b", orders[0], re.MULTILINE)
    assert not any("RESTORE" in order for order in orders[1:])


def test_without_it_nothing_is_restored() -> None:
    world = FakeStack()
    world.grown(1)
    assert not any("RESTORE" in machine.order for machine in world.machines.values())


def test_a_cluster_that_is_there_is_not_restored_and_its_snapshot_may_be_gone() -> None:
    world = FakeStack(settings={"RestoreFrom": SNAPSHOT}, bucket=Archive())
    members = world.grown(1)
    world.bucket.restorations.clear()
    world.set(StabilizationSeconds="6")
    world.send([*members, world.launch("etcd-2")], "grow")
    assert world.names() == ["etcd-1", "etcd-2"]


def test_a_stack_that_has_a_cluster_takes_no_other_snapshot_and_may_keep_or_forget_its_own() -> None:
    world = FakeStack(settings={"RestoreFrom": SNAPSHOT}, bucket=Archive())
    world.grown(1)
    with pytest.raises(Refused, match="RestoreFrom is only for a new cluster, and this stack has one"):
        world.set(RestoreFrom="s3://earlier/other.db")
    world.set(RestoreFrom=SNAPSHOT, TimeoutSeconds="60")
    world.set(RestoreFrom="")


def test_a_snapshot_that_is_not_there_is_refused_before_anything_is_made() -> None:
    with pytest.raises(Refused, match="cannot read s3://earlier/other"):
        FakeStack(settings={"RestoreFrom": "s3://earlier/other.db"}, bucket=Archive())


def test_a_snapshot_that_is_larger_than_the_quota_is_refused_before_anything_is_made() -> None:
    bucket = Archive()
    bucket.restorations[SNAPSHOT] = Restoration(SNAPSHOT, SUM, 3 * 1024**3)
    with pytest.raises(Refused, match="QuotaBackendBytes is 2147483648, so etcd would stop all writes"):
        FakeStack(settings={"RestoreFrom": SNAPSHOT}, bucket=bucket)
    assert bucket.kept_settings == {}


class Stored:
    """A stand-in for boto3's client of S3, with one object. It has only the calls that a restore needs."""

    def __init__(self, data: bytes, region: str = "eu-west-1") -> None:
        self._data, self._region = data, region
        self.meta = SimpleNamespace(region_name="eu-west-1")

    def head_bucket(self, **_: str) -> None:
        """S3 refuses, because the function may only read the object, but tells the region."""
        headers = {"HTTPHeaders": {"x-amz-bucket-region": self._region}}
        raise ClientError({"Error": {"Code": "403"}, "ResponseMetadata": headers}, "HeadBucket")

    def get_object(self, Bucket: str, Key: str, Range: str = "bytes=0-") -> dict[str, Any]:  # noqa: N803 - boto3's
        assert f"s3://{Bucket}/{Key}" == SNAPSHOT
        first, last = Range.removeprefix("bytes=").split("-")
        part = self._data[int(first) : int(last) + 1 if last else None]
        body = StreamingBody(io.BytesIO(part), len(part))
        return {"Body": body, "ContentRange": f"bytes {first}-{last}/{len(self._data)}"}

    def generate_presigned_url(self, *_: object, **__: object) -> str:
        return "https://archive/signed"


def restorable(data: bytes, region: str = "eu-west-1") -> Restoration:
    """What the function's own code finds out about an object with these bytes."""
    bucket = RestoreFolder("journal")
    bucket.__dict__["_s3"] = Stored(data, region)
    bucket.described(SNAPSHOT)
    return bucket.prepared("etcd", [SNAPSHOT], "auto", surveys=True)[0]


WHOLE = snapshot()


@pytest.mark.parametrize(
    ("data", "sentence"),
    [
        (WHOLE[:9000] + b"\1" + WHOLE[9001:], f"the snapshot {SNAPSHOT} is damaged"),
        (WHOLE[:-1] + bytes([WHOLE[-1] ^ 1]), f"the snapshot {SNAPSHOT} is damaged"),
        (WHOLE[: len(WHOLE) // 2], f"cannot restore {SNAPSHOT}: it is incomplete"),
        (WHOLE[: 2 * 4096 + 32], f"cannot restore {SNAPSHOT}: it is incomplete"),
        (snapshot((b"users", b"orders")), f"cannot restore {SNAPSHOT}: it is a database of another program"),
        (b"SQLite format 3".ljust(16_384 + 32), f"cannot restore {SNAPSHOT}: .*not a snapshot of etcd"),
    ],
    ids=[
        "damaged inside",
        "another sha256",
        "half",
        "two pages",
        "another program's bolt file",
        "no bolt file",
    ],
)
def test_a_damaged_or_a_foreign_file_is_refused_before_anything_is_made(data: bytes, sentence: str) -> None:
    bucket = Archive(data)
    with pytest.raises(Refused, match=sentence):
        FakeStack(settings={"RestoreFrom": SNAPSHOT}, bucket=bucket)
    assert bucket.kept_settings == {}


def test_a_whole_file_is_restored_with_the_sha256_of_all_of_it() -> None:
    restoration = restorable(WHOLE)
    assert restoration == Restoration(SNAPSHOT, hashlib.sha256(WHOLE).hexdigest(), len(WHOLE))
    world = FakeStack(settings={"RestoreFrom": SNAPSHOT}, bucket=Archive(WHOLE))
    world.grown(1)
    assert restoration.sha256 in next(iter(world.machines.values())).order


def test_a_snapshot_in_another_region_is_refused_before_anything_is_made() -> None:
    """boto3 follows S3 to the other region. An instance does not, and would give up after ten minutes."""
    with pytest.raises(Refused, match=r"it is in us-east-1, and instances can read it only in eu-west-1"):
        restorable(WHOLE, "us-east-1")


@pytest.mark.parametrize(
    ("mirror", "advice"),
    [
        ("", "set EtcdVersion to 3.7.4"),
        (
            f"https://mirror.example/etcd-v3.6.17-linux-arm64.tar.gz#sha256={SUM}",
            "set EtcdRelease to 3.7.4",
        ),
    ],
)
def test_data_of_a_newer_etcd_is_refused_before_anything_is_made(mirror: str, advice: str) -> None:
    with pytest.raises(Refused, match=f"its data is from etcd 3.7.0, too new for 3.6.17: {advice}"):
        FakeStack(
            settings={"RestoreFrom": SNAPSHOT, "EtcdVersion": "", "EtcdRelease": mirror},
            bucket=Archive(snapshot(version=b"3.7.0")),
        )


@pytest.mark.parametrize("dialect", RENDERERS)
def test_a_snapshot_can_be_restored_in_each_dialect(dialect: str) -> None:
    world = FakeStack(settings={"RestoreFrom": SNAPSHOT, "Dialect": dialect}, bucket=Archive())
    world.grown(1)
    assert SUM in next(iter(world.machines.values())).order
