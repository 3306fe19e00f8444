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

from etcd_resize.model.records import stack_name
from etcd_resize_cli.cloud import uploading
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.events import STACK
from etcd_resize_cli.cloud.reasons import newest_first
from etcd_resize_cli.cloud.stacks import Stack, find
from etcd_resize_cli.cloud.watching import Watcher
from etcd_resize_cli.deployment.changing import CAPABILITIES
from etcd_resize_cli.deployment.explaining import explained
from etcd_resize_cli.problem import Failed
from etcd_resize_cli.repair import parts
from etcd_resize_cli.repair.parts import UNFINISHED, Inventory, Part

ATTACHED = {"AWS::Lambda::Permission", "AWS::Lambda::EventInvokeConfig", "AWS::Logs::MetricFilter"}
"""AWS deletes these with their function or log group."""
ARNS = {
    parts.FUNCTION: "arn:{partition}:lambda:{region}:{account}:function:{name}",
    parts.ROLE: "arn:{partition}:iam::{account}:role/{name}",
    parts.LOG_GROUP: "arn:{partition}:logs:{region}:{account}:log-group:{name}:*",
    parts.RULE: "arn:{partition}:events:{region}:{account}:rule/{name}",
    parts.ALARM: "arn:{partition}:cloudwatch:{region}:{account}:alarm:{name}",
}
NO_CODE = re.compile("NoSuchKey|NoSuchBucket")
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
        events = newest_first(account.client("cloudformation"), part.stack)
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
    """Create these parts again, first those of the stack itself. Raises Failed if an update fails.

    ``requested``: parameters that change with the second update of the stack itself.
    """
    for identity in sorted({part.stack for part in missing}, key=lambda identity: identity != stack.id):
        owner = find(account, identity)
        assert owner  # noqa: S101 - it has just listed its resources
        role = {"RoleARN": stack.options["RoleARN"]} if "RoleARN" in stack.options else {}
        updater = _Updater(account, owner, console, role)
        whole = updater.take_out([part for part in missing if part.stack == identity])
        updater.say("CloudFormation creates it again.")
        updater.update(whole, requested if identity == stack.id else {})


class _Updater:
    """Gives one stack other templates."""

    def __init__(self, account: Account, stack: Stack, console: Console, options: Mapping[str, str]) -> None:
        self._account, self._stack, self._console, self._options = account, stack, console, options
        self._client = account.client("cloudformation")

    def say(self, text: str) -> None:
        """Tell the user what happens."""
        self._console.print(f"{self._stack.name}: {text}", highlight=False, markup=False)

    def take_out(self, missing: Collection[Part]) -> str:
        """Make CloudFormation forget these resources. Returns the URL of the template that has them."""
        template = parts.processed_template(self._account, self._stack.id)
        metadata = template.get("Metadata", {})
        note = metadata.get(UNFINISHED) or {"Template": self._upload(self._original()), "Resources": {}}
        if listed := {part.logical: part.type for part in missing if part.physical}:
            self.say("CloudFormation forgets what was deleted.")
            reduced = without(template, listed, dict(self._values(missing)))
            reduced["Metadata"] = {**metadata, UNFINISHED: {**note, "Resources": note["Resources"] | listed}}
            self.update(self._upload(json.dumps(reduced, default=str)), {})
        return str(note["Template"])

    def update(self, url: str, requested: Mapping[str, str]) -> None:
        """Update the stack to this template, and wait."""
        watcher = Watcher(self._account, self._stack, self._console)
        self._client.update_stack(
            StackName=self._stack.id,
            TemplateURL=url,
            Capabilities=CAPABILITIES,
            Parameters=[
                {"ParameterKey": name, "ParameterValue": requested[name]}
                if name in requested
                else {"ParameterKey": name, "UsePreviousValue": True}
                for name in self._stack.parameters
            ],
            **self._options,
        )
        if watcher.until_rest() != "UPDATE_COMPLETE":
            raise Failed(explained(self._account, self._stack.id))

    def _original(self) -> str:
        body = self._client.get_template(StackName=self._stack.id, TemplateStage="Original")["TemplateBody"]
        return body if isinstance(body, str) else json.dumps(body)

    def _upload(self, template: str) -> str:
        return uploading.upload_template(self._account, template, self.say)

    def _values(self, missing: Collection[Part]) -> Iterator[tuple[str, str]]:
        """The last values of these resources, and of parameters from SSM: a newer image would call the functions."""
        for parameter in self._client.describe_stacks(StackName=self._stack.id)["Stacks"][0]["Parameters"]:
            if "ResolvedValue" in parameter:
                yield parameter["ParameterKey"], parameter["ResolvedValue"]
        _, partition, _, region, number, _ = self._stack.id.split(":")
        for part in filter(lambda part: part.physical, missing):
            yield part.logical, part.physical
            if part.type != STACK:
                where = {"partition": partition, "region": region, "account": number}
                yield f"{part.logical}.Arn", ARNS[part.type].format(name=part.physical, **where)
            elif nested := find(self._account, part.physical):
                yield from (
                    (f"{part.logical}.Outputs.{name}", value) for name, value in nested.outputs.items()
                )
