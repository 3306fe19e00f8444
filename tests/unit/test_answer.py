"""The answer to CloudFormation: its size, its attributes, and the member list in the form of etcd 2's etcdctl."""

from __future__ import annotations

import json
import re

import pytest

from etcd_resize.cloudformation import response
from etcd_resize.model.membership import ClusterView, Health, Member
from scripts.interface import files
from tests.support import events
from tests.support.fake_stack import FakeStack


def test_room_is_what_crhelper_s_envelope_leaves() -> None:
    data = {"A": "x"}
    sent = {
        "Status": "SUCCESS",
        "PhysicalResourceId": "etcd/m@10.0.0.1",
        "StackId": "arn:stack",
        "RequestId": "0" * 36,
        "LogicalResourceId": "Member",
        "Reason": "",
        "Data": {"A": "x" * (1 + response.room("etcd/m@10.0.0.1", "arn:stack", "Member", data))},
        "NoEcho": False,
    }
    assert len(json.dumps(sent)) <= response.ANSWER_LIMIT


def test_the_member_list_is_the_one_that_operators_know() -> None:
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
    assert response.member_list(view) == (
        "713c502a7e25bd01: name=instance1 peerURLs=http://172.31.29.103:2380"
        " clientURLs=http://172.31.29.103:2379 isLeader=true\n"
        "c815853c77ea5901[unstarted]: peerURLs=http://172.31.22.9:2380\n"
        "2: name=instance4 peerURLs=http://172.31.22.8:2380 clientURLs=http://172.31.22.8:2379 isLeader=false"
        " isLearner=true"
    )


def attributes(release: files.Files) -> set[str]:
    """The attributes on the pages of a release: the names after the last ``attribute`` in the section of a resource."""
    pages = "\n# ".join(text for path, text in release.items() if path.endswith(".md"))
    sections = re.findall(r"(?ms)^#+ (Custom::\w+)$(.*?)(?=^#|\Z)", pages)
    return {
        f"{resource}.{name}"
        for resource, text in sections
        for name in re.findall(r"`([A-Z][A-Za-z]+)`", re.split("attribute", text, flags=re.IGNORECASE)[-1])
    }


@pytest.mark.parametrize("release", [*map(files.unpacked, files.promised()), files.checkout()])
def test_each_attribute_that_a_page_has_promised_is_answered(release: files.Files) -> None:
    world = FakeStack()
    answers = {
        "Custom::EtcdSettings": world.set(),
        "Custom::EtcdMember": world.member(world.identity("etcd-1")),
        "Custom::EtcdCluster": world.send([world.launch("etcd-1")], action="Create"),
    }
    answered = {f"{resource}.{name}" for resource, answer in answers.items() for name in answer}
    assert len(attributes(release)) > 10
    assert attributes(release) <= answered


def test_the_answer_fits_with_seven_outdated_members_of_the_longest_names() -> None:
    world = FakeStack(settings={"ClusterSize": "7", "Domain": f"{'d' * 60}.{'e' * 39}"})
    members = [world.launch(f"{'m' * 61}-{number}") for number in range(1, 8)]
    world.reach_list(members)
    world.settings |= {"VolumeSize": "40", "InstanceType": "t4g.large", "MaxRequestBytes": "2000000"}
    world.settings |= {"ImageId": "ami-0fedcba9876543210", "Prometheus": "on"}
    world.set()
    answered = world.send(members, "again")
    assert response.room("etcd/cluster", events.STACK, "Cluster", answered) >= 0
    assert answered["Outdated"].startswith(f"{'m' * 61}-1 (ImageId")
    assert answered["Outdated"].endswith("...")
    assert [answered[name].count("m" * 61) for name in ("Endpoints", "InitialCluster", "MemberList")] == [
        7
    ] * 3


def test_a_reason_in_another_script_fits(monkeypatch: pytest.MonkeyPatch) -> None:
    bodies: list[bytes] = []

    def put(_url: str, body: bytes, _timeout: float) -> int:
        bodies.append(body)
        return 200

    monkeypatch.setattr(response, "_put", put)
    assert response.send("https://answers.invalid/", {"Reason": "\U0001f600" * 480}, lambda: 60.0)
    assert 3000 < len(bodies[0]) <= response.ANSWER_LIMIT
