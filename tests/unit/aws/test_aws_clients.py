"""Test the requests to AWS and the handling of its responses. botocore validates the shape of both."""

from __future__ import annotations

import base64
import io
import json
import socket
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, HTTPServer, ThreadingHTTPServer
from types import SimpleNamespace
from typing import Any

import boto3
import pytest
from botocore.response import StreamingBody
from botocore.stub import Stubber
from urllib3.util import connection

from etcd_resize.aws.apis import LambdaFunction, Secrets, Stacks
from etcd_resize.aws.bucket import Bucket
from etcd_resize.aws.bucket.state import StateStore
from etcd_resize.aws.ec2 import Images, Instances
from etcd_resize.errors import Missing, NoCapacity, Overtaken, Refused, Unanswered, Unavailable, Unreached
from etcd_resize.model.aws.instances import TERMINATED, Ec2Status, ImageDescription
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.formats.serialization import from_dict, to_dict
from etcd_resize.model.health.history import HealthHistory
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.records import LockRecord, ManagedMember, State
from etcd_resize.model.recovery.snapshots import SnapshotCheckResult, SnapshotCopyRecord
from etcd_resize.model.replacement import Outage, Outages, RefreshRecord
from etcd_resize.model.restart_lock import RestartLock
from etcd_resize_cli.cloud.session.account import Account
from tests.support.fakes.builders.events import STACK_ID, STATE_PREFIX, build_nested_stack_id

MEMBER = Identity("etcd", "etcd-1", "10.0.0.5")
DESIRED_MEMBER = DesiredMember(MEMBER, "i-0123456789abcdef0")
STATE = State(
    STACK_ID,
    LockRecord("event", 2, 1000.5, ("before",)),
    cluster_id=2**63 + 1,
    bootstrap_member=str(DESIRED_MEMBER),
    reconciled_member_lists=((str(DESIRED_MEMBER),),),
    response=(("Version", "3.6.17"),),
    settled=True,
    members=(
        ManagedMember(
            DESIRED_MEMBER, protected=True, certificates=(("ab", 2000.5),), settings=(("Tls", "on"),)
        ),
    ),
)


@pytest.fixture(autouse=True)
def _region(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "x")
    monkeypatch.setenv("AWS_DEFAULT_REGION", "eu-west-1")
    monkeypatch.delenv("AWS_ENDPOINT_URL", raising=False)


def build_body(text: bytes) -> StreamingBody:
    return StreamingBody(io.BytesIO(text), len(text))


# --- S3 ---


@pytest.fixture
def bucket() -> Bucket:
    return Bucket("b")


@pytest.fixture
def s3(bucket: Bucket) -> Iterator[Stubber]:
    with Stubber(bucket._s3) as stubbed:
        yield stubbed
        stubbed.assert_no_pending_responses()


def expect_put_object(s3: Stubber, key: str, **condition: str) -> dict[str, Any]:
    """Stub one PutObject call, and return a dictionary that receives its body when the call is made."""
    sent: dict[str, Any] = {}

    class BodyRecorder:
        def __eq__(self, other: object) -> bool:
            sent["body"] = other
            return True

        def __hash__(self) -> int:
            return 0

    expected = {
        "Bucket": "b",
        "Key": key,
        "Body": BodyRecorder(),
        "ContentType": "application/json",
        "ServerSideEncryption": "AES256",
        **condition,
    }
    s3.add_response("put_object", {"ETag": '"2"'}, expected)
    return sent


def test_failed_conditional_write_raises_overtaken_unless_it_was_own_retry(
    bucket: Bucket, s3: Stubber
) -> None:
    """If the response is lost, boto3 retries the write. S3 rejects the retry because the first write succeeded."""
    sent = expect_put_object(s3, f"{STATE_PREFIX}/state.json", IfMatch='"1"')
    bucket.write_state(STATE_PREFIX, STATE, '"1"')
    s3.add_client_error("put_object", "PreconditionFailed")
    s3.add_response("get_object", {"Body": build_body(sent["body"]), "ETag": '"own"'})
    assert bucket.write_state(STATE_PREFIX, STATE, '"1"') == '"own"'
    s3.add_client_error("put_object", "PreconditionFailed")
    s3.add_response("get_object", {"Body": build_body(sent["body"]), "ETag": '"other"'})
    with pytest.raises(Overtaken):
        bucket.write_state(STATE_PREFIX, replace(STATE, settled=False), '"1"')


class _FakeAwsHandler(BaseHTTPRequestHandler):
    """A handler that answers each PUT and POST with the server's next error code, and each GET with ``{}``."""

    protocol_version = "HTTP/1.1"

    def do_PUT(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        status, code = self.server.codes.pop(0)  # type: ignore[attr-defined]
        self._respond(status, f"<Error><Code>{code}</Code></Error>" if code else "")

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        status, code = self.server.codes.pop(0)  # type: ignore[attr-defined]
        error = f"<Errors><Error><Code>{code}</Code></Error></Errors>" if code else ""
        self._respond(status, f"<Response>{error}</Response>")

    def do_GET(self) -> None:
        self._respond(200, "{}")

    def _respond(self, status: int, text: str) -> None:
        self.send_response(status)
        self.send_header("ETag", '"2"')
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_: object) -> None:
        """Suppress the request log."""


