"""Test that only CloudFormation sets the tags that begin with ``aws:``, by which the product knows its instances."""

from __future__ import annotations

from types import SimpleNamespace
from typing import cast

import pytest
from botocore.exceptions import ClientError

from etcd_resize.aws import STACK_ID_TAG, parse_tags
from etcd_resize.model.health.report import StoredMember
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis.members import list_foreign_instances_at_addresses
from tests.playground.stack_client import SINGLE_MEMBER_TEMPLATE, StackClient

pytestmark = [pytest.mark.stack, pytest.mark.long]


def test_users_can_neither_set_nor_remove_reserved_tags(cloud: StackClient) -> None:
    parameters, tags = cloud.build_single_member_parameters(), [{"Key": STACK_ID_TAG, "Value": "other"}]
    forged = SINGLE_MEMBER_TEMPLATE.replace("Key: Name", f"Key: '{STACK_ID_TAG}'")
    assert cloud.create("forged", forged, **parameters) == "ROLLBACK_COMPLETE"
    cloud.delete("forged")
    assert cloud.create("tagged", SINGLE_MEMBER_TEMPLATE, **parameters) == "CREATE_COMPLETE"
    instance = cloud.wait_for_machine().instance
    for change_tags in (cloud.ec2.create_tags, cloud.ec2.delete_tags):
        with pytest.raises(ClientError, match="reserved"):
            change_tags(Resources=[instance], Tags=tags)
    with pytest.raises(ClientError, match="reserved"):
        cloud.ec2.run_instances(
            ImageId="ami-1",
            MinCount=1,
            MaxCount=1,
            TagSpecifications=[{"ResourceType": "instance", "Tags": tags}],
        )
    (reservation,) = cloud.ec2.describe_instances(InstanceIds=[instance])["Reservations"]
    assert ":stack/tagged/" in parse_tags(reservation["Instances"][0])[STACK_ID_TAG]

    # For the stack of a cluster, this is a foreign instance at the address of its member.
    account = cast("Account", SimpleNamespace(client=lambda _: cloud.ec2))
    stack = Stack("etcd", "arn:stack/etcd/1", "", {"VpcId": reservation["Instances"][0]["VpcId"]}, {})
    records = [StoredMember("etcd-1", parameters["Address"], "i-terminated")]
    assert [found.id for found in list_foreign_instances_at_addresses(account, stack, records)] == [instance]
    cloud.delete("tagged")
