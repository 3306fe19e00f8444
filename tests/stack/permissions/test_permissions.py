"""Test that each function's role allows the calls that the function makes in a full run, and nothing else."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.stacks.permissions import FUNCTIONS_BY_ROLE, Call, Grant, Role, read_denials

pytestmark = [pytest.mark.ci, pytest.mark.stack]

ONLY_FOR_RECOVERY = "only for etcd-resize restore and repair"
ONLY_AFTER_DNS_FAILURE = "only to retry a publication of the DNS records"
ONLY_FOR_RESTARTS = {("ec2:RebootInstances", ""), ("ec2:StartInstances", "")}
USED_BY_LAMBDA = (
    "Lambda does it with the role, to put the function into its subnets; the function's code may not"
)
UNUSED_PERMISSIONS = {
    ("logs:CreateLogStream", ""): "Lambda writes the log with the role, not by a call of the function",
    ("logs:PutLogEvents", ""): "the same",
    ("s3:AbortMultipartUpload", "/may/snapshots/*"): "only when an upload of more than 8 MiB breaks off",
    ("s3:GetObject", "/*/snapshots/*"): ONLY_FOR_RECOVERY,
    ("s3:AbortMultipartUpload", "/*/snapshots/last-*"): ONLY_FOR_RECOVERY,
    ("s3:PutObject", "/_logs/requested/*"): "only for etcd-resize logs, in a presigned URL",
    ("s3:PutObject", "/_logs/saved/*"): "only when an unhealthy member leaves, in a presigned URL",
    ("s3:PutObject", "/may/stacks/may/dns.json"): ONLY_AFTER_DNS_FAILURE,
    ("ssm:GetParameter", ""): "one of the account's own, which ImageId may be",
    ("ec2:StopInstances", ""): ONLY_FOR_RECOVERY,
    ("ec2:DescribeVolumes", ""): "only when an update changes a parameter of the members",
    ("ec2:GetConsoleOutput", ""): "only when an instance does not answer",
    (
        "ec2:ModifyNetworkInterfaceAttribute",
        "",
    ): "on the instance: AWS may ask for it once the interface is attached",
    ("ec2:DeleteTags", ""): "only when an update clears RouteTableIds",
    ("ec2:AssignPrivateIpAddresses", ""): USED_BY_LAMBDA,
    ("ec2:CreateNetworkInterface", ""): USED_BY_LAMBDA,
    ("ec2:DeleteNetworkInterface", ""): USED_BY_LAMBDA,
    ("ec2:DescribeNetworkInterfaces", ""): USED_BY_LAMBDA,
    ("ec2:DescribeSubnets", ""): USED_BY_LAMBDA,
    ("ec2:UnassignPrivateIpAddresses", ""): USED_BY_LAMBDA,
}
"""The reason for each permission that a run from 1 member to 2, to 1 and to none does not use.

