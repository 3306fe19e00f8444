"""Test the lines with which the functions log who has changed what."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import astuple, replace
from typing import Any

import pytest

from etcd_resize import change_log, entry
from etcd_resize.cloudformation.changed_settings import list_changed_settings
from etcd_resize.errors import Forbidden, GaveUp, InvalidRequest, Refused, Retryable, Unanswered, Unfinished
from etcd_resize.model import plan
from etcd_resize.model.certificates import certificate_operations as certificates
from etcd_resize.model.change_record import LOGGING_FUNCTIONS, ChangedSetting, Outcome, parse_change_record
from etcd_resize.model.formats.operation import FunctionOperation
from etcd_resize.model.formats.s3_uris import get_file_name
from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.model.health.divergence import IsolationRequest
from etcd_resize.model.maintenance import maintenance_operations as maintenance
from etcd_resize.model.recovery import prefix_restore
from etcd_resize.model.recovery.request import RecoveryRequest
from etcd_resize.planning import change_descriptions as descriptions
from etcd_resize.planning.change_descriptions import Change
from tests.support.fakes.services.restore_source import SNAPSHOT_URI, BucketWithSnapshot
from tests.support.fakes.stacks.certificates import invoke_action
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.sweep.stack import SweptCluster
from tests.support.sweep.worlds import situations

ARN = "arn:aws:sts::123456789012:assumed-role/on-call/ana@example.com"
STACK = "etcd/stacks/etcd"
PRIVATE = "private-text"
STACK_EVENT = {"RequestType": "Update", "StackId": "arn:aws:cloudformation:r:1:stack/etcd/1"}
RESTORE = RecoveryRequest(STACK, "run", snapshot="s3://bucket/etcd/snapshots/1.db")
WRITE = prefix_restore.WriteKeys(
    STACK, "run", PRIVATE, PRIVATE, "", prefix_restore.PrefixRestorePlan(1, 1, None)
)
CHANGES: list[tuple[FunctionOperation[Any], str, str]] = [
    (maintenance.AddUser("orders", PRIVATE, PRIVATE), "add user", "orders"),
    (maintenance.AddUser("ana", PRIVATE, root="yes"), "add administrator", "ana"),
    (maintenance.AddUserWithPrefixes("orders", PRIVATE, [PRIVATE], [PRIVATE]), "add user", "orders"),
    (maintenance.ChangeUser("orders", [PRIVATE], [PRIVATE], [PRIVATE]), "change user", "orders"),
    (maintenance.RemoveUser("orders"), "remove user", "orders"),
    (maintenance.EnableAuthentication(), "enable authentication", ""),
    (maintenance.DisableAuthentication(), "disable authentication", ""),
    (maintenance.CompactAndDefragment(), "compact history", ""),
    (maintenance.RemoveOldMember([1]), "remove old member", ""),
    (certificates.IssueCertificate(STACK, "orders", proof=PRIVATE), "issue certificate", "orders"),
    (certificates.RenewCertificate(STACK, "orders", proof=PRIVATE), "renew certificate", "orders"),
    (certificates.RevokeCertificates(STACK, "orders"), "revoke certificates", "orders"),
    (certificates.RevokeCertificates(STACK, "orders", old=True), "revoke some certificates", "orders"),
    (certificates.RevokeCertificates(STACK, "orders", serial="1f"), "revoke some certificates", "orders"),
    (certificates.DisconnectClients(STACK), "disconnect clients", ""),
    (IsolationRequest(STACK, ("etcd-1", "etcd-2")), "isolate members", "etcd-1,etcd-2"),
    (RecoveryRequest(STACK, "run"), "repair cluster", ""),
    (RESTORE, "restore cluster", "1.db"),
    (WRITE, "restore prefix", ""),
    (
        maintenance.ReadHealthReport(restarted=("etcd-2",), has_restart_failed=True),
        "restart instance",
        "etcd-2",
    ),
]
Lines = Callable[[], list[tuple[str, ...]]]


@pytest.fixture
def read_lines(caplog: pytest.LogCaptureFixture) -> Iterator[Lines]:
    """Yield a function that returns the action, the subject, the outcome and the caller of each line so far."""
    with caplog.at_level(logging.INFO, "etcd_resize"):
        yield lambda: [astuple(record)[:4] for record in map(parse_change_record, caplog.messages) if record]


def handle_event(function: str, event: object, work: Callable[[], object]) -> None:
    change_log.handle_and_log_changes(function, lambda *_: work(), event, None)


def send(request: FunctionOperation[Any], result: object, caller: object = ARN) -> None:
    """Send a request to a function that returns ``result``, or raises it if it is an error."""

    def respond() -> object:
        if isinstance(result, Exception):
            raise result
        return to_dict(result)

    event = request.build_event() | {"caller": caller}
    if isinstance(result, Exception):
        with pytest.raises(type(result)):
            handle_event(request.function, event, respond)
    else:
        handle_event(request.function, event, respond)


@pytest.mark.parametrize(("operation", "action", "subject"), CHANGES)
def test_each_change_has_one_line_without_private_text(
    operation: FunctionOperation[Any],
    action: str,
    subject: str,
    read_lines: Lines,
    caplog: pytest.LogCaptureFixture,
) -> None:
    send(operation, RuntimeError(PRIVATE))

    assert read_lines() == [(action, subject, "failed", ARN)]
    assert PRIVATE not in caplog.text
    assert operation.function in LOGGING_FUNCTIONS.values()


def test_each_request_is_a_tested_change_or_is_declared_as_none() -> None:
    """Add a new request to ``describe_request`` and to ``CHANGES``, or else to ``UNLOGGED_REQUESTS``."""
    base_classes = {
        certificates.ClientOperation,
        maintenance.MaintenanceOperation,
        maintenance.UpkeepOperation,
        prefix_restore.PrefixRestoreRequest,
    }
    changing = {
        request_type
        for request_type in descriptions.list_request_types()
        if request_type.__module__.startswith("etcd_resize.") and not request_type.is_read_only
    }

    assert changing - base_classes - descriptions.UNLOGGED_REQUESTS == {type(row[0]) for row in CHANGES}


def test_each_step_is_described_or_changes_no_member() -> None:
    """Add a new step to ``describe_step``, or to this list."""
    unlogged = {
        *(plan.Wait, plan.WaitUntilStable, plan.Refuse, plan.TakeSnapshot, plan.Defragment, plan.DisarmAlarm),
        *(plan.PublishAddresses, plan.WithdrawAddresses, plan.ProtectInstance, plan.UnprotectInstance),
        *(plan.MoveLeader, plan.StartEtcd),
    }
    steps = {step for step in plan.Step.__subclasses__() if step.__module__ == plan.__name__}

    described = {step for step in steps if step.__name__ in descriptions.describe_step.__code__.co_names}
    assert steps - described == unlogged


@pytest.mark.parametrize("name", LOGGING_FUNCTIONS)
def test_entry_points_log_their_changes(name: str) -> None:
    assert getattr(entry, name).func is change_log.handle_and_log_changes


@pytest.mark.parametrize(
    "operation",
    [
        maintenance.ListUsers(),
        maintenance.ReadHealthReport(),
        maintenance.CreateSnapshot(),
        certificates.ListCertificates(STACK),
        certificates.IssueCertificate(STACK, "orders", dry_run=True),
        replace(RESTORE, dry_run=True),
        replace(RESTORE, readmits=True),
    ],
)
def test_reads_previews_and_polls_have_no_line(operation: FunctionOperation[Any], read_lines: Lines) -> None:
    send(operation, {})
    send(operation, {"Refused": "no"})
    assert read_lines() == []


@pytest.mark.parametrize(
    ("result", "outcome"),
    [
        ({"Replace": ""}, "done"),
        ({"Refused": PRIVATE}, "refused"),
        ({"Nothing": PRIVATE}, "refused"),
        (Refused(PRIVATE, ""), "refused"),
        ({"Unfinished": PRIVATE}, "failed"),
        ({"NoData": ""}, "failed"),
        (Unanswered(PRIVATE), "failed"),
        (GaveUp(PRIVATE, ""), "failed"),
        (Forbidden(PRIVATE, "").with_context("cannot restore"), "failed"),
    ],
)
def test_outcome_is_done_only_if_that_is_known(result: object, outcome: str, read_lines: Lines) -> None:
    send(RESTORE, result)
    assert read_lines() == [("restore cluster", "1.db", outcome, ARN)]


def test_restore_that_waits_for_new_instances_has_only_begun(read_lines: Lines) -> None:
    send(RESTORE, {"Replace": "all"})
    assert read_lines() == [("begin restore", "1.db", "done", ARN)]


def test_returned_error_and_refusal_after_a_step_are_failures(read_lines: Lines) -> None:
    def lose_response() -> object:
        change_log.record_error(Unanswered("lost"))
        return {"Refused": "lost"}

    def stop_member_and_refuse() -> object:
        with change_log.log_attempt(Change("request member stop", "etcd-1")):
            return {"Refused": "no"}

    handle_event("resize", RESTORE.build_event(), lose_response)
    handle_event("resize", RESTORE.build_event(), stop_member_and_refuse)

    assert [line[2] for line in read_lines()] == ["failed", "done", "failed"]


def test_change_that_is_refused_after_one_of_its_steps_has_failed(read_lines: Lines) -> None:
    def rotate_ca(*restarted_members: str) -> None:
        with suppress(Refused), change_log.log_attempt(Change("rotate CA")):
            for name in restarted_members:
                with change_log.log_attempt(Change("restart member", name)):
                    pass
            raise Refused("a member is unhealthy", "")

    handle_event("resize", STACK_EVENT, rotate_ca)
    handle_event("resize", STACK_EVENT, lambda: rotate_ca("etcd-1"))

    assert [line[2] for line in read_lines() if line[0] == "rotate CA"] == ["refused", "failed"]


def test_step_that_is_refused_after_a_lost_response_has_failed(read_lines: Lines) -> None:
    def attempt_twice() -> None:
        for error in (Unanswered("lost"), Refused("no", "")):
            with suppress(type(error)), change_log.log_attempt(Change("remove member", "etcd-2")):
                raise error

    handle_event("resize", STACK_EVENT, attempt_twice)
    assert read_lines() == [("remove member", "etcd-2", "failed", "CloudFormation")]


@pytest.mark.parametrize(
    "response",
    [
        {"Refused": PRIVATE},
        {"Progress": prefix_restore.PrefixRestoreProgress(too_large=prefix_restore.KeyTally(1))},
    ],
)
def test_prefix_restore_that_may_have_written_only_some_keys_has_failed(
    response: object, read_lines: Lines
) -> None:
    send(WRITE, response)
    assert read_lines() == [("restore prefix", "", "failed", ARN)]


def test_readmission_names_the_members_that_have_returned(read_lines: Lines) -> None:
    send(replace(RESTORE, readmits=True), {"Returned": "etcd-2"})
    assert read_lines() == [("readmit members", "etcd-2", "done", ARN)]


@pytest.mark.usefixtures("read_lines")
def test_line_names_the_stack_that_the_change_concerns(caplog: pytest.LogCaptureFixture) -> None:
    def renew_certificate() -> None:
        change_log.log_change(Change("renew member certificate", "etcd-1"), Outcome.DONE, "billing")

    send(replace(RESTORE, stack="etcd/stacks/orders"), {})
    handle_event("resize", certificates.RenewStackCertificates().build_event(), renew_certificate)

    records = filter(None, map(parse_change_record, caplog.messages))
    assert [record.stack for record in records] == ["orders", "billing"]


def test_long_restore_of_a_prefix_has_two_lines(read_lines: Lines) -> None:
    batches = (prefix_restore.Batch("sha256", 1, 1),) * 5
    request = replace(WRITE, plan=replace(WRITE.plan, batches=batches))

    for count in range(6):  # The first request only takes a snapshot.
        progress = prefix_restore.PrefixRestoreProgress(finished_batches=count)
        send(request, {"Progress": progress})
        request = replace(request, progress=progress)

    assert read_lines() == [("begin prefix restore", "", "done", ARN), ("restore prefix", "", "done", ARN)]


@pytest.mark.parametrize(("errors", "outcome"), [(2, "done"), (3, "failed")])
def test_retries_of_a_step_have_one_line(errors: int, outcome: str, read_lines: Lines) -> None:
    def attempt_three_times() -> None:
        for attempt in range(3):
            with suppress(Retryable), change_log.log_attempt(Change("add member", "etcd-2")):
                if attempt < errors:
                    raise Retryable("the learner is behind")

    handle_event("resize", STACK_EVENT, attempt_three_times)
    assert read_lines() == [("add member", "etcd-2", outcome, "CloudFormation")]


def test_resize_lists_its_members(read_lines: Lines) -> None:
    world = FakeStack()

    for size in (2, 1):
        handle_event("resize", STACK_EVENT, lambda size=size: world.resize(size) and None)  # type: ignore[misc]

    assert [line for line in read_lines() if "certificate" not in line[0]] == [
        ("update settings", "ClusterSize", "done", "CloudFormation"),
        ("request first member", "etcd-1", "done", "CloudFormation"),
        ("add learner", "etcd-2", "done", "CloudFormation"),
        ("add member", "etcd-2", "done", "CloudFormation"),
        ("update settings", "ClusterSize", "done", "CloudFormation"),
        ("remove member", "etcd-2", "done", "CloudFormation"),
    ]


def test_replacement_reads_as_one(read_lines: Lines) -> None:
    world = FakeStack(settings={"Replacements": " ".join(["blue"] * 8)})
    world.resize(3)
    earlier_lines = len(read_lines())

    world.resize(3, AutomaticReplacement="1-2,7")

    assert [line[:2] for line in read_lines()[earlier_lines:]] == [
        ("begin replacement", "etcd-2"),
        ("add new learner", "etcd-2"),
        ("add new member", "etcd-2"),
        ("remove old member", "etcd-2"),
    ]


def test_update_and_rollback_have_one_line_each_although_their_events_repeat(read_lines: Lines) -> None:
    world = FakeStack()
    world.resize(3)
    settings = dict(world.settings)
    earlier_lines = len(read_lines())

    for _ in range(2):
        world.send_settings_event(ClusterSize="5")
    for _ in range(2):
        world.roll_back_settings(settings)

    assert [line[:2] for line in read_lines()[earlier_lines:]] == [
        ("update settings", "ClusterSize"),
        ("roll back settings", "ClusterSize"),
    ]


@pytest.mark.parametrize(
    ("name", "old", "new", "shown"),
    [
        ("ClusterSize", "5", "3", ("5", "3")),
        ("EtcdVersion", "", f"v3.6.5#sha256={'a' * 64}", ("", "3.6.5")),
        ("InstanceType", PRIVATE, "t4g.small", ()),
        ("EtcdUser", "", PRIVATE, ()),
        ("EtcdOptions", "", "log-level=warn", ()),
        ("BaseUserData", "", "c2VjcmV0", ()),
    ],
)
def test_only_public_and_valid_values_are_shown(
    name: str, old: str, new: str, shown: tuple[str, ...]
) -> None:
    assert list_changed_settings({name: old}, {name: new}) == [ChangedSetting(name, *shown)]


def test_refused_update_names_its_settings_without_values(
    read_lines: Lines, caplog: pytest.LogCaptureFixture
) -> None:
    event = STACK_EVENT | {
        "ResourceType": "Custom::EtcdSettings",
        "OldResourceProperties": {"InstanceType": "t4g.small", "ClientCertAuth": "on"},
        "ResourceProperties": {"InstanceType": f"{PRIVATE}.large", PRIVATE: "1"},
    }

    handle_event("resize", event, lambda: change_log.record_error(Refused("no such type", "")))

    assert read_lines() == [("update stack", "InstanceType", "refused", "CloudFormation")]
    assert PRIVATE not in caplog.text


def test_restart_is_done_although_the_health_check_fails(read_lines: Lines) -> None:
    send(maintenance.ReadHealthReport(restarted=["etcd-1", "etcd-2"]), Unanswered("lost"))
    assert read_lines() == [("restart instance", "etcd-1,etcd-2", "done", ARN)]


def test_creation_from_a_snapshot_names_the_snapshot_once(read_lines: Lines) -> None:
    world = FakeStack(settings={"RestoreFrom": SNAPSHOT_URI}, bucket=BucketWithSnapshot())

    handle_event("resize", STACK_EVENT, lambda: world.create_cluster(3) and None)

    restores = [line for line in read_lines() if "restore" in line[0]]
    assert restores == [("request restore", get_file_name(SNAPSHOT_URI), "done", "CloudFormation")]


def test_repair_on_new_instances_names_the_snapshot_that_it_has_chosen(read_lines: Lines) -> None:
    account = SweptCluster(situations.leave_only_snapshots()).account

    terminal = account.run("etcd-resize repair --yes")

    ((action, snapshot_name, outcome, _),) = [line for line in read_lines() if "restore" in line[0]]
    assert (terminal.exit_status, action, outcome) == (0, "request restore", "done")
    assert f"/snapshots/{snapshot_name}" in terminal.output
    assert snapshot_name.endswith(".db")


def test_refused_update_has_a_line_and_one_that_lambda_retries_has_none(read_lines: Lines) -> None:
    handle_event("resize", STACK_EVENT, lambda: change_log.record_error(Unfinished("no time")))
    handle_event("resize", STACK_EVENT, lambda: change_log.record_error(Refused(PRIVATE, "")))
    assert read_lines() == [("update stack", "", "refused", "CloudFormation")]


@pytest.mark.parametrize(
    ("event", "caller"),
    [
        ({"detail-type": "Scheduled Event", "source": "aws.events"}, "schedule"),
        ({"renew": True}, "schedule or command"),
        ({}, "unknown"),
        ({"action": "remove-user", "user": "orders"}, "unknown"),
        ({"caller": "CloudFormation"}, "unknown"),
        ({"caller": f"{ARN}\n"}, "unknown"),
        ({"caller": f"{ARN}\x1b[2K"}, "unknown"),
        ({"caller": ARN * 20}, "unknown"),
        ({"caller": {"arn": ARN}}, "unknown"),
    ],
)
def test_caller_is_named_only_with_evidence(event: dict[str, Any], caller: str) -> None:
    assert descriptions.identify_caller(event) == caller


def test_name_stays_in_one_bounded_line(read_lines: Lines, caplog: pytest.LogCaptureFixture) -> None:
    name = 'a"}\netcd_resize_change {"action": "x"}\x1b[2K\u2028' * 1000

    send(maintenance.RemoveUser(name), {"Removed": name})

    assert read_lines() == [("remove user", f"{name[: change_log.MAX_NAME_LENGTH]}...", "done", ARN)]
    assert caplog.messages[0].isprintable()


@pytest.mark.parametrize("result", [{"Refused": "no"}, Unanswered("lost")])
@pytest.mark.parametrize("text", [f"orders:{PRIVATE}", f"orders,{PRIVATE}", f"a {PRIVATE}", PRIVATE * 20])
def test_invalid_name_is_not_logged(
    text: str, result: object, read_lines: Lines, caplog: pytest.LogCaptureFixture
) -> None:
    for operation, _, _ in CHANGES:
        fields: dict[str, Any] = {
            name: (text,) if isinstance(value, tuple) else text
            for name, value in vars(operation).items()
            if isinstance(value, str) or (name in {"members", "restarted"} and isinstance(value, tuple))
        }
        send(replace(operation, **fields), result)  # type: ignore[type-var]

    assert len(read_lines()) == len(CHANGES)
    assert PRIVATE not in caplog.text


@pytest.mark.parametrize("action", ["add", "renew", "revoke"])
@pytest.mark.usefixtures("read_lines")
def test_refused_client_name_is_in_no_line_of_the_log(action: str, caplog: pytest.LogCaptureFixture) -> None:
    world = situations.create_healthy_stack(1, Tls="on")

    response = invoke_action(world, action, f"orders:{PRIVATE}")

    assert "Refused" in response
    assert f"client {action} " in caplog.text
    assert PRIVATE not in caplog.text


def test_read_cannot_hide_another_request_in_its_event() -> None:
    event = certificates.ListCertificates(STACK).build_event() | RESTORE.build_event()
    with pytest.raises(InvalidRequest, match="only one request"):
        handle_event("resize", event, lambda: pytest.fail("the request has run"))
