"""Monkey-patch ministack to behave more like AWS. `iam/service_roles.py` patches further API actions."""

from __future__ import annotations

import asyncio
import contextlib
import html
import json
import queue
import re
import shlex
import time
from collections.abc import Callable, Coroutine, Mapping
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

from playground.machines import images
from playground.server import internals, limits
from playground.server.aws_lambda import function_environment
from playground.server.cloudformation.engine import Engine, store_template_and_parameters
from playground.server.cloudwatch import alarms
from playground.server.ec2 import nat, vpc
from playground.server.ec2.api import REPLACING_PROPERTIES, Ec2, delete_security_group
from playground.server.iam import authorization, service_roles
from playground.server.internals import Record
from playground.server.route53 import hosted_zones
from playground.server.route53.slow_dns import Propagation

MAX_LONG_POLL_SECONDS = 25.0
"""The longest time for which a response to a waiter is delayed. It is shorter than any client's read timeout."""
POLL_INTERVAL_SECONDS = 0.1
WAITER_USER_AGENT_PATTERN = re.compile(r"\bm/(?:\w+,)*B\b")
"""The marker that botocore's waiters add to their User-Agent header."""
LOGGING_SETUP_CODE = (
    "import logging; logging.basicConfig(format='[%(levelname)s]\\t%(asctime)s\\t%(message)s')\n"
)
"""The logging setup that Lambda's runtime performs before it imports a function. Without it, the function's log is
lost."""
END_OF_LOG_MARKER = "\x1e"
"""The character that a function's process writes to its log before each response."""
END_OF_LOG_SETUP_CODE = f"""
import sys

class ResponseStream:
    def __init__(self, stream):
        self.flush, self._write = stream.flush, stream.write

    def write(self, text):
        if not text.startswith('{{"status": "ready"'):
            print({END_OF_LOG_MARKER!r}, file=sys.__stderr__, flush=True)
        self._write(text)

sys.stdout = ResponseStream(sys.stdout)
"""
LOG_LINE_TIMEOUT_SECONDS = 0.25
"""How long to wait for each further log line after a function has responded."""

NATIVE_CONDITION_FUNCTIONS = frozenset({"Condition", "Ref", "Fn::And", "Fn::Equals", "Fn::Not", "Fn::Or"})
"""The intrinsic functions that ministack itself can evaluate in a condition."""

UPDATABLE_STATUSES = frozenset(
    {
        *("CREATE_COMPLETE", "UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE"),
        *("IMPORT_COMPLETE", "IMPORT_ROLLBACK_COMPLETE"),
    }
)
"""The statuses in which a stack accepts an update. Unlike ministack, AWS can also resume an operation that failed
without a rollback, in CREATE_FAILED and UPDATE_FAILED
(https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/stack-failure-options.html)."""

RANDOM_SUFFIX_LENGTH, MAX_LOGICAL_ID_LENGTH = 13, 25
"""The length of the random suffix of a generated name, and the maximum length of the logical ID in a truncated name."""

KMS_ERRORS_BY_KEY_STATE = {
    "Disabled": ("KMS.DisabledException", "disabled"),
    "PendingDeletion": ("KMS.KMSInvalidStateException", "pending deletion"),
}
"""S3's error code and the end of its error message, for each state in which a KMS key is unusable."""

EC2_TABLE_BY_PARAMETER_TYPE = {"AWS::EC2::VPC::Id": "_vpcs", "AWS::EC2::Subnet::Id": "_subnets"}
"""The attribute of ministack's EC2 module that stores the resources of each parameter type."""


def install_engine(engine: Engine) -> None:
    """Patch ministack's CloudFormation API, so that the playground's engine runs all stack operations.

    Further patches make change sets, conditions, parameters, service roles and generated names behave as on AWS.
    """
    operations = _EngineAdapter(engine)
    for module in (internals.stack_operations, internals.changesets, internals.handlers):
        module._deploy_stack_async = operations.deploy
        module._delete_stack_async = operations.delete
    internals.handlers._roll_back_operation = operations.roll_back
    internals.handlers._continue_update_rollback_async = operations.continue_rollback
    # By default, ministack only checks a stack's capabilities if it also checks permissions.
    internals.handlers._capabilities_enforced = lambda: True
    _patch_cancel_update(engine)
    _patch_continue_rollback(engine)
    _reject_change_sets_unless_updatable()
    _keep_deleted_stacks()
    _enable_intrinsic_functions_in_conditions()
    _apply_conditions_to_change_sets()
    _patch_parameter_validation()
    _patch_nested_template_urls()
    _patch_name_truncation()
    _pass_parameters_to_sam_transform()
    service_roles.install_service_roles()
    authorization.install_permissions_boundaries()
    authorization.install_bucket_policies()
    authorization.install_character_escapes()
    _install_long_polling_and_authorization()


