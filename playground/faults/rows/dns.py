"""Make Route 53 fail or refuse records, and run the updates that could leave a cluster with wrong DNS names."""

from __future__ import annotations

from playground.faults.checks import check_last_snapshot
from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.names import find_name_violations
from playground.faults.rows.resizes import (
    REPLACE_ONE_OF_THREE,
    UPDATE_COMPLETE,
    UPDATE_ROLLBACK_COMPLETE,
    read_member_ids,
)
from playground.faults.world import FaultWorld
from playground.host import tools
from playground.load.client_bundle import get_bucket_name

ROUTE_53_CALLS = "/2013-04-01/"
"""The version of the API, which is part of the URL of every call to Route 53."""
OUTSIDE_ZONE_MESSAGE = "is not permitted in zone"
"""A part of Route 53's error message for a record whose name is outside the hosted zone."""
OLD_VERSION, NEW_VERSION = tools.SUPPORTED_ETCD_VERSIONS[-2:]


def check_outage_of_route_53(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that an outage of Route 53 stops the removal of a healthy member, but not that of a dead member.

    The outage affects only the provider function. The next update must correct the records.
    """
    world.write_control_file("calls", world.build_aws_call_fault_rule(ROUTE_53_CALLS, "unreachable"))
    world.deploy(3, **world.build_replacement_parameters(2))
    REPLACE_ONE_OF_THREE.expect_status_and_healthy_voters(world, UPDATE_ROLLBACK_COMPLETE)
    world.expect_error_message("addresses are still in DNS")
    world.problems += find_name_violations(world)
    world.make_leader(1)
    world.kill(2)
    world.deploy(3, **world.build_replacement_parameters(2))
    REPLACE_ONE_OF_THREE.expect_status_and_healthy_voters(world, UPDATE_COMPLETE)
    warnings = world.playground.get_outputs(world.stack)["Warnings"]
    world.expect("DNS records may be out of date" in warnings, f"the output Warnings is {warnings!r}")
    world.remove_control_files("calls")
    _change_unrelated_setting(world)


def check_refused_domain_keeps_old_names(world: FaultWorld, _: ResponseMailbox) -> None:
    """Set a domain outside the hosted zone while replacing a member, and check that no member leaves."""
    original_ids = read_member_ids(world)
    world.deploy(
        2, **world.build_own_zone_parameters(is_mistyped=True), **world.build_replacement_parameters(2)
    )
    world.expect_stack_status(UPDATE_ROLLBACK_COMPLETE)
    world.expect_error_message(OUTSIDE_ZONE_MESSAGE)
    world.expect(read_member_ids(world) == original_ids, "the member IDs have changed")


def check_refused_domain_fails_creation(world: FaultWorld, _: ResponseMailbox) -> None:
    """Create a second stack with a domain outside its hosted zone, and check that the creation rolls back."""
    created = FaultWorld(world.playground, f"{world.stack}c")
    try:
        created.deploy(1, **created.build_own_zone_parameters(is_mistyped=True))
        created.expect_stack_status("ROLLBACK_COMPLETE")
        created.expect_error_message(OUTSIDE_ZONE_MESSAGE)
        world.problems += [*created.problems, *find_name_violations(created)]
    finally:
        created.tear_down()


def check_domain_change_rolls_back_late(world: FaultWorld, _: ResponseMailbox) -> None:
    """Lose the response to a change of the domain, check the names after the rollback, and repeat the change."""
    domain = f"{world.stack}-renamed.internal"
    world.write_control_file("lose", "Update Custom::EtcdCluster")
    world.deploy(2, Domain=domain)
    world.expect_stack_status(UPDATE_ROLLBACK_COMPLETE)
    world.problems += find_name_violations(world)
    world.resize(2, Domain=domain)


def check_continued_rollback_restores_domain(world: FaultWorld, _: ResponseMailbox) -> None:
    """Deny the stored state during a change of the domain and its rollback, and let ``repair`` continue that."""
    with world.pause_resize_at("after-turn", 1, Domain=f"{world.stack}-denied.internal"):
        world.write_control_file("calls", world.build_aws_call_fault_rule("/state.json", "refuse"))
    world.expect_stack_status("UPDATE_ROLLBACK_FAILED")
    world.remove_control_files("calls")
    world.run_repair()
    world.expect_stack_status(UPDATE_ROLLBACK_COMPLETE)


def check_late_rollback_of_upgrade_keeps_names(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that the names lead to the new members if an upgrade rolls back after the old members have left.

    The scenario then repeats the upgrade, because the stack's parameters still ask for the old version.
    """
    _roll_back_upgrade_late(world)
    world.resize(world.size, **_build_upgrade_parameters(world))


def check_deletion_after_late_rollback_leaves_no_records(world: FaultWorld, _: ResponseMailbox) -> None:
    """Delete a stack whose rollback has kept the records of members that CloudFormation no longer tracks.

    The deletion stops these members, too, and saves their data. Their instances then make it fail, until
    ``etcd-resize delete`` terminates them.
    """
    bucket = get_bucket_name(world.playground, world.stack)
    _roll_back_upgrade_late(world)

    world.try_delete()
    world.expect_stack_status("DELETE_FAILED")
    world.finish_failed_deletion()
    check_last_snapshot(world, bucket)


def _roll_back_upgrade_late(world: FaultWorld) -> None:
    """Upgrade to the next minor version, and lose the response. Members of the old version can then not rejoin."""
    original_ids = read_member_ids(world)
    world.write_control_file("lose", "Update Custom::EtcdCluster")
    world.deploy(world.size, **_build_upgrade_parameters(world))
    world.expect_stack_status(UPDATE_ROLLBACK_COMPLETE)
    world.expect(not original_ids & read_member_ids(world), "some of the old members are still there")
    world.problems += find_name_violations(world)


def _build_upgrade_parameters(world: FaultWorld) -> dict[str, str]:
    """Return the stack parameters that replace all members with members of ``NEW_VERSION``."""
    return {
        "EtcdVersion": world.playground.format_etcd_version_parameter(NEW_VERSION),
        **world.build_replacement_parameters(*range(1, world.size + 1)),
    }


def check_removed_member_is_not_published_again(world: FaultWorld, _: ResponseMailbox) -> None:
    """Remove a member by hand, let ``repair`` delete its records, and check that an update does not restore them.

    The scenario then replaces the removed member.
    """
    world.make_leader(1)
    world.remove_member(world.get_member(3).peer_urls[0])
    world.run_repair()
    world.problems += (f"after the repair, {problem}" for problem in find_name_violations(world))
    _change_unrelated_setting(world)
    world.problems += find_name_violations(world)
    world.resize(3, **world.build_replacement_parameters(3))


def _change_unrelated_setting(world: FaultWorld) -> None:
    """Run an update that changes neither the members nor their names."""
    world.resize(world.size, TimeoutSeconds=str(int(world.get_parameter("TimeoutSeconds")) + 1))


def _get_missing_etcd_skip_reason() -> str:
    """Return why the upgrade is skipped if one of its etcd versions is missing, or an empty string."""
    missing = {OLD_VERSION, NEW_VERSION} - tools.find_installed_etcds().keys()
    return f"it needs etcd {min(missing)}: run make etcd-versions" if missing else ""


FAULTS = (
    Fault(
        name="Route 53 cannot be reached",
        group="aws",
        cause="Route 53 cannot be reached while a healthy member is replaced, and then a dead one",
        after="the first update rolls back, and the second completes with a warning",
        size=3,
        next_size=2,
        run=check_outage_of_route_53,
    ),
    Fault(
        name="a domain is refused in an update",
        group="names",
        cause="an update replaces a member, and sets a Domain outside the zone HostedZoneId",
        after="rolled back with Route 53's error message; no member leaves, and the old names remain",
        size=2,
        next_size=1,
        run=check_refused_domain_keeps_old_names,
    ),
    Fault(
        name="a domain is refused in a creation",
        group="names",
        cause="a new stack has a Domain outside the zone HostedZoneId",
        after="rolled back with Route 53's error message",
        size=1,
        next_size=2,
        run=check_refused_domain_fails_creation,
    ),
    Fault(
        name="a late rollback of a new domain",
        group="names",
        cause="the response to a change of Domain is lost, and the update is repeated",
        after="each time, the domain that the stack keeps has all names, and the other one is empty",
        size=2,
        next_size=1,
        run=check_domain_change_rolls_back_late,
    ),
    Fault(
        name="a failed rollback of a new domain",
        group="names",
        cause="S3 denies the stored state during a change of Domain and its rollback, which `repair` then continues",
        after="the members have the names and the certificates of the old domain",
        size=1,
        next_size=2,
        run=check_continued_rollback_restores_domain,
    ),
    Fault(
        name="a late rollback of an upgrade",
        group="names",
        cause="the response to an upgrade is lost when the old members have left",
        after="the new members stay and keep their names, and the upgrade can be repeated",
        size=2,
        next_size=1,
        run=check_late_rollback_of_upgrade_keeps_names,
        pauses=True,
        alone=True,
        etcd=OLD_VERSION,
        skip=_get_missing_etcd_skip_reason,
    ),
    Fault(
        name="a late rollback of an upgrade, and a deletion",
        group="names",
        cause="the response to an upgrade is lost when the old members have left, and the stack is deleted",
        after="the deletion saves every write of the new members, and leaves no record",
        size=1,
        next_size=0,
        run=check_deletion_after_late_rollback_leaves_no_records,
        outage=True,
        ends_deleted=True,
        alone=True,
        etcd=OLD_VERSION,
        skip=_get_missing_etcd_skip_reason,
    ),
    Fault(
        name="a setting changes after a member was removed",
        group="names",
        cause="a member is removed by hand, `repair` deletes its records, and an update changes a setting",
        after="the removed member's address is not published again",
        size=3,
        next_size=2,
        run=check_removed_member_is_not_published_again,
    ),
)
