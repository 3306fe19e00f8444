"""Test that the playground's CloudFormation behaves like the real one, using stacks without machines."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.exceptions import ClientError

from playground.client.account import to_api_parameters
from playground.host.waiting import wait_until
from tests.playground.stack_client import StackClient

pytestmark = [pytest.mark.long, pytest.mark.stack]

TEMPLATE_HEADER = """
Parameters:
  Provider: {Type: String}
  Value: {Type: String, Default: a}
  Fails: {Type: String, Default: ''}
  Identity: {Type: String, Default: ''}
  Marker: {Type: String, Default: ''}
  More: {Type: String, Default: 'no'}
Conditions:
  More: !Equals [!Ref More, 'yes']
Resources:
"""

SLOW_PROPERTIES = "CreateSeconds: 0.5, DeleteSeconds: 0.5"


def build_custom_resource(
    logical_id: str, properties: str = "", depends_on: str = "", condition: str = ""
) -> str:
    """Return the YAML of a custom resource that the test provider handles."""
    lines = [f"  {logical_id}:", "    Type: Custom::Test"]
    lines += [f"    DependsOn: {depends_on}"] if depends_on else []
    lines += [f"    Condition: {condition}"] if condition else []
    lines += [
        f"    Properties: {{ServiceToken: !Ref Provider, ServiceTimeout: 20{', ' + properties if properties else ''}}}",
        "",
    ]
    return "\n".join(lines)


def test_independent_resources_are_created_and_deleted_in_parallel(cloud: StackClient) -> None:
    template = (
        TEMPLATE_HEADER
        + build_custom_resource("A", SLOW_PROPERTIES)
        + build_custom_resource("B", SLOW_PROPERTIES)
        + build_custom_resource("C", depends_on="[A, B]")
    )
    assert cloud.create("parallel", template) == "CREATE_COMPLETE"
    assert cloud.delete("parallel") == "DELETE_COMPLETE"
    records = [
        r for r in cloud.playground.journal.read_records() if r.get("stack") == "parallel" and "logical" in r
    ]
    order = [(r["kind"], r["request"], r["logical"]) for r in records]
    assert {o[2] for o in order[:2]} == {"A", "B"}
    assert [o[0] for o in order[:4]] == ["event", "event", "answer", "answer"]
    assert order[4:8] == [
        ("event", "Create", "C"),
        ("answer", "Create", "C"),
        ("event", "Delete", "C"),
        ("answer", "Delete", "C"),
    ]
    assert [o[0] for o in order[8:]] == ["event", "event", "answer", "answer"]


def test_status_is_delete_in_progress_as_soon_as_delete_stack_returns(cloud: StackClient) -> None:
    """Otherwise, `sam delete` would mistake the previous status for the end of the deletion."""
    cloud.create("shown", TEMPLATE_HEADER + build_custom_resource("A", SLOW_PROPERTIES))
    stack_id = cloud.playground.get_stack_id("shown")
    cloud.cloudformation.delete_stack(StackName="shown")
    assert cloud.playground.get_stack_status("shown") == "DELETE_IN_PROGRESS"
    assert cloud.playground.wait_for_stack_operation(stack_id) == "DELETE_COMPLETE"


def test_failed_create_is_deleted_with_the_physical_id_from_its_response(cloud: StackClient) -> None:
    template = (
        TEMPLATE_HEADER
        + build_custom_resource("A")
        + build_custom_resource("B", "Identity: mine, CreateFails: no luck", depends_on="A")
    )
    assert cloud.create("failed", template) == "ROLLBACK_COMPLETE"
    assert cloud.list_requests("failed") == [
        ("Create", "A", None),
        ("Create", "B", None),
        ("Delete", "B", "mine"),
        ("Delete", "A", "id-A"),
    ]
    assert cloud.playground.get_failure_reason("failed") == "no luck"
    assert cloud.list_stack_statuses("failed") == [
        "CREATE_IN_PROGRESS",
        "ROLLBACK_IN_PROGRESS",
        "ROLLBACK_COMPLETE",
    ]
    assert "The following resource(s) failed to create: [B]." in str(cloud.list_stack_events("failed"))


def test_timed_out_create_is_deleted_with_a_generated_physical_id(cloud: StackClient) -> None:
    template = TEMPLATE_HEADER + build_custom_resource("A", "Silent: Create").replace(
        "ServiceTimeout: 20", "ServiceTimeout: 1"
    )
    assert cloud.create("silent", template) == "ROLLBACK_COMPLETE"
    (_, (request, _, physical)) = cloud.list_requests("silent")
    assert request == "Delete"
    assert physical
    assert physical.startswith("silent-A-")
    assert [response["status"] for response in cloud.list_responses("silent")] == ["TIMEOUT", "SUCCESS"]


def test_creation_in_progress_is_cancelled_and_deleted_if_another_fails(cloud: StackClient) -> None:
    template = (
        TEMPLATE_HEADER
        + build_custom_resource("Slow", "CreateSeconds: 3")
        + build_custom_resource("Fast", "CreateFails: broken")
    )
    assert cloud.create("cancelled", template) == "ROLLBACK_COMPLETE"
    assert cloud.list_responses("cancelled")[1]["reason"] == "Resource creation cancelled"
    assert {(r, logical) for r, logical, _ in cloud.list_requests("cancelled")[2:]} == {
        ("Delete", "Slow"),
        ("Delete", "Fast"),
    }
    assert cloud.playground.get_failure_reason("cancelled") == "broken"


def test_response_over_4096_bytes_fails(cloud: StackClient) -> None:
    assert (
        cloud.create("long", TEMPLATE_HEADER + build_custom_resource("A", "CreateBytes: 5000"))
        == "ROLLBACK_COMPLETE"
    )
    assert cloud.playground.get_failure_reason("long") == "Response object is too long."


def test_response_without_physical_id_fails_and_hides_its_reason(cloud: StackClient) -> None:
    """See https://github.com/aws-cloudformation/custom-resource-helper/issues/67."""
    template = TEMPLATE_HEADER + build_custom_resource("A", "Anonymous: 'yes', CreateFails: no luck")
    assert cloud.create("anonymous", template) == "ROLLBACK_COMPLETE"
    assert cloud.playground.get_failure_reason("anonymous") == "Invalid PhysicalResourceId"