class _EngineAdapter:
    """An adapter that exposes the engine's operations with the signatures that ministack's API expects."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    async def deploy(
        self,
        stack_name: str,
        _stack_id: str,
        template: Record,
        param_values: Record,
        disable_rollback: bool,  # noqa: FBT001 - ministack's own signature
        _tags: list[Record],
        *,
        is_update: bool = False,
        previous_stack: Mapping[str, object] | None = None,
        retain_except_on_create: bool = False,
        imports: Record | None = None,
    ) -> None:
        """Create or update a stack."""
        verb = "UPDATE" if is_update else "CREATE"
        record = internals.stacks[stack_name]
        previous = previous_stack if is_update else None
        if imports:
            self._engine.fail_stack_with_internal_error(
                stack_name, verb, NotImplementedError("the playground cannot import resources")
            )
            return
        if _fail_stack_if_properties_invalid(record, template, param_values, previous):
            return
        store_template_and_parameters(record, template, param_values)
        await self._run_in_thread(
            stack_name,
            verb,
            lambda: self._engine.deploy(
                stack_name,
                previous,
                disable_rollback=disable_rollback,
                keep_retained=not retain_except_on_create,
            ),
        )

    def delete(
        self, stack_name: str, _stack_id: str, retain: frozenset[str] = frozenset(), *, force: bool = False
    ) -> Coroutine[None, None, None]:
        """Set a stack's status to DELETE_IN_PROGRESS, and return a coroutine that deletes the stack.

        ministack calls this method before DeleteStack responds, so the new status is visible immediately.
        """
        self._engine.set_status_unless_in_progress(stack_name, "DELETE_IN_PROGRESS")
        return self._run_in_thread(
            stack_name, "DELETE", lambda: self._engine.delete(stack_name, retain, force=force)
        )

    async def roll_back(self, stack_name: str, *_: object, **__: object) -> None:
        """Handle RollbackStack for a deployment that failed with its rollback disabled."""
        await self._run_in_thread(stack_name, "ROLLBACK", lambda: self._engine.roll_back(stack_name))

    def continue_rollback(
        self, stack_name: str, _stack_id: str, skip: frozenset[str]
    ) -> Coroutine[None, None, None]:
        """Set a stack's status to UPDATE_ROLLBACK_IN_PROGRESS, and return a coroutine that resumes its rollback.

        ministack calls this method before ContinueUpdateRollback responds, so the new status is visible
        immediately.
        """
        self._engine.set_status_unless_in_progress(stack_name, "UPDATE_ROLLBACK_IN_PROGRESS")
        return self._run_in_thread(
            stack_name, "UPDATE_ROLLBACK", lambda: self._engine.continue_rollback(stack_name, skip)
        )

    async def _run_in_thread(self, stack_name: str, verb: str, operation: Callable[[], None]) -> None:
        """Run an engine operation in its own thread, and fail the stack if the operation raises an exception."""
        try:
            await internals.run_reentrant(operation, thread_name=f"stack-{stack_name}")
        except Exception as error:  # noqa: BLE001 - the stack must not stay in progress forever
            self._engine.fail_stack_with_internal_error(stack_name, verb, error)


def _patch_cancel_update(engine: Engine) -> None:
    """Make CancelUpdateStack cancel the engine's update, after ministack has validated the request."""
    original_action = internals.handlers._ACTION_HANDLERS["CancelUpdateStack"]

    def cancel_update(parameters: Record) -> Any:
        response = original_action(parameters)
        if response[0] == HTTPStatus.OK:
            engine.cancel_update(parameters["StackName"][0])
        return response

    internals.handlers._ACTION_HANDLERS["CancelUpdateStack"] = cancel_update


def _patch_continue_rollback(engine: Engine) -> None:
    """Make ContinueUpdateRollback reject a nested stack, and accept the resources that the engine can skip."""
    original_action = internals.handlers._ACTION_HANDLERS["ContinueUpdateRollback"]

    def continue_rollback(parameters: Record) -> Any:
        stack = _find_stack_record(parameters["StackName"][0])
        if "ParentId" in stack:
            return internals.handlers._error(
                "ValidationError", "ContinueUpdateRollback cannot be invoked on child stacks"
            )
        if stack.get("StackStatus") == "UPDATE_ROLLBACK_FAILED":
            # ministack validates ResourcesToSkip against this field.
            stack["_rollback_failed"] = dict.fromkeys(engine.list_skippable_resources(stack["StackId"]))
        return original_action(parameters)

    internals.handlers._ACTION_HANDLERS["ContinueUpdateRollback"] = continue_rollback


