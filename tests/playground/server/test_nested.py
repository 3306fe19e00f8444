"""Test nested stacks, each of which has its own rollback, and its own cleanup after the update of its parent."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from tests.playground.stack_client import StackClient

pytestmark = [pytest.mark.long, pytest.mark.stack]

COMMON_PARAMETERS = """
Parameters:
  Provider: {Type: String}
  Value: {Type: String, Default: a}
  Identity: {Type: String, Default: one}
  Fails: {Type: String, Default: ''}
  ParentFails: {Type: String, Default: ''}
  Marker: {Type: String, Default: ''}
  Size: {Type: Number, Default: 1}
"""

CHILD_TEMPLATE = (
    COMMON_PARAMETERS
    + """
  Before: {Type: String, Default: ''}
Resources:
  First:
    Type: Custom::Test
    Properties:
      ServiceToken: !Ref Provider
      ServiceTimeout: 20
      Identity: !Ref Identity
      Before: !Ref Before
      Value: !Ref Value
  Second:
    Type: Custom::Test
    Properties:
      ServiceToken: !Ref Provider
      ServiceTimeout: 20
      First: !Ref First
      CreateFails: !Ref Fails
      UpdateFails: !Ref Fails
      DeleteFailsWhile: !Ref Marker
Outputs:
  Value: {Value: !Sub '${Before}${First.Value}'}
"""
)

PARENT_TEMPLATE = (
    COMMON_PARAMETERS
    + """
Conditions:
  Two: !Equals [!Ref Size, 2]
Resources:
  Child1:
    Type: AWS::CloudFormation::Stack
    Properties:
      TemplateURL: CHILD
      Parameters: {Provider: !Ref Provider, Identity: !Ref Identity, Value: !Ref Value}
  Child2:
    Type: AWS::CloudFormation::Stack
    Condition: Two
    Properties:
      TemplateURL: CHILD
      Parameters:
        Provider: !Ref Provider
        Before: !GetAtt Child1.Outputs.Value
        Fails: !Ref Fails
        Marker: !Ref Marker
  Guard:
    Type: Custom::Test
    Properties:
      ServiceToken: !Ref Provider
      ServiceTimeout: 20
      Size: !Ref Size
      UpdateFails: !Ref ParentFails
      Values: [!GetAtt Child1.Outputs.Value, !If [Two, !GetAtt Child2.Outputs.Value, !Ref AWS::NoValue]]
Outputs:
  Value: {Value: !GetAtt Child1.Outputs.Value}
