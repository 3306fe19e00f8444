"""Each function's role allows the calls that the function makes in a whole run, and nothing else."""

from __future__ import annotations

import time
from collections.abc import Callable

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.permissions import FUNCTIONS, Call, Grant, Role, calls

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(400)]

EARLIER = "only in a stack that release 0.4 or an earlier one has created"
RECOVERY = "only for etcd-resize restore and repair; test_recovery.py compares their calls"
LAMBDA = "Lambda does it with the role, to put the function into its subnets; the function's code may not"
UNSEEN = {
    ("logs:CreateLogStream", ""): "Lambda writes the log with the role, not by a call of the function",
    ("logs:PutLogEvents", ""): "the same",
    ("s3:AbortMultipartUpload", "/*/snapshots/*"): "only when an upload of more than 8 MiB breaks off",
    ("s3:AbortMultipartUpload", "/may/snapshots/*"): "the same",
    ("s3:GetObject", "/*/restore/*"): RECOVERY,
    ("s3:PutObject", "/*/restore/*"): RECOVERY,
    ("s3:AbortMultipartUpload", "/*/restore/*"): RECOVERY,
    ("s3:GetObject", "/*/snapshots/*"): RECOVERY,
    ("s3:AbortMultipartUpload", "/*/snapshots/last-*"): RECOVERY,
    ("s3:PutObject", "/may/stacks/may/restarts.json"): "only for a large database, as in test_kubernetes.py",
    ("s3:ListBucket", ""): "without it S3 answers a read of what is not there as if it were forbidden",
    ("cloudformation:DescribeStackEvents", ""): "only if a stack of this name was deleted before",
    ("ssm:GetParameter", ""): "one of the account's own, which ImageId may be",
    ("ec2:GetConsoleOutput", ""): "only when an instance does not answer",
    ("ec2:DescribeInstanceStatus", ""): "only when the members of a stack that is deleted do not answer",
    (
        "cloudformation:DescribeStacks",
        "-Member*",
    ): "only in the first update from release 0.4 or an earlier one",
    ("cloudformation:ListStackResources", ""): EARLIER,
    ("cloudformation:ListStackResources", "-Member*"): EARLIER,
    (
        "ec2:ModifyNetworkInterfaceAttribute",
        "",
    ): "on the instance: AWS may ask for it once the interface is attached",
    ("ec2:DescribeVpcEndpoints", ""): "only with RouteTableIds",
    ("ec2:AssignPrivateIpAddresses", ""): LAMBDA,
    ("ec2:CreateNetworkInterface", ""): LAMBDA,
    ("ec2:DeleteNetworkInterface", ""): LAMBDA,
    ("ec2:DescribeNetworkInterfaces", ""): LAMBDA,
    ("ec2:DescribeSubnets", ""): LAMBDA,
    ("ec2:UnassignPrivateIpAddresses", ""): LAMBDA,
}
"""Rights that a run from 1 member to 2, to 1, to none does not use: the action, the objects, the reason."""


