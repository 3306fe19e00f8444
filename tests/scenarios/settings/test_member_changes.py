"""Test whole updates that change a parameter of the members without naming them."""

from __future__ import annotations

import re
from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcd_resize.cloudformation.properties import SETTINGS_RESOURCE_TYPE
from etcd_resize.errors import Forbidden
from etcd_resize.model.aws.instances import InstanceSize
from etcd_resize.model.records import REPLACING, RecoveryRecord
from etcd_resize.resources.settings import member_changes
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.cloudformation import get_entry_instance
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.fakes.updates.deployment import At, Deployer
from tests.support.fakes.updates.incidents import Cancel, FailInstallation, FailMember, LoseResponse
from tests.support.fakes.updates.resize_state_machine import ResizeStateMachine


def create_stack(**parameters: str) -> Deployer:
    machine = ResizeStateMachine()
    machine.create_stack(
        {"ClusterSize": "3", "EtcdVersion": "3.6.17", "StabilizationSeconds": "0", **parameters}
    )
    return machine.deployer


def update(deployer: Deployer, *incidents: At, **changes: str) -> tuple[list[int], str]:
    """Run an update, and return the numbers of the members that are new afterwards, and why it has failed."""
    old_entries = deployer.revision.entries
    reason = deployer.update_stack(changes, incidents)
    numbers = [
        number for number, entry in enumerate(deployer.revision.entries, 1) if entry not in old_entries
    ]
    return numbers, reason


def test_larger_type_replaces_the_members_once() -> None:
    deployer = create_stack()

    assert update(deployer, InstanceType="t4g.medium") == ([1, 2, 3], "")
    assert deployer.revision.cluster_attributes["Outdated"] == "none"
    assert update(deployer, TimeoutSeconds="70") == ([], "")


def test_refusal_names_the_values_and_the_marker_that_leads_on() -> None:
    deployer = create_stack(Members="green")

    replaced, reason = update(deployer, AutoCompactionRetention="30m")

    assert (replaced, "AutoCompactionRetention=1h to 30m" in reason) == ([], True)
    (marker,) = re.findall(r"add Members=(\w+) ", reason)
    assert update(deployer, AutoCompactionRetention="30m", Members=marker) == ([1, 2, 3], "")


def test_update_that_names_a_member_replaces_only_that_one() -> None:
    deployer = create_stack()

    assert update(deployer, InstanceType="t4g.medium", Replace2="green") == ([2], "")
    assert update(deployer, TimeoutSeconds="70") == ([], "")
    assert "etcd-2 would go from InstanceType=t4g.medium" in update(deployer, InstanceType="t4g.small")[1]


def test_marker_of_a_new_member_names_no_running_one() -> None:
    changes = {"ClusterSize": "4", "Replace4": "green", "VolumeSize": "40"}

    assert update(create_stack(), **changes) == ([1, 2, 3, 4], "")


def test_volume_that_was_enlarged_by_hand_does_not_shrink() -> None:
    deployer = create_stack()
    first = get_entry_instance(deployer.revision.entries[0])
    deployer.world.instances.sizes[first] = InstanceSize("t4g.small", 40)

    assert "etcd-1 would go from VolumeSize=40 to 20" in update(deployer, InstanceType="t4g.medium")[1]
    assert update(deployer, VolumeSize="40") == ([2, 3], "")


