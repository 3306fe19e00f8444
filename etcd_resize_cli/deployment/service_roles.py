"""The service role: CloudFormation changes a stack with it, and not with the credentials of whoever asks.

An account has one for all clusters and regions. ``etcd-resize role`` creates it from role.yaml.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError, WaiterError
from rich.console import Console

from etcd_resize.aws import as_parameters, as_tags, code, entries, tags_of
from etcd_resize.errors import Problem
from etcd_resize_cli import files
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import NEVER_CREATED, Stack, failed_creation, find, processed_template
from etcd_resize_cli.deployment import parameters
from etcd_resize_cli.deployment.changing import Changer
from etcd_resize_cli.deployment.explaining import explained
from etcd_resize_cli.problem import Failed

FILE = "role.yaml"
NAME, STACK = "etcd-resize", "etcd-resize-role"
"""The names of the role and of its stack."""
BOUNDARY = "PermissionsBoundary"
"""The parameter of a cluster's stack. The service role creates only roles that have its boundary."""
COMMAND = "etcd-resize role"
TAG = "etcd-resize:"
"""How the names of the role's tags begin."""
NOTHING = "No updates are to be performed"
MINUTE = 60
OUTDATED = Problem(
    "outdated",
    f"the service role {NAME} and its permissions boundary are older than the stack's release, so a restore, a repair"
    " or an update can fail for lack of permissions",
    f"run {COMMAND}",
    COMMAND,
)
OWN_BOUNDARY = ":policy/etcd-resize-functions"
"""The end of the ARN of the boundary that role.yaml creates. An account can use another one instead."""
REVISION_OF_RELEASE = {"0.6.0": 20}
"""The revisions for templates that do not name one in their metadata. Earlier releases work with every revision."""
FIRST_REVISION_WITH_UPLOADS = 18
"""The first revision whose boundary lets the functions write to ``restore/`` in the stack's bucket."""
RELEASE_WITHOUT_UPLOAD_CHECK = "0.6.0"
"""The only release whose functions write there without testing the permission first."""


@dataclass(frozen=True)
class ServiceRole:
    """The service role of the account, by its tags."""

    arn: str
    boundary: str
    """The ARN of the policy that the functions' roles must have as their boundary."""
    revision: int
    """Counts the changes of role.yaml."""
    stack: str
    """The ID of the stack that has the role."""

    @property
    def region(self) -> str:
        """The region of that stack."""
        return self.stack.split(":")[3]

    def limits_functions_of(self, stack: Stack) -> bool:
        """Tell whether the stack's functions have the boundary that is updated together with this role."""
        return self.boundary.endswith(OWN_BOUNDARY) and stack.parameters.get(BOUNDARY) == self.boundary


@dataclass(frozen=True)
class Choice:
    """With which role CloudFormation changes a stack."""

    role: str = ""
    """The ARN; empty if the stack keeps what it has."""
    parameters: Mapping[str, str] = field(default_factory=dict)
    """Parameters that the stack needs for the role. An existing stack needs them before it can have the role."""
    remark: str = ""
    """Why CloudFormation works with the user's credentials; empty if it has a role."""


def choose(role: ServiceRole | None, named: str, stack: Stack | None, requested: Mapping[str, str]) -> Choice:
    """The service role for a change. PURE.

    ``named``: the role that the user names. ``stack``: None for a new one. ``requested``: the parameters that change.
    """
    if named and (role is None or named not in {role.arn, NAME}):
        return Choice(named)
    if stack and stack.options.get("RoleARN") and not named:
        return Choice()
    if role is None:
        return Choice(remark=f"To create one with the permissions that it needs, run {COMMAND}")
    has = stack.parameters.get(BOUNDARY, "") if stack else requested.get(BOUNDARY, "")
    missing = {} if has else {BOUNDARY: role.boundary}
    remark = ""
    if has not in {"", role.boundary}:
        remark = f"The role {NAME} is only for stacks with {BOUNDARY}={role.boundary}"
    elif stack and missing:
        remark = "The next etcd-resize deploy gives it the role of this account"
    return Choice("" if remark else role.arn, missing, remark)


def look_up(account: Account) -> ServiceRole | None:
    """The service role of the account; None if there is none. Raises ClientError if the user may not look."""
    described = _described(account)
    tags = tags_of(described or {})
    if not described or f"{TAG}revision" not in tags:
        return None  # a role that somebody made for something else
    return ServiceRole(
        described["Arn"], tags[f"{TAG}boundary"], int(tags[f"{TAG}revision"]), tags[f"{TAG}stack"]
    )


def _described(account: Account) -> Mapping[str, Any] | None:
    """The role as IAM describes it, whoever has made it."""
    try:
        description: Mapping[str, Any] = account.client("iam").get_role(RoleName=NAME)["Role"]
    except ClientError as error:
        if code(error) == "NoSuchEntity":
            return None
        raise
    return description