@pytest.fixture
def aws_responses(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[tuple[int, str]]]:
    """Start a local fake of S3 and EC2, and yield the queue of its responses. boto3 retries without delay."""
    monkeypatch.setattr("botocore.endpoint.time", SimpleNamespace(sleep=lambda _: None))
    with ThreadingHTTPServer(("127.0.0.1", 0), _FakeAwsHandler) as server:
        server.codes = []  # type: ignore[attr-defined]
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True).start()
        for service in ("S3", "EC2"):
            monkeypatch.setenv(f"AWS_ENDPOINT_URL_{service}", f"http://127.0.0.1:{server.server_port}")
        yield server.codes  # type: ignore[attr-defined]
        server.shutdown()


def test_conflicting_write_is_retried(aws_responses: list[tuple[int, str]]) -> None:
    """An event that mistook a conflict for a newer event would end without a response to CloudFormation."""
    conflict = 409, "ConditionalRequestConflict"
    aws_responses += [conflict, conflict, (200, "")]
    assert Bucket("b").write_state(STATE_PREFIX, STATE, '"1"') == '"2"'
    aws_responses += [conflict, (412, "PreconditionFailed")]
    with pytest.raises(Overtaken):
        Bucket("b").write_state(STATE_PREFIX, STATE, '"1"')
    aws_responses += [conflict] * 100
    with pytest.raises(Refused, match="ConditionalRequestConflict"):
        Bucket("b").write_state(STATE_PREFIX, STATE, '"1"')


def test_command_also_retries_a_conflicting_write_of_the_lock(aws_responses: list[tuple[int, str]]) -> None:
    """The command would otherwise take the lock for inaccessible, and restart a member without it."""
    aws_responses += [(409, "ConditionalRequestConflict"), (200, "")]
    store = StateStore("b", client=Account("eu-west-1").client("s3"))
    assert store.write_restart_lock(STATE_PREFIX, RestartLock(1.0))
    assert not aws_responses


def test_throttled_ec2_call_is_retried_for_several_seconds(aws_responses: list[tuple[int, str]]) -> None:
    """AWS throttles the calls of the whole account. Failing immediately would roll back a resize."""
    throttled = 503, "RequestLimitExceeded"
    aws_responses += [throttled] * 6 + [(200, "")] * 2
    Instances().protect(DESIRED_MEMBER.instance)
    assert not aws_responses
    aws_responses += [throttled] * 100
    with pytest.raises(Refused, match="RequestLimitExceeded"):
        Instances().protect(DESIRED_MEMBER.instance)


def test_state_of_other_release_is_read_despite_missing_or_unknown_fields(
    bucket: Bucket, s3: Stubber
) -> None:
    """The state of an older release lacks newer fields, and the state of a newer release has unknown fields."""
    stored = json.dumps({"cluster_id": 7, "of_a_later_release": {"a": 1}}).encode()
    s3.add_response("get_object", {"Body": build_body(stored), "ETag": '"1"'})
    assert bucket.read_state(STATE_PREFIX)[0] == State(cluster_id=7)


def test_deleted_object_differs_from_missing_one(bucket: Bucket, s3: Stubber) -> None:
    s3.add_client_error("get_object", "NoSuchKey")
    assert bucket.read_pki_object("etcd", "pki/revoked") is None
    marked = {"HTTPHeaders": {"x-amz-delete-marker": "true"}}
    s3.add_client_error("get_object", "NoSuchKey", response_meta=marked)
    with pytest.raises(Missing, match=r"^the bucket has no etcd/pki/revoked: run etcd-resize repair"):
        bucket.read_pki_object("etcd", "pki/revoked")


@pytest.mark.parametrize("read", [Bucket.read_last_instance_refresh, Bucket.read_snapshot_check_result])
def test_deleted_result_raises_missing_instead_of_reading_as_empty(
    bucket: Bucket, s3: Stubber, read: Callable[[Bucket, str], object]
) -> None:
    marked = {"HTTPHeaders": {"x-amz-delete-marker": "true"}}
    s3.add_client_error("get_object", "NoSuchKey", response_meta=marked)
    with pytest.raises(Missing):
        read(bucket, STATE_PREFIX)


def test_state_deleted_during_write_raises_missing(bucket: Bucket, s3: Stubber) -> None:
    s3.add_client_error("put_object", "NoSuchKey")
    with pytest.raises(Missing, match="run etcd-resize repair"):
        bucket.write_state(STATE_PREFIX, STATE, '"1"')


