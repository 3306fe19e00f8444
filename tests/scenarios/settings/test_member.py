"""Test ``Custom::EtcdMember``, whose response configures an instance and never changes while the instance exists."""

from __future__ import annotations

import base64
import gzip
import re

import pytest

from etcd_resize.cloudformation.properties import MEMBER_RESOURCE_TYPE
from etcd_resize.errors import Missing, Refused
from etcd_resize.etcd.tuning import CLIENT_SETTINGS, build_settings_for_many_clients
from etcd_resize.model.identity import Identity
from etcd_resize.model.records import MemberRecord
from tests.support.fakes.builders import events
from tests.support.fakes.builders.events import STATE_PREFIX, build_event, build_member_properties
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.fakes.stacks.unapplied_values import leave_values_unapplied

IDENTITY = Identity("etcd", "etcd-2", "10.0.0.77")


def test_changed_settings_do_not_affect_existing_instance() -> None:
    """A different UserData would restart the instance, and a different image would replace it."""
    world = FakeStack()
    first = world.send_member_event(IDENTITY)
    world.send_settings_event(
        ImageId="ami-0aaaaaaaaaaaaaaaa", InstanceType="t4g.large", AutoCompactionRetention="2h"
    )
    assert world.send_member_event(IDENTITY, "Update") == first
    later = world.send_member_event(Identity("etcd", "etcd-3", "10.0.0.78"))
    assert (later["ImageId"], later["InstanceType"]) == ("ami-0aaaaaaaaaaaaaaaa", "t4g.large")


def test_member_of_older_release_has_defaults_of_newer_options() -> None:
    world = FakeStack()
    members = world.create_cluster(1)  # This member is like one from a release without MaxRequestBytes.
    world.send_settings_event(MaxRequestBytes="1572864")
    assert world.send_cluster_event(members, "first")["Outdated"] == "none"
    with leave_values_unapplied():
        world.send_settings_event(MaxRequestBytes="3145728")
    assert world.send_cluster_event(members, "second")["Outdated"] == "etcd-1 (MaxRequestBytes)"


@pytest.mark.parametrize(
    ("dialect", "version"),
    [("cloud-init", "3.6.17"), ("ignition", "3.7.4"), ("coreos-cloudinit", "distribution")],
)
def test_only_a_new_member_advertises_a_new_cluster_name(dialect: str, version: str) -> None:
    world = FakeStack(settings={"Dialect": dialect, "EtcdVersion": version})
    first = world.send_member_event(IDENTITY)
    world.send_settings_event(Domain="Etcd.Internal")
    assert world.send_member_event(IDENTITY, "Update") == first
    text = world.render_user_data(Identity("etcd", "etcd-3", "10.0.0.78"))
    # Ignition compresses the documents that it merges.
    for packed in re.findall(r"base64,([A-Za-z0-9+/=]+)", text):
        text += gzip.decompress(base64.b64decode(packed)).decode()
    assert "http://10.0.0.78:2379,http://etcd.internal:2379" in text


def test_member_that_joins_an_existing_cluster_advertises_no_name() -> None:
    world = FakeStack(existing={"m1": "10.9.0.1"})
    world.send_settings_event(Domain="etcd.internal")
    assert "etcd.internal" not in world.render_user_data(IDENTITY)


def test_newer_option_in_user_document_stays() -> None:
    """Until release 0.4, BaseUserData was the only place to set this option."""
    own = "#cloud-config\nwrite_files: [{path: /etc/default/etcd, content: ETCD_MAX_REQUEST_BYTES=9}]"
    world = FakeStack(settings={"BaseUserData": base64.b64encode(own.encode()).decode()})
    assert world.render_user_data(IDENTITY).count("ETCD_MAX_REQUEST_BYTES") == 1


@pytest.mark.parametrize(
    ("variable", "value"), [("ETCD_BCRYPT_COST", "4"), ("ETCD_MAX_CONCURRENT_STREAMS", "2147483647")]
)
def test_settings_for_many_clients_are_set_unless_the_user_document_has_them(
    variable: str, value: str
) -> None:
    own = f"#cloud-config\nwrite_files: [{{path: /etc/default/etcd, content: {variable}=12}}]"
    stack = FakeStack(settings={"BaseUserData": base64.b64encode(own.encode()).decode()})
    values = [
        re.findall(rf"{variable}=(\d+)", world.render_user_data(IDENTITY)) for world in (FakeStack(), stack)
    ]
    assert values == [[value], ["12"]]


