"""Emulate the credentials with which CloudFormation changes a stack: a service role, or the caller's.

ministack discards the RoleARN. On AWS, the stack stores and reports the role, and uses it for every caller who may
update the stack (https://docs.aws.amazon.com/AWSCloudFormation/latest/APIReference/API_UpdateStack.html).
CloudFormation renews the role's session, so only the role's permissions matter. permissions.json lists the
permissions that each resource type needs, and readings.py the ways in which AWS may present them to IAM.

Without a service role, CloudFormation uses the caller's session, and cannot renew it. In the playground, a session
token such as ``until-1798000000`` states its own expiry time. All other sessions never expire.
"""

from __future__ import annotations

import json
import re
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from http import HTTPStatus
from pathlib import Path
from typing import Any

from playground.server import internals
from playground.server.iam import authorization, denials, readings
from playground.server.iam.authorization import Permission
from playground.server.iam.call_log import FUNCTION_ACCESS_KEY_PATTERN, SIGV4_CREDENTIAL_PATTERN
from playground.server.internals import Record

ROLE_ARN_KEY = "RoleARN"
PARENT_KEYS = ("ParentId", "RootId")
CLOUDFORMATION_PRINCIPAL = "cloudformation.amazonaws.com"
EXPIRING_TOKEN_PATTERN = re.compile(r"until-(\d+)")
EXPIRED_TOKEN_MESSAGE = "The security token included in the request is expired"  # noqa: S105 - not a token
REQUIRED_PERMISSIONS = json.loads(Path(__file__).with_name("permissions.json").read_text(encoding="utf-8"))
"""The permissions that CloudFormation needs for each resource type. ``make role`` generates the file."""
NESTED_STACK_TYPE, FUNCTION_TYPE = "AWS::CloudFormation::Stack", "AWS::Lambda::Function"
READ_UPLOAD_ACTION = "s3:GetObject"
KEY_TYPE = "AWS::KMS::Key"
TAGGING_DENIAL_MESSAGE = (
    "Encountered a permissions error performing a tagging operation, please add required tag permissions. See"
    " https://repost.aws/knowledge-center/cloudformation-tagging-permission-error for how to resolve. Resource"
    ' handler returned message: "Unauthorized tagging operation"'
)
"""The reason with which the handler of a KMS key reports a denied tag. It names neither the action nor the role."""
TAG_KEY_PREFIX = "aws:ResourceTag/"
EC2_ARN_TYPES = {
    "AWS::EC2::Instance": "instance",
    "AWS::EC2::NetworkInterface": "network-interface",
    "AWS::EC2::SecurityGroup": "security-group",
}

MUTATING_ACTIONS = {
    "ContinueUpdateRollback",
    "CreateStack",
    "DeleteStack",
    "ExecuteChangeSet",
    "RollbackStack",
    "UpdateStack",
}

_session_expiry_by_stack: dict[str, float] = {}
"""The expiry time of the session with which CloudFormation is changing each stack, by stack name."""


def install_service_roles() -> None:
    """Patch ministack's CloudFormation API to validate, store and report the service role (RoleARN) of a stack."""
    actions = internals.handlers._ACTION_HANDLERS
    for name in ("CreateStack", "UpdateStack", "CreateChangeSet"):
        actions[name] = _wrap_to_validate_and_store_role(actions[name])
    actions["ExecuteChangeSet"] = _wrap_to_copy_change_set_role_to_stack(actions["ExecuteChangeSet"])
    actions["DescribeStacks"] = _wrap_to_report_fields(actions["DescribeStacks"], ROLE_ARN_KEY, *PARENT_KEYS)
    actions["ListStacks"] = _wrap_to_report_fields(actions["ListStacks"], *PARENT_KEYS)


