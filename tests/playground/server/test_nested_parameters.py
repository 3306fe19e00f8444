"""Test that a nested stack accepts only the parameters that its template declares."""

from __future__ import annotations

import pytest

from tests.playground.stack_client import StackClient

pytestmark = [pytest.mark.long, pytest.mark.stack]

CHILD_TEMPLATE = """
Parameters:
  Provider: {Type: String}
Resources:
  Test:
    Type: Custom::Test
    Properties: {ServiceToken: !Ref Provider, ServiceTimeout: 20}
"""
PARENT_TEMPLATE = """
Parameters:
  Provider: {Type: String}
Resources:
  Child:
    Type: AWS::CloudFormation::Stack
    Properties:
      TemplateURL: CHILD
      Parameters: {Provider: !Ref Provider}
"""


def test_undeclared_parameter_is_refused_before_anything_is_created(cloud: StackClient) -> None:
    parent = PARENT_TEMPLATE.replace("CHILD", cloud.upload_template("no-such-parameter.yaml", CHILD_TEMPLATE))
    invalid = parent.replace("{Provider: !Ref Provider}", "{Provider: !Ref Provider, Undeclared: 1}")
    assert cloud.create("unknown", invalid) == "ROLLBACK_COMPLETE"
    output = "Parameters: [Undeclared] do not exist in the template"
    assert cloud.playground.get_failure_reason("unknown") == output
    assert cloud.create("known", parent) == "CREATE_COMPLETE"
    assert cloud.update("known", invalid) == "UPDATE_ROLLBACK_COMPLETE"
    assert cloud.playground.get_failure_reason("known") == output
    assert cloud.list_requests("unknown") == []
    assert [request for request, _, _ in cloud.list_requests("known")] == ["Create"]
