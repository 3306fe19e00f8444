"""What the function asks AWS, and what it makes of the answers. botocore checks the form of both."""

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

from etcd_resize import takeover
from etcd_resize.aws.apis import Function, Secrets, Stacks
from etcd_resize.aws.bucket import Bucket
from etcd_resize.aws.ec2 import Images, Instances, Zone
from etcd_resize.errors import Missing, Overtaken, Refused, Unanswered, Unreached
from etcd_resize.model.membership import DesiredMember, Identity
from etcd_resize.model.records import Deployed, LockRecord, ManagedMember, Outage, Outages, Refresh, State
from etcd_resize.model.specs import TERMINATED, Condition, Image
from etcd_resize.planning.vpc import records
from tests.support.events import PREFIX, STACK, nested

MEMBER = Identity("etcd", "etcd-1", "10.0.0.5")
ENTRY = DesiredMember(MEMBER, "i-0123456789abcdef0")
STATE = State(
    STACK,
    LockRecord("event", 2, 1000.5, ("before",)),
    cluster_id=2**63 + 1,
    first=str(ENTRY),
    accepted=((str(ENTRY),),),
    answer=(("Version", "3.6.17"),),
    settled=True,
    members=(
        ManagedMember(ENTRY, protected=True, certificates=(("ab", 2000.5),), settings=(("Tls", "on"),)),
    ),
)


@pytest.fixture(autouse=True)
def _region(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "x")
    monkeypatch.setenv("AWS_DEFAULT_REGION", "eu-west-1")
    monkeypatch.delenv("AWS_ENDPOINT_URL", raising=False)


def body(text: bytes) -> StreamingBody:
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


def written(s3: Stubber, key: str, **condition: str) -> dict[str, Any]:
    """Let S3 accept one object. Once it was sent, the returned dict has its body."""
    sent: dict[str, Any] = {}

    class Kept:
        def __eq__(self, other: object) -> bool:
            sent["body"] = other
            return True

        def __hash__(self) -> int:
            return 0

    expected = {"Bucket": "b", "Key": key, "Body": Kept(), "ContentType": "application/json", **condition}
    s3.add_response("put_object", {"ETag": '"2"'}, expected)
    return sent


def test_a_write_that_comes_too_late_is_overtaken_unless_it_was_its_own(bucket: Bucket, s3: Stubber) -> None:
    """If S3's answer is lost, boto3 writes again. S3 refuses this, because the first write has changed the object."""
    sent = written(s3, f"{PREFIX}/state.json", IfMatch='"1"')
    bucket.write_state(PREFIX, STATE, '"1"')
    s3.add_client_error("put_object", "PreconditionFailed")
    s3.add_response("get_object", {"Body": body(sent["body"]), "ETag": '"own"'})
    assert bucket.write_state(PREFIX, STATE, '"1"') == '"own"'
    s3.add_client_error("put_object", "PreconditionFailed")
    s3.add_response("get_object", {"Body": body(sent["body"]), "ETag": '"other"'})
    with pytest.raises(Overtaken):
        bucket.write_state(PREFIX, replace(STATE, settled=False), '"1"')


class _Aws(BaseHTTPRequestHandler):
    """Answers each PUT and POST with the next of the server's ``codes``, and each GET with another object."""

    protocol_version = "HTTP/1.1"

    def do_PUT(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        status, code = self.server.codes.pop(0)  # type: ignore[attr-defined]
        self._answer(status, f"<Error><Code>{code}</Code></Error>" if code else "")

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        status, code = self.server.codes.pop(0)  # type: ignore[attr-defined]
        error = f"<Errors><Error><Code>{code}</Code></Error></Errors>" if code else ""
        self._answer(status, f"<Response>{error}</Response>")

    def do_GET(self) -> None:
        self._answer(200, "{}")

    def _answer(self, status: int, text: str) -> None:
        self.send_response(status)
        self.send_header("ETag", '"2"')
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_: object) -> None:
        """Write nothing to the terminal."""


