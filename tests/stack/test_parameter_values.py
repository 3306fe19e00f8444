"""Test parameter values as users paste them, which sam and CloudFormation pass on to the function."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from playground.client.local import Playground
from playground.load.world import World

pytestmark = [pytest.mark.stack, pytest.mark.ci, pytest.mark.timeout(400)]

LONG_DOCUMENT = b"#cloud-config\n" + b"# why we do this\n" * 2000
"""A document that is too long for a parameter."""


def test_pasted_values_are_normalized_and_a_long_document_is_read_from_a_bucket(
    playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    s3 = playground.client("s3")
    s3.create_bucket(Bucket="shop-files")
    s3.put_object(Bucket="shop-files", Key="machines.yaml", Body=LONG_DOCUMENT)
    release, _, digest = playground.format_etcd_version_parameter(playground.default_etcd_version).partition(
        "#sha256="
    )
    world = new_world(playground, "pasted")
    world.resize(
        1,
        EtcdVersion=f"v{release}#sha256={digest.upper()}" if digest else f"v{release}",
        Domain="Pasted.Internal.",
        AutoCompactionRetention=" 2h ",
        BaseUserData="s3://shop-files/machines.yaml",
    )
    assert playground.get_outputs("pasted")["Domain"] == "pasted.internal"
    s3.delete_object(Bucket="shop-files", Key="machines.yaml")
    world.resize(2)
    world.wait_for_healthy_voters(2)
    refused = world.deploy(2, RestoreFrom="s3://shop-files/other.db")
    assert "RestoreFrom is only for a new cluster, and this stack has one" in refused.reason