def authorize_request_and_record_session_expiry(
    headers: Mapping[str, str], query: Mapping[str, list[str]]
) -> Any:
    """Return an error response if a CloudFormation request must be rejected, or None if it is allowed.

    A request is rejected if its session has expired, or if a Lambda function updates a stack that has no service
    role. If the request changes a stack, the expiry time of its session is recorded.
    """
    token = EXPIRING_TOKEN_PATTERN.fullmatch(headers.get("x-amz-security-token", ""))
    if token and float(token[1]) < time.time():
        return internals.handlers._error("ExpiredToken", EXPIRED_TOKEN_MESSAGE, HTTPStatus.FORBIDDEN)
    if query.get("Action", [""])[0] in MUTATING_ACTIONS:
        _session_expiry_by_stack[_get_stack_name(query)] = float(token[1]) if token else float("inf")
    credential = SIGV4_CREDENTIAL_PATTERN.search(headers.get("authorization", ""))
    if (
        query.get("Action") != ["UpdateStack"]
        or not credential
        or not FUNCTION_ACCESS_KEY_PATTERN.fullmatch(credential["key"])
    ):
        return None
    stack = _find_stack_record(query["StackName"][0])
    if stack is None or stack.get(ROLE_ARN_KEY) or ROLE_ARN_KEY in query:
        return None
    message = "User doesn't have permission to call ssm:GetParameters"
    return internals.handlers._error("ValidationError", f"AccessDenied. {message}")


def requires_replacement(resource_type: str, old_properties: Record, new_properties: Record) -> bool:
    """Return whether an update creates a new resource. ministack predicts that for only some resource types."""
    create_only = REQUIRED_PERMISSIONS.get(resource_type, {}).get("create_only_properties", ())
    if any(old_properties.get(name) != new_properties.get(name) for name in create_only):
        return True
    return bool(internals.replacing_change(resource_type, old_properties, new_properties))


def find_resource_permission_error(
    stack: Record, resource_type: str, operation: str, names: Mapping[str, str]
) -> str:
    """Return the error message if CloudFormation lacks permission to create, update or delete a resource.

    Return an empty string if the operation is allowed. If the stack has a service role, the role's policies and its
    permissions boundary are evaluated. Otherwise, the operation is allowed until the caller's session expires.
    ``names`` contains the resource's string properties, its ``name``, its tags as condition keys, the policy of a KMS
    key, and the ``upload`` that the operation reads from S3.
    """
    root_stack = _find_stack_record(str(stack.get("RootId", stack["StackId"]))) or stack
    service = resource_type.split("::")[1] if resource_type.startswith("AWS::") else "Lambda"
    if not root_stack.get(ROLE_ARN_KEY):
        is_expired = _session_expiry_by_stack.get(root_stack["StackName"], float("inf")) < time.time()
        return f"{EXPIRED_TOKEN_MESSAGE} (Service: {service}, Status Code: 403)" if is_expired else ""

    role = root_stack[ROLE_ARN_KEY].rpartition("/")[2]
    principal_arn = _format_principal_arn(role)
    injected = denials.read_injected_denials(root_stack["StackName"], denials.SERVICE_ROLE_CALLER)
    is_new_key = resource_type == KEY_TYPE and operation == "create"

    for call in _list_calls(stack, root_stack, resource_type, operation, names):
        for permission in call.select_for_role(role):
            action = permission.action
            explanation = injected.get(action) or _explain_denial(role, permission, names)
            if not explanation:
                continue

            if action == READ_UPLOAD_ACTION:
                return _format_upload_denial(resource_type, names["upload"])
            if is_new_key and action == "kms:TagResource" and action not in injected:
                return _format_handler_denial(resource_type, TAGGING_DENIAL_MESSAGE)
            message = denials.format_denial(principal_arn, action, permission.resource, explanation)
            return _format_handler_denial(resource_type, f"{message} (Service: {service}, Status Code: 403)")

    return ""


