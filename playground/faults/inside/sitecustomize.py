"""Inject faults from inside the function's process: kill it, break its AWS calls, or lose its response.

Python imports a module with this name at startup if it finds one on PYTHONPATH. This module affects only functions
of the playground, and only as the control files in the folder `FAULTS_ORDERS/<stack>` specify:

    points   Lines of `POINT kill`, `POINT pause` or `POINT note`. Each line applies once. A pause lasts until the
             file `go-on` exists.
    reached  The injection points that the function has reached. This module writes the file.
    calls    Lines of JSON: {"match": a part of "METHOD url body", "do": refuse | unreachable | slow, "seconds": 0}.
    answers  Lines of `lose` or `twice`. Each line applies to one response for the resource Cluster.
    clock    The offset of the function's clock, in seconds.
    lives    The lifetime of new certificates, in seconds. Every renewal then renews all certificates.
    events   If this file exists, each event is appended to it as a line of JSON.

Each step of a resize has the injection points `before-` and `after-`: settings, userdata, turn (taking the lock),
order (the join command), add, protect, promote, start, withdraw, snapshot, move-leader, remove, disarm, unprotect,
accept and answer. In `hand-out`, a member receives a renewed certificate. In `restart`, a member restarts to trust
another certificate authority. In `stage`, a restore tells a member to stage the snapshot. At a `before-` point, the
function has not yet checked that it still holds the lock. `at-add`, `at-promote` and `at-remove` lie between that check
and the change. At `over`, an event for the resource Cluster has ended.

Without control files, the function must behave as usual.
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

import playground.client.functions.sitecustomize  # noqa: F401 - Python itself imports only the first sitecustomize

FUNCTION_NAME = os.environ.get("AWS_LAMBDA_FUNCTION_NAME", "")
CONTROL_DIRECTORY = Path(os.environ.get("FAULTS_ORDERS", "/nonexistent")) / re.sub(
    "-etcd-(resize|health|inside)$", "", FUNCTION_NAME
)
POLL_INTERVAL_SECONDS = 0.05
POINT_NAMES_BY_STEP = {
    "JoinCommand": "order",
    "AddLearner": "add",
    "StartEtcd": "start",
    "ProtectInstance": "protect",
    "Promote": "promote",
    "WithdrawAddresses": "withdraw",
    "TakeSnapshot": "snapshot",
    "MoveLeader": "move-leader",
    "RemoveMember": "remove",
    "DisarmAlarm": "disarm",
    "UnprotectInstance": "unprotect",
    "RestartMember": "restart",
}
"""The name of each step's injection points, by the class name of the step."""


# ---- Control files and injection points ----


def read_control_file(name: str) -> list[str]:
    """Return the lines of one of the stack's fault injection files, or an empty list if the file cannot be read."""
    try:
        return (CONTROL_DIRECTORY / name).read_text(encoding="utf-8").splitlines()
    except OSError:
        return []


def consume_rule(name: str, line: str) -> None:
    """Remove one line from the fault injection file ``name``, so that the rule on that line is not applied again."""
    remaining = read_control_file(name)
    remaining.remove(line)
    (CONTROL_DIRECTORY / name).write_text("".join(f"{rule}\n" for rule in remaining), encoding="utf-8")


def trigger_injection_point(name: str) -> None:
    """Kill or pause this Lambda function if a test has requested that for the injection point ``name``.

    The requests are the rules in the control file `points`. Only the first matching rule is applied, and that rule
    is then removed. If a rule matches, the point is also appended to the file `reached`, which is all that a `note`
    rule does.
    """
    for line in read_control_file("points"):
        rule_point, _, action = line.partition(" ")
        if rule_point != name:
            continue
        consume_rule("points", line)
        with (CONTROL_DIRECTORY / "reached").open("a", encoding="utf-8") as reached:
            reached.write(f"{name}\n")
        if action == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
        while action == "pause" and not (CONTROL_DIRECTORY / "go-on").exists():
            time.sleep(POLL_INTERVAL_SECONDS)
        return


def add_injection_points_around(owner: Any, method: str, get_point_name: Callable[..., str]) -> None:
    """Wrap a method so that a test can kill or pause the process just before or just after each call.

    The two injection points are named `before-<name>` and `after-<name>`. `get_point_name` receives the method's
    positional arguments. It returns the name, or an empty string to trigger no point.
    """
    original = getattr(owner, method)

    @functools.wraps(original)
    def call_with_points(*arguments: Any, **keywords: Any) -> Any:
        point_name = get_point_name(*arguments)
        if point_name:
            trigger_injection_point(f"before-{point_name}")
        result = original(*arguments, **keywords)
        if point_name:
            trigger_injection_point(f"after-{point_name}")
        return result

    setattr(owner, method, call_with_points)


