"""Test which etcd release a new cluster gets, and the warnings about that choice."""

from __future__ import annotations

from functools import partial

import pytest

from etcd_resize.errors import Refused
from etcd_resize.etcd.releases import DEFAULT_VERSION, IMAGE_DIGESTS, choose_etcd_source
from etcd_resize.model.specs import EtcdVersion
from tests.support.fakes.stacks import stack
from tests.support.fakes.stacks.stack import FakeStack

MINOR_VERSION = DEFAULT_VERSION.rpartition(".")[0]
NEWER, NEWEST = f"{MINOR_VERSION}.99", f"{MINOR_VERSION}.100"
CHECKSUMS = {"amd64": "a" * 64, "arm64": "b" * 64}


def get_member_versions(world: FakeStack) -> set[str]:
    return {world.etcd.versions[member.id] for member in world.etcd.members}


def test_new_cluster_starts_on_the_newest_patch_release() -> None:
    world = FakeStack(published={NEWEST: CHECKSUMS, NEWER: CHECKSUMS})
    world.resize(3, EtcdVersion="")
    assert get_member_versions(world) == {NEWEST}
    assert world.stack().stored_settings.warnings == ()


def test_later_members_get_the_stored_release_even_after_a_rollback() -> None:
    world = FakeStack(published={NEWER: CHECKSUMS})
    world.resize(1, EtcdVersion="")
    world.published = {NEWEST: CHECKSUMS}
    world.install_error = "etcd does not start"
    assert not world.deploy(3).ok
    world.install_error = ""
    world.resize(3)
    assert get_member_versions(world) == {NEWER}


@pytest.mark.parametrize("failing_call", ["fetch_newer_releases", "download"])
def test_failure_falls_back_to_the_built_in_release_with_a_warning(
    failing_call: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = FakeStack(published={NEWER: CHECKSUMS})
    download = world.download

    def fail_except_for_built_in_archive(argument: str, checksums: tuple[str, ...] = ()) -> bytes:
        if f"/v{DEFAULT_VERSION}/" in argument:
            return download(argument, checksums)
        raise OSError("timed out") if failing_call == "download" else Refused("timed out", "try again later")

    with monkeypatch.context() as patch:
        patch.setattr(world, failing_call, fail_except_for_built_in_archive)
        world.resize(1, EtcdVersion="")
    assert get_member_versions(world) == {DEFAULT_VERSION}
    (warning,) = world.stack().stored_settings.warnings
    assert f"etcd {DEFAULT_VERSION}, which may be outdated" in warning
    assert "timed out" in warning
    assert warning.endswith("run etcd-resize replace --all")
    world.resize(1, AutomaticReplacement="1-all", Replace1="")
    assert get_member_versions(world) == {NEWER}


@pytest.mark.parametrize(
    "parameters",
    [
        {"EtcdVersion": DEFAULT_VERSION},
        {"EtcdVersion": "distribution"},
        {"EtcdRelease": f"https://mirror.example/etcd-v{DEFAULT_VERSION}.tar.gz#sha256={'c' * 64}"},
        {"Dialect": "ignition", "BaseUserData": ""},
    ],
)
def test_nothing_is_looked_up_if_etcd_has_another_source(
    parameters: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    world = FakeStack()
    monkeypatch.setattr(world, "fetch_newer_releases", lambda _: pytest.fail("GitHub was queried"))
    assert world.send_settings_event(**{"EtcdVersion": "", **parameters})["Warnings"] == "none"


def test_published_archive_does_not_change_the_container_image() -> None:
    source = choose_etcd_source(EtcdVersion(published={NEWER: CHECKSUMS}), "image", b"", None)
    assert source.image.endswith(IMAGE_DIGESTS["3.6.17"])


@pytest.mark.parametrize(("dialect", "version"), [("cloud-init", "3.6.18"), ("ignition", "3.6.17")])
def test_cluster_gets_the_newest_built_in_release_that_its_dialect_can_install(
    dialect: str, version: str
) -> None:
    world = FakeStack(settings={"Dialect": dialect, "EtcdVersion": ""})
    world.resize(1)
    world.resize(3)
    assert get_member_versions(world) == {version}


def test_refused_version_of_the_container_image_names_a_step_with_a_known_digest() -> None:
    world = FakeStack(settings={"Dialect": "ignition"})
    world.resize(1, EtcdVersion=f"3.6.10#sha256={'c' * 64}")
    refused = world.deploy(1, EtcdVersion="3.7.4", Replace1="green")
    assert refused.reason.endswith("replace all members with 3.6.17 first")

    world.resize(1, EtcdVersion="3.6.17", Replace1="green")
    assert get_member_versions(world) == {"3.6.17"}


@pytest.mark.parametrize(("dialect", "step"), [("cloud-init", "3.6.18"), ("ignition", "3.6.17")])
def test_version_that_only_the_instance_reveals_is_refused_with_a_step_that_it_can_install(
    dialect: str, step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = FakeStack(settings={"Dialect": dialect})
    world.resize(1, EtcdVersion=f"3.6.10#sha256={'c' * 64}")
    monkeypatch.setattr(stack, "FakeMachine", partial(stack.FakeMachine, version="3.7.4"))

    refused = world.deploy(1, EtcdVersion="distribution", Replace1="green")

    assert "etcd-1 cannot join: etcd 3.7.4" in refused.reason
    assert f"replace all members with {step} first" in refused.reason


@pytest.mark.parametrize(("version", "is_untested"), [(NEWER, False), ("3.99.0", True), ("4.0.0", True)])
def test_untested_minor_version_gets_a_warning(version: str, *, is_untested: bool) -> None:
    warnings = FakeStack().send_settings_event(EtcdVersion=f"{version}#sha256={'c' * 64}")["Warnings"]
    assert (f"has not been tested with etcd {version}" in warnings) == is_untested