def test_outages_are_empty_at_first_and_survive_round_trip(bucket: Bucket, s3: Stubber) -> None:
    s3.add_client_error("get_object", "NoSuchKey")
    assert bucket.read_member_outages(STATE_PREFIX) == Outages()
    outages = Outages((Outage("i-1", 1000.5), Outage("i-2", 2000.0, restart_attempted=True)), 2060.0)
    sent = expect_put_object(s3, f"{STATE_PREFIX}/outages.json", IfNoneMatch="*")
    assert bucket.write_member_outages(STATE_PREFIX, outages)
    s3.add_response("get_object", {"Body": build_body(sent["body"]), "ETag": '"1"'})
    assert bucket.read_member_outages(STATE_PREFIX) == outages
    s3.add_client_error("put_object", "PreconditionFailed")
    s3.add_response("get_object", {"Body": build_body(sent["body"]), "ETag": '"2"'})
    assert not bucket.write_member_outages(STATE_PREFIX, replace(outages, observed_at=2120.0))


def expect_get_object(s3: Stubber, record: object, etag: str) -> None:
    """Stub one GetObject call that returns this record."""
    s3.add_response("get_object", {"Body": build_body(json.dumps(to_dict(record)).encode()), "ETag": etag})


def expect_concurrent_write(s3: Stubber, name: str, record: object) -> dict[str, Any]:
    """Stub an update during which another writer stores ``record``, and return the body of the second attempt."""
    s3.add_client_error("get_object", "NoSuchKey")
    s3.add_client_error("put_object", "PreconditionFailed")
    expect_get_object(s3, record, '"1"')
    expect_get_object(s3, record, '"1"')
    return expect_put_object(s3, f"{STATE_PREFIX}/{name}", IfMatch='"1"')


def test_slow_snapshot_check_does_not_hide_the_failure_of_a_later_one(bucket: Bucket, s3: Stubber) -> None:
    later = SnapshotCheckResult(990.0, "new.db", "it is damaged", seconds=10.0)
    sent = expect_concurrent_write(s3, "checked.json", later)
    bucket.write_snapshot_check_result(STATE_PREFIX, SnapshotCheckResult(1000.0, "old.db", seconds=600.0))
    assert from_dict(SnapshotCheckResult, json.loads(sent["body"])) == later


def test_damaged_result_of_a_snapshot_check_is_replaced(bucket: Bucket, s3: Stubber) -> None:
    s3.add_response("get_object", {"Body": build_body(b"not JSON"), "ETag": '"1"'})
    sent = expect_put_object(s3, f"{STATE_PREFIX}/checked.json", IfMatch='"1"')
    bucket.write_snapshot_check_result(STATE_PREFIX, SnapshotCheckResult(1000.0, "new.db"))
    assert json.loads(sent["body"])["snapshot"] == "new.db"


@pytest.mark.parametrize(
    ("started_at", "problem", "expected_problem"),
    [(900.0, "", ""), (900.0, "denied", ""), (1100.0, "denied", "denied")],
)
def test_concurrent_attempt_does_not_erase_the_newest_offsite_copy(
    bucket: Bucket, s3: Stubber, started_at: float, problem: str, expected_problem: str
) -> None:
    newest = SnapshotCopyRecord("copies", 1000.0)
    sent = expect_concurrent_write(s3, "copied.json", newest)
    bucket.record_offsite_copy_attempt(STATE_PREFIX, "copies", started_at, problem)
    assert from_dict(SnapshotCopyRecord, json.loads(sent["body"])) == replace(
        newest, problem=expected_problem
    )


def test_health_history_is_written_only_if_unchanged(bucket: Bucket, s3: Stubber) -> None:
    expect_get_object(s3, HealthHistory(1), '"1"')
    expect_put_object(s3, f"{STATE_PREFIX}/history.json", IfMatch='"1"')
    assert bucket.write_health_history(STATE_PREFIX, bucket.read_health_history(STATE_PREFIX))


def test_refresh_record_survives_round_trip(bucket: Bucket, s3: Stubber) -> None:
    s3.add_client_error("get_object", "NoSuchKey")
    assert bucket.read_last_instance_refresh(STATE_PREFIX) == RefreshRecord()
    tried = RefreshRecord("ami-1", 1000.5, ("i-1", "i-2"))
    sent = expect_put_object(s3, f"{STATE_PREFIX}/refresh.json", IfNoneMatch="*")
    assert bucket.write_last_instance_refresh(STATE_PREFIX, tried)
    s3.add_response("get_object", {"Body": build_body(sent["body"]), "ETag": '"1"'})
    assert bucket.read_last_instance_refresh(STATE_PREFIX) == tried
    s3.add_client_error("put_object", "PreconditionFailed")
    s3.add_response("get_object", {"Body": build_body(sent["body"]), "ETag": '"2"'})
    assert not bucket.write_last_instance_refresh(STATE_PREFIX, replace(tried, started_at=2000.0))


