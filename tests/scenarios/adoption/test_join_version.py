"""Test that a join changes neither the cluster's minor version nor its v2 API unless the user asks for that."""

from __future__ import annotations

import base64
import re
import shlex

import pytest

from etcd_resize.errors import Refused
from etcd_resize.model.credentials import User
from etcd_resize.planning.adoption.join_version import choose_matching_release
from tests.support.fakes.stacks.stack import FakeStack

EXISTING_MEMBERS = {"pg1": "10.9.0.1", "pg2": "10.9.0.2", "pg3": "10.9.0.3"}
DEBIAN_12, DEBIAN_13 = "debian-12-arm64-20250814-2204", "debian-13-arm64-20250814-2204"
INSTALLS_PACKAGE = base64.b64encode(b"#cloud-config\npackages: [etcd-server]\n").decode()
IMAGE_ID = "ami-0123456789abcdef0"
PINNED_3_4 = f"3.4.23#sha256={'ab' * 32}"


def prepare_join(version: str, image: str = DEBIAN_13, *, has_passwords: bool = False) -> FakeStack:
    """Return a stack that is about to join three members of this version."""
    world = FakeStack(existing=EXISTING_MEMBERS)
    world.bucket.kept_settings.clear()
    world.settings["EtcdVersion"] = ""
    world.etcd.versions = {member.id: version for member in world.etcd.members}
    world.settings["ImageId"] = IMAGE_ID
    world.instances.image_names = {IMAGE_ID: image}
    if has_passwords:
        world.etcd.root = User("root", "secret")
        world.secrets.texts = {"password": "secret"}
        world.settings |= {"EtcdUser": "root", "EtcdPasswordSecret": "password"}
    return world


def read_refusal(world: FakeStack, **settings: str) -> str:
    with pytest.raises(Refused) as refusal:
        world.send_settings_event("Create", **settings)
    return str(refusal.value)


@pytest.mark.parametrize(
    ("version", "image", "document", "advised"),
    [
        ("3.4.23", DEBIAN_13, "", PINNED_3_4),
        ("3.4.23", "hardened", "", PINNED_3_4),
        ("3.6.17", DEBIAN_13, INSTALLS_PACKAGE, "3.6.18"),
        ("3.5.16", DEBIAN_12, INSTALLS_PACKAGE, "3.5.37"),
    ],
)
def test_other_minor_version_is_refused_with_a_parameter_that_works(
    version: str, image: str, document: str, advised: str
) -> None:
    world = prepare_join(version, image)
    assert f"set EtcdVersion={advised} to keep the minor" in read_refusal(world, BaseUserData=document)
    world.send_settings_event("Create", EtcdVersion=advised)


@pytest.mark.parametrize(
    ("version", "advised"), [("3.6.5", "3.6.17"), ("3.5.16", "3.5.37"), ("3.4.23", "3.4.23")]
)
def test_matching_container_image_is_one_with_a_known_digest_if_possible(version: str, advised: str) -> None:
    assert choose_matching_release(version, "image") == advised


@pytest.mark.parametrize(
    ("version", "image", "settings"),
    [
        ("3.4.23", DEBIAN_12, {}),
        ("3.5.16", DEBIAN_13, {"BaseUserData": INSTALLS_PACKAGE}),
        ("3.5.16", "hardened", {}),
        ("3.4.23", DEBIAN_13, {"EtcdVersion": "distribution"}),
        ("3.4.23", DEBIAN_13, {"EtcdVersion": "3.5.37"}),
    ],
)
def test_same_or_requested_minor_version_joins(version: str, image: str, settings: dict[str, str]) -> None:
    assert (
        "minor version"
        not in prepare_join(version, image).send_settings_event("Create", **settings)["Warnings"]
    )


def test_image_with_its_own_etcd_needs_an_explicit_version() -> None:
    world = prepare_join("3.5.16")
    assert read_refusal(world, Dialect="coreos-cloudinit").endswith(
        "etcd 3.5, and set EtcdVersion=distribution"
    )
    world.send_settings_event("Create", EtcdVersion="distribution")


@pytest.mark.parametrize(
    ("requested", "image"),
    [("", DEBIAN_13), ("distribution", DEBIAN_13), ("distribution", "hardened"), ("3.5.37", DEBIAN_13)],
)
def test_3_4_and_3_5_with_passwords_are_refused(requested: str, image: str) -> None:
    world = prepare_join("3.4.23", image, has_passwords=True)
    refusal = read_refusal(world, EtcdVersion=requested)
    assert re.search(f"reject each other's tokens.*: set EtcdVersion={PINNED_3_4}$", refusal)
    world.send_settings_event("Create", EtcdVersion=PINNED_3_4)


def test_joined_stack_gets_warnings_and_can_leave() -> None:
    world = prepare_join("3.5.37", has_passwords=True)
    world.send_settings_event("Create")
    world.create_cluster(1)
    world.etcd.versions |= {member.id: "3.4.23" for member in world.etcd.members[:3]}
    world.etcd.v2_requests = 5
    warnings = world.send_settings_event(StabilizationSeconds="6")["Warnings"]
    assert "reject each other's tokens" in warnings
    assert "clients have used the v2 API" in warnings
    world.delete()
    assert world.list_member_names() == [*EXISTING_MEMBERS]


def test_upgrade_of_an_own_3_4_cluster_is_refused_only_while_authentication_is_enabled() -> None:
    world = FakeStack()
    world.secrets.texts = {"password": "secret"}
    world.resize(1, EtcdVersion=PINNED_3_4, EtcdUser="root", EtcdPasswordSecret="password")
    world.etcd.root = User("root", "secret")
    world.send_settings_event(ClusterSize="2")
    with pytest.raises(Refused, match="disable authentication for the upgrade"):
        world.send_settings_event(EtcdVersion="3.5.37")
    world.etcd.root = None
    world.send_settings_event(EtcdVersion="3.5.37", AutomaticReplacement="1-all")


def test_v2_clients_are_refused_with_an_option_that_keeps_the_others() -> None:
    world = prepare_join("3.5.16")
    world.etcd.serves_v2, world.etcd.v2_requests = True, 1
    (parameter,) = shlex.split(read_refusal(world, EtcdOptions="max-txn-ops=256").rpartition(": set ")[2])
    assert parameter == "EtcdOptions=max-txn-ops=256 enable-v2=true"
    assert (
        "v2" not in world.send_settings_event("Create", EtcdOptions=parameter.partition("=")[2])["Warnings"]
    )


@pytest.mark.parametrize("requests", [0, None])
def test_v2_api_without_evidence_of_clients_is_a_warning(requests: int | None) -> None:
    world = prepare_join("3.5.16")
    world.etcd.serves_v2, world.etcd.v2_requests = True, requests
    assert "new members do not serve the v2 API" in world.send_settings_event("Create")["Warnings"]