def test_each_role_allows_what_a_whole_run_asks_for_and_nothing_else(
    playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    begin = time.time()
    world = new_world(playground, "may")
    world.resize(1)
    names = FUNCTIONS.keys() - {"Check"}  # test_snapshots.py tests that role
    roles = {name: Role.of_stack(playground, "may", name) for name in names}
    bucket = playground.outputs("may")["SnapshotsBucket"]
    instance = world.machines[0].instance
    world.resize(2)
    playground.invoke("may", "Provider", {"renew": True})
    before, requests = calls(playground, begin), {}
    for name, actions in {"Health": [""], "Maintenance": ["snapshot", "defragment"]}.items():
        since = time.time()
        with world.ordered(
            "cold", "may-etcd-health"
        ):  # a warm function keeps what it has read about images for an hour
            for action in actions:
                playground.invoke("may", f"Watch/Cluster{name}", {"action": action})
        requests[name] = calls(playground, since)
    since = time.time()
    playground.invoke("may", "ClusterHealth")
    pass_on = Role.of_stack(playground, "may", "PassOn")
    assert len([call for call in calls(playground, since) if pass_on.granting(call)]) == 1
    since = time.time()
    world.resize(1)
    world.delete()
    requests["Provider"] = [*before, *calls(playground, since)]
    requests["Network"] = requests["Provider"]
    requests["Inside"] = [call for call in requests["Maintenance"] if not roles["Maintenance"].granting(call)]
    for name, role in roles.items():
        # the record also has the calls of Inside, which the others invoke, and of a scheduled health report
        remaining = (
            "Health",
            "Inside",
            *(("Provider", "Network") if name in {"Provider", "Network"} else ()),
        )
        allowing = (role, *(roles[other] for other in remaining))
        assert [
            call for call in requests[name] if not any(statement.granting(call) for statement in allowing)
        ] == [], name
        used = {grant for call in requests[name] for grant in role.granting(call)}
        unseen = {(grant.action, _objects(grant, bucket)) for grant in role.allowed if grant not in used}
        spoken_of = {(grant.action, _objects(grant, bucket)) for grant in role.allowed}
        # Health needs this for the age of the newest snapshot, and Provider for the stacks whose certificates it renews
        lists = {("s3:ListBucket", "")} if name in {"Health", "Provider"} else set()
        assert unseen == (UNSEEN.keys() & spoken_of) - lists, name
    assert_no_wildcard_but_where_there_is_no_resource(roles["Provider"])
    assert_a_function_gone_bad_is_refused(roles["Provider"], bucket, instance)


def assert_no_wildcard_but_where_there_is_no_resource(role: Role) -> None:
    assert not [grant for grant in role.allowed if "*" in grant.action]
    all_actions = {grant.action for grant in role.allowed if grant.resource == "*"}
    assert all_actions == {
        "cloudformation:ListStacks",
        *("ec2:DescribeImages", "ec2:DescribeInstances", "ec2:DescribeInstanceStatus"),
        *("ec2:DescribeNetworkInterfaces", "ec2:DescribeSubnets"),
        *("kms:Decrypt", "kms:GenerateDataKey"),  # the key's own policy limits this
    }


def assert_a_function_gone_bad_is_refused(role: Role, bucket: str, instance: str) -> None:
    objects = f"arn:aws:s3:::{bucket}"
    managed = {"aws:ResourceTag/etcd-resize:provider": role.function}
    protection = {"ec2:Attribute/DisableApiTermination": "true"}
    stop = {"ec2:Attribute/DisableApiStop": "true"}
    own_call = Call("ec2:ModifyInstanceAttribute", _machine_of(role, instance), {**managed, **protection})
    assert role.granting(own_call)
    assert role.granting(Call(own_call.action, own_call.resource, {**managed, **stop}))
    hostile = [
        Call(own_call.action, own_call.resource, {**managed, "ec2:Attribute/UserData": "IyEvYmluL3No"}),
        Call(own_call.action, own_call.resource, protection),
        Call(
            own_call.action,
            own_call.resource,
            {"aws:ResourceTag/etcd-resize:provider": "another's", **protection},
        ),
        Call("ec2:DescribeInstanceAttribute", own_call.resource, {}),  # the UserData is an attribute
        Call(
            "ec2:GetConsoleOutput", own_call.resource, {"aws:ResourceTag/etcd-resize:provider": "another's"}
        ),
        Call("ec2:TerminateInstances", own_call.resource, managed),
        Call("ec2:CreateNetworkInterface", own_call.resource.replace("instance", "subnet"), {}),
        Call("ec2:DescribeSubnets", "*", {}),
        Call("s3:PutObject", f"{objects}/may/snapshots/20260101T000000Z-may-1.db", {}),
        Call("s3:GetObject", "arn:aws:s3:::another/may/cluster.json", {}),
        Call("s3:DeleteObject", f"{objects}/may/cluster.json", {}),
        Call("s3:PutObject", f"{objects}/anything", {}),
        Call("s3:ListBucket", "arn:aws:s3:::another", {}),
        Call(
            "secretsmanager:GetSecretValue",
            "arn:aws:secretsmanager:us-east-1:000000000000:secret:etcd/root",
            {},
        ),
        Call("iam:PassRole", "arn:aws:iam::000000000000:role/any", {}),
        Call("lambda:UpdateFunctionCode", role.function, {}),
    ]
    assert [call for call in hostile if role.granting(call)] == []


def _machine_of(role: Role, instance: str) -> str:
    """The instance's ARN, in the function's account and region."""
    _, partition, _, region, account, *_ = role.function.split(":")
    return f"arn:{partition}:ec2:{region}:{account}:instance/{instance}"


def _objects(grant: Grant, bucket: str) -> str:
    """The objects of the bucket, or the nested stacks, for which the right is; empty for all else."""
    if "-Member*" in grant.resource:
        return "-Member*"
    return grant.resource.removeprefix(f"arn:aws:s3:::{bucket}") if grant.action.startswith("s3:") else ""
