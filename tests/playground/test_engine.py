"""The playground's CloudFormation must behave like that of AWS. These stacks have no machines."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.exceptions import ClientError

from playground.client.account import as_parameters
from playground.host.waiting import wait_until
from tests.playground.client import Cloud

pytestmark = pytest.mark.stack

HEAD = """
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

SLOW = "CreateSeconds: 0.5, DeleteSeconds: 0.5"


def custom(name: str, extra: str = "", after: str = "", condition: str = "") -> str:
    lines = [f"  {name}:", "    Type: Custom::Test"]
    lines += [f"    DependsOn: {after}"] if after else []
    lines += [f"    Condition: {condition}"] if condition else []
    lines += [
        f"    Properties: {{ServiceToken: !Ref Provider, ServiceTimeout: 20{', ' + extra if extra else ''}}}",
        "",
    ]
    return "\n".join(lines)


def test_what_depends_on_nothing_is_created_and_deleted_at_the_same_time(cloud: Cloud) -> None:
    template = HEAD + custom("A", SLOW) + custom("B", SLOW) + custom("C", after="[A, B]")
    assert cloud.create("parallel", template) == "CREATE_COMPLETE"
    assert cloud.delete("parallel") == "DELETE_COMPLETE"
    records = [
        r for r in cloud.playground.journal.records() if r.get("stack") == "parallel" and "logical" in r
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


def test_a_delete_shows_as_soon_as_it_is_answered(cloud: Cloud) -> None:
    """Otherwise, `sam delete` takes the status from before the deletion for its end."""
    cloud.create("shown", HEAD + custom("A", SLOW))
    identity = cloud.playground.identity("shown")
    cloud.api.delete_stack(StackName="shown")
    assert cloud.playground.status("shown") == "DELETE_IN_PROGRESS"
    assert cloud.playground.rest(identity) == "DELETE_COMPLETE"


def test_a_failed_create_gets_a_delete_with_the_id_of_its_answer(cloud: Cloud) -> None:
    template = HEAD + custom("A") + custom("B", "Identity: mine, CreateFails: no luck", after="A")
    assert cloud.create("failed", template) == "ROLLBACK_COMPLETE"
    assert cloud.requests("failed") == [
        ("Create", "A", None),
        ("Create", "B", None),
        ("Delete", "B", "mine"),
        ("Delete", "A", "id-A"),
    ]
    assert cloud.playground.reason("failed") == "no luck"
    assert cloud.statuses("failed") == ["CREATE_IN_PROGRESS", "ROLLBACK_IN_PROGRESS", "ROLLBACK_COMPLETE"]
    assert "The following resource(s) failed to create: [B]." in str(cloud.raw_events("failed"))


def test_a_create_that_is_never_answered_gets_a_delete_with_a_made_up_id(cloud: Cloud) -> None:
    template = HEAD + custom("A", "Silent: Create").replace("ServiceTimeout: 20", "ServiceTimeout: 1")
    assert cloud.create("silent", template) == "ROLLBACK_COMPLETE"
    (_, (request, _, physical)) = cloud.requests("silent")
    assert request == "Delete"
    assert physical
    assert physical.startswith("silent-A-")
    assert [answer["status"] for answer in cloud.answers("silent")] == ["TIMEOUT", "SUCCESS"]


def test_what_is_under_way_when_another_fails_is_cancelled_and_deleted(cloud: Cloud) -> None:
    template = HEAD + custom("Slow", "CreateSeconds: 3") + custom("Fast", "CreateFails: broken")
    assert cloud.create("cancelled", template) == "ROLLBACK_COMPLETE"
    assert cloud.answers("cancelled")[1]["reason"] == "Resource creation cancelled"
    assert {(r, logical) for r, logical, _ in cloud.requests("cancelled")[2:]} == {
        ("Delete", "Slow"),
        ("Delete", "Fast"),
    }
    assert cloud.playground.reason("cancelled") == "broken"


def test_an_answer_over_4096_bytes_fails(cloud: Cloud) -> None:
    assert cloud.create("long", HEAD + custom("A", "CreateBytes: 5000")) == "ROLLBACK_COMPLETE"
    assert cloud.playground.reason("long") == "Response object is too long."


def test_an_answer_without_a_physical_id_fails_and_hides_its_reason(cloud: Cloud) -> None:
    """See https://github.com/aws-cloudformation/custom-resource-helper/issues/67."""
    template = HEAD + custom("A", "Anonymous: 'yes', CreateFails: no luck")
    assert cloud.create("anonymous", template) == "ROLLBACK_COMPLETE"
    assert cloud.playground.reason("anonymous") == "Invalid PhysicalResourceId"


def test_a_condition_compares_what_functions_make(cloud: Cloud) -> None:
    second = "!Select [1, !Split [',', !Join [',', [!Ref Value, !Ref Value]]]]"
    head = HEAD.replace("Conditions:", f"Conditions:\n  Second: !Equals [{second}, b]")
    template = head + custom("A") + custom("B", condition="Second")
    assert cloud.create("compared", template, Value="b") == "CREATE_COMPLETE"
    assert cloud.update("compared", template, Value="b,a") == "UPDATE_COMPLETE"
    assert [(request, logical) for request, logical, _ in cloud.requests("compared")][-1] == ("Delete", "B")


def test_an_update_touches_only_what_changed(cloud: Cloud) -> None:
    template = HEAD + custom("A", "Value: !Ref Value") + custom("B", "Other: !GetAtt A.Value") + custom("C")
    cloud.create("touch", template)
    assert cloud.update("touch", template, Value="b") == "UPDATE_COMPLETE"
    assert cloud.requests("touch")[3:] == [("Update", "A", "id-A"), ("Update", "B", "id-B")]
    assert cloud.statuses("touch")[1:] == [
        "CREATE_COMPLETE",
        "UPDATE_IN_PROGRESS",
        "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS",
        "UPDATE_COMPLETE",
    ]


def test_a_changed_physical_id_is_a_replacement_deleted_in_the_clean_up(cloud: Cloud) -> None:
    template = HEAD + custom("A", "Identity: !Ref Identity, Value: !Ref Value") + custom("B", "Other: !Ref A")
    cloud.create("replaced", template, Identity="one")
    assert cloud.update("replaced", template, Identity="two") == "UPDATE_COMPLETE"
    assert cloud.requests("replaced")[2:] == [
        ("Update", "A", "one"),
        ("Update", "B", "id-B"),
        ("Delete", "A", "one"),
    ]
    assert cloud.playground.resources("replaced")["A"] == "two"
    events = cloud.events("replaced")
    assert events[-4:] == [
        ("replaced", "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS"),
        ("A", "DELETE_IN_PROGRESS"),
        ("A", "DELETE_COMPLETE"),
        ("replaced", "UPDATE_COMPLETE"),
    ]


def test_a_failed_update_sends_the_old_properties_and_deletes_the_new_resources(cloud: Cloud) -> None:
    template = (
        HEAD
        + custom("A", "Value: !Ref Value")
        + custom("B", "Identity: !Ref Identity", after="A")
        + custom("New", "B: !Ref B", condition="More")
        + custom("C", "N: !If [More, !Ref New, !Ref B], Value: !Ref Value, UpdateFails: !Ref Fails")
    )
    cloud.create("undone", template, Identity="one")
    status = cloud.update("undone", template, Identity="two", Value="b", More="yes", Fails="no way")
    assert status == "UPDATE_ROLLBACK_COMPLETE"
    assert cloud.requests("undone")[3:] == [
        ("Update", "A", "id-A"),
        ("Update", "B", "one"),
        ("Create", "New", None),
        ("Update", "C", "id-C"),
        ("Update", "A", "id-A"),
        ("Update", "C", "id-C"),
        ("Delete", "New", "id-New"),
        ("Delete", "B", "two"),
    ]
    assert cloud.playground.resources("undone") == {"A": "id-A", "B": "one", "C": "id-C"}
    assert cloud.playground.reason("undone") == "no way"
    assert cloud.statuses("undone")[-4:] == [
        "UPDATE_IN_PROGRESS",
        "UPDATE_ROLLBACK_IN_PROGRESS",
        "UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS",
        "UPDATE_ROLLBACK_COMPLETE",
    ]
    last = [
        r
        for r in cloud.playground.journal.records()
        if r["kind"] == "event" and r["stack"] == "undone" and r["logical"] == "A"
    ]
    assert last[-1]["properties"]["Value"] == "a"


def test_a_failed_update_that_answered_with_a_new_id_gets_a_delete_for_it(cloud: Cloud) -> None:
    template = HEAD + custom("A", "Identity: !Ref Identity, UpdateFails: !Ref Fails")
    cloud.create("half", template, Identity="one")
    assert cloud.update("half", template, Identity="two", Fails="half way") == "UPDATE_ROLLBACK_COMPLETE"
    assert cloud.requests("half")[1:] == [
        ("Update", "A", "one"),
        ("Update", "A", "one"),
        ("Delete", "A", "two"),
    ]
    assert cloud.playground.resources("half") == {"A": "one"}


def test_a_replaced_resource_that_is_retained_stays(cloud: Cloud) -> None:
    retained = custom("A", "Identity: !Ref Identity").replace(
        "Custom::Test", "Custom::Test\n    UpdateReplacePolicy: Retain"
    )
    cloud.create("kept", HEAD + retained, Identity="one")
    assert cloud.update("kept", HEAD + retained, Identity="two") == "UPDATE_COMPLETE"
    assert [request for request, _, _ in cloud.requests("kept")] == ["Create", "Update"]
    assert ("A", "DELETE_SKIPPED") in cloud.events("kept")


def test_a_failed_delete_in_the_clean_up_is_tried_three_times_then_dropped(
    cloud: Cloud, marker: Path
) -> None:
    marker.touch()
    keep = custom("Below", condition="More") + custom(
        "Top", f"DeleteFailsWhile: {marker}, B: !Ref Below", condition="More"
    )
    template = HEAD + custom("A") + keep
    cloud.create("dropped", template, More="yes")
    assert cloud.update("dropped", template, More="no") == "UPDATE_COMPLETE"
    assert cloud.requests("dropped")[3:] == [("Delete", "Top", "id-Top")] * 3 + [
        ("Delete", "Below", "id-Below")
    ]
    assert cloud.playground.resources("dropped") == {"A": "id-A"}
    assert cloud.events("dropped").count(("Top", "DELETE_FAILED")) == 3


def test_a_failed_delete_of_a_stack_holds_back_nothing_and_is_taken_on_again(
    cloud: Cloud, marker: Path
) -> None:
    marker.touch()
    template = HEAD + custom("Below") + custom("Top", f"DeleteFailsWhile: {marker}, B: !Ref Below")
    cloud.create("stubborn", template)
    assert cloud.delete("stubborn") == "DELETE_FAILED"
    assert cloud.playground.resources("stubborn") == {"Top": "id-Top"}
    assert cloud.playground.reason("stubborn") == "the marker is there"
    marker.unlink()
    assert cloud.delete("stubborn") == "DELETE_COMPLETE"
    assert [r for r, _, _ in cloud.requests("stubborn")] == ["Create", "Create", "Delete", "Delete", "Delete"]


def test_a_rollback_that_is_stuck_can_be_continued(cloud: Cloud) -> None:
    template = HEAD + custom("A", "Value: !Ref Value, UpdateFails: !Ref Fails")
    cloud.create("stuck", template, Fails="always")
    assert cloud.update("stuck", template, Fails="always", Value="b") == "UPDATE_ROLLBACK_FAILED"
    cloud.api.continue_update_rollback(StackName="stuck", ResourcesToSkip=["A"])
    assert cloud.playground.rest("stuck") == "UPDATE_ROLLBACK_COMPLETE"


def test_what_is_retained_is_skipped(cloud: Cloud) -> None:
    template = HEAD + custom("A").replace(
        "Type: Custom::Test", "Type: Custom::Test\n    DeletionPolicy: Retain"
    )
    cloud.create("retained", template)
    identity = cloud.playground.identity("retained")
    assert cloud.delete("retained") == "DELETE_COMPLETE"
    assert ("A", "DELETE_SKIPPED") in cloud.events(identity)
    assert [r for r, _, _ in cloud.requests("retained")] == ["Create"]


def test_a_stack_can_be_deleted_while_it_is_created(cloud: Cloud) -> None:
    template = HEAD + custom("A") + custom("B", "CreateSeconds: 10", after="A")
    cloud.api.create_stack(
        StackName="hasty",
        TemplateBody=template,
        Parameters=as_parameters({"Provider": cloud.provider}),
    )
    while ("Create", "B", None) not in cloud.requests("hasty"):
        time.sleep(0.05)
    assert cloud.delete("hasty") == "DELETE_COMPLETE"
    assert [(r, logical) for r, logical, _ in cloud.requests("hasty")][2:] == [
        ("Delete", "B"),
        ("Delete", "A"),
    ]


def test_an_update_that_is_cancelled_is_rolled_back(cloud: Cloud) -> None:
    template = HEAD + custom("A", "Value: !Ref Value, UpdateSeconds: !If [Changed, 10, 0]")
    template = template.replace("Resources:", "  Changed: !Equals [!Ref Value, b]\nResources:")
    cloud.create("halted", template)
    cloud.start_update("halted", template, Value="b")
    while ("Update", "A", "id-A") not in cloud.requests("halted"):
        time.sleep(0.05)
    cloud.api.cancel_update_stack(StackName="halted")
    assert cloud.playground.rest("halted") == "UPDATE_ROLLBACK_COMPLETE"
    assert [answer["status"] for answer in cloud.answers("halted")] == ["SUCCESS", "CANCELLED", "SUCCESS"]


def test_the_previous_template_needs_its_capabilities_and_a_parameter_that_is_left_out_gets_its_default(
    cloud: Cloud,
) -> None:
    cloud.create("reused", f"Transform: AWS::Serverless-2016-10-31{HEAD}{custom('A')}", Value="b")
    stored = [{"ParameterKey": "Provider", "UsePreviousValue": True}]

    def update(**others: Any) -> str:
        cloud.api.update_stack(StackName="reused", UsePreviousTemplate=True, **others)
        assert cloud.playground.rest("reused") == "UPDATE_COMPLETE"
        return cloud.playground.given("reused")["Value"]

    more = {"ParameterKey": "More", "ParameterValue": "yes"}
    with pytest.raises(cloud.api.exceptions.InsufficientCapabilitiesException, match="AUTO_EXPAND"):
        update(Parameters=[*stored, more])
    acknowledged = ["CAPABILITY_AUTO_EXPAND"]
    previous = {"ParameterKey": "Value", "UsePreviousValue": True}
    assert update(Parameters=[*stored, previous, more], Capabilities=acknowledged) == "b"
    assert update(Parameters=[*stored, more], Capabilities=acknowledged) == "a"


def test_a_change_set_sees_what_a_condition_switches(cloud: Cloud) -> None:
    template = HEAD + custom("A") + custom("B", condition="More")
    cloud.create("switched", template)
    changes = cloud.changes("switched", template, More="yes")
    assert [(c["Action"], c["LogicalResourceId"]) for c in changes] == [("Add", "B")]
    assert cloud.changes("switched", template, More="no") == []


def test_what_functions_print_and_log_is_in_one_log(cloud: Cloud) -> None:
    cloud.create("printed", HEAD + custom("Loud"))
    log = (cloud.playground.directory / "logs/function.log").read_text()
    assert "handling Create Loud\n" in log
    assert "logged Loud\n" in log


def test_a_function_gets_the_reference_to_a_secret_and_not_the_secret(cloud: Cloud) -> None:
    cloud.playground.client("secretsmanager").create_secret(Name="engine", SecretString="the secret")
    reference = "{{resolve:secretsmanager:engine}}"
    template = HEAD + custom("A", f"Value: '{reference}'") + "Outputs: {Value: {Value: !GetAtt A.Value}}"
    assert cloud.create("secretive", template) == "CREATE_COMPLETE"
    assert cloud.playground.outputs("secretive")["Value"] == reference


def test_another_type_under_the_same_logical_id_refuses_the_whole_update(cloud: Cloud) -> None:
    cloud.create("retyped", HEAD + custom("A") + custom("B"))
    before, requests = cloud.playground.resources("retyped"), cloud.requests("retyped")
    other = custom("A").replace("Custom::Test", "Custom::Other") + custom("B", "Value: new")
    assert cloud.update("retyped", HEAD + other) == "UPDATE_ROLLBACK_COMPLETE"
    output = str(cloud.raw_events("retyped"))
    assert "Update of resource type is not permitted. " in output
    assert "resources: [A]" in output
    assert (cloud.playground.resources("retyped"), cloud.requests("retyped")) == (before, requests)


def test_a_stack_whose_creation_was_rolled_back_can_only_be_deleted(cloud: Cloud) -> None:
    template = HEAD + custom("A", "CreateFails: !Ref Fails")
    assert cloud.create("stillborn", template, Fails="no luck") == "ROLLBACK_COMPLETE"
    with pytest.raises(cloud.api.exceptions.ClientError, match="ROLLBACK_COMPLETE state"):
        cloud.start_update("stillborn", template)
    with pytest.raises(cloud.api.exceptions.ClientError, match="ROLLBACK_COMPLETE state"):
        cloud.changes("stillborn", template)


def test_a_stack_takes_no_update_while_another_one_runs_or_cleans_up(cloud: Cloud) -> None:
    """Two people who deploy at the same moment cannot both succeed."""
    stored, removed = custom("A", "Value: !Ref Value, UpdateSeconds: 1"), custom("B", "DeleteSeconds: 2")
    assert cloud.create("busy", HEAD + stored + removed) == "CREATE_COMPLETE"
    other = cloud.api.create_change_set(
        StackName="busy",
        ChangeSetName="other",
        UsePreviousTemplate=True,
        Parameters=as_parameters({"Provider": cloud.provider, "Value": "c"}),
    )["Id"]
    cloud.start_update("busy", HEAD + stored, Value="b")
    for status in ("UPDATE_IN_PROGRESS", "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS"):
        wait_until(lambda status=status: cloud.playground.status("busy") == status, status)  # type: ignore[misc]
        with pytest.raises(ClientError, match=f"{status} state"):
            cloud.changes("busy", HEAD + stored, Value="c")
        with pytest.raises(ClientError, match=f"{status} state"):
            cloud.api.execute_change_set(ChangeSetName=other)
    assert cloud.playground.rest("busy") == "UPDATE_COMPLETE"
    with pytest.raises(ClientError, match="OBSOLETE"):
        cloud.api.execute_change_set(ChangeSetName=other)
    cloud.api.delete_change_set(ChangeSetName=other)
    with pytest.raises(cloud.api.exceptions.ChangeSetNotFoundException):
        cloud.api.execute_change_set(ChangeSetName=other)


def test_a_stack_whose_rollback_failed_can_only_be_deleted(cloud: Cloud, tmp_path: Path) -> None:
    marker = tmp_path / "undeletable"
    marker.touch()
    template = HEAD + custom("A", f"DeleteFailsWhile: {marker}") + custom("B", "CreateFails: no luck", "A")
    assert cloud.create("undeletable", template) == "ROLLBACK_FAILED"
    with pytest.raises(ClientError, match="ROLLBACK_FAILED state"):
        cloud.changes("undeletable", HEAD + custom("A"))
    marker.unlink()
    assert cloud.delete("undeletable") == "DELETE_COMPLETE"


NAMED = """  Named:
    Type: AWS::Lambda::Function
    Properties:
      FunctionName: !Sub '${AWS::StackName}-etcd-resize'
      Handler: index.handler
      Role: arn:aws:iam::000000000000:role/any
      Runtime: python3.13
      Code: {ZipFile: 'def handler(event, context): return 1'}
"""


def test_the_name_of_a_function_has_at_most_64_characters(cloud: Cloud) -> None:
    assert cloud.create("s" * 53, HEAD + NAMED) == "ROLLBACK_COMPLETE"
    assert "length less than or equal to 64" in cloud.playground.reason("s" * 53)
    assert cloud.create("s" * 52, HEAD + NAMED) == "CREATE_COMPLETE"


def test_the_process_of_a_function_ends_with_its_stack(cloud: Cloud) -> None:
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
    assert cloud.create("ending", HEAD + function) == "CREATE_COMPLETE"
    answer = cloud.playground.client("lambda").invoke(FunctionName="ending")
    process = Path(f"/proc/{json.load(answer['Payload'])}")
    assert process.exists()
    cloud.playground.client("cloudformation").delete_stack(StackName="ending")
    wait_until(lambda: not process.exists(), "its process has ended")


def test_two_functions_cannot_have_the_same_name(cloud: Cloud) -> None:
    assert cloud.create("first-etcd", HEAD + NAMED) == "CREATE_COMPLETE"
    snapshot = HEAD + NAMED.replace("}-etcd-resize", "}-etcd-etcd-resize")
    assert cloud.create("first", snapshot) == "ROLLBACK_COMPLETE"
    assert "already exist: first-etcd-etcd-resize" in cloud.playground.reason("first")


def test_the_description_of_a_key_changes_only_if_the_policy_of_the_key_allows_it(cloud: Cloud) -> None:
    """CloudFormation changes the description before the policy, also in a rollback."""

    def key(*actions: str) -> str:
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
    assert cloud.create("key", HEAD + key()) == "CREATE_COMPLETE"
    assert cloud.update("key", HEAD + key(allowed)) == "UPDATE_COMPLETE"
    assert cloud.update("key", HEAD + key(), Value="b") == "UPDATE_COMPLETE"
    assert cloud.update("key", HEAD + key(allowed), Value="c") == "UPDATE_ROLLBACK_FAILED"
    assert f"is not authorized to perform: {allowed}" in cloud.playground.reason("key")


def test_a_security_group_is_deleted_only_if_lambda_still_has_the_role_of_its_functions(cloud: Cloud) -> None:
    def function(after: str) -> str:
        return f"""  Role:
    Type: AWS::IAM::Role
    Properties: {{AssumeRolePolicyDocument: {{Statement: []}}}}
  Group:
    Type: AWS::EC2::SecurityGroup
    {after}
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

    assert cloud.create("early", HEAD + function("")) == "CREATE_COMPLETE"
    assert cloud.delete("early") == "DELETE_FAILED"
    assert "has a dependent object" in cloud.playground.reason("early")
    assert cloud.delete("early") == "DELETE_COMPLETE", "somebody has deleted the interfaces"
    assert cloud.create("late", HEAD + function("DependsOn: Role")) == "CREATE_COMPLETE"
    assert cloud.delete("late") == "DELETE_COMPLETE"


def test_why_sh_also_shows_what_cloudformation_refused_before_it_changed_anything(cloud: Cloud) -> None:
    cloud.s3.create_bucket(Bucket="taken")
    bucket = "  Bucket: {Type: AWS::S3::Bucket, Properties: {BucketName: taken}}\n"
    assert cloud.create("refused", HEAD + custom("A") + bucket) == "ROLLBACK_COMPLETE"
    assert cloud.requests("refused") == []
    assert cloud.create("fine", HEAD + custom("A")) == "CREATE_COMPLETE"

    def shown(stack: str) -> list[list[str]]:
        """The lines of the script, as programs read them that were written for release 0.2 or 0.3."""
        output = cloud.playground.run(
            "sh", "-c", f"sh scripts/why.sh {stack} 2>/dev/null", timeout=120
        ).stdout
        return [line.split("\t") for line in output.splitlines()]

    ((_, *failure),) = shown("refused")
    output = "Resource of type 'AWS::S3::Bucket' with identifier 'taken' already exists."
    assert failure == ["refused", "Bucket", output]
    assert shown("fine") == []


def test_a_route_table_takes_one_endpoint_for_a_service(cloud: Cloud) -> None:
    endpoint = f"""  Endpoint:
    Type: AWS::EC2::VPCEndpoint
    Properties:
      VpcId: {cloud.playground.vpc_id}
      ServiceName: com.amazonaws.us-east-1.s3
      RouteTableIds: [{cloud.playground.route_table}]
"""
    assert cloud.create("second-way", HEAD + endpoint) == "ROLLBACK_COMPLETE"
    assert "already has a route with destination-prefix-list-id" in cloud.playground.reason("second-way")


def test_a_function_that_was_idle_for_weeks_fails_once_unless_it_has_a_schedule(cloud: Cloud) -> None:
    order = cloud.playground.control / "idle"
    schedule = f"""  Daily:
    Type: AWS::Events::Rule
    Properties:
      ScheduleExpression: rate(1 day)
      Targets: [{{Id: awake, Arn: '{cloud.provider}'}}]
"""
    assert cloud.create("idle", HEAD + custom("A")) == "CREATE_COMPLETE"
    order.touch()
    assert cloud.update("idle", HEAD + custom("A", "Value: b")) == "UPDATE_ROLLBACK_COMPLETE"
    assert "Inactive" in cloud.playground.reason("idle")
    assert cloud.update("idle", HEAD + custom("A", "Value: b") + schedule) == "UPDATE_COMPLETE"
    order.touch()
    assert cloud.update("idle", HEAD + custom("A", "Value: c") + schedule) == "UPDATE_COMPLETE"
    order.unlink()
    cloud.delete("idle")


def test_a_stack_keeps_its_service_role_and_shows_it(cloud: Cloud) -> None:
    """An update can also set the role, but only if CloudFormation can assume it."""
    iam, template = cloud.playground.client("iam"), HEAD + custom("A", "Value: !Ref Value")
    roles = {}
    for service in ("cloudformation", "ec2"):
        trusted = {"Service": f"{service}.amazonaws.com"}
        statement = {"Effect": "Allow", "Principal": trusted, "Action": "sts:AssumeRole"}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        roles[service] = iam.create_role(RoleName=service, AssumeRolePolicyDocument=policy)["Role"]["Arn"]
    assert cloud.create("roled", template) == "CREATE_COMPLETE"
    assert "RoleARN" not in (cloud.playground.describe("roled") or {})

    def update(**arguments: object) -> None:
        parameters = [{"ParameterKey": "Provider", "UsePreviousValue": True}]
        cloud.api.update_stack(
            StackName="roled", UsePreviousTemplate=True, **{"Parameters": parameters, **arguments}
        )
        assert cloud.playground.rest("roled") == "UPDATE_COMPLETE"

    changed = [
        {"ParameterKey": "Provider", "UsePreviousValue": True},
        {"ParameterKey": "Value", "ParameterValue": "b"},
    ]
    with pytest.raises(ClientError, match="invalid or cannot be assumed"):
        update(Parameters=changed, RoleARN=roles["ec2"])
    with pytest.raises(ClientError, match="No updates are to be performed"):
        update(RoleARN=roles["cloudformation"])
    assert "RoleARN" not in (cloud.playground.describe("roled") or {})
    update(Parameters=changed, RoleARN=roles["cloudformation"])
    update()
    assert (cloud.playground.describe("roled") or {})["RoleARN"] == roles["cloudformation"]
    assert cloud.delete("roled") == "DELETE_COMPLETE"


def _session(cloud: Cloud, seconds: float) -> Any:
    """A client whose session ends after so many seconds."""
    named = {"aws_access_key_id": "playground", "aws_secret_access_key": "playground"}
    return boto3.client(
        "cloudformation",
        region_name="us-east-1",
        endpoint_url=cloud.playground.endpoint,
        verify=str(cloud.playground.certificate),
        aws_session_token=f"until-{time.time() + seconds:.0f}",
        **named,
    )


def test_without_a_service_role_a_slow_change_fails_with_the_callers_session(cloud: Cloud) -> None:
    """Its rollback has the same session, so it fails, too."""
    template = HEAD + custom("A", "CreateSeconds: 3") + custom("B", after="A")
    parameters = as_parameters({"Provider": cloud.provider})
    with pytest.raises(ClientError, match="security token included in the request is expired"):
        _session(cloud, -60).create_stack(StackName="expired", TemplateBody=template, Parameters=parameters)
    _session(cloud, 2).create_stack(StackName="expired", TemplateBody=template, Parameters=parameters)
    assert cloud.playground.rest("expired") == "ROLLBACK_FAILED"
    assert "The security token included in the request is expired" in cloud.playground.reason("expired")
    assert cloud.delete("expired") == "DELETE_COMPLETE"
    role = cloud.playground.service_role("renewed")
    _session(cloud, 2).create_stack(
        StackName="expired", TemplateBody=template, Parameters=parameters, RoleARN=role
    )
    assert cloud.playground.rest("expired") == "CREATE_COMPLETE"
    assert cloud.delete("expired") == "DELETE_COMPLETE"


def test_a_service_role_without_a_permission_makes_the_resource_fail(cloud: Cloud) -> None:
    template = "Resources:\n  Log: {Type: AWS::Logs::LogGroup, Properties: {LogGroupName: /lacking}}\n"
    iam, role = cloud.playground.client("iam"), cloud.playground.service_role("lacking")
    denied = {"Effect": "Deny", "Action": "logs:PutRetentionPolicy", "Resource": "*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [denied]})
    iam.put_role_policy(RoleName="lacking", PolicyName="less", PolicyDocument=policy)
    cloud.api.create_stack(StackName="lacking", TemplateBody=template, RoleARN=role)
    assert cloud.playground.rest("lacking") == "ROLLBACK_COMPLETE"
    assert "is not authorized to perform: logs:PutRetentionPolicy on resource:" in cloud.playground.reason(
        "lacking"
    )
    cloud.delete("lacking")


@pytest.mark.parametrize(
    ("size", "reason"),
    [
        (6_200, "Cannot exceed quota for PolicySize: 6144"),
        (10_300, "Maximum policy size of 10240 bytes exceeded"),
    ],
)
def test_policy_over_the_quota_of_iam_is_refused(cloud: Cloud, size: int, reason: str) -> None:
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
    if "PolicySize" in reason:  # as an inline policy, it is small enough
        managed = {"Type": "AWS::IAM::ManagedPolicy", "Properties": {"PolicyDocument": document}}
        resources["Policy"] = {**managed, "DependsOn": "Role"}
    stack = f"size-{size}"
    assert cloud.create(stack, json.dumps({"Resources": resources})) == "ROLLBACK_COMPLETE"
    assert reason in cloud.playground.reason(stack)
    cloud.delete(stack)


def test_retries_of_a_function_need_a_permission_for_the_qualified_arn(cloud: Cloud) -> None:
    """https://github.com/aws/aws-cdk/issues/19273."""
    name = cloud.provider.rpartition(":")[2]
    template = f"""
Resources:
  Retries: {{Type: AWS::Lambda::EventInvokeConfig, Properties: {{FunctionName: {name}, Qualifier: $LATEST}}}}
"""
    assert _refused(cloud, template, "lambda:PutFunctionEventInvokeConfig", f"arn:*:{name}:$LATEST")


def test_a_rule_has_no_tag_of_its_stack(cloud: Cloud) -> None:
    """A security group of the user has none, either."""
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
    assert _refused(cloud, template, "ec2:RevokeSecurityGroupIngress", "*", no_tag)


def test_the_type_of_a_parameter_needs_a_permission(cloud: Cloud) -> None:
    template = """
Parameters:
  Image: {Type: 'AWS::SSM::Parameter::Value<AWS::EC2::Image::Id>', Default: /aws/service/debian/release/13/latest/arm64}
Resources:
  Log: {Type: AWS::Logs::LogGroup}
"""
    assert _refused(cloud, template, "ec2:DescribeImages", "*")


def _refused(cloud: Cloud, template: str, action: str, resource: str, condition: Any = None) -> bool:
    """Whether a service role that lacks the permission makes the creation or the deletion fail."""
    name = action.rpartition(":")[2]
    role = cloud.playground.service_role(name)
    denied = {"Effect": "Deny", "Action": action, "Resource": resource, "Condition": condition or {}}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [denied]})
    iam = cloud.playground.client("iam")
    iam.put_role_policy(RoleName=name, PolicyName="less", PolicyDocument=policy)
    cloud.api.create_stack(StackName=name, TemplateBody=template, RoleARN=role)
    if cloud.playground.rest(name) == "CREATE_COMPLETE":
        cloud.delete(name)
    reason = cloud.playground.reason(name)
    iam.delete_role_policy(RoleName=name, PolicyName="less")
    cloud.delete(name)
    return f"is not authorized to perform: {action} on resource:" in reason
