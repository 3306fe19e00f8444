"""How resources are created, updated and deleted. This depends on their kind.

A `Kind` does one thing to one resource, and returns or raises. `deployment.py` controls the order, the rollback and the
stack events. The kinds are `Plain` (ministack's own handlers), stricter ones for single types, `custom.Custom` and
`nested.Nested`.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from fnmatch import fnmatchcase
from typing import Protocol

from playground.server import parts
from playground.server.graph import Cancel
from playground.server.stack import STACK_TYPE, Record, Stack

BLOCKING_TYPES = frozenset(
    {"AWS::EC2::Instance", "AWS::CloudFormation::WaitCondition", "AWS::Route53::RecordSetGroup"}
)
"""The handlers for these types can take long, so they run without the lock."""
LONGEST_FUNCTION_NAME = 64
"""https://docs.aws.amazon.com/lambda/latest/api/API_CreateFunction.html"""
LARGEST_INLINE_POLICIES, LARGEST_MANAGED_POLICY = 10_240, 6_144
"""https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_iam-quotas.html"""
GIVEN_NAMES = ("BucketName", "DashboardName", "FunctionName", "LayerName", "LogGroupName", "Name")
"""Properties that name a resource. Without them, CloudFormation makes a name."""
INTERFACE_SECONDS = 0.3
"""How long the network interfaces of a deleted function still exist. On AWS, this takes up to 45 minutes."""


class Pending(Protocol):
    """The part of a nested stack's update that waits until the whole update has succeeded or failed."""

    def roll_back(self) -> None:
        """Restore everything, but keep the new resources: `clean_up` deletes them."""

    def clean_up(self) -> None:
        """Delete the old resources after an update, or the new ones after a rollback."""

    @property
    def stuck(self) -> str:
        """Why the rollback failed, or an empty string."""


@dataclasses.dataclass
class Job:
    """One resource of one stack, and its new properties."""

    stack: Stack
    logical: str
    type: str
    properties: Record
    """As the service gets them, with the stack's tags."""
    cancel: Cancel = dataclasses.field(default_factory=Cancel)
    retain_replaced: bool = False
    """Whether to keep the old resource if this one replaces it (UpdateReplacePolicy)."""


@dataclasses.dataclass
class Result:
    """The result of a create or an update."""

    physical: str
    attributes: Record
    seed: str = ""
    """The random part of a name that ministack generated. The next update needs it."""
    leftovers: list[Callable[[], object]] = dataclasses.field(default_factory=list)
    """Deletes of replaced resources, which ministack's handler leaves to the clean-up."""
    pending: Pending | None = None


class Failed(Exception):
    """A resource could not be created, updated or deleted. The stack's event shows the message."""

    def __init__(self, reason: str, *, physical: str = "", pending: Pending | None = None) -> None:
        super().__init__(reason)
        self.physical = physical
        """The ID of a resource that the attempt may have left. The rollback deletes it."""
        self.pending = pending


class Kind:
    """What each kind of resource can do. `old` is ministack's record, `before` the properties that the service got."""

    reverts_failed_updates = False
    """Whether a rollback also reverts failed updates, because they may have changed something."""

    def unchanged(self, job: Job, old: Record, before: Record) -> bool:  # noqa: ARG002 - the nested kind looks at `old`
        """Whether an update has nothing to do."""
        return job.properties == before

    def create(self, job: Job) -> Result:
        """Create the resource. Raises any exception, and `Failed` if something may be left."""
        raise NotImplementedError

    def update(self, job: Job, old: Record, before: Record) -> Result:
        """Update the resource, or replace it: then the physical ID changes. Raises as `create` does."""
        raise NotImplementedError

    def delete(self, job: Job, physical: str) -> None:
        """Delete the resource, if it still exists. Raises any exception."""
        raise NotImplementedError


