"""If something is wrong, the stack rolls back with an error message, and nothing is lost."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from playground.machines.process_machine import PANIC
from tests.support.addresses import TESTS
from tests.support.etcd import HandMade, program

pytestmark = [pytest.mark.stack, pytest.mark.timeout(600)]

NewWorld = Callable[[Playground, str], World]

NO_PACKAGE = "E: Unable to locate package etcd-server"


@pytest.mark.long
def test_six_that_are_ready_do_not_join_when_the_seventh_fails(
    playground: Playground, new_world: NewWorld
) -> None:
    """Lambda runs only two functions at a time, as in a new account. The update and its rollback must still end."""
    world = new_world(playground, "seventh")
    world.resize(1)
    before, members = world.frozen(), world.membership()
    few, broken = world.ordered("at-most", "2"), world.ordered("install-fails", f"seventh-7 {NO_PACKAGE}")
    with few, broken, world.written_to():
        failed = world.deploy(7)
    assert (failed.ok, failed.status) == (False, "UPDATE_ROLLBACK_COMPLETE")
    assert f"seventh-7 could not install etcd: {NO_PACKAGE}" in failed.reason
    assert failed.reason in playground.run("sh", "scripts/why.sh", "seventh", timeout=180).stdout
    assert len([event for event in world.story if event.startswith("start ")]) == 7
    assert world.membership() == members, "nobody was ever added"
    assert world.frozen() == before

    with world.ordered("never-boot"), world.written_to():
        silent = world.deploy(2)
    assert silent.status == "UPDATE_ROLLBACK_COMPLETE"
    assert silent.reason.startswith("seventh-2 does not answer yet")
    assert f"the last line of seventh-2's console is: {PANIC}: check that the image boots" in silent.reason
    assert (world.membership(), world.frozen()) == (members, before)


@pytest.mark.long
def test_a_shrink_whose_answer_is_lost_is_rolled_back_with_all_members_and_data(
    playground: Playground, new_world: NewWorld
) -> None:
    world = new_world(playground, "lost-answer")
    world.resize(3)
    before = {name: machine[:2] for name, machine in world.frozen().items()}
    with world.written_to(), world.ordered("lose", "Update Custom::EtcdCluster"):
        failed = world.deploy(1)
    assert failed.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "did not receive a response" in failed.reason
    assert world.membership().count("removed member") == 2, "they had left"
    assert sorted(member.name for member in world.wait_whole(3).voters) == sorted(before)
    assert {name: machine[:2] for name, machine in world.frozen().items()} == before
    assert [machine.protected for machine in world.machines] == [True] * 3

    playground.kill(world.machines[1])
    story = len(world.story)
    with world.written_to():
        refused = world.deploy(2)
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "lost-answer-2" in refused.reason
    assert not [event for event in world.story[story:] if event.startswith(("stop", "Delete"))]
    playground.restart(world.machines[1])
    world.wait_whole(3)
    world.resize(2)
    assert world.names() == ["lost-answer-1", "lost-answer-2"]


OTHER = """
Resources:
  Nothing:
    Type: AWS::CloudFormation::WaitConditionHandle
"""


@pytest.mark.long
def test_another_template_over_the_stack_deletes_no_cluster(
    playground: Playground, new_world: NewWorld
) -> None:
    world = new_world(playground, "covered")
    world.resize(2)
    endpoints = world.endpoints
    with world.written_to(endpoints):
        playground.client("cloudformation").update_stack(StackName="covered", TemplateBody=OTHER)
        assert world.rest() == "UPDATE_COMPLETE"
        assert world.names(endpoints) == ["covered-1", "covered-2"]
    assert world.protected() == ["covered-1", "covered-2"]
    events = playground.client("cloudformation").describe_stack_events(StackName="covered")["StackEvents"]
    reasons = [
        event.get("ResourceStatusReason", "") for event in events if event["LogicalResourceId"] == "Cluster"
    ]
    output = next(reason for reason in reasons if "got another template" in reason)
    snapshot = output.partition("RestoreFrom=")[2].split()[0]
    restored = new_world(playground, "uncovered")
    restored.resize(1, RestoreFrom=snapshot)
    restored.wait_whole(1)


@pytest.mark.ci
def test_what_cannot_work_is_refused_before_there_is_an_instance(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    candidate = HandMade(program(), tmp_path, {"one": f"{TESTS}.200.11"}, token="one")
    two = HandMade(program(), tmp_path, {"two": f"{TESTS}.200.12"}, token="two")
    try:
        candidate.wait_healthy()
        two.wait_healthy()
        invalid = {
            f"http://{TESTS}.250.250:2379": f"no endpoint answers: http://{TESTS}.250.250:2379: cannot be reached",
            ",".join(candidate.endpoints + two.endpoints): "the endpoints belong to different clusters: ",
        }
        for number, (endpoints, sentence) in enumerate(invalid.items()):
            world = new_world(playground, f"mixed-{number}")
            refused = world.deploy(1, Tls="off", ExistingEndpoints=endpoints, TimeoutSeconds="5")
            assert refused.reason.startswith(sentence)
            assert (world.machines, world.story[0]) == ([], "Create Settings")
        assert (world.names(candidate.endpoints), world.names(two.endpoints)) == (["one"], ["two"])
    finally:
        candidate.stop()
        two.stop()
    sizeless = new_world(playground, "sizeless")
    refused = sizeless.deploy("8")
    assert "ClusterSize" in refused.output
    assert sizeless.story == []
