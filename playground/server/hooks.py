"""Replaces functions of ministack by this package's. `service_roles.py` replaces some API actions, too."""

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
from playground.server import alarms, boundaries, functions, limits, nat, parts, service_roles, vpc, zones
from playground.server.ec2 import REPLACING_PROPERTIES, Ec2, delete_group
from playground.server.engine import Engine, with_revision
from playground.server.stack import Record

HOLD_SECONDS = 25.0
"""Longest delay of an answer to a waiter. It is shorter than any client's read timeout."""
LOOK_SECONDS = 0.1
WAITER = re.compile(r"\bm/(?:\w+,)*B\b")
"""botocore's waiters add this to their User-Agent."""
LOGGING = "import logging; logging.basicConfig(format='[%(levelname)s]\\t%(asctime)s\\t%(message)s')\n"
"""Lambda's own runtime does this before it imports a function. Without it, the function's log is lost."""
END_OF_LOG = "\x1e"
"""A function's process prints this at the end of its log, before each answer."""
ANSWERS = f"""
import sys

class Answers:
    def __init__(self, stream):
        self.flush, self._write = stream.flush, stream.write

    def write(self, text):
        if not text.startswith('{{"status": "ready"'):
            print({END_OF_LOG!r}, file=sys.__stderr__, flush=True)
        self._write(text)

sys.stdout = Answers(sys.stdout)
"""
LOG_SECONDS = 0.25
"""How long to wait for each further line of a log after the answer."""

CONDITION_FUNCTIONS = frozenset({"Condition", "Ref", "Fn::And", "Fn::Equals", "Fn::Not", "Fn::Or"})
"""The functions that ministack itself evaluates in a condition."""

UPDATABLE = frozenset(
    {
        *("CREATE_COMPLETE", "UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE"),
        *("IMPORT_COMPLETE", "IMPORT_ROLLBACK_COMPLETE"),
    }
)
"""The states in which a stack takes an update. AWS can also continue an operation that has failed without a rollback,
in CREATE_FAILED and UPDATE_FAILED
(https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/stack-failure-options.html). ministack cannot."""

RANDOM, LONGEST_LOGICAL = 13, 25
"""Characters of the random end of a generated name, and of the logical ID in a name that is too long."""

UNUSABLE_KEYS = {
    "Disabled": ("KMS.DisabledException", "disabled"),
    "PendingDeletion": ("KMS.KMSInvalidStateException", "pending deletion"),
}
"""By the state of a KMS key: S3's error code, and the end of its message."""

NETWORKS = {"AWS::EC2::VPC::Id": "_vpcs", "AWS::EC2::Subnet::Id": "_subnets"}
"""By parameter type: where ministack keeps these resources."""


def install_engine(engine: Engine) -> None:
    """Make ministack's CloudFormation API call the engine."""
    operations = _Operations(engine)
    for module in (parts.stack_operations, parts.changesets, parts.handlers):
        module._deploy_stack_async = operations.deploy
        module._delete_stack_async = operations.delete
    parts.handlers._roll_back_operation = operations.roll_back
    parts.handlers._continue_update_rollback_async = operations.continue_rollback
    # by default, ministack checks a stack's capabilities only if it also checks permissions
    parts.handlers._capabilities_enforced = lambda: True
    _cancel_through(engine)
    _refuse_change_sets_unless_updatable()
    _keep_deleted_stacks()
    _resolve_functions_in_conditions()
    _see_conditions()
    _allow_items_of_lists()
    _show_addresses_of_s3()
    _shorten_names()
    service_roles.install()
    boundaries.install()
    _hold_waiters()


