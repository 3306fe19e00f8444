"""What can happen to a cluster, the real health report of it, and the command that ``status`` must name.

As a program, it prints these reports as JSON.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import cache
from typing import Any

from etcd_resize.errors import Problem
from etcd_resize.model.issued import Clients, Issued
from etcd_resize.model.membership import LATE, UNKNOWN, Health, Identity, Member, User
from etcd_resize.model.records import Checked
from etcd_resize.model.specs import InstanceStatus
from etcd_resize.upkeep.healing import heal
from etcd_resize.upkeep.health import examine
from etcd_resize.upkeep.report import Report, as_data, as_metrics
from tests.support.events import PREFIX
from tests.support.fake_stack import FakeStack

DAY = 86400


class Watched(FakeStack):
    """A cluster that the function has created: ``etcd-1`` at 10.0.0.2, and so on."""

    emptied: frozenset[str] = frozenset()
    """The names of the members whose volumes are no longer mounted."""

    def __init__(self, size: int = 3, **options: Any) -> None:
        super().__init__(**options)
        self.list = self.grown(size)

    def report(self, limit: float | None = None, check_limit: float | None = None) -> Report:
        report = examine(self.stack(), limit, check_limit)
        assert report
        return report

    def metrics(self, limit: float | None = None) -> dict[str, float]:
        return {metric.name: metric.value for metric in as_metrics(self.report(limit)) if not metric.member}

    def ask(self, identities: Iterable[Identity]) -> Mapping[Identity, InstanceStatus]:
        statuses = super().ask(identities)
        return {it: replace(status, gone=it.name in self.emptied) for it, status in statuses.items()}

    def empty(self, *numbers: int) -> None:
        self.emptied = frozenset(f"etcd-{number}" for number in numbers)
        for number in numbers:
            self.kill(number)

    def change_state(self, **changes: Any) -> None:
        """Change what the stored state says of the cluster."""
        state, version = self.bucket.states[PREFIX]
        self.bucket.states[PREFIX] = replace(state, **changes), version

    def certificates_end(self, *days: float) -> None:
        """Let the members' certificates expire in so many days."""
        ends = [self.clock.now + lifetime * DAY for lifetime in days]
        self.etcd.ends = {member.id: end for member, end in zip(self.etcd.members, ends, strict=True)}

    def change_member(self, name: str, **changes: Any) -> None:
        """Change what the stored state says of a member."""
        members = self.bucket.states[PREFIX][0].members
        self.change_state(
            members=tuple(replace(member, **changes) if member.name == name else member for member in members)
        )


def texts(problems: Iterable[Problem]) -> tuple[str, ...]:
    return tuple(map(str, problems))


def is_removed(world: Watched) -> None:
    world.etcd.connect([world.etcd.members[0].client_urls[0]]).remove(world.etcd.members[2])


def loses_its_quorum(world: Watched) -> None:
    world.kill(2)
    world.kill(3)


def answers_late(world: Watched) -> None:
    health, slow = world.etcd.health, world.etcd.members[2].id

    def late(member: Member) -> Health:
        return replace(health(member), serving=False, problem=LATE) if member.id == slow else health(member)

    world.etcd.health = late  # type: ignore[method-assign]


def data_differ(world: Watched) -> None:
    world.etcd.alarms = (f"CORRUPT on {world.etcd.members[1].label}",)


def all_data_differ(world: Watched) -> None:
    world.etcd.alarms = (f"CORRUPT on {UNKNOWN}",)


def was_full(world: Watched) -> None:
    world.etcd.alarms = (f"NOSPACE on {world.etcd.members[1].label}",)


def passes_days(world: Watched) -> None:
    world.clock.now += 3 * DAY


def check_fails(world: Watched) -> None:
    world.bucket.checks[PREFIX] = Checked(world.clock.now, "s3://b/k", problem="its keys differ")


def has_little_memory(world: Watched) -> None:
    settings = world.bucket.states[PREFIX][0].members[0].settings
    world.change_member("etcd-1", settings=(*settings, ("QuotaBackendBytes", str(4 * 1024**3))))


def asks_for_users(world: Watched) -> None:
    world.etcd.root = User("root", "unknown")