@pytest.fixture
def answering(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[tuple[int, str]]]:
    """The next answers of an S3 and an EC2 on this machine. boto3 does not pause before it tries again."""
    monkeypatch.setattr("botocore.endpoint.time", SimpleNamespace(sleep=lambda _: None))
    with ThreadingHTTPServer(("127.0.0.1", 0), _Aws) as server:
        server.codes = []  # type: ignore[attr-defined]
        threading.Thread(target=server.serve_forever, daemon=True).start()
        for service in ("S3", "EC2"):
            monkeypatch.setenv(f"AWS_ENDPOINT_URL_{service}", f"http://127.0.0.1:{server.server_port}")
        yield server.codes  # type: ignore[attr-defined]
        server.shutdown()


def test_conflicting_write_is_retried(answering: list[tuple[int, str]]) -> None:
    """An event that took a conflict for a later event would end without an answer to CloudFormation."""
    conflict = 409, "ConditionalRequestConflict"
    answering += [conflict, conflict, (200, "")]
    assert Bucket("b").write_state(PREFIX, STATE, '"1"') == '"2"'
    answering += [conflict, (412, "PreconditionFailed")]
    with pytest.raises(Overtaken):
        Bucket("b").write_state(PREFIX, STATE, '"1"')
    answering += [conflict] * 100
    with pytest.raises(Refused, match="ConditionalRequestConflict"):
        Bucket("b").write_state(PREFIX, STATE, '"1"')


def test_call_that_ec2_throttles_is_retried_for_some_seconds(answering: list[tuple[int, str]]) -> None:
    """AWS counts the calls of the whole account. A refusal would roll a resize back."""
    throttled = 503, "RequestLimitExceeded"
    answering += [throttled] * 6 + [(200, "")] * 2
    Instances().protect(ENTRY.instance)
    assert not answering
    answering += [throttled] * 100
    with pytest.raises(Refused, match="RequestLimitExceeded"):
        Instances().protect(ENTRY.instance)
    answering[:] = [(503, "Unavailable")] * 4
    with pytest.raises(Refused, match="Unavailable"):
        Instances().protect(ENTRY.instance)
    assert len(answering) == 1


def test_a_state_of_another_release_is_read_as_far_as_it_goes(bucket: Bucket, s3: Stubber) -> None:
    """The state of an older release lacks newer fields. That of a newer release has fields that are unknown here."""
    stored = json.dumps({"cluster_id": 7, "of_a_later_release": {"a": 1}}).encode()
    s3.add_response("get_object", {"Body": body(stored), "ETag": '"1"'})
    assert bucket.state(PREFIX)[0] == State(cluster_id=7)


def test_deleted_object_differs_from_missing_one(bucket: Bucket, s3: Stubber) -> None:
    s3.add_client_error("get_object", "NoSuchKey")
    assert bucket.read("etcd", "pki/revoked") is None
    marked = {"HTTPHeaders": {"x-amz-delete-marker": "true"}}
    s3.add_client_error("get_object", "NoSuchKey", response_meta=marked)
    with pytest.raises(Missing, match=r"^the bucket has no etcd/pki/revoked: run etcd-resize repair"):
        bucket.read("etcd", "pki/revoked")


@pytest.mark.parametrize("read", [Bucket.refresh, Bucket.checked])
def test_a_deleted_result_is_not_taken_for_none(
    bucket: Bucket, s3: Stubber, read: Callable[[Bucket, str], object]
) -> None:
    marked = {"HTTPHeaders": {"x-amz-delete-marker": "true"}}
    s3.add_client_error("get_object", "NoSuchKey", response_meta=marked)
    with pytest.raises(Missing):
        read(bucket, PREFIX)


def test_a_state_that_is_deleted_while_it_changes_is_missing(bucket: Bucket, s3: Stubber) -> None:
    s3.add_client_error("put_object", "NoSuchKey")
    with pytest.raises(Missing, match="run etcd-resize repair"):
        bucket.write_state(PREFIX, STATE, '"1"')


