"""Make CloudFormation recreate resources that were deleted outside it, without changing the stack's release.

CloudFormation creates only resources that are new in a template, so this takes two updates. The first update
removes the missing resources and replaces references to them with their last values, so that nothing else changes.
The second update restores the full template. The first template records the URL of the second, so that an
interrupted repair can be resumed.

New members cannot join a cluster without a quorum, and its recovery may need the other deleted resources. Deleted
member stacks can therefore be postponed: a template in between brings back everything else.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from rich.console import Console

from etcd_resize.aws import build_update_parameters
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize_cli.cloud import resource_inventory
from etcd_resize_cli.cloud.cloudformation.events import STACK_RESOURCE_TYPE
from etcd_resize_cli.cloud.cloudformation.stack_kinds import REPAIR_METADATA_KEY
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, fetch_processed_template, find_stack, get_stack
from etcd_resize_cli.cloud.iam.roles import get_role_prefix
from etcd_resize_cli.cloud.resource_inventory import StackResource
from etcd_resize_cli.cloud.s3 import uploads
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.stack_watcher import StackWatcher
from etcd_resize_cli.deployment.change_sets import STACK_CAPABILITIES
from etcd_resize_cli.deployment.drift import Drift
from etcd_resize_cli.deployment.messages.failure_report import explain_last_failure
from etcd_resize_cli.errors import CommandError

DEPENDENT_RESOURCE_TYPES = {
    "AWS::Lambda::Permission",
    "AWS::Lambda::EventInvokeConfig",
    "AWS::Logs::MetricFilter",
}
"""The resource types that AWS deletes together with their function or log group."""
WITHOUT_MEMBERS_KEY = "TemplateWithoutMembers"
"""The key in a reduced template's metadata with the URL of the template that lacks only the member stacks."""
_SUB_VARIABLE_PATTERN = re.compile(r"\$\{([\w.]+)\}")


def remove_resources_from_template(
    template: Mapping[str, Any], missing: Collection[str], values: Mapping[str, str]
) -> dict[str, Any]:
    """Return a copy of the template without the ``missing`` resources and those that AWS deleted along with them.

    ``values`` maps references, such as ``Provider`` or ``Provider.Arn``, to the literals that replace them. A
    reference to a removed resource that has no such value is dropped.
    """

    def get_parent_resource(definition: Mapping[str, Any]) -> str:
        """Return the logical ID of the function or log group that a dependent resource belongs to."""
        properties = definition["Properties"]
        return _get_reference_name(
            properties.get("FunctionName") or properties.get("LogGroupName")
        ).partition(".")[0]

    def replace_references(node: Any) -> Any:
        if (name := _get_reference_name(node)) in values or name.partition(".")[0] in removed:
            return values.get(name, {"Ref": "AWS::NoValue"})
        if isinstance(node, list):
            return list(map(replace_references, node))
        if not isinstance(node, dict):
            return node

        node = {key: replace_references(value) for key, value in node.items()}
        if isinstance(text := node.get("Fn::Sub"), str):
            node["Fn::Sub"] = replace_sub_variables(text)
        elif text:
            node["Fn::Sub"] = [replace_sub_variables(text[0]), text[1]]

        if dependencies := node.pop("DependsOn", None):
            remaining = [
                name
                for name in ([dependencies] if isinstance(dependencies, str) else dependencies)
                if name not in removed
            ]
            node |= {"DependsOn": remaining} if remaining else {}

        return node

    def replace_sub_variables(text: str) -> str:
        return _SUB_VARIABLE_PATTERN.sub(
            lambda match: values.get(match[1], "" if match[1].partition(".")[0] in removed else match[0]),
            text,
        )

    resources = template["Resources"]
    attached = (
        name
        for name, resource in resources.items()
        if resource["Type"] in DEPENDENT_RESOURCE_TYPES and get_parent_resource(resource) in missing
    )
    removed = {*missing, *attached}
    return {
        **template,
        "Resources": {
            name: replace_references(definition)
            for name, definition in resources.items()
            if name not in removed
        },
        "Outputs": replace_references(template["Outputs"]),
    }


def _get_reference_name(node: object) -> str:
    """Return the name that a ``Ref`` or ``Fn::GetAtt`` node refers to, such as ``Provider`` or ``Provider.Arn``.

    Return an empty string for any other node.
    """
    target = (node.get("Ref") or node.get("Fn::GetAtt") or "") if isinstance(node, dict) else ""
    return target if isinstance(target, str) else ".".join(target)


def recreate_resources(
    account: Account,
    stack: Stack,
    missing: Collection[StackResource],
    console: Console,
    requested: Mapping[str, str],
    *,
    postpone_member_stacks: bool = False,
) -> None:
    """Recreate the missing resources through stack updates. Raise CommandError if an update fails.

    All resources are removed from their templates before any is added back, because a new resource in the parent
    stack can change its nested stack. ``requested`` holds parameters to change in the second update of the parent
    stack. With ``postpone_member_stacks``, the deleted stacks of members stay missing.
    """
    if postpone_member_stacks and all(
        resource.is_member_stack for resource in missing if resource.stack_id == stack.id
    ):
        missing = [resource for resource in missing if not resource.is_member_stack]

    role = {"RoleARN": stack.options["RoleARN"]} if "RoleARN" in stack.options else {}
    stack_ids = sorted({resource.stack_id for resource in missing}, key=lambda stack_id: stack_id != stack.id)
    updaters = {
        stack_id: _TemplateUpdater(
            account, get_stack(account, stack_id), console, role, get_role_prefix(stack)
        )
        for stack_id in stack_ids
    }

    for stack_id, updater in updaters.items():
        updater.update_stack_without_missing_resources(
            [resource for resource in missing if resource.stack_id == stack_id and resource.physical_id]
        )
    for stack_id, updater in updaters.items():
        updater.restore_template(
            requested if stack_id == stack.id else {}, postpone_member_stacks=postpone_member_stacks
        )


