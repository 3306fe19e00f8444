"""Breaks the function from inside its own process: kills it at a named point, breaks its calls to AWS, or its answer.

Python imports a module with this name when it starts, if one is in PYTHONPATH. It breaks only functions of the
playground, and only if there is an order. Orders are files in the folder `FAULTS_ORDERS/<stack>`:

    points   lines `POINT kill`, `POINT pause` or `POINT note`. Each line counts once. A pause lasts until the file
             `go-on` exists
    reached  this module writes it: the points that the function has reached
    calls    lines of JSON: {"match": a part of "METHOD url body", "do": refuse | unreachable | slow, "seconds": 0}
    answers  lines `lose` or `twice`. Each line counts for one answer of Cluster
    clock    seconds by which the function's clock is wrong
    lives    seconds that new certificates live. Every renewal then renews all certificates
    events   if this file exists, each event is appended to it as a line of JSON

There are points `before-` and `after-` each step of a resize: settings, userdata, turn, order, add, protect, promote,
start, snapshot, move-leader, remove, disarm, unprotect, accept and answer. In `hand-out`, a member gets a renewed
certificate. In `restart`, it restarts to trust another certificate authority. At `before-`, the function has not yet
checked that it still has the turn. `at-add`, `at-promote` and `at-remove` are between that check and the change. At
`over`, an event of Cluster has ended.

Without orders, the function must work as always, but it waits for unhealthy members only for HEALTH_SECONDS.
"""

from __future__ import annotations

import functools
import importlib.abc
import importlib.machinery
import json
import os
import re
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any

import playground.client.functions.sitecustomize  # noqa: F401 - Python imports one module of this name, and that is this one

FUNCTION = os.environ.get("AWS_LAMBDA_FUNCTION_NAME", "")
ORDERS = Path(os.environ.get("FAULTS_ORDERS", "/nonexistent")) / re.sub(
    "-etcd-(resize|health|inside)$", "", FUNCTION
)
LOOK_SECONDS = 0.05
HEALTH_SECONDS = 12.0
"""How long the function waits here for members that are not healthy. On AWS, it waits 30 seconds."""
STEPS = {
    "Order": "order",
    "AddLearner": "add",
    "StartEtcd": "start",
    "Protect": "protect",
    "Promote": "promote",
    "Snapshot": "snapshot",
    "MoveLeader": "move-leader",
    "Remove": "remove",
    "Disarm": "disarm",
    "Unprotect": "unprotect",
    "Restart": "restart",
}
"""The name of each step's points, by the type of the step."""


# ---- orders ----


def lines(name: str) -> list[str]:
    """The lines of an order."""
    try:
        return (ORDERS / name).read_text(encoding="utf-8").splitlines()
    except OSError:
        return []


def use(name: str, line: str) -> None:
    """Delete a line of an order."""
    remaining = lines(name)
    remaining.remove(line)
    (ORDERS / name).write_text("".join(f"{order}\n" for order in remaining), encoding="utf-8")


def point(name: str) -> None:
    """If there is an order for this point, record that it is reached, and kill or pause the function."""
    for line in lines("points"):
        where, _, action = line.partition(" ")
        if where != name:
            continue
        use("points", line)
        with (ORDERS / "reached").open("a", encoding="utf-8") as reached:
            reached.write(f"{name}\n")
        if action == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
        while action == "pause" and not (ORDERS / "go-on").exists():
            time.sleep(LOOK_SECONDS)
        return


def around(owner: Any, method: str, name: Callable[..., str]) -> None:
    """Make points before and after a method. `name` gets its arguments; without a point, it returns an empty string."""
    original = getattr(owner, method)

    @functools.wraps(original)
    def with_points(*arguments: Any, **named: Any) -> Any:
        about = name(*arguments)
        if about:
            point(f"before-{about}")
        result = original(*arguments, **named)
        if about:
            point(f"after-{about}")
        return result

    setattr(owner, method, with_points)


def at(owner: Any, method: str, name: str) -> None:
    """Make a point just before a method runs."""
    original = getattr(owner, method)

    @functools.wraps(original)
    def with_point(*arguments: Any) -> Any:
        point(f"at-{name}")
        return original(*arguments)

    setattr(owner, method, with_point)


# ---- the changes, by module ----


def change_rules(module: ModuleType) -> None:
    """Wait for unhealthy members only for HEALTH_SECONDS."""
    module.HEALTH_PATIENCE = HEALTH_SECONDS  # type: ignore[attr-defined]


def change_steps(module: ModuleType) -> None:
    """Make points before and after each step, and around taking the lock."""
    around(module.Loop, "_take", lambda _self, step: STEPS.get(type(step).__name__, ""))


def change_stack(module: ModuleType) -> None:
    """Make the taking of the lock a point."""
    around(module.Lock, "__init__", lambda *_: "turn")


def change_services(module: ModuleType) -> None:
    """Make points just before the changes, when the function holds the lock. Make its clock wrong."""
    module.time = Clock()  # type: ignore[attr-defined]
    for method, name in (("add_learner", "add"), ("promote", "promote"), ("remove", "remove")):
        at(module.Gateway, method, name)
    # an order that begins with a certificate hands out a new one
    around(module.Members, "order", lambda _self, _identity, text: "hand-out" * text.startswith("-----"))


def change_cluster(module: ModuleType) -> None:
    """Make points where the function records that the members are those of the list."""
    around(module.ClusterEvent, "_accept", lambda *_: "accept")