def test_condition_evaluates_nested_intrinsic_functions(cloud: StackClient) -> None:
    second = "!Select [1, !Split [',', !Join [',', [!Ref Value, !Ref Value]]]]"
    head = TEMPLATE_HEADER.replace("Conditions:", f"Conditions:\n  Second: !Equals [{second}, b]")
    template = head + build_custom_resource("A") + build_custom_resource("B", condition="Second")
    assert cloud.create("compared", template, Value="b") == "CREATE_COMPLETE"
    assert cloud.update("compared", template, Value="b,a") == "UPDATE_COMPLETE"
    assert [(request, logical) for request, logical, _ in cloud.list_requests("compared")][-1] == (
        "Delete",
        "B",
    )


def test_an_update_touches_only_what_changed(cloud: StackClient) -> None:
    template = (
        TEMPLATE_HEADER
        + build_custom_resource("A", "Value: !Ref Value")
        + build_custom_resource("B", "Other: !GetAtt A.Value")
        + build_custom_resource("C")
    )
    cloud.create("touch", template)
    assert cloud.update("touch", template, Value="b") == "UPDATE_COMPLETE"
    assert cloud.list_requests("touch")[3:] == [("Update", "A", "id-A"), ("Update", "B", "id-B")]
    assert cloud.list_stack_statuses("touch")[1:] == [
        "CREATE_COMPLETE",
        "UPDATE_IN_PROGRESS",
        "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS",
        "UPDATE_COMPLETE",
    ]


def test_changed_physical_id_deletes_the_old_resource_during_cleanup(cloud: StackClient) -> None:
    template = (
        TEMPLATE_HEADER
        + build_custom_resource("A", "Identity: !Ref Identity, Value: !Ref Value")
        + build_custom_resource("B", "Other: !Ref A")
    )
    cloud.create("replaced", template, Identity="one")
    assert cloud.update("replaced", template, Identity="two") == "UPDATE_COMPLETE"
    assert cloud.list_requests("replaced")[2:] == [
        ("Update", "A", "one"),
        ("Update", "B", "id-B"),
        ("Delete", "A", "one"),
    ]
    assert cloud.playground.get_physical_ids("replaced")["A"] == "two"
    events = cloud.list_resource_statuses("replaced")
    assert events[-4:] == [
        ("replaced", "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS"),
        ("A", "DELETE_IN_PROGRESS"),
        ("A", "DELETE_COMPLETE"),
        ("replaced", "UPDATE_COMPLETE"),
    ]


def test_a_failed_update_sends_the_old_properties_and_deletes_the_new_resources(cloud: StackClient) -> None:
    template = (
        TEMPLATE_HEADER
        + build_custom_resource("A", "Value: !Ref Value")
        + build_custom_resource("B", "Identity: !Ref Identity", depends_on="A")
        + build_custom_resource("New", "B: !Ref B", condition="More")
        + build_custom_resource(
            "C", "N: !If [More, !Ref New, !Ref B], Value: !Ref Value, UpdateFails: !Ref Fails"
        )
    )
    cloud.create("undone", template, Identity="one")
    status = cloud.update("undone", template, Identity="two", Value="b", More="yes", Fails="no way")
    assert status == "UPDATE_ROLLBACK_COMPLETE"
    assert cloud.list_requests("undone")[3:] == [
        ("Update", "A", "id-A"),
        ("Update", "B", "one"),
        ("Create", "New", None),
        ("Update", "C", "id-C"),
        ("Update", "A", "id-A"),
        ("Update", "C", "id-C"),
        ("Delete", "New", "id-New"),
        ("Delete", "B", "two"),
    ]
    assert cloud.playground.get_physical_ids("undone") == {"A": "id-A", "B": "one", "C": "id-C"}
    assert cloud.playground.get_failure_reason("undone") == "no way"
    assert cloud.list_stack_statuses("undone")[-4:] == [
        "UPDATE_IN_PROGRESS",
        "UPDATE_ROLLBACK_IN_PROGRESS",
        "UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS",
        "UPDATE_ROLLBACK_COMPLETE",
    ]
    last = [
        r
        for r in cloud.playground.journal.read_records()
        if r["kind"] == "event" and r["stack"] == "undone" and r["logical"] == "A"
    ]
    assert last[-1]["properties"]["Value"] == "a"