def _reject_change_sets_unless_updatable() -> None:
    """Patch CreateChangeSet and ExecuteChangeSet to reject a stack whose status does not allow an update.

    Otherwise, two concurrent deployments of the same stack would both succeed.
    """
    actions = internals.handlers._ACTION_HANDLERS
    create, execute = actions["CreateChangeSet"], actions["ExecuteChangeSet"]

    def check_updatable(stack: Record) -> Any:
        """Return CloudFormation's error response if the stack cannot be updated, or None if it can."""
        state = stack.get("StackStatus", "DELETE_COMPLETE")
        # ministack reports a deleted stack as missing.
        if state in {*UPDATABLE_STATUSES, "DELETE_COMPLETE"}:
            return None
        message = f"Stack:{stack['StackId']} is in {state} state and can not be updated."
        return internals.handlers._error("ValidationError", message)

    def create_change_set(parameters: Record) -> Any:
        stack = _find_stack_record(parameters["StackName"][0])
        is_update = parameters.get("ChangeSetType", ["UPDATE"])[0] == "UPDATE"
        return (is_update and check_updatable(stack)) or create(parameters)

    def execute_change_set(parameters: Record) -> Any:
        name, stack = parameters["ChangeSetName"][0], parameters.get("StackName", [""])[0]
        _, change_set = internals.changesets._find_change_set(name, stack)
        is_update = change_set and change_set.get("ChangeSetType", "UPDATE") == "UPDATE"
        return (is_update and check_updatable(_find_stack_record(change_set["StackId"]))) or execute(
            parameters
        )

    actions |= {"CreateChangeSet": create_change_set, "ExecuteChangeSet": execute_change_set}


def _keep_deleted_stacks() -> None:
    """Patch ministack to keep a deleted stack accessible by its ID after a new stack reuses its name."""
    actions = internals.handlers._ACTION_HANDLERS

    def wrap_create_action(create: Callable[[Record], Any]) -> Callable[[Record], Any]:
        def preserve_and_create(parameters: Record) -> Any:
            deleted = internals.stacks.get(parameters["StackName"][0]) or {}
            if deleted.get("StackStatus") == "DELETE_COMPLETE":
                internals.stacks[deleted["StackId"]] = deleted
            return create(parameters)

        return preserve_and_create

    actions |= {name: wrap_create_action(actions[name]) for name in ("CreateStack", "CreateChangeSet")}


def _find_stack_record(name_or_id: str) -> Record:
    """Return the record of a stack, or an empty dictionary if there is no such stack."""
    matches = (
        stack for name, stack in internals.stacks.items() if name_or_id in (name, stack.get("StackId"))
    )
    return next(matches, {})


def _fail_stack_if_properties_invalid(
    record: Record, template: Record, parameters: Record, previous: Mapping[str, object] | None
) -> bool:
    """Mark a stack's operation as failed if its template has invalid resource properties.

    Return True if the operation was marked as failed.
    """
    conditions = internals.evaluate_conditions(template, parameters, record["StackName"])
    definitions = template.get("Resources", {})
    has_failed: bool = internals.fail_property_validation(
        record,
        record["StackId"],
        record["StackName"],
        definitions,
        list(definitions),
        parameters,
        conditions,
        template.get("Mappings", {}),
        record.get("DisableRollback", False),
        previous_stack=previous,
    )
    return has_failed


def _enable_intrinsic_functions_in_conditions() -> None:
    """Patch ministack to support Fn::Join, Fn::Split and Fn::Sub in the conditions of a template.

    ministack itself supports only Ref and Fn::Select. The stack's name is available during a deployment, but not
    while ministack compares templates for a change set.
    """
    evaluate = internals.evaluate_conditions

    def resolve_and_evaluate(template: Record, parameters: Record, name: str = "") -> dict[str, bool]:
        def resolve_functions(value: Any) -> Any:
            if isinstance(value, list):
                return [resolve_functions(element) for element in value]
            if isinstance(value, dict) and NATIVE_CONDITION_FUNCTIONS.isdisjoint(value):
                return internals.resolve_references(
                    value, {}, parameters, {}, template.get("Mappings", {}), name, ""
                )
            if isinstance(value, dict):
                return {function: resolve_functions(arguments) for function, arguments in value.items()}
            return value

        conditions = {
            condition: resolve_functions(definition)
            for condition, definition in template.get("Conditions", {}).items()
        }
        evaluated: dict[str, bool] = evaluate({**template, "Conditions": conditions}, parameters)
        return evaluated

    for module in (internals.changesets, internals.handlers, internals.stack_operations):
        module._evaluate_conditions = resolve_and_evaluate
    internals.evaluate_conditions = resolve_and_evaluate  # The engine and nested stacks call this.


def _apply_conditions_to_change_sets() -> None:
    """Patch ministack, so that a change set also lists the resources that a changed condition adds or removes."""
    resolve = internals.changesets._resolve_props_for_diff

    def resolve_active_resources(template: Record, parameters: Record, *names: str) -> Record:
        resolved = dict(resolve(template, parameters, *names))
        conditions = internals.evaluate_conditions(template, parameters) if template else {}
        resolved["Resources"] = {
            logical_id: definition
            for logical_id, definition in resolved.get("Resources", {}).items()
            if conditions.get(definition.get("Condition"), True)
        }
        return resolved

    internals.changesets._resolve_props_for_diff = resolve_active_resources


