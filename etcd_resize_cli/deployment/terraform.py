"""``etcd-resize terraform``: the configuration for a new stack, or for one that Terraform is to take over."""

from __future__ import annotations

from collections.abc import Callable

from etcd_resize.model.records import AUTOMATIC
from etcd_resize_cli import files
from etcd_resize_cli.cloud import networks, uploading
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import IN_REVIEW, Stack, at_rest, check, find
from etcd_resize_cli.deployment import documents, hcl, service_roles
from etcd_resize_cli.deployment.changing import CAPABILITIES
from etcd_resize_cli.problem import Failed


def configuration(account: Account, name: str, vpc: str, say: Callable[[str], None]) -> str:
    """Upload the release, and return the configuration. Raises Failed if its first apply would fail."""
    stack = find(account, name)
    if stack and stack.status == IN_REVIEW:
        raise Failed(
            f"the stack {name} has only a change set, and Terraform needs its name: delete it with aws"
            " cloudformation delete-stack"
        )
    if stack:
        check(account, stack)
        parameters = _of_stack(at_rest(stack), vpc)
    else:
        network, notes = networks.parameters(account, vpc)
        for note in notes:
            say(note)
        parameters = {"ClusterSize": str(files.template()["Parameters"]["ClusterSize"]["Default"]), **network}
    role, options = service_roles.look_up(account), dict(stack.options if stack else {})
    chosen = service_roles.choose(role, "", stack, parameters)
    uses_role = role and role.arn == (chosen.role or options.get("RoleARN"))
    if (not role and "RoleARN" not in options) or (
        role and uses_role and role.revision < service_roles.revision()
    ):
        raise Failed(f"the configuration needs the service role of this release: run {service_roles.COMMAND}")
    if stack and chosen.parameters:
        raise Failed(f"{name} lacks the boundary that the service role demands: run etcd-resize deploy first")
    if chosen.remark:
        say(service_roles.without(None, chosen.remark))
    url = uploading.upload(account, files.release(), say)
    request = {"RoleARN": chosen.role, **options, "TemplateURL": url, "Capabilities": CAPABILITIES}
    return hcl.configuration(
        name, account.region, request, {**parameters, **chosen.parameters}, stack.id if stack else ""
    )


def _of_stack(stack: Stack, vpc: str) -> dict[str, str]:
    """The size, and each parameter that Terraform would otherwise reset to its default."""
    if hcl.MANAGED_BY not in stack.parameters:
        raise Failed(
            f"Terraform cannot read the template of {stack.name}, which is from an earlier release: run etcd-resize"
            " deploy first"
        )
    if vpc not in {"", stack.parameters["VpcId"]}:
        raise Failed(
            f"the stack {stack.name} cannot move to another VPC: leave out {vpc}, or name a new stack with --stack"
        )
    words = documents.changed(stack.parameters, {AUTOMATIC})
    return {"ClusterSize": stack.parameters["ClusterSize"], **dict(word.split("=", 1) for word in words)}
