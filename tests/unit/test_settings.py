"""``Custom::EtcdSettings`` refuses what cannot work, before there is an instance. It never refuses a rollback."""

from __future__ import annotations

import base64
from dataclasses import replace

import pytest

from etcd_resize.cloudformation.request import SETTINGS
from etcd_resize.errors import EtcdResizeError, InvalidRequest, Overtaken, Refused
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import Image
from tests.support import events
from tests.support.cloudformation import identity_of
from tests.support.fake_aws import FakeInstances
from tests.support.fake_stack import FakeStack


def test_all_that_is_wrong_is_refused_in_one_sentence_and_nothing_is_kept() -> None:
    world = FakeStack()
    before = dict(world.bucket.kept_settings)
    with pytest.raises(InvalidRequest, match=r"ClusterSize '9' .*; VolumeSize '1' .*"):
        world.set(ClusterSize="9", VolumeSize="1")
    assert world.bucket.kept_settings == before


def test_too_small_volume_is_refused_but_existing_one_kept() -> None:
    eight_gib = str(8 * 1024**3)
    message = r"^VolumeSize 20 is too small for QuotaBackendBytes 8589934592.*: set VolumeSize to 28 or more$"
    with pytest.raises(Refused, match=message):
        FakeStack(settings={"QuotaBackendBytes": eight_gib})
    world = FakeStack(settings={"QuotaBackendBytes": eight_gib, "VolumeSize": "28"})
    world.grown(1)
    with pytest.raises(Refused, match="VolumeSize 27 is too small"):
        world.set(VolumeSize="27")
    world.set(VolumeSize="28")
    stored = world.bucket.kept_settings[events.PREFIX]
    small = tuple((name, "8" if name == "VolumeSize" else value) for name, value in stored.properties)
    world.bucket.kept_settings[events.PREFIX] = replace(
        stored, properties=small
    )  # an earlier release took it
    world.set(VolumeSize="8", TimeoutSeconds="60")


def test_ec2_error_is_reported_before_instances_are_created() -> None:
    unreachable = FakeInstances(broken="the function cannot reach the EC2 API")
    with pytest.raises(Refused, match="the function cannot reach the EC2 API"):
        FakeStack(instances=unreachable)


def test_a_release_that_does_not_fit_the_dialect_is_refused() -> None:
    with pytest.raises(EtcdResizeError, match="EtcdImage does not work with Dialect=cloud-init"):
        FakeStack(settings={"EtcdImage": f"quay.io/coreos/etcd@sha256:{'0' * 64}"})


def test_a_user_without_the_role_root_is_refused_before_an_instance_is_made() -> None:
    """A deploy that makes no instance still works."""
    world = FakeStack()
    world.grown(1)
    world.etcd.forbidden = "cannot take snapshots or change members: permission denied"
    for changed in ({"ClusterSize": "2"}, {"AutomaticReplacement": "1-1"}):
        with pytest.raises(Refused, match="permission denied"):
            world.set(**changed)
    world.set(ClusterSize="1", AutomaticReplacement="", TimeoutSeconds="60")


def test_a_permission_that_the_same_update_grants_may_take_seconds() -> None:
    """If the update was rolled back, the permission would be gone again, so no later update could succeed."""
    world = FakeStack()
    world.grown(1)
    world.secrets.texts = {"password": "any"}
    world.secrets.denials = 3
    world.set(EtcdUser="root", EtcdPasswordSecret="password")
    assert not world.secrets.denials
    world.secrets.denials = 100
    with pytest.raises(Refused, match="cannot read the secret password: AccessDeniedException"):
        world.set(EtcdPasswordSecret="password", ClusterSize="2")


def test_unhealthy_cluster_is_reported_within_30_seconds() -> None:
    world = FakeStack()
    world.grown(3)
    begin = world.clock.now
    world.etcd.down |= {member.id for member in world.etcd.voters[:2]}
    with pytest.raises(Refused, match=r"no quorum: 1 of 3 voting members answer.* start etcd-1 .*, etcd-2"):
        world.set(ClusterSize="5")
    world.etcd.down |= {member.id for member in world.etcd.voters}
    with pytest.raises(Refused, match="no endpoint answers"):
        world.set(ClusterSize="5")
    assert world.clock.now - begin <= 70
    world.etcd.down.clear()
    world.etcd.alarms = ("CORRUPT on etcd-1",)
    with pytest.raises(Refused, match="etcd has raised the alarm CORRUPT on etcd-1"):
        world.set(ClusterSize="5")