def _patch_parameter_validation() -> None:
    """Patch ministack to validate stack parameters as CloudFormation does.

    Each item of a list parameter is checked against AllowedValues, whereas ministack would compare the whole
    string. VPCs and subnets that do not exist are rejected. A missing SSM parameter is reported with
    CloudFormation's message.
    """
    resolve = internals.changesets._resolve_parameters

    def resolve_and_validate(template: Record, *arguments: Any) -> Record:
        declared = template.get("Parameters", {})
        allowed = {
            name: [str(value) for value in parameter["AllowedValues"]]
            for name, parameter in declared.items()
            if parameter.get("Type") == "CommaDelimitedList" and "AllowedValues" in parameter
        }
        loosened = {
            name: {
                key: value
                for key, value in parameter.items()
                if key != "AllowedValues" or name not in allowed
            }
            for name, parameter in declared.items()
        }
        try:
            resolved: Record = resolve({**template, "Parameters": loosened}, *arguments)
        except ValueError as error:
            if missing := re.search("SSM parameter '([^']+)'.*does not exist", str(error)):
                message = f"Unable to fetch parameters [{missing[1]}] from parameter store for this account."
                raise ValueError(message) from error
            raise
        for name, values in allowed.items():
            for entry in resolved[name]["Value"].split(","):
                if entry.strip() not in values:
                    raise ValueError(f"Parameter '{name}' value '{entry}' is not in AllowedValues: {values}")
        _check_vpc_and_subnet_parameters_exist(declared, resolved)
        return resolved

    for module in (internals.changesets, internals.handlers):
        module._resolve_parameters = resolve_and_validate
    internals.resolve_parameters = resolve_and_validate  # Nested stacks call this.


def _check_vpc_and_subnet_parameters_exist(declared: Record, resolved: Record) -> None:
    """Raise ValueError if a parameter names a VPC or a subnet that does not exist, as CloudFormation does."""
    for name, parameter in declared.items():
        parameter_type, value = str(parameter.get("Type")), resolved[name]["Value"]
        element_type = parameter_type.removeprefix("List<").removesuffix(">")
        if element_type not in EC2_TABLE_BY_PARAMETER_TYPE:
            continue
        for resource_id in [value] if parameter_type == element_type else value.split(","):
            if resource_id.strip() not in getattr(internals.ec2, EC2_TABLE_BY_PARAMETER_TYPE[element_type]):
                raise ValueError(
                    f"Parameter validation failed: parameter value {resource_id} for parameter name {name}"
                    " does not exist"
                )


def _patch_nested_template_urls() -> None:
    """Patch GetTemplate to rewrite the local TemplateURL of each nested stack as an amazonaws.com URL.

    sam builds a TemplateURL from its endpoint, which is a local address in the playground. However, `sam delete`
    only accepts real S3 addresses, and fails with a ValueError on any other.
    """
    get_template = internals.handlers._ACTION_HANDLERS["GetTemplate"]

    def get_template_with_s3_urls(parameters: Record) -> Any:
        status, headers, body = get_template(parameters)
        local_url = internals.gateway_url()
        return (
            status,
            headers,
            body.replace(
                f"{local_url}/".encode(), f"https://s3.{internals.get_region()}.amazonaws.com/".encode()
            ),
        )

    internals.handlers._ACTION_HANDLERS["GetTemplate"] = get_template_with_s3_urls


def _pass_parameters_to_sam_transform() -> None:
    """Give the SAM transform the values of the stack's parameters, as AWS does. ministack gives it only the defaults.

    The transform resolves some references itself, such as those in the name of a layer.
    """
    apply_transforms = internals.apply_transforms

    def apply_with_values(template: Record, provided: Any = None, previous: Any = None) -> Any:
        if "Transform" not in template or not (declared := template.get("Parameters")):
            return apply_transforms(template, provided, previous)
        values = internals.templates._transform_parameters(template, provided, previous)
        with_values = {
            name: {**parameter, "Default": values[name]}
            if name in values and parameter.get("Type") == "String"
            else parameter
            for name, parameter in declared.items()
        }
        transformed = apply_transforms({**template, "Parameters": with_values}, provided, previous)
        transformed["Parameters"] = declared
        return transformed

    internals.apply_transforms = internals.handlers._apply_transforms = apply_with_values
    internals.changesets._apply_transforms = apply_with_values