class _TemplateUpdater:
    """An updater that swaps the template of one stack to remove resources and to add them back."""

    def __init__(
        self, account: Account, stack: Stack, console: Console, options: Mapping[str, str], role_prefix: str
    ) -> None:
        self._account = account
        self._stack = stack
        self._console = console
        self._options = options
        self._role_prefix = role_prefix
        """The prefix of the root stack's service role, which selects the upload bucket. A nested stack lacks it."""
        self._client = account.client("cloudformation")

    def _echo(self, text: str) -> None:
        self._console.print(f"{self._stack.name}: {text}")

    def update_stack_without_missing_resources(self, missing: Collection[StackResource]) -> None:
        """Update the stack to a template without the ``missing`` resources.

        The full template is uploaded first. Its URL is saved in the metadata of the reduced template, for
        ``restore_template``. So is that of a template which lacks only the member stacks, if those are missing, too.
        """
        if missing:
            template = fetch_processed_template(self._account, self._stack.id)
            metadata = template.get("Metadata", {})
            repair_metadata = metadata.get(REPAIR_METADATA_KEY) or {
                "Template": self._upload_template(self._fetch_original_template()),
                "Resources": {},
            }
            member_stacks = [resource for resource in missing if resource.is_member_stack]
            if 0 < len(member_stacks) < len(missing) and not repair_metadata["Resources"]:
                url = self._upload_reduced_template(template, member_stacks, repair_metadata)
                repair_metadata = {**repair_metadata, WITHOUT_MEMBERS_KEY: url}
            self._echo("removing the deleted resources from the template.")
            self._update_stack(self._upload_reduced_template(template, missing, repair_metadata), {})

    def _upload_reduced_template(
        self,
        template: Mapping[str, Any],
        missing: Collection[StackResource],
        repair_metadata: Mapping[str, Any],
    ) -> str:
        """Upload a copy of the template that lacks the ``missing`` resources and lists them, and return its URL."""
        types_by_id = {resource.logical_id: resource.type for resource in missing}
        reduced = remove_resources_from_template(
            template, types_by_id, dict(self._iter_literal_values_for_references(missing))
        )
        reduced["Metadata"] = {
            **template.get("Metadata", {}),
            REPAIR_METADATA_KEY: {**repair_metadata, "Resources": repair_metadata["Resources"] | types_by_id},
        }

        return self._upload_template(json.dumps(reduced, default=str))

    def restore_template(self, requested: Mapping[str, str], *, postpone_member_stacks: bool) -> None:
        """Update the stack back to its full template, so that CloudFormation recreates the removed resources.

        Do nothing if the stack already has its full template, as it can after an update of the parent stack. With
        ``postpone_member_stacks``, use the template without the deleted member stacks if there is one.
        """
        template = fetch_processed_template(self._account, self._stack.id)
        if repair_metadata := template.get("Metadata", {}).get(REPAIR_METADATA_KEY):
            self._echo("creating the deleted resources again.")
            drift = Drift.from_update(self._stack.name, self._stack.parameters, requested)
            for warning in drift.describe_for_parent(self._stack, {}):
                self._console.print(warning)

            partial_url = repair_metadata.get(WITHOUT_MEMBERS_KEY) if postpone_member_stacks else None
            self._update_stack(partial_url or repair_metadata["Template"], requested)

    def _update_stack(self, url: str, requested: Mapping[str, str]) -> None:
        watcher = StackWatcher(self._account, self._stack, self._console)
        self._client.update_stack(
            StackName=self._stack.id,
            TemplateURL=url,
            Capabilities=STACK_CAPABILITIES,
            Parameters=build_update_parameters(requested, self._stack.parameters),
            **self._options,
        )
        if watcher.wait_for_completion() != StackStatus.UPDATE_COMPLETE:
            raise CommandError(explain_last_failure(self._account, self._stack.id))

    def _fetch_original_template(self) -> str:
        body = self._client.get_template(StackName=self._stack.id, TemplateStage="Original")["TemplateBody"]
        return body if isinstance(body, str) else json.dumps(body)

    def _upload_template(self, template: str) -> str:
        return uploads.upload_template(self._account, template, self._echo, self._role_prefix)

    def _iter_literal_values_for_references(
        self, missing: Collection[StackResource]
    ) -> Iterator[tuple[str, str]]:
        """Yield pairs of a template reference, such as ``Provider.Arn``, and the literal value that replaces it.

        The pairs cover the ``missing`` resources, and the stack parameters that CloudFormation resolves from SSM.
        Those parameters are pinned, because a newer image would make CloudFormation invoke the Lambda functions.
        """
        yield from self._stack.resolved_parameters.items()

        _, partition, _, region, account_id, _ = self._stack.id.split(":")
        for resource in missing:
            yield resource.logical_id, resource.physical_id
            if arn := resource_inventory.CHECKED_RESOURCE_TYPES[resource.type].arn_format:
                arn = arn.format(
                    name=resource.physical_id, account=account_id, place=f"{region}:{account_id}"
                )
                yield f"{resource.logical_id}.Arn", f"arn:{partition}:{arn}"
            elif resource.type == STACK_RESOURCE_TYPE and (
                nested := find_stack(self._account, resource.physical_id)
            ):
                yield from (
                    (f"{resource.logical_id}.Outputs.{name}", value) for name, value in nested.outputs.items()
                )