def _list_calls(
    stack: Record, root_stack: Record, resource_type: str, operation: str, names: Mapping[str, str]
) -> Iterator[readings.Readings]:
    """Yield the readings of each call that CloudFormation makes for an operation on a resource."""
    context = _build_resource_context(stack, resource_type, operation, names)

    for action, resource, action_context in (
        *_list_permissions_to_validate_parameters(stack, operation),
        *_list_permissions_for_resource_operation(resource_type, operation, names, root_stack),
    ):
        permission = Permission(action, resource, {**context, **action_context})
        yield readings.list_readings(permission, resource_type, operation, names["name"])


def _format_principal_arn(role: str) -> str:
    """Return the ARN of CloudFormation's session with a service role."""
    return f"arn:aws:sts::{internals.get_account_id()}:assumed-role/{role}/AWSCloudFormation"


def _build_resource_context(
    stack: Record, resource_type: str, operation: str, names: Mapping[str, str]
) -> Record:
    """Return the condition keys that all calls for a resource share, in lowercase."""
    context: Record = {"route53:changeresourcerecordsetsrecordtypes": ["A", "SRV"]}
    context |= {key.lower(): value for key, value in names.items() if key.startswith(TAG_KEY_PREFIX)}

    if operation != "create" and REQUIRED_PERMISSIONS.get(resource_type, {}).get("tagged"):
        context["aws:resourcetag/aws:cloudformation:stack-id"] = stack["StackId"]
        context["aws:resourcetag/aws:cloudformation:stack-name"] = stack["StackName"]
    if "PermissionsBoundary" in names:
        context["iam:permissionsboundary"] = names["PermissionsBoundary"]

    return context


def _explain_denial(role: str, permission: Permission, names: Mapping[str, str]) -> str:
    """Explain why a service role lacks a permission, or return an empty string if it has it."""
    evaluator, account = internals.iam_evaluator, internals.get_account_id()
    call = evaluator.EvalContext(
        _format_principal_arn(role),
        "AssumedRole",
        account,
        permission.action,
        permission.resource,
        internals.get_region(),
        service_context=dict(permission.context),
    )

    decision = evaluator.evaluate(call, evaluator._gather_role_policies(role, account)).decision
    has_key_policy = "KeyPolicy" in names and not readings.is_key_without_id(permission.resource)
    if decision == "ImplicitDeny" and has_key_policy:
        decision = _evaluate_key_policy_without_delegation(names, call, role)

    boundaries = evaluator._permissions_boundary(internals.iam._roles, role, account)
    boundary_decision = evaluator.evaluate(call, *boundaries).decision if boundaries else "Allow"

    decisions = {denials.BOUNDARY_POLICY: boundary_decision, denials.IDENTITY_POLICY: decision}
    return denials.explain_decisions(permission.action, decisions)


def _format_handler_denial(resource_type: str, message: str) -> str:
    """Return the reason of a resource's event. CloudFormation quotes the message of a resource handler."""
    if resource_type == NESTED_STACK_TYPE or not resource_type.startswith("AWS::"):
        return message
    return (
        f'Resource handler returned message: "{message}"'
        f" (RequestToken: {internals.new_uuid()}, HandlerErrorCode: AccessDenied)"
    )


def _format_upload_denial(resource_type: str, upload: str) -> str:
    """Return the message of CloudFormation or Lambda for a template or a package that the role may not read."""
    if resource_type == NESTED_STACK_TYPE:
        return "S3 error: Access Denied"
    return (
        "Your access has been denied by S3, please make sure your request credentials have permission to GetObject"
        f" for {upload}. S3 Error Code: AccessDenied. S3 Error Message: Access Denied (Service: Lambda, Status Code:"
        " 403)"
    )