def test_outages_come_back_as_they_were_and_there_are_none_before(bucket: Bucket, s3: Stubber) -> None:
    s3.add_client_error("get_object", "NoSuchKey")
    assert bucket.outages(PREFIX) == Outages()
    outages = Outages((Outage("i-1", 1000.5), Outage("i-2", 2000.0, revived=True)), 2060.0)
    sent = written(s3, f"{PREFIX}/outages.json", IfNoneMatch="*")
    assert bucket.write_outages(PREFIX, outages)
    s3.add_response("get_object", {"Body": body(sent["body"]), "ETag": '"1"'})
    assert bucket.outages(PREFIX) == outages
    s3.add_client_error("put_object", "PreconditionFailed")
    s3.add_response("get_object", {"Body": body(sent["body"]), "ETag": '"2"'})
    assert not bucket.write_outages(PREFIX, replace(outages, seen=2120.0))


def test_refresh_record_survives_round_trip(bucket: Bucket, s3: Stubber) -> None:
    s3.add_client_error("get_object", "NoSuchKey")
    assert bucket.refresh(PREFIX) == Refresh()
    tried = Refresh("ami-1", 1000.5, ("i-1", "i-2"))
    sent = written(s3, f"{PREFIX}/refresh.json", IfNoneMatch="*")
    assert bucket.write_refresh(PREFIX, tried)
    s3.add_response("get_object", {"Body": body(sent["body"]), "ETag": '"1"'})
    assert bucket.refresh(PREFIX) == tried
    s3.add_client_error("put_object", "PreconditionFailed")
    s3.add_response("get_object", {"Body": body(sent["body"]), "ETag": '"2"'})
    assert not bucket.write_refresh(PREFIX, replace(tried, at=2000.0))


def test_lost_answer_of_s3_write_counts_as_written(bucket: Bucket, s3: Stubber) -> None:
    """boto3 writes again, and S3 refuses this: the first write has changed the version."""
    s3.add_client_error("get_object", "NoSuchKey")
    assert bucket.refresh(PREFIX) == Refresh()
    tried = Refresh("ami-1", 1000.5, ("i-1", "i-2"))
    sent = written(s3, f"{PREFIX}/refresh.json", IfNoneMatch="*")
    assert bucket.write_refresh(PREFIX, tried)
    s3.add_client_error("put_object", "PreconditionFailed")
    s3.add_response("get_object", {"Body": body(sent["body"]), "ETag": '"1"'})
    assert bucket.write_refresh(PREFIX, tried)


def test_stored_state_of_release_0_2_is_read(bucket: Bucket, s3: Stubber) -> None:
    accepted = [{"size": 1, "endpoints": ["https://10.0.0.5:2379"], "answer": {"Version": "3.5.16"}}]
    cluster = {
        "cluster_id": 7,
        "established": True,
        "deleting": False,
        "accepted": accepted,
        "stack_id": STACK,
    }
    member = {
        "state": "added", "stack_id": nested(1), "request_id": "r", "at": 1.5, "member_id": 9,
        "answer": {"ClientURL": "https://10.0.0.5:2379", "UserData": "x", "InstanceType": "t4g.small"},
        "instance": "i-0123456789abcdef0", "serial": "ab", "expires": 2000.5, "successor": "",
        "settings": [["QuotaBackendBytes", "100000000"]],
    }  # fmt: skip

    def reads(key: str, stored: object) -> None:
        response = {"Body": body(json.dumps(stored).encode()), "ETag": '"1"'}
        s3.add_response("get_object", response, {"Bucket": "b", "Key": key})

    reads("etcd/cluster.json", cluster)
    listed = {"Contents": [{"Key": "etcd/members/etcd-1@10.0.0.5.json"}]}
    s3.add_response("list_objects_v2", listed, {"Bucket": "b", "Prefix": "etcd/members/"})
    reads("etcd/members/etcd-1@10.0.0.5.json", member)
    records = bucket.earlier("etcd")
    assert records
    assert (takeover.earlier_size(records, STACK), takeover.earlier_size(records, nested(1))) == (
        1,
        0,
    )
    assert takeover.earlier_size(({**records[0], "stack_id": ""}, records[1]), STACK) == 1
    state = takeover.earlier_state("etcd", STACK, records)
    (managed,) = state.members
    assert (state.cluster_id, state.has_data, managed.listed, managed.protected) == (7, True, ENTRY, True)
    assert (managed.identity.tls, managed.certificates) == (True, (("ab", 2000.5),))
    assert dict(managed.settings)["QuotaBackendBytes"] == "100000000"
    reads("etcd/members/etcd-1@10.0.0.5.json", member)
    answered = bucket.member(MEMBER)
    assert answered
    assert dict(answered.answer) == member["answer"]


