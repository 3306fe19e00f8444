"""Add members as users do: with a stack update, which runs the functions in the playground's Lambda."""

from __future__ import annotations

from itertools import cycle

from bench.growth import clients
from bench.growth.methods import (
    INITIAL_SIZE,
    STEP_TIMEOUT_SECONDS,
    TARGET_SIZE,
    GrowthMeasurement,
    wait_for_cluster_condition,
)
from playground.client.account import PlaygroundError
from playground.host.waiting import wait_until
from playground.load.client_bundle import get_bucket_name
from playground.load.observer import has_healthy_voters
from playground.load.world import World
from playground.machines.process_machine import CONFIG_DIR

BOOT_SECONDS = (6.0, 6.4, 6.1, 6.5, 6.2, 6.6, 6.3)
"""The simulated times to install etcd, which the growths use in turn.

Each ensures that the function is already waiting when the measurement starts, as on AWS. By then, it polls about every
0.7 seconds. With a single value, a stack would gain or lose the same part of that pause in every growth.
"""


class StackMethod:
    """The method that adds members by updating a playground stack, whose instances are local processes."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._boot_seconds = cycle(BOOT_SECONDS)

    def grow(self) -> GrowthMeasurement:
        """Update the stack to ``TARGET_SIZE`` members under load, and measure the duration and write latency.

        The measurement starts when all new instances have installed etcd. Raise PlaygroundError if the update
        fails.
        """
        world = self._world
        with (
            world.inject_fault("boot-seconds", str(next(self._boot_seconds))),
            world.connect() as gateway,
            clients.run_writers(world.endpoints, world.client_bundle) as writers,
        ):
            world.start_deploy(TARGET_SIZE)
            wait_until(
                lambda: self._count_machines_with_etcd_installed() == TARGET_SIZE,
                "all instances are ready",
                STEP_TIMEOUT_SECONDS,
            )
            writers.start_measurement()
            wait_for_cluster_condition(gateway, lambda view: has_healthy_voters(view, TARGET_SIZE))
            growth = writers.finish_measurement()
        if (status := world.wait_for_stack_operation()) != "UPDATE_COMPLETE":
            raise PlaygroundError(f"{world.stack} is in {status}: {world.failure_reason}")
        return growth

    def shrink(self) -> None:
        """Update the stack back to ``INITIAL_SIZE`` members, and delete the snapshots of that update."""
        self._world.resize(INITIAL_SIZE)
        self._delete_snapshots()

    def _delete_snapshots(self) -> None:
        """Delete all snapshots, because the playground's S3 keeps them in memory."""
        world = self._world
        s3, name = world.playground.client("s3"), get_bucket_name(world.playground, world.stack)
        versions = s3.list_object_versions(Bucket=name, Prefix=f"{world.stack}/snapshots/")["Versions"]
        for version in versions:
            s3.delete_object(Bucket=name, Key=version["Key"], VersionId=version["VersionId"])

    def _count_machines_with_etcd_installed(self) -> int:
        return sum(
            (machine.folder / "root" / CONFIG_DIR / "state").exists() for machine in self._world.machines
        )
