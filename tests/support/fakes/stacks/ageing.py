"""Let days pass on a fake stack: S3 applies the template's lifecycle rules, and EC2 forgets terminated instances."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace

from etcd_resize.errors import Refused
from etcd_resize.model.aws.instances import TERMINATED, Ec2Status
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.model.recovery.preview import LeaseSummary
from etcd_resize.model.recovery.snapshots import KeyspaceSummary
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize_cli.templates import TemplateEvaluator
from tests.support.checkout.templates import TEMPLATE
from tests.support.fakes.services.aws import FakeInstances
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.fakes.stacks.certificates import DAY_SECONDS
from tests.support.fakes.stacks.stack import FakeStack

ORIGIN_URI = "s3://earlier/etcd/snapshots/20261101T000000Z-r50-etcd-1.db"
"""A scheduled snapshot of another stack, for the parameter RestoreFrom. It expires like the stack's own."""
LIFECYCLE_RULES = TEMPLATE["Resources"]["Snapshots"]["Properties"]["LifecycleConfiguration"]["Rules"]


@dataclass
class AgeingBucket(FakeBucket):
    """A bucket in which the snapshots that the functions take can be restored, until they expire."""

    on_snapshot: Callable[[str, bytes], None] = lambda _uri, _content: None
    """A hook for each snapshot of the functions. That of an uploaded database has the upload's URI as its content."""
    expired: set[str] = field(default_factory=set)
    _age_days: dict[str, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        super().__post_init__()
        self.restorations[ORIGIN_URI] = RestoreSnapshot(ORIGIN_URI, "0" * 64, 1000, revision=50)

    def upload_snapshot(
        self,
        cluster: str,
        name: str,
        chunks: Iterable[bytes],
        version: str = "",
        contents: KeyspaceSummary | None = None,
    ) -> str:
        content, parsed_name = b"".join(chunks), snapshot_names.parse_name(name)
        super().upload_snapshot(cluster, name, [content], version, contents)
        uri = self.snapshots[-1] = f"s3://bucket/{cluster}/snapshots/{name}.db"
        self.stored[cluster] = replace(self.stored[cluster], uri=uri)
        member = next(iter(self.members)).rpartition("/")[2]
        self.restorations[uri] = RestoreSnapshot(
            uri,
            "0" * 64,
            self.snapshot_bytes or 1000,
            revision=parsed_name.revision if parsed_name else 0,
            members=(member,),
        )
        # Because of this lease, a recovery starts from an edited copy, which expires much sooner.
        self.surveys[uri] = LeaseSummary(revoked=1)
        self.on_snapshot(uri, content)
        return uri

    def presign_get(self, uri: str) -> str:
        """Refuse an expired object. On AWS, the instance's download would fail instead."""
        if uri in self.expired and uri not in self.restorations:
            raise Refused(f"cannot download {uri}: NoSuchKey", remedy="")
        return super().presign_get(uri)

    def apply_lifecycle_rules(self, days: int, parameters: Mapping[str, str]) -> None:
        """Make the snapshots and their copies older by this many days, and delete those that have expired."""
        evaluate = TemplateEvaluator(TEMPLATE, parameters).evaluate
        retention_days = {
            evaluate(rule["Prefix"]): int(evaluate(rule["ExpirationInDays"]))
            for rule in LIFECYCLE_RULES
            if "ExpirationInDays" in rule
        }
        for uri in [*self.restorations]:
            key, age = uri.split("/", 3)[3], self._age_days.pop(uri, 0) + days
            if any(key.startswith(prefix) and age >= limit for prefix, limit in retention_days.items()):
                del self.restorations[uri]
                self.expired.add(uri)
            else:
                self._age_days[uri] = age
        self.snapshots = [uri for uri in self.snapshots if uri in self.restorations]


@dataclass
class AgeingInstances(FakeInstances):
    """A fake of EC2 that answers like ``aws.ec2.Instances`` for an instance that EC2 no longer knows."""

    forgotten: set[str] = field(default_factory=set)

    def is_fully_protected(self, instance: str) -> bool:
        if instance in self.forgotten:
            raise Refused(
                f"cannot look up the protection of {instance}: InvalidInstanceID.NotFound", remedy=""
            )
        return super().is_fully_protected(instance)

    def get_state_and_scheduled_stop(self, instance: str) -> Ec2Status:
        status = super().get_state_and_scheduled_stop(instance)
        return Ec2Status(TERMINATED) if instance in self.forgotten else status


def pass_days(world: FakeStack, days: int, parameters: Mapping[str, str]) -> None:
    """Advance the clock by whole days, without running any schedule."""
    assert isinstance(world.bucket, AgeingBucket)
    assert isinstance(world.instances, AgeingInstances)
    if days:
        world.clock.sleep(days * DAY_SECONDS)
        world.bucket.apply_lifecycle_rules(days, parameters)
        world.instances.forgotten |= world.instances.terminated