def _evaluate_key_policy_without_delegation(names: Mapping[str, str], call: Any, role: str) -> str:
    """Return the decision of a KMS key's policy, without the statements that only delegate the decision to IAM."""
    key = internals.kms._resolve_key(names["name"])
    statements = json.loads(key["Policy"] if key else names["KeyPolicy"])["Statement"]
    direct = [statement for statement in statements if ":root" not in json.dumps(statement["Principal"])]
    return str(authorization.evaluate_resource_policy(json.dumps({"Statement": direct}), call, role).decision)


def _list_permissions_to_validate_parameters(
    stack: Record, operation: str
) -> Iterator[tuple[str, str, Record]]:
    """Yield the IAM permissions that CloudFormation needs to validate a stack's parameters.

    CloudFormation verifies that each resource ID in a parameter, such as a subnet ID, exists. A deletion needs none
    of these permissions.
    """
    for parameter in stack["_template"].get("Parameters", {}).values():
        for parameter_type, permissions in REQUIRED_PERMISSIONS.items():
            if (
                parameter_type.endswith("::Id")
                and parameter_type in parameter["Type"]
                and operation != "delete"
            ):
                yield permissions["create"][0], "*", {}


def _list_permissions_for_resource_operation(
    resource_type: str, operation: str, names: Mapping[str, str], root_stack: Record
) -> Iterator[tuple[str, str, Record]]:
    """Yield the IAM actions that a resource operation needs, each with its resource and its condition keys."""
    permissions = REQUIRED_PERMISSIONS.get(resource_type, {})
    resource = permissions.get("arn", "*").format_map(
        defaultdict(lambda: "*", names, account=internals.get_account_id())
    )
    if names["name"].startswith("arn:"):
        resource = names["name"]
    if resource_type in EC2_ARN_TYPES:
        resource = (
            f"arn:aws:ec2:*:{internals.get_account_id()}:{EC2_ARN_TYPES[resource_type]}/{names['name']}"
        )
    if resource_type == KEY_TYPE and (key := internals.kms._resolve_key(names["name"])):
        resource = key["Arn"]
    if resource_type.startswith("Custom::") or resource_type == "AWS::SNS::Subscription":
        # IAM checks these actions on the function or the topic.
        resource = names.get("ServiceToken") or names["TopicArn"]
    for action in _list_handler_actions(resource_type, operation, names):
        yield action, resource, {}
    if operation == "delete":
        return
    demanded = denials.read_demanded_actions(root_stack["StackName"], resource_type)
    # IAM checks most of EC2's descriptions without a resource.
    yield from ((action, "*" if action.startswith("ec2:Describe") else resource, {}) for action in demanded)
    if "upload" in names:
        yield READ_UPLOAD_ACTION, f"arn:aws:s3:::{names['upload']}", {}
    if resource_type == FUNCTION_TYPE:
        yield "iam:PassRole", names["Role"], {"iam:passedtoservice": "lambda.amazonaws.com"}
    if resource_type == NESTED_STACK_TYPE:
        yield "iam:PassRole", root_stack[ROLE_ARN_KEY], {"iam:passedtoservice": CLOUDFORMATION_PRINCIPAL}
        yield from ((action, resource, {}) for action in _list_actions_to_tag_nested_stack(names))


def _list_handler_actions(resource_type: str, operation: str, names: Mapping[str, str]) -> list[str]:
    """Return the IAM actions of a resource's handler. A new key without tags needs no permission to tag it."""
    actions = list(REQUIRED_PERMISSIONS.get(resource_type, {}).get(operation, ()))
    tags = [key.removeprefix(TAG_KEY_PREFIX) for key in names if key.startswith(TAG_KEY_PREFIX)]
    has_tags = any(not tag.startswith("aws:") for tag in tags)
    if resource_type == KEY_TYPE and operation == "create" and not has_tags:
        actions.remove("kms:TagResource")
    return actions


