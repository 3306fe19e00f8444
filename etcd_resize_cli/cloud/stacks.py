"""A cluster's stack as CloudFormation describes it."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

import yaml
from botocore.exceptions import ClientError

from etcd_resize import errors
from etcd_resize.aws import entries, parameters_of
from etcd_resize.aws.apis import failed_creations
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.problem import Failed
from etcd_resize_cli.templates import Loader

IN_REVIEW = "REVIEW_IN_PROGRESS"
"""The status of a stack that has only a change set."""
NEVER_CREATED = {"ROLLBACK_COMPLETE", "ROLLBACK_FAILED"}
"""The statuses of a stack whose creation failed and was rolled back. It can only be deleted."""
INCOMPLETE = {"CREATE_FAILED", "DELETE_FAILED"}
"""The statuses of a stack that can only be deleted, and whose members may still have data."""
STUCK = "UPDATE_ROLLBACK_FAILED"
"""The status of a stack that takes no update before its rollback has ended."""
CLUSTER = "Custom::EtcdCluster"
"""The type of resource that makes a stack a cluster."""
OPTIONS = ("RoleARN", "Tags", "NotificationARNs")
"""What a stack has besides its parameters. An update keeps these options."""


@dataclass(frozen=True)
class Stack:
    """A stack. After its deletion, CloudFormation finds it only by its ``id``."""

    name: str
    id: str
    status: str
    parameters: Mapping[str, str]
    outputs: Mapping[str, str]
    options: Mapping[str, Any] = field(default_factory=dict)
    """Those of ``OPTIONS`` that are set."""
    is_protected: bool = False
    """Whether it has termination protection, so AWS refuses to delete it."""

    @property
    def changes(self) -> bool:
        """Whether CloudFormation is changing the stack."""
        return self.status.endswith("_IN_PROGRESS") and self.status != IN_REVIEW

    @property
    def was_created(self) -> bool:
        """Whether it may have data."""
        return self.status not in {IN_REVIEW, *NEVER_CREATED}

    @property
    def has_cluster(self) -> bool:
        """Whether its creation has ended, and its deletion has not begun."""
        return bool(self.outputs) and self.status != "DELETE_IN_PROGRESS"

    @property
    def cluster(self) -> str:
        """The cluster's name. The names of its members begin with it."""
        return self.parameters.get("ClusterName", "etcd")

    @property
    def prefix(self) -> str:
        """The folder of its stored state in the bucket."""
        return f"{self.cluster}/stacks/{self.name}"

    def output(self, name: str) -> str:
        """An output that stacks have since release 0.3. Raises Failed if this stack does not have it."""
        if name not in self.outputs or self.status in NEVER_CREATED:
            at_rest(self)  # it says what to do with a stack that is not complete
            raise Failed(
                f"the stack {self.name} has no output {name}, and is in {self.status}. If an earlier release has"
                " made it, run etcd-resize deploy first"
            )
        return self.outputs[name]


def never_created(name: str) -> Failed:
    """What to do about a stack whose creation failed."""
    return Failed(
        f"the first deploy of {name} failed: etcd-resize why says why. Then run etcd-resize deploy, which creates it"
        " again with the same parameters, and add those that you want to change"
    )


def find(account: Account, name: str) -> Stack | None:
    """The stack; None if it does not exist. If it has only a change set, its status is ``IN_REVIEW``."""
    try:
        return _read(account.client("cloudformation").describe_stacks(StackName=name)["Stacks"][0])
    except ClientError as error:
        if "does not exist" in str(error):
            return None
        raise


def every(account: Account) -> Iterator[Stack]:
    """All stacks of the region, also nested ones, without those that have only a change set."""
    described = entries(account.client("cloudformation"), "describe_stacks", "Stacks")
    return (stack for stack in map(_read, described) if stack.status != IN_REVIEW)


def failed_creation(account: Account, name: str) -> Stack | None:
    """The last stack of this name if its creation failed and it is deleted."""
    failed = next(map(_read, failed_creations(account.client("cloudformation"), name)), None)
    return failed if failed and "ClusterSize" in failed.parameters else None  # else it was no etcd cluster


def _read(described: Mapping[str, Any]) -> Stack:
    return Stack(
        described["StackName"],
        described["StackId"],
        described["StackStatus"],
        parameters_of(described),
        {output["OutputKey"]: output.get("OutputValue", "") for output in described.get("Outputs", [])},
        {name: described[name] for name in OPTIONS if described.get(name)},
        described.get("EnableTerminationProtection", False),
    )


def existing(account: Account, name: str) -> Stack:
    """The stack of a cluster. Raises Failed if it does not exist, or is not a cluster."""
    check(account, stack := named(account, name))
    return stack


