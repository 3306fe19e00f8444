"""Remove the old members of a cluster that a stack has joined, and make the cluster the stack's own.

The maintenance function examines and removes the members, and a stack update does the rest. Each run starts from
what it finds in the cluster, so an interrupted adoption continues when the command is run again.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from etcd_resize.aws import NOT_TERMINATED_FILTER, STACK_ID_TAG, find_instances
from etcd_resize.model.aws.instances import PROVIDER_TAG
from etcd_resize.model.formats.operation import ResponseT
from etcd_resize.model.health.report import HealthReport
from etcd_resize.model.maintenance import maintenance_operations as operations
from etcd_resize.model.maintenance.adoption import AdoptionSurvey
from etcd_resize.planning.adoption.old_members import find_obstacles, find_risks
from etcd_resize_cli.adoption.announcement import (
    describe_adoption,
    describe_lasting_effects,
    describe_traffic,
)
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, get_cluster_stack, require_updatable
from etcd_resize_cli.cloud.functions.invocations import fetch_health_report, send_request
from etcd_resize_cli.cloud.network.endpoints import get_endpoints_and_warn_about_addresses
from etcd_resize_cli.confirmation.prompt import Prompt
from etcd_resize_cli.confirmation.terms import Consequence, Terms
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.diagnosis.output.summary import format_outdated_members_notice
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.messages.progress import show_progress
from etcd_resize_cli.terminal.interruptions import report_if_interrupted


@dataclass(frozen=True)
class Adoption:
    """One run of ``etcd-resize adopt`` on a stack that has ``ExistingEndpoints``."""

    changer: StackChanger
    stack: Stack
    needs_confirmation: bool
    accepts_risks: bool
    """Whether to go on although the old members have clients, or the stack has too few members."""

    def run(self) -> None:
        """Show the plan, and carry it out unless this is a dry run. Raise CommandError if it is refused or fails."""
        survey = self._survey_cluster()
        echo = self.changer.echo
        report = fetch_health_report(self.changer.account, self.stack)
        lines = [
            *describe_adoption(self.stack, survey),
            *describe_lasting_effects(self.stack, survey, report),
        ]
        echo("\n".join(lines))
        self._require_no_obstacles(survey, "Nothing was changed")
        for risk in find_risks(survey):
            echo(f"Warning: {risk.text}.")
        if self.changer.dry_run:
            echo("This was a dry run, so nothing was changed.")
            return

        prompt = Prompt(self.changer.account, self.stack, self.needs_confirmation)
        survey, report = prompt.confirm((survey, report), self._observe_again, _get_adoption_terms)

        with report_if_interrupted("The adoption has not finished. To continue, run etcd-resize adopt"):
            snapshot = self._invoke_maintenance(
                "taking a snapshot", operations.CreateSnapshot(on_demand=True)
            )["Snapshot"]
            echo(f"The snapshot is {snapshot}")
            self._remove_old_members(survey)
        echo("Disable etcd on the old hosts, so that it does not start there again.")
        self._take_ownership()

    def _observe_again(self) -> tuple[AdoptionSurvey, HealthReport]:
        """Examine the cluster after the user's answer. Raise CommandError if there is now a reason to refuse."""
        survey = self._survey_cluster()
        self._require_no_obstacles(survey, "Nothing was changed")
        return survey, fetch_health_report(self.changer.account, self.stack)

    def _remove_old_members(self, confirmed: AdoptionSurvey) -> None:
        """Remove the old members one at a time, and examine the cluster again before each removal."""
        while (survey := self._survey_cluster()).old_members:
            if not set(survey.old_member_ids) <= set(confirmed.old_member_ids):
                raise CommandError("another member has joined in the meantime: run etcd-resize adopt again")
            self._require_no_obstacles(survey, "The adoption has stopped")
            if (next_member := survey.old_members[0]).traffic is None:
                self.changer.echo(f"{next_member.member.label}: {describe_traffic(None)}")
            request = operations.RemoveOldMember(survey.old_member_ids)
            for step in self._invoke_maintenance("removing an old member", request)["Steps"]:
                self.changer.echo(f"Done: {step}")

    def _take_ownership(self) -> None:
        """Clear ``ExistingEndpoints``, which also imports the certificate authority."""
        changer = self.changer
        stack = require_updatable(get_cluster_stack(changer.account, self.stack.id))
        stack = changer.update(stack, {"ExistingEndpoints": ""}) or stack
        changer.echo(
            f"{stack.name} now owns the cluster. Clients find it at {get_endpoints_and_warn_about_addresses(stack)}"
        )
        if notice := format_outdated_members_notice(stack.outputs):
            changer.echo(notice)
        if group := stack.parameters.get("ExistingSecurityGroupId", "").strip():
            changer.echo(
                f"The hosts in the old security group {group} can still reach the members' ports. Once no client"
                " depends on that group, close them, and remove the parameter from your files:\n"
                "  etcd-resize deploy ExistingSecurityGroupId="
            )

    def _require_no_obstacles(self, survey: AdoptionSurvey, outcome: str) -> None:
        """Raise CommandError with all reasons against the adoption, if there are any."""
        obstacles = list(find_obstacles(survey))
        if problems := [*obstacles, *(() if self.accepts_risks else find_risks(survey))]:
            override = "" if obstacles else " To accept this instead, add --force."
            reasons = "".join(f"- {problem}\n" for problem in problems)
            raise CommandError(f"{outcome}, because:\n{reasons}Then run etcd-resize adopt again.{override}")

    def _survey_cluster(self) -> AdoptionSurvey:
        """Return the maintenance function's survey, completed with what EC2 knows about the old members.

        The function recognizes another stack's member only while it can reach that member's agent.
        """
        survey = self._invoke_maintenance(
            "looking for clients of the old members", operations.SurveyOldMembers()
        )

        filters = {
            "tag-key": [PROVIDER_TAG],
            # A copy of an instance has the other tags, but no stack manages it.
            f"tag:{STACK_ID_TAG}": ["*"],
            "vpc-id": [self.stack.parameters.vpc_id],
            **NOT_TERMINATED_FILTER,
        }
        instances = find_instances(self.changer.account.client("ec2"), filters)
        addresses = {instance.get("PrivateIpAddress") for instance in instances}

        old_members = (
            replace(old, is_managed=True) if old.member.hosts & addresses else old
            for old in survey.old_members
        )
        return replace(survey, old_members=tuple(old_members))

    def _invoke_maintenance(
        self, description: str, request: operations.MaintenanceOperation[ResponseT]
    ) -> ResponseT:
        with show_progress(self.changer.console, description):
            return send_request(self.changer.account, self.stack, request)


def _get_adoption_terms(observation: tuple[AdoptionSurvey, HealthReport]) -> Terms:
    """Return what an adoption takes away. The clients' traffic is left out, because only ``--force`` accepts any."""
    survey, report = observation
    consequences = [Consequence("remove", str(old.member.id), old.member.label) for old in survey.old_members]
    if any(member.serves_v2 for member in report.members):
        consequences.append(Consequence("rely on a snapshot that lacks the keys of the v2 API"))
    return Terms(consequences)