def test_new_physical_id_from_failed_update_is_deleted(cloud: StackClient) -> None:
    template = TEMPLATE_HEADER + build_custom_resource(
        "A", "Identity: !Ref Identity, UpdateFails: !Ref Fails"
    )
    cloud.create("half", template, Identity="one")
    assert cloud.update("half", template, Identity="two", Fails="half way") == "UPDATE_ROLLBACK_COMPLETE"
    assert cloud.list_requests("half")[1:] == [
        ("Update", "A", "one"),
        ("Update", "A", "one"),
        ("Delete", "A", "two"),
    ]
    assert cloud.playground.get_physical_ids("half") == {"A": "one"}


def test_a_replaced_resource_that_is_retained_stays(cloud: StackClient) -> None:
    retained = build_custom_resource("A", "Identity: !Ref Identity").replace(
        "Custom::Test", "Custom::Test\n    UpdateReplacePolicy: Retain"
    )
    cloud.create("kept", TEMPLATE_HEADER + retained, Identity="one")
    assert cloud.update("kept", TEMPLATE_HEADER + retained, Identity="two") == "UPDATE_COMPLETE"
    assert [request for request, _, _ in cloud.list_requests("kept")] == ["Create", "Update"]
    assert ("A", "DELETE_SKIPPED") in cloud.list_resource_statuses("kept")


def test_a_failed_delete_in_the_clean_up_is_tried_three_times_then_dropped(
    cloud: StackClient, marker: Path
) -> None:
    marker.touch()
    keep = build_custom_resource("Below", condition="More") + build_custom_resource(
        "Top", f"DeleteFailsWhile: {marker}, B: !Ref Below", condition="More"
    )
    template = TEMPLATE_HEADER + build_custom_resource("A") + keep
    cloud.create("dropped", template, More="yes")
    assert cloud.update("dropped", template, More="no") == "UPDATE_COMPLETE"
    assert cloud.list_requests("dropped")[3:] == [("Delete", "Top", "id-Top")] * 3 + [
        ("Delete", "Below", "id-Below")
    ]
    assert cloud.playground.get_physical_ids("dropped") == {"A": "id-A"}
    assert cloud.list_resource_statuses("dropped").count(("Top", "DELETE_FAILED")) == 3


def test_failed_resource_deletion_blocks_no_other_and_can_be_retried(
    cloud: StackClient, marker: Path
) -> None:
    marker.touch()
    template = (
        TEMPLATE_HEADER
        + build_custom_resource("Below")
        + build_custom_resource("Top", f"DeleteFailsWhile: {marker}, B: !Ref Below")
    )
    cloud.create("stubborn", template)
    assert cloud.delete("stubborn") == "DELETE_FAILED"
    assert cloud.playground.get_physical_ids("stubborn") == {"Top": "id-Top"}
    assert cloud.playground.get_failure_reason("stubborn") == "the marker is there"
    marker.unlink()
    assert cloud.delete("stubborn") == "DELETE_COMPLETE"
    assert [r for r, _, _ in cloud.list_requests("stubborn")] == [
        "Create",
        "Create",
        "Delete",
        "Delete",
        "Delete",
    ]


def test_a_rollback_that_is_stuck_can_be_continued(cloud: StackClient) -> None:
    template = TEMPLATE_HEADER + build_custom_resource("A", "Value: !Ref Value, UpdateFails: !Ref Fails")
    cloud.create("stuck", template, Fails="always")
    assert cloud.update("stuck", template, Fails="always", Value="b") == "UPDATE_ROLLBACK_FAILED"
    cloud.cloudformation.continue_update_rollback(StackName="stuck", ResourcesToSkip=["A"])
    assert cloud.playground.wait_for_stack_operation("stuck") == "UPDATE_ROLLBACK_COMPLETE"


def test_retained_resource_is_not_deleted(cloud: StackClient) -> None:
    template = TEMPLATE_HEADER + build_custom_resource("A").replace(
        "Type: Custom::Test", "Type: Custom::Test\n    DeletionPolicy: Retain"
    )
    cloud.create("retained", template)
    stack_id = cloud.playground.get_stack_id("retained")
    assert cloud.delete("retained") == "DELETE_COMPLETE"
    assert ("A", "DELETE_SKIPPED") in cloud.list_resource_statuses(stack_id)
    assert [r for r, _, _ in cloud.list_requests("retained")] == ["Create"]


def test_a_stack_can_be_deleted_while_it_is_created(cloud: StackClient) -> None:
    template = (
        TEMPLATE_HEADER
        + build_custom_resource("A")
        + build_custom_resource("B", "CreateSeconds: 10", depends_on="A")
    )
    cloud.cloudformation.create_stack(
        StackName="hasty",
        TemplateBody=template,
        Parameters=to_api_parameters({"Provider": cloud.provider}),
    )
    while ("Create", "B", None) not in cloud.list_requests("hasty"):
        time.sleep(0.05)
    assert cloud.delete("hasty") == "DELETE_COMPLETE"
    assert [(r, logical) for r, logical, _ in cloud.list_requests("hasty")][2:] == [
        ("Delete", "B"),
        ("Delete", "A"),
    ]


def test_an_update_that_is_cancelled_is_rolled_back(cloud: StackClient) -> None:
    template = TEMPLATE_HEADER + build_custom_resource(
        "A", "Value: !Ref Value, UpdateSeconds: !If [Changed, 10, 0]"
    )
    template = template.replace("Resources:", "  Changed: !Equals [!Ref Value, b]\nResources:")
    cloud.create("halted", template)
    cloud.start_update("halted", template, Value="b")
    while ("Update", "A", "id-A") not in cloud.list_requests("halted"):
        time.sleep(0.05)
    cloud.cloudformation.cancel_update_stack(StackName="halted")
    assert cloud.playground.wait_for_stack_operation("halted") == "UPDATE_ROLLBACK_COMPLETE"
    assert [response["status"] for response in cloud.list_responses("halted")] == [
        "SUCCESS",
        "CANCELLED",
        "SUCCESS",
    ]


