"""Create, update and delete single resources, with a handler for each kind of resource.

A `ResourceHandler` performs one operation on one resource, and either returns or raises. `deployment.py` is
responsible for the order, the rollback and the stack events. `MinistackHandler` delegates to ministack, and its
subclasses add checks for specific types. Custom resources and nested stacks have their handlers in
`custom_resources.py` and `nested_stacks.py`.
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
from urllib.parse import urlparse

from playground.server import internals
from playground.server.cloudformation.graph import CancellationToken
from playground.server.cloudformation.stack import STACK_TYPE, Stack
from playground.server.iam.service_roles import requires_replacement
from playground.server.internals import Record

BLOCKING_TYPES = frozenset(
    {"AWS::EC2::Instance", "AWS::CloudFormation::WaitCondition", "AWS::Route53::RecordSetGroup"}
)
"""The resource types whose handlers can take a long time, and therefore run without the lock."""
MAX_FUNCTION_NAME_LENGTH = 64
"""https://docs.aws.amazon.com/lambda/latest/api/API_CreateFunction.html"""
MAX_INLINE_POLICIES_SIZE, MAX_MANAGED_POLICY_SIZE = 10_240, 6_144
"""https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_iam-quotas.html"""
NAME_PROPERTIES = ("BucketName", "DashboardName", "FunctionName", "LayerName", "LogGroupName", "Name")
"""The properties that set a resource's name. Without them, CloudFormation generates a name."""
INTERFACE_CLEANUP_SECONDS = 0.3
"""How long the network interfaces of a deleted function continue to exist. On AWS, this can take 45 minutes."""


class PendingUpdate(Protocol):
    """The remainder of a nested stack's update, which waits until the whole update has succeeded or failed."""

    def roll_back(self, skip: frozenset[str] = frozenset()) -> None:
        """Restore the old resources of the nested stack, except those in `skip`.

        The new resources continue to exist until `clean_up` deletes them.
        """

    def list_skippable_resources(self) -> list[str]:
        """Return the names that `skip` may contain."""

    def clean_up(self) -> None:
        """Delete the old resources after an update, or the new ones after a rollback."""

    @property
    def rollback_error(self) -> str:
        """Return the reason why the rollback failed, or an empty string if it did not fail."""


@dataclasses.dataclass
class ResourceRequest:
    """The input of a handler: one resource of one stack, with its desired properties."""

    stack: Stack
    logical_id: str
    type: str
    properties: Record
    """The properties as they are sent to the service, including the stack's tags."""
    cancel: CancellationToken = dataclasses.field(default_factory=CancellationToken)
    retain_replaced: bool = False
    """Whether to keep the old resource if this one replaces it (UpdateReplacePolicy)."""


@dataclasses.dataclass
class ResourceResult:
    """The result of creating or updating a resource."""

    physical_id: str
    attributes: Record
    name_seed: str = ""
    """The random part of a name that ministack generated. The next update needs it."""
    deferred_deletes: list[Callable[[], object]] = dataclasses.field(default_factory=list)
    """The deletions of replaced resources, which ministack's handler defers until the cleanup."""
    pending: PendingUpdate | None = None


class Failed(Exception):
    """A resource could not be created, updated or deleted. The message appears in the stack's events."""

    def __init__(self, reason: str, *, physical: str = "", pending: PendingUpdate | None = None) -> None:
        super().__init__(reason)
        self.physical = physical
        """The physical ID of a resource that the failed attempt may have left behind. The rollback deletes it."""
        self.pending = pending


class Vanished(Failed):
    """A resource cannot be updated, because it was deleted outside CloudFormation. Its rollback fails, too."""


class ResourceHandler:
    """The base class of the handlers that create, update and delete one kind of resource.

    `old` and `old_record` are ministack's record of the existing resource. `old_properties` are the properties that
    were last sent to the service.
    """

    reverts_failed_updates = False
    """Whether a rollback also reverts failed updates, because they may have changed something."""

    def unchanged(self, request: ResourceRequest, old_record: Record, old_properties: Record) -> bool:  # noqa: ARG002 - the handler of nested stacks needs the record
        """Return whether an update would leave the resource unchanged."""
        return request.properties == old_properties

    def create(self, request: ResourceRequest) -> ResourceResult:
        """Create the resource.

        Any exception counts as a failure. Raise `Failed` with a physical ID if a resource may have been left
        behind.
        """
        raise NotImplementedError

    def update(self, request: ResourceRequest, old: Record, old_properties: Record) -> ResourceResult:
        """Update the resource in place, or replace it and return a new physical ID.

        Any exception counts as a failure. Raise `Failed` with a physical ID if a resource may have been left
        behind.
        """
        raise NotImplementedError

    def delete(self, request: ResourceRequest, physical: str) -> None:
        """Delete the resource if it still exists. Any exception counts as a failure."""
        raise NotImplementedError