def user_lacks_the_role(world: Watched) -> None:
    world.secrets.texts = {"password": "right"}
    world.set(EtcdUser="resizer", EtcdPasswordSecret="password")
    world.etcd.forbidden = "cannot take snapshots or change members: permission denied"


def password_is_wrong(world: Watched) -> None:
    """And a member is dead, which the functions cannot see."""
    world.secrets.texts = {"password": "wrong"}
    world.set(EtcdUser="resizer", EtcdPasswordSecret="password")
    world.etcd.root = User("resizer", "right")
    world.kill(2)


def client_expires(world: Watched) -> None:
    world.bucket.issued[PREFIX] = Clients((Issued("orders", "1", world.clock.now + 29 * DAY, (1,)),))


def misses_a_revocation(world: Watched) -> None:
    world.bucket.issued[PREFIX] = Clients(uninformed=("10.0.0.3",))


def has_no_role(world: Watched) -> None:
    world.stacks.stack = replace(world.stacks.stack, role="")


def update_fails(world: Watched) -> None:
    world.stacks.stack = replace(world.stacks.stack, status="UPDATE_ROLLBACK_COMPLETE")


ETCDCTL = "etcdctl --user root user"
TROUBLES: Mapping[str, tuple[Callable[[Watched], object], str]] = {
    "nothing": (lambda _: None, ""),
    "dead": (lambda world: world.kill(2), "etcd-resize restart etcd-2"),
    "emptied": (lambda world: world.empty(2), "etcd-resize replace etcd-2"),
    "removed": (is_removed, "etcd-resize replace etcd-3"),
    "no quorum": (loses_its_quorum, "etcd-resize repair"),
    "slow": (answers_late, "etcd-resize replace etcd-3"),
    "corrupt": (data_differ, "etcd-resize repair"),
    "all corrupt": (all_data_differ, "etcd-resize snapshot --list"),
    "was full": (was_full, "etcd-resize repair"),
    "ghost": (lambda world: world.change_state(accepted=((*world.list[:2],),)), "etcd-resize replace etcd-2"),
    "too few": (
        lambda world: world.change_state(accepted=((*world.list, "etcd-4@10.0.0.5/i-4"),)),
        "etcd-resize replace etcd-2",
    ),
    "certificate": (lambda world: world.certificates_end(29, 400, 400), "etcd-resize repair"),
    "client": (client_expires, "etcd-resize client renew orders"),
    "uninformed": (misses_a_revocation, "etcd-resize repair"),
    "no snapshot": (passes_days, "etcd-resize snapshot"),
    "bad snapshot": (check_fails, "etcd-resize snapshot --check"),
    "old member": (lambda world: world.change_member("etcd-2", settings=()), "etcd-resize replace --all"),
    "memory": (has_little_memory, "etcd-resize replace --all InstanceType=t4g.large"),
    "users": (
        asks_for_users,
        f"{ETCDCTL} add etcd-resize --no-password; {ETCDCTL} grant-role etcd-resize root",
    ),
    "no root": (user_lacks_the_role, f"{ETCDCTL} grant-role resizer root"),
    "password": (password_is_wrong, "etcdctl --user admin user passwd resizer"),
    "no role": (has_no_role, "etcd-resize role && etcd-resize deploy HealAfterMinutes=15"),
    "failed update": (update_fails, "etcd-resize deploy HealAfterMinutes=15"),
}
"""What happens, and the next command."""


@cache
def reported(trouble: str) -> dict[str, Any]:
    """The health function's answer after it, with healing."""
    world = Watched(settings={"Tls": "on"} if trouble in {"users", "client", "uninformed"} else {})
    parameters = {**world.stacks.stack.parameters, "HealAfterMinutes": "10"}
    world.stacks.stack = replace(world.stacks.stack, parameters=parameters)
    TROUBLES[trouble][0](world)
    report = world.report(DAY, 5 * DAY)
    return as_data(replace(report, healing=heal(world.stack(), report, 600.0, read_only=True)))


if __name__ == "__main__":
    json.dump({trouble: reported(trouble) for trouble in TROUBLES}, sys.stdout)