class Plain(Kind):
    """A resource that ministack's own handler creates, updates and deletes."""

    _lock = threading.Lock()
    """ministack's handlers were written for one thread."""

    def create(self, job: Job) -> Result:
        """Create through ministack."""
        parts.NAME_SEED.set("")
        with self._one_at_a_time(job), noted(job, "create") as note:
            physical, attributes = parts.provision_resource(
                job.type, job.logical, job.properties, job.stack.name
            )
            note["physical"] = physical
        return Result(physical, attributes, parts.NAME_SEED.get())

    def update(self, job: Job, old: Record, before: Record) -> Result:
        """Update through ministack. The context variables belong to this thread, so nothing resets them."""
        deferred: list[tuple[Callable[..., object], tuple[object, ...], dict[str, object]]] = []
        parts.NAME_SEED.set(old.get("_name_seed", ""))
        parts.RETAIN_REPLACED.set(job.retain_replaced)
        parts.DEFERRED_DELETES.set(deferred)
        physical = old["PhysicalResourceId"]
        with self._one_at_a_time(job), noted(job, "update", physical) as note:
            physical, attributes = parts.update_resource(
                job.type,
                physical,
                before,
                job.properties,
                job.stack.name,
                job.logical,
                old.get("Attributes", {}),
            )
            note["physical"] = physical
        leftovers = [_call(function, arguments, named) for function, arguments, named in deferred]
        return Result(physical, {**old.get("Attributes", {}), **attributes}, parts.NAME_SEED.get(), leftovers)

    def delete(self, job: Job, physical: str) -> None:
        """Delete through ministack."""
        parts.DEFERRED_DELETES.set(None)
        with self._one_at_a_time(job), noted(job, "delete", physical):
            parts.delete_resource(job.type, physical, job.properties, job.stack.name, job.logical)

    def _one_at_a_time(self, job: Job) -> contextlib.AbstractContextManager[object]:
        return contextlib.nullcontext() if job.type in BLOCKING_TYPES else self._lock


class Function(Plain):
    """A Lambda function. Lambda deletes its network interfaces later, and needs the function's role for this."""

    def __init__(self) -> None:
        self.roles: dict[str, str] = {}
        """By security group: the role of the last function that has left it. Functions share their interfaces."""

    def create(self, job: Job) -> Result:
        """Create the function. Raises Failed if its name is too long or already exists."""
        name = str(job.properties.get("FunctionName", ""))
        if len(name) > LONGEST_FUNCTION_NAME:
            raise Failed(
                f"1 validation error detected: Value '{name}' at 'functionName' failed to satisfy constraint: "
                f"Member must have length less than or equal to {LONGEST_FUNCTION_NAME}"
            )
        if name in parts.lambda_svc._functions:
            raise Failed(f"Function already exist: {name} (Service: Lambda, Status Code: 409)")
        result = super().create(job)
        _place(job, result.physical)
        return result

    def update(self, job: Job, old: Record, before: Record) -> Result:
        """Update the function. If it leaves a security group, its interfaces there are deleted later.

        Raises Failed if somebody has deleted the function, or its new code.
        """
        if (name := old["PhysicalResourceId"]) not in parts.lambda_svc._functions:
            raise Failed(f"Function not found: {name} (Service: Lambda, Status Code: 404)")
        code = job.properties.get("Code", {})
        is_new = "S3Key" in code and code != before.get("Code")
        if is_new and parts.s3._get_object_data(code["S3Bucket"], code["S3Key"]) is None:
            raise Failed(
                "Error occurred while GetObject. S3 Error Code: NoSuchKey. S3 Error Message: The specified key does"
                " not exist. (Service: Lambda, Status Code: 400)"
            )
        _place(job, old["PhysicalResourceId"])  # before ministack starts new processes for it
        result = super().update(job, old, before)
        _place(job, result.physical)
        self._leave(job, {*_groups(before)} - {*_groups(job.properties)})
        return result

    def delete(self, job: Job, physical: str) -> None:
        """Delete the function. Its interfaces are deleted later."""
        super().delete(job, physical)
        self._leave(job, _groups(job.properties))

    def _leave(self, job: Job, groups: Iterable[str]) -> None:
        self.roles |= dict.fromkeys(groups, job.properties["Role"].rpartition("/")[2])


