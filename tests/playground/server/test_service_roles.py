"""Test which permissions the playground requires of a service role when an update replaces or tags a resource."""

from __future__ import annotations

import json
from typing import Any

import pytest

from etcd_resize.aws import format_tags
from playground.client.local import Playground
from tests.playground.stack_client import StackClient

pytestmark = [pytest.mark.ci, pytest.mark.stack]

TRUST_STATEMENT = {
    "Effect": "Allow",
    "Principal": {"Service": "cloudformation.amazonaws.com"},
    "Action": "sts:AssumeRole",
}
LOG_GROUP_TYPE = "AWS::Logs::LogGroup"
EMPTY_ZIP_FILE = b"PK\x05\x06" + bytes(18)


class SingleResourceStack:
    """A stack with one resource, whose service role may do anything that the test does not deny."""

    def __init__(self, playground: Playground, name: str, resource_type: str, **properties: Any) -> None:
        self._playground, self._name = playground, name
        self._resource_type, self._properties = resource_type, properties
        self._iam, self._cloudformation = playground.client("iam"), playground.client("cloudformation")
        trust_policy = json.dumps({"Statement": [TRUST_STATEMENT]})
        role = self._iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust_policy)["Role"]
        self.put_policy("Allow", "*")
        self._cloudformation.create_stack(
            StackName=name, TemplateBody=self._render_template(), RoleARN=role["Arn"]
        )
        assert playground.wait_for_stack_operation(name) == "CREATE_COMPLETE"

    def put_policy(self, effect: str, action: str | list[str], resource: str = "*", **condition: Any) -> None:
        """Replace the role's statement that has this effect."""
        statement = {"Effect": effect, "Action": action, "Resource": resource}
        policy = json.dumps({"Statement": [statement | ({"Condition": condition} if condition else {})]})
        self._iam.put_role_policy(RoleName=self._name, PolicyName=effect, PolicyDocument=policy)

    def update(self, **changes: Any) -> str:
        """Deploy the initial properties with these changes, and return the stack's status."""
        self._cloudformation.update_stack(StackName=self._name, TemplateBody=self._render_template(**changes))
        return self._playground.wait_for_stack_operation(self._name)

    def set_tags(self, **tags: str) -> str:
        """Replace the stack's tags, and return the stack's status."""
        self._cloudformation.update_stack(
            StackName=self._name, TemplateBody=self._render_template(), Tags=format_tags(tags)
        )
        return self._playground.wait_for_stack_operation(self._name)

    def add_key(self, **properties: Any) -> str:
        """Add a KMS key with these properties to the stack, and return the stack's status."""
        template = json.loads(self._render_template())
        template["Resources"]["Key"] = {"Type": "AWS::KMS::Key", "Properties": properties}
        self._cloudformation.update_stack(StackName=self._name, TemplateBody=json.dumps(template))
        return self._playground.wait_for_stack_operation(self._name)

    def set_role_revision(self, revision: int) -> None:
        """Make the role count as one of this project's, with this revision."""
        self._iam.tag_role(RoleName=self._name, Tags=format_tags({"etcd-resize:revision": str(revision)}))

    def delete(self) -> str:
        """Delete the stack, and return its status."""
        stack_id = self._playground.get_stack_id(self._name)
        self._cloudformation.delete_stack(StackName=stack_id)
        return self._playground.wait_for_stack_operation(stack_id)

    def _render_template(self, **changes: Any) -> str:
        resource = {"Type": self._resource_type, "Properties": self._properties | changes}
        return json.dumps({"Resources": {"Resource": resource}})


def test_replacement_needs_the_permission_to_create_the_new_resource(playground: Playground) -> None:
    stack = SingleResourceStack(playground, "renamed", LOG_GROUP_TYPE, LogGroupName="renamed-old")
    stack.put_policy("Deny", "logs:CreateLogGroup", "*renamed-denied")
    assert stack.update(LogGroupName="renamed-denied") == "UPDATE_ROLLBACK_COMPLETE"
    groups = playground.client("logs").describe_log_groups(logGroupNamePrefix="renamed-")["logGroups"]
    assert [group["logGroupName"] for group in groups] == ["renamed-old"]
    assert stack.update(LogGroupName="renamed-allowed") == "UPDATE_COMPLETE"


def test_update_in_place_and_replacement_need_only_their_own_permissions(playground: Playground) -> None:
    stack = SingleResourceStack(playground, "retention", LOG_GROUP_TYPE, LogGroupName="retention-old")
    stack.put_policy("Deny", "logs:CreateLogGroup")
    assert stack.update(RetentionInDays=7) == "UPDATE_COMPLETE"
    stack.put_policy("Deny", "logs:DeleteRetentionPolicy")
    assert stack.update() == "UPDATE_ROLLBACK_COMPLETE"
    assert stack.update(LogGroupName="retention-new") == "UPDATE_COMPLETE"