class MinistackHandler(ResourceHandler):
    """The default handler, which delegates to ministack's own implementation of a resource type."""

    _lock = threading.Lock()
    """The lock that serializes calls of ministack's handlers, which are not thread-safe."""

    def create(self, request: ResourceRequest) -> ResourceResult:
        """Create the resource through ministack."""
        # IAM is global, so stacks of the same name in two regions must get different names for their roles.
        internals.NAME_SEED.set(internals.get_region() if request.type.startswith("AWS::IAM::") else "")
        with self._get_lock(request), record_operation_in_journal(request, "create") as journal_fields:
            physical_id, attributes = internals.provision_resource(
                request.type, request.logical_id, request.properties, request.stack.name
            )
            journal_fields["physical"] = physical_id
        return ResourceResult(physical_id, attributes, internals.NAME_SEED.get())

    def update(self, request: ResourceRequest, old: Record, old_properties: Record) -> ResourceResult:
        """Update the resource through ministack.

        The context variables are local to this thread, so they need not be reset.
        """
        deferred: list[tuple[Callable[..., object], tuple[object, ...], dict[str, object]]] = []
        internals.NAME_SEED.set(old.get("_name_seed", ""))
        internals.RETAIN_REPLACED.set(request.retain_replaced)
        internals.DEFERRED_DELETES.set(deferred)
        physical_id = old["PhysicalResourceId"]
        with (
            self._get_lock(request),
            record_operation_in_journal(request, "update", physical_id) as journal_fields,
        ):
            physical_id, attributes = internals.update_resource(
                request.type,
                physical_id,
                old_properties,
                request.properties,
                request.stack.name,
                request.logical_id,
                old.get("Attributes", {}),
            )
            journal_fields["physical"] = physical_id
        deferred_deletes = [
            _bind_arguments(function, arguments, keywords) for function, arguments, keywords in deferred
        ]
        return ResourceResult(
            physical_id,
            {**old.get("Attributes", {}), **attributes},
            internals.NAME_SEED.get(),
            deferred_deletes,
        )

    def delete(self, request: ResourceRequest, physical: str) -> None:
        """Delete the resource through ministack."""
        internals.DEFERRED_DELETES.set(None)
        with self._get_lock(request), record_operation_in_journal(request, "delete", physical):
            internals.delete_resource(
                request.type, physical, request.properties, request.stack.name, request.logical_id
            )

    def _get_lock(self, request: ResourceRequest) -> contextlib.AbstractContextManager[object]:
        """Return the shared lock, or a no-op context manager for resource types that may block for long."""
        return contextlib.nullcontext() if request.type in BLOCKING_TYPES else self._lock


class Function(MinistackHandler):
    """The handler for Lambda functions.

    Lambda deletes a function's network interfaces asynchronously, and needs the function's role to do so.
    """

    def __init__(self) -> None:
        self.cleanup_role_by_group: dict[str, str] = {}
        """The role of the last function that has left each security group. Only the last one matters, because
        functions share their network interfaces."""

    def create(self, request: ResourceRequest) -> ResourceResult:
        """Create the function, or raise Failed if its name is too long or already taken."""
        name = str(request.properties.get("FunctionName", ""))
        if len(name) > MAX_FUNCTION_NAME_LENGTH:
            raise Failed(
                f"1 validation error detected: Value '{name}' at 'functionName' failed to satisfy constraint: "
                f"Member must have length less than or equal to {MAX_FUNCTION_NAME_LENGTH}"
            )
        if name in internals.lambda_svc._functions:
            raise Failed(f"Function already exist: {name} (Service: Lambda, Status Code: 409)")
        result = super().create(request)
        _store_vpc_config(request, result.physical_id)
        return result

    def update(self, request: ResourceRequest, old: Record, old_properties: Record) -> ResourceResult:
        """Update a Lambda function, and record the security groups that it no longer uses.

        Lambda deletes the function's network interfaces in those groups later. Raise Failed if the function or its
        new code has been deleted outside CloudFormation.
        """
        if (name := old["PhysicalResourceId"]) not in internals.lambda_svc._functions:
            raise Failed(f"Function not found: {name} (Service: Lambda, Status Code: 404)")
        code = request.properties.get("Code", {})
        has_new_code = "S3Key" in code and code != old_properties.get("Code")
        if has_new_code and internals.s3._get_object_data(code["S3Bucket"], code["S3Key"]) is None:
            raise Failed(
                "Error occurred while GetObject. S3 Error Code: NoSuchKey. S3 Error Message: The specified key does"
                " not exist. (Service: Lambda, Status Code: 400)"
            )
        # Store the configuration before ministack starts new processes.
        _store_vpc_config(request, old["PhysicalResourceId"])
        result = super().update(request, old, old_properties)
        _store_vpc_config(request, result.physical_id)
        self._record_pending_interface_cleanup(
            request, {*_get_security_groups(old_properties)} - {*_get_security_groups(request.properties)}
        )
        return result

    def delete(self, request: ResourceRequest, physical: str) -> None:
        """Delete the function. Its network interfaces are deleted later."""
        super().delete(request, physical)
        self._record_pending_interface_cleanup(request, _get_security_groups(request.properties))

    def _record_pending_interface_cleanup(self, request: ResourceRequest, groups: Iterable[str]) -> None:
        """Record that Lambda has yet to delete a function's network interfaces in these security groups.

        The function's role is stored for each group, because Lambda needs that role for the deletion.
        """
        self.cleanup_role_by_group |= dict.fromkeys(groups, request.properties["Role"].rpartition("/")[2])