def test_s3_write_with_lost_response_counts_as_written(bucket: Bucket, s3: Stubber) -> None:
    """boto3 retries the write, and S3 rejects the retry because the first write changed the version."""
    s3.add_client_error("get_object", "NoSuchKey")
    assert bucket.read_last_instance_refresh(STATE_PREFIX) == RefreshRecord()
    tried = RefreshRecord("ami-1", 1000.5, ("i-1", "i-2"))
    sent = expect_put_object(s3, f"{STATE_PREFIX}/refresh.json", IfNoneMatch="*")
    assert bucket.write_last_instance_refresh(STATE_PREFIX, tried)
    s3.add_client_error("put_object", "PreconditionFailed")
    s3.add_response("get_object", {"Body": build_body(sent["body"]), "ETag": '"1"'})
    assert bucket.write_last_instance_refresh(STATE_PREFIX, tried)


def test_member_record_of_release_0_2_is_read(bucket: Bucket, s3: Stubber) -> None:
    member = {
        "state": "added", "stack_id": build_nested_stack_id(1), "request_id": "r", "at": 1.5, "member_id": 9,
        "answer": {"ClientURL": "https://10.0.0.5:2379", "UserData": "x", "InstanceType": "t4g.small"},
        "instance": "i-0123456789abcdef0", "serial": "ab", "expires": 2000.5, "successor": "",
        "settings": [["QuotaBackendBytes", "100000000"]],
    }  # fmt: skip

    response = {"Body": build_body(json.dumps(member).encode()), "ETag": '"1"'}
    s3.add_response("get_object", response, {"Bucket": "b", "Key": "etcd/members/etcd-1@10.0.0.5.json"})
    answered = bucket.read_member_record(MEMBER)
    assert answered
    assert dict(answered.response) == member["answer"]


def test_bucket_access_error_has_readable_message(bucket: Bucket, s3: Stubber) -> None:
    s3.add_client_error("get_object", "AccessDenied", "no right")
    with pytest.raises(Refused, match=r"cannot read etcd/stacks/etcd/state.json.*AccessDenied: no right"):
        bucket.read_state(STATE_PREFIX)


# --- EC2 ---


@pytest.fixture
def instances() -> Instances:
    return Instances()


@pytest.fixture
def ec2(instances: Instances) -> Iterator[Stubber]:
    with Stubber(instances._ec2) as stubbed:
        yield stubbed
        stubbed.assert_no_pending_responses()


def build_describe_response(address: str, stack: str | None) -> dict[str, Any]:
    tags = [{"Key": "aws:cloudformation:stack-id", "Value": stack}] if stack else []
    return {"Reservations": [{"Instances": [{"PrivateIpAddress": address, "Tags": tags}]}]}


def test_instance_of_nested_stack_is_confirmed(instances: Instances, ec2: Stubber) -> None:
    ec2.add_response(
        "describe_instances",
        build_describe_response("10.0.0.5", build_nested_stack_id(1)),
        {"InstanceIds": ["i-0123456789abcdef0"]},
    )
    instances.verify_member_instance(DESIRED_MEMBER, STACK_ID)


def test_instance_of_the_stack_itself_is_confirmed_by_its_tag(instances: Instances, ec2: Stubber) -> None:
    response = build_describe_response("10.0.0.5", STACK_ID)
    response["Reservations"][0]["Instances"][0]["Tags"].append(
        {"Key": "etcd-resize:provider", "Value": "arn"}
    )
    ec2.add_response("describe_instances", response)
    instances.verify_member_instance(DESIRED_MEMBER, STACK_ID)


def test_empty_listing_is_no_evidence_about_an_instance(instances: Instances, ec2: Stubber) -> None:
    ec2.add_response("describe_instances", {"Reservations": []})
    with pytest.raises(Unavailable, match="does not list the instance"):
        instances.verify_member_instance(DESIRED_MEMBER, STACK_ID)


def test_launch_time_of_an_unlisted_instance_is_unknown(instances: Instances, ec2: Stubber) -> None:
    launched_at = datetime(2027, 1, 4, tzinfo=UTC)
    ec2.add_response("describe_instances", {"Reservations": [{"Instances": [{"LaunchTime": launched_at}]}]})
    assert instances.read_launch_time("i-1") == launched_at.timestamp()

    ec2.add_response("describe_instances", {"Reservations": []})
    with pytest.raises(Refused, match="does not list"):
        instances.read_launch_time("i-1")


def test_member_stacks_are_found_by_instance_tags(instances: Instances, ec2: Stubber) -> None:
    events = [
        *build_describe_response("10.0.0.5", build_nested_stack_id(1))["Reservations"],
        *build_describe_response("10.0.0.6", build_nested_stack_id(2))["Reservations"],
    ]
    where = {"Filters": [{"Name": "tag:etcd-resize:provider", "Values": ["arn"]}]}
    ec2.add_response("describe_instances", {"Reservations": events}, where)
    assert instances.find_stack_ids_of_member_instances("arn") == {
        build_nested_stack_id(1),
        build_nested_stack_id(2),
    }


