"""Test rolling upgrades of etcd. Each minor version needs its own deploy, which replaces all members."""

from __future__ import annotations

import base64

import pytest

from etcd_resize.errors import Refused
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.fakes.stacks.unapplied_values import leave_values_unapplied


def test_rolling_upgrade_over_two_minor_versions() -> None:
    """During the upgrade, the cluster has members of two versions, which no join rule may refuse."""
    world = FakeStack()
    world.resize(3, EtcdVersion="3.5.37")
    replacements = {"Replace1": "green", "Replace2": "green", "Replace3": "green"}
    skipping = world.deploy(3, EtcdVersion="3.7.4", **replacements)
    assert skipping.reason.endswith("replace all members with 3.6.18 first")
    for version in ("3.6.17", "3.7.4"):
        world.etcd.history.clear()
        world.resize(3, EtcdVersion=version, **replacements)
        changes = [change.split()[0] for change in world.etcd.history]
        assert changes == [*["add", "promote"] * 3, "snapshot", "lead", *["remove"] * 3]
        assert [world.etcd.versions[member.id] for member in world.etcd.members] == [version] * 3


def test_upgraded_members_stay_if_the_update_fails_after_the_old_ones_have_left() -> None:
    """Regression test: old members cannot join a newer cluster, so the rollback failed and blocked the stack."""
    world = FakeStack()
    world.resize(2, EtcdVersion="3.6.17")
    before, were = world.member_entries, dict(world.settings)
    world.send_settings_event(EtcdVersion="3.7.4", AutomaticReplacement="1-all")
    upgraded = [world.create_member(number, before) for number in (1, 2)]
    world.reconcile(upgraded)  # The response is lost.
    world.roll_back_settings(were)
    world.reconcile(before)
    world.delete_obsolete_members(upgraded)
    assert world.etcd.has_quorum
    assert [*world.etcd.versions.values()][-2:] == ["3.7.4"] * 2

    world.etcd.history.clear()
    world.resize(2, EtcdVersion="3.7.4", Replace1="green", Replace2="green")
    assert [change.split()[0] for change in world.etcd.history].count("remove") == 2
    assert world.list_member_names() == ["etcd-1", "etcd-2"]


def create_v2_cluster(version: str = "3.5.37") -> FakeStack:
    """Create three members that serve the v2 API, with ``version`` as the etcd version for new members."""
    world = FakeStack()
    world.resize(3, EtcdVersion="3.5.37", Replacements=" ".join(["blue"] * 8))
    with leave_values_unapplied():
        world.resize(3, EtcdVersion=version)
    world.etcd.serves_v2 = True
    return world


@pytest.mark.parametrize(
    ("stored", "change"),
    [
        ("3.5.37", {"EtcdVersion": "3.6.17"}),
        ("3.5.37", {"EtcdVersion": "3.7.4", "AutomaticReplacement": "1-2"}),
        ("3.6.17", {"AutomaticReplacement": "1-all"}),
        ("3.6.17", {"ClusterSize": "4"}),
    ],
)
def test_upgrade_is_refused_while_a_member_serves_the_v2_api(stored: str, change: dict[str, str]) -> None:
    world = create_v2_cluster(stored)
    before = world.bucket.read_settings(events.STATE_PREFIX)
    with pytest.raises(Refused, match="no v2 API, which is served by etcd-1, etcd-2, etcd-3: move the"):
        world.send_settings_event(**change)
    after = world.bucket.read_settings(events.STATE_PREFIX)
    assert before
    assert after
    assert (after.properties, after.markers) == (before.properties, before.markers)


@pytest.mark.parametrize(
    ("stored", "change"),
    [
        ("3.5.37", {"AutomaticReplacement": "1-all"}),
        ("3.5.37", {"EtcdVersion": "3.5.33", "ClusterSize": "5", "AutomaticReplacement": "1-2"}),
        ("3.6.17", {"AutomaticReplacement": "1-2"}),
    ],
    ids=["all members", "another patch release", "healing"],
)
def test_other_changes_only_warn_of_the_v2_api(stored: str, change: dict[str, str]) -> None:
    warnings = create_v2_cluster(stored).send_settings_event(**change)["Warnings"]
    assert warnings.startswith("new members do not serve the v2 API, unlike etcd-1, etcd-2, etcd-3")


def test_rollback_is_not_refused_for_the_v2_api() -> None:
    world = create_v2_cluster("3.6.17")
    were = dict(world.settings)
    world.send_settings_event(EtcdVersion="3.5.37")
    assert world.roll_back_settings(were)["Warnings"] == "none"


@pytest.mark.parametrize(("value", "warns"), [("true", False), ('"false"', True)])
def test_members_that_will_serve_the_v2_api_get_no_warning(value: str, *, warns: bool) -> None:
    document = f"#!/bin/sh\necho ETCD_ENABLE_V2={value} >/etc/default/etcd\n".encode()
    answer = create_v2_cluster().send_settings_event(
        AutomaticReplacement="1-2", BaseUserData=base64.b64encode(document).decode()
    )
    assert (answer["Warnings"] != "none") == warns