def test_previous_template_needs_capabilities_and_omitted_parameter_gets_default(
    cloud: StackClient,
) -> None:
    cloud.create(
        "reused",
        f"Transform: AWS::Serverless-2016-10-31{TEMPLATE_HEADER}{build_custom_resource('A')}",
        Value="b",
    )
    stored = [{"ParameterKey": "Provider", "UsePreviousValue": True}]

    def update(**others: Any) -> str:
        cloud.cloudformation.update_stack(StackName="reused", UsePreviousTemplate=True, **others)
        assert cloud.playground.wait_for_stack_operation("reused") == "UPDATE_COMPLETE"
        return cloud.playground.get_stack_parameters("reused")["Value"]

    more = {"ParameterKey": "More", "ParameterValue": "yes"}
    with pytest.raises(
        cloud.cloudformation.exceptions.InsufficientCapabilitiesException, match="AUTO_EXPAND"
    ):
        update(Parameters=[*stored, more])
    acknowledged = ["CAPABILITY_AUTO_EXPAND"]
    previous = {"ParameterKey": "Value", "UsePreviousValue": True}
    assert update(Parameters=[*stored, previous, more], Capabilities=acknowledged) == "b"
    assert update(Parameters=[*stored, more], Capabilities=acknowledged) == "a"


def test_change_set_includes_resources_enabled_by_a_condition(cloud: StackClient) -> None:
    template = TEMPLATE_HEADER + build_custom_resource("A") + build_custom_resource("B", condition="More")
    cloud.create("switched", template)
    changes = cloud.preview_changes("switched", template, More="yes")
    assert [(c["Action"], c["LogicalResourceId"]) for c in changes] == [("Add", "B")]
    assert cloud.preview_changes("switched", template, More="no") == []


def test_printed_and_logged_function_output_goes_to_one_log(cloud: StackClient) -> None:
    cloud.create("printed", TEMPLATE_HEADER + build_custom_resource("Loud"))
    log = (cloud.playground.directory / "logs/function.log").read_text()
    assert "handling Create Loud\n" in log
    assert "logged Loud\n" in log


def test_a_function_gets_the_reference_to_a_secret_and_not_the_secret(cloud: StackClient) -> None:
    cloud.playground.client("secretsmanager").create_secret(Name="engine", SecretString="the secret")
    reference = "{{resolve:secretsmanager:engine}}"
    template = (
        TEMPLATE_HEADER
        + build_custom_resource("A", f"Value: '{reference}'")
        + "Outputs: {Value: {Value: !GetAtt A.Value}}"
    )
    assert cloud.create("secretive", template) == "CREATE_COMPLETE"
    assert cloud.playground.get_outputs("secretive")["Value"] == reference


def test_changing_a_resource_type_fails_the_whole_update(cloud: StackClient) -> None:
    cloud.create("retyped", TEMPLATE_HEADER + build_custom_resource("A") + build_custom_resource("B"))
    before, requests = cloud.playground.get_physical_ids("retyped"), cloud.list_requests("retyped")
    other = build_custom_resource("A").replace("Custom::Test", "Custom::Other") + build_custom_resource(
        "B", "Value: new"
    )
    assert cloud.update("retyped", TEMPLATE_HEADER + other) == "UPDATE_ROLLBACK_COMPLETE"
    output = str(cloud.list_stack_events("retyped"))
    assert "Update of resource type is not permitted. " in output
    assert "resources: [A]" in output
    assert (cloud.playground.get_physical_ids("retyped"), cloud.list_requests("retyped")) == (
        before,
        requests,
    )


def test_a_stack_whose_creation_was_rolled_back_can_only_be_deleted(cloud: StackClient) -> None:
    template = TEMPLATE_HEADER + build_custom_resource("A", "CreateFails: !Ref Fails")
    assert cloud.create("stillborn", template, Fails="no luck") == "ROLLBACK_COMPLETE"
    with pytest.raises(cloud.cloudformation.exceptions.ClientError, match="ROLLBACK_COMPLETE state"):
        cloud.start_update("stillborn", template)
    with pytest.raises(cloud.cloudformation.exceptions.ClientError, match="ROLLBACK_COMPLETE state"):
        cloud.preview_changes("stillborn", template)