@pytest.mark.parametrize(
    ("image", "message"),
    [
        (build_describe_response("10.0.0.6", build_nested_stack_id(1)), "EC2 shows another address"),
        (build_describe_response("10.0.0.5", None), "this stack did not create that instance"),
        (build_describe_response("10.0.0.5", STACK_ID), "this stack did not create that instance"),
        (
            build_describe_response("10.0.0.5", build_nested_stack_id(1).replace(":stack/etcd-", ":stack/other-")),
            "did not create that instance",
        ),
        (
            build_describe_response("10.0.0.5", build_nested_stack_id(1).replace("000000000000:", "111111111111:")),
            "did not create that instance",
        ),
    ],
)  # fmt: skip
def test_instance_with_other_address_or_stack_is_not_confirmed(
    instances: Instances, ec2: Stubber, image: dict[str, Any], message: str
) -> None:
    ec2.add_response("describe_instances", image)
    with pytest.raises(Refused, match=message):
        instances.verify_member_instance(DESIRED_MEMBER, STACK_ID)


def test_image_has_root_device_and_architecture_and_missing_one_is_refused(
    instances: Instances, ec2: Stubber
) -> None:
    request = {"ImageIds": ["ami-0123456789abcdef0"]}
    response = {"RootDeviceName": "/dev/sda1", "Architecture": "arm64", "OwnerId": "099720109477"}
    response["Name"] = "ubuntu"
    ec2.add_response("describe_images", {"Images": [response]}, request)
    assert instances.describe_image("ami-0123456789abcdef0") == ImageDescription(
        "/dev/sda1", "arm64", "099720109477", name="ubuntu"
    )
    ec2.add_client_error("describe_images", "InvalidAMIID.NotFound", "it does not exist")
    with pytest.raises(Refused, match=r"^cannot look up the image ami-0a: InvalidAMIID.NotFound"):
        instances.describe_image("ami-0a")


def test_an_instance_is_protected_from_being_stopped_and_terminated(
    instances: Instances, ec2: Stubber
) -> None:
    for protected in (True, False):
        for name in ("DisableApiStop", "DisableApiTermination"):
            request = {"InstanceId": DESIRED_MEMBER.instance, name: {"Value": protected}}
            ec2.add_response("modify_instance_attribute", {}, request)
    instances.protect(DESIRED_MEMBER.instance)
    instances.unprotect(DESIRED_MEMBER.instance)


def test_unprotecting_terminated_instance_without_tags_succeeds(instances: Instances, ec2: Stubber) -> None:
    """The function's permissions depend on tags, so EC2 may deny the call before it checks that the instance exists."""
    request = {"Filters": [{"Name": "instance-id", "Values": [DESIRED_MEMBER.instance]}]}
    ec2.add_client_error("modify_instance_attribute", "UnauthorizedOperation")
    ec2.add_response("describe_instances", {"Reservations": []}, request)
    instances.unprotect(DESIRED_MEMBER.instance)
    ec2.add_client_error("modify_instance_attribute", "UnauthorizedOperation")
    ec2.add_response("describe_instances", build_describe_response("10.0.0.5", None), request)
    ec2.add_response("describe_instance_attribute", {"DisableApiStop": {"Value": True}})
    with pytest.raises(Refused, match="cannot turn off the termination protection of"):
        instances.unprotect(DESIRED_MEMBER.instance)


@pytest.mark.parametrize("state", ["shutting-down", "terminated"])
def test_instance_that_ec2_still_shows_as_terminated_has_no_protection(
    instances: Instances, ec2: Stubber, state: str
) -> None:
    shown = {"Reservations": [{"Instances": [{"State": {"Name": state}}]}]}
    for change in (instances.unprotect, instances.protect):
        ec2.add_client_error("modify_instance_attribute", "IncorrectInstanceState")
        ec2.add_response("describe_instances", shown)
        change(DESIRED_MEMBER.instance)
    ec2.add_response("describe_instance_attribute", {"DisableApiStop": {"Value": True}})
    ec2.add_response("describe_instances", shown)
    assert not instances.is_protected(DESIRED_MEMBER.instance)
    ec2.add_response("describe_instances", shown)
    with pytest.raises(Refused, match="which is terminated"):
        instances.verify_member_instance(DESIRED_MEMBER, STACK_ID)


def test_instance_is_protected_if_stop_or_termination_protection_is_on(
    instances: Instances, ec2: Stubber
) -> None:
    def stub_protection(stop: bool, termination: bool) -> None:  # noqa: FBT001
        request = {"InstanceId": DESIRED_MEMBER.instance, "Attribute": "disableApiStop"}
        ec2.add_response("describe_instance_attribute", {"DisableApiStop": {"Value": stop}}, request)
        if not stop:
            request = {"InstanceId": DESIRED_MEMBER.instance, "Attribute": "disableApiTermination"}
            response = {"DisableApiTermination": {"Value": termination}}
            ec2.add_response("describe_instance_attribute", response, request)
        if stop or termination:
            ec2.add_response("describe_instances", build_describe_response("10.0.0.5", None))

    for stop, termination in ((True, True), (False, True), (False, False)):
        stub_protection(stop, termination)
        assert instances.is_protected(DESIRED_MEMBER.instance) is (stop or termination)
    for _ in range(2):
        ec2.add_client_error("describe_instance_attribute", "InvalidInstanceID.NotFound")
    assert instances.is_protected(DESIRED_MEMBER.instance) is False