class SecurityGroupHandler(MinistackHandler):
    """The handler for security groups, which cannot be deleted while a function's interfaces use them."""

    def __init__(self, function_handler: Function) -> None:
        self._function_handler = function_handler

    def delete(self, request: ResourceRequest, physical: str) -> None:
        """Delete a security group, after waiting for Lambda to delete any network interfaces in the group.

        Lambda needs the function's role to delete them. If that role no longer exists, the first attempt raises
        Failed.
        """
        if role := self._function_handler.cleanup_role_by_group.pop(physical, ""):
            time.sleep(INTERFACE_CLEANUP_SECONDS)
            if role not in internals.iam._roles:
                raise Failed(
                    f"resource {physical} has a dependent object (Service: Ec2, Status Code: 400, "
                    "Error Code: DependencyViolation)"
                )
        super().delete(request, physical)


class IamPolicyHandler(MinistackHandler):
    """The handler for managed policies and for roles with inline policies, which enforces IAM's limits."""

    def create(self, request: ResourceRequest) -> ResourceResult:
        """Create a managed policy or a role.

        Raise Failed if the name is taken, if a policy is too large, or if the role refers to a customer managed
        policy that does not exist.
        """
        self._check_name_is_free(request, {})
        self._check_policy_sizes(request)
        for arn in request.properties.get("ManagedPolicyArns", ()):
            if ":aws:policy/" not in arn and arn not in internals.iam._policies:
                raise Failed(
                    f"Policy {arn} does not exist or is not attachable. (Service: Iam, Status Code: 404)"
                )
        return super().create(request)

    def update(self, request: ResourceRequest, old: Record, old_properties: Record) -> ResourceResult:
        """Update the policy or role, or raise Failed if its new name is taken, or if it is too large."""
        self._check_name_is_free(request, old_properties)
        self._check_policy_sizes(request)
        return super().update(request, old, old_properties)

    def _check_name_is_free(self, request: ResourceRequest, old_properties: Record) -> None:
        """Raise Failed if a role asks for the name of another one. IAM ignores the case of names."""
        name = request.properties.get("RoleName")
        if not name or name == old_properties.get("RoleName"):
            return
        if name.lower() in {taken.lower() for taken, _ in list(internals.iam._roles.items())}:
            raise Failed(f"Resource of type '{request.type}' with identifier '{name}' already exists.")

    def _check_policy_sizes(self, request: ResourceRequest) -> None:
        """Raise Failed if the policies exceed IAM's size limits, which do not count whitespace."""
        inline = request.properties.get("Policies", ())
        if _measure_policy_size(policy["PolicyDocument"] for policy in inline) > MAX_INLINE_POLICIES_SIZE:
            raise Failed(
                f"Maximum policy size of {MAX_INLINE_POLICIES_SIZE} bytes exceeded for role {request.logical_id}"
            )
        if _measure_policy_size([request.properties.get("PolicyDocument")]) > MAX_MANAGED_POLICY_SIZE:
            raise Failed(f"Cannot exceed quota for PolicySize: {MAX_MANAGED_POLICY_SIZE}")