def test_a_full_cluster_can_get_a_larger_quota_and_nothing_else() -> None:
    world = FakeStack(settings={"VolumeSize": "30"})
    members = world.grown(1)
    world.etcd.alarms, world.etcd.size = ("NOSPACE on etcd-1",), 2_147_000_000
    with pytest.raises(Refused, match=r"NOSPACE on etcd-1: set a larger QuotaBackendBytes and replace all"):
        world.set(ClusterSize="3")
    world.set(QuotaBackendBytes="4000000000")
    new = world.launch("etcd-1")
    record = world.bucket.members[str(identity_of(new))]
    settings = (*record.settings, ("QuotaBackendBytes", "4000000000"))
    world.bucket.record_member(identity_of(new), replace(record, settings=settings))
    world.send([new], "replace")
    assert list(world.etcd.alarms) == []
    assert [line.split()[0] for line in world.etcd.history][-3:] == ["lead", "remove", "disarm"]
    assert members != [new]


def test_a_database_above_the_quota_only_keeps_the_cluster_from_growing() -> None:
    """The user's own UserData may set a larger quota than the stack."""
    world = FakeStack()
    world.grown(1)
    world.etcd.size = 3_000_000_000
    world.set(HeartbeatMilliseconds="200")
    with pytest.raises(Refused, match="so etcd would stop all writes"):
        world.set(ClusterSize="3")


@pytest.mark.parametrize("refused", [False, True])
def test_rollback_is_never_refused(refused: bool) -> None:  # noqa: FBT001
    """The update may have been refused here, or may have failed later."""
    world = FakeStack()
    world.grown(3)
    old = dict(world.settings)
    if refused:
        world.etcd.down |= {member.id for member in world.etcd.voters}
        with pytest.raises(Refused):
            world.set(StabilizationSeconds="6")
    else:
        world.set(StabilizationSeconds="6")
        world.etcd.down |= {member.id for member in world.etcd.voters}
    before = world.bucket.kept_settings[events.PREFIX]
    world.roll_back_to(old)
    stored = world.bucket.kept_settings[events.PREFIX]
    assert dict(stored.properties)["StabilizationSeconds"] == "5"
    assert stored.version == before.version
    world.set()
    assert replace(world.bucket.kept_settings[events.PREFIX], turn=stored.turn) == stored


def test_another_cluster_name_is_refused() -> None:
    world = FakeStack()
    sent = events.event(
        "Update", SETTINGS, events.SETTINGS | {"ClusterName": "other"}, physical_id=events.PREFIX
    )
    with pytest.raises(Refused, match="ClusterName cannot be changed: set it to etcd again"):
        world.handle(sent)


def test_the_digest_changes_with_a_setting_so_that_the_cluster_hears_of_it() -> None:
    world = FakeStack()
    first = world.set()
    assert world.set() == first
    assert world.set(InstanceType="t4g.large") != first


def test_the_settings_of_an_earlier_stack_of_this_name_do_not_count() -> None:
    """They may be of another cluster, so the function checks everything again."""
    world = FakeStack()
    world.set(StabilizationSeconds="6")
    world.instances.broken = "the function cannot reach the EC2 API"
    later = events.STACK.replace("4f2f7e10", "5f2f7e10")
    for raw in (events.SETTINGS, events.SETTINGS | {"StabilizationSeconds": "6"}):
        with pytest.raises(Refused, match="the function cannot reach the EC2 API"):
            world.handle(events.event("Create", SETTINGS, raw, stack_id=later))


def test_delete_makes_no_calls() -> None:
    world = FakeStack()
    world.bucket.broken = "AccessDenied"
    assert world.set(action="Delete") == {}


def test_an_older_release_is_refused_at_once_and_a_rollback_to_it_never() -> None:
    world = FakeStack()
    members, older = world.grown(1), dict(world.settings)
    refusal = r"deployed with release 0\.4\.0, and this is release 0\.3\.0"
    world.set(Release="0.4.0")
    with pytest.raises(Refused, match=refusal):  # the update to 0.4.0 has failed, but was not rolled back
        world.set(Release="0.3.0")
    world.roll_back_to(older)
    world.set(Release="0.4.0")
    world.send(members, "newer")
    with pytest.raises(Refused, match=refusal):
        world.set(Release="0.3.0")
    world.clock.now += 3600
    world.roll_back_to(older)  # another resource of the stack has failed late


def test_a_rollback_over_several_updates_that_failed_without_one_is_not_refused() -> None:
    """After updates with ``--disable-rollback``, the stack goes back to the last one that succeeded."""
    world = FakeStack()
    world.grown(3)
    old = dict(world.settings)
    world.set(Release="0.4.0", StabilizationSeconds="6")
    world.set(Release="0.4.0", StabilizationSeconds="7")
    world.etcd.down |= {member.id for member in world.etcd.voters}
    world.roll_back_to(old)
    assert dict(world.bucket.kept_settings[events.PREFIX].properties)["Release"] == "0.3.0"


