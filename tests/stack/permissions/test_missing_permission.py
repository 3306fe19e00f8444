"""Follow the pages on a missing permission and on a user's own boundary, until a cluster runs."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from textwrap import dedent, indent

import pytest

from etcd_resize_cli.cloud.iam.roles import format_role_name
from etcd_resize_cli.release_files import load_template
from playground.client.advice import NEXT_COMMAND_PATTERN
from playground.client.local import Playground
from playground.host.tools import ROOT, find_aws_cli
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks, read_commands_inline
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.git_origin import OriginRepository
from tests.support.checkout.shared_build import install_shared_build
from tests.support.checkout.user_computer import UserComputer
from tests.support.processes.addresses import COMMAND_NETWORK, find_free_port
from tests.support.processes.etcd import require_etcd

pytestmark = [pytest.mark.long, pytest.mark.stack]

SERVICE_ROLE_ACTION, FUNCTION_ACTION = "logs:PutRetentionPolicy", "ec2:DescribeVpcEndpoints"
"""The actions of the page's examples."""
COVERED_READS = (
    "AWS::EC2::Instance ec2:DescribeInstanceStatus",
    "AWS::S3::Bucket s3:GetBucketDefaultStorageClass",
)
UNCOVERED_ACTIONS = ("AWS::EC2::SecurityGroup ec2:DescribePrefixLists", "AWS::S3::Bucket s3:PutBucketLogging")


@pytest.fixture
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    """Yield the stack ``etcd`` in a new account, because these tests change the whole-account role."""
    with Playground(
        tmp_path_factory.mktemp("cloud"), network=COMMAND_NETWORK, port=find_free_port(), etcd=require_etcd()
    ) as playground:
        playground.delete_s3_endpoint()
        yield World(playground, "etcd")


def format_creation_command(world: World) -> str:
    version = world.playground.get_required_parameters()["EtcdVersion"]
    return f"etcd-resize deploy --yes ClusterSize=1 StabilizationSeconds=0 EtcdVersion={version}"


def edit_resource(template: Path, resource: str, old: str, new: str) -> None:
    """Replace the first occurrence of a text in one resource of a template."""
    before, heading, rest = template.read_text(encoding="utf-8").partition(f"\n  {resource}:\n")
    assert old in re.split(r"\n  \w", rest)[0]
    template.write_text(before + heading + rest.replace(old, new, 1), encoding="utf-8")


def test_page_grants_one_action_to_the_service_role_and_one_to_a_function(
    world: World, tmp_path: Path
) -> None:
    blocks = read_command_blocks("docs/incidents/missing-permission.md")
    (why,), (deploy,) = blocks["A permission is missing"], blocks["Try again"]
    (grant_to_service_role,) = blocks["Grant an action to the service role"]
    ((install, update_role),) = blocks["Grant an action to a function"]
    page = (ROOT / "docs/incidents/missing-permission.md").read_text(encoding="utf-8")
    (statement,) = map(dedent, re.findall(r"```yaml\n(.*?) *```", page, re.DOTALL))
    computer, clone = UserComputer(tmp_path / "computer"), OriginRepository(tmp_path / "clone").folder
    iam = world.playground.client("iam")

    def run(*lines: str) -> str:
        return computer.run(
            "\n".join((f"cd {shlex.quote(str(clone))}", *lines)), world.playground.aws_variables
        )

    def is_granted_by_boundary() -> bool:
        policy = iam.get_policy(PolicyArn="arn:aws:iam::000000000000:policy/etcd-resize-functions")["Policy"]
        version = iam.get_policy_version(PolicyArn=policy["Arn"], VersionId=policy["DefaultVersionId"])
        return FUNCTION_ACTION in str(version)

    edit_resource(clone / "role.yaml", "Functions", f"{SERVICE_ROLE_ACTION},", "")
    edit_resource(clone / "role.yaml", "Boundary", f"{FUNCTION_ACTION},", "")
    edit_resource(clone / "template.yaml", "NetworkRole", f", {FUNCTION_ACTION}", "")
    computer.add_program(find_aws_cli())
    run("pip install .", "etcd-resize role --whole-account", f"! {format_creation_command(world)}")
    assert f"AWSCloudFormation is not authorized to perform: {SERVICE_ROLE_ACTION}" in run(*why)

    run(*grant_to_service_role, f"! {deploy[0]}")
    explanation = run(*why)
    assert FUNCTION_ACTION in explanation
    assert "etcd-NetworkRole-" in explanation

    for template, resource, depth in (("template.yaml", "NetworkRole", 12), ("role.yaml", "Boundary", 8)):
        key = f"\n{' ' * depth}Statement:\n"
        edit_resource(clone / template, resource, key, key + indent(statement, " " * (depth + 2)))
    run(install, "etcd-resize role")
    assert not is_granted_by_boundary(), "an equal revision is skipped"
    run(update_role)
    assert is_granted_by_boundary()
    run(*deploy)
    assert world.status == "CREATE_COMPLETE"
    world.wait_for_healthy_voters(1)


