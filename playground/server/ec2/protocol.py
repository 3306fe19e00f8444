"""Read the parameters of EC2's requests, and reject a request as EC2 does."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from playground.server.internals import Record, ec2

Parameters = dict[str, list[str]]
Response = tuple[int, dict[str, str], bytes]
Action = Callable[[Parameters], Response]
SERVER_ERROR_CODES = {"InsufficientInstanceCapacity", "InternalError"}
"""The errors that EC2 returns with the HTTP status 500, so that the SDKs retry the request."""
INTERNAL_ERROR_MESSAGE = "An internal error has occurred"


class Ec2Error(Exception):
    """An error with which EC2 rejects a request, formatted as CloudFormation shows it."""

    def __init__(self, code: str, message: str) -> None:
        self.status = 500 if code in SERVER_ERROR_CODES else 400
        super().__init__(f"{message} (Service: Ec2, Status Code: {self.status}, Error Code: {code})")
        self.code = code
        self.message = message


def translate_ec2_errors(action: Action) -> Action:
    """Wrap an API action, so that an Ec2Error becomes an HTTP error response."""

    def wrapper(parameters: Parameters) -> Response:
        try:
            return action(parameters)
        except Ec2Error as error:
            error_response: Response = ec2._error(error.code, error.message, error.status)
            return error_response

    return wrapper


def get_instance(parameters: Parameters) -> Record:
    """Return the record of the instance that a request names, or raise Ec2Error if it does not exist."""
    instance_id = get_parameter(parameters, "InstanceId")
    instance: Record | None = ec2._instances.get(instance_id)
    if instance is None:
        raise Ec2Error("InvalidInstanceID.NotFound", f"The instance ID '{instance_id}' does not exist")
    return instance


def check_instance_state(instance_id: str, *states: str) -> None:
    """Raise Ec2Error unless the instance is in one of these states."""
    state = get_instance({"InstanceId": [instance_id]})["State"]["Name"]
    if state not in states:
        raise Ec2Error(
            "IncorrectInstanceState",
            f"The instance '{instance_id}' is not in a valid state for this operation.",
        )


def parse_bool(value: Any) -> bool:
    """Parse a boolean property or parameter, which may be text."""
    return str(value).lower() == "true"


def get_parameter(parameters: Parameters, name: str) -> str:
    """Return the first value of a request parameter, or an empty string if the parameter is missing."""
    return (parameters.get(name) or [""])[0]


def list_parameter_values(parameters: Parameters, name: str) -> list[str]:
    """Return the values of a numbered request parameter, such as InstanceId.1 and InstanceId.2."""
    values: list[str] = ec2._parse_member_list(parameters, name)
    return values