class BucketHandler(MinistackHandler):
    """The handler for buckets, which get CloudFormation's own tags. A retained bucket keeps them."""

    def create(self, request: ResourceRequest) -> ResourceResult:
        """Create the bucket, and tag it."""
        result = super().create(request)
        internals.s3._bucket_tags[result.physical_id] = {
            "aws:cloudformation:logical-id": request.logical_id,
            "aws:cloudformation:stack-id": request.stack.id,
            "aws:cloudformation:stack-name": request.stack.name,
        }
        return result


class KmsKeyHandler(MinistackHandler):
    """The handler for KMS keys, whose key policy determines what CloudFormation may change.

    CloudFormation's handler changes the description before the policy, so the old policy must allow that change.
    See UpdateHandler.java in aws-cloudformation-resource-providers-kms.
    """

    reverts_failed_updates = True

    def update(self, request: ResourceRequest, old: Record, old_properties: Record) -> ResourceResult:
        """Update the key, or raise Failed if its current policy does not allow the change."""
        key = internals.kms._resolve_key(old["PhysicalResourceId"])
        rotation_changed, description_changed = (
            old_properties.get(name) != request.properties.get(name)
            for name in ("EnableKeyRotation", "Description")
        )
        rotation_action = (
            "EnableKeyRotation" if request.properties.get("EnableKeyRotation") else "DisableKeyRotation"
        )
        required_actions = [f"kms:{rotation_action}"] * rotation_changed + [
            "kms:UpdateKeyDescription"
        ] * description_changed
        for action in required_actions:
            if not _key_policy_allows_account_root(json.loads(key["Policy"]), action):
                raise Failed(
                    f"User: {internals.get_account_id()} is not authorized to perform: {action}"
                    f" on resource: {key['Arn']} "
                    "because no resource-based policy allows the action (Service: Kms, Status Code: 400, "
                    "Error Code: AccessDeniedException)"
                )
        return super().update(request, old, old_properties)


PermissionCheck = Callable[[Record, str, str, Mapping[str, str]], str]
"""A function that returns why CloudFormation may not perform an operation, or an empty string if it may. It
receives the stack's record, the resource type, the operation and the resource's names."""


class AuthorizingHandler(ResourceHandler):
    """A wrapper that checks CloudFormation's credentials (a service role or the caller's) before each operation."""

    def __init__(self, handler: ResourceHandler, check_permissions: PermissionCheck) -> None:
        self._handler, self._check_permissions = handler, check_permissions
        self.reverts_failed_updates = handler.reverts_failed_updates

    def unchanged(self, request: ResourceRequest, old_record: Record, old_properties: Record) -> bool:
        """Return whether the wrapped handler considers the resource unchanged."""
        return self._handler.unchanged(request, old_record, old_properties)

    def create(self, request: ResourceRequest) -> ResourceResult:
        """Create the resource, or raise Failed if the credentials do not allow it."""
        self._authorize(request, "create", "")
        return self._handler.create(request)

    def update(self, request: ResourceRequest, old: Record, old_properties: Record) -> ResourceResult:
        """Update the resource, or raise Failed if the credentials do not allow it.

        A replacement creates a new resource, so it needs the permissions of a creation instead.
        """
        if requires_replacement(request.type, old_properties, request.properties):
            self._authorize(request, "create", "")
        else:
            self._authorize(request, "update", old["PhysicalResourceId"], old_properties)
        return self._handler.update(request, old, old_properties)

    def delete(self, request: ResourceRequest, physical: str) -> None:
        """Delete the resource, or raise Failed if the credentials do not allow it."""
        self._authorize(request, "delete", physical)
        self._handler.delete(request, physical)

    def _authorize(
        self, request: ResourceRequest, operation: str, physical_id: str, old_properties: Record | None = None
    ) -> None:
        """Raise Failed if CloudFormation's credentials do not allow this operation on the resource."""
        string_properties = {
            name: value for name, value in request.properties.items() if isinstance(value, str)
        }
        generated_name = f"{request.stack.name}-{request.logical_id}-1A2B3C4D5E6F7"
        generated_name = generated_name.lower() if request.type == "AWS::S3::Bucket" else generated_name
        name_before_creation = next(
            (string_properties[name] for name in NAME_PROPERTIES if name in string_properties), generated_name
        )
        names = {**string_properties, "name": physical_id or name_before_creation}
        names |= {
            f"aws:ResourceTag/{key}": value
            for key, value in internals.tag_map(request.properties.get("Tags")).items()
        }
        if "KeyPolicy" in request.properties:
            names["KeyPolicy"] = json.dumps(request.properties["KeyPolicy"])
        if operation != "delete" and (upload := _find_upload_to_read(request, old_properties or {})):
            names["upload"] = upload
        if reason := self._check_permissions(request.stack.record, request.type, operation, names):
            raise Failed(reason)


