"""Test that the playground and the fake account accept and refuse the same requests as AWS.

The fake account evaluates no template, so the tests of exports and roles run only in the playground.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any, Protocol

import pytest
from botocore.exceptions import ClientError

from playground.host.waiting import wait_until
from tests.playground.stack_client import StackClient
from tests.support.account.fake_account import FakeAccount

PLAYGROUND_MARKS = [pytest.mark.ci, pytest.mark.stack]
UPDATE_STATUSES = (
    "UPDATE_IN_PROGRESS",
    "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS",
    "UPDATE_ROLLBACK_IN_PROGRESS",
    "UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS",
)


class Aws(Protocol):
    def client(self, service: str) -> Any: ...

    def hold_update(self, stack: str, status: str) -> AbstractContextManager[None]:
        """Create a stack, and keep its update in a status while the block runs. The update then ends."""


class FakeAws:
    def __init__(self) -> None:
        self._account = FakeAccount()

    def client(self, service: str) -> Any:
        return self._account.connect().client(service)

    @contextmanager
    def hold_update(self, stack: str, status: str) -> Iterator[None]:
        record = self._account.cloudformation.add_stack(stack, status)
        yield
        record.set_status("UPDATE_ROLLBACK_COMPLETE" if "ROLLBACK" in status else "UPDATE_COMPLETE")


class PlaygroundAws:
    def __init__(self, cloud: StackClient, marker: Path) -> None:
        self._cloud, self._marker = cloud, marker

    def client(self, service: str) -> Any:
        return self._cloud.playground.client(service)

    @contextmanager
    def hold_update(self, stack: str, status: str) -> Iterator[None]:
        waits_in_update = {"UpdateWaitsWhile": str(self._marker)}
        waits_in_deletion = {"DeleteWaitsWhile": str(self._marker)}
        before, after = {
            "UPDATE_IN_PROGRESS": ({}, waits_in_update),
            "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS": (waits_in_deletion, {"Identity": "new"}),
            "UPDATE_ROLLBACK_IN_PROGRESS": (waits_in_update, {"UpdateFails": "no luck"}),
            "UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS": (
                {},
                {"Identity": "new", "UpdateFails": "no luck", **waits_in_deletion},
            ),
        }[status]
        assert self._cloud.create(stack, self._render_template(before)) == "CREATE_COMPLETE"

        self._marker.touch()
        try:
            self._cloud.start_update(stack, self._render_template(after))
            wait_until(lambda: self._cloud.playground.get_stack_status(stack) == status, status)
            yield
        finally:
            self._marker.unlink()
        self._cloud.playground.wait_for_stack_operation(stack)

    def _render_template(self, properties: dict[str, str]) -> str:
        resource = {
            "Type": "Custom::Test",
            "Properties": {"ServiceToken": self._cloud.provider, **properties},
        }
        return json.dumps({"Resources": {"Resource": resource}})


@pytest.fixture(params=["fake", pytest.param("playground", marks=PLAYGROUND_MARKS)])
def aws(request: pytest.FixtureRequest, marker: Path) -> Aws:
    return FakeAws() if request.param == "fake" else PlaygroundAws(request.getfixturevalue("cloud"), marker)


@pytest.mark.parametrize("status", UPDATE_STATUSES)
def test_stack_can_be_deleted_only_after_its_update_has_ended(aws: Aws, status: str) -> None:
    cloudformation, stack = aws.client("cloudformation"), status.lower().replace("_", "-")

    with aws.hold_update(stack, status):
        (described,) = cloudformation.describe_stacks(StackName=stack)["Stacks"]
        for name in (stack, described["StackId"]):
            with pytest.raises(ClientError, match=f"ValidationError.* deleted while in status {status}$"):
                cloudformation.delete_stack(StackName=name)

    cloudformation.delete_stack(StackName=stack)
    (deleted,) = cloudformation.describe_stacks(StackName=described["StackId"])["Stacks"]
    assert deleted["StackStatus"] in {"DELETE_IN_PROGRESS", "DELETE_COMPLETE"}


def test_object_can_be_encrypted_with_kms_without_naming_a_key(aws: Aws) -> None:
    s3, location = aws.client("s3"), {"Bucket": "managed-key", "Key": "asset"}
    s3.create_bucket(Bucket=location["Bucket"])

    s3.put_object(**location, Body=b"data", ServerSideEncryption="aws:kms")

    assert s3.get_object(**location)["Body"].read() == b"data"


def render_template(resource: dict[str, Any] | None = None, **outputs: dict[str, Any]) -> str:
    """Return a template with one resource, which by default is one that does nothing."""
    resource = resource or {"Type": "AWS::CloudFormation::WaitConditionHandle"}
    return json.dumps({"Resources": {"Resource": resource}} | ({"Outputs": outputs} if outputs else {}))


def render_exports(**values: str) -> str:
    return render_template(
        **{name: {"Value": value, "Export": {"Name": name}} for name, value in values.items()}
    )


def read_exports(cloud: StackClient, stack: str) -> dict[str, str]:
    stack_id = cloud.playground.get_stack_id(stack)
    exports = cloud.cloudformation.list_exports()["Exports"]
    return {export["Name"]: export["Value"] for export in exports if export["ExportingStackId"] == stack_id}


@pytest.mark.ci
@pytest.mark.stack
def test_export_can_be_changed_or_removed_only_while_no_stack_imports_it(cloud: StackClient) -> None:
    cloud.create("exporter", render_exports(Used="1", Unused="1"))
    cloud.create("importer", render_template(Copy={"Value": {"Fn::ImportValue": "Used"}}))

    for verb, values in (("updated", {"Used": "2", "Unused": "2"}), ("deleted", {"Unused": "2"})):
        assert cloud.update("exporter", render_exports(**values)) == "UPDATE_ROLLBACK_COMPLETE"
        reasons = [event.get("ResourceStatusReason") for event in cloud.list_stack_events("exporter")]
        assert f"Export Used cannot be {verb} as it is in use by importer" in reasons
        assert read_exports(cloud, "exporter") == {"Used": "1", "Unused": "1"}
    assert cloud.update("exporter", render_exports(Used="1", Unused="3")) == "UPDATE_COMPLETE"

    cloud.delete("importer")
    assert cloud.update("exporter", render_exports(Used="2")) == "UPDATE_COMPLETE"
    assert read_exports(cloud, "exporter") == {"Used": "2"}


@pytest.mark.ci
@pytest.mark.stack
def test_second_role_of_the_same_name_is_refused_and_the_first_one_stays(cloud: StackClient) -> None:
    def render_role(name: str, description: str = "") -> str:
        trust_policy = {"Version": "2012-10-17", "Statement": []}
        properties = {"RoleName": name, "Description": description, "AssumeRolePolicyDocument": trust_policy}
        return render_template({"Type": "AWS::IAM::Role", "Properties": properties})

    assert cloud.create("first-role", render_role("taken")) == "CREATE_COMPLETE"
    assert cloud.update("first-role", render_role("taken", "first")) == "UPDATE_COMPLETE"

    assert cloud.create("second-role", render_role("taken")) == "ROLLBACK_COMPLETE"
    assert "already exists" in cloud.playground.get_failure_reason("second-role")
    assert cloud.create("renamed-role", render_role("free")) == "CREATE_COMPLETE"
    assert cloud.update("renamed-role", render_role("Taken")) == "UPDATE_ROLLBACK_COMPLETE"

    cloud.delete("second-role")
    cloud.delete("renamed-role")
    assert cloud.playground.client("iam").get_role(RoleName="taken")["Role"]["Description"] == "first"