def equip(changer: Changer, requested: Mapping[str, str] | None = None) -> tuple[Changer, dict[str, str]]:
    """The changer with the service role of its stack, and the parameters, also those for the role.

    ``requested``: the parameters of a deploy; None for another change. Raises Failed if the role is older than the
    release that the stack has after the change, because it may lack permissions.
    """
    account, requested_values = changer.account, dict(requested or {})
    stack = find(account, changer.name)
    created = stack if stack and stack.was_created else None
    failed = None if created else stack or failed_creation(account, changer.name)
    before = created.options.get("RoleARN", "") if created else ""
    try:
        role = look_up(account)
    except ClientError as error:  # this does not mean that there is none
        chosen = Choice(changer.role, remark="" if changer.role or before else _message(error))
    else:
        chosen = choose(
            role, changer.role, created, {**(failed.parameters if failed else {}), **requested_values}
        )
        if role and (role.arn == (chosen.role or before) or (created and role.limits_functions_of(created))):
            _check_revision(account, role, created if requested is None else None)
    if created and chosen.parameters and requested is not None and not changer.dry_run:
        changer.say(f"{changer.name}: first, its functions get the boundary that the role {NAME} demands.")
        # CloudFormation refuses every update that keeps an ImageId whose SSM parameter is deleted.
        image = {name: value for name, value in requested.items() if name == "ImageId"}
        replace(changer, role="").update(created, {**chosen.parameters, **image})
        return equip(changer, requested)
    if chosen.remark:
        changer.say(without(account.seconds_left(), chosen.remark))
    return replace(changer, role=chosen.role), {**({} if created else chosen.parameters), **requested_values}


def _check_revision(account: Account, role: ServiceRole, kept: Stack | None) -> None:
    """Raise Failed if the role is too old. ``kept`` is the stack if it keeps its release, and None for a deploy."""
    if kept and _is_outdated(account, role, kept):
        raise _make_outdated_error()
    if not kept and role.revision < revision():
        raise Failed(f"the role {NAME} is older than this release, and may lack permissions: run {COMMAND}")


def get_required_revision(template: Mapping[str, Any]) -> int:
    """Return the revision of the service role that a stack with this template needs."""
    return _get_declared_revision(template) or REVISION_OF_RELEASE.get(_get_release(template), 0)


def _get_declared_revision(template: Mapping[str, Any]) -> int:
    """Return the revision in the template's metadata, or 0 for release 0.6 and earlier, which declare none."""
    return int(template.get("Metadata", {}).get("EtcdResize", {}).get("ServiceRoleRevision") or 0)


def _get_release(template: Mapping[str, Any]) -> str:
    return str(template.get("Resources", {}).get("Settings", {}).get("Properties", {}).get("Release", ""))


def _is_outdated(account: Account, role: ServiceRole, stack: Stack) -> bool:
    """Tell whether the stack is known to need a newer role. That is unknown if its template cannot be read."""
    with suppress(BotoCoreError, ClientError):
        return role.revision < get_required_revision(processed_template(account, stack.id))
    return False


def find_outdated_role(account: Account, stack: Stack) -> Problem | None:
    """Return a problem if the stack uses the service role or its boundary, and its release needs a newer one.

    A role or a template that the user cannot read is unknown, and nothing is reported for it.
    """
    with suppress(BotoCoreError, ClientError):
        role = look_up(account)
        is_used = role and (stack.options.get("RoleARN") == role.arn or role.limits_functions_of(stack))
        if role and is_used and _is_outdated(account, role, stack):
            return OUTDATED
    return None


def check_upload_allowed(account: Account, stack: Stack) -> None:
    """Raise Failed if the boundary is known to deny uploads to ``restore/``, and the functions would notice too late.

    The functions of release 0.6 find out only after they have stopped the members. Later releases test the permission
    first, so the decision is left to them.
    """
    with suppress(BotoCoreError, ClientError):
        role = look_up(account)
        if not (role and role.limits_functions_of(stack) and role.revision < FIRST_REVISION_WITH_UPLOADS):
            return
        template = processed_template(account, stack.id)
        if not _get_declared_revision(template) and _get_release(template) == RELEASE_WITHOUT_UPLOAD_CHECK:
            raise Failed(
                "the permissions boundary of the stack's functions does not allow the upload of the last snapshot,"
                f" which a restore takes first: run {COMMAND}, then run this command again",
                OUTDATED.kind,
                OUTDATED.command,
            )


def _make_outdated_error() -> Failed:
    return Failed(f"{OUTDATED}, then run this command again", OUTDATED.kind, OUTDATED.command)


def boundary(account: Account, name: str) -> dict[str, str]:
    """The parameter that a stack needs before it can have the service role; empty if it has one, or needs none."""
    with suppress(ClientError):  # then nobody uses the role
        stack = find(account, name)
        return dict(choose(look_up(account), "", stack, {}).parameters)
    return {}


