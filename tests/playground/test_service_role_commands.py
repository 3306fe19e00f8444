"""Test the service role commands of docs/reference/security.md in an account without any cluster."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from playground.client.local import Playground
from tests.support.checkout.doc_pages import read_command_blocks, read_commands_inline

pytestmark = [pytest.mark.ci, pytest.mark.stack]

DEPENDENT_STACK_TEMPLATE = "Resources: {Handle: {Type: AWS::CloudFormation::WaitConditionHandle}}"
ROLE_STACK_NAME, ROLE_ARN = "etcd-resize-role", "arn:aws:iam::000000000000:role/etcd-resize"


def run_shell_command(playground: Playground, folder: Path, command: str) -> str:
    """Run a shell command against the playground, check that it succeeds, and return its standard output."""
    environment = {**os.environ, **playground.environment}
    process = subprocess.run(
        ["sh", "-euc", command], env=environment, cwd=folder, capture_output=True, text=True, check=False
    )
    assert process.returncode == 0, f"{command}:\n{process.stdout}{process.stderr}"
    return process.stdout


def test_role_for_a_prefix_is_created_refused_if_it_overlaps_and_deleted(
    playground: Playground, tmp_path: Path
) -> None:
    def run(command: str) -> str:
        return run_shell_command(playground, tmp_path, command)

    ((create, *_), *_) = read_command_blocks("docs/guides/deployment-tools.md")[
        "sam with a role for one prefix"
    ]
    (policy_commands,) = read_command_blocks("docs/reference/permissions.md")["Print a policy"]
    cloudformation, bucket = playground.client("cloudformation"), "orders-etcd-resize-000000000000-us-east-1"
    cloudformation.create_stack(StackName="orders-api", TemplateBody=DEPENDENT_STACK_TEMPLATE)
    printed = run(f"{create} CopyBuckets=my-copies Secrets=shared/a,shared/b 2>&1")
    assert f"--role-arn {ROLE_ARN}-orders --no-resolve-s3 --s3-bucket {bucket}" in printed.splitlines()
    assert printed.endswith(
        "Next: etcd-resize samconfig --save --config-env orders-etcd --stack orders-etcd\n"
    )
    assert "are not moved to it: orders-api in us-east-1" in printed
    assert "whole-account role" not in printed
    run("etcd-resize role --whole-account")
    assert run("etcd-resize role --stack orders-api") == f"--role-arn {ROLE_ARN}\n", (
        "an existing stack does not move"
    )
    printed = run("etcd-resize role --stack orders-new Buckets=imports 2>&1")
    assert "Warning: the whole-account role etcd-resize exists" in printed
    assert "overlaps orders" in run(f"! {create}-eu 2>&1")
    run("\n".join(policy_commands))
    assert 'role/etcd-resize"' in (tmp_path / "on-call.json").read_text(encoding="utf-8")
    policy = (tmp_path / "orders-deploy.json").read_text(encoding="utf-8")
    assert all(name in policy for name in (":::imports/*", ":::my-copies/", "secret:shared/b-")), (
        "values are kept"
    )
    assert "RolePrefix=orders" in run("etcd-resize vpc --stack orders-new").split()
    run(f"{create} --delete && etcd-resize role --delete")
    assert playground.get_stack_status(f"{ROLE_STACK_NAME}-orders") == ""
    cloudformation.delete_stack(StackName="orders-api")


def test_default_role_is_confined_and_a_foreign_stack_blocks_only_its_creation(
    playground: Playground, tmp_path: Path
) -> None:
    def run(command: str) -> str:
        return run_shell_command(playground, tmp_path, command)

    blocks = read_command_blocks("docs/reference/security.md")
    ((create,), administrator_commands) = blocks["The service role"]
    cloudformation = playground.client("cloudformation")

    run("\n".join(administrator_commands))
    cloudformation.create_stack(StackName="etcd-backup", TemplateBody=DEPENDENT_STACK_TEMPLATE)
    assert run(f"{create} Buckets=imports").startswith(f"--role-arn {ROLE_ARN}-etcd ")
    assert playground.get_stack_parameters(f"{ROLE_STACK_NAME}-etcd")["Buckets"] == "imports"
    run(f"{create} --delete")

    refusal = run(f"! {create} 2>&1")
    assert "etcd-backup in us-east-1" in refusal
    assert playground.get_stack_status(f"{ROLE_STACK_NAME}-etcd") == ""

    advised = refusal.splitlines()[-1]
    assert run(advised).startswith(f"--role-arn {ROLE_ARN}-my-etcd ")
    run(f"{advised} --delete")
    cloudformation.delete_stack(StackName="etcd-backup")


def test_whole_account_role_needs_its_option_only_once(playground: Playground, tmp_path: Path) -> None:
    ((create_command,),) = read_command_blocks("docs/reference/security.md")["The whole-account role"]
    inline_role_commands = read_commands_inline("docs/reference/security.md", "etcd-resize role")
    (delete,) = read_commands_inline("docs/reference/security.md", "etcd-resize role --delete")
    assert run_shell_command(playground, tmp_path, create_command) == f"--role-arn {ROLE_ARN}\n"
    described = playground.describe_stack(ROLE_STACK_NAME) or {}
    assert described["EnableTerminationProtection"], "clusters need the role until their deletion"
    assert "PermissionsBoundary=arn:aws:iam::000000000000:policy/etcd-resize-functions" in run_shell_command(
        playground, tmp_path, "etcd-resize vpc"
    )
    parameters = {"InstanceRoleArn": "arn:aws:iam::000000000000:role/machines", "UploadBucket": "my-bucket"}
    for line in inline_role_commands:
        name = line.rpartition(" ")[2].partition("=")[0]
        if name in parameters:
            run_shell_command(playground, tmp_path, line.replace("…", parameters[name]))
    assert playground.get_stack_parameters(ROLE_STACK_NAME).items() >= parameters.items(), (
        "the second update keeps what the first one has set"
    )
    # The role is global, but its stack is regional.
    run_shell_command(playground, tmp_path, "etcd-resize role --region eu-west-1")
    assert playground.get_stack_status(ROLE_STACK_NAME) == "UPDATE_COMPLETE"
    cloudformation = playground.client("cloudformation")
    cloudformation.create_stack(StackName="user", TemplateBody=DEPENDENT_STACK_TEMPLATE, RoleARN=ROLE_ARN)
    with pytest.raises(AssertionError, match="delete them first: user in us-east-1"):
        run_shell_command(playground, tmp_path, delete)
    cloudformation.delete_stack(StackName="user")
    run_shell_command(playground, tmp_path, delete)
    assert playground.get_stack_status(ROLE_STACK_NAME) == ""