class Group(Plain):
    """A security group. It cannot be deleted while a function's interfaces use it."""

    def __init__(self, functions: Function) -> None:
        self._functions = functions

    def delete(self, job: Job, physical: str) -> None:
        """Wait until Lambda has deleted the interfaces. Raises Failed, once, if the function's role does not exist."""
        if role := self._functions.roles.pop(physical, ""):
            time.sleep(INTERFACE_SECONDS)
            if role not in parts.iam._roles:
                raise Failed(
                    f"resource {physical} has a dependent object (Service: Ec2, Status Code: 400, "
                    "Error Code: DependencyViolation)"
                )
        super().delete(job, physical)


class Policies(Plain):
    """A managed policy, or a role with its inline policies. IAM limits their size, without white space."""

    def create(self, job: Job) -> Result:
        """Create it. Raises Failed if it is too large, or if somebody has deleted one of its managed policies."""
        self._check(job)
        for arn in job.properties.get("ManagedPolicyArns", ()):
            if ":aws:policy/" not in arn and arn not in parts.iam._policies:
                raise Failed(
                    f"Policy {arn} does not exist or is not attachable. (Service: Iam, Status Code: 404)"
                )
        return super().create(job)

    def update(self, job: Job, old: Record, before: Record) -> Result:
        """Update it. Raises Failed if it is too large."""
        self._check(job)
        return super().update(job, old, before)

    def _check(self, job: Job) -> None:
        inline = job.properties.get("Policies", ())
        if _size(policy["PolicyDocument"] for policy in inline) > LARGEST_INLINE_POLICIES:
            raise Failed(
                f"Maximum policy size of {LARGEST_INLINE_POLICIES} bytes exceeded for role {job.logical}"
            )
        if _size([job.properties.get("PolicyDocument")]) > LARGEST_MANAGED_POLICY:
            raise Failed(f"Cannot exceed quota for PolicySize: {LARGEST_MANAGED_POLICY}")


class Key(Plain):
    """A KMS key. Its key policy says what CloudFormation may change.

    CloudFormation's handler changes the description before the policy, so the old policy must allow it. See
    UpdateHandler.java in aws-cloudformation-resource-providers-kms.
    """

    reverts_failed_updates = True

    def update(self, job: Job, old: Record, before: Record) -> Result:
        """Update the key. Raises Failed if its current policy does not allow this."""
        key = parts.kms._resolve_key(old["PhysicalResourceId"])
        rotates, description = (
            before.get(name) != job.properties.get(name) for name in ("EnableKeyRotation", "Description")
        )
        rotation = "EnableKeyRotation" if job.properties.get("EnableKeyRotation") else "DisableKeyRotation"
        needed = [f"kms:{rotation}"] * rotates + ["kms:UpdateKeyDescription"] * description
        for action in needed:
            if not _allows(json.loads(key["Policy"]), action):
                raise Failed(
                    f"User: {parts.get_account_id()} is not authorized to perform: {action} on resource: {key['Arn']} "
                    "because no resource-based policy allows the action (Service: Kms, Status Code: 400, "
                    "Error Code: AccessDeniedException)"
                )
        return super().update(job, old, before)

    def delete(self, job: Job, physical: str) -> None:
        """Schedule the key's deletion. ``hooks.need_keys`` reads the mark."""
        (parts.kms._resolve_key(physical) or {})["_left"] = True
        super().delete(job, physical)


Denial = Callable[[Record, str, str, Mapping[str, str]], str]
"""Why CloudFormation may not do this. It gets the stack's record, the type, the handler, and the resource's names."""