def change_aws(module: ModuleType) -> None:
    """Make points where the other two resources write the settings and a member into the bucket."""
    around(module.Bucket, "write_settings", lambda *_: "settings")
    around(module.Bucket, "add_member", lambda *_: "userdata")


def change_pki(module: ModuleType) -> None:
    """Let new certificates expire soon, but not the client bundle: the writer does not renew its own."""
    is_due, sign, days = module.is_due, module._sign, module.CERTIFICATE_DAYS  # noqa: SLF001

    def live(seconds: Sequence[str]) -> None:
        module.CERTIFICATE_DAYS = float(seconds[0]) / 86400 if seconds else days  # type: ignore[attr-defined]

    def signed(authority: Any, subject: Any, *arguments: Any) -> Any:
        live([] if subject == module.CLIENT else lines("lives"))
        return sign(authority, subject, *arguments)

    def due(*arguments: Any) -> bool:
        live([])
        return bool(lines("lives")) or bool(is_due(*arguments))

    module.is_due = due  # type: ignore[attr-defined]
    module._sign = signed  # type: ignore[attr-defined]  # noqa: SLF001


def change_sender(module: ModuleType) -> None:
    """Lose an answer, or send it twice."""
    put = module._put  # noqa: SLF001 - one try on the network is what must be broken

    def broken(*arguments: Any) -> int:
        for order in lines("answers") if b'"LogicalResourceId": "Cluster"' in arguments[1] else ():
            use("answers", order)
            if order == "lose":
                return 200
            put(*arguments)
            break
        return int(put(*arguments))

    module._put = broken  # type: ignore[attr-defined]  # noqa: SLF001
    around(module, "send", lambda _url, answer, *_: "answer" * (answer["LogicalResourceId"] == "Cluster"))


def change_handler(module: ModuleType) -> None:
    """Copy each event, and make a point at its end."""
    handle = module.handler

    def handler(event: Any, context: Any) -> Any:
        copies = ORDERS / "events"
        if copies.exists():
            with copies.open("a", encoding="utf-8") as events:
                events.write(json.dumps(event) + "\n")
        try:
            return handle(event, context)
        finally:
            if event.get("LogicalResourceId") == "Cluster":
                point("over")

    module.handler = handler  # type: ignore[attr-defined]


class Clock:
    """The module `time`, with a wall clock that is wrong by the seconds of an order."""

    def __getattr__(self, name: str) -> Any:
        """All other functions are those of `time`."""
        return getattr(time, name)

    def time(self) -> float:
        """The wrong time, in seconds since the epoch."""
        return time.time() + sum(map(float, lines("clock")))


def change_http(module: ModuleType) -> None:
    """Refuse calls to AWS, let them time out, or delay them."""
    session = module.URLLib3Session
    original = session.send

    def send(self: Any, request: Any) -> Any:
        body = request.body if isinstance(request.body, (bytes, str)) else b""
        text = f"{request.method} {request.url} {body.decode(errors='replace') if isinstance(body, bytes) else body}"
        for line in lines("calls"):
            rule = json.loads(line)
            if rule["match"] in text:
                time.sleep(rule.get("seconds", 0))
                if rule["do"] == "refuse":
                    return refusal(request.url)
                if rule["do"] == "unreachable":
                    from botocore.exceptions import ConnectTimeoutError  # noqa: PLC0415

                    raise ConnectTimeoutError(endpoint_url=request.url)
        return original(self, request)

    session.send = send


def refusal(url: str) -> Any:
    """What AWS answers to a caller without permission, in the form of S3 or of EC2."""
    from botocore.awsrequest import AWSResponse  # noqa: PLC0415 - there is no botocore before it is asked for

    error = "<Error><Code>AccessDenied</Code><Message>ordered by a test</Message></Error>"
    if "/" in url.removeprefix("https://").partition("/")[2]:  # a bucket and a key
        return AWSResponse(url, 403, {"content-type": "application/xml"}, Body(error))
    error = error.replace("AccessDenied", "UnauthorizedOperation")
    whole = f"<Response><Errors>{error}</Errors><RequestID>0</RequestID></Response>"
    return AWSResponse(url, 403, {"content-type": "text/xml"}, Body(whole))


class Body:
    """The part of a response's body that botocore reads."""

    def __init__(self, text: str) -> None:
        self._text = text.encode()

    def stream(self, *_: object, **__: object) -> Iterator[bytes]:
        """The whole text in one piece."""
        yield self._text


CHANGES: dict[str, Callable[[ModuleType], None]] = {
    "etcd_resize.planning.rules": change_rules,
    "etcd_resize.stack": change_stack,
    "etcd_resize.steps": change_steps,
    "etcd_resize.cluster": change_cluster,
    "etcd_resize.services": change_services,
    "etcd_resize.aws.bucket": change_aws,
    "etcd_resize.cloudformation.response": change_sender,
    "etcd_resize.certificates.pki": change_pki,
    "etcd_resize.provider": change_handler,
    "botocore.httpsession": change_http,
}


class Finder(importlib.abc.MetaPathFinder):
    """Changes a module right after Python has loaded it."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        """The module that Python finds, with a loader that also makes the change."""
        change = CHANGES.get(fullname)
        spec = importlib.machinery.PathFinder.find_spec(fullname, path, target) if change else None
        if change is None or spec is None or spec.loader is None:
            return None
        load = spec.loader.exec_module

        def load_changed(module: ModuleType) -> None:
            load(module)
            change(module)

        spec.loader.exec_module = load_changed  # type: ignore[method-assign]
        return spec


if FUNCTION and "FAULTS_ORDERS" in os.environ:
    sys.meta_path.insert(0, Finder())