def _patch_name_truncation() -> None:
    """Patch ministack to shorten an overlong generated resource name as CloudFormation does.

    CloudFormation cuts off the end of the stack name. ministack would truncate the logical ID, and drop the hyphen
    after it. Policy patterns such as ``*-MaintenanceRole-*`` would then match nothing.
    """
    generate = internals.provisioners._physical_name

    def generate_truncated_name(stack: str, logical: str, *, max_len: int = 128, **options: bool) -> str:
        full_name: str = generate(
            stack, logical, max_len=len(stack) + len(logical) + 2 + RANDOM_SUFFIX_LENGTH, **options
        )
        if len(full_name) <= max_len:
            return full_name
        resource = full_name[len(stack) + 1 :][: min(len(logical), MAX_LOGICAL_ID_LENGTH)]
        prefix = full_name[: max_len - len(resource) - RANDOM_SUFFIX_LENGTH - 2]
        return f"{prefix}-{resource}-{full_name[-RANDOM_SUFFIX_LENGTH:]}"

    internals.provisioners._physical_name = generate_truncated_name


def _install_long_polling_and_authorization() -> None:
    """Patch ministack's CloudFormation API to authorize each request, and to use long polling for waiters.

    A DescribeStacks call from a botocore waiter is delayed until the stack operation has finished, up to
    MAX_LONG_POLL_SECONDS. sam's waiters poll every 15 seconds while its bucket is created, and every 30 seconds in
    `sam delete`, although the operations are much faster here. All other clients get an immediate response.
    """
    handle = internals.cloudformation.handle_request

    async def handle_with_long_polling(
        method: str, path: str, headers: Mapping[str, str], body: bytes, query: Record
    ) -> Any:
        form = parse_qs(body.decode(errors="replace"))
        if form.get("Action") == ["DescribeStacks"] and WAITER_USER_AGENT_PATTERN.search(
            headers.get("user-agent", "")
        ):
            deadline = time.monotonic() + MAX_LONG_POLL_SECONDS
            while _is_stack_in_progress(form.get("StackName", [""])[0]) and time.monotonic() < deadline:  # noqa: ASYNC110
                await asyncio.sleep(POLL_INTERVAL_SECONDS)
        if error_response := service_roles.authorize_request_and_record_session_expiry(headers, form):
            return error_response
        return await handle(method, path, headers, body, query)

    internals.cloudformation.handle_request = handle_with_long_polling


def _is_stack_in_progress(name_or_id: str) -> bool:
    return any(
        name_or_id in (name, record["StackId"]) and record["StackStatus"].endswith("_IN_PROGRESS")
        for name, record in internals.stacks.items()
    )


def install_ec2(ec2: Ec2, control_dir: Path) -> None:
    """Patch ministack with the playground's own EC2 resource handlers and EC2 API actions.

    They cover instances, network interfaces, security groups, subnets, NAT gateways and VPC endpoints.
    """
    for resource_type, handler in ec2.build_resource_handlers().items():
        internals.provisioners._RESOURCE_HANDLERS[resource_type] = handler
        internals.provisioners._REPLACING_PROPERTIES[resource_type] = REPLACING_PROPERTIES[resource_type]
    internals.provisioners._RESOURCE_HANDLERS.update(nat.build_resource_handlers())
    internals.provisioners._RESOURCE_HANDLERS["AWS::EC2::SecurityGroup"]["delete"] = delete_security_group
    for resource_type in ("AWS::EC2::Instance", "AWS::EC2::NetworkInterface", "AWS::EC2::VPCEndpoint"):
        internals.provisioners._STACK_TAG_PROPERTY[resource_type] = ("Tags", "list")
    internals.ec2._az_id_for_zone_name = vpc.get_zone_id
    actions = internals.ec2._ACTION_MAP
    original_actions = dict(actions)
    actions.update(
        ec2.actions(original_actions)
        | vpc.build_api_actions(original_actions, control_dir)
        | nat.build_endpoint_actions_and_patch_delete_vpc(original_actions)
    )


def install_hosted_zones(propagation: Propagation) -> None:
    """Add support for Route 53 private hosted zones to CloudFormation."""
    hosted_zones.patch_route53_api(propagation)
    internals.provisioners._RESOURCE_HANDLERS.update(hosted_zones.build_handlers(propagation))
    internals.provisioners._REPLACING_PROPERTIES.update(hosted_zones.REPLACING_PROPERTIES)


def limit_availability_zones(file: Path) -> None:
    """Patch Fn::GetAZs to return no more availability zones than the number in `file`.

    A test can change the file at any time. Without the file, there are three zones.
    """
    resolve = internals.templates._resolve_refs

    def resolve_zones(value: Any, *scope: Any) -> Any:
        resolved = resolve(value, *scope)
        if isinstance(value, dict) and "Fn::GetAZs" in value and file.exists():
            return resolved[: int(file.read_text(encoding="utf-8"))]
        return resolved

    internals.templates._resolve_refs = resolve_zones  # The original recurses through this name.