@pytest.mark.parametrize(
    ("dialect", "version", "old"),
    [
        ("cloud-init", "3.6.17", ""),
        ("ignition", "3.7.4", ""),
        ("coreos-cloudinit", "distribution", "EXPERIMENTAL_"),
    ],
)
def test_watch_progress_interval_matches_kubeadm(dialect: str, version: str, old: str) -> None:
    text = FakeStack(settings={"Dialect": dialect, "EtcdVersion": version}).render_user_data(IDENTITY)
    # Ignition compresses the documents that it merges.
    for packed in re.findall(r'data:;base64,([^"]+)', text):
        text += gzip.decompress(base64.b64decode(packed)).decode()
    assert set(re.findall(r"ETCD_(\w*)WATCH_PROGRESS_NOTIFY_INTERVAL=(\w+)", text)) == {(old, "5s")}


@pytest.mark.parametrize(
    "own",
    [
        b"ETCD_WATCH_PROGRESS_NOTIFY_INTERVAL=1m",
        b"--experimental-watch-progress-notify-interval 1m",
        b"experimental_watch_progress_notify_interval: 1m",
    ],
)
@pytest.mark.parametrize("version", ["", "3.4.23", "3.6.17", "3.7.4"])
def test_progress_interval_of_the_user_wins_by_either_name(version: str, own: bytes) -> None:
    """etcd 3.6 does not start if the option is set under both names."""
    assert dict(build_settings_for_many_clients(version, own)) == CLIENT_SETTINGS


def test_retried_event_gets_same_response() -> None:
    world = FakeStack()
    sent = build_event("Create", MEMBER_RESOURCE_TYPE, build_member_properties(IDENTITY))
    first = world.dispatch_event(sent)
    world.send_settings_event(InstanceType="t4g.large")
    assert world.dispatch_event(sent) == first


def test_new_member_at_address_of_deleted_member_gets_current_settings() -> None:
    world = FakeStack()
    world.send_member_event(IDENTITY)
    world.send_member_event(IDENTITY, "Delete")
    world.send_settings_event(InstanceType="t4g.large")
    assert world.send_member_event(IDENTITY)["InstanceType"] == "t4g.large"


def test_new_member_gets_current_settings_if_delete_of_predecessor_was_lost() -> None:
    world = FakeStack()
    world.send_member_event(IDENTITY)
    world.send_settings_event(InstanceType="t4g.large")
    assert world.send_member_event(IDENTITY)["InstanceType"] == "t4g.large"


def test_late_delete_does_not_overwrite_the_record_of_a_new_member(monkeypatch: pytest.MonkeyPatch) -> None:
    world, successor = FakeStack(), MemberRecord("added", "a later request")
    world.send_member_event(IDENTITY)
    read_member_record = world.bucket.read_member_record

    def read_before_another_event_writes(identity: Identity) -> MemberRecord | None:
        record = read_member_record(identity)
        world.bucket.members[str(identity)] = successor
        return record

    monkeypatch.setattr(world.bucket, "read_member_record", read_before_another_event_writes)
    world.send_member_event(IDENTITY, "Delete")
    assert world.bucket.members[str(IDENTITY)] == successor


def test_rollback_to_old_marker_gets_original_response() -> None:
    world = FakeStack()
    first = world.send_member_event(IDENTITY)
    world.send_settings_event(InstanceType="t4g.large")
    green = Identity("etcd", "etcd-2", "10.0.0.78")
    changed = build_event(
        "Update", MEMBER_RESOURCE_TYPE, build_member_properties(green), physical_id=str(IDENTITY)
    )
    assert world.dispatch_event(changed)["InstanceType"] == "t4g.large"
    back = build_event(
        "Update", MEMBER_RESOURCE_TYPE, build_member_properties(IDENTITY), physical_id=str(green)
    )
    assert world.dispatch_event(back) == first
    world.send_member_event(green, "Delete")
    assert world.send_member_event(IDENTITY, "Update") == first