def test_last_console_line_is_decoded(instances: Instances, ec2: Stubber) -> None:
    output = b"one\r\n\x1b[1m[FAILED] no route\x1b[0m\r\n\r\n"
    request = {"InstanceId": DESIRED_MEMBER.instance, "Latest": True}
    ec2.add_response("get_console_output", {"Output": base64.b64encode(output).decode()}, request)
    assert "[FAILED] no route" in instances.read_console_line(DESIRED_MEMBER.instance)
    ec2.add_client_error("get_console_output", "UnsupportedOperation")
    assert instances.read_console_line(DESIRED_MEMBER.instance) == ""


def build_instance_status(state: str, *events: tuple[str, str, int]) -> dict[str, Any]:
    lines = [
        {"Code": code, "Description": text, "NotBefore": datetime(2026, 12, day, tzinfo=UTC)}
        for code, text, day in events
    ]
    return {"InstanceId": DESIRED_MEMBER.instance, "InstanceState": {"Name": state}, "Events": lines}


@pytest.mark.parametrize(
    ("statuses", "condition"),
    [
        ([], Ec2Status(TERMINATED)),
        ([build_instance_status("running")], Ec2Status("running")),
        ([build_instance_status("stopped")], Ec2Status("stopped")),
        ([build_instance_status("shutting-down")], Ec2Status(TERMINATED, is_shutting_down=True)),
        (
            [
                build_instance_status(
                    "running", ("instance-stop", "The host", 30), ("instance-retirement", "The host", 28)
                )
            ],
            Ec2Status("running", "2026-12-28"),
        ),
        (
            [build_instance_status("running", ("instance-stop", "[Completed] The host", 1))],
            Ec2Status("running"),
        ),
        ([build_instance_status("running", ("system-reboot", "The host", 30))], Ec2Status("running")),
    ],
)
def test_instance_condition_reports_state_and_scheduled_retirement(
    instances: Instances, ec2: Stubber, statuses: list[dict[str, Any]], condition: Ec2Status
) -> None:
    request = {"InstanceIds": [DESIRED_MEMBER.instance], "IncludeAllInstances": True}
    ec2.add_response("describe_instance_status", {"InstanceStatuses": statuses}, request)
    assert instances.get_state_and_scheduled_stop(DESIRED_MEMBER.instance) == condition


def test_instance_unknown_to_ec2_counts_as_terminated(instances: Instances, ec2: Stubber) -> None:
    ec2.add_client_error("describe_instance_status", "InvalidInstanceID.NotFound")
    assert instances.get_state_and_scheduled_stop(DESIRED_MEMBER.instance) == Ec2Status(TERMINATED)
    ec2.add_client_error("describe_instance_status", "UnauthorizedOperation", "no")
    with pytest.raises(Refused, match=r"cannot look up the instance i-.*: UnauthorizedOperation: no"):
        instances.get_state_and_scheduled_stop(DESIRED_MEMBER.instance)


@pytest.mark.parametrize(
    ("code", "state"), [("IncorrectInstanceState", "stopping"), ("InternalError", "running")]
)
def test_a_failed_zone_does_not_fail_the_removal_of_a_member(
    instances: Instances, ec2: Stubber, code: str, state: str
) -> None:
    ec2.add_client_error("modify_instance_attribute", code)
    ec2.add_response("describe_instances", {"Reservations": [{"Instances": [{"State": {"Name": state}}]}]})
    instances.unprotect(DESIRED_MEMBER.instance)
    ec2.assert_no_pending_responses()


def test_lack_of_capacity_and_failed_zones_are_recognized(instances: Instances, ec2: Stubber) -> None:
    ec2.add_client_error("start_instances", "InsufficientInstanceCapacity", http_status_code=500)
    with pytest.raises(NoCapacity):
        instances.start(DESIRED_MEMBER.instance)
    zones = [
        {"ZoneName": state, "State": state}
        for state in ("available", "information", "impaired", "unavailable")
    ]
    ec2.add_response("describe_availability_zones", {"AvailabilityZones": zones})
    assert instances.list_failed_zones() == {"impaired", "unavailable"}


def test_zones_are_listed_for_stopped_instances_too(instances: Instances) -> None:
    statuses = [{"InstanceId": "i-1", "AvailabilityZone": "us-east-1a"}, {"InstanceId": "i-2"}]
    request = {"InstanceIds": ["i-1", "i-2"], "IncludeAllInstances": True}
    with Stubber(instances._fast_failing_ec2) as ec2:
        ec2.add_response("describe_instance_status", {"InstanceStatuses": statuses}, request)
        assert instances.list_zones([]) == {}
        assert instances.list_zones(["i-1", "i-2"]) == {"i-1": "us-east-1a", "i-2": ""}