def test_stack_refuses_updates_during_an_update_and_its_cleanup(cloud: StackClient, tmp_path: Path) -> None:
    """Two concurrent deployments cannot both succeed."""
    updating, cleaning_up = tmp_path / "updating", tmp_path / "cleaning-up"
    updating.touch()
    cleaning_up.touch()
    retained, removed = (
        build_custom_resource("A", f"Value: !Ref Value, UpdateWaitsWhile: '{updating}'"),
        build_custom_resource("B", f"DeleteWaitsWhile: '{cleaning_up}'"),
    )
    assert cloud.create("busy", TEMPLATE_HEADER + retained + removed) == "CREATE_COMPLETE"
    other_change_set = cloud.cloudformation.create_change_set(
        StackName="busy",
        ChangeSetName="other",
        UsePreviousTemplate=True,
        Parameters=to_api_parameters({"Provider": cloud.provider, "Value": "c"}),
    )["Id"]
    cloud.start_update("busy", TEMPLATE_HEADER + retained, Value="b")
    markers = {"UPDATE_IN_PROGRESS": updating, "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS": cleaning_up}
    for status, marker in markers.items():
        wait_until(lambda status=status: cloud.playground.get_stack_status("busy") == status, status)  # type: ignore[misc]
        with pytest.raises(ClientError, match=f"{status} state"):
            cloud.preview_changes("busy", TEMPLATE_HEADER + retained, Value="c")
        with pytest.raises(ClientError, match=f"{status} state"):
            cloud.cloudformation.execute_change_set(ChangeSetName=other_change_set)
        marker.unlink()
    assert cloud.playground.wait_for_stack_operation("busy") == "UPDATE_COMPLETE"
    with pytest.raises(ClientError, match="OBSOLETE"):
        cloud.cloudformation.execute_change_set(ChangeSetName=other_change_set)
    cloud.cloudformation.delete_change_set(ChangeSetName=other_change_set)
    with pytest.raises(cloud.cloudformation.exceptions.ChangeSetNotFoundException):
        cloud.cloudformation.execute_change_set(ChangeSetName=other_change_set)


def test_a_stack_whose_rollback_failed_can_only_be_deleted(cloud: StackClient, tmp_path: Path) -> None:
    marker = tmp_path / "undeletable"
    marker.touch()
    template = (
        TEMPLATE_HEADER
        + build_custom_resource("A", f"DeleteFailsWhile: {marker}")
        + build_custom_resource("B", "CreateFails: no luck", "A")
    )
    assert cloud.create("undeletable", template) == "ROLLBACK_FAILED"
    with pytest.raises(ClientError, match="ROLLBACK_FAILED state"):
        cloud.preview_changes("undeletable", TEMPLATE_HEADER + build_custom_resource("A"))
    marker.unlink()
    assert cloud.delete("undeletable") == "DELETE_COMPLETE"


NAMED_FUNCTION_RESOURCE = """  Named:
    Type: AWS::Lambda::Function
    Properties:
      FunctionName: !Sub '${AWS::StackName}-etcd-resize'
      Handler: index.handler
      Role: arn:aws:iam::000000000000:role/any
      Runtime: python3.13
      Code: {ZipFile: 'def handler(event, context): return 1'}
"""


def test_the_name_of_a_function_has_at_most_64_characters(cloud: StackClient) -> None:
    assert cloud.create("s" * 53, TEMPLATE_HEADER + NAMED_FUNCTION_RESOURCE) == "ROLLBACK_COMPLETE"
    assert "length less than or equal to 64" in cloud.playground.get_failure_reason("s" * 53)
    assert cloud.create("s" * 52, TEMPLATE_HEADER + NAMED_FUNCTION_RESOURCE) == "CREATE_COMPLETE"


def test_the_process_of_a_function_ends_with_its_stack(cloud: StackClient) -> None:
    function = """
  Function:
    Type: AWS::Lambda::Function
    Properties:
      FunctionName: ending
      Runtime: python3.13
      Handler: index.handler
      Role: arn:aws:iam::000000000000:role/any
      Code: {ZipFile: "import os\\nhandler = lambda *_: os.getpid()"}
"""
    assert cloud.create("ending", TEMPLATE_HEADER + function) == "CREATE_COMPLETE"
    response = cloud.playground.client("lambda").invoke(FunctionName="ending")
    process = Path(f"/proc/{json.load(response['Payload'])}")
    assert process.exists()
    cloud.playground.client("cloudformation").delete_stack(StackName="ending")
    wait_until(lambda: not process.exists(), "its process has ended")


def test_two_functions_cannot_have_the_same_name(cloud: StackClient) -> None:
    assert cloud.create("first-etcd", TEMPLATE_HEADER + NAMED_FUNCTION_RESOURCE) == "CREATE_COMPLETE"
    conflicting_template = TEMPLATE_HEADER + NAMED_FUNCTION_RESOURCE.replace(
        "}-etcd-resize", "}-etcd-etcd-resize"
    )
    assert cloud.create("first", conflicting_template) == "ROLLBACK_COMPLETE"
    assert "already exist: first-etcd-etcd-resize" in cloud.playground.get_failure_reason("first")


def test_the_description_of_a_key_changes_only_if_the_policy_of_the_key_allows_it(cloud: StackClient) -> None:
    """CloudFormation changes the description before the policy, also in a rollback."""

    def build_key_resource(*actions: str) -> str:
        return f"""  Key:
    Type: AWS::KMS::Key
    Properties:
      Description: !Ref Value
      KeyPolicy:
        Statement:
          - Effect: Allow
            Principal: {{AWS: !Sub 'arn:aws:iam::${{AWS::AccountId}}:root'}}
            Action: [{", ".join(("kms:PutKeyPolicy", *actions))}]
            Resource: '*'
"""

    allowed = "kms:UpdateKeyDescription"
    assert cloud.create("key", TEMPLATE_HEADER + build_key_resource()) == "CREATE_COMPLETE"
    assert cloud.update("key", TEMPLATE_HEADER + build_key_resource(allowed)) == "UPDATE_COMPLETE"
    assert cloud.update("key", TEMPLATE_HEADER + build_key_resource(), Value="b") == "UPDATE_COMPLETE"
    assert (
        cloud.update("key", TEMPLATE_HEADER + build_key_resource(allowed), Value="c")
        == "UPDATE_ROLLBACK_FAILED"
    )
    assert f"is not authorized to perform: {allowed}" in cloud.playground.get_failure_reason("key")