def _find_upload_to_read(request: ResourceRequest, old_properties: Record) -> str:
    """Return the template or the package that an operation reads from S3, as ``bucket/key``, or an empty string.

    CloudFormation reads a nested stack's template for each update, and a package only if its location has changed.
    """
    if request.type == STACK_TYPE:
        return urlparse(request.properties.get("TemplateURL", "")).path.lstrip("/")
    name = {"AWS::Lambda::Function": "Code", "AWS::Lambda::LayerVersion": "Content"}.get(request.type, "")
    package = request.properties.get(name, {})
    is_new = "S3Key" in package and package != old_properties.get(name)
    return f"{package['S3Bucket']}/{package['S3Key']}" if is_new else ""


class HandlerRegistry:
    """The registry that maps resource types to their handlers."""

    def __init__(
        self, custom_handler: ResourceHandler, check_permissions: PermissionCheck = lambda *_: ""
    ) -> None:
        self._custom_handler, self._check_permissions = custom_handler, check_permissions
        function_handler = Function()
        self._strict_handlers = {
            "AWS::EC2::SecurityGroup": SecurityGroupHandler(function_handler),
            "AWS::IAM::ManagedPolicy": IamPolicyHandler(),
            "AWS::IAM::Role": IamPolicyHandler(),
            "AWS::KMS::Key": KmsKeyHandler(),
            "AWS::Lambda::Function": function_handler,
            "AWS::S3::Bucket": BucketHandler(),
        }
        """The handlers for the types that AWS validates more strictly than ministack."""
        self._default_handler = MinistackHandler()
        self._nested_handler: ResourceHandler = self._default_handler

    def register_nested_handler(self, handler: ResourceHandler) -> None:
        """Register the handler for nested stacks.

        This handler cannot be passed to the constructor, because the handler itself needs the registry.
        """
        self._nested_handler = handler

    def get_handler(self, resource_type: str) -> ResourceHandler:
        """Return the handler for a resource type, wrapped in a permission check."""
        return AuthorizingHandler(self._select_handler(resource_type), self._check_permissions)

    def _select_handler(self, resource_type: str) -> ResourceHandler:
        if resource_type == STACK_TYPE:
            return self._nested_handler
        if resource_type.startswith("Custom::") or resource_type == "AWS::CloudFormation::CustomResource":
            return self._custom_handler
        return self._strict_handlers.get(resource_type, self._default_handler)


@contextlib.contextmanager
def record_operation_in_journal(
    request: ResourceRequest, operation: str, physical_id: str = ""
) -> Iterator[dict[str, str]]:
    """Write to the journal when a resource operation begins, and when it ends or fails.

    The caller can set the key `physical` in the yielded dictionary as soon as the physical ID is known.
    """
    journal_fields = {"physical": physical_id}

    def write_record(phase: str, reason: str = "") -> None:
        request.stack.journal.write(
            "resource",
            what=operation,
            phase=phase,
            type=request.type,
            stack=request.stack.name,
            logical=request.logical_id,
            physical=journal_fields["physical"] or None,
            reason=reason,
        )

    write_record("begin")
    try:
        yield journal_fields
    except Exception as error:
        journal_fields["physical"] = journal_fields["physical"] or getattr(error, "physical", "")
        write_record("failed", str(error))
        raise
    write_record("end")


def _store_vpc_config(request: ResourceRequest, function_name: str) -> None:
    """Copy the VpcConfig property to ministack's record of a Lambda function.

    ministack itself drops this property. If the request has no VpcConfig, the stored one is kept.
    """
    if vpc_config := request.properties.get("VpcConfig"):
        internals.lambda_svc._functions[function_name]["config"]["VpcConfig"] = vpc_config


def _measure_policy_size(documents: Iterable[object]) -> int:
    """Return the total length of policy documents as JSON without whitespace."""
    return sum(len(json.dumps(document, separators=(",", ":"))) for document in documents)


def _get_security_groups(properties: Record) -> list[str]:
    """Return the IDs of the security groups in a function's properties."""
    return list((properties.get("VpcConfig") or {}).get("SecurityGroupIds", []))


def _key_policy_allows_account_root(policy: Record, action: str) -> bool:
    """Return whether a KMS key policy allows an action for the root principal of an account.

    Such a statement delegates the decision to the account's IAM policies.
    """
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


def _bind_arguments(
    function: Callable[..., object], arguments: tuple[object, ...], keywords: dict[str, object]
) -> Callable[[], object]:
    return lambda: function(*arguments, **keywords)