def test_why_leads_out_of_denials_by_the_default_role_its_boundary_and_a_deny_statement(
    world: World, tmp_path: Path
) -> None:
    blocks = read_command_blocks("docs/incidents/missing-permission.md")
    (deploy,), (update_from_clone,) = blocks["Try again"], blocks["Grant an action to a function"]
    computer, clone = UserComputer(tmp_path / "computer"), OriginRepository(tmp_path / "clone").folder
    role_template = clone / "prefix-role.yaml"

    def run(*lines: str) -> str:
        script = "\n".join((f"cd {shlex.quote(str(clone))}", *lines))
        return computer.run(script, world.playground.aws_variables)

    # These edits stand for an AWS that reads three of the role's statements otherwise than we expect.
    edit_resource(role_template, "Cluster", "aws:RequestTag/etcd-resize:prefix", "aws:RequestTag/unexpected")
    edit_resource(role_template, "Boundary", f"{FUNCTION_ACTION},", "")
    statements = "\n        Statement:\n"
    deny_statement = "          - {Effect: Deny, Action: 'ec2:RunInstances', Resource: '*'}\n"
    edit_resource(role_template, "Denials", statements, statements + deny_statement)
    computer.add_program(find_aws_cli())
    run("pip install .", "etcd-resize role", f"! {format_creation_command(world)}")

    remedies = []
    while world.status != "CREATE_COMPLETE":
        explanation = run("etcd-resize why")
        assert "Tls=off" not in explanation
        if "#grant-an-action-to-a-function" in explanation:
            remedies.append("boundary")
            statement = re.findall(rf'(?m)^  ({{.*"{FUNCTION_ACTION}".*}})$', explanation)[0]
            for template, resource, depth in (
                (clone / "template.yaml", "NetworkRole", 12),
                (role_template, "Boundary", 8),
            ):
                key = f"\n{' ' * depth}Statement:\n"
                edit_resource(template, resource, key, f"{key}{' ' * (depth + 2)}- {statement}\n")
            run(*update_from_clone, f"{deploy[0]} || true")
        elif "#lift-a-deny-statement" in explanation:
            remedies.append("deny")
            edit_resource(role_template, "Denials", deny_statement, "")
            run(*update_from_clone, f"{deploy[0]} || true")
        else:
            remedies.append("grant")
            assert "kms:TagResource" in explanation
            run(f"{NEXT_COMMAND_PATTERN.findall(explanation)[-1]} || true")
        assert len(remedies) == len(set(remedies)), explanation

    assert sorted(remedies) == ["boundary", "deny", "grant"]
    world.wait_for_healthy_voters(1)


@pytest.mark.parametrize("prefix", ["", "orders"], ids=["whole account", "prefix"])
def test_advice_grants_what_aws_newly_needs_and_keeps_the_attached_policies(
    world: World, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, prefix: str
) -> None:
    world, iam = World(world.playground, prefix or "etcd"), world.playground.client("iam")
    statement = {"Effect": "Allow", "Action": "sns:ListTopics", "Resource": "*"}
    document = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    policy = iam.create_policy(PolicyName="company", PolicyDocument=document)["Policy"]["Arn"]
    install_shared_build(world.playground, tmp_path_factory)
    desk = DocShell(world, tmp_path / "desk")
    selection = f"--prefix {prefix}" if prefix else "--whole-account"
    desk.run_verbatim([f"etcd-resize role {selection} ManagedPolicyArns={policy}"])
    (control_dir := world.playground.control_dir / world.stack).mkdir(exist_ok=True)
    (control_dir / "demanded").write_text("\n".join((*COVERED_READS, *UNCOVERED_ACTIONS)), encoding="utf-8")

    output = desk.run_verbatim([f"! {format_creation_command(world)} --stack {world.stack}"])
    for _ in UNCOVERED_ACTIONS:
        if world.status != "CREATE_COMPLETE":
            assert "is up to date" in output
            line = NEXT_COMMAND_PATTERN.findall(output)[-1]  # In a chain of commands, role prints one, too.
            output = desk.run_verbatim([f"{line} || true"])
    assert world.status == "CREATE_COMPLETE", output
    attached = iam.list_attached_role_policies(RoleName=format_role_name(prefix))["AttachedPolicies"]
    assert policy in {entry["PolicyArn"] for entry in attached}
    extra = [
        iam.get_policy_version(PolicyArn=entry["PolicyArn"], VersionId="v1")
        for entry in attached
        if "-extra-" in entry["PolicyName"]
    ]
    assert set(re.findall(r"\w+:[A-Z]\w+", str(extra))) == {line.split()[1] for line in UNCOVERED_ACTIONS}