def test_an_update_of_a_stack_that_the_function_may_not_look_up_can_be_rolled_back() -> None:
    """The stack uses the function of another one."""
    world = FakeStack()
    other = events.STACK.replace("stack/etcd/", "stack/more/")

    def send(action: str, release: str) -> None:
        raw = events.SETTINGS | {"Release": release}
        root = events.PREFIX.replace("stacks/etcd", "stacks/more")
        world.handle(events.event(action, SETTINGS, raw, physical_id=root, stack_id=other))

    send("Create", "0.3.0")
    send("Update", "0.4.0")
    send("Update", "0.3.0")


def test_a_cancelled_update_that_still_runs_writes_nothing_after_its_rollback(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = FakeStack()
    world.grown(3)
    old = dict(world.settings)
    cancelled = events.event(
        "Update", SETTINGS, events.SETTINGS | {"ClusterSize": "5"}, physical_id=events.PREFIX
    )

    def roll_back(image: str) -> Image:
        monkeypatch.undo()
        world.roll_back_to(old)
        return world.instances.image(image)

    monkeypatch.setattr(world.instances, "image", roll_back)
    with pytest.raises(Overtaken):
        world.handle(cancelled)
    assert dict(world.bucket.kept_settings[events.PREFIX].properties)["ClusterSize"] == "1"
    with pytest.raises(Overtaken):  # Lambda runs it once more
        world.handle(cancelled)


def test_data_is_on_root_volume_of_any_device_name() -> None:
    world = FakeStack(instances=FakeInstances(root_devices={"ami-0123456789abcdef1": "/dev/sda1"}))
    first = Identity("etcd", "etcd-1", "10.0.0.1")
    assert world.member(first, "Create")["RootDevice"] == "/dev/xvda"
    world.set(ImageId="ami-0123456789abcdef1")
    assert world.member(Identity("etcd", "etcd-2", "10.0.0.2"), "Create")["RootDevice"] == "/dev/sda1"
    assert world.member(first, "Update")["RootDevice"] == "/dev/xvda"


def test_only_a_proxy_of_the_instances_own_spares_the_question_whether_they_reach_their_etcd() -> None:
    world = FakeStack()
    world.out_of_reach = ("mirror.example",)
    changes = {"EtcdRelease": f"https://mirror.example/etcd-v3.6.17-linux-arm64.tar.gz#sha256={'5' * 64}"}
    nginx, own = (
        base64.b64encode(f"#cloud-config\n{text}\n".encode()).decode()
        for text in (
            "# the proxy is nginx, and no https_proxy\npackages: [nginx]",
            "write_files: [{path: /etc/systemd/system.conf.d/x.conf, content: 'DefaultEnvironment=HTTPS_PROXY=http://p'}]",
        )
    )
    with pytest.raises(Refused, match=r"new instances cannot reach https://mirror\.example/"):
        world.set(**changes, BaseUserData=nginx)
    world.set(**changes, BaseUserData=own)


@pytest.mark.parametrize(
    ("dialect", "accepted", "worse"),
    [
        ("coreos-cloudinit", "#cloud-config\npackages: [jq]\n", "write_files: [{path: /x, text: x}]\n"),
        (
            "ignition",
            '{"ignition": {"version": "3.3.0"}, "passwd": {"users": [{"name": "core", "keys": []}]}',
            ', "storage": {"files": [{"path": "/x", "text": "x"}]}}',
        ),
    ],
)
def test_a_document_that_an_earlier_release_took_may_stay_but_gets_no_further_mistake(
    dialect: str, accepted: str, worse: str
) -> None:
    ends = "}" if dialect == "ignition" else ""
    base, changed = (base64.b64encode(text.encode()).decode() for text in (accepted + ends, accepted + worse))
    with pytest.raises(InvalidRequest, match=r"ignore|know"):
        FakeStack(settings={"Dialect": dialect, "BaseUserData": base})
    world = FakeStack(settings={"Dialect": dialect})
    world.grown(1)
    stored = world.bucket.kept_settings[events.PREFIX]
    as_it_was = tuple((name, base if name == "BaseUserData" else value) for name, value in stored.properties)
    world.bucket.kept_settings[events.PREFIX] = replace(stored, properties=as_it_was)
    world.set(BaseUserData=base, TimeoutSeconds="60")
    assert world.member(Identity("etcd", "etcd-2", "10.0.0.2"), "Create")["UserData"]
    with pytest.raises(InvalidRequest) as refused:
        world.set(BaseUserData=changed)
    assert len(refused.value.problems) == 1
