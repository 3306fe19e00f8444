"""Define the resizes during which faults are injected, and the two statuses in which each can end."""

from __future__ import annotations

from dataclasses import dataclass

from playground.faults.world import FaultWorld

UPDATE_COMPLETE, UPDATE_ROLLBACK_COMPLETE = "UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE"
OUTCOME_DESCRIPTIONS = {
    UPDATE_COMPLETE: "the update completes",
    UPDATE_ROLLBACK_COMPLETE: "rolled back to the previous members",
}


@dataclass(frozen=True)
class Resize:
    """A change from ``initial_size`` to ``size`` members. ``replaced`` is the number of a member to replace, or 0."""

    name: str
    initial_size: int
    size: int
    replaced: int = 0

    def build_replacement_parameters(self, world: FaultWorld) -> dict[str, str]:
        """Return the stack parameter that triggers this resize's member replacement, or nothing if there is none."""
        return world.build_replacement_parameters(self.replaced) if self.replaced else {}

    def make_leaving_member_leader(self, world: FaultWorld) -> None:
        """Transfer the leadership to the member that this resize removes or replaces, if there is such a member.

        This forces the Lambda function to move the leadership away before the removal.
        """
        if self.replaced or self.size < self.initial_size:
            world.make_leader(self.replaced or self.initial_size)

    def choose_follow_up_size(self, status: str) -> int:
        """Return the cluster size for a second resize, which verifies that the stack still works after the fault.

        ``status`` is the stack's status after this resize. The returned size always differs from the size that the
        cluster has in that status.
        """
        if self.size == self.initial_size:
            return self.size - 1
        return self.initial_size if status == UPDATE_COMPLETE else self.size

    def expect_status_and_healthy_voters(self, world: FaultWorld, expected_status: str) -> None:
        """Check that the stack has the expected status, and wait for the matching number of healthy voters."""
        world.expect_stack_status(expected_status)
        world.wait_for_healthy_voters(self.size if expected_status == UPDATE_COMPLETE else self.initial_size)


GROW, SHRINK, REPLACE = (
    Resize("1 → 2", 1, 2),
    Resize("2 → 1", 2, 1),
    Resize("a replacement", 2, 2, replaced=2),
)
GROW_FROM_THREE, SHRINK_FROM_THREE = Resize("3 → 4", 3, 4), Resize("3 → 2", 3, 2)
REPLACE_ONE_OF_THREE = Resize("a replacement of three", 3, 3, replaced=2)


def read_member_ids(world: FaultWorld) -> set[int]:
    """Return the IDs of the cluster's current members."""
    return {member.id for member in world.read_cluster_view().members}
