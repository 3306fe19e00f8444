"""Test that the command's requests and their responses keep their JSON, and that an unknown one is refused."""

from __future__ import annotations

import io
import json
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import fields
from pathlib import Path
from typing import Any

import pytest

from etcd_resize.errors import MalformedRecord
from etcd_resize.handlers import maintenance
from etcd_resize.maintenance import client_certificates
from etcd_resize.model.certificates import certificate_operations as certificates
from etcd_resize.model.formats.operation import FunctionOperation
from etcd_resize.model.formats.serialization import from_dict, map_fields_to_json_keys, to_dict
from etcd_resize.model.health.divergence import IsolationRequest
from etcd_resize.model.maintenance import maintenance_operations as upkeep
from etcd_resize.model.recovery import prefix_restore as keys
from etcd_resize.model.recovery.key_history import KeyChanges, SnapshotHistory
from etcd_resize.model.recovery.request import RecoveryRequest
from etcd_resize_cli.cloud.functions.invocations import invoke_function, send_request
from etcd_resize_cli.errors import CommandError
from scripts.history import ROOT, extract_release
from tests.support.account.fake_account import FakeAccount
from tests.support.account.stack_kinds import PREVIOUS_RELEASE
from tests.support.fakes.builders.described_stack import STACK

CLIENT = {"stack": "s", "name": "orders"}
CERTIFICATE = {
    "name": "orders", "serial": "1a", "expires": 1.5, "authorities": [1], "kubernetes": False, "secret": "",
    "revoked": False, "alarms_after_renewal": False, "state": "valid",
}  # fmt: skip
RUN = {"stack": "s", "run": "r", "proof": "p", "prefix": "Lw==", "source": "s3://b/k"}
RUN_ARGUMENTS = ("s", "r", "p", "Lw==", "s3://b/k")
PLAN = keys.PrefixRestorePlan(1, 10, None)
PLAN_JSON: dict[str, Any] = {
    "cluster_id": 1, "revision": 10, "next_key": None, "tallies": {}, "batches": [], "recorded_time": None,
    "revisions": None,
}  # fmt: skip
RECOVERY = {
    "stack": "s",
    "run": "r",
    "leases": "auto",
    "give_up": [],
    "failed_sources": [],
    "unstopped_instances": [],
}