def test_a_security_group_is_deleted_only_if_lambda_still_has_the_role_of_its_functions(
    cloud: StackClient,
) -> None:
    def build_vpc_function_resources(depends_on: str) -> str:
        return f"""  Role:
    Type: AWS::IAM::Role
    Properties: {{AssumeRolePolicyDocument: {{Statement: []}}}}
  Group:
    Type: AWS::EC2::SecurityGroup
    {depends_on}
    Properties: {{GroupDescription: of the function, VpcId: {cloud.playground.vpc_id}}}
  Function:
    Type: AWS::Lambda::Function
    Properties:
      Handler: index.handler
      Role: !GetAtt Role.Arn
      Runtime: python3.13
      Code: {{ZipFile: 'def handler(event, context): return 1'}}
      VpcConfig: {{SubnetIds: [{cloud.playground.subnet_ids[0]}], SecurityGroupIds: [!Ref Group]}}
"""

    assert cloud.create("early", TEMPLATE_HEADER + build_vpc_function_resources("")) == "CREATE_COMPLETE"
    assert cloud.delete("early") == "DELETE_FAILED"
    assert "has a dependent object" in cloud.playground.get_failure_reason("early")
    assert cloud.delete("early") == "DELETE_COMPLETE", "somebody has deleted the interfaces"
    assert (
        cloud.create("after", TEMPLATE_HEADER + build_vpc_function_resources("DependsOn: Role"))
        == "CREATE_COMPLETE"
    )
    assert cloud.delete("after") == "DELETE_COMPLETE"


def test_why_reports_early_validation_failures(cloud: StackClient) -> None:
    cloud.s3.create_bucket(Bucket="taken")
    bucket = "  Bucket: {Type: AWS::S3::Bucket, Properties: {BucketName: taken}}\n"
    assert (
        cloud.create("refused", TEMPLATE_HEADER + build_custom_resource("A") + bucket) == "ROLLBACK_COMPLETE"
    )
    assert cloud.list_requests("refused") == []
    assert cloud.create("fine", TEMPLATE_HEADER + build_custom_resource("A")) == "CREATE_COMPLETE"

    def run_why(stack: str) -> str:
        output = cloud.playground.run_command("etcd-resize", "--stack", stack, "why", timeout=120).stdout
        return " ".join(output.split())

    assert "Resource of type 'AWS::S3::Bucket' with identifier 'taken' already exists." in run_why("refused")
    assert "already exists" not in run_why("fine")


def test_route_table_accepts_only_one_endpoint_per_service(cloud: StackClient) -> None:
    endpoint = f"""  Endpoint:
    Type: AWS::EC2::VPCEndpoint
    Properties:
      VpcId: {cloud.playground.vpc_id}
      ServiceName: com.amazonaws.us-east-1.s3
      RouteTableIds: [{cloud.playground.route_table_id}]
"""
    assert cloud.create("second-way", TEMPLATE_HEADER + endpoint) == "ROLLBACK_COMPLETE"
    assert "already has a route with destination-prefix-list-id" in cloud.playground.get_failure_reason(
        "second-way"
    )


def test_a_function_that_was_idle_for_weeks_fails_once_unless_it_has_a_schedule(cloud: StackClient) -> None:
    control_file = cloud.playground.control_dir / "idle"
    schedule = f"""  Daily:
    Type: AWS::Events::Rule
    Properties:
      ScheduleExpression: rate(1 day)
      Targets: [{{Id: awake, Arn: '{cloud.provider}'}}]
"""
    assert cloud.create("idle", TEMPLATE_HEADER + build_custom_resource("A")) == "CREATE_COMPLETE"
    control_file.touch()
    assert (
        cloud.update("idle", TEMPLATE_HEADER + build_custom_resource("A", "Value: b"))
        == "UPDATE_ROLLBACK_COMPLETE"
    )
    assert "Inactive" in cloud.playground.get_failure_reason("idle")
    assert (
        cloud.update("idle", TEMPLATE_HEADER + build_custom_resource("A", "Value: b") + schedule)
        == "UPDATE_COMPLETE"
    )
    control_file.touch()
    assert (
        cloud.update("idle", TEMPLATE_HEADER + build_custom_resource("A", "Value: c") + schedule)
        == "UPDATE_COMPLETE"
    )
    control_file.unlink()
    cloud.delete("idle")