"""
)


@pytest.fixture(scope="module")
def parent(cloud: StackClient) -> str:
    return PARENT_TEMPLATE.replace("CHILD", cloud.upload_template("child.yaml", CHILD_TEMPLATE))


def list_request_sequence(cloud: StackClient, stack: str) -> list[str]:
    """Return the custom resource requests in order, each as a string such as `Create Child1.First`."""
    return [
        f"{record['request']} {_parse_child_logical_id(record['stack'], stack)}.{record['logical']}"
        for record in cloud.playground.journal.read_records()
        if record["kind"] == "event" and record["stack"].startswith(stack)
    ]


def _parse_child_logical_id(name: str, stack: str) -> str:
    """Return the logical ID of a nested stack, whose name is `<stack>-<logical ID>-<random letters>`."""
    return name.removeprefix(stack).rsplit("-", 1)[0].removeprefix("-")


def test_children_are_created_in_dependency_order_and_deleted_in_reverse(
    cloud: StackClient, parent: str
) -> None:
    assert cloud.create("chain", parent, Size="2") == "CREATE_COMPLETE", cloud.playground.get_failure_reason(
        "chain"
    )
    assert cloud.update("chain", parent, Size="1") == "UPDATE_COMPLETE"
    assert list_request_sequence(cloud, "chain") == [
        *("Create Child1.First", "Create Child1.Second", "Create Child2.First", "Create Child2.Second"),
        *("Create .Guard", "Update .Guard", "Delete Child2.Second", "Delete Child2.First"),
    ]
    assert cloud.playground.get_outputs("chain") == {"Value": "a"}


def test_a_child_that_fails_rolls_itself_back_and_the_parent_deletes_it(
    cloud: StackClient, parent: str
) -> None:
    cloud.create("child-fails", parent)
    assert cloud.update("child-fails", parent, Size="2", Fails="out of luck") == "UPDATE_ROLLBACK_COMPLETE"
    assert cloud.playground.get_failure_reason("child-fails") == "out of luck"
    failed = next(e for e in cloud.list_stack_events("child-fails") if e["ResourceStatus"] == "CREATE_FAILED")
    child = failed["PhysicalResourceId"]
    assert failed["ResourceStatusReason"] == (
        f"Embedded stack {child} was not successfully created: The following resource(s) failed to create: [Second]."
    )
    assert cloud.list_stack_statuses(child) == [
        *("CREATE_IN_PROGRESS", "ROLLBACK_IN_PROGRESS", "ROLLBACK_COMPLETE"),
        *("DELETE_IN_PROGRESS", "DELETE_COMPLETE"),
    ]
    assert list_request_sequence(cloud, "child-fails")[3:] == [
        *("Create Child2.First", "Create Child2.Second", "Delete Child2.Second", "Delete Child2.First"),
    ]
    assert set(cloud.playground.get_physical_ids("child-fails")) == {
        "Child1",
        "Child1/First",
        "Child1/Second",
        "Guard",
    }


def test_a_replacement_in_a_child_is_cleaned_up_after_the_parents_update(
    cloud: StackClient, parent: str
) -> None:
    cloud.create("late", parent)
    child = cloud.playground.get_physical_ids("late")["Child1"]
    assert cloud.update("late", parent, Identity="two", Value="b") == "UPDATE_COMPLETE"
    assert list_request_sequence(cloud, "late")[3:] == [
        *("Update Child1.First", "Update Child1.Second", "Update .Guard", "Delete Child1.First"),
    ]
    assert cloud.list_stack_statuses(child)[-3:] == [
        *("UPDATE_IN_PROGRESS", "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS", "UPDATE_COMPLETE"),
    ]
    records = cloud.playground.journal.read_records()
    cleanup_times = [
        r["at"]
        for r in records
        if r["kind"] == "stack"
        and r["status"] == "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS"
        and r["stack"] == "late"
    ]
    delete_times = [
        r["at"]
        for r in records
        if r["kind"] == "event" and r["request"] == "Delete" and r["stack"].startswith("late-")
    ]
    assert cleanup_times[0] <= delete_times[0]


def test_a_child_that_had_succeeded_is_rolled_back_with_its_parent(cloud: StackClient, parent: str) -> None:
    cloud.create("turned", parent)
    child = cloud.playground.get_physical_ids("turned")["Child1"]
    status = cloud.update("turned", parent, Identity="two", Value="b", ParentFails="veto")
    assert status == "UPDATE_ROLLBACK_COMPLETE"
    assert cloud.playground.get_failure_reason("turned") == "veto"
    assert cloud.list_requests("turned")[3:] == [
        ("Update", "First", "one"),
        ("Update", "Second", "id-Second"),
        ("Update", "Guard", "id-Guard"),
        ("Update", "Second", "id-Second"),
        ("Update", "Guard", "id-Guard"),
        ("Delete", "First", "two"),
    ]
    assert cloud.playground.get_physical_ids(child)["First"] == "one"
    assert cloud.list_stack_statuses(child)[-4:] == [
        "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS",
        "UPDATE_ROLLBACK_IN_PROGRESS",
        "UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS",
        "UPDATE_ROLLBACK_COMPLETE",
    ]
    assert cloud.playground.get_outputs("turned") == {"Value": "a"}
    assert cloud.update("turned", parent, Value="c") == "UPDATE_COMPLETE"


def test_a_child_whose_update_fails_says_why(cloud: StackClient, parent: str) -> None:
    cloud.create("says", parent, Size="2")
    child = cloud.playground.get_physical_ids("says")["Child2"]
    assert cloud.update("says", parent, Size="2", Value="b", Fails="not today") == "UPDATE_ROLLBACK_COMPLETE"
    assert cloud.playground.get_failure_reason("says") == "not today"
    failed = next(e for e in cloud.list_stack_events("says") if e["ResourceStatus"] == "UPDATE_FAILED")
    assert f"Embedded stack {child} was not successfully updated." in failed["ResourceStatusReason"]


def test_rollback_skips_a_resource_of_a_child_only_by_the_name_of_its_stack(cloud: StackClient) -> None:
    child_template = CHILD_TEMPLATE.replace(
        "Value: !Ref Value", "Value: !Ref Value\n      UpdateFails: always"
    )
    template = PARENT_TEMPLATE.replace("CHILD", cloud.upload_template("stuck-child.yaml", child_template))
    assert cloud.create("skips", template) == "CREATE_COMPLETE"
    child = cloud.playground.get_physical_ids("skips")["Child1"].split("/")[1]
    assert cloud.update("skips", template, Value="b") == "UPDATE_ROLLBACK_FAILED"
    for name in ("First", "Child1", "Child1.First", f"{child}.Second"):
        with pytest.raises(ClientError, match="cannot be skipped"):
            cloud.cloudformation.continue_update_rollback(StackName="skips", ResourcesToSkip=[name])
    with pytest.raises(ClientError, match="child stacks"):
        cloud.cloudformation.continue_update_rollback(StackName=child, ResourcesToSkip=["First"])
    cloud.cloudformation.continue_update_rollback(StackName="skips", ResourcesToSkip=[f"{child}.First"])
    for stack in ("skips", child):
        assert cloud.playground.wait_for_stack_operation(stack) == "UPDATE_ROLLBACK_COMPLETE"


def test_a_child_that_does_not_change_is_not_touched(cloud: StackClient, parent: str) -> None:
    cloud.create("still", parent)
    child = cloud.playground.get_physical_ids("still")["Child1"]
    before = cloud.list_stack_events(child)
    assert cloud.update("still", parent, Size="2") == "UPDATE_COMPLETE"
    assert cloud.list_stack_events(child) == before
    assert ("Child1", "UPDATE_IN_PROGRESS") not in cloud.list_resource_statuses("still")


def test_failing_child_deletion_is_tried_three_times_then_abandoned(
    cloud: StackClient, parent: str, marker: Path
) -> None:
    marker.touch()
    cloud.create("clings", parent, Size="2", Marker=str(marker))
    child = cloud.playground.get_physical_ids("clings")["Child2"]
    assert cloud.update("clings", parent, Size="1", Marker=str(marker)) == "UPDATE_COMPLETE"
    assert (
        list_request_sequence(cloud, "clings")[6:]
        == ["Delete Child2.Second", "Delete Child2.First"] + ["Delete Child2.Second"] * 2
    )
    assert cloud.playground.get_stack_status(child) == "DELETE_FAILED"
    assert "Child2" not in cloud.playground.get_physical_ids("clings")


def test_failed_child_deletion_leaves_the_parent_in_delete_failed(
    cloud: StackClient, parent: str, marker: Path
) -> None:
    marker.touch()
    cloud.create("remains", parent, Size="2", Marker=str(marker))
    assert cloud.delete("remains") == "DELETE_FAILED"
    assert set(cloud.playground.get_physical_ids("remains")) == {"Child2", "Child2/Second"}
    assert cloud.playground.get_failure_reason("remains") == "the marker is there"
    marker.unlink()
    assert cloud.delete("remains") == "DELETE_COMPLETE"


def test_nested_stack_names_have_a_random_suffix_of_varying_length(cloud: StackClient) -> None:
    """The suffix has 6 to 13 letters. A program that finds nested stacks by name must accept all these lengths."""
    url = cloud.upload_template(
        "empty.yaml", "Resources: {Handle: {Type: AWS::CloudFormation::WaitConditionHandle}}"
    )
    child = f"{{Type: AWS::CloudFormation::Stack, Properties: {{TemplateURL: '{url}'}}}}"
    template = "\n".join(["Resources:", *(f"  Child{number}: {child}" for number in range(12))])
    assert cloud.create("named", template) == "CREATE_COMPLETE"
    created = cloud.playground.get_physical_ids("named")
    suffixes = [created[f"Child{number}"].split("/")[1].rpartition("-")[2] for number in range(12)]
    assert all(6 <= len(suffix) <= 13 for suffix in suffixes)
    assert len(set(map(len, suffixes))) > 1


def test_a_role_in_a_stack_with_a_long_name_keeps_its_logical_id_between_hyphens(cloud: StackClient) -> None:
    template = """
Resources:
  MaintenanceRole:
    Type: AWS::IAM::Role
    Properties: {AssumeRolePolicyDocument: {Version: '2012-10-17', Statement: []}}
"""
    for name in ("short", "vpc-Etcd-740984BQV3MZZ-Watch-XXKH4R", "a" * 100):
        assert cloud.create(name, template) == "CREATE_COMPLETE"
        role = cloud.playground.get_physical_ids(name)["MaintenanceRole"]
        assert re.fullmatch(rf"{name[:34]}-MaintenanceRole-[0-9A-F]{{13}}", role), role
        assert len(role) <= 64
        cloud.delete(name)
