"""Deploy the template of the page on the custom resources, and edit it as that page describes."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest

from playground.client.local import Playground
from playground.load import client_bundle
from playground.load.world import World
from tests.support.checkout.doc_pages import read_code_samples

pytestmark = [pytest.mark.stack, pytest.mark.long]

PAGE = "docs/reference/custom-resources.md"


class OwnStack:
    """A stack whose template borrows the function of ``lender``."""

    def __init__(self, world: World, lender: World) -> None:
        self.world = world
        playground = world.playground
        outputs = playground.get_outputs(lender.stack)
        self._parameters = {
            "Lender": lender.stack,
            "SecurityGroupId": outputs["MemberSecurityGroupId"],
            "SubnetId": playground.subnet_ids[0],
        }
        world.client_bundle = client_bundle.create_bundle_loader(playground, lender.stack, world.stack)

    def deploy(self, template: str) -> str:
        """Create or update the stack, and return its final status."""
        cloudformation = self.world.playground.client("cloudformation")
        operation = cloudformation.update_stack if self.world.exists else cloudformation.create_stack
        parameters = [
            {"ParameterKey": key, "ParameterValue": value} for key, value in self._parameters.items()
        ]
        operation(StackName=self.world.stack, TemplateBody=template, Parameters=parameters)
        return self.world.playground.wait_for_stack_operation(self.world.stack)

    def expect(self, template: str, status: str) -> None:
        assert self.deploy(template) == status, self.world.failure_reason


def add_member(template: str, number: int) -> str:
    """Copy the first member's resources, list the copy, and raise ClusterSize."""

    def renumber(text: str) -> str:
        return text.replace("Member1", f"Member{number}").replace("StackName}-1", f"StackName}}-{number}")

    resources = re.search(
        r"^  Member1Interface:.*?(?=^  (Member2Interface|Cluster):)", template, re.DOTALL | re.MULTILINE
    )
    entry = re.search(r"^ +- !Sub \$\{Member1\.Name}.*\n", template, re.MULTILINE)
    assert resources
    assert entry
    template = template.replace("\n  Cluster:\n", f"\n{renumber(resources[0])}  Cluster:\n")
    template = template.replace("\nOutputs:", f"{renumber(entry[0])}\nOutputs:")
    return template.replace(f"ClusterSize: {number - 1}", f"ClusterSize: {number}")


def rename(template: str, old: str, new: str) -> str:
    """Give a resource another logical ID."""
    return re.sub(rf"(^  |!Ref |!GetAtt |\$\{{){old}\b", rf"\g<1>{new}", template, flags=re.MULTILINE)


@pytest.fixture
def stack(playground: Playground, new_world: Callable[[Playground, str], World]) -> OwnStack:
    lender = new_world(playground, "lender")
    lender.resize(1)
    return OwnStack(new_world(playground, "own"), lender)


def test_template_of_the_page_grows_shrinks_survives_its_edits_and_is_created_again(stack: OwnStack) -> None:
    world = stack.world
    (template,) = read_code_samples(PAGE, "yaml")
    stack.expect(template, "CREATE_COMPLETE")
    assert world.list_member_names() == ["own-1"]

    stack.expect(add_member(add_member(template, 2), 3), "UPDATE_COMPLETE")
    world.wait_for_healthy_voters(3)
    assert world.list_termination_protected_members() == ["own-1", "own-2", "own-3"]

    stack.expect(template, "UPDATE_COMPLETE")
    assert world.list_member_names() == ["own-1"]

    machines = world.fingerprint_machines()
    stack.expect(rename(template, "Cluster", "Renamed"), "UPDATE_ROLLBACK_COMPLETE")
    assert "keep the logical ID Cluster" in world.failure_reason
    stack.expect(template.replace("StackName}-1", "StackName}-9"), "UPDATE_ROLLBACK_COMPLETE")
    assert "set its name to own-1 again" in world.failure_reason
    template = rename(rename(template, "Settings", "Options"), "Member1", "First")
    stack.expect(template, "UPDATE_COMPLETE")
    assert world.fingerprint_machines() == machines
    assert world.list_termination_protected_members() == ["own-1"]

    first = world.get_machine(1)
    template = rename(template, "Member1Interface", "NextInterface")
    stack.expect(template, "UPDATE_COMPLETE")
    assert world.is_machine_replaced(first)
    assert world.list_member_names() == ["own-1"]

    world.delete()
    assert world.machines == []
    bucket = world.playground.get_outputs("lender")["SnapshotsBucket"]
    listing = world.playground.client("s3").list_objects_v2(Bucket=bucket, Prefix="own/snapshots/last-")
    *_, snapshot = listing["Contents"]  # The names sort by time.

    restoring = template.replace("RestoreFrom: ''", f"RestoreFrom: s3://{bucket}/{snapshot['Key']}")
    stack.expect(restoring, "CREATE_COMPLETE")
    assert world.list_member_names() == ["own-1"]
    world.delete()
