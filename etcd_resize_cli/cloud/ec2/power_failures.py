"""Remember on this computer that EC2 could not start or stop an instance, so that ``status`` can take it into account.

If the file cannot be read or written, nothing is remembered.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Literal

from botocore.exceptions import ClientError, WaiterError

from etcd_resize.aws import ACCESS_DENIED_CODES, get_error_code, is_transient_error
from etcd_resize.errors import MalformedRecord
from etcd_resize.model.aws.instances import INSUFFICIENT_CAPACITY_CODE, MemberInstance
from etcd_resize.model.formats.serialization import from_dict, parse_json_object, to_json
from etcd_resize_cli.cloud.session.config_folder import get_config_root
from etcd_resize_cli.terminal.interruptions import EXPIRED_CREDENTIALS_CODES

FOLDER_NAME = "failed-instances"
"""The folder in the configuration that has one file for each instance. Instance IDs are unique across regions."""
REJECTED_STARTS_FOLDER_NAME = "rejected-starts"
"""The folder for the starts that EC2 has refused or undone, and that say nothing about the instance's zone."""
TIMEOUT_CODE = "timeout"
EVIDENCE_LIFETIME_SECONDS = 3600.0
"""How long a failed call counts as evidence against a zone. After this time, the call is worth another attempt."""
STOP_TIMEOUT_SECONDS = 600.0
"""How long an instance may take to stop. EC2 forces a hanging instance to stop after a few minutes."""


@dataclass(frozen=True)
class PowerFailure:
    """A failed attempt to start or stop an instance."""

    action: str
    code: str
    """EC2's error code, or ``timeout`` if the instance did not reach its state."""
    at: float
    """The time of the failure, in seconds since the epoch."""


def classify_error(error: BaseException) -> str:
    """Return a code for an error that lies with EC2, or an empty string for any other, like a missing permission."""
    if isinstance(error, WaiterError):
        last_error = error.last_response.get("Error", {}).get("Code")
        return "" if last_error else TIMEOUT_CODE
    if not isinstance(error, ClientError):
        return ""
    code = get_error_code(error)
    status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0)
    is_server_error = status >= HTTPStatus.INTERNAL_SERVER_ERROR and code != "RequestLimitExceeded"
    return code if is_server_error or code == INSUFFICIENT_CAPACITY_CODE else ""


def _is_lasting_rejection(error: BaseException) -> bool:
    """Return whether EC2 has rejected a request for another reason than its zone, its rate or its caller."""
    if not isinstance(error, ClientError) or is_transient_error(error):
        return False
    return get_error_code(error) not in {*ACCESS_DENIED_CODES, *EXPIRED_CREDENTIALS_CODES, "AuthFailure"}


@contextmanager
def record(instance: str, action: Literal["start", "stop"]) -> Iterator[None]:
    """Record the failure if EC2 cannot perform the action inside the block. A success deletes an earlier record."""
    file = _get_file(instance)
    try:
        yield
    except (ClientError, WaiterError) as error:
        if code := classify_error(error):
            _write_failure(file, PowerFailure(action, code, time.time()))
        elif action == "start" and _is_lasting_rejection(error):
            record_rejected_start(instance, get_error_code(error))
        raise

    with suppress(OSError):
        if action == "start":
            _get_file(instance, REJECTED_STARTS_FOLDER_NAME).unlink(missing_ok=True)
        if action == "start" or ((failure := read(instance)) and failure.action == action):
            file.unlink()


def record_rejected_start(instance: str, code: str) -> None:
    """Record that EC2 has refused or undone the start of an instance. ``code`` is its reason, and may be empty."""
    _write_failure(_get_file(instance, REJECTED_STARTS_FOLDER_NAME), PowerFailure("start", code, time.time()))


def read_rejected_starts(instances: Collection[MemberInstance]) -> dict[str, str]:
    """Return EC2's reason for each instance that is still stopped after a recently rejected start, by instance ID."""
    return {
        instance.id: failure.code
        for instance in instances
        if instance.is_stopped
        and (failure := _read_failure(_get_file(instance.id, REJECTED_STARTS_FOLDER_NAME)))
    }


def read(instance: str) -> PowerFailure | None:
    """Return the recent failure to start or stop an instance, or None."""
    return _read_failure(_get_file(instance))


def _write_failure(file: Path, failure: PowerFailure) -> None:
    with suppress(OSError):
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        file.write_text(to_json(failure), encoding="utf-8")


def _read_failure(file: Path) -> PowerFailure | None:
    try:
        failure = from_dict(PowerFailure, parse_json_object(file.read_bytes(), file.name))
    except (OSError, MalformedRecord):
        return None
    return failure if time.time() - failure.at < EVIDENCE_LIFETIME_SECONDS else None


def list_recent_codes() -> dict[str, str]:
    """Return the code of each recent failure, by instance ID."""
    try:
        instances = sorted(file.stem for file in (get_config_root() / FOLDER_NAME).glob("*.json"))
    except OSError:
        return {}
    return {instance: failure.code for instance in instances if (failure := read(instance))}


def is_stop_hopeless(instance: MemberInstance, failed_zones: Collection[str]) -> bool:
    """Return whether an instance's zone has failed, or its last stop has."""
    failure = read(instance.id)
    return instance.zone in failed_zones or (failure is not None and failure.action == "stop")


def _get_file(instance: str, folder_name: str = FOLDER_NAME) -> Path:
    return get_config_root() / folder_name / f"{instance}.json"