Each key is an action and the objects to which it applies.
"""


@pytest.mark.usefixtures("with_endpoint")  # Otherwise, the network function gets further permissions.
def test_each_role_allows_exactly_the_calls_of_a_full_run(
    playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    world = new_world(playground, "may")
    world.resize(1)
    names = FUNCTIONS_BY_ROLE.keys() - {"Check"}  # test_snapshots.py tests that role.
    roles = {name: Role.from_stack(playground, "may", name) for name in names}
    bucket = playground.get_outputs("may")["SnapshotsBucket"]
    instance = world.machines[0].instance
    world.resize(2)
    playground.invoke_function("may", "Provider", {"renew": True})
    # The health check writes its history only if that has changed, and a scheduled check may have come first.
    playground.client("s3").delete_object(Bucket=bucket, Key="may/stacks/may/history.json")
    playground.invoke_function("may", "Watch/ClusterHealth")
    for action in ("snapshot", "defragment"):
        playground.invoke_function("may", "Watch/ClusterMaintenance", {"action": action})
    world.resize(1)
    assert [denial for role in roles.values() for denial in read_denials(playground, role.name)] == []
    world.delete()
    differences = {}
    for name, role in roles.items():
        unused = {
            (grant.action, _get_grant_scope(grant, bucket)) for grant in role.find_unused_grants(playground)
        }
        granted = {(grant.action, _get_grant_scope(grant, bucket)) for grant in role.allowed}
        retries = {("route53:ChangeResourceRecordSets", "")} if name == "Health" else set()
        if name == "Health" and not playground.in_vpc_prefix:  # Without a name server, no name is checked.
            retries.add(("route53:ListResourceRecordSets", ""))
        # The network function looks up the subnets of a new stack itself.
        lookups = {("ec2:DescribeSubnets", "")} if name == "Network" else set()
        moves = {("ec2:DescribeInstances", "")} if name == "Network" else set()  # Only for new subnets.
        restarts = ONLY_FOR_RESTARTS if name == "Health" else set()
        # The functions that write snapshots use their key. The others need it only for stored objects.
        keys = {grant for grant in granted if grant[1] == "key/*" and name not in {"Provider", "Inside"}}
        expected = UNUSED_PERMISSIONS.keys() & (granted - lookups) | retries | moves | restarts | keys
        # A scheduled check records an outage if it happens to see a member that is joining or leaving.
        differences[name] = (unused ^ expected) - {("s3:PutObject", "/may/stacks/may/outages.json")}
    assert {name: grants for name, grants in differences.items() if grants} == {}
    assert_wildcards_only_where_unavoidable(roles["Provider"])
    assert_compromised_function_is_denied(roles["Provider"], bucket, instance)


def assert_wildcards_only_where_unavoidable(role: Role) -> None:
    assert not [grant for grant in role.allowed if "*" in grant.action]
    all_actions = {grant.action for grant in role.allowed if grant.resource == "*"}
    assert all_actions == {
        "cloudformation:ListStacks",
        *("ec2:DescribeImages", "ec2:DescribeInstances", "ec2:DescribeInstanceStatus", "ec2:DescribeVolumes"),
        *(action for (action, _), reason in UNUSED_PERMISSIONS.items() if reason == USED_BY_LAMBDA),
        *("kms:Decrypt", "kms:GenerateDataKey"),  # The key's own policy limits these.
    }


def assert_compromised_function_is_denied(role: Role, bucket: str, instance: str) -> None:
    objects = f"arn:aws:s3:::{bucket}"
    own_tags = {"aws:ResourceTag/etcd-resize:provider": role.function}
    protection = {"ec2:Attribute/DisableApiTermination": "true"}
    stop = {"ec2:Attribute/DisableApiStop": "true"}
    own_call = Call(
        "ec2:ModifyInstanceAttribute", _build_instance_arn(role, instance), {**own_tags, **protection}
    )
    assert role.find_allowing_grants(own_call)
    assert role.find_allowing_grants(Call(own_call.action, own_call.resource, {**own_tags, **stop}))
    hostile = [
        Call(own_call.action, own_call.resource, {**own_tags, "ec2:Attribute/UserData": "IyEvYmluL3No"}),
        Call(own_call.action, own_call.resource, protection),
        Call(
            own_call.action,
            own_call.resource,
            {"aws:ResourceTag/etcd-resize:provider": "another's", **protection},
        ),
        # The UserData is an attribute.
        Call("ec2:DescribeInstanceAttribute", own_call.resource, {}),
        Call(
            "ec2:GetConsoleOutput", own_call.resource, {"aws:ResourceTag/etcd-resize:provider": "another's"}
        ),
        Call("ec2:TerminateInstances", own_call.resource, own_tags),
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
    assert [call for call in hostile if role.find_allowing_grants(call)] == []


def _build_instance_arn(role: Role, instance: str) -> str:
    """Build the instance's ARN in the function's account and region."""
    _, partition, _, region, account, *_ = role.function.split(":")
    return f"arn:{partition}:ec2:{region}:{account}:instance/{instance}"


def _get_grant_scope(grant: Grant, bucket: str) -> str:
    """Return the bucket objects, nested stacks or keys to which a permission applies, or else an empty string."""
    for scope in ("-Member*", "key/*"):
        if scope in grant.resource:
            return scope
    return grant.resource.removeprefix(f"arn:aws:s3:::{bucket}") if grant.action.startswith("s3:") else ""