def test_a_bucket_that_cannot_be_used_is_a_sentence(bucket: Bucket, s3: Stubber) -> None:
    s3.add_client_error("get_object", "AccessDenied", "no right")
    with pytest.raises(Refused, match=r"cannot read etcd/stacks/etcd/state.json.*AccessDenied: no right"):
        bucket.state(PREFIX)


# --- EC2 ---


@pytest.fixture
def instances() -> Instances:
    return Instances()


@pytest.fixture
def ec2(instances: Instances) -> Iterator[Stubber]:
    with Stubber(instances._ec2) as stubbed:
        yield stubbed
        stubbed.assert_no_pending_responses()


def described(address: str, stack: str | None) -> dict[str, Any]:
    tags = [{"Key": "aws:cloudformation:stack-id", "Value": stack}] if stack else []
    return {"Reservations": [{"Instances": [{"PrivateIpAddress": address, "Tags": tags}]}]}


def test_instance_of_nested_stack_is_confirmed(instances: Instances, ec2: Stubber) -> None:
    ec2.add_response(
        "describe_instances", described("10.0.0.5", nested(1)), {"InstanceIds": ["i-0123456789abcdef0"]}
    )
    instances.confirm(ENTRY, STACK)


def test_stacks_of_the_members_are_those_that_created_the_instances(
    instances: Instances, ec2: Stubber
) -> None:
    events = [
        *described("10.0.0.5", nested(1))["Reservations"],
        *described("10.0.0.6", nested(2))["Reservations"],
    ]
    where = {"Filters": [{"Name": "tag:etcd-resize:provider", "Values": ["arn"]}]}
    ec2.add_response("describe_instances", {"Reservations": events}, where)
    assert instances.stacks("arn") == {nested(1), nested(2)}


@pytest.mark.parametrize(
    ("image", "message"),
    [
        (described("10.0.0.6", nested(1)), "EC2 shows another address"),
        (described("10.0.0.5", None), "this stack did not create that instance"),
        (described("10.0.0.5", STACK), "this stack did not create that instance"),
        (described("10.0.0.5", nested(1).replace(":stack/etcd-", ":stack/other-")), "did not create that instance"),
        (described("10.0.0.5", nested(1).replace("000000000000:", "111111111111:")), "did not create that instance"),
        ({"Reservations": []}, "EC2 shows another address"),
    ],
)  # fmt: skip
def test_any_other_instance_is_not(
    instances: Instances, ec2: Stubber, image: dict[str, Any], message: str
) -> None:
    ec2.add_response("describe_instances", image)
    with pytest.raises(Refused, match=message):
        instances.confirm(ENTRY, STACK)


def test_image_has_root_device_and_architecture_and_missing_one_is_refused(
    instances: Instances, ec2: Stubber
) -> None:
    request = {"ImageIds": ["ami-0123456789abcdef0"]}
    response = {"RootDeviceName": "/dev/sda1", "Architecture": "arm64", "OwnerId": "099720109477"}
    ec2.add_response("describe_images", {"Images": [response]}, request)
    assert instances.image("ami-0123456789abcdef0") == Image("/dev/sda1", "arm64", "099720109477")
    ec2.add_client_error("describe_images", "InvalidAMIID.NotFound", "it does not exist")
    with pytest.raises(Refused, match=r"^cannot look up the image ami-0a: InvalidAMIID.NotFound"):
        instances.image("ami-0a")


def test_an_instance_is_protected_from_being_stopped_and_terminated(
    instances: Instances, ec2: Stubber
) -> None:
    for protected in (True, False):
        for name in ("DisableApiStop", "DisableApiTermination"):
            request = {"InstanceId": ENTRY.instance, name: {"Value": protected}}
            ec2.add_response("modify_instance_attribute", {}, request)
    instances.protect(ENTRY.instance)
    instances.unprotect(ENTRY.instance)