def test_a_stack_keeps_its_service_role_and_shows_it(cloud: StackClient) -> None:
    """An update can also set the role, but only if CloudFormation can assume it."""
    iam, template = (
        cloud.playground.client("iam"),
        TEMPLATE_HEADER + build_custom_resource("A", "Value: !Ref Value"),
    )
    roles = {}
    for service in ("cloudformation", "ec2"):
        trusted = {"Service": f"{service}.amazonaws.com"}
        statement = {"Effect": "Allow", "Principal": trusted, "Action": "sts:AssumeRole"}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        roles[service] = iam.create_role(RoleName=service, AssumeRolePolicyDocument=policy)["Role"]["Arn"]
    tags = [{"Key": "team", "Value": '<&"'}]  # ministack's own response would be malformed XML.
    iam.tag_role(RoleName="ec2", Tags=tags)
    assert iam.get_role(RoleName="ec2")["Role"]["Tags"] == iam.list_role_tags(RoleName="ec2")["Tags"] == tags
    assert cloud.create("roled", template) == "CREATE_COMPLETE"
    assert "RoleARN" not in (cloud.playground.describe_stack("roled") or {})

    def update(**arguments: object) -> None:
        parameters = [{"ParameterKey": "Provider", "UsePreviousValue": True}]
        cloud.cloudformation.update_stack(
            StackName="roled", UsePreviousTemplate=True, **{"Parameters": parameters, **arguments}
        )
        assert cloud.playground.wait_for_stack_operation("roled") == "UPDATE_COMPLETE"

    changed = [
        {"ParameterKey": "Provider", "UsePreviousValue": True},
        {"ParameterKey": "Value", "ParameterValue": "b"},
    ]
    with pytest.raises(ClientError, match="invalid or cannot be assumed"):
        update(Parameters=changed, RoleARN=roles["ec2"])
    with pytest.raises(ClientError, match="No updates are to be performed"):
        update(RoleARN=roles["cloudformation"])
    assert "RoleARN" not in (cloud.playground.describe_stack("roled") or {})
    update(Parameters=changed, RoleARN=roles["cloudformation"])
    update()
    assert (cloud.playground.describe_stack("roled") or {})["RoleARN"] == roles["cloudformation"]
    assert cloud.delete("roled") == "DELETE_COMPLETE"


def _create_expiring_client(cloud: StackClient, seconds: float) -> Any:
    """Create a CloudFormation client whose session expires after this many seconds."""
    credentials = {"aws_access_key_id": "playground", "aws_secret_access_key": "playground"}
    return boto3.client(
        "cloudformation",
        region_name="us-east-1",
        endpoint_url=cloud.playground.endpoint,
        verify=str(cloud.playground.certificate_path),
        aws_session_token=f"until-{time.time() + seconds:.0f}",
        **credentials,
    )


def test_change_without_service_role_fails_when_the_callers_session_expires(cloud: StackClient) -> None:
    """The rollback uses the same session, so it also fails."""
    template = (
        TEMPLATE_HEADER
        + build_custom_resource("A", "CreateSeconds: 3")
        + build_custom_resource("B", depends_on="A")
    )
    parameters = to_api_parameters({"Provider": cloud.provider})
    with pytest.raises(ClientError, match="security token included in the request is expired"):
        _create_expiring_client(cloud, -60).create_stack(
            StackName="expired", TemplateBody=template, Parameters=parameters
        )
    _create_expiring_client(cloud, 2).create_stack(
        StackName="expired", TemplateBody=template, Parameters=parameters
    )
    assert cloud.playground.wait_for_stack_operation("expired") == "ROLLBACK_FAILED"
    assert "The security token included in the request is expired" in cloud.playground.get_failure_reason(
        "expired"
    )
    assert cloud.delete("expired") == "DELETE_COMPLETE"
    role = cloud.playground.create_admin_role_for_cloudformation("renewed")
    _create_expiring_client(cloud, 2).create_stack(
        StackName="expired", TemplateBody=template, Parameters=parameters, RoleARN=role
    )
    assert cloud.playground.wait_for_stack_operation("expired") == "CREATE_COMPLETE"
    assert cloud.delete("expired") == "DELETE_COMPLETE"