def reject_functions_in_unsupported_zones(control_dir: Path) -> None:
    """Patch CloudFormation to reject a new function in an availability zone that does not offer Lambda.

    A function's zones are those of its subnets. A test lists the unsupported zones in the file `not-offered` in
    `control_dir`.
    """
    handler = internals.provisioners._RESOURCE_HANDLERS["AWS::Lambda::Function"]
    create = handler["create"]

    def create_if_offered(logical: str, properties: Record, stack: str) -> Any:
        for subnet in (properties.get("VpcConfig") or {}).get("SubnetIds", []):
            zone = internals.ec2._subnets.get(subnet, {}).get("AvailabilityZone")
            if f"lambda {zone}" in limits.read_control_lines(control_dir, "not-offered"):
                raise ValueError("The provided subnets contain availability zone Lambda doesn't support.")
        return create(logical, properties, stack)

    handler["create"] = create_if_offered


def route_function_dns_to_vpc(wrapper_path: Path, command_prefix: list[str]) -> None:
    """Make the Lambda functions inside the VPC use the VPC's name server.

    A wrapper script is written to `wrapper_path`, and replaces the functions' Python. For a function in the VPC, it
    runs Python with `command_prefix`, which selects the name server.
    """
    detect = internals.lambda_runtime._detect_runtime_binary

    def detect_wrapped_runtime(runtime: str) -> tuple[str, str]:
        binary, worker = detect(runtime)
        in_vpc_line = f'[ -z "$IN_VPC" ] || exec {shlex.join([*command_prefix, binary])} "$@"'
        script = f'#!/bin/sh\n{in_vpc_line}\nexec {shlex.quote(binary)} "$@"\n'
        # Rewrite the script only if it has changed, because another function may be running it.
        if not wrapper_path.exists() or wrapper_path.read_text(encoding="utf-8") != script:
            wrapper_path.write_text(script, encoding="utf-8")
            wrapper_path.chmod(0o755)
        return str(wrapper_path), worker

    internals.lambda_runtime._detect_runtime_binary = detect_wrapped_runtime


def install_public_ami_ssm_parameters(file: Path) -> None:
    """Patch ministack to serve the AMI IDs of Debian and Ubuntu as public SSM parameters.

    A test can override the AMI IDs at any time in the JSON file `file`.
    """
    look_up = internals.ssm._public_parameter
    public_images = internals.ssm._PUBLIC_AMI_PARAMETERS

    def get_public_parameter(name: str) -> Any:
        overrides = json.loads(file.read_text(encoding="utf-8")) if file.exists() else {}
        public_images.update(
            {
                image: overrides.get(image, images.derive_image_id(image))
                for image in images.PUBLIC_SSM_PARAMETERS
            }
        )
        return look_up(name)

    internals.ssm._public_parameter = get_public_parameter


def patch_describe_stacks_for_ssm_parameters() -> None:
    """Patch DescribeStacks to report both the name and the value of each SSM parameter that a stack uses.

    As on AWS, ParameterValue contains the name of the SSM parameter, and ResolvedValue contains its value.
    """
    actions = internals.handlers._ACTION_HANDLERS
    describe = actions["DescribeStacks"]

    def describe_with_ssm_names(query: Record) -> Any:
        # A long test run leaves hundreds of deleted stacks. DescribeStacks returns one only if its ID is requested.
        requested = query.get("StackName", ())
        stacks = [
            stack
            for stack in internals.stacks.values()
            if stack.get("StackStatus") != "DELETE_COMPLETE" or stack["StackId"] in requested
        ]
        for stack in stacks:
            resolved = stack.get("_resolved_params", {})
            for parameter in stack.get("Parameters", []):
                parameter["ParameterValue"] = resolved.get(parameter["ParameterKey"], {}).get(
                    "SsmName", parameter["ParameterValue"]
                )
        status, headers, body = describe(query)
        for stack in stacks:
            body = _add_resolved_ssm_values_to_response(body, stack)
        return status, headers, body

    actions["DescribeStacks"] = describe_with_ssm_names


def _add_resolved_ssm_values_to_response(body: bytes, stack: Record) -> bytes:
    """Add the resolved values of a stack's SSM parameters to a DescribeStacks response.

    Each ResolvedValue element contains the value that the SSM parameter had at the stack's last update.
    """
    before, identity, rest = body.partition(f"<StackId>{stack['StackId']}</StackId>".encode())
    for name, parameter in stack.get("_resolved_params", {}).items():
        if "SsmName" in parameter:
            key = f"<ParameterKey>{name}</ParameterKey>"
            value = f"<ResolvedValue>{html.escape(str(parameter['Value']))}</ResolvedValue>"
            rest = rest.replace(key.encode(), (key + value).encode(), 1)
    return before + identity + rest


def get_log_group_name(config: Record) -> str:
    """Return the name of a function's log group."""
    return (config.get("LoggingConfig") or {}).get("LogGroup") or f"/aws/lambda/{config['FunctionName']}"