def test_terminated_instance_without_tags_needs_no_release(instances: Instances, ec2: Stubber) -> None:
    """The function's permissions depend on tags. So EC2 may refuse before it looks whether the instance exists."""
    request = {"Filters": [{"Name": "instance-id", "Values": [ENTRY.instance]}]}
    ec2.add_client_error("modify_instance_attribute", "UnauthorizedOperation")
    ec2.add_response("describe_instances", {"Reservations": []}, request)
    instances.unprotect(ENTRY.instance)
    ec2.add_client_error("modify_instance_attribute", "UnauthorizedOperation")
    ec2.add_response("describe_instances", described("10.0.0.5", None), request)
    with pytest.raises(Refused, match="cannot turn off the termination protection of"):
        instances.unprotect(ENTRY.instance)


@pytest.mark.parametrize("state", ["shutting-down", "terminated"])
def test_instance_that_ec2_still_shows_as_terminated_has_no_protection(
    instances: Instances, ec2: Stubber, state: str
) -> None:
    shown = {"Reservations": [{"Instances": [{"State": {"Name": state}}]}]}
    for change in (instances.unprotect, instances.protect):
        ec2.add_client_error("modify_instance_attribute", "IncorrectInstanceState")
        ec2.add_response("describe_instances", shown)
        change(ENTRY.instance)
    ec2.add_response("describe_instance_attribute", {"DisableApiStop": {"Value": True}})
    ec2.add_response("describe_instances", shown)
    assert not instances.is_protected(ENTRY.instance)
    ec2.add_response("describe_instances", shown)
    with pytest.raises(Refused, match="which is terminated"):
        instances.confirm(ENTRY, STACK)


def test_it_is_protected_as_long_as_ec2_shows_either(instances: Instances, ec2: Stubber) -> None:
    def shows(stop: bool, termination: bool) -> None:  # noqa: FBT001
        request = {"InstanceId": ENTRY.instance, "Attribute": "disableApiStop"}
        ec2.add_response("describe_instance_attribute", {"DisableApiStop": {"Value": stop}}, request)
        if not stop:
            request = {"InstanceId": ENTRY.instance, "Attribute": "disableApiTermination"}
            response = {"DisableApiTermination": {"Value": termination}}
            ec2.add_response("describe_instance_attribute", response, request)
        if stop or termination:
            ec2.add_response("describe_instances", described("10.0.0.5", None))

    for stop, termination in ((True, True), (False, True), (False, False)):
        shows(stop, termination)
        assert instances.is_protected(ENTRY.instance) is (stop or termination)
    for refusal in ("InvalidInstanceID.NotFound", "UnauthorizedOperation"):
        ec2.add_client_error("describe_instance_attribute", refusal)
        assert instances.is_protected(ENTRY.instance) is False


def test_the_last_line_of_a_console_is_readable(instances: Instances, ec2: Stubber) -> None:
    output = b"one\r\n\x1b[1m[FAILED] no route\x1b[0m\r\n\r\n"
    request = {"InstanceId": ENTRY.instance, "Latest": True}
    ec2.add_response("get_console_output", {"Output": base64.b64encode(output).decode()}, request)
    assert "[FAILED] no route" in instances.last_line(ENTRY.instance)
    ec2.add_client_error("get_console_output", "UnsupportedOperation")
    assert instances.last_line(ENTRY.instance) == ""


def status(state: str, *events: tuple[str, str, int]) -> dict[str, Any]:
    lines = [
        {"Code": code, "Description": text, "NotBefore": datetime(2026, 12, day, tzinfo=UTC)}
        for code, text, day in events
    ]
    return {"InstanceId": ENTRY.instance, "InstanceState": {"Name": state}, "Events": lines}


@pytest.mark.parametrize(
    ("statuses", "condition"),
    [
        ([], Condition(TERMINATED)),
        ([status("running")], Condition("running")),
        ([status("stopped")], Condition("stopped")),
        ([status("shutting-down")], Condition(TERMINATED)),
        (
            [status("running", ("instance-stop", "The host", 30), ("instance-retirement", "The host", 28))],
            Condition("running", "2026-12-28"),
        ),
        ([status("running", ("instance-stop", "[Completed] The host", 1))], Condition("running")),
        ([status("running", ("system-reboot", "The host", 30))], Condition("running")),
    ],
)
def test_an_instance_runs_or_not_and_its_end_may_be_announced(
    instances: Instances, ec2: Stubber, statuses: list[dict[str, Any]], condition: Condition
) -> None:
    request = {"InstanceIds": [ENTRY.instance], "IncludeAllInstances": True}
    ec2.add_response("describe_instance_status", {"InstanceStatuses": statuses}, request)
    assert instances.condition(ENTRY.instance) == condition


