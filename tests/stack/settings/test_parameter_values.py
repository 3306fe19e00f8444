"""Test parameter values as users paste them, which sam and CloudFormation pass on to the function."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from botocore.exceptions import ClientError

from playground.client.local import Playground
from playground.load.world import World
from tests.support.stacks.permissions import create_client

pytestmark = [pytest.mark.long, pytest.mark.stack, pytest.mark.timeout(400)]

LONG_DOCUMENT = b"#cloud-config\n" + b"# why we do this\n" * 2000
"""A document that is too long for a parameter."""
DOCUMENT_KEY = "machines*?$.yaml"
"""A key whose characters must not become wildcards in the provider function's policy."""


def test_pasted_values_are_normalized_and_a_long_document_is_read_from_a_bucket(
    playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    s3 = playground.client("s3")
    s3.create_bucket(Bucket="shop-files")
    s3.put_object(Bucket="shop-files", Key=DOCUMENT_KEY, Body=LONG_DOCUMENT)
    release, _, digest = playground.format_etcd_version_parameter(playground.default_etcd_version).partition(
        "#sha256="
    )
    world = new_world(playground, "pasted")
    world.resize(
        1,
        EtcdVersion=f"v{release}#sha256={digest.upper()}" if digest else f"v{release}",
        Domain="Pasted.Internal.",
        AutoCompactionRetention=" 2h ",
        BaseUserData=f"s3://shop-files/{DOCUMENT_KEY}",
    )
    assert playground.get_outputs("pasted")["Domain"] == "pasted.internal"
    s3.put_object(Bucket="shop-files", Key="machines-of-others$.yaml", Body=b"secret")
    role = playground.client("cloudformation").describe_stack_resource(
        StackName="pasted", LogicalResourceId="ProviderRole"
    )
    provider_s3 = create_client(playground, "s3", role["StackResourceDetail"]["PhysicalResourceId"])
    assert provider_s3.get_object(Bucket="shop-files", Key=DOCUMENT_KEY)["Body"].read() == LONG_DOCUMENT
    with pytest.raises(ClientError, match="AccessDenied"):
        provider_s3.get_object(Bucket="shop-files", Key="machines-of-others$.yaml")
    s3.delete_object(Bucket="shop-files", Key=DOCUMENT_KEY)
    world.resize(2)
    world.wait_for_healthy_voters(2)
    refused = world.deploy(2, RestoreFrom="s3://shop-files/other.db")
    assert "RestoreFrom is only for a new cluster, and this stack has one" in refused.reason