def add_injection_point_before(owner: Any, method: str, name: str) -> None:
    """Wrap a method so that a test can kill or pause the process just before each call, at the point `at-<name>`."""
    original = getattr(owner, method)

    @functools.wraps(original)
    def call_with_point(*arguments: Any) -> Any:
        trigger_injection_point(f"at-{name}")
        return original(*arguments)

    setattr(owner, method, call_with_point)


# ---- Patches, by module ----


def add_injection_points_to_control_loop(module: ModuleType) -> None:
    """Add fault injection points before and after each step that the control loop applies to the cluster."""
    add_injection_points_around(
        module.ControlLoop,
        "_apply_step",
        lambda _self, step: POINT_NAMES_BY_STEP.get(type(step).__name__, ""),
    )


def add_injection_points_to_lock(module: ModuleType) -> None:
    """Add fault injection points before and after the Lambda function acquires the lock on the cluster."""
    add_injection_points_around(module.Lock, "__init__", lambda *_: "turn")


def install_skewed_clock(module: ModuleType) -> None:
    """Replace a module's reference to `time` with a stand-in whose wall clock a test can shift."""
    module.time = SkewedClock()  # type: ignore[attr-defined]


def add_injection_points_to_proxy_client(module: ModuleType) -> None:
    """Let a test kill or pause the Lambda function at an etcd membership change or a certificate delivery.

    There is an injection point before each membership change, at which the function has already checked that it
    holds the lock. There are also injection points before and after each delivery of a certificate, and
    before and after the command to stage a snapshot.
    """
    gateway = getattr(module, "ProxyGateway", None) or module.Gateway  # Its name up to release 0.17.
    for method, name in (("add_learner", "add"), ("promote", "promote"), ("remove", "remove")):
        add_injection_point_before(gateway, method, name)

    def get_point_name(_self: Any, _identity: Any, text: str) -> str:
        # A command that begins with a certificate, after the header of its signature, delivers a renewed certificate.
        match = re.match(r"(?s:SIGNATURE=.*\nCHALLENGE=\S+\n)?(-----|STAGE=)", text)
        return {"-----": "hand-out", "STAGE=": "stage"}[match[1]] if match else ""

    add_injection_points_around(module.ProxyClient, "send_command", get_point_name)


def add_injection_points_to_cluster_resource(module: ModuleType) -> None:
    """Let a test kill or pause the Lambda function just before or after it records a completed reconciliation."""
    add_injection_points_around(module, "_record_reconciliation", lambda *_: "accept")


def add_injection_points_to_bucket(module: ModuleType) -> None:
    """Add fault injection points before and after the cluster's settings or a member's record are written to S3."""
    add_injection_points_around(module.Bucket, "write_settings", lambda *_: "settings")
    add_injection_points_around(module.Bucket, "write_member_record_if_unchanged", lambda *_: "userdata")


def patch_certificate_lifetime(module: ModuleType) -> None:
    """Patch the certificate module so that a test can shorten the lifetime of new certificates.

    While the control file `lives` specifies a lifetime, every certificate also counts as due for renewal. The
    client certificate keeps its normal lifetime, because the writer does not reload it.
    """
    is_due, sign, days = module.needs_renewal, module._sign_certificate, module.CERTIFICATE_VALIDITY_DAYS  # noqa: SLF001

    def set_lifetime(seconds: Sequence[str]) -> None:
        module.CERTIFICATE_VALIDITY_DAYS = float(seconds[0]) / 86400 if seconds else days  # type: ignore[attr-defined]

    def sign_with_lifetime(authority: Any, subject: Any, *arguments: Any, **keywords: Any) -> Any:
        set_lifetime([] if subject == module.CLIENT_SUBJECT else read_control_file("lives"))
        return sign(authority, subject, *arguments, **keywords)

    def is_renewal_due(*arguments: Any) -> bool:
        set_lifetime([])
        return bool(read_control_file("lives")) or bool(is_due(*arguments))

    module.needs_renewal = is_renewal_due  # type: ignore[attr-defined]
    module._sign_certificate = sign_with_lifetime  # type: ignore[attr-defined]  # noqa: SLF001


def patch_sender_to_drop_or_duplicate_responses(module: ModuleType) -> None:
    """Patch the response module so that a test can drop or duplicate responses to CloudFormation.

    Also add fault injection points before and after a response is sent. Both changes affect only the resource
    `Cluster`.
    """
    put = module._put_response  # noqa: SLF001 - the fault must hit a single HTTP attempt

    def put_with_faults(*arguments: Any) -> int:
        for rule in read_control_file("answers") if b'"LogicalResourceId": "Cluster"' in arguments[1] else ():
            consume_rule("answers", rule)
            if rule == "lose":
                return 200
            put(*arguments)
            break
        return int(put(*arguments))

    module._put_response = put_with_faults  # type: ignore[attr-defined]  # noqa: SLF001
    add_injection_points_around(
        module,
        "send_response",
        lambda _url, response, *_: "answer" * (response["LogicalResourceId"] == "Cluster"),
    )