def test_denied_lookup_of_the_volumes_is_the_reason_to_name_the_members(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    deployer = create_stack()
    denial = Forbidden("not authorized to perform: ec2:DescribeVolumes", remedy="")
    monkeypatch.setattr(deployer.world.instances, "list_sizes", Mock(side_effect=denial))

    assert "ec2:DescribeVolumes" in update(deployer, InstanceType="t4g.medium")[1]
    assert update(deployer, TimeoutSeconds="70") == ([], "")
    assert update(deployer, InstanceType="t4g.medium", Members="green") == ([1, 2, 3], "")


def test_member_that_has_diverged_must_be_named_although_its_data_is_saved(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    deployer = create_stack()
    saved = Mock(member="etcd-2", snapshot="s3://bucket/etcd/snapshots/last-split.db")
    monkeypatch.setattr(member_changes, "find_divergences", lambda *_: (saved,))

    assert "etcd-2 may have writes that the cluster lacks" in update(deployer, VolumeSize="40")[1]


def test_running_version_counts_and_not_the_recorded_one() -> None:
    deployer = create_stack(EtcdVersion="distribution")

    assert update(deployer, EtcdVersion="3.5.37") == ([1, 2, 3], "")


def test_dead_member_is_replaced_with_the_others() -> None:
    deployer = create_stack()
    FailMember(1, stops_instance=True).strike(deployer)

    assert update(deployer, VolumeSize="40") == ([1, 2, 3], "")


def test_rollback_keeps_the_members_and_their_markers() -> None:
    deployer = create_stack()

    replaced, reason = update(deployer, At("Member", FailInstallation()), InstanceType="t4g.medium")

    assert (replaced, "could not install etcd" in reason) == ([], True)
    assert update(deployer, TimeoutSeconds="70") == ([], "")


def test_upgrade_can_be_repeated_after_a_rollback_has_stranded_its_members() -> None:
    deployer = create_stack()
    assert "cancelled" in update(deployer, At("Watch", Cancel()), EtcdVersion="3.7.5")[1]

    assert update(deployer, EtcdVersion="3.7.5") == ([1, 2, 3], "")


@pytest.mark.parametrize(("second_type", "marker"), [("t4g.large", "green"), ("t4g.small", "blue")])
def test_update_after_a_failure_without_rollback_compares_with_the_members(
    second_type: str, marker: str
) -> None:
    world = FakeStack(settings={"Domain": "etcd.internal"})
    world.create_cluster(1)

    assert world.send_settings_event(InstanceType="t4g.medium")["Marker1"] == "green"
    assert world.send_settings_event(InstanceType=second_type)["Marker1"] == marker


def test_failure_without_rollback_is_noticed_after_a_rollback_has_stranded_a_member() -> None:
    machine = ResizeStateMachine()
    machine.create_stack({"ClusterSize": "1", "EtcdVersion": "3.6.17", "StabilizationSeconds": "0"})
    machine.watch_replacements()
    machine.update_stack({"EtcdVersion": "3.7.4", "Members": "green"}, [At("Cluster", LoseResponse())])

    assert machine.update_after_failures([{"Members": "green"}], {"QuotaBackendBytes": "2415919104"})


def test_repeated_settings_of_an_incomplete_rollback_do_not_count_as_a_failed_update() -> None:
    deployer = create_stack()
    update(deployer, At("Watch", Cancel()), EtcdVersion="3.7.5")

    # The user takes back an update that was refused with --disable-rollback.
    settings = dict(deployer.revision.settings)
    revert = events.build_event(
        "Update",
        SETTINGS_RESOURCE_TYPE,
        settings,
        physical_id=events.STATE_PREFIX,
        old=settings | {"Tls": "off"},
    )
    deployer.world.dispatch_event(revert)

    assert update(deployer, TimeoutSeconds="70") == ([], "")


def test_recovery_on_new_instances_is_never_refused() -> None:
    world = FakeStack()
    world.create_cluster(1)
    store = world.create_services().state_store
    state, version = store.read_state(events.STATE_PREFIX)
    waiting = replace(state, cluster_id=0, recovery=RecoveryRecord(number=1, phase=REPLACING))
    assert store.write_state(events.STATE_PREFIX, waiting, version)

    assert world.send_settings_event(VolumeSize="19")["Marker1"] == "blue"


def test_template_without_markers_applies_a_change_only_to_new_members() -> None:
    world = FakeStack(settings={"Replacements": ""})
    world.create_cluster(1)

    assert "Marker1" not in world.send_settings_event(AutoCompactionRetention="8h")
