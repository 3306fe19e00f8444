"""Creates or updates a stack with a change set, and waits until CloudFormation is done."""

from __future__ import annotations

import time
from argparse import Namespace
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from botocore.exceptions import ClientError, WaiterError
from rich.console import Console

from etcd_resize.aws import as_parameters, as_tags, code, entries, tags_of
from etcd_resize_cli import files
from etcd_resize_cli.cloud import image_parameter, networks
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import IN_REVIEW, Stack, at_rest, check, existing, failed_creation, find
from etcd_resize_cli.cloud.watching import Watcher
from etcd_resize_cli.deployment import documents, hcl, parameters, preflight, preview
from etcd_resize_cli.deployment.explaining import explained
from etcd_resize_cli.problem import Failed

CAPABILITIES = ("CAPABILITY_IAM", "CAPABILITY_AUTO_EXPAND")
NOTHING = ("didn't contain changes", "No updates are to be performed")
OVERTAKEN = {"ChangeSetNotFound", "InvalidChangeSetStatus"}
"""CloudFormation's errors for a change set after another change. The execution of one deletes all others."""
GOOD = {"CREATE_COMPLETE", "UPDATE_COMPLETE"}


@dataclass(frozen=True)
class Changer:
    """Changes the stack of this name."""

    account: Account
    name: str
    console: Console
    role: str = ""
    """The new service role for CloudFormation, if the user names one."""
    tags: Mapping[str, str] = field(default_factory=dict)
    """New or changed tags of the stack, and so of its resources. The others stay."""
    topics: Sequence[str] = ()
    """The SNS topics that get the stack's events from now on; empty for those that it has."""
    termination_protection: str | None = None
    """``on`` or ``off``; None for as it is."""
    dry_run: bool = False
    """Whether to say only what would change."""
    arguments: Namespace | None = None
    """The user's command line, from which a refusal derives one that works."""
    enforce_quota: bool = True
    """Whether a shortage of vCPUs refuses the change. A repair only warns of it."""

    def say(self, text: str) -> None:
        """Tell the user what happens."""
        self.console.print(text)

    def deploy(
        self, upload: Callable[[], str], requested: Mapping[str, str], declared: Collection[str]
    ) -> Stack | None:
        """Create the stack from a template, or update it to this template. Return None after a dry run.

        ``upload`` uploads the template and returns its URL. It is called only after all checks have passed, so a
        refused deployment creates nothing. ``declared`` names the template's parameters. Raises Failed on failure.
        """
        stack = self._find_stack()
        if stack and stack.was_created:
            image_parameter.check_parameter(self.account, stack, requested)
            self._run_preflight(requested, stack.parameters)
            return self._change(stack, requested, declared, {"TemplateURL": upload()})
        self.say(
            f"{self.name} is a new stack, in the account {self.account.number} and the region {self.account.region}."
        )
        if failed := stack or failed_creation(self.account, self.name):
            requested = self._continued(failed, requested, declared)
        elif "VpcId" not in requested:
            defaults, notes = networks.parameters(
                self.account, instance_type=requested.get("InstanceType", "")
            )
            for note in notes:
                self.say(note)
            requested = {**defaults, **requested}
            self.say("The network is " + " ".join(f"{name}={value}" for name, value in defaults.items()))
        if requested.get("BaseUserData") and not requested.get("PublicAddresses"):
            self.say(
                "The members have no public address. If your BaseUserData needs the internet, use subnets with a NAT"
                " gateway, or set PublicAddresses=on."
            )
        self._run_preflight(requested, {})
        url = upload()
        if stack:
            self._delete_failed_stack(stack)
        options = failed.options if failed else {}
        return self._change(None, requested, declared, {**options, "TemplateURL": url})

    def update(
        self, stack: Stack, requested: Mapping[str, str], words: Sequence[str] = (), *, plan: str = ""
    ) -> Stack | None:
        """Change only parameters. The stack keeps its template, so it stays on its release. None after a dry run.

        ``plan``: what the user reads before it begins, if there is something to change and AWS accepts it.
        """
        summary = self.account.client("cloudformation").get_template_summary(StackName=stack.id)
        declared = {
            parameter["ParameterKey"]: parameter.get("ParameterType", "String")
            for parameter in summary.get("Parameters", ())
        }
        requested = {**parameters.read(words, declared), **requested}
        image_parameter.check_parameter(self.account, stack, requested)
        self._run_preflight(requested, stack.parameters)
        return self._change(stack, requested, declared, {"UsePreviousTemplate": True}, plan)

    def _run_preflight(self, requested: Mapping[str, str], before: Mapping[str, str]) -> None:
        networks.refuse_vpc_change(before, requested)
        preflight.check(
            self.account,
            self.name,
            requested,
            before,
            self.say,
            arguments=self.arguments,
            enforce_quota=self.enforce_quota,
        )

    def _find_stack(self) -> Stack | None:
        """Return the stack to update, or one whose creation failed, or None if there is no stack."""
        stack = find(self.account, self.name)
        if stack is None or stack.status == IN_REVIEW:
            return None
        check(self.account, stack)
        if stack.was_created:
            return at_rest(stack)
        if self.dry_run:
            raise Failed(
                f"the first deploy of {self.name} failed, so there is nothing to compare: the next one deletes the"
                " rest, and creates the stack again"
            )
        return stack

    def _delete_failed_stack(self, stack: Stack) -> None:
        """Delete a stack whose creation failed, because CloudFormation cannot update it."""
        self.say(f"deleting what is left of {self.name}, whose first deploy failed")
        watcher = Watcher(self.account, stack, self.console)
        self.account.client("cloudformation").delete_stack(StackName=stack.id)
        if watcher.until_rest() != "DELETE_COMPLETE":
            raise Failed(explained(self.account, stack.id))

    def _continued(
        self, failed: Stack, requested: Mapping[str, str], declared: Collection[str]
    ) -> Mapping[str, str]:
        """The parameters of a stack whose creation failed, and over them those that are ``requested`` now."""
        previous = {name: value for name, value in failed.parameters.items() if name in declared}
        if requested.get("VpcId", previous.get("VpcId")) != previous.get("VpcId"):
            previous = {name: value for name, value in previous.items() if name not in networks.OF_VPC}
        previous = {name: value for name, value in previous.items() if name not in requested}
        usual = documents.defaults()
        self.say(
            f"The first deploy of {self.name} failed, so this one keeps its parameters: "
            + " ".join(f"{name}={value}" for name, value in previous.items() if value != usual.get(name))
            + (
                ". To begin without data, add RestoreFrom=off"
                if previous.get("RestoreFrom", "off") not in {"", "off"}
                else ""
            )
        )
        return {**previous, **requested}

    def _change(
        self,
        stack: Stack | None,
        requested: Mapping[str, str],
        declared: Collection[str],
        template: Mapping[str, Any],
        plan: str = "",
    ) -> Stack | None:
        client = self.account.client("cloudformation")
        request = {**template, **self._options(stack.options if stack else template)}
        change_set = client.create_change_set(
            StackName=self.name,
            ChangeSetName=f"etcd-resize-{time.time_ns()}",
            ChangeSetType="UPDATE" if stack else "CREATE",
            Capabilities=CAPABILITIES,
            Parameters=as_parameters(requested, {*declared} & {*(stack.parameters if stack else ())}),
            **request,
        )
        changing = find(self.account, change_set["StackId"])
        assert changing  # noqa: S101 - its change set was just made
        try:
            with self.console.status(f"{self.name}: CloudFormation compares the change with the stack"):
                client.get_waiter("change_set_create_complete").wait(
                    ChangeSetName=change_set["Id"], WaiterConfig={"Delay": 2, "MaxAttempts": 300}
                )
        except WaiterError as error:
            reason = str(error.last_response.get("StatusReason", error))
            client.delete_change_set(ChangeSetName=change_set["Id"])
            if stack and any(words in reason for words in NOTHING):
                self.say(f"{self.name} needs no update.")
                self._protect(stack)
                return stack
            raise Failed(reason) from error
        if plan:
            self.say(plan)
        if stack and (warning := hcl.undone(self.name, stack.parameters, requested, request)):
            self.say(warning)
        if self.dry_run:
            self._preview(
                changing,
                change_set["Id"],
                stack.parameters if stack else {},
                requested,
                uploaded="TemplateURL" in template,
            )
            return None
        watcher = Watcher(self.account, changing, self.console)
        try:
            client.execute_change_set(ChangeSetName=change_set["Id"])
        except ClientError as error:
            if code(error) not in OVERTAKEN:
                raise
            raise Failed(
                f"nothing was changed, because another change of {self.name} has begun: run etcd-resize status"
            ) from error
        if watcher.until_rest() not in GOOD:
            raise Failed(explained(self.account, changing.id))
        self._protect(changing)
        changed = existing(self.account, changing.id)
        if (warnings := changed.outputs.get("Warnings", "none")) != "none":
            self.say(f"Warning: {warnings}")
        return changed

    def _protect(self, stack: Stack) -> None:
        """Set the termination protection, if the user names it. A change set cannot have it."""
        if self.termination_protection and not self.dry_run:
            self.account.client("cloudformation").update_termination_protection(
                StackName=stack.id, EnableTerminationProtection=self.termination_protection == "on"
            )

    def _options(self, before: Mapping[str, Any]) -> dict[str, object]:
        """What the user has given besides parameters. CloudFormation keeps all that is not named."""
        tags = as_tags({**tags_of(before), **self.tags}) if self.tags else ()
        options = {"RoleARN": self.role, "NotificationARNs": [*self.topics], "Tags": tags}
        return {name: value for name, value in options.items() if value}

    def _preview(
        self,
        stack: Stack,
        change_set: str,
        before: Mapping[str, str],
        requested: Mapping[str, str],
        *,
        uploaded: bool,
    ) -> None:
        """Print what a change set would do, and delete it. A new stack goes, too, unless it has other change sets."""
        client = self.account.client("cloudformation")
        listed = entries(client, "describe_change_set", "Changes", ChangeSetName=change_set)
        changes = [change["ResourceChange"] for change in listed]
        client.delete_change_set(ChangeSetName=change_set)
        if stack.status == IN_REVIEW and not client.list_change_sets(StackName=stack.name)["Summaries"]:
            client.delete_stack(StackName=stack.id)
        unchanged = (
            "the stack has not changed. The release stays in its bucket"
            if uploaded
            else "nothing has changed"
        )
        whole, watch = files.template(), files.template("watch.yaml")
        for line in (
            *preview.summary(before, {**before, **requested}, changes),
            preview.cost(before, {**before, **requested}, whole, watch),
            f"This was a dry run: {unchanged}.",
        ):
            self.say(line)
