"""Test the response to CloudFormation: its size, its attributes, and the member list in etcd 2's format."""

from __future__ import annotations

import json
import re

import pytest

from etcd_resize.cloudformation import response
from etcd_resize.model.membership import ClusterView, Health, Member
from scripts.history import LATEST_RELEASE, read_release_files
from scripts.interface import files
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.stack import FakeStack


def test_free_space_accounts_for_crhelper_envelope() -> None:
    data = {"A": "x"}
    sent = {
        "Status": "SUCCESS",
        "PhysicalResourceId": "etcd/m@10.0.0.1",
        "StackId": "arn:stack",
        "RequestId": "0" * 36,
        "LogicalResourceId": "Member",
        "Reason": "",
        "Data": {
            "A": "x"
            * (1 + response.compute_free_response_bytes("etcd/m@10.0.0.1", "arn:stack", "Member", data))
        },
        "NoEcho": False,
    }
    assert len(json.dumps(sent)) <= response.MAX_RESPONSE_BYTES


def test_member_list_has_etcdctl_v2_format() -> None:
    view = ClusterView(
        1,
        (
            Member(
                0x713C502A7E25BD01,
                "instance1",
                ("http://172.31.29.103:2380",),
                ("http://172.31.29.103:2379",),
                health=Health(serving=True, leader=0x713C502A7E25BD01),
            ),
            Member(0xC815853C77EA5901, "", ("http://172.31.22.9:2380",), is_learner=True),
            Member(
                0x2, "instance4", ("http://172.31.22.8:2380",), ("http://172.31.22.8:2379",), is_learner=True
            ),
        ),
        has_quorum=True,
    )
    assert response.format_member_list(view) == (
        "713c502a7e25bd01: name=instance1 peerURLs=http://172.31.29.103:2380"
        " clientURLs=http://172.31.29.103:2379 isLeader=true\n"
        "c815853c77ea5901[unstarted]: peerURLs=http://172.31.22.9:2380\n"
        "2: name=instance4 peerURLs=http://172.31.22.8:2380 clientURLs=http://172.31.22.8:2379 isLeader=false"
        " isLearner=true"
    )


def test_control_characters_in_the_name_of_a_foreign_member_do_not_reach_the_outputs() -> None:
    member = Member(1, "a\x1b[2J\nb", ("http://10.0.0.1:2380",), ("http://10.0.0.1:2379",))
    attributes = response.build_cluster_attributes(ClusterView(1, (member,), has_quorum=True))
    assert all(value.isprintable() for value in attributes.values())
    assert r"name=a\x1b[2J\nb " in attributes["MemberList"]


def parse_documented_attributes(release: files.FileContents) -> set[str]:
    """Return the custom resource attributes that the documentation of a release lists.

    They are the names that follow the last occurrence of the word "attribute" in the section of each resource.
    """
    pages = "\n# ".join(text for path, text in release.items() if path.endswith(".md"))
    sections = re.findall(r"(?ms)^#+ (Custom::\w+)$(.*?)(?=^#|\Z)", pages)
    return {
        f"{resource}.{name}"
        for resource, text in sections
        for name in re.findall(r"`([A-Z][A-Za-z]+)`", re.split("attribute", text, flags=re.IGNORECASE)[-1])
    }


@pytest.mark.parametrize("version", [LATEST_RELEASE, None])
def test_response_contains_every_documented_attribute(version: str | None) -> None:
    release = read_release_files(version) if version else files.read_checkout_files()
    world = FakeStack()
    answers = {
        "Custom::EtcdSettings": world.send_settings_event(),
        "Custom::EtcdMember": world.send_member_event(world.allocate_identity("etcd-1")),
        "Custom::EtcdCluster": world.send_cluster_event([world.launch_member("etcd-1")], action="Create"),
    }
    answered = {f"{resource}.{name}" for resource, answer in answers.items() for name in answer}
    assert len(parse_documented_attributes(release)) > 10
    assert parse_documented_attributes(release) <= answered


def test_response_fits_size_limit_with_seven_outdated_members_and_longest_names() -> None:
    world = FakeStack(settings={"ClusterSize": "7", "Domain": f"{'d' * 60}.{'e' * 39}"})
    members = [world.launch_member(f"{'m' * 61}-{number}") for number in range(1, 8)]
    world.reconcile(members)
    world.settings |= {"VolumeSize": "40", "InstanceType": "t4g.large", "MaxRequestBytes": "2000000"}
    world.settings |= {"ImageId": "ami-0fedcba9876543210", "Prometheus": "on"}
    world.send_settings_event()
    answered = world.send_cluster_event(members, "again")
    assert response.compute_free_response_bytes("etcd/cluster", events.STACK_ID, "Cluster", answered) >= 0
    assert answered["Outdated"].startswith(f"{'m' * 61}-1 (ImageId")
    assert answered["Outdated"].endswith("...")
    assert [answered[name].count("m" * 61) for name in ("Endpoints", "InitialCluster", "MemberList")] == [
        7
    ] * 3


def test_non_ascii_reason_fits_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    bodies: list[bytes] = []

    def put(_url: str, body: bytes, _timeout: float) -> int:
        bodies.append(body)
        return 200

    monkeypatch.setattr(response, "_put_response", put)
    assert response.send_response("https://answers.invalid/", {"Reason": "\U0001f600" * 480}, lambda: 60.0)
    assert 3000 < len(bodies[0]) <= response.MAX_RESPONSE_BYTES
