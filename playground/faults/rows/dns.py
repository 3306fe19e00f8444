"""Make Route 53 fail during updates."""

from __future__ import annotations

from playground.faults import invariants
from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.rows.resizes import REPLACE_ONE_OF_THREE, UPDATE_COMPLETE, UPDATE_ROLLBACK_COMPLETE
from playground.faults.world import FaultWorld

ROUTE_53_CALLS = "/2013-04-01/"
"""The version of the API, which is part of the URL of every call to Route 53."""


def check_outage_of_route_53(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that an outage of Route 53 stops the removal of a healthy member, but not that of a dead member.

    The outage affects only the provider function. The next update must correct the records.
    """
    world.write_control_file("calls", world.build_aws_call_fault_rule(ROUTE_53_CALLS, "unreachable"))
    world.deploy(3, **world.build_replacement_parameters(2))
    REPLACE_ONE_OF_THREE.expect_status_and_healthy_voters(world, UPDATE_ROLLBACK_COMPLETE)
    world.expect_error_message("addresses are still in DNS")
    world.problems += invariants.find_dns_violations(world)
    world.make_leader(1)
    world.kill(2)
    world.deploy(3, **world.build_replacement_parameters(2))
    REPLACE_ONE_OF_THREE.expect_status_and_healthy_voters(world, UPDATE_COMPLETE)
    warnings = world.playground.get_outputs(world.stack)["Warnings"]
    world.expect("DNS records may be out of date" in warnings, f"the output Warnings is {warnings!r}")
    world.remove_control_files("calls")
    world.resize(3, TimeoutSeconds=str(int(world.get_parameter("TimeoutSeconds")) + 1))
    world.problems += invariants.find_dns_violations(world)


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
)