def patch_handler_to_record_events_and_completion(module: ModuleType) -> None:
    """Wrap the Lambda handler so that tests can record its events and detect when it has finished.

    Each event is appended to the control file `events` if that file exists. The injection point `over` is triggered
    after each event for the resource `Cluster`.
    """
    handle = module.handler

    def handler(event: Any, context: Any) -> Any:
        events_file = CONTROL_DIRECTORY / "events"
        if events_file.exists():
            with events_file.open("a", encoding="utf-8") as events:
                events.write(json.dumps(event) + "\n")
        try:
            return handle(event, context)
        finally:
            if event.get("LogicalResourceId") == "Cluster":
                trigger_injection_point("over")

    module.handler = handler  # type: ignore[attr-defined]


class SkewedClock:
    """A stand-in for the module `time` whose wall clock is shifted by the offset in the control file `clock`."""

    def __getattr__(self, name: str) -> Any:
        """Delegate all other attributes to the module `time`."""
        return getattr(time, name)

    def time(self) -> float:
        """Return the skewed time in seconds since the epoch."""
        return time.time() + sum(map(float, read_control_file("clock")))


def patch_botocore_to_fail_or_delay_requests(module: ModuleType) -> None:
    """Patch botocore so that a test can deny, time out or delay AWS requests with rules in the control file `calls`."""
    session = module.URLLib3Session
    original = session.send

    def send(self: Any, request: Any) -> Any:
        body = request.body if isinstance(request.body, (bytes, str)) else b""
        text = f"{request.method} {request.url} {body.decode(errors='replace') if isinstance(body, bytes) else body}"
        for line in read_control_file("calls"):
            rule = json.loads(line)
            if rule["match"] in text:
                time.sleep(rule.get("seconds", 0))
                if rule["do"] == "refuse":
                    return build_access_denied_response(request.url)
                if rule["do"] == "unreachable":
                    from botocore.exceptions import ConnectTimeoutError  # noqa: PLC0415

                    raise ConnectTimeoutError(endpoint_url=request.url)
        return original(self, request)

    session.send = send


def build_access_denied_response(url: str) -> Any:
    """Build the response that S3 or EC2 sends to a caller without permission."""
    from botocore.awsrequest import AWSResponse  # noqa: PLC0415 - botocore must not be imported at startup

    error = "<Error><Code>AccessDenied</Code><Message>injected by a test</Message></Error>"
    # A path with a bucket and a key is an S3 request.
    if "/" in url.removeprefix("https://").partition("/")[2]:
        return AWSResponse(url, 403, {"content-type": "application/xml"}, ResponseBody(error))
    error = error.replace("AccessDenied", "UnauthorizedOperation")
    document = f"<Response><Errors>{error}</Errors><RequestID>0</RequestID></Response>"
    return AWSResponse(url, 403, {"content-type": "text/xml"}, ResponseBody(document))


class ResponseBody:
    """A minimal response body that provides only what botocore reads."""

    def __init__(self, text: str) -> None:
        self._text = text.encode()

    def stream(self, *_: object, **__: object) -> Iterator[bytes]:
        """Yield the whole body as one chunk."""
        yield self._text


PATCHES_BY_MODULE: dict[str, Callable[[ModuleType], None]] = {
    "etcd_resize.engine.stack": add_injection_points_to_lock,
    "etcd_resize.engine.control_loop": add_injection_points_to_control_loop,
    "etcd_resize.resources.cluster": add_injection_points_to_cluster_resource,
    "etcd_resize.engine.services": install_skewed_clock,
    "etcd_resize.etcd.proxy_client": add_injection_points_to_proxy_client,
    "etcd_resize.aws.bucket": add_injection_points_to_bucket,
    "etcd_resize.cloudformation.response": patch_sender_to_drop_or_duplicate_responses,
    "etcd_resize.certificates.pki": patch_certificate_lifetime,
    "etcd_resize.handlers.provider": patch_handler_to_record_events_and_completion,
    "botocore.httpsession": patch_botocore_to_fail_or_delay_requests,
}


class PatchingFinder(importlib.abc.MetaPathFinder):
    """An import hook that patches a module right after Python has loaded it."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        """Return an import spec that patches the module after loading it, or None if the module needs no patch."""
        patch = PATCHES_BY_MODULE.get(fullname)
        spec = importlib.machinery.PathFinder.find_spec(fullname, path, target) if patch else None
        if patch is None or spec is None or spec.loader is None:
            return None
        load = spec.loader.exec_module

        def load_and_patch(module: ModuleType) -> None:
            load(module)
            patch(module)

        spec.loader.exec_module = load_and_patch  # type: ignore[method-assign]
        return spec


if FUNCTION_NAME and "FAULTS_ORDERS" in os.environ:
    sys.meta_path.insert(0, PatchingFinder())
    # The fork server has imported botocore before it loads this module.
    for module_name in PATCHES_BY_MODULE.keys() & sys.modules.keys():
        PATCHES_BY_MODULE[module_name](sys.modules[module_name])
