"""``Custom::EtcdMember`` says what an instance is made of. This never changes while the instance exists."""

from __future__ import annotations

import base64
import gzip
import re

import pytest

from etcd_resize.cloudformation.request import MEMBER
from etcd_resize.errors import Missing, Refused
from etcd_resize.etcd.tuning import CLIENT_SETTINGS, client_settings
from etcd_resize.model.membership import Identity
from tests.support import events
from tests.support.events import event, member_properties
from tests.support.fake_stack import FakeStack

IDENTITY = Identity("etcd", "etcd-2", "10.0.0.77")


def test_other_settings_change_nothing_for_an_instance_that_is_there() -> None:
    """Another UserData would restart the instance, and another image would replace it."""
    world = FakeStack()
    first = world.member(IDENTITY)
    world.set(ImageId="ami-0aaaaaaaaaaaaaaaa", InstanceType="t4g.large", AutoCompactionRetention="2h")
    assert world.member(IDENTITY, "Update") == first
    later = world.member(Identity("etcd", "etcd-3", "10.0.0.78"))
    assert (later["ImageId"], later["InstanceType"]) == ("ami-0aaaaaaaaaaaaaaaa", "t4g.large")


def test_member_of_older_release_has_defaults_of_newer_options() -> None:
    world = FakeStack()
    members = world.grown(1)  # as of a release without MaxRequestBytes
    world.set(MaxRequestBytes="1572864")
    assert world.send(members, "first")["Outdated"] == "none"
    world.set(MaxRequestBytes="3145728")
    assert world.send(members, "second")["Outdated"] == "etcd-1 (MaxRequestBytes)"


def test_newer_option_in_user_document_stays() -> None:
    """Until release 0.4, the document was the only place for it."""
    own = "#cloud-config\nwrite_files: [{path: /etc/default/etcd, content: ETCD_MAX_REQUEST_BYTES=9}]"
    world = FakeStack(settings={"BaseUserData": base64.b64encode(own.encode()).decode()})
    assert world.user_data(IDENTITY).count("ETCD_MAX_REQUEST_BYTES") == 1


@pytest.mark.parametrize(
    ("variable", "value"), [("ETCD_BCRYPT_COST", "4"), ("ETCD_MAX_CONCURRENT_STREAMS", "2147483647")]
)
def test_settings_for_many_clients_are_set_unless_the_user_document_has_them(
    variable: str, value: str
) -> None:
    own = f"#cloud-config\nwrite_files: [{{path: /etc/default/etcd, content: {variable}=12}}]"
    stack = FakeStack(settings={"BaseUserData": base64.b64encode(own.encode()).decode()})
    values = [re.findall(rf"{variable}=(\d+)", world.user_data(IDENTITY)) for world in (FakeStack(), stack)]
    assert values == [[value], ["12"]]


@pytest.mark.parametrize(
    ("dialect", "version", "old"),
    [
        ("cloud-init", "3.6.17", ""),
        ("ignition", "3.7.4", ""),
        ("coreos-cloudinit", "distribution", "EXPERIMENTAL_"),
    ],
)
def test_idle_watches_hear_of_progress_as_with_kubeadm(dialect: str, version: str, old: str) -> None:
    text = FakeStack(settings={"Dialect": dialect, "EtcdVersion": version}).user_data(IDENTITY)
    for packed in re.findall(r'data:;base64,([^"]+)', text):  # of Ignition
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
    """etcd 3.6 does not start with both names."""
    assert dict(client_settings(version, own)) == CLIENT_SETTINGS


def test_an_event_that_lambda_runs_again_is_answered_again() -> None:
    world = FakeStack()
    sent = event("Create", MEMBER, member_properties(IDENTITY))
    first = world.handle(sent)
    world.set(InstanceType="t4g.large")
    assert world.handle(sent) == first


