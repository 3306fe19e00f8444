"""Test the command that ``etcd-resize resize`` prints for a template with ``AWS::LanguageExtensions``."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from playground.client.local import Playground

pytestmark = [pytest.mark.long, pytest.mark.stack]

STACK_NAME = "extended"
TEMPLATE = """\
Transform: AWS::LanguageExtensions
Parameters:
  ClusterSize: {Type: Number, Default: 1}
  Team: {Type: String, Default: nobody}
Conditions:
  Never: !Equals [!Ref AWS::StackName, '']
Resources:
  Cluster: # The declaration makes this the stack of a cluster. Without members, it deploys within seconds.
    Type: Custom::EtcdCluster
    Condition: Never
    Properties: {ServiceToken: unused}
  Size:
    Type: AWS::SSM::Parameter
    Properties: {Name: /extended/size, Type: String, Value: !Sub '${ClusterSize} for ${Team}'}
"""


def test_printed_deployment_applies_the_size_and_keeps_the_other_parameters(
    playground: Playground, tmp_path: Path
) -> None:
    template = tmp_path / "my template.yaml"
    template.write_text(TEMPLATE, encoding="utf-8")
    creation = ("--template-file", str(template), "--parameter-overrides", "Team=data")
    playground.run_command(
        "aws", "cloudformation", "deploy", "--stack-name", STACK_NAME, *creation, timeout=120
    )

    refusal = playground.run_command(
        "etcd-resize", "resize", "3", "--stack", STACK_NAME, timeout=60, check=False
    )
    assert refusal.returncode == 1

    (line,) = (line for line in refusal.stdout.splitlines() if line.startswith("  aws "))
    playground.run_command(
        *(str(template) if word == "FILE" else word for word in shlex.split(line)), timeout=120
    )

    assert playground.client("ssm").get_parameter(Name="/extended/size")["Parameter"]["Value"] == "3 for data"
    playground.delete_stack(STACK_NAME)