RECORDING: list[tuple[FunctionOperation[Any], str, dict[str, Any], dict[str, Any]]] = [
    (upkeep.CreateSnapshot(on_demand=True), "upkeep", {"action": "snapshot", "on_demand": True}, {"Snapshot": "s3://b/k"}),
    (upkeep.CreateSnapshot(), "upkeep", {"action": "snapshot"}, {"Snapshot": "s3://b/k", "Source": "etcd-2"}),
    (upkeep.CreateSnapshot(), "upkeep", {"action": "snapshot"}, {"Nothing": "the cluster is not complete yet"}),
    (upkeep.DefragmentAll(), "upkeep", {"action": "defragment"}, {"Defragmented": "none", "Warning": "risky"}),
    (upkeep.CompactAndDefragment(), "upkeep", {"action": "compact"}, {"Compacted": "all", "Defragmented": "none"}),
    (upkeep.Idle(), "upkeep", {"action": "idle"}, {"Nothing": "turned off"}),
    (upkeep.AutoDefragment(), "upkeep", {"action": "tidy"}, {"Defragmented": "none"}),
    (upkeep.SnapshotAndAutoDefragment(), "upkeep", {"action": "upkeep"}, {"Snapshot": "s3://b/k"}),
    (upkeep.ListUsers(), "upkeep", {"action": "list-users"},
     {"Authentication": "enabled", "Users": {"orders": "/a/"}, "Unowned": ["/b/"], "LockedOut": ["c"]}),
    (upkeep.AddUser("orders", "p", "/a/"), "upkeep",
     {"action": "add-user", "user": "orders", "password": "p", "prefix": "/a/"},
     {"Authentication": "enabled", "Others": ""}),
    (upkeep.AddUser("admin", "p", root="yes"), "upkeep",
     {"action": "add-user", "user": "admin", "password": "p", "root": "yes"},
     {"Authentication": "disabled", "Others": "orders"}),
    (upkeep.AddUserWithPrefixes("orders", "p", ["/a/"], ["/b/"]), "upkeep",
     {"action": "add-user-with-prefixes", "user": "orders", "password": "p", "prefixes": ["/a/"],
      "read_prefixes": ["/b/"]},
     {"Authentication": "enabled", "Others": ""}),
    (upkeep.ChangeUser("orders", ["/a/"], ["/b/"], ["/c/"], dry_run=True), "upkeep",
     {"action": "change-user", "user": "orders", "prefixes": ["/a/"], "read_prefixes": ["/b/"],
      "confirmed_losses": ["/c/"], "dry_run": True},
     {"Authentication": "enabled", "Others": "", "OldPrefixes": ["/c/"], "OldReadPrefixes": []}),
    (upkeep.RemoveUser("orders"), "upkeep", {"action": "remove-user", "user": "orders"}, {"Removed": "orders"}),
    (upkeep.EnableAuthentication(), "upkeep", {"action": "enable-auth"}, {"Authentication": "enabled"}),
    (upkeep.DisableAuthentication(), "upkeep", {"action": "disable-auth"}, {"Authentication": "disabled"}),
    (upkeep.SurveyOldMembers(), "upkeep", {"action": "survey-old-members"},
     {"old_members": [], "own_voters": 3, "blocker": None, "oldest_revision": 1,
      "revision": 7, "compactions": [["periodic", "1h"]]}),
    (upkeep.RemoveOldMember([2**63]), "upkeep", {"action": "remove-old-member", "members": [2**63]}, {"Steps": ["a"]}),
    (upkeep.UploadMemberLogs("etcd-1", 0.5), "upkeep", {"action": "upload-log", "member": "etcd-1", "hours": 0.5},
     {"Members": ["etcd-1"], "Logs": [{"Instance": "i-1", "Key": "k"}, {"Instance": "i-2", "Error": "e"}]}),
    (upkeep.CheckSnapshot(), "check", {}, {"Checked": "s3://b/k", "Keys": "3", "Seconds": "0.5"}),
    (upkeep.ReportPrefixUsage(), "check", {"action": "prefixes"},
     {"Snapshots": ["today"], "Prefixes": [["/a/", 1, 2, 3, -4]]}),
    (upkeep.CheckHealth(), "health", {}, {"text": ["healthy"]}),
    (upkeep.ReadHealthReport(), "health", {"action": "look", "test_write": False}, {"text": ["healthy"]}),
    (upkeep.ReadHealthReport(test_write=True), "health", {"action": "look", "test_write": True}, {"text": []}),
    (upkeep.ReadHealthReport(restarted=["etcd-2"], has_restart_failed=True), "health",
     {"action": "look", "restarted": ["etcd-2"], "has_restart_failed": True}, {"text": []}),
    (certificates.RenewStackCertificates(), "resize", {"renew": True}, {"etcd/stacks/etcd": "etcd-1"}),
    (certificates.ListCertificates("s"), "resize", {"client": {"stack": "s", "action": "list", "name": ""}},
     {"Certificates": [CERTIFICATE]}),
    (certificates.IssueCertificate("s", "orders", dry_run=True, proof="p", kubernetes=True), "resize",
     {"client": {**CLIENT, "action": "add", "check": True, "kubernetes": True, "proof": "p"}},
     {"Kubernetes": True, "Secret": "", "Authentication": "enabled"}),
    (certificates.RenewCertificate("s", "orders", proof="p", secret="arn"), "resize",
     {"client": {**CLIENT, "action": "renew", "kubernetes": False, "secret": "arn", "proof": "p"}},
     {"Kubernetes": False, "Secret": "arn", "Files": {"ca.pem": "text"}, "Serial": "1a", "Expires": 1.5}),
    (certificates.RevokeCertificates("s", "orders", old=True, disconnects=True), "resize",
     {"client": {**CLIENT, "action": "revoke", "old": True, "disconnects": True}}, {"Revoked": 1, "Unfinished": []}),
    (certificates.RevokeCertificates("s", "orders", serial="1a"), "resize",
     {"client": {**CLIENT, "action": "revoke", "serial": "1a"}}, {"Revoked": 1, "Unfinished": ["etcd-2"]}),
    (certificates.DisconnectClients("s", "orders"), "resize", {"client": {**CLIENT, "action": "disconnect"}},
     {"Restarted": ["etcd-1"]}),
    (RecoveryRequest("s", "r", "s3://b/k", dry_run=True, pause_patroni=True), "resize",
     {"recover": {**RECOVERY, "snapshot": "s3://b/k", "check": True, "pause_patroni": True}},
     {"Revision": "7", "Users": "replaced"}),
    (RecoveryRequest("s", "r", leases="keep", min_revision=0, keep_data_of="etcd-1", give_up=("etcd-2",)), "resize",
     {"recover": {**RECOVERY, "leases": "keep", "give_up": ["etcd-2"], "least": 0, "own_data": "etcd-1"}},
     {"Refused": "it has failed"}),
    (keys.CreateSecret(*RUN_ARGUMENTS), "resize", {"restore_prefix": {**RUN, "action": "create-secret"}}, {}),
    (keys.BeginRestore(*RUN_ARGUMENTS), "resize", {"restore_prefix": {**RUN, "action": "begin"}},
     {"Plan": PLAN_JSON, "RecoveredAt": 1.5}),
    (keys.CompareKeys(*RUN_ARGUMENTS, PLAN, overwrite=True, before_revision=5), "resize",
     {"restore_prefix": {**RUN, "action": "compare", "plan": PLAN_JSON, "overwrite": True, "before": None,
                         "before_revision": 5}}, {"Plan": PLAN_JSON, "Obstacle": ""}),
    (keys.CompareRange(*RUN_ARGUMENTS, PLAN, keys.RevisionRange(5, 7)), "resize",
     {"restore_prefix": {**RUN, "action": "compare-range", "plan": PLAN_JSON, "revisions": {"first": 5, "last": 7}}},
     {"Plan": {**PLAN_JSON, "revisions": {"first": 5, "last": 7}}}),
    (keys.WriteKeys(*RUN_ARGUMENTS, PLAN, overwrite=True), "resize",
     {"restore_prefix": {**RUN, "action": "write", "plan": PLAN_JSON, "overwrite": True}},
     {"Progress": to_dict(keys.PrefixRestoreProgress())}),
    (keys.BeginHistory(*RUN_ARGUMENTS), "resize", {"restore_prefix": {**RUN, "action": "begin-history"}},
     {"RecoveredAt": 1.5}),
    (keys.ReadHistory(*RUN_ARGUMENTS, with_ranges=True, before_revision=5), "resize",
     {"restore_prefix": {**RUN, "action": "read-history", "with_ranges": True, "before_revision": 5}},
     {"History": to_dict(SnapshotHistory(1, 9, 0, KeyChanges()))}),
    (IsolationRequest("s", ("etcd-1",)), "resize", {"isolate": {"stack": "s", "members": ["etcd-1"]}},
     {"etcd-1": "s3://b/k"}),
]  # fmt: skip
"""Each request with the function, the event and a response, as releases exchange them. Never change the JSON."""


