"""What the account cannot have: more vCPUs than its quota, and a service in a zone that lacks it. See `orders.py`."""

from __future__ import annotations

import json
import threading
from pathlib import Path

from playground.server import parts
from playground.server.calls import JSON, App, Message, Receive, Send

USUAL_VCPUS = 1000
IMAGE_GIB = 8
QUOTAS = b"ServiceQuotasV20190624.GetServiceQuota"
SIZES = {"xlarge": 4, "2xlarge": 8, "4xlarge": 16}
"""The vCPUs by the size of an instance type. The smaller ones have two, but a medium that is not burstable has one."""

launch_lock = threading.Lock()
"""Held from the check of the quota to the launch, so that parallel launches cannot exceed the quota together."""


def lines(control: Path, order: str) -> list[str]:
    """The lines of an order for the whole account; none without it."""
    try:
        return (control / order).read_text(encoding="utf-8").splitlines()
    except FileNotFoundError:
        return []


def quota(control: Path) -> int:
    """How many vCPUs can run in a region."""
    return read_number(control, "vcpus", USUAL_VCPUS)


def read_number(control: Path, order: str, default: int) -> int:
    """Return the number in an order for the whole account, or the default if there is no such order."""
    return int("".join(lines(control, order)[:1]) or default)


def vcpus(instance_type: str) -> int:
    """The vCPUs of an instance type."""
    family, _, size = instance_type.partition(".")
    if size == "medium" and not family.startswith("t"):
        return 1
    return SIZES.get(size, 2)


def used() -> int:
    """The vCPUs of the instances that run."""
    running = [
        instance for instance in parts.ec2._instances.values() if instance["State"]["Name"] == "running"
    ]
    return sum(vcpus(instance["InstanceType"]) for instance in running)


def image_size(control: Path, image: str) -> int:
    """The GiB of an image's snapshot."""
    return int(dict(line.split() for line in lines(control, "image-sizes") if line).get(image, IMAGE_GIB))


class Quotas:
    """An ASGI application that answers GetServiceQuota, which ministack lacks, and passes all else on."""

    def __init__(self, app: App, control: Path) -> None:
        self._app, self._control = app, control

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        """Handle one request."""
        if dict(scope.get("headers", ())).get(b"x-amz-target") != QUOTAS:
            await self._app(scope, receive, send)
            return
        while (await receive()).get("more_body"):
            pass
        await send(
            {"type": "http.response.start", "status": 200, "headers": [(b"content-type", JSON.encode())]}
        )
        body = json.dumps({"Quota": {"Value": float(quota(self._control))}})
        await send({"type": "http.response.body", "body": body.encode()})