def _list_actions_to_tag_nested_stack(names: Mapping[str, str]) -> Iterator[str]:
    """Yield the IAM actions that CloudFormation needs to give a nested stack the tags in ``names``."""
    stack = _find_stack_record(names["name"]) or {}
    current = internals.tag_map(stack.get("Tags"))
    desired = {
        key.removeprefix(TAG_KEY_PREFIX): value
        for key, value in names.items()
        if key.startswith(TAG_KEY_PREFIX) and not key.startswith(f"{TAG_KEY_PREFIX}aws:")
    }

    if desired.items() - current.items():
        yield "cloudformation:TagResource"
    if current.keys() - desired.keys():
        yield "cloudformation:UntagResource"


def _wrap_to_validate_and_store_role(action: Callable[[Record], Any]) -> Callable[[Record], Any]:
    """Wrap an API action, so that it validates the RoleARN and stores it in the stack or the change set."""

    def wrapper(parameters: Record) -> Any:
        role = parameters.get(ROLE_ARN_KEY, [""])[0]
        if role and not _can_cloudformation_assume_role(role):
            return internals.handlers._error(
                "ValidationError", f"Role {role} is invalid or cannot be assumed"
            )
        response = action(parameters)
        target = (
            _find_change_set(parameters)
            if "ChangeSetName" in parameters
            else _find_stack_record(parameters["StackName"][0])
        )
        if role and target is not None and response[0] == HTTPStatus.OK:
            target[ROLE_ARN_KEY] = role
        return response

    return wrapper


def _wrap_to_copy_change_set_role_to_stack(action: Callable[[Record], Any]) -> Callable[[Record], Any]:
    """Wrap ExecuteChangeSet, so that it copies the change set's role to the stack.

    A change set without changes is never executed, so its role never reaches the stack.
    """

    def wrapper(parameters: Record) -> Any:
        change_set = _find_change_set(parameters) or {}
        response = action(parameters)
        if ROLE_ARN_KEY in change_set and response[0] == HTTPStatus.OK:
            internals.stacks[change_set["StackName"]][ROLE_ARN_KEY] = change_set[ROLE_ARN_KEY]
        return response

    return wrapper


def _wrap_to_report_fields(action: Callable[[Record], Any], *keys: str) -> Callable[[Record], Any]:
    """Wrap an action that returns stacks, so that its response includes these fields of each stack's record."""

    def wrapper(parameters: Record) -> Any:
        status, headers, body = action(parameters)
        described = set(re.findall(rb"<StackId>.*?</StackId>", body))
        for stack in internals.stacks.values():
            stack_id_element = f"<StackId>{stack['StackId']}</StackId>"
            if stack_id_element.encode() not in described:
                continue
            arns = "".join(f"<{key}>{stack[key]}</{key}>" for key in keys if stack.get(key))
            body = body.replace(stack_id_element.encode(), (stack_id_element + arns).encode())
        return status, headers, body

    return wrapper


def _can_cloudformation_assume_role(arn: str) -> bool:
    """Return whether the role exists and trusts CloudFormation."""
    role = internals.iam._roles.get(arn.rpartition("/")[2])
    return role is not None and CLOUDFORMATION_PRINCIPAL in json.dumps(role["AssumeRolePolicyDocument"])


def _get_stack_name(query: Mapping[str, list[str]]) -> str:
    """Return the name of the stack that a request refers to, either directly or through a change set."""
    change_set = _find_change_set(dict(query)) if "ChangeSetName" in query else None
    name_or_id = change_set["StackName"] if change_set else query.get("StackName", [""])[0]
    return str((_find_stack_record(name_or_id) or {}).get("StackName", name_or_id))


def _find_change_set(parameters: Record) -> Record | None:
    name, stack = parameters["ChangeSetName"][0], parameters.get("StackName", [""])[0]
    change_set: Record | None = internals.changesets._find_change_set(name, stack)[1]
    return change_set


def _find_stack_record(name_or_id: str) -> Record | None:
    record: Record | None = next(
        (stack for name, stack in internals.stacks.items() if name_or_id in (name, stack["StackId"])), None
    )
    return record
