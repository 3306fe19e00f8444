"""Test that a deletion which waits for its last snapshot names a missing route, but only with evidence."""

from __future__ import annotations

import pytest

from tests.support.account.clusters import add_cluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import Document, build_error
from tests.support.account.services.stacks import ResourceRecord
from tests.support.account.services.vpc import NETWORK_PARAMETERS

LOCAL_ROUTE = {"DestinationCidrBlock": "172.31.0.0/16", "GatewayId": "local", "State": "active"}
NAT_ROUTE = {"DestinationCidrBlock": "0.0.0.0/0", "NatGatewayId": "nat-1", "State": "active"}
FINDING = "no route to S3"


def begin_deletion(
    account: FakeAccount, *routes: Document, cluster_status: str = "DELETE_IN_PROGRESS"
) -> None:
    """Add a stack that is being deleted, whose subnets have only the main route table with these routes."""
    stack = add_cluster(account)
    stack.parameters |= {**NETWORK_PARAMETERS, "InstanceType": "t4g.small", "RouteTableIds": "rtb-private"}
    stack.template = {
        "Resources": {
            "Settings": {"Type": "Custom::EtcdSettings"},
            "Cluster": {"Type": "Custom::EtcdCluster"},
            "Provider": {"Type": "AWS::Lambda::Function"},
        }
    }
    stack.set_status("DELETE_IN_PROGRESS")
    stack.add_event("Cluster", ResourceRecord("Custom::EtcdCluster", "cluster", cluster_status))

    account.ec2.route_tables[0]["Routes"] = [LOCAL_ROUTE, *routes]
    account.ec2.endpoints[0]["RouteTableIds"] = ["rtb-private"]


@pytest.mark.parametrize("line", ["status", "status --json", "why"])
@pytest.mark.parametrize("routes", [(), (NAT_ROUTE | {"State": "blackhole"},)])
def test_missing_route_is_named(account: FakeAccount, line: str, routes: tuple[Document, ...]) -> None:
    begin_deletion(account, *routes)
    output = account.run(f"etcd-resize {line}").stdout
    assert f"{FINDING} from subnet-a, subnet-b, subnet-c" in output
    assert "route tables are rtb-private" in output


def test_finding_ends_when_the_subnets_have_their_route_table_again(account: FakeAccount) -> None:
    begin_deletion(account)
    table = account.ec2.route_tables[0] | {"RouteTableId": "rtb-private", "Associations": []}
    account.ec2.route_tables.append(table)

    table["Associations"] = [{"SubnetId": "subnet-a"}, {"SubnetId": "subnet-b"}]
    assert f"{FINDING} from subnet-c:" in account.run("etcd-resize status").stdout

    table["Associations"] = [{"SubnetId": subnet["SubnetId"]} for subnet in account.ec2.subnets]
    assert FINDING not in account.run("etcd-resize status").stdout


def test_route_that_may_lead_to_s3_is_not_blamed(account: FakeAccount) -> None:
    begin_deletion(account, NAT_ROUTE)
    assert FINDING not in account.run("etcd-resize status").output


def test_route_is_not_blamed_after_the_last_snapshot(account: FakeAccount) -> None:
    begin_deletion(account, cluster_status="DELETE_COMPLETE")
    assert FINDING not in account.run("etcd-resize status").output


@pytest.mark.parametrize("operation", ["describe_route_tables", "describe_stack_events"])
def test_route_is_not_blamed_without_evidence(account: FakeAccount, operation: str) -> None:
    begin_deletion(account)
    account.responses[operation] = build_error("AccessDenied")
    terminal = account.run("etcd-resize status")
    assert "CloudFormation is changing the stack" in terminal.stdout
    assert FINDING not in terminal.output
