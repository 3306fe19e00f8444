"""Create, grow, shrink and delete a stack as a new user would, and check that it keeps a client's writes."""

from __future__ import annotations

import os
import re
import shlex
import threading
from functools import cache
from itertools import count
from pathlib import Path

from playground.client.installed_cli import install_cli
from playground.client.local import Playground
from playground.faults import checks
from playground.faults.denials.cases import Call, Phase
from playground.faults.world import COMMAND_TIMEOUT_SECONDS, FaultWorld
from playground.host import tools
from playground.host.journal import Journal
from playground.host.waiting import wait_until
from playground.load import client_bundle
from playground.load.world import Record

SIZE_BY_PHASE = {Phase.CREATION: 1, Phase.GROWTH: 2, Phase.SHRINK: 1}
SUCCESS_STATUSES = {"CREATE_COMPLETE", "UPDATE_COMPLETE", "DELETE_COMPLETE"}
MIN_WRITE_COUNT = 20

_account_lock = threading.Lock()
_subnet_numbers = count(110)
"""The third octet of each stack's addresses. The default VPCs use lower ones."""


@cache
def _install_command_and_create_role(playground: Playground) -> Path:
    """Install the command and create the whole-account role, once per playground. Return the command's folder."""
    folder = install_cli(playground)
    playground.run_command(
        str(folder / "etcd-resize"), "role", "--whole-account", timeout=COMMAND_TIMEOUT_SECONDS
    )
    return folder


class Lifecycle:
    """A driver for the phases of one stack, which has the whole-account role and a VPC of its own."""

    def __init__(self, world: FaultWorld) -> None:
        self._world, self._playground = world, world.playground
        self._call_log = Journal(self._playground.directory / "cloud/calls.jsonl")
        self._earlier_call_count = 0
        self._bucket = ""
        with _account_lock:
            command_folder = _install_command_and_create_role(self._playground)
        home = self._playground.directory / "homes" / world.stack
        home.mkdir(parents=True, exist_ok=True)
        path = (str(command_folder), str(tools.find_etcd().parent), self._playground.environment["PATH"])
        world.shell_options = (f"--chdir={home}", f"PATH={os.pathsep.join(path)}")
        self._creation_command = self._create_vpc_and_format_creation_command()

    def attempt_phase(self, phase: Phase) -> bool:
        """Run the stack operation of a phase, and return whether it has succeeded."""
        world = self._world
        self._earlier_call_count = len(self._call_log.read_records())
        if phase is Phase.CREATION:
            world.run_shell_line(self._creation_command)
        elif phase is Phase.DELETION:
            checks.check_past_events(world, pauses=False)
            world.lost_writes += world.write_stream.stop_and_find_lost_writes()
            world.try_delete()
        else:
            world.deploy(SIZE_BY_PHASE[phase])
        return world.status in SUCCESS_STATUSES

    def verify_phase(self, phase: Phase) -> None:
        """Check that the stack has reached the goal of a phase. After the creation, start the client."""
        world = self._world
        if phase is Phase.DELETION:
            if world.machines:
                world.problems.append("the deletion has left an instance")
            else:
                checks.check_last_snapshot(world, self._bucket)
            return
        world.id = self._playground.get_stack_id(world.stack)  # A second attempt creates a new stack.
        world.wait_for_healthy_voters(SIZE_BY_PHASE[phase])
        checks.check_members_and_machines(world)
        checks.check_names(world)
        if phase is Phase.CREATION:
            self._bucket = client_bundle.get_bucket_name(self._playground, world.stack)
            world.write_stream.start()
            ledger = world.write_stream.ledger
            wait_until(lambda: len(ledger.acked_numbers) >= MIN_WRITE_COUNT, "the cluster has data to lose")

    def complete_phase(self, phase: Phase) -> None:
        """Run and verify a phase that must succeed."""
        has_succeeded = self.attempt_phase(phase)
        self._world.expect(has_succeeded, f"the {phase} fails without a denial: {self._world.failure_reason}")
        self.verify_phase(phase)

    def list_calls(self) -> list[tuple[Call, Record]]:
        """Return the functions' calls since the last phase began, each with its record in the call log.

        The scheduled functions are omitted, because their roles belong to a nested stack.
        """
        return [
            (Call(role[1], permission["action"]), record)
            for record in self._call_log.read_records()[self._earlier_call_count :]
            if (role := re.fullmatch(rf"{self._world.stack}-(\w+)Role-\w+", record["role"]))
            for permission in record["permissions"]
        ]

    def _create_vpc_and_format_creation_command(self) -> str:
        """Return the command that creates the stack in a new VPC. It has no S3 endpoint, so the stack adds one."""
        world, playground, ec2 = self._world, self._playground, self._playground.client("ec2")
        cidr = f"{playground.network}.{next(_subnet_numbers)}.0/24"
        vpc = ec2.create_vpc(CidrBlock=cidr)["Vpc"]["VpcId"]
        ec2.modify_vpc_attribute(VpcId=vpc, EnableDnsHostnames={"Value": True})
        subnet = ec2.create_subnet(VpcId=vpc, CidrBlock=cidr, AvailabilityZone=f"{playground.region}a")
        (table,) = ec2.describe_route_tables(Filters=[{"Name": "vpc-id", "Values": [vpc]}])["RouteTables"]
        parameters = {
            **playground.get_required_parameters(),
            **world.timeout_parameters,
            "ClusterName": world.stack,
            "ClusterSize": SIZE_BY_PHASE[Phase.CREATION],
            "VpcId": vpc,
            "SubnetIds": subnet["Subnet"]["SubnetId"],
            "RouteTableIds": table["RouteTableId"],
        }
        assignments = shlex.join(f"{name}={value}" for name, value in parameters.items())
        return f"etcd-resize --stack {world.stack} deploy --yes {assignments}"
