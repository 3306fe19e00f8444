"""A cluster of one with etcd 3.5 has a key of the v2 API, and is to be upgraded to 3.6."""

from __future__ import annotations

import urllib.request
from functools import partial

from etcd_resize.planning.v2_api import SKIP_CHECK
from playground.faults.fault import Fault
from playground.faults.mailbox import Mailbox
from playground.faults.rows.resizes import ROLLS_BACK, ids
from playground.faults.world import Breakable
from playground.host import tools

OLD, NEW = tools.SUPPORTED[:2]
WRITES = 250
"""More than etcd's snapshot count, so that the log no longer has the v2 request after a restart."""


def upgrade(world: Breakable, _: Mailbox, *, served: bool, sentence: str) -> None:
    """``served``: whether the member still serves the v2 API when the upgrade begins."""
    _restart(world, "ETCD_ENABLE_V2=true")
    request = urllib.request.Request(f"{world.endpoints[0]}/v2/keys/old", b"value=1", method="PUT")  # noqa: S310 - a member
    urllib.request.urlopen(request, timeout=5, context=world.context()).close()  # noqa: S310 - the same
    if not served:
        with world.gateway() as gateway:
            (member,) = gateway.view().voters
            for number in range(WRITES):
                gateway.write(member, "/newer", str(number))
        _restart(world, "")
    before = ids(world)
    world.deploy(1, EtcdVersion=world.playground.etcd_version(NEW), **world.flipped(1))
    world.expect_status(ROLLS_BACK)
    world.expect_sentence(sentence)
    world.expect(ids(world) == before, "the members are not those from before")
    voters = {member.id for _, view, _ in world.seen for member in view.members if not member.is_learner}
    world.expect(voters == before, "the new member was promoted")
    if served:
        world.expect_untouched()


def _restart(world: Breakable, variables: str) -> None:
    """Restart the member with these variables of the user. A process machine does not read BaseUserData."""
    file = world.machine(1).folder / "root/etc/default/etcd"
    file.parent.mkdir(exist_ok=True)
    file.write_text(variables, encoding="utf-8")
    world.kill(1)
    world.restart(1)
    world.wait_whole(1)


def _missing() -> str:
    return "" if {OLD, NEW} <= tools.etcds().keys() else f"it needs etcd {OLD}: run make etcd-versions"


def _row(name: str, after: str, sentence: str, *, served: bool) -> Fault:
    run = partial(upgrade, served=served, sentence=sentence)
    return Fault(name, "v2", name, after, 1, 2, run, outage=True, alone=True, etcd=OLD, skip=_missing)


FAULTS = (
    _row(
        "an upgrade while the v2 API is served", "refused, etcd is not touched", "has no v2 API", served=True
    ),
    _row("an upgrade with an old v2 key", "the learner is removed; rolled back", SKIP_CHECK, served=False),
)