def named(account: Account, name: str) -> Stack:
    """The stack, which may be no cluster. Raises Failed if it does not exist."""
    stack = find(account, name)
    if stack is None or stack.status == IN_REVIEW:
        raise Failed(
            f"there is no stack {name} in {account.region}: check --stack and --region. To create it, run etcd-resize"
            " deploy"
        )
    return stack


def at_rest(stack: Stack) -> Stack:
    """The same stack. Raises Failed if it takes no update, because CloudFormation changes it or can only delete it."""
    if stack.changes:
        raise Failed(
            f"CloudFormation is changing the stack {stack.name}: {stack.status}. Run this again when etcd-resize"
            " status no longer says so"
        )
    if stack.status == STUCK:
        raise Failed(
            f"the last update of {stack.name} failed, and so did its rollback: fix what etcd-resize why says, then run"
            " etcd-resize repair, which continues the rollback"
        )
    if stack.status in NEVER_CREATED:
        raise never_created(stack.name)
    if stack.status in INCOMPLETE:
        raise Failed(
            f"the stack {stack.name} is in {stack.status}, and can only be deleted: run etcd-resize delete, which"
            " takes a last snapshot if there is data"
        )
    return stack


def deletable(stack: Stack) -> Stack:
    """The same stack. Raises Failed if AWS refuses to delete it."""
    if stack.is_protected:
        raise Failed(
            f"the stack {stack.name} has termination protection: first run etcd-resize deploy --termination-protection"
            " off"
        )
    return stack


def check(account: Account, stack: Stack) -> None:
    """Raises Failed if the stack is not a cluster, because an update would delete all its resources.

    The template shows this, also while the stack is created, or after its creation has failed.
    """
    if CLUSTER not in _list_resource_types(account, stack):
        raise Failed(f"the stack {stack.name} is not an etcd cluster of this project: choose another --stack")


def _list_resource_types(account: Account, stack: Stack) -> list[str]:
    """Return the resource types in the stack's template.

    The summary needs fewer permissions than the template, but AWS can omit its types if the template has a transform.
    """
    summary = account.client("cloudformation").get_template_summary(StackName=stack.id)
    if types := summary.get("ResourceTypes"):
        return list(types)
    resources = processed_template(account, stack.id).get("Resources", {}).values()
    return [resource.get("Type", "") for resource in resources if isinstance(resource, Mapping)]


def processed_template(account: Account, stack: str) -> dict[str, Any]:
    """Return the template after its transforms, which has each resource that CloudFormation lists."""
    answer = account.client("cloudformation").get_template(StackName=stack, TemplateStage="Processed")
    body = answer["TemplateBody"]  # boto3 has parsed it if it is JSON
    return dict(yaml.load(body, Loader) if isinstance(body, str) else body)  # noqa: S506 - a SafeLoader


def invoke(account: Account, stack: Stack, name: str, event: Mapping[str, Any]) -> dict[str, Any]:
    """Call a function, named as in ``etcd-resize logs``; its answer. Raises Failed if it fails or does not exist."""
    client, function = account.client("lambda"), f"{stack.name}-etcd-{name}"
    try:
        answer = client.invoke(FunctionName=function, Payload=json.dumps(event))
    except client.exceptions.ResourceNotFoundException as missing:
        raise Failed(
            f"there is no function {function}: if the first deploy has failed, or if an earlier release has made the"
            " stack, run etcd-resize deploy",
            "stack",
            "etcd-resize deploy",
        ) from missing
    payload = json.loads(answer["Payload"].read())
    if "FunctionError" in answer:
        text = payload.get("errorMessage", payload)
        error = getattr(errors, payload.get("errorType", ""), None)
        if isinstance(error, type) and issubclass(error, errors.EtcdResizeError):
            raise Failed(text, error.kind, error.command)
        raise Failed(f"{function} failed: {text}", command=f"etcd-resize logs {name}")
    return dict(payload)


def invoke_new(account: Account, stack: Stack, name: str, event: Mapping[str, Any]) -> dict[str, Any]:
    """The same for an event that the functions of earlier releases do not know."""
    try:
        return invoke(account, stack, name, event)
    except Failed as problem:
        if problem.kind != "invalid":
            raise
        raise Failed("an earlier release has made this stack: run etcd-resize deploy first") from problem


def health_report(account: Account, stack: Stack, *, test_write: bool = False) -> dict[str, Any]:
    """The health report. The function changes nothing for it, unless release 0.4 or older has deployed the stack.

    ``test_write``: it writes its own key through each member, for ``write_seconds``.
    """
    return invoke(account, stack, "health", {"action": "look", "test_write": test_write})