def create_account(response: object, *, failed: bool = False) -> FakeAccount:
    """Return an account whose Lambda functions all return ``response``."""
    account = FakeAccount()
    payload = {"Payload": io.BytesIO(json.dumps(response).encode())}
    account.responses["invoke"] = {**payload, "FunctionError": "Unhandled"} if failed else payload
    return account


@pytest.mark.parametrize(("operation", "function", "event", "response"), RECORDING)
def test_request_and_response_have_the_recorded_json(
    operation: FunctionOperation[Any], function: str, event: dict[str, Any], response: dict[str, Any]
) -> None:
    """A request may omit the arguments that have their default values, because the function supplies them."""
    account = create_account(response)
    assert to_dict(send_request(account.connect(), STACK, operation)).items() >= response.items()
    (invocation,) = account.list_requests("invoke")
    assert invocation["FunctionName"] == f"{STACK.name}-etcd-{function}"
    operation_type: Any = type(operation)
    sent, recorded = json.loads(invocation["Payload"]), event
    if operation.envelope:
        sent, recorded = sent[operation.envelope], recorded[operation.envelope]
    json_keys = map_fields_to_json_keys(operation_type)
    defaults = {json_keys[field.name]: field.default for field in fields(operation_type)}
    assert sent == {
        key: value
        for key, value in recorded.items()
        if defaults.get(key, ...) != (() if value == [] else value)
    }
    assert to_dict(from_dict(operation_type, recorded)) == to_dict(operation)


def iter_subclasses(base: type[Any]) -> Iterator[type[Any]]:
    for subclass in base.__subclasses__():
        yield subclass
        yield from iter_subclasses(subclass)