def test_an_instance_that_ec2_has_forgotten_is_gone(instances: Instances, ec2: Stubber) -> None:
    ec2.add_client_error("describe_instance_status", "InvalidInstanceID.NotFound")
    assert instances.condition(ENTRY.instance) == Condition(TERMINATED)
    ec2.add_client_error("describe_instance_status", "UnauthorizedOperation", "no")
    with pytest.raises(Refused, match=r"cannot look up the instance i-.*: UnauthorizedOperation: no"):
        instances.condition(ENTRY.instance)


def test_an_instance_is_started_and_restarted(instances: Instances, ec2: Stubber) -> None:
    ec2.add_response("start_instances", {}, {"InstanceIds": [ENTRY.instance]})
    ec2.add_response("reboot_instances", {}, {"InstanceIds": [ENTRY.instance]})
    instances.start(ENTRY.instance)
    instances.reboot(ENTRY.instance)


# --- images ---


@pytest.fixture
def images(monkeypatch: pytest.MonkeyPatch) -> Images:
    """The images after a cold start: nothing is cached."""
    monkeypatch.setattr("etcd_resize.aws.ec2._newest", {})
    monkeypatch.setattr("etcd_resize.aws.ec2._created", {})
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
        assert [images.newest("etcd"), Images().newest("etcd")] == ["ami-1", "ami-1"]
        assert images.newest("etcd", afresh=True) == "ami-2"
        now[0] += 3600
        assert images.newest("etcd") == "ami-3"
        now[0] += 3600
        stacks.add_response("describe_stacks", {"Stacks": [described]}, {"StackName": "etcd"})
        ssm.add_client_error("get_parameter", "AccessDeniedException", "no")
        with pytest.raises(
            Refused, match="cannot read the SSM parameter /a/b, which is ImageId: AccessDenied"
        ) as refused:
            images.newest("etcd")
    assert refused.value.problem.command.endswith("--resource-id /a/b --tags Key=etcd-resize,Value=image")


def test_an_image_says_when_it_was_made_unless_it_was_withdrawn(images: Images) -> None:
    with Stubber(images._ec2) as ec2:
        response = {"CreationDate": "2026-01-02T00:00:00.000Z"}
        ec2.add_response("describe_images", {"Images": [response]}, {"ImageIds": ["ami-1"]})
        created_at = datetime(2026, 1, 2, tzinfo=UTC).timestamp()
        assert [images.created("ami-1"), Images().created("ami-1")] == [created_at, created_at]
        ec2.add_client_error("describe_images", "InvalidAMIID.NotFound", "it does not exist")
        assert images.created("ami-2") is None
        ec2.add_client_error("describe_images", "UnauthorizedOperation", "no")
        with pytest.raises(Refused, match="cannot look up the image ami-2: UnauthorizedOperation"):
            images.created("ami-2")


# --- CloudFormation ---


def test_an_update_changes_one_parameter_and_nothing_else() -> None:
    """The template, role, tags and notification topics stay: CloudFormation keeps what a request does not change."""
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
            {"StackId": STACK},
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
        assert stacks.deployed("etcd") == Deployed("UPDATE_COMPLETE", str(role), parameters=parameters)
        stacks.update("etcd", {"Replace2": "green"}, "heal-etcd-2-1000")
        stubber.add_client_error("describe_stacks", "AccessDenied", "no")
        with pytest.raises(Refused, match="cannot look up the stack etcd: AccessDenied: no"):
            stacks.deployed("etcd")


# --- Secrets Manager ---