def test_tags_of_a_nested_stack_need_their_own_permissions(cloud: StackClient) -> None:
    url = cloud.upload_template("tagged", f"Resources: {{Log: {{Type: {LOG_GROUP_TYPE}}}}}")
    stack = SingleResourceStack(cloud.playground, "tagged", "AWS::CloudFormation::Stack", TemplateURL=url)

    stack.put_policy("Deny", "cloudformation:TagResource")
    assert stack.set_tags(team="orders") == "UPDATE_ROLLBACK_COMPLETE"
    assert "cloudformation:TagResource" in cloud.playground.get_failure_reason("tagged")

    stack.put_policy("Deny", "cloudformation:UntagResource")
    assert stack.set_tags(team="orders", stage="test") == "UPDATE_COMPLETE"
    assert stack.set_tags(team="billing", stage="test") == "UPDATE_COMPLETE"
    assert stack.set_tags(team="billing") == "UPDATE_ROLLBACK_COMPLETE"
    assert "cloudformation:UntagResource" in cloud.playground.get_failure_reason("tagged")

    stack.put_policy("Deny", "cloudformation:TagResource")
    assert stack.set_tags(team="billing") == "UPDATE_COMPLETE"


def test_policy_of_a_new_key_cannot_allow_its_tags_or_itself(playground: Playground) -> None:
    statement = {"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "kms:*", "Resource": "*"}
    key = {"KeyPolicy": {"Statement": [statement]}}
    stack = SingleResourceStack(playground, "keyed", LOG_GROUP_TYPE)

    stack.put_policy("Allow", "kms:CreateKey")
    assert stack.add_key(**key) == "UPDATE_ROLLBACK_COMPLETE"
    assert "kms:PutKeyPolicy" in playground.get_failure_reason("keyed")

    stack.put_policy("Allow", ["kms:CreateKey", "kms:PutKeyPolicy"])
    assert stack.add_key(**key, Tags=format_tags({"team": "orders"})) == "UPDATE_ROLLBACK_COMPLETE"
    assert "Unauthorized tagging operation" in playground.get_failure_reason("keyed")
    assert stack.add_key(**key) == "UPDATE_COMPLETE", playground.get_failure_reason("keyed")


def test_new_key_must_be_allowed_with_and_without_its_own_tags(playground: Playground) -> None:
    stack = SingleResourceStack(playground, "either", LOG_GROUP_TYPE)
    tags = format_tags({"team": "orders"})

    for is_absent in ("true", "false"):
        stack.put_policy("Deny", "kms:TagResource", Null={"aws:ResourceTag/team": is_absent})
        assert stack.add_key(Tags=tags) == "UPDATE_ROLLBACK_COMPLETE"

    stack.put_policy("Deny", "kms:TagResource", Null={"aws:RequestTag/team": "true"})
    assert stack.add_key(Tags=tags) == "UPDATE_COMPLETE", playground.get_failure_reason("either")


def test_role_of_an_earlier_release_gets_only_the_likelier_reading(cloud: StackClient) -> None:
    url = cloud.upload_template("passed", f"Resources: {{Log: {{Type: {LOG_GROUP_TYPE}}}}}")
    stack = SingleResourceStack(cloud.playground, "passed", "AWS::CloudFormation::Stack", TemplateURL=url)
    stack.put_policy("Deny", "iam:PassRole", Null={"iam:PassedToService": "true"})

    stack.set_role_revision(38)
    assert stack.set_tags(team="orders") == "UPDATE_COMPLETE"

    stack.set_role_revision(39)
    assert stack.set_tags(team="billing").startswith("UPDATE_ROLLBACK")
    assert "iam:PassRole" in cloud.playground.get_failure_reason("passed")


def test_new_layer_needs_the_permission_to_tag_it(playground: Playground) -> None:
    s3 = playground.client("s3")
    s3.create_bucket(Bucket="layered")
    s3.put_object(Bucket="layered", Key="layer.zip", Body=EMPTY_ZIP_FILE)
    content = {"S3Bucket": "layered", "S3Key": "layer.zip"}
    stack = SingleResourceStack(playground, "layered", "AWS::Lambda::LayerVersion", Content=content)

    stack.put_policy("Deny", "lambda:TagResource")

    assert stack.update(Description="second") == "UPDATE_ROLLBACK_COMPLETE"
    assert "lambda:TagResource" in playground.get_failure_reason("layered")


def test_deleted_security_group_has_neither_tags_nor_a_vpc(playground: Playground) -> None:
    stack = SingleResourceStack(playground, "vanished", "AWS::EC2::SecurityGroup", GroupDescription="test")
    stack.put_policy("Deny", "ec2:DeleteSecurityGroup", Null={"ec2:Vpc": "false"})
    assert stack.delete() == "DELETE_FAILED"

    group = playground.get_physical_ids("vanished")["Resource"]
    playground.client("ec2").delete_security_group(GroupId=group)
    stack_tag = "aws:ResourceTag/aws:cloudformation:stack-id"
    stack.put_policy("Deny", "ec2:DeleteSecurityGroup", Null={stack_tag: "true"})
    assert stack.delete() == "DELETE_FAILED"

    stack.put_policy("Deny", "ec2:DeleteSecurityGroup", Null={"ec2:Vpc": "false"})
    assert stack.delete() == "DELETE_COMPLETE"
