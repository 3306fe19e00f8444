"""Patch how ministack creates, starts and stops the processes of Lambda functions, and reports their errors."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Any

from playground.server import internals, limits
from playground.server.aws_lambda import function_environment
from playground.server.iam import authorization
from playground.server.internals import Record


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