def for_deletion(account: Account, stack: Stack, console: Console) -> dict[str, str]:
    """The option for DeleteStack. The service role can delete each cluster, also one that was created without it."""
    if stack.options.get("RoleARN"):
        return {}
    with suppress(ClientError):
        if role := look_up(account):
            return {"RoleARN": role.arn}
    console.print(without(account.seconds_left(), choose(None, "", None, {}).remark))
    return {}


def _message(error: ClientError) -> str:
    text = str(error.response["Error"].get("Message", error)).rstrip(".")
    return text[0].upper() + text[1:]


def without(seconds: float | None, remark: str) -> str:
    """What the lack of a service role means. PURE. ``seconds``: how long the credentials last; None if unknown."""
    text = f"The stack has no service role, so CloudFormation uses your credentials. {remark}."
    if seconds is None:
        return text
    minutes = int(max(seconds, 0) // MINUTE)
    return (
        f"{text}\nThey end in {minutes} minutes. A change that takes longer fails, and so does its rollback."
    )


def revision() -> int:
    """The revision of the role that this release needs."""
    return int(tags_of(files.template(FILE)["Resources"]["Role"]["Properties"])[f"{TAG}revision"])


def create(
    account: Account, words: Sequence[str], say: Callable[[str], None], tags: Mapping[str, str] | None = None
) -> ServiceRole:
    """Create the service role, or update it to this release. Parameters and tags that are not named stay."""
    role, template = look_up(account), files.template(FILE)
    requested = parameters.read(
        words, {name: parameter["Type"] for name, parameter in template["Parameters"].items()}
    )
    if role and not (requested or tags) and role.revision >= revision():
        return role
    if role and role.revision > revision():
        raise Failed(f"the role {NAME} is newer than this release: install the newest etcd-resize")
    here = account.in_region(role.region) if role else account
    stack = find(here, role.stack if role else STACK)
    if stack and stack.status in NEVER_CREATED:
        _remove(here, stack.id)
        stack = None
    say(f"{'updating' if stack else 'creating'} the service role {NAME}, which takes half a minute")
    # If somebody has deleted the role, CloudFormation takes it for complete. All clusters need the boundary meanwhile
    if stack and _described(account) is None:
        body = {name: part for name, part in template.items() if name != "Outputs"}
        body["Resources"] = {"Boundary": template["Resources"]["Boundary"]}
        _deploy(here, stack, requested, template["Parameters"], json.dumps(body))
        requested = {}
    _deploy(here, stack, requested, template["Parameters"], tags=tags)
    new_role = look_up(account)
    assert new_role  # noqa: S101 - its stack is complete
    return new_role


def delete(account: Account) -> None:
    """Delete the service role. Raises Failed while a stack has it, which could then not be changed or deleted."""
    role = look_up(account)
    if role is None:
        raise Failed(f"there is no role {NAME} in this account")
    if users := ", ".join(_users(account, role.arn)):
        raise Failed(f"these stacks have the role {NAME}, so delete them first: {users}")
    _remove(account.in_region(role.region), role.stack)


def _users(account: Account, role: str) -> Iterator[str]:
    """The stacks of all regions that have this role, without those that are nested in them."""
    for region in account.client("ec2").describe_regions()["Regions"]:
        client = account.client("cloudformation", region["RegionName"])
        for stack in entries(client, "describe_stacks", "Stacks"):
            if stack.get("RoleARN") == role and not stack.get("ParentId"):
                yield f"{stack['StackName']} in {region['RegionName']}"


def _deploy(
    account: Account,
    stack: Stack | None,
    requested: Mapping[str, str],
    declared: Iterable[str],
    body: str = "",
    *,
    tags: Mapping[str, str] | None = None,
) -> None:
    client = account.client("cloudformation")
    arguments: dict[str, Any] = {
        "TemplateBody": body or files.text(FILE),
        "Capabilities": ["CAPABILITY_NAMED_IAM"],
        "Parameters": as_parameters(requested, {*declared} & {*(stack.parameters if stack else ())}),
    }
    if tags:
        arguments["Tags"] = as_tags({**tags_of(stack.options if stack else {}), **tags})
    if stack is None:  # nobody deletes by accident what all clusters need
        created = client.create_stack(StackName=STACK, EnableTerminationProtection=True, **arguments)
        _wait(account, "stack_create_complete", created["StackId"])
        return
    try:
        client.update_stack(StackName=stack.id, **arguments)
    except ClientError as error:
        if NOTHING not in str(error):
            raise
    else:
        _wait(account, "stack_update_complete", stack.id)


def _remove(account: Account, stack: str) -> None:
    client = account.client("cloudformation")
    client.update_termination_protection(StackName=stack, EnableTerminationProtection=False)
    client.delete_stack(StackName=stack)
    _wait(account, "stack_delete_complete", stack)


def _wait(account: Account, end: str, stack: str) -> None:
    """Wait for this end of an operation. Raises Failed with the reason if there is another one."""
    try:
        account.client("cloudformation").get_waiter(end).wait(
            StackName=stack, WaiterConfig={"Delay": 2, "MaxAttempts": 300}
        )
    except WaiterError as error:
        raise Failed(explained(account, stack)) from error