class _Operations:
    """The engine's operations, with the signatures that ministack's API calls."""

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
        record = parts.stacks[stack_name]
        previous = previous_stack if is_update else None
        if imports:
            self._engine.fail(stack_name, verb, NotImplementedError("the playground imports no resources"))
            return
        if _refused(record, template, param_values, previous):
            return
        with_revision(record, template, param_values)
        await self._run(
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
        """Delete a stack. ministack calls this before DeleteStack answers, so DELETE_IN_PROGRESS is visible at once."""
        self._engine.announce(stack_name, "DELETE_IN_PROGRESS")
        return self._run(stack_name, "DELETE", lambda: self._engine.delete(stack_name, retain, force=force))

    async def roll_back(self, stack_name: str, *_: object, **__: object) -> None:
        """RollbackStack: roll back a failed deployment that was left as it was."""
        await self._run(stack_name, "ROLLBACK", lambda: self._engine.roll_back(stack_name))

    def continue_rollback(
        self, stack_name: str, _stack_id: str, skip: frozenset[str]
    ) -> Coroutine[None, None, None]:
        """ContinueUpdateRollback: continue a failed rollback. ministack calls this before the action answers."""
        self._engine.announce(stack_name, "UPDATE_ROLLBACK_IN_PROGRESS")
        return self._run(
            stack_name, "UPDATE_ROLLBACK", lambda: self._engine.continue_rollback(stack_name, skip)
        )

    async def _run(self, stack_name: str, verb: str, operation: Callable[[], None]) -> None:
        try:
            await parts.run_reentrant(operation, thread_name=f"stack-{stack_name}")
        except Exception as error:  # noqa: BLE001 - else the stack would be in progress for ever
            self._engine.fail(stack_name, verb, error)


def _cancel_through(engine: Engine) -> None:
    """Make CancelUpdateStack cancel the engine's update, after ministack has checked the request."""
    check = parts.handlers._ACTION_HANDLERS["CancelUpdateStack"]

    def cancel_update(parameters: Record) -> Any:
        answer = check(parameters)
        if answer[0] == HTTPStatus.OK:
            engine.cancel(parameters["StackName"][0])
        return answer

    parts.handlers._ACTION_HANDLERS["CancelUpdateStack"] = cancel_update


def _refuse_change_sets_unless_updatable() -> None:
    """Make CreateChangeSet and ExecuteChangeSet refuse an update in the same states as UpdateStack.

    Otherwise, two people who deploy at the same moment would both succeed.
    """
    actions = parts.handlers._ACTION_HANDLERS
    create, execute = actions["CreateChangeSet"], actions["ExecuteChangeSet"]

    def refusal(stack: Record) -> Any:
        """CloudFormation's answer if the stack takes no update, otherwise None."""
        state = stack.get("StackStatus", "DELETE_COMPLETE")
        if state in {*UPDATABLE, "DELETE_COMPLETE"}:  # ministack says that a deleted stack does not exist
            return None
        sentence = f"Stack:{stack['StackId']} is in {state} state and can not be updated."
        return parts.handlers._error("ValidationError", sentence)

    def create_change_set(parameters: Record) -> Any:
        stack = _stack(parameters["StackName"][0])
        is_update = parameters.get("ChangeSetType", ["UPDATE"])[0] == "UPDATE"
        return (is_update and refusal(stack)) or create(parameters)

    def execute_change_set(parameters: Record) -> Any:
        name, stack = parameters["ChangeSetName"][0], parameters.get("StackName", [""])[0]
        _, change_set = parts.changesets._find_change_set(name, stack)
        is_update = change_set and change_set.get("ChangeSetType", "UPDATE") == "UPDATE"
        return (is_update and refusal(_stack(change_set["StackId"]))) or execute(parameters)

    actions |= {"CreateChangeSet": create_change_set, "ExecuteChangeSet": execute_change_set}


def _keep_deleted_stacks() -> None:
    """Make a deleted stack known by its ID after a new stack has got its name. ministack forgets it."""
    actions = parts.handlers._ACTION_HANDLERS

    def keeping(create: Callable[[Record], Any]) -> Callable[[Record], Any]:
        def create_kept(parameters: Record) -> Any:
            deleted = parts.stacks.get(parameters["StackName"][0]) or {}
            if deleted.get("StackStatus") == "DELETE_COMPLETE":
                parts.stacks[deleted["StackId"]] = deleted
            return create(parameters)

        return create_kept

    actions |= {name: keeping(actions[name]) for name in ("CreateStack", "CreateChangeSet")}


def _stack(name_or_id: str) -> Record:
    """The record of a stack, empty if there is none."""
    matches = (stack for name, stack in parts.stacks.items() if name_or_id in (name, stack.get("StackId")))
    return next(matches, {})


def _refused(
    record: Record, template: Record, parameters: Record, previous: Mapping[str, object] | None
) -> bool:
    """Run ministack's validation before the deployment. If it refuses, it also sets the stack's final status."""
    conditions = parts.evaluate_conditions(template, parameters, record["StackName"])
    definitions = template.get("Resources", {})
    refused: bool = parts.fail_property_validation(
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
    return refused


def _resolve_functions_in_conditions() -> None:
    """Make conditions understand Join, Split and Sub, as in CloudFormation. ministack knows only Ref and Select.

    The stack's name is known in a deployment, but not when ministack compares templates for a change set.
    """
    evaluate = parts.evaluate_conditions

    def evaluate_resolved(template: Record, parameters: Record, name: str = "") -> dict[str, bool]:
        def resolved(value: Any) -> Any:
            if isinstance(value, list):
                return [resolved(element) for element in value]
            if isinstance(value, dict) and CONDITION_FUNCTIONS.isdisjoint(value):
                return parts.resolve_references(
                    value, {}, parameters, {}, template.get("Mappings", {}), name, ""
                )
            if isinstance(value, dict):
                return {function: resolved(arguments) for function, arguments in value.items()}
            return value

        conditions = {
            condition: resolved(definition)
            for condition, definition in template.get("Conditions", {}).items()
        }
        evaluated: dict[str, bool] = evaluate({**template, "Conditions": conditions}, parameters)
        return evaluated

    for module in (parts.changesets, parts.handlers, parts.stack_operations):
        module._evaluate_conditions = evaluate_resolved
    parts.evaluate_conditions = evaluate_resolved  # the engine and nested stacks call this


def _see_conditions() -> None:
    """Make a change set show the resources that a condition adds or removes."""
    resolve = parts.changesets._resolve_props_for_diff

    def resolve_active(template: Record, parameters: Record, *names: str) -> Record:
        resolved = dict(resolve(template, parameters, *names))
        conditions = parts.evaluate_conditions(template, parameters) if template else {}
        resolved["Resources"] = {
            logical: definition
            for logical, definition in resolved.get("Resources", {}).items()
            if conditions.get(definition.get("Condition"), True)
        }
        return resolved

    parts.changesets._resolve_props_for_diff = resolve_active


def _allow_items_of_lists() -> None:
    """Check each item of a list against AllowedValues, as CloudFormation does. ministack compares the whole text.

    This also refuses VPCs and subnets that do not exist.
    """
    resolve = parts.changesets._resolve_parameters

    def resolve_items(template: Record, *arguments: Any) -> Record:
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
                sentence = f"Unable to fetch parameters [{missing[1]}] from parameter store for this account."
                raise ValueError(sentence) from error
            raise
        for name, values in allowed.items():
            for entry in resolved[name]["Value"].split(","):
                if entry.strip() not in values:
                    raise ValueError(f"Parameter '{name}' value '{entry}' is not in AllowedValues: {values}")
        _refuse_unknown(declared, resolved)
        return resolved

    for module in (parts.changesets, parts.handlers):
        module._resolve_parameters = resolve_items
    parts.resolve_parameters = resolve_items  # nested stacks call this


def _refuse_unknown(declared: Record, resolved: Record) -> None:
    """Raise ValueError if the value of a VPC or subnet parameter does not exist, as CloudFormation does."""
    for name, parameter in declared.items():
        kind, value = str(parameter.get("Type")), resolved[name]["Value"]
        element_type = kind.removeprefix("List<").removesuffix(">")
        if element_type not in NETWORKS:
            continue
        for identity in [value] if kind == element_type else value.split(","):
            if identity.strip() not in getattr(parts.ec2, NETWORKS[element_type]):
                raise ValueError(
                    f"Parameter validation failed: parameter value {identity} for parameter name {name} does not exist"
                )


def _show_addresses_of_s3() -> None:
    """Make GetTemplate show S3's own address in the TemplateURL of a nested stack.

    sam builds a TemplateURL from its endpoint, which is on this machine here. But `sam delete` only accepts addresses
    of S3 itself, and fails with a ValueError on any other.
    """
    get_template = parts.handlers._ACTION_HANDLERS["GetTemplate"]

    def get_with_s3(parameters: Record) -> Any:
        status, headers, body = get_template(parameters)
        here = parts.gateway_url()
        return (
            status,
            headers,
            body.replace(f"{here}/".encode(), f"https://s3.{parts.get_region()}.amazonaws.com/".encode()),
        )

    parts.handlers._ACTION_HANDLERS["GetTemplate"] = get_with_s3


def _shorten_names() -> None:
    """Shorten a generated name that is too long as CloudFormation does: the name of the stack loses its end.

    ministack would shorten the logical ID, and leave out the hyphen after it. Policies have patterns like
    ``*-MaintenanceRole-*``, which would then allow nothing.
    """
    generate = parts.provisioners._physical_name

    def shorten(stack: str, logical: str, *, max_len: int = 128, **options: bool) -> str:
        whole: str = generate(stack, logical, max_len=len(stack) + len(logical) + 2 + RANDOM, **options)
        if len(whole) <= max_len:
            return whole
        resource = whole[len(stack) + 1 :][: min(len(logical), LONGEST_LOGICAL)]
        return f"{whole[: max_len - len(resource) - RANDOM - 2]}-{resource}-{whole[-RANDOM:]}"

    parts.provisioners._physical_name = shorten


def _hold_waiters() -> None:
    """Answer a waiter's DescribeStacks when the stack's operation has ended, or after HOLD_SECONDS.

    sam's waiters ask every 15 seconds while its bucket is created, and every 30 seconds in `sam delete`. The operations
    take less time here. All other clients get their answer at once. `service_roles.refusal` is called here, too.
    """
    handle = parts.cloudformation.handle_request

    async def handle_patiently(
        method: str, path: str, headers: Mapping[str, str], body: bytes, query: Record
    ) -> Any:
        form = parse_qs(body.decode(errors="replace"))
        if form.get("Action") == ["DescribeStacks"] and WAITER.search(headers.get("user-agent", "")):
            deadline = time.monotonic() + HOLD_SECONDS
            while _in_progress(form.get("StackName", [""])[0]) and time.monotonic() < deadline:  # noqa: ASYNC110
                await asyncio.sleep(LOOK_SECONDS)
        if refused := service_roles.refusal(headers, form):
            return refused
        return await handle(method, path, headers, body, query)

    parts.cloudformation.handle_request = handle_patiently


def _in_progress(name_or_id: str) -> bool:
    return any(
        name_or_id in (name, record["StackId"]) and record["StackStatus"].endswith("_IN_PROGRESS")
        for name, record in parts.stacks.items()
    )


def install_ec2(ec2: Ec2, control: Path) -> None:
    """Make CloudFormation and EC2's API use `ec2.py`, `nat.py` and `vpc.py`."""
    for kind, handler in ec2.handlers().items():
        parts.provisioners._RESOURCE_HANDLERS[kind] = handler
        parts.provisioners._REPLACING_PROPERTIES[kind] = REPLACING_PROPERTIES[kind]
    parts.provisioners._RESOURCE_HANDLERS.update(nat.handlers())
    parts.provisioners._RESOURCE_HANDLERS["AWS::EC2::SecurityGroup"]["delete"] = delete_group
    for kind in ("AWS::EC2::Instance", "AWS::EC2::NetworkInterface", "AWS::EC2::VPCEndpoint"):
        parts.provisioners._STACK_TAG_PROPERTY[kind] = ("Tags", "list")
    parts.ec2._az_id_for_zone_name = vpc.zone_id
    actions = parts.ec2._ACTION_MAP
    before = dict(actions)
    actions.update(ec2.actions(before) | vpc.actions(before, control) | nat.actions(before))


def install_zones() -> None:
    """Add Route 53's private zones to CloudFormation."""
    parts.provisioners._RESOURCE_HANDLERS.update(zones.handlers())
    parts.provisioners._REPLACING_PROPERTIES.update(zones.REPLACING_PROPERTIES)


def limit_zones(file: Path) -> None:
    """Limit Fn::GetAZs to the number of zones in `file`, which can change at any time. Without it, there are 3."""
    resolve = parts.templates._resolve_refs

    def resolve_zones(value: Any, *scope: Any) -> Any:
        resolved = resolve(value, *scope)
        if isinstance(value, dict) and "Fn::GetAZs" in value and file.exists():
            return resolved[: int(file.read_text(encoding="utf-8"))]
        return resolved

    parts.templates._resolve_refs = resolve_zones  # it calls itself, by this name


def limit_lambda(control: Path) -> None:
    """Refuse a new function with a subnet in a zone for which the order `not-offered` names `lambda`."""
    handler = parts.provisioners._RESOURCE_HANDLERS["AWS::Lambda::Function"]
    create = handler["create"]

    def create_offered(logical: str, properties: Record, stack: str) -> Any:
        for subnet in (properties.get("VpcConfig") or {}).get("SubnetIds", []):
            zone = parts.ec2._subnets.get(subnet, {}).get("AvailabilityZone")
            if f"lambda {zone}" in limits.lines(control, "not-offered"):
                raise ValueError("The provided subnets contain availability zone Lambda doesn't support.")
        return create(logical, properties, stack)

    handler["create"] = create_offered


def install_name_server(program: Path, asking: list[str]) -> None:
    """Make functions in the VPC use its name server.

    A command that starts with `asking` uses it. This writes `program`, which then runs as the functions' Python.
    """
    detect = parts.lambda_runtime._detect_runtime_binary

    def detect_asking(runtime: str) -> tuple[str, str]:
        binary, worker = detect(runtime)
        asks = f'[ -z "$IN_VPC" ] || exec {shlex.join([*asking, binary])} "$@"'
        text = f'#!/bin/sh\n{asks}\nexec {shlex.quote(binary)} "$@"\n'
        if not program.exists() or program.read_text(encoding="utf-8") != text:  # another function may start
            program.write_text(text, encoding="utf-8")
            program.chmod(0o755)
        return str(program), worker

    parts.lambda_runtime._detect_runtime_binary = detect_asking


def install_images(file: Path) -> None:
    """Add the public parameters of Debian and Ubuntu to SSM. `file` can give them other images at any time."""
    look_up = parts.ssm._public_parameter
    public_images = parts.ssm._PUBLIC_AMI_PARAMETERS

    def public_parameter(name: str) -> Any:
        chosen = json.loads(file.read_text(encoding="utf-8")) if file.exists() else {}
        public_images.update({image: chosen.get(image, images.made_up(image)) for image in images.PARAMETERS})
        return look_up(name)

    parts.ssm._public_parameter = public_parameter


def show_names_of_parameters() -> None:
    """Make DescribeStacks show the name of an SSM parameter that a stack was given, and its value as ResolvedValue."""
    actions = parts.handlers._ACTION_HANDLERS
    describe = actions["DescribeStacks"]

    def named(query: Record) -> Any:
        for stack in parts.stacks.values():
            resolved = stack.get("_resolved_params", {})
            for parameter in stack.get("Parameters", []):
                parameter["ParameterValue"] = resolved.get(parameter["ParameterKey"], {}).get(
                    "SsmName", parameter["ParameterValue"]
                )
        status, headers, body = describe(query)
        for stack in parts.stacks.values():
            body = _add_resolved_values(body, stack)
        return status, headers, body

    actions["DescribeStacks"] = named


def _add_resolved_values(body: bytes, stack: Record) -> bytes:
    """Add the values that the stack's SSM parameters had at its last update to an answer of DescribeStacks."""
    before, identity, rest = body.partition(f"<StackId>{stack['StackId']}</StackId>".encode())
    for name, parameter in stack.get("_resolved_params", {}).items():
        if "SsmName" in parameter:
            key = f"<ParameterKey>{name}</ParameterKey>"
            value = f"<ResolvedValue>{html.escape(str(parameter['Value']))}</ResolvedValue>"
            rest = rest.replace(key.encode(), (key + value).encode(), 1)
    return before + identity + rest


def log_group(config: Record) -> str:
    """The name of a function's log group."""
    return (config.get("LoggingConfig") or {}).get("LogGroup") or f"/aws/lambda/{config['FunctionName']}"


def log_line(worker: Any, line: str) -> None:
    """Write a line to the function's log group while the function runs. ministack writes all lines at its end.

    Without its log group, the line is dropped. No role of this project may create a log group.
    """
    logs, (region, account) = parts.cloudwatch_logs, worker.config["FunctionArn"].split(":")[3:5]
    if group := logs._log_groups._data.get((account, region, log_group(worker.config))):
        now = int(time.time() * 1000)
        times = ("firstEventTimestamp", "lastEventTimestamp", "lastIngestionTime")
        new: Record = {"events": [], "uploadSequenceToken": "1", "creationTime": now, **dict.fromkeys(times)}
        stream = group["streams"].setdefault(f"process/{worker._proc.pid}", new)
        logs._append_log_events(stream, [{"timestamp": now, "message": line, "ingestionTime": now}])
        with parts.request_scope(account, region):
            alarms.extract(line)


def install_function_log(file: Path) -> None:
    """Write the output and the logs of all functions to a file and to their log groups, as they arrive."""
    runtime = parts.lambda_runtime
    runtime._PYTHON_WORKER_SCRIPT = LOGGING + ANSWERS + runtime._PYTHON_WORKER_SCRIPT

    def read(worker: Any) -> None:
        process, lines = worker._proc, worker._stderr_queue
        for line in process.stderr:
            text, end, _ = line.partition(END_OF_LOG)
            if text:
                with file.open("a", encoding="utf-8") as log:
                    log.write(text)
                lines.put(text.rstrip("\n"))
                log_line(worker, text.rstrip("\n"))
            if end:
                lines.put(END_OF_LOG)
        lines.put(END_OF_LOG)

    def collect(worker: Any) -> str:
        """The log for this answer. ministack itself waits only 50 ms for a first line."""
        output: list[str] = []
        with contextlib.suppress(queue.Empty):
            while (line := worker._stderr_queue.get(timeout=LOG_SECONDS)) != END_OF_LOG:
                output.append(line)
        return "\n".join(output)

    runtime.Worker._read_stderr = read
    runtime.Worker._drain_stderr_bounded = collect


def retire_functions() -> None:
    """End the processes of a function that is updated or deleted, each after its invocation, as AWS does.

    ministack would end a running invocation at an update, and keep the 90 MB of a stack's deleted function for ever.
    """
    runtime, handler = parts.lambda_runtime, parts.provisioners._RESOURCE_HANDLERS["AWS::Lambda::Function"]
    delete, release, running = handler["delete"], parts.lambda_svc.release_worker, set[Any]()

    def retire(name: str, **_: object) -> None:
        old: list[Any] = []
        with runtime._lock:
            for workers in runtime._workers.values():
                old += [worker for worker in workers if worker.func_name == name]
                workers[:] = [worker for worker in workers if worker not in old]
            running.update(worker for worker in old if worker.in_use)
            idle = [worker for worker in old if not worker.in_use]
        runtime.kill_workers(idle)

    def release_or_end(worker: Any) -> None:
        release(worker)
        if worker in running:
            running.remove(worker)
            worker.kill()

    def delete_and_retire(name: str, properties: Record) -> None:
        delete(name, properties)
        retire(name)

    handler["delete"] = delete_and_retire
    parts.lambda_svc.invalidate_worker, parts.lambda_svc.release_worker = retire, release_or_end


def place_functions(cold: Path) -> None:
    """Let each function reach only what it would reach on AWS.

    When that changes, the function gets a new process. If the file `cold` names it, each event gets a new process.
    """
    worker = parts.lambda_runtime.Worker
    spawn, invoke = worker._spawn, worker.invoke

    def spawn_placed(process: Any) -> None:
        config, process.environment = process.config, functions.variables(process.config)
        own = config.get("Environment", {}).get("Variables", {})
        process.token = getattr(process, "token", None) or functions.issue_session_token(
            config["Role"], process.code_zip
        )
        own = {**own, "SESSION_TOKEN": process.token}
        process.config = {**config, "Environment": {"Variables": {**own, **process.environment}}}
        try:
            spawn(process)
        finally:
            process.config = config

    def invoke_placed(process: Any, *event: Any, **context: Any) -> Any:
        is_cold = cold.exists() and process.func_name in cold.read_text(encoding="utf-8").split()
        placed = (getattr(process, "environment", None), getattr(process, "token", None))
        process.token = functions.issue_session_token(process.config["Role"], process.code_zip, event[0])
        if is_cold or placed != (functions.variables(process.config), process.token):
            process.kill()
        return invoke(process, *event, **context)

    worker._spawn, worker.invoke = spawn_placed, invoke_placed


def name_errors() -> None:
    """Let a function's errorType be the class of its exception, as on AWS. ministack has one type for all."""
    runtime, execute = parts.lambda_runtime, parts.lambda_svc._execute_function_warm
    runtime._PYTHON_WORKER_SCRIPT = runtime._PYTHON_WORKER_SCRIPT.replace(
        '"error": str(e), "trace"', '"error": type(e).__name__ + chr(0) + str(e), "trace"'
    )

    def execute_naming(*arguments: Any) -> Record:
        result: Record = execute(*arguments)
        if result.get("error") and "\0" in (body := result["body"])["errorMessage"]:
            body["errorType"], body["errorMessage"] = body["errorMessage"].split("\0", 1)
        return result

    parts.lambda_svc._execute_function_warm = execute_naming


def accept_session_tokens() -> None:
    """Let S3 accept a presigned URL with the session token of a function. ministack gives functions none."""
    validate = parts.iam_evaluator._validate_session_token

    def validate_given(expected: str | None, supplied: object) -> Any:
        return None if functions.find_role(str(supplied)) else validate(expected, supplied)

    parts.iam_evaluator._validate_session_token = validate_given


def copy_between_accounts() -> None:
    """Let S3 copy an object into another account's bucket. ministack looks for the object only in that account.

    It has checked before that the caller may read the object.
    """
    buckets = parts.s3._buckets

    def find(name: str) -> Any:
        everywhere = (bucket for (_, other), bucket in list(buckets._data.items()) if other == name)
        return buckets.get(name) or next(everywhere, None)

    parts.s3._ensure_bucket = find


def need_keys() -> None:
    """Let S3 refuse an object whose KMS key somebody has disabled, or scheduled for deletion. ministack never asks KMS.

    A key that has left with its stack still works, so that tests can connect to the members after a failed deletion.
    """
    s3, header = parts.s3, "x-amz-server-side-encryption-aws-kms-key-id"
    read, write = s3._check_sse_read_headers, s3._resolve_sse_write_headers

    def refusal(headers: Mapping[str, str]) -> Any:
        key = parts.kms._resolve_key(headers.get(header)) or {}
        code, state = UNUSABLE_KEYS.get(key.get("KeyState", ""), ("", ""))
        return s3._error(code, f"{key['Arn']} is {state}.", 400) if code and "_left" not in key else None

    s3._check_sse_read_headers = lambda headers, stored: (
        refusal(stored.get("preserved_headers", {})) or read(headers, stored)
    )
    s3._resolve_sse_write_headers = lambda headers, bucket: (
        (None, refused) if (refused := refusal(headers)) else write(headers, bucket)
    )


def keep_log_groups_deleted() -> None:
    """Let ministack write only Lambda's own lines, and only if the log group exists. ``log_line`` writes the others."""
    write = parts.lambda_svc._emit_lambda_logs

    def write_if_there(function: Record, request_id: str, _: str, *words: Any, **named: Any) -> None:
        if log_group(function.get("config") or function) in parts.cloudwatch_logs._log_groups:
            write(function, request_id, "", *words, **named)

    parts.lambda_svc._emit_lambda_logs = write_if_there