class Authorized(Kind):
    """A kind whose handlers first check the credentials of CloudFormation, which are those of a role or of a person."""

    def __init__(self, kind: Kind, denial: Denial) -> None:
        self._kind, self._denial = kind, denial
        self.reverts_failed_updates = kind.reverts_failed_updates

    def unchanged(self, job: Job, old: Record, before: Record) -> bool:
        """See ``Kind.unchanged``."""
        return self._kind.unchanged(job, old, before)

    def create(self, job: Job) -> Result:
        """Create the resource. Raises Failed if the credentials do not allow it."""
        self._check(job, "create", "")
        return self._kind.create(job)

    def update(self, job: Job, old: Record, before: Record) -> Result:
        """Update the resource. Raises Failed if the credentials do not allow it."""
        self._check(job, "update", old["PhysicalResourceId"])
        return self._kind.update(job, old, before)

    def delete(self, job: Job, physical: str) -> None:
        """Delete the resource. Raises Failed if the credentials do not allow it."""
        self._check(job, "delete", physical)
        self._kind.delete(job, physical)

    def _check(self, job: Job, handler: str, physical: str) -> None:
        named = {name: value for name, value in job.properties.items() if isinstance(value, str)}
        made_up = f"{job.stack.name}-{job.logical}-1A2B3C4D5E6F7"
        made_up = made_up.lower() if job.type == "AWS::S3::Bucket" else made_up
        name_before_creation = next((named[name] for name in GIVEN_NAMES if name in named), made_up)
        names = {**named, "name": physical or name_before_creation}
        if reason := self._denial(job.stack.record, job.type, handler, names):
            raise Failed(reason)


class Kinds:
    """Finds the kind of a resource type."""

    def __init__(self, custom: Kind, denial: Denial = lambda *_: "") -> None:
        self._custom, self._denial = custom, denial
        functions = Function()
        self._strict = {
            "AWS::EC2::SecurityGroup": Group(functions),
            "AWS::IAM::ManagedPolicy": Policies(),
            "AWS::IAM::Role": Policies(),
            "AWS::KMS::Key": Key(),
            "AWS::Lambda::Function": functions,
        }
        """Types for which AWS refuses more than ministack does."""
        self._plain = Plain()
        self._nested: Kind = self._plain

    def register_nested(self, nested: Kind) -> None:
        """Set the kind of nested stacks. It is created later, because it needs this object."""
        self._nested = nested

    def of(self, kind: str) -> Kind:
        """The kind of a resource type."""
        return Authorized(self._of(kind), self._denial)

    def _of(self, kind: str) -> Kind:
        if kind == STACK_TYPE:
            return self._nested
        if kind.startswith("Custom::") or kind == "AWS::CloudFormation::CustomResource":
            return self._custom
        return self._strict.get(kind, self._plain)


@contextlib.contextmanager
def noted(job: Job, what: str, physical: str = "") -> Iterator[dict[str, str]]:
    """Write the start and the end, or the failure, of work on a resource to the journal."""
    note = {"physical": physical}

    def write(phase: str, reason: str = "") -> None:
        job.stack.journal.write(
            "resource",
            what=what,
            phase=phase,
            type=job.type,
            stack=job.stack.name,
            logical=job.logical,
            physical=note["physical"] or None,
            reason=reason,
        )

    write("begin")
    try:
        yield note
    except Exception as error:
        note["physical"] = note["physical"] or getattr(error, "physical", "")
        write("failed", str(error))
        raise
    write("end")


def _place(job: Job, function: str) -> None:
    """Record a function's VpcConfig, which ministack forgets. If the properties have none, the old one stays."""
    if place := job.properties.get("VpcConfig"):
        parts.lambda_svc._functions[function]["config"]["VpcConfig"] = place


def _size(documents: Iterable[object]) -> int:
    return sum(len(json.dumps(document, separators=(",", ":"))) for document in documents)


def _groups(function: Record) -> list[str]:
    """The security groups of a function."""
    return list((function.get("VpcConfig") or {}).get("SecurityGroupIds", []))


def _allows(policy: Record, action: str) -> bool:
    """Whether the key policy lets the account's IAM policies allow the action."""
    allowed = [
        statement["Action"]
        for statement in policy["Statement"]
        if statement["Effect"] == "Allow" and str(statement["Principal"].get("AWS", "")).endswith(":root")
    ]
    return any(
        fnmatchcase(action, pattern)
        for actions in allowed
        for pattern in ([actions] if isinstance(actions, str) else actions)
    )


def _call(
    function: Callable[..., object], arguments: tuple[object, ...], named: dict[str, object]
) -> Callable[[], object]:
    return lambda: function(*arguments, **named)
