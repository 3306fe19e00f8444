"""Run the stages of ``etcd-resize repair`` in the order in which each makes the next one possible.

1. Deleted resources come first, because everything else needs the functions.
2. The stored state is next, because the functions refuse to act without it.
3. The running cluster gets the repairs that need no stack update.
4. A lost quorum is recovered.
5. One stack update recreates deleted member stacks and replaces lost members. Both need a quorum.
6. After a recovery, stage 3 runs again, for the members that were down and for the repairs that need a quorum.

Each stage prints what it will do, and asks for confirmation before it changes anything.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from botocore.exceptions import ClientError

from etcd_resize.errors import REPAIR_COMMAND
from etcd_resize.model.recovery_preview import LEASES_AUTO
from etcd_resize_cli.cloud.resource_inventory import Inventory, format_resource_list
from etcd_resize_cli.cloud.stacks import ROLLBACK_FAILED_STATUS
from etcd_resize_cli.diagnosis import findings, slow_members, summary
from etcd_resize_cli.diagnosis.findings import Situation
from etcd_resize_cli.diagnosis.report_problems import list_affected_members
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair import cluster_repair
from etcd_resize_cli.repair.operations import StackOperations
from etcd_resize_cli.repair.progress import show_progress
from etcd_resize_cli.repair.recovery import Recovery
from etcd_resize_cli.repair.state_repair import Repair


@dataclass(frozen=True)
class RepairOutcome:
    """The result of a repair that has run to its end."""

    situation: Situation | None
    """The cluster after the repair, or None if its certificate authority is lost for good."""
    has_acted: bool

    @property
    def is_complete(self) -> bool:
        """Return whether the cluster is healthy, and every revocation has taken effect."""
        report = self.situation.report if self.situation else {}
        return summary.is_cluster_healthy(report) and not list_affected_members(report, "revocation")


class RepairWorkflow:
    """One run of ``etcd-resize repair``. The keyword arguments are the values of its options."""

    def __init__(
        self,
        operations: StackOperations,
        *,
        leases: str = LEASES_AUTO,
        give_up: Collection[str] = (),
        abandon: Collection[str] = (),
    ) -> None:
        self._operations, self._leases, self._give_up = operations, leases, give_up
        self._abandon = abandon
        self._has_acted = operations.stack.status == ROLLBACK_FAILED_STATUS

    def run(self) -> RepairOutcome:
        """Run all stages. Raise CommandError if one fails, or if the user does not confirm it."""
        operations = self._operations
        self._check_given_up_members_exist()
        inventory = operations.take_inventory()
        has_recreated_image_parameter = cluster_repair.confirm_and_recreate_image_parameter(
            operations.account, operations.stack, inventory, needs_confirmation=operations.needs_confirmation
        )
        self._repair_resources(inventory)
        diagnosis = operations.diagnose_stored_state()
        self._confirm_and_perform(diagnosis.repairs, diagnosis.permanent_loss)
        if diagnosis.permanent_loss:
            return RepairOutcome(None, self._has_acted)
        self._confirm_and_perform(
            [
                *self._plan_cluster_repairs(operations.observe_cluster()),
                *operations.plan_certificate_renewal_retry(),
            ]
        )
        health = operations.fetch_health_report()
        if is_recovering := summary.needs_recovery(health):
            recovery = Recovery(operations, leases=self._leases, give_up=self._give_up, abandon=self._abandon)
            recovery.replace_lost_members(
                recovery.recover_quorum(health)
                or self._confirm_replacing_members_that_block_update(inventory)
            )
        else:
            operations.update_stack(self._confirm_replacing_members_that_block_update(inventory))
        if has_recreated_image_parameter:
            cluster_repair.trigger_dead_member_replacement_and_wait(
                operations.account, operations.stack, operations.console
            )
        situation = operations.observe_cluster()
        if is_recovering and (repairs := self._plan_cluster_repairs(situation)):
            self._confirm_and_perform(repairs)
            situation = operations.observe_cluster()
        return RepairOutcome(situation, self._has_acted or has_recreated_image_parameter or is_recovering)

    def _check_given_up_members_exist(self) -> None:
        """Raise CommandError if ``--give-up`` names something that is not a member of the stack."""
        if not self._give_up:
            return
        stack = self._operations.stack
        names = [
            f"{stack.cluster_name}-{number}" for number in range(1, int(stack.parameters["ClusterSize"]) + 1)
        ]
        existing = {*names, *(instance.member for instance in self._operations.instances.list_instances())}
        if unknown := sorted({*self._give_up} - existing):
            raise CommandError(f"there is no member {', '.join(unknown)}: the members are {', '.join(names)}")

    def _repair_resources(self, inventory: Inventory) -> None:
        """Fix the stack's damaged resources, and recreate its deleted ones.

        Deleted member stacks wait until the cluster is known to have a quorum, because their new members could not
        join. Raise CommandError if a damage cannot be repaired.
        """
        if not (inventory.missing or inventory.damages):
            return
        if permanent := [damage for damage in inventory.damages if not damage.problem.command]:
            raise CommandError(str(permanent[0].problem), "missing")
        lines = [f"- {damage.problem}" for damage in inventory.damages]
        if inventory.missing:
            lines.append(f"- create {format_resource_list(inventory.missing)} again")
        self._operations.print_and_confirm(lines)
        self._has_acted = True
        for fix in filter(None, (damage.fix for damage in inventory.damages)):
            try:
                fix()
            except ClientError as error:  # A failed DNS repair must not delay the recovery of the quorum.
                self._operations.console.print(str(error))
        if not all(resource.is_member_stack for resource in inventory.missing):
            self._operations.update_stack("", postpone_member_stacks=True)

    def _confirm_replacing_members_that_block_update(self, inventory: Inventory) -> str:
        """Return the comma-separated members that must be replaced so that deleted member stacks can be recreated.

        No member may join while another one is unhealthy or lost, unless the same update replaces that one. The user
        cannot replace it first, because the stack accepts no other update while a nested stack is deleted.

        Raise CommandError if no member can be replaced, because the functions cannot reach enough of them.
        """
        cluster = self._operations.stack.cluster_name
        deleted = {
            f"{cluster}-{resource.logical_id.removeprefix('Member')}"
            for resource in inventory.missing
            if resource.is_member_stack
        }
        situation = self._operations.observe_cluster() if deleted else Situation({})
        if not situation.report.get("has_quorum"):
            return ""
        if problem := next(findings.diagnose_hidden_voters(situation), None):
            raise CommandError(f"{problem}. Then run {REPAIR_COMMAND} again")
        blocking = {
            member["name"]
            for member in slow_members.find_members_that_block_joins(situation.report)
            if situation.is_own_member(member)
        }
        removed = list_affected_members(situation.report, "stray")
        names = ", ".join(sorted({*blocking, *removed} - {"", *deleted}))
        if names:
            self._operations.print_and_confirm(
                [f"- replace {names}, because no member can join beside an unhealthy one"]
            )
        return names

    def _plan_cluster_repairs(self, situation: Situation) -> list[Repair]:
        return list(
            cluster_repair.plan_cluster_repairs(self._operations.account, self._operations.stack, situation)
        )

    def _confirm_and_perform(self, repairs: Sequence[Repair], warning: str = "") -> None:
        """Print the repairs and the warning, ask once for all of them, and perform them in order."""
        lines = [*(f"- {repair.description}" for repair in repairs), *filter(None, [warning])]
        if repairs:
            self._operations.print_and_confirm(lines)
            self._has_acted = True
        elif warning:
            self._operations.console.print(warning)
        for repair in repairs:
            with show_progress(self._operations.console, repair.description):
                repair.perform()