def test_a_new_member_at_the_address_of_one_that_was_deleted_is_made_with_today_s_settings() -> None:
    world = FakeStack()
    world.member(IDENTITY)
    world.member(IDENTITY, "Delete")
    world.set(InstanceType="t4g.large")
    assert world.member(IDENTITY)["InstanceType"] == "t4g.large"


def test_a_new_member_at_the_address_of_one_whose_delete_was_lost_is_made_with_today_s_settings() -> None:
    world = FakeStack()
    world.member(IDENTITY)
    world.set(InstanceType="t4g.large")
    assert world.member(IDENTITY)["InstanceType"] == "t4g.large"


def test_a_rollback_to_the_old_colour_gets_the_old_answer() -> None:
    world = FakeStack()
    first = world.member(IDENTITY)
    world.set(InstanceType="t4g.large")
    green = Identity("etcd", "etcd-2", "10.0.0.78")
    changed = event("Update", MEMBER, member_properties(green), physical_id=str(IDENTITY))
    assert world.handle(changed)["InstanceType"] == "t4g.large"
    back = event("Update", MEMBER, member_properties(IDENTITY), physical_id=str(green))
    assert world.handle(back) == first
    world.member(green, "Delete")
    assert world.member(IDENTITY, "Update") == first


def test_without_its_record_an_instance_is_left_as_it_is_and_the_sentence_says_how_to_get_it_back() -> None:
    world = FakeStack()
    world.member(IDENTITY)
    world.bucket.members.clear()
    with pytest.raises(Missing, match=r"no etcd/members/\S+\.json: run etcd-resize repair"):
        world.member(IDENTITY, "Update")


def test_a_rollback_to_a_member_whose_record_was_deleted_gives_its_instance_no_other_user_data() -> None:
    """CloudFormation would restart the instance."""
    world = FakeStack()
    world.resize(1)
    (member,) = world.bucket.states[events.PREFIX][0].members
    old = member.identity
    new = world.identity("etcd-1")
    world.member(new, "Update", old)
    del world.bucket.members[str(old)]
    with pytest.raises(Missing):
        world.member(old, "Update", new)


def test_it_changes_no_cluster() -> None:
    world = FakeStack()
    world.grown(1)
    before = list(world.etcd.members)
    world.member(IDENTITY)
    world.member(IDENTITY, "Delete")
    assert world.etcd.members == before


def test_it_gets_the_etcd_that_fits_the_cluster() -> None:
    world = FakeStack(existing={"m1": "10.9.0.1"}, settings={"EtcdVersion": "3.6.17"})
    with pytest.raises(Refused, match=r"^etcd-2 cannot join: etcd 3.6.17 beside 3.5.16"):
        world.member(IDENTITY)
    world.set(EtcdVersion="")
    assert "/etcd-v3.5.36-linux-arm64.tar.gz?signed=" in world.user_data(IDENTITY)


@pytest.mark.parametrize("made_up", ["etcd-Member1-ABC-Member-1RXMQ5GKK8CDT", str(IDENTITY)])
def test_a_delete_of_what_was_never_made_is_answered(made_up: str) -> None:
    """CloudFormation invents an ID if a Create got no answer. The properties may be those of another release."""
    world = FakeStack()
    assert world.handle(event("Delete", MEMBER, {"Adress": "?"}, physical_id=made_up)) == {}
    assert world.bucket.members == {}


def test_without_the_settings_of_its_stack_it_is_refused() -> None:
    world = FakeStack()
    world.bucket.kept_settings.clear()
    with pytest.raises(Refused, match=f"the bucket has no {events.PREFIX}/settings.json"):
        world.member(IDENTITY)


def test_image_that_needs_a_larger_volume_gets_it_with_a_warning() -> None:
    world = FakeStack()
    world.grown(1)
    world.instances.image_size = 30
    assert "set VolumeSize=30" in world.set(ImageId="ami-0fedcba9876543210")["Warnings"]
    assert world.member(world.identity("etcd-2"))["VolumeSize"] == "30"