def test_own_boundary_must_also_allow_what_the_service_role_needs(
    world: World, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    commands = read_commands_inline("docs/reference/security.md", "etcd-resize role PermissionsBoundary=…")
    resources, iam = load_template("role.yaml")["Resources"], world.playground.client("iam")

    def allow_services_of(*names: str) -> str:
        services = set(re.findall(r'"(\w+):[A-Z]', json.dumps([resources[name] for name in names])))
        actions = [f"{service}:*" for service in sorted(services - {"aws"})]
        statement = {"Effect": "Allow", "Action": actions, "Resource": "*"}
        return json.dumps({"Version": "2012-10-17", "Statement": [statement]})

    install_shared_build(world.playground, tmp_path_factory)
    desk = DocShell(world, tmp_path / "desk")
    boundary = iam.create_policy(PolicyName="company", PolicyDocument=allow_services_of("Boundary"))[
        "Policy"
    ]["Arn"]
    desk.run_commands(commands, {"…": boundary})
    assert "no permissions boundary allows the iam:" in desk.run_verbatim(
        [f"! {format_creation_command(world)}"]
    )

    document = allow_services_of("Boundary", "Role", "Cluster", "Functions")
    iam.create_policy_version(PolicyArn=boundary, PolicyDocument=document, SetAsDefault=True)
    desk.run_verbatim([format_creation_command(world)])
    assert world.playground.get_stack_parameters("etcd")["PermissionsBoundary"] == boundary
    world.wait_for_healthy_voters(1)


def test_advice_finishes_a_deletion_although_keys_and_log_groups_are_protected(
    world: World, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    iam, logs = world.playground.client("iam"), world.playground.client("logs")
    statement = {
        "Effect": "Deny",
        "Action": ["kms:ScheduleKeyDeletion", "logs:DeleteLogGroup"],
        "Resource": "*",
    }
    document = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    policy = iam.create_policy(PolicyName="company", PolicyDocument=document)["Policy"]["Arn"]
    install_shared_build(world.playground, tmp_path_factory)
    desk = DocShell(world, tmp_path / "desk")
    desk.run_verbatim([f"etcd-resize role --yes ManagedPolicyArns={policy}", format_creation_command(world)])

    page = (ROOT / "docs/incidents/missing-permission.md").read_text(encoding="utf-8")
    (condition,) = map(json.loads, re.findall(r"```json\n(.*?)```", page, re.DOTALL))
    pattern = condition["ArnNotLike"]["aws:PrincipalArn"].replace("123456789012", "000000000000")
    functions = world.playground.client("lambda").list_functions()["Functions"]
    assert {fnmatchcase(function["Role"], pattern) for function in functions} == {True}

    failure = desk.run_verbatim(["! etcd-resize delete --yes"])
    (command,) = re.findall(r"^  (etcd-resize .*--without-snapshot.*)$", failure, re.MULTILINE)
    for advice in (desk.run_verbatim([line]) for line in ("! etcd-resize status", "etcd-resize why")):
        assert "instances may still have" not in advice
        assert re.search("Next: .*delete --without-snapshot", advice), advice
    output = desk.run_verbatim([f"{command} --yes"])
    assert not world.exists
    groups = {group["logGroupName"] for group in logs.describe_log_groups()["logGroups"]}
    assert "/aws/lambda/etcd-etcd-health" in groups
    assert set(re.findall(r"- AWS::Logs::LogGroup (\S+)", failure)) == groups
    assert set(re.findall(r"The AWS::Logs::LogGroup (\S+) stays", output)) == groups