def secret(monkeypatch: pytest.MonkeyPatch, where: str, stored: dict[str, Any]) -> str:
    """The password that the function reads at ``where``, if Secrets Manager has ``stored`` there."""
    import boto3  # noqa: PLC0415 - a client before it is replaced

    client = boto3.client("secretsmanager")
    monkeypatch.setattr("boto3.client", lambda *_, **__: client)
    with Stubber(client) as stubbed:
        stubbed.add_response("get_secret_value", stored, {"SecretId": where.partition(":")[0]})
        return Secrets().secret(where)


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
    assert secret(monkeypatch, where, {"SecretString": stored}) == password


@pytest.mark.parametrize(
    ("where", "stored", "message"),
    [
        ("a:SecretString:password", {"SecretString": "secret words"}, "must be JSON with a text called password"),
        (
            "a:SecretString:password",
            {"SecretString": '{"one": "secret words", "two": 2}'},
            "is JSON with the keys one, two: set EtcdPasswordSecret=a:SecretString: and the key of the password",
        ),
        ("a", {"SecretString": '{"one": "secret words", "two": "secret words"}'}, "is JSON with the keys one, two"),
        ("a", {"SecretString": "{}"}, "is JSON with the keys"),
        ("a", {"SecretBinary": b"secret words"}, "must be a text, and not binary"),
    ],
)  # fmt: skip
def test_invalid_password_is_refused_and_never_printed(
    monkeypatch: pytest.MonkeyPatch, where: str, stored: dict[str, Any], message: str
) -> None:
    with pytest.raises(Refused) as refused:
        secret(monkeypatch, where, stored)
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
    """After Unanswered, a change is not retried, and the rollback waits for it."""
    client = boto3.client("lambda")
    monkeypatch.setattr("etcd_resize.aws.apis._client", lambda _: client)
    with Stubber(client) as stubber:
        stubber.add_client_error("invoke", code, http_status_code=status)
        with pytest.raises(kind) as refusal:
            Function("etcd-etcd-inside").invoke({}, 40.0)
    assert type(refusal.value) is kind


def test_the_names_that_a_newer_instance_of_a_member_has_written_are_not_removed() -> None:
    """The SRV records of both instances have the same values."""
    old, new = (
        records("etcd.internal", "etcd-2", address, "blue", tls=True) for address in ("10.0.0.2", "10.0.0.9")
    )
    zone = Zone("Z1")
    for existing, removed in ((new, []), (old[2:], old)):
        with Stubber(zone._route53) as route53:
            route53.add_client_error("change_resource_record_sets", "InvalidChangeBatch")
            named = [{**record, "Name": f"{record['Name']}."} for record in existing]
            page = {"ResourceRecordSets": named, "IsTruncated": False, "MaxItems": "300"}
            route53.add_response("list_resource_record_sets", page)
            for record in removed:
                change = {"Changes": [{"Action": "DELETE", "ResourceRecordSet": record}]}
                wanted = {"HostedZoneId": "Z1", "ChangeBatch": change}
                done = {"ChangeInfo": {"Id": "C1", "Status": "PENDING", "SubmittedAt": datetime.now(UTC)}}
                route53.add_response("change_resource_record_sets", done, wanted)
            zone.remove(old)
            route53.assert_no_pending_responses()


class _Lambda(BaseHTTPRequestHandler):
    """Answers each invocation with an empty document."""

    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"{}")

    def log_message(self, *_: object) -> None:
        """Write nothing to the terminal."""


def test_connection_that_waits_for_a_function_stays_open_behind_a_nat_gateway(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A NAT gateway drops a connection after 350 idle seconds, and Linux sends its first keep-alive after two hours."""
    used: list[socket.socket] = []
    connect = connection.create_connection

    def noting(*arguments: Any, **named: Any) -> socket.socket:
        used.append(connect(*arguments, **named))
        return used[-1]

    monkeypatch.setattr(connection, "create_connection", noting)
    with HTTPServer(("127.0.0.1", 0), _Lambda) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        monkeypatch.setenv("AWS_ENDPOINT_URL_LAMBDA", f"http://127.0.0.1:{server.server_port}")
        assert Function("etcd-etcd-inside").invoke({}, 899.0) == {}
    (opened,) = used
    assert opened.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    assert opened.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) < 350
    opened.close()