def write_log_line_and_record_metrics(worker: Any, line: str) -> None:
    """Append a line to a Lambda function's CloudWatch log group, and record any metrics embedded in the line.

    The line is written immediately, whereas ministack would wait until the function returns. The line is dropped if
    the log group does not exist, because no role of this project may create log groups.
    """
    logs, (region, account) = internals.cloudwatch_logs, worker.config["FunctionArn"].split(":")[3:5]
    if group := logs._log_groups._data.get((account, region, get_log_group_name(worker.config))):
        now = int(time.time() * 1000)
        timestamp_fields = ("firstEventTimestamp", "lastEventTimestamp", "lastIngestionTime")
        new_stream: Record = {
            "events": [],
            "uploadSequenceToken": "1",
            "creationTime": now,
            **dict.fromkeys(timestamp_fields),
        }
        stream = group["streams"].setdefault(f"process/{worker._proc.pid}", new_stream)
        logs._append_log_events(stream, [{"timestamp": now, "message": line, "ingestionTime": now}])
        with internals.request_scope(account, region):
            alarms.record_embedded_metrics(line)


def install_function_log_streaming(file: Path) -> None:
    """Patch ministack to stream the output of all Lambda functions to a file and to their log groups."""
    runtime = internals.lambda_runtime
    runtime._PYTHON_WORKER_SCRIPT = LOGGING_SETUP_CODE + END_OF_LOG_SETUP_CODE + runtime._PYTHON_WORKER_SCRIPT

    def forward_stderr(worker: Any) -> None:
        process, lines = worker._proc, worker._stderr_queue
        for line in process.stderr:
            text, marker, _ = line.partition(END_OF_LOG_MARKER)
            if text:
                with file.open("a", encoding="utf-8") as log:
                    log.write(text)
                lines.put(text.rstrip("\n"))
                write_log_line_and_record_metrics(worker, text.rstrip("\n"))
            if marker:
                lines.put(END_OF_LOG_MARKER)
        lines.put(END_OF_LOG_MARKER)

    def collect_invocation_log(worker: Any) -> str:
        """Wait for the remaining log lines of the current invocation, and return its whole log.

        ministack itself would wait only 50 ms for the first line.
        """
        output: list[str] = []
        with contextlib.suppress(queue.Empty):
            while (line := worker._stderr_queue.get(timeout=LOG_LINE_TIMEOUT_SECONDS)) != END_OF_LOG_MARKER:
                output.append(line)
        return "\n".join(output)

    runtime.Worker._read_stderr = forward_stderr
    runtime.Worker._drain_stderr_bounded = collect_invocation_log


def install_graceful_worker_shutdown() -> None:
    """Patch ministack to stop a Lambda function's old processes gracefully after an update or a deletion.

    Each process stops as soon as it is idle, because AWS also lets running invocations finish. ministack would
    abort a running invocation on an update. It would also never stop the process of a function that a stack
    deletes, which leaks 90 MB.
    """
    runtime, handler = (
        internals.lambda_runtime,
        internals.provisioners._RESOURCE_HANDLERS["AWS::Lambda::Function"],
    )
    delete, release, retiring_workers = handler["delete"], internals.lambda_svc.release_worker, set[Any]()

    def retire_workers(name: str, **_: object) -> None:
        outdated_workers: list[Any] = []
        with runtime._lock:
            for workers in runtime._workers.values():
                outdated_workers += [worker for worker in workers if worker.func_name == name]
                workers[:] = [worker for worker in workers if worker not in outdated_workers]
            retiring_workers.update(worker for worker in outdated_workers if worker.in_use)
            idle = [worker for worker in outdated_workers if not worker.in_use]
        runtime.kill_workers(idle)

    def release_or_kill(worker: Any) -> None:
        release(worker)
        if worker in retiring_workers:
            retiring_workers.remove(worker)
            worker.kill()

    def delete_and_retire(name: str, properties: Record) -> None:
        delete(name, properties)
        retire_workers(name)

    handler["delete"] = delete_and_retire
    internals.lambda_svc.invalidate_worker, internals.lambda_svc.release_worker = (
        retire_workers,
        release_or_kill,
    )


