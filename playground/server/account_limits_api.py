"""Serve the APIs that report and lift the account's limits, and deny requests to the regions that it may not use.

ministack has neither Service Quotas nor the Free Tier API. `control_files.py` describes the files with the limits.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from http import HTTPStatus
from pathlib import Path

from playground.server import internals, limits
from playground.server.iam.call_log import (
    JSON_CONTENT_TYPE,
    SIGV4_CREDENTIAL_PATTERN,
    App,
    Message,
    Receive,
    Send,
)

Response = tuple[int, dict[str, str], bytes]

GLOBAL_SERVICES = {"freetier", "iam", "route53", "sts"}
"""The services that an account can call regardless of the region to which it is locked."""


class AccountLimitsMiddleware:
    """ASGI middleware that implements the vCPU quota, the account plan and the region lock."""

    def __init__(self, app: App, control_dir: Path) -> None:
        self._app, self._control_dir = app, control_dir
        self._handlers: dict[str, Callable[[Message], Response]] = {
            "ServiceQuotasV20190624.GetServiceQuota": self._get_quota,
            "ServiceQuotasV20190624.RequestServiceQuotaIncrease": self._increase_quota,
            "AWSFreeTierService.GetAccountPlanState": self._get_plan,
            "AWSFreeTierService.UpgradeAccountPlan": self._upgrade_plan,
        }

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        """Respond to a request that is denied or that concerns the limits, and pass any other request on."""
        headers = {name.decode(): value.decode("latin-1") for name, value in scope.get("headers", ())}
        signature = SIGV4_CREDENTIAL_PATTERN.search(headers.get("authorization", ""))
        if signature and self._is_denied(signature["service"], signature["region"]):
            response = _build_denial(signature["service"], scope, headers, await _read_body(receive))
        elif handler := self._handlers.get(headers.get("x-amz-target", "")):
            response = handler(json.loads(await _read_body(receive)))
        else:
            await self._app(scope, receive, send)
            return
        status, response_headers, body = response
        encoded = [(name.lower().encode(), value.encode()) for name, value in response_headers.items()]
        await send({"type": "http.response.start", "status": status, "headers": encoded})
        await send({"type": "http.response.body", "body": b"" if scope["method"] == "HEAD" else body})

    def _is_denied(self, service: str, region: str) -> bool:
        allowed = limits.read_control_lines(self._control_dir, "allowed-regions")
        return bool(allowed) and region not in allowed and service not in GLOBAL_SERVICES

    def _get_quota(self, _request: Message) -> Response:
        return _build_response({"Quota": {"Value": float(limits.read_vcpu_quota(self._control_dir))}})

    def _increase_quota(self, request: Message) -> Response:
        """Grant the requested vCPU quota at once."""
        (self._control_dir / "vcpus").write_text(f"{request['DesiredValue']:.0f}\n", encoding="utf-8")
        return _build_response({"RequestedQuota": {"Status": "APPROVED"}})

    def _get_plan(self, _request: Message) -> Response:
        plan = limits.read_plan(self._control_dir)
        return _build_response({"accountPlanType": plan, "accountPlanStatus": "ACTIVE"})

    def _upgrade_plan(self, request: Message) -> Response:
        (self._control_dir / "plan").write_text(f"{request['accountPlanType']}\n", encoding="utf-8")
        return self._get_plan(request)


def _build_response(document: Message) -> Response:
    return HTTPStatus.OK, {"content-type": JSON_CONTENT_TYPE}, json.dumps(document).encode()


def _build_denial(service: str, scope: Message, headers: Mapping[str, str], body: bytes) -> Response:
    """Build the response with which a service reports that a service control policy denies a request."""
    action = internals.iam_actions.extract_iam_action(
        service, scope["method"], scope["path"], headers, body, {}
    )
    response: Response = internals.iam_actions.access_denied_response(
        service,
        "",
        "",
        internals.new_uuid(),
        error_code={"ec2": "UnauthorizedOperation", "ssm": "AccessDeniedException"}.get(service, ""),
        message=f"User: arn:aws:iam::{internals.get_account_id()}:user/playground is not authorized to perform:"
        f" {action} with an explicit deny in a service control policy",
        headers=headers,
    )
    return response


async def _read_body(receive: Receive) -> bytes:
    messages = [await receive()]
    while messages[-1].get("more_body"):
        messages.append(await receive())
    return b"".join(message.get("body", b"") for message in messages)