def test_an_instance_is_started_and_restarted(instances: Instances, ec2: Stubber) -> None:
    ec2.add_response("start_instances", {}, {"InstanceIds": [DESIRED_MEMBER.instance]})
    ec2.add_response("reboot_instances", {}, {"InstanceIds": [DESIRED_MEMBER.instance]})
    instances.start(DESIRED_MEMBER.instance)
    instances.reboot(DESIRED_MEMBER.instance)


# --- images ---


@pytest.fixture
def images(monkeypatch: pytest.MonkeyPatch) -> Images:
    """Return the image lookup with empty caches, as after a cold start."""
    monkeypatch.setattr("etcd_resize.aws.ec2._newest_image_cache", {})
    monkeypatch.setattr("etcd_resize.aws.ec2._creation_time_cache", {})
    return Images()


def test_newest_image_comes_from_stack_parameter_once_an_hour(
    images: Images, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [1000.0]
    monkeypatch.setattr("etcd_resize.aws.ec2.time.time", lambda: now[0])
    described = {
        "StackName": "etcd",
        "CreationTime": datetime(2026, 1, 1, tzinfo=UTC),
        "StackStatus": "UPDATE_COMPLETE",
        "Parameters": [{"ParameterKey": "ImageId", "ParameterValue": "/a/b", "ResolvedValue": "ami-0"}],
    }
    with Stubber(images._cloudformation) as stacks, Stubber(images._ssm) as ssm:
        for image in ("ami-1", "ami-2", "ami-3"):
            stacks.add_response("describe_stacks", {"Stacks": [described]}, {"StackName": "etcd"})
            ssm.add_response("get_parameter", {"Parameter": {"Value": image}}, {"Name": "/a/b"})
        assert [images.get_newest_image_id("etcd"), Images().get_newest_image_id("etcd")] == [
            "ami-1",
            "ami-1",
        ]
        assert images.get_newest_image_id("etcd", bypass_cache=True) == "ami-2"
        now[0] += 3600
        assert images.get_newest_image_id("etcd") == "ami-3"
        now[0] += 3600
        stacks.add_response("describe_stacks", {"Stacks": [described]}, {"StackName": "etcd"})
        ssm.add_client_error("get_parameter", "AccessDeniedException", "no")
        with pytest.raises(
            Refused, match="cannot read the SSM parameter /a/b, which is ImageId: AccessDenied"
        ) as refused:
            images.get_newest_image_id("etcd")
    assert refused.value.problem.command.endswith("--resource-id /a/b --tags Key=etcd-resize,Value=image")


def test_image_has_creation_time_unless_deregistered(images: Images) -> None:
    with Stubber(images._ec2) as ec2:
        response = {"CreationDate": "2026-01-02T00:00:00.000Z"}
        ec2.add_response("describe_images", {"Images": [response]}, {"ImageIds": ["ami-1"]})
        created_at = datetime(2026, 1, 2, tzinfo=UTC).timestamp()
        assert [images.get_creation_time("ami-1"), Images().get_creation_time("ami-1")] == [
            created_at,
            created_at,
        ]
        ec2.add_client_error("describe_images", "InvalidAMIID.NotFound", "it does not exist")
        assert images.get_creation_time("ami-2") is None
        ec2.add_client_error("describe_images", "UnauthorizedOperation", "no")
        with pytest.raises(Refused, match="cannot look up the image ami-2: UnauthorizedOperation"):
            images.get_creation_time("ami-2")


# --- CloudFormation ---


def test_an_update_changes_one_parameter_and_nothing_else() -> None:
    """CloudFormation keeps the template, role, tags and notification topics if the request omits them."""
    stacks = Stacks()
    described = {
        "StackName": "etcd",
        "CreationTime": datetime(2026, 1, 1, tzinfo=UTC),
        "StackStatus": "UPDATE_COMPLETE",
        "RoleARN": "arn:aws:iam::000000000000:role/deployer",
        "Parameters": [
            {"ParameterKey": "ClusterSize", "ParameterValue": "3"},
            {"ParameterKey": "Replace2", "ParameterValue": "blue"},
        ],
    }
    with Stubber(stacks._cloudformation) as stubber:
        for _ in range(2):
            stubber.add_response("describe_stacks", {"Stacks": [described]}, {"StackName": "etcd"})
        stubber.add_response(
            "update_stack",
            {"StackId": STACK_ID},
            {
                "StackName": "etcd",
                "UsePreviousTemplate": True,
                "Parameters": [
                    {"ParameterKey": "Replace2", "ParameterValue": "green"},
                    {"ParameterKey": "ClusterSize", "UsePreviousValue": True},
                ],
                "Capabilities": ["CAPABILITY_IAM", "CAPABILITY_AUTO_EXPAND"],
                "ClientRequestToken": "heal-etcd-2-1000",
            },
        )
        role, parameters = described["RoleARN"], {"ClusterSize": "3", "Replace2": "blue"}
        assert stacks.describe("etcd") == StackDescription(
            "UPDATE_COMPLETE", str(role), parameters=parameters
        )
        stacks.update_parameters("etcd", {"Replace2": "green"}, "heal-etcd-2-1000")
        stubber.add_client_error("describe_stacks", "AccessDenied", "no")
        with pytest.raises(Refused, match="cannot look up the stack etcd: AccessDenied: no"):
            stacks.describe("etcd")


# --- Secrets Manager ---


def read_stubbed_secret(monkeypatch: pytest.MonkeyPatch, reference: str, response: dict[str, Any]) -> str:
    """Return the password that the function reads from a secret, given the response of Secrets Manager."""
    import boto3  # noqa: PLC0415 - a client before it is replaced

    client = boto3.client("secretsmanager")
    monkeypatch.setattr("boto3.client", lambda *_, **__: client)
    with Stubber(client) as stubbed:
        stubbed.add_response("get_secret_value", response, {"SecretId": reference.partition(":")[0]})
        return Secrets().read_password(reference)


@pytest.mark.parametrize(
    ("where", "stored", "password"),
    [
        ("etcd/root", "pass word", "pass word"),
        ("etcd/root", "pass word\r\n", "pass word"),
        ("etcd/root", "4711", "4711"),
        ("etcd/root", '{"password": "x", "username": "resizer"}', "x"),
        ("etcd/root", '{"etcd": "x", "port": 2379}', "x"),
        ("etcd/root:SecretString:password", '{"password": "x", "other": "y"}', "x"),
        ("etcd/root:SecretString:other", '{"password": "x", "other": "y"}', "y"),
    ],
)
def test_a_password_is_read(monkeypatch: pytest.MonkeyPatch, where: str, stored: str, password: str) -> None:
    assert read_stubbed_secret(monkeypatch, where, {"SecretString": stored}) == password


@pytest.mark.parametrize(
    ("where", "stored", "message"),
    [
        ("a:SecretString:password", {"SecretString": "secret words"}, "must be JSON with a string under the key"),
        (
            "a:SecretString:password",
            {"SecretString": '{"one": "secret words", "two": 2}'},
            "is JSON with the keys one, two: set EtcdPasswordSecret=a:SecretString: and the key of the password",
        ),
        ("a", {"SecretString": '{"one": "secret words", "two": "secret words"}'}, "is JSON with the keys one, two"),
        ("a", {"SecretString": "{}"}, "is JSON with the keys"),
        ("a", {"SecretBinary": b"secret words"}, "must be a string, not binary data"),
    ],
)  # fmt: skip
def test_invalid_password_is_refused_and_never_printed(
    monkeypatch: pytest.MonkeyPatch, where: str, stored: dict[str, Any], message: str
) -> None:
    with pytest.raises(Refused) as refused:
        read_stubbed_secret(monkeypatch, where, stored)
    assert f"the secret a {message}" in str(refused.value)
    assert "secret words" not in str(refused.value)


@pytest.mark.parametrize(
    ("code", "status", "kind"),
    [
        ("TooManyRequestsException", 429, Unreached),
        ("ENINotReadyException", 502, Unreached),
        ("CodeArtifactUserPendingException", 409, Unreached),
        ("ServiceException", 500, Unanswered),
        ("ResourceNotFoundException", 404, Refused),
    ],
)
def test_only_errors_after_which_the_function_may_have_run_count_as_unanswered(
    monkeypatch: pytest.MonkeyPatch, code: str, status: int, kind: type[Exception]
) -> None:
    """After ``Unanswered``, a change is not retried, and the rollback waits until the change can no longer happen."""
    client = boto3.client("lambda")
    monkeypatch.setattr("etcd_resize.aws.apis._create_lambda_client", lambda _: client)
    with Stubber(client) as stubber:
        stubber.add_client_error("invoke", code, http_status_code=status)
        with pytest.raises(kind) as refusal:
            LambdaFunction("etcd-etcd-inside").invoke({}, 40.0)
    assert type(refusal.value) is kind


class _FakeLambdaHandler(BaseHTTPRequestHandler):
    """A handler that answers each invocation with an empty JSON object."""

    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"{}")

    def log_message(self, *_: object) -> None:
        """Suppress the request log."""


def test_lambda_connection_sends_keepalives_before_nat_gateway_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A NAT gateway drops a connection after 350 idle seconds, and Linux sends its first keep-alive after two hours."""
    used: list[socket.socket] = []
    connect = connection.create_connection

    def record_connection(*arguments: Any, **named: Any) -> socket.socket:
        used.append(connect(*arguments, **named))
        return used[-1]

    monkeypatch.setattr(connection, "create_connection", record_connection)
    with HTTPServer(("127.0.0.1", 0), _FakeLambdaHandler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        monkeypatch.setenv("AWS_ENDPOINT_URL_LAMBDA", f"http://127.0.0.1:{server.server_port}")
        function = LambdaFunction("etcd-etcd-inside")  # The connection lives as long as this object.
        assert function.invoke({}, 899.0) == {}
    (opened,) = used
    assert opened.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    assert opened.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) < 350
    opened.close()
