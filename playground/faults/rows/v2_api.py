"""Try to upgrade a single-member cluster from etcd 3.5 to 3.6 while it holds a key of the v2 API."""

from __future__ import annotations

import urllib.request
from functools import partial

from etcd_resize.planning.v2_api import SKIP_CHECK_SETTING
from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.rows.resizes import UPDATE_ROLLBACK_COMPLETE, read_member_ids
from playground.faults.world import FaultWorld
from playground.host import tools

OLD_VERSION, NEW_VERSION = tools.SUPPORTED_ETCD_VERSIONS[:2]
WRITE_COUNT = 250
"""More writes than etcd's snapshot count, so that the log no longer contains the v2 request after a restart."""


def check_upgrade_rolls_back_if_v2_key_exists(
    world: FaultWorld, _: ResponseMailbox, *, serves_v2: bool, error_message: str
) -> None:
    """Write a key through etcd's v2 API, and check that an upgrade to etcd 3.6 rolls back.

    The new member must never be promoted. ``serves_v2`` tells whether the old member still serves the v2 API when
    the upgrade begins.
    """
    _restart_member_with_environment(world, "ETCD_ENABLE_V2=true")
    request = urllib.request.Request(f"{world.endpoints[0]}/v2/keys/old", b"value=1", method="PUT")  # noqa: S310 - a member's client URL
    urllib.request.urlopen(request, timeout=5, context=world.create_ssl_context()).close()  # noqa: S310 - a member's client URL
    if not serves_v2:
        with world.connect() as client:
            (member,) = client.observe_cluster().voters
            for number in range(WRITE_COUNT):
                client.measure_write_latency(member, "/newer", str(number))
        _restart_member_with_environment(world, "")
    original_ids = read_member_ids(world)
    world.deploy(
        1,
        EtcdVersion=world.playground.format_etcd_version_parameter(NEW_VERSION),
        **world.build_replacement_parameters(1),
    )
    world.expect_stack_status(UPDATE_ROLLBACK_COMPLETE)
    world.expect_error_message(error_message)
    world.expect(read_member_ids(world) == original_ids, "the member IDs have changed")
    voters = {
        member.id for _, view, _ in world.observations for member in view.members if not member.is_learner
    }
    world.expect(voters == original_ids, "the new member was promoted")
    if serves_v2:
        world.expect_unchanged_membership()


def _restart_member_with_environment(world: FaultWorld, variables: str) -> None:
    """Restart the cluster's only member with these environment variables, and wait until it is healthy.

    The variables are written directly to the machine's ``/etc/default/etcd``, because a machine that is simulated
    by a process does not read BaseUserData.
    """
    file = world.get_machine(1).folder / "root/etc/default/etcd"
    file.parent.mkdir(exist_ok=True)
    file.write_text(variables, encoding="utf-8")
    world.kill(1)
    world.restart(1)
    world.wait_for_healthy_voters(1)


def _get_missing_etcd_skip_reason() -> str:
    """Return why the scenario is skipped if etcd ``OLD_VERSION`` or ``NEW_VERSION`` is missing, or an empty string."""
    return (
        ""
        if {OLD_VERSION, NEW_VERSION} <= tools.find_installed_etcds().keys()
        else f"it needs etcd {OLD_VERSION}: run make etcd-versions"
    )


def _build_v2_upgrade_fault(
    name: str, expected_outcome: str, error_message: str, *, serves_v2: bool
) -> Fault:
    run = partial(check_upgrade_rolls_back_if_v2_key_exists, serves_v2=serves_v2, error_message=error_message)
    return Fault(
        name,
        "v2",
        name,
        expected_outcome,
        1,
        2,
        run,
        outage=True,
        alone=True,
        etcd=OLD_VERSION,
        skip=_get_missing_etcd_skip_reason,
    )


FAULTS = (
    _build_v2_upgrade_fault(
        "an upgrade while the v2 API is served",
        "refused, etcd is not touched",
        "has no v2 API",
        serves_v2=True,
    ),
    _build_v2_upgrade_fault(
        "an upgrade with an old v2 key",
        "the learner is removed; rolled back",
        SKIP_CHECK_SETTING,
        serves_v2=False,
    ),
)