def test_each_declared_operation_has_a_handler_and_a_recording() -> None:
    routes = (*maintenance.ROUTES.values(), *client_certificates.ROUTES.values())
    named = {
        operation
        for base in (upkeep.MaintenanceOperation, certificates.ClientOperation)
        for operation in iter_subclasses(base)
        if operation.wire_name
    }
    assert named == {upkeep.UploadMemberLogs, *(route.operation for route in routes)}
    leaves = {operation for operation in iter_subclasses(FunctionOperation) if not operation.__subclasses__()}
    assert named | leaves <= {type(row[0]) for row in RECORDING}


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        ({"Refused": "the reason"}, "^the reason$"),
        ({"Nothing": "the cluster is not complete yet"}, "^the cluster is not complete yet$"),
        ({"Authentication": "enabled", "Users": {}}, "the response to ListUsers: .* lacks the key Unowned"),
        ({"Authentication": "enabled", "Users": {}, "Unowned": "/a/"}, "Unowned must be a list, but is a string"),
    ],
)  # fmt: skip
def test_refusal_or_unexpected_response_becomes_one_message(response: object, reason: str) -> None:
    with pytest.raises(CommandError, match=reason):
        send_request(create_account(response).connect(), STACK, upkeep.ListUsers())


def test_response_may_lack_optional_keys_and_keeps_unknown_keys() -> None:
    response = {"Authentication": "enabled", "Users": {}, "Unowned": [], "Later": 1}
    assert to_dict(send_request(create_account(response).connect(), STACK, upkeep.ListUsers())) == response


# --- Requests that a function does not know ---

UNKNOWN_REQUESTS: list[tuple[str, dict[str, Any]]] = [
    ("provider", {"later": {"stack": "s"}}),
    ("provider", {"client": {"stack": "s", "name": "orders", "action": "later"}}),
    ("provider", {"restore_prefix": {**RUN, "action": "later"}}),
    ("maintenance", {"action": "later"}),
    ("etcd_proxy", {"do": "later", "told": {}}),
]
"""The module of a handler, and an event that it does not know."""

INVOKE_HANDLERS = """
import importlib, json, os, pathlib, sys, types

os.environ.update(BUCKET="bucket", STATE_PREFIX="s", AWS_DEFAULT_REGION="eu-west-1")
context = types.SimpleNamespace(
    invoked_function_arn="arn:aws:lambda:eu-west-1:123456789012:function:etcd",
    get_remaining_time_in_millis=lambda: 900_000,
)

results = []
for name, event in json.load(sys.stdin):
    module = importlib.import_module(f"etcd_resize.handlers.{name}")
    assert pathlib.Path(module.__file__).is_relative_to(pathlib.Path.cwd())
    module.create_services = lambda: None  # An unknown request must not reach AWS.
    try:
        results.append([module.handler(event, context), False])
    except Exception as error:
        results.append([{"errorType": type(error).__name__, "errorMessage": str(error)}, True])
print(json.dumps(results))
"""


@pytest.mark.parametrize("release", [PREVIOUS_RELEASE, "current"])
def test_unknown_request_gets_the_advice_to_update_the_stack(release: str, tmp_path: Path) -> None:
    folder = ROOT if release == "current" else tmp_path
    if release != "current":
        extract_release(release, folder)

    output = subprocess.check_output(
        [sys.executable, "-c", INVOKE_HANDLERS],
        input=json.dumps(UNKNOWN_REQUESTS).encode(),
        cwd=folder / "functions",
    )

    results = json.loads(output.splitlines()[-1])
    for (name, event), (response, failed) in zip(UNKNOWN_REQUESTS, results, strict=True):
        account = create_account(response, failed=failed).connect()
        with pytest.raises(CommandError, match=r"update the stack with etcd-resize deploy$") as refusal:
            invoke_function(account, STACK, name, event)
        assert (refusal.value.kind, refusal.value.command) == ("outdated", "etcd-resize deploy")


def test_invalid_argument_is_not_blamed_on_the_release() -> None:
    response = {"errorType": "InvalidRequest", "errorMessage": "the name is invalid"}

    with pytest.raises(CommandError, match=r"^the name is invalid$"):
        invoke_function(create_account(response, failed=True).connect(), STACK, "upkeep", {})


def test_handlers_that_ignore_an_unknown_action_get_no_new_request() -> None:
    """In a stack of the previous release, such a request would start a health check or a recovery instead."""
    requests = {
        (request.envelope or request.function, request.wire_name)
        for request, *_ in RECORDING
        if request.function in {"health", "check"} or request.envelope in {"recover", "isolate"}
    }

    assert requests == {
        ("health", ""),
        ("health", "look"),
        ("check", ""),
        ("check", "prefixes"),
        ("recover", ""),
        ("isolate", ""),
    }


def test_history_is_refused_to_a_command_that_knows_no_ranges() -> None:
    with pytest.raises(MalformedRecord, match="with_ranges"):
        from_dict(keys.ReadHistory, {**RUN, "action": "read-history"})
