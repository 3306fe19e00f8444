"""Makes CloudFormation create again what somebody has deleted. The stack stays on its release.

CloudFormation creates only what is new in a template. So a first update takes the missing resources out, and has their
last values wherever another resource refers to them. Nothing else changes by it. A second update has the whole template
again. The first template names the second, so a repair that was interrupted can go on.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from rich.console import Console

from etcd_resize.aws import as_parameters
from etcd_resize.aws.apis import list_stack_events
from etcd_resize.model.records import stack_name
from etcd_resize_cli.cloud import uploading
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.events import STACK
from etcd_resize_cli.cloud.stacks import Stack, find, named, processed_template
from etcd_resize_cli.cloud.watching import Watcher
from etcd_resize_cli.deployment.changing import CAPABILITIES
from etcd_resize_cli.deployment.explaining import explained
from etcd_resize_cli.problem import Failed
from etcd_resize_cli.repair import parts
from etcd_resize_cli.repair.parts import UNFINISHED, Inventory, Part

ATTACHED = {"AWS::Lambda::Permission", "AWS::Lambda::EventInvokeConfig", "AWS::Logs::MetricFilter"}
"""AWS deletes these with their function or log group."""
NO_CODE = re.compile("NoSuchKey|NoSuchBucket|Layer version .* does not exist")
_VARIABLE = re.compile(r"\$\{([\w.]+)\}")


def without(
    template: Mapping[str, Any], missing: Collection[str], values: Mapping[str, str]
) -> dict[str, Any]:
    """The template without these resources, and without those that AWS has deleted with them. PURE.

    ``values``: what takes the place of a reference, like ``Provider`` or ``Provider.Arn``. A reference to a missing
    resource that has no value is left out.
    """

    def owner(definition: Mapping[str, Any]) -> str:
        properties = definition["Properties"]
        return _reference(properties.get("FunctionName") or properties.get("LogGroupName")).partition(".")[0]

    def filled(node: Any) -> Any:
        if (name := _reference(node)) in values or name.partition(".")[0] in gone:
            return values.get(name, {"Ref": "AWS::NoValue"})
        if isinstance(node, list):
            return [*map(filled, node)]
        if not isinstance(node, dict):
            return node
        node = {key: filled(value) for key, value in node.items()}
        if isinstance(text := node.get("Fn::Sub"), str):
            node["Fn::Sub"] = substituted(text)
        elif text:
            node["Fn::Sub"] = [substituted(text[0]), text[1]]
        if needed := node.pop("DependsOn", None):
            left = [name for name in ([needed] if isinstance(needed, str) else needed) if name not in gone]
            node |= {"DependsOn": left} if left else {}
        return node

    def substituted(text: str) -> str:
        return _VARIABLE.sub(
            lambda at: values.get(at[1], "" if at[1].partition(".")[0] in gone else at[0]), text
        )

    resources = template["Resources"]
    attached = (name for name, it in resources.items() if it["Type"] in ATTACHED and owner(it) in missing)
    gone = {*missing, *attached}
    return {
        **template,
        "Resources": {name: filled(definition) for name, definition in resources.items() if name not in gone},
        "Outputs": filled(template["Outputs"]),
    }


def _reference(node: object) -> str:
    """What a ``Ref`` or a ``Fn::GetAtt`` refers to, as ``Fn::Sub`` writes it; empty for anything else."""
    target = (node.get("Ref") or node.get("Fn::GetAtt") or "") if isinstance(node, dict) else ""
    return target if isinstance(target, str) else ".".join(target)


def skipped(account: Account, inventory: Inventory, stack: Stack) -> list[str]:
    """The resources that keep a rollback from ending, because they are gone, or their earlier code is.

    Only Lambda's message tells the latter: the stack may still show the template of the update that has failed.
    """

    def lacks_code(part: Part) -> bool:
        events = list_stack_events(account.client("cloudformation"), part.stack)
        last = next(event for event in events if event["LogicalResourceId"] == part.logical)
        return part.type == parts.FUNCTION and bool(NO_CODE.search(last.get("ResourceStatusReason", "")))

    return [
        part.logical if part.stack == stack.id else f"{stack_name(part.stack)}.{part.logical}"
        for part in inventory.listed
        if part.status == "UPDATE_FAILED" and (part in inventory.missing or lacks_code(part))
    ]


def recreate(
    account: Account, stack: Stack, missing: Collection[Part], console: Console, requested: Mapping[str, str]
) -> None:
    """Create these parts again. Raises Failed if an update fails.

    All are taken out before one comes back, because a new part of the stack itself can change its nested stack.
    ``requested``: parameters that change with the second update of the stack itself.
    """
    role = {"RoleARN": stack.options["RoleARN"]} if "RoleARN" in stack.options else {}
    owners = sorted({part.stack for part in missing}, key=lambda identity: identity != stack.id)
    updaters = {identity: _Updater(account, named(account, identity), console, role) for identity in owners}
    for identity, updater in updaters.items():
        updater.take_out([part for part in missing if part.stack == identity and part.physical])
    for identity, updater in updaters.items():
        updater.put_back(requested if identity == stack.id else {})


class _Updater:
    """Gives one stack other templates."""

    def __init__(self, account: Account, stack: Stack, console: Console, options: Mapping[str, str]) -> None:
        self._account, self._stack, self._console, self._options = account, stack, console, options
        self._client = account.client("cloudformation")

    def _say(self, text: str) -> None:
        self._console.print(f"{self._stack.name}: {text}")

    def take_out(self, missing: Collection[Part]) -> None:
        """Make CloudFormation forget these resources. The new template names the one that has them."""
        if listed := {part.logical: part.type for part in missing}:
            template = processed_template(self._account, self._stack.id)
            metadata = template.get("Metadata", {})
            note = metadata.get(UNFINISHED) or {"Template": self._upload(self._original()), "Resources": {}}
            self._say("CloudFormation forgets what was deleted.")
            reduced = without(template, listed, dict(self._values(missing)))
            reduced["Metadata"] = {**metadata, UNFINISHED: {**note, "Resources": note["Resources"] | listed}}
            self._update(self._upload(json.dumps(reduced, default=str)), {})

    def put_back(self, requested: Mapping[str, str]) -> None:
        """Return to the whole template, unless the update of the parent stack has done that."""
        template = processed_template(self._account, self._stack.id)
        if note := template.get("Metadata", {}).get(UNFINISHED):
            self._say("CloudFormation creates it again.")
            self._update(note["Template"], requested)

    def _update(self, url: str, requested: Mapping[str, str]) -> None:
        watcher = Watcher(self._account, self._stack, self._console)
        self._client.update_stack(
            StackName=self._stack.id,
            TemplateURL=url,
            Capabilities=CAPABILITIES,
            Parameters=as_parameters(requested, self._stack.parameters),
            **self._options,
        )
        if watcher.until_rest() != "UPDATE_COMPLETE":
            raise Failed(explained(self._account, self._stack.id))

    def _original(self) -> str:
        body = self._client.get_template(StackName=self._stack.id, TemplateStage="Original")["TemplateBody"]
        return body if isinstance(body, str) else json.dumps(body)

    def _upload(self, template: str) -> str:
        return uploading.upload_template(self._account, template, self._say)

    def _values(self, missing: Collection[Part]) -> Iterator[tuple[str, str]]:
        """The last values of these resources, and of parameters from SSM: a newer image would call the functions."""
        for parameter in self._client.describe_stacks(StackName=self._stack.id)["Stacks"][0]["Parameters"]:
            if "ResolvedValue" in parameter:
                yield parameter["ParameterKey"], parameter["ResolvedValue"]
        _, partition, _, region, number, _ = self._stack.id.split(":")
        for part in missing:
            yield part.logical, part.physical
            if arn := parts.KINDS[part.type].arn:
                arn = arn.format(name=part.physical, account=number, place=f"{region}:{number}")
                yield f"{part.logical}.Arn", f"arn:{partition}:{arn}"
            elif part.type == STACK and (nested := find(self._account, part.physical)):
                yield from (
                    (f"{part.logical}.Outputs.{name}", value) for name, value in nested.outputs.items()
                )
