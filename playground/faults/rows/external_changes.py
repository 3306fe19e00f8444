"""Change the cluster from another client after the function has read it, and before the function changes it."""

from __future__ import annotations

import time

from etcd_resize.etcd import client as gateway

from etcd3 import etcdrpc  # isort: skip # etcd_resize makes it loadable
from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.world import FaultWorld

FOREIGN_PEER_URL = "http://127.0.0.254:2380"
"""The peer URL of the learner that the other client adds. This learner never starts."""
FOREIGN_LEARNER_SECONDS = 3.0


def check_foreign_learner_causes_rollback(world: FaultWorld, _: ResponseMailbox) -> None:
    """Add a learner from another client just before the Lambda function adds one, and expect a rollback.

    The function must leave the other client's learner in place. The scenario removes that learner at the end.
    """
    with world.pause_resize_at("before-add", 2), world.connect() as etcd:
        etcd.observe_cluster()
        etcd.add_learner(FOREIGN_PEER_URL)
    world.expect_stack_status("UPDATE_ROLLBACK_COMPLETE")
    world.expect_error_message("is still a learner, and etcd allows only one at a time")
    world.expect(
        world.read_cluster_view().find_member_by_url(FOREIGN_PEER_URL),
        "the other client's learner was removed",
    )
    world.remove_member(FOREIGN_PEER_URL)


def check_resize_survives_temporary_foreign_learner(world: FaultWorld, _: ResponseMailbox) -> None:
    """Add a learner from another client for a few seconds during a resize, and check that the resize completes.

    The learner is added just before the Lambda function adds its own learner.
    """
    with world.pause_resize_at("before-add", 2):
        with world.connect() as etcd:
            etcd.observe_cluster()
            etcd.add_learner(FOREIGN_PEER_URL)
        world.write_control_file("go-on")
        time.sleep(FOREIGN_LEARNER_SECONDS)
        world.remove_member(FOREIGN_PEER_URL)
    world.expect_stack_status("UPDATE_COMPLETE")


def check_resize_survives_external_learner_removal(world: FaultWorld, _: ResponseMailbox) -> None:
    """Remove the new learner just before the Lambda function promotes it, and check that the resize completes."""
    with world.pause_resize_at("before-promote", 2):
        world.remove_member(_get_peer_url(world, 2))
    world.expect_stack_status("UPDATE_COMPLETE")


def check_resize_survives_external_promotion(world: FaultWorld, _: ResponseMailbox) -> None:
    """Promote the new learner just before the Lambda function would, and check that the resize completes."""
    with world.pause_resize_at("before-promote", 2), world.connect() as etcd:
        member = etcd.observe_cluster().find_member_by_name(f"{world.stack}-2")
        if member:
            etcd.promote(member)
    world.expect_stack_status("UPDATE_COMPLETE")


def check_shrink_survives_external_member_removal(world: FaultWorld, _: ResponseMailbox) -> None:
    """Remove a member just before the Lambda function would remove it, and check that the resize completes."""
    with world.pause_resize_at("before-remove", 1):
        world.remove_member(_get_peer_url(world, 2))
    world.expect_stack_status("UPDATE_COMPLETE")


def check_shrink_when_leaving_member_leads_again(world: FaultWorld, _: ResponseMailbox) -> None:
    """Make a member the leader again just before its removal, and check that the resize completes."""
    world.make_leader(2)
    with world.pause_resize_at("before-remove", 1):
        world.make_leader(2)
    world.expect_stack_status("UPDATE_COMPLETE")


def check_join_survives_leader_change(world: FaultWorld, _: ResponseMailbox) -> None:
    """Move the leadership to another member while a new member joins, and check that the resize completes."""
    with world.pause_resize_at("after-add", 3):
        world.make_leader(2)
    world.expect_stack_status("UPDATE_COMPLETE")


def check_auth_without_credentials_causes_rollback(world: FaultWorld, _: ResponseMailbox) -> None:
    """Enable etcd's authentication just before the Lambda function adds a learner, and expect a rollback.

    The function has no etcd credentials in this scenario. Authentication is disabled again at the end.
    """
    with world.pause_resize_at("before-add", 2):
        world.run_etcdctl("user", "add", "root:secret")
        world.run_etcdctl("user", "grant-role", "root", "root")
        world.run_etcdctl("auth", "enable")
    world.expect_stack_status("UPDATE_ROLLBACK_COMPLETE")
    world.expect_error_message("EtcdUser")
    world.run_etcdctl("--user", "root:secret", "auth", "disable")
    world.run_etcdctl("user", "delete", "root")


def check_resize_clears_stale_nospace_alarm(world: FaultWorld, _: ResponseMailbox) -> None:
    """Raise etcd's NOSPACE alarm although the database has room, and check that a resize clears the alarm."""
    with gateway.create_client(world.endpoints[0], world.client_bundle(), timeout=5) as client:
        alarm = {"memberID": world.get_member(1).id, "alarm": etcdrpc.NOSPACE}
        client.maintenancestub.Alarm(etcdrpc.AlarmRequest(action=etcdrpc.AlarmRequest.ACTIVATE, **alarm), 5)
    world.deploy(2)
    world.expect_stack_status("UPDATE_COMPLETE")
    world.expect(not world.read_cluster_view().alarms, "the alarm is still on")


def _get_peer_url(world: FaultWorld, number: int) -> str:
    return world.get_member(number).peer_urls[0]


def _build_external_change_fault(
    name: str, expected_outcome: str, size: int, next_size: int, run: object, *, outage: bool = False
) -> Fault:
    return Fault(name, "strangers", name, expected_outcome, size, next_size, run, outage=outage, pauses=True)  # type: ignore[arg-type]


FAULTS = (
    _build_external_change_fault(
        "somebody adds a learner",
        "refused; the other client's learner is left alone",
        1,
        2,
        check_foreign_learner_causes_rollback,
    ),
    _build_external_change_fault(
        "somebody adds a learner and takes it away",
        "the update completes",
        1,
        1,
        check_resize_survives_temporary_foreign_learner,
    ),
    _build_external_change_fault(
        "somebody removes our learner",
        "it is added once more, and the update completes",
        1,
        1,
        check_resize_survives_external_learner_removal,
    ),
    _build_external_change_fault(
        "somebody promotes our learner",
        "the update completes",
        1,
        1,
        check_resize_survives_external_promotion,
    ),
    _build_external_change_fault(
        "somebody removes the member that leaves",
        "the update completes",
        2,
        2,
        check_shrink_survives_external_member_removal,
    ),
    _build_external_change_fault(
        "somebody moves the leadership back",
        "the update completes",
        2,
        2,
        check_shrink_when_leaving_member_leads_again,
    ),
    _build_external_change_fault(
        "somebody moves the leadership in a grow",
        "the update completes",
        2,
        2,
        check_join_survives_leader_change,
    ),
    _build_external_change_fault(
        "somebody enables auth",
        "refused, nothing is left behind",
        1,
        2,
        check_auth_without_credentials_causes_rollback,
        outage=True,
    ),
    _build_external_change_fault(
        "somebody leaves the alarm NOSPACE on",
        "it is turned off, and the update completes",
        1,
        1,
        check_resize_clears_stale_nospace_alarm,
        outage=True,
    ),
)