def test_update_without_member_record_is_refused_with_remedy() -> None:
    world = FakeStack()
    world.send_member_event(IDENTITY)
    world.bucket.members.clear()
    with pytest.raises(Missing, match=r"no etcd/members/\S+\.json: run etcd-resize repair"):
        world.send_member_event(IDENTITY, "Update")


def test_rollback_to_member_with_deleted_record_does_not_change_user_data() -> None:
    """CloudFormation would restart the instance."""
    world = FakeStack()
    world.resize(1)
    (member,) = world.bucket.states[events.STATE_PREFIX][0].members
    old = member.identity
    new = world.allocate_identity("etcd-1")
    world.send_member_event(new, "Update", old)
    del world.bucket.members[str(old)]
    with pytest.raises(Missing):
        world.send_member_event(old, "Update", new)


def test_member_resource_does_not_change_cluster() -> None:
    world = FakeStack()
    world.create_cluster(1)
    before = list(world.etcd.members)
    world.send_member_event(IDENTITY)
    world.send_member_event(IDENTITY, "Delete")
    assert world.etcd.members == before


def test_member_gets_etcd_version_compatible_with_cluster() -> None:
    world = FakeStack(existing={"m1": "10.9.0.1"}, settings={"EtcdVersion": "3.6.17"})
    with pytest.raises(Refused, match=r"^etcd-2 cannot join: etcd 3.6.17 beside 3.5.16"):
        world.send_member_event(IDENTITY)
    world.send_settings_event(EtcdVersion="")
    assert "/etcd-v3.5.37-linux-arm64.tar.gz?signed=" in world.render_user_data(IDENTITY)


@pytest.mark.parametrize("made_up", ["etcd-Member1-ABC-Member-1RXMQ5GKK8CDT", str(IDENTITY)])
def test_delete_of_never_created_member_succeeds(made_up: str) -> None:
    """CloudFormation invents an ID if a Create got no response. The properties may be those of another release."""
    world = FakeStack()
    assert (
        world.dispatch_event(
            build_event("Delete", MEMBER_RESOURCE_TYPE, {"Adress": "?"}, physical_id=made_up)
        )
        == {}
    )
    assert world.bucket.members == {}


def test_member_is_refused_without_stored_settings() -> None:
    world = FakeStack()
    world.bucket.kept_settings.clear()
    with pytest.raises(Refused, match=f"the bucket has no {events.STATE_PREFIX}/settings.json"):
        world.send_member_event(IDENTITY)


def test_image_that_needs_a_larger_volume_gets_it_with_a_warning() -> None:
    world = FakeStack()
    world.create_cluster(1)
    world.instances.image_size = 30
    assert "set VolumeSize=30" in world.send_settings_event(ImageId="ami-0fedcba9876543210")["Warnings"]
    assert world.send_member_event(world.allocate_identity("etcd-2"))["VolumeSize"] == "30"


# Test a change of ``InstanceType`` with the function's real responses to ``Custom::EtcdMember``.


@pytest.mark.parametrize("instance_type", ["t4g.large", "t4g.micro"])
@pytest.mark.parametrize("replaced", [(1, 2, 3), (2,)])
def test_members_can_be_replaced_by_another_instance_type(
    instance_type: str, replaced: tuple[int, ...]
) -> None:
    """Old and new members are in the cluster together, so a rule that compares them must allow this."""
    world = FakeStack()
    world.resize(3)
    world.resize(3, InstanceType=instance_type, **{f"Replace{number}": "green" for number in replaced})
    types = [
        member.launch_settings["InstanceType"] for member in world.bucket.read_state(STATE_PREFIX)[0].members
    ]
    assert sorted(types) == sorted([instance_type] * len(replaced) + ["t4g.small"] * (3 - len(replaced)))


def test_late_delete_does_not_change_the_user_data_of_a_member_that_stays() -> None:
    world = FakeStack()
    first = world.send_member_event(IDENTITY)
    world.send_member_event(IDENTITY, "Delete")
    world.send_settings_event(InstanceType="t4g.large")
    assert world.send_member_event(IDENTITY, "Update") == first


def test_event_does_not_respond_with_the_record_of_a_concurrent_event() -> None:
    world = FakeStack()
    world.bucket.s3.before_next_write = lambda: world.send_member_event(IDENTITY)
    with pytest.raises(Refused, match="another event has written the record"):
        world.send_member_event(IDENTITY)