def test_a_service_role_without_a_permission_makes_the_resource_fail(cloud: StackClient) -> None:
    template = "Resources:\n  Log: {Type: AWS::Logs::LogGroup, Properties: {LogGroupName: /lacking}}\n"
    iam, role = (
        cloud.playground.client("iam"),
        cloud.playground.create_admin_role_for_cloudformation("lacking"),
    )
    denied = {"Effect": "Deny", "Action": "logs:PutRetentionPolicy", "Resource": "*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [denied]})
    iam.put_role_policy(RoleName="lacking", PolicyName="less", PolicyDocument=policy)
    cloud.cloudformation.create_stack(StackName="lacking", TemplateBody=template, RoleARN=role)
    assert cloud.playground.wait_for_stack_operation("lacking") == "ROLLBACK_COMPLETE"
    assert (
        "is not authorized to perform: logs:PutRetentionPolicy on resource:"
        in cloud.playground.get_failure_reason("lacking")
    )
    cloud.delete("lacking")

    iam.delete_role_policy(RoleName="lacking", PolicyName="less")
    allowed = {"Effect": "Allow", "NotAction": "logs:PutRetentionPolicy", "Resource": "*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [allowed]})
    boundary = iam.create_policy(PolicyName="lacking", PolicyDocument=policy)["Policy"]["Arn"]
    iam.put_role_permissions_boundary(RoleName="lacking", PermissionsBoundary=boundary)
    cloud.cloudformation.create_stack(StackName="lacking", TemplateBody=template, RoleARN=role)
    assert cloud.playground.wait_for_stack_operation("lacking") == "ROLLBACK_COMPLETE"
    assert "no permissions boundary allows" in cloud.playground.get_failure_reason("lacking")
    cloud.delete("lacking")


@pytest.mark.parametrize(
    ("size", "reason"),
    [
        (6_200, "Cannot exceed quota for PolicySize: 6144"),
        (10_300, "Maximum policy size of 10240 bytes exceeded"),
    ],
)
def test_policy_over_the_quota_of_iam_is_refused(cloud: StackClient, size: int, reason: str) -> None:
    statement = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{'a' * size}"}
    document = {"Version": "2012-10-17", "Statement": [statement]}
    trusted = {
        "Effect": "Allow",
        "Principal": {"Service": "lambda.amazonaws.com"},
        "Action": "sts:AssumeRole",
    }
    role = {
        "AssumeRolePolicyDocument": {"Version": "2012-10-17", "Statement": [trusted]},
        "Policies": [{"PolicyName": "large", "PolicyDocument": document}],
    }
    resources = {"Role": {"Type": "AWS::IAM::Role", "Properties": role}}
    if "PolicySize" in reason:  # This size is within the limit for inline policies.
        managed = {"Type": "AWS::IAM::ManagedPolicy", "Properties": {"PolicyDocument": document}}
        resources["Policy"] = {**managed, "DependsOn": "Role"}
    stack = f"size-{size}"
    assert cloud.create(stack, json.dumps({"Resources": resources})) == "ROLLBACK_COMPLETE"
    assert reason in cloud.playground.get_failure_reason(stack)
    cloud.delete(stack)


def test_retries_of_a_function_need_a_permission_for_the_qualified_arn(cloud: StackClient) -> None:
    """https://github.com/aws/aws-cdk/issues/19273."""
    name = cloud.provider.rpartition(":")[2]
    template = f"""
Resources:
  Retries: {{Type: AWS::Lambda::EventInvokeConfig, Properties: {{FunctionName: {name}, Qualifier: $LATEST}}}}
"""
    assert _fails_without_permission(
        cloud, template, "lambda:PutFunctionEventInvokeConfig", f"arn:*:{name}:$LATEST"
    )


def test_security_group_rule_has_no_stack_tag(cloud: StackClient) -> None:
    """A security group that the user has created has no stack tag either."""
    group = cloud.playground.client("ec2").create_security_group(GroupName="user", Description="user")[
        "GroupId"
    ]
    template = f"""
Resources:
  Rule:
    Type: AWS::EC2::SecurityGroupIngress
    Properties: {{GroupId: {group}, IpProtocol: tcp, FromPort: 1, ToPort: 1, CidrIp: 10.0.0.0/8}}
"""
    no_tag = {"Null": {"aws:ResourceTag/aws:cloudformation:stack-id": "true"}}
    assert _fails_without_permission(cloud, template, "ec2:RevokeSecurityGroupIngress", "*", no_tag)


def test_aws_specific_parameter_type_needs_a_permission(cloud: StackClient) -> None:
    template = """
Parameters:
  Image: {Type: 'AWS::SSM::Parameter::Value<AWS::EC2::Image::Id>', Default: /aws/service/debian/release/13/latest/arm64}
Resources:
  Log: {Type: AWS::Logs::LogGroup}
"""
    assert _fails_without_permission(cloud, template, "ec2:DescribeImages", "*")


@pytest.mark.parametrize(
    ("name", "reason"), [("nested", "S3 error: Access Denied"), ("layer", "GetObject for layer/upload.")]
)
def test_service_role_must_be_allowed_to_read_an_upload(cloud: StackClient, name: str, reason: str) -> None:
    """https://github.com/data-dot-all/dataall/issues/625."""
    s3, role = cloud.playground.client("s3"), cloud.playground.create_admin_role_for_cloudformation(name)
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="upload", Body="Resources: {Log: {Type: AWS::Logs::LogGroup}}")
    denied = {"Effect": "Deny", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{name}/upload"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [denied]})
    cloud.playground.client("iam").put_role_policy(RoleName=name, PolicyName="less", PolicyDocument=policy)
    resource_type, properties = {
        "nested": (
            "AWS::CloudFormation::Stack",
            {"TemplateURL": f"{cloud.playground.endpoint}/{name}/upload"},
        ),
        "layer": ("AWS::Lambda::LayerVersion", {"Content": {"S3Bucket": name, "S3Key": "upload"}}),
    }[name]
    template = json.dumps({"Resources": {"Reader": {"Type": resource_type, "Properties": properties}}})
    cloud.cloudformation.create_stack(StackName=f"reads-{name}", TemplateBody=template, RoleARN=role)
    assert cloud.playground.wait_for_stack_operation(f"reads-{name}") == "ROLLBACK_COMPLETE"
    assert reason in cloud.playground.get_failure_reason(f"reads-{name}")
    cloud.delete(f"reads-{name}")


def _fails_without_permission(
    cloud: StackClient, template: str, action: str, resource: str, condition: Any = None
) -> bool:
    """Return whether creating or deleting the stack fails if its service role is denied this action."""
    name = action.rpartition(":")[2]
    role = cloud.playground.create_admin_role_for_cloudformation(name)
    denied = {"Effect": "Deny", "Action": action, "Resource": resource, "Condition": condition or {}}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [denied]})
    iam = cloud.playground.client("iam")
    iam.put_role_policy(RoleName=name, PolicyName="less", PolicyDocument=policy)
    cloud.cloudformation.create_stack(StackName=name, TemplateBody=template, RoleARN=role)
    if cloud.playground.wait_for_stack_operation(name) == "CREATE_COMPLETE":
        cloud.delete(name)
    reason = cloud.playground.get_failure_reason(name)
    iam.delete_role_policy(RoleName=name, PolicyName="less")
    cloud.delete(name)
    return f"is not authorized to perform: {action} " in reason