def install_function_networks_and_tokens(control_dir: Path) -> None:
    """Patch ministack to give each Lambda function a session token, and the network access that it has on AWS.

    A function gets a new process whenever its token or its restrictions change. A function that is listed in the
    control file `cold` gets a new process for every event.
    """
    worker, cold_start_file = internals.lambda_runtime.Worker, control_dir / "cold"
    spawn, invoke = worker._spawn, worker.invoke

    def spawn_with_environment(process: Any) -> None:
        config = process.config
        process.environment = function_environment.build_restriction_variables(config, control_dir)
        function_variables = config.get("Environment", {}).get("Variables", {})
        process.token = getattr(process, "token", None) or function_environment.issue_session_token(
            config, process.code_zip
        )
        function_variables = {**function_variables, "SESSION_TOKEN": process.token}
        process.config = {
            **config,
            "Environment": {"Variables": {**function_variables, **process.environment}},
        }
        try:
            spawn(process)
        finally:
            process.config = config

    def invoke_with_current_environment(process: Any, *event: Any, **context: Any) -> Any:
        is_cold = (
            cold_start_file.exists()
            and process.func_name in cold_start_file.read_text(encoding="utf-8").split()
        )
        previous_settings = (getattr(process, "environment", None), getattr(process, "token", None))
        process.token = function_environment.issue_session_token(process.config, process.code_zip, event[0])
        if is_cold or previous_settings != (
            function_environment.build_restriction_variables(process.config, control_dir),
            process.token,
        ):
            process.kill()
        return invoke(process, *event, **context)

    worker._spawn, worker.invoke = spawn_with_environment, invoke_with_current_environment


def patch_lambda_error_types() -> None:
    """Patch ministack to report the exception class of a failed Lambda function as its errorType.

    AWS does the same. ministack would report one type for all exceptions.
    """
    runtime, execute = internals.lambda_runtime, internals.lambda_svc._execute_function_warm
    runtime._PYTHON_WORKER_SCRIPT = runtime._PYTHON_WORKER_SCRIPT.replace(
        '"error": str(e), "trace"', '"error": type(e).__name__ + chr(0) + str(e), "trace"'
    )

    def execute_with_error_type(*arguments: Any) -> Record:
        result: Record = execute(*arguments)
        if result.get("error") and "\0" in (body := result["body"])["errorMessage"]:
            body["errorType"], body["errorMessage"] = body["errorMessage"].split("\0", 1)
        return result

    internals.lambda_svc._execute_function_warm = execute_with_error_type


def accept_session_tokens() -> None:
    """Patch ministack to accept the session tokens that the playground gives to Lambda functions.

    Otherwise, S3 would reject the functions' presigned URLs, because ministack has not issued these tokens.
    """
    validate = internals.iam_evaluator._validate_session_token

    def validate_token(expected: str | None, supplied: object) -> Any:
        return None if authorization.find_session(str(supplied)) else validate(expected, supplied)

    internals.iam_evaluator._validate_session_token = validate_token


def allow_cross_account_copy() -> None:
    """Let S3 copy an object into another account's bucket.

    ministack would only search the destination account for the source. At that point, it has already checked that
    the caller may read the object.
    """
    buckets = internals.s3._buckets

    def find_bucket(name: str) -> Any:
        matches = (bucket for (_, bucket_name), bucket in list(buckets._data.items()) if bucket_name == name)
        return buckets.get(name) or next(matches, None)

    internals.s3._ensure_bucket = find_bucket


def encrypt_objects_by_default() -> None:
    """Make S3 report S3-managed encryption for an object that has no other, as AWS does for every bucket."""
    get_configured = internals.s3._bucket_default_sse_headers
    internals.s3._bucket_default_sse_headers = lambda bucket: (
        get_configured(bucket) or {"x-amz-server-side-encryption": "AES256"}
    )


def enforce_kms_key_state() -> None:
    """Make S3 reject access to objects whose KMS key is disabled or scheduled for deletion.

    ministack never consults KMS. A key that was deleted along with its stack keeps working, so that tests can
    connect to the members after a failed stack deletion.
    """
    s3, header = internals.s3, "x-amz-server-side-encryption-aws-kms-key-id"
    check_read, resolve_write = s3._check_sse_read_headers, s3._resolve_sse_write_headers

    def check_key_state(headers: Mapping[str, str]) -> Any:
        key = internals.kms._resolve_key(headers.get(header)) or {}
        code, state = KMS_ERRORS_BY_KEY_STATE.get(key.get("KeyState", ""), ("", ""))
        return s3._error(code, f"{key['Arn']} is {state}.", 400) if code and "_left" not in key else None

    s3._check_sse_read_headers = lambda headers, stored: (
        check_key_state(stored.get("preserved_headers", {})) or check_read(headers, stored)
    )
    s3._resolve_sse_write_headers = lambda headers, bucket: (
        (None, error_response)
        if (error_response := check_key_state(headers))
        else resolve_write(headers, bucket)
    )


def prevent_log_group_recreation() -> None:
    """Patch ministack, so that a Lambda invocation does not recreate a deleted log group.

    The patch also removes the function's output from what ministack logs, because
    ``write_log_line_and_record_metrics`` has already written that output.
    """
    write = internals.lambda_svc._emit_lambda_logs

    def write_if_group_exists(
        function: Record, request_id: str, _: str, *arguments: Any, **keywords: Any
    ) -> None:
        if get_log_group_name(function.get("config") or function) in internals.cloudwatch_logs._log_groups:
            write(function, request_id, "", *arguments, **keywords)

    internals.lambda_svc._emit_lambda_logs = write_if_group_exists
