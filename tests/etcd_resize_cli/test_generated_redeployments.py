"""Deploy an unchanged file of parameters again, after commands and automatic actions have changed the stack's.

Either the deployment is refused with the line to correct, or the cluster can still take a snapshot, replace a member
and be restored. ``tests/stack/deployment/test_redeployment.py`` tells one such story with sam and etcd.
"""

from __future__ import annotations

import random
import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from etcd_resize.engine.services import Attributes
from etcd_resize.errors import EtcdResizeError, Refused
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.maintenance import healing
from etcd_resize.maintenance.report.results import HealthCheck
from etcd_resize.model.identity import Identity
from etcd_resize.model.replacement import MEMBER_NUMBERS
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.planning.replacement.markers import build_replacement_parameter
from etcd_resize_cli.deployment.versions import plan_upgrade_steps
from tests.support.fakes.builders import events
from tests.support.fakes.recovery.recovery_stacks import (
    request_recovery,
    take_fake_snapshot,
    terminate_members,
)
from tests.support.fakes.stacks.cloudformation import get_entry_instance
from tests.support.fakes.stacks.stack import FakeStack

GIB = 1024**3
X86_IMAGE, NEWER_IMAGE = "ami-00000000000000086", "ami-00000000000000002"
IMAGE_NAMES = {
    events.IMAGE_ID: "debian-13-arm64-20250814-2204",
    NEWER_IMAGE: "debian-13-arm64-20251006-2257",
    X86_IMAGE: "debian-13-amd64-20250814-2204",
}
OLD_MEMBERS = {"old": "10.9.0.1"}
PINNED = {
    "ClusterSize": "3",
    "Members": "blue",
    "AutomaticReplacement": "",
    "SubnetIds": "a,b,c",
    "ImageId": events.IMAGE_ID,
    "InstanceType": "t4g.small",
    "EtcdVersion": "3.5.37",
    "QuotaBackendBytes": str(2 * GIB),
    "RestoreFrom": "",
    "ExistingEndpoints": "",
}
FILES = {
    "pinned": PINNED,
    "distribution": PINNED | {"EtcdVersion": "distribution"},
    "without an image": {name: value for name, value in PINNED.items() if name != "ImageId"},
    "without a type": {name: value for name, value in PINNED.items() if name != "InstanceType"},
    "joined": PINNED | {"ExistingEndpoints": "http://10.9.0.1:2379"},
    "restored": PINNED | {"RestoreFrom": "s3://elsewhere/monday.db"},
}


class PipelineStack(FakeStack):
    """A stack that has parameters, and that replaces members when their markers or their subnets change."""

    def __init__(self, file: Mapping[str, str]) -> None:
        super().__init__(existing=OLD_MEMBERS if file["ExistingEndpoints"] else {})
        self.instances.image_names = IMAGE_NAMES
        self.etcd.versions = {member.id: "3.5.37" for member in self.etcd.members}
        self.parameters, self._placements = dict(PINNED), list[tuple[str, str]]()
        if uri := file["RestoreFrom"]:
            self.bucket.restorations[uri] = RestoreSnapshot(uri, "0" * 64, 1000, revision=50)
        self.update_or_fail(file)

    def update(self, changed: Mapping[str, str]) -> str:
        """Change these parameters, and keep the others as sam does. Return the reason of a rollback, if any."""
        parameters, old_settings, old_entries = (
            self.parameters | {**changed},
            self.settings,
            self.member_entries,
        )
        properties = {name: value for name, value in parameters.items() if name in events.SETTINGS}
        try:
            markers = self.send_settings_event(
                **properties, Replacements=" ".join([parameters["Members"], *["blue"] * 7])
            )
        except EtcdResizeError as error:
            self.roll_back_settings(old_settings)
            return str(error)
        subnets = parameters["SubnetIds"].split(",") * 7
        numbers = MEMBER_NUMBERS[: int(parameters["ClusterSize"])]
        placements = [(markers[f"Marker{number}"], subnets[number - 1]) for number in numbers]
        self.reconcile(
            [
                old_entries[index]
                if self._placements[index : index + 1] == [placement]
                else self.create_member(index + 1, old_entries)
                for index, placement in enumerate(placements)
            ]
        )
        self.delete_obsolete_members(old_entries)
        self.parameters, self._placements = parameters, placements
        self.stacks.stack = replace(self.stacks.stack, parameters=parameters)
        return ""

    def update_or_fail(self, changed: Mapping[str, str]) -> None:
        assert self.update(changed) == ""

    def replace_members(self, *numbers: int, **parameters: str) -> None:
        """Do what ``etcd-resize replace`` does. Without numbers, all members are replaced."""
        markers = self.stack().stored_settings.markers
        self.update_or_fail(parameters | build_replacement_parameter(self.parameters, markers, numbers))

    def start_instance(self, identity: Identity, attributes: Attributes) -> str:
        if ("amd64" in IMAGE_NAMES[attributes["ImageId"]]) == attributes["InstanceType"].startswith("t4g"):
            raise Refused("EC2 launches no image on an instance type of another architecture", "")
        return super().start_instance(identity, attributes)

    def terminate(self, entry: str) -> None:
        if get_entry_instance(entry) in self.machines:
            super().terminate(entry)


def upgrade(world: PipelineStack) -> None:
    current = world.stack().state.version
    for version in plan_upgrade_steps(current, ["3.6.17" if current < "3.6" else "3.7.4"]):
        world.replace_members(EtcdVersion=version)


def enlarge_quota(world: PipelineStack) -> None:
    world.replace_members(QuotaBackendBytes=str(4 * GIB))
    world.etcd.size = 3 * GIB


def adopt(world: PipelineStack) -> None:
    if world.parameters["ExistingEndpoints"]:
        old_ids = [member.id for member in world.etcd.members if member.name in OLD_MEMBERS]
        run_maintenance_action(world.stack(), {"action": "remove-old-member", "members": old_ids}, 600)
        world.update_or_fail({"ExistingEndpoints": ""})


def restore(world: PipelineStack) -> None:
    adopt(world)
    before = world.etcd.cluster_id
    assert request_recovery(world, f"run-{world.clock.now}", snapshot=take_fake_snapshot(world, 50)) == {
        "Replace": ""
    }
    assert world.etcd.cluster_id != before


def repair(world: PipelineStack) -> None:
    adopt(world)
    lost = range(2, len(world.member_entries) + 1)
    terminate_members(world, *lost)
    assert "Replace" in request_recovery(world, f"run-{world.clock.now}")
    world.replace_members(*lost)


def apply_automatic_update(
    world: PipelineStack, act: Callable[[HealthCheck], object], **resolved: str
) -> None:
    """Run the health function every minute until ``act`` has started an update, and then carry that update out."""
    for _ in range(30):
        report = check_cluster_health(world.stack())
        assert report
        act(report)
        if world.stacks.updates:
            world.update_or_fail(world.stacks.updates.pop() | resolved)
            return
        world.clock.sleep(60)
    pytest.fail("the stack has not updated itself")


def heal(world: PipelineStack) -> None:
    terminate_members(world, 2)
    apply_automatic_update(world, lambda report: healing.heal_dead_member(world.stack(), report, 300))


def refresh(world: PipelineStack) -> None:
    world.replace_members(ImageId=events.IMAGE_ID, InstanceType="t4g.small")
    world.clock.sleep(100 * 86400 - world.clock.time() % 3600)
    world.images.current, world.images.dates = NEWER_IMAGE, {NEWER_IMAGE: world.clock.time()}
    hour = f"{datetime.fromtimestamp(world.clock.time(), UTC):%a-%H}:00"
    apply_automatic_update(
        world,
        lambda report: healing.replace_outdated_members_if_due(world.stack(), report, 30, hour),
        ImageId=NEWER_IMAGE,
    )


ACTIONS: dict[str, Callable[[PipelineStack], object]] = {
    "resize": lambda world: world.update_or_fail({"ClusterSize": "5"}),
    "replace": lambda world: world.replace_members(2),
    "switch the marker": lambda world: world.update_or_fail({"Members": "green"}),
    "move to another zone": lambda world: world.replace_members(2, SubnetIds="a,d,c"),
    "change the architecture": lambda world: world.replace_members(
        ImageId=X86_IMAGE, InstanceType="t3.small"
    ),
    "clear RestoreFrom": lambda world: world.update_or_fail({"RestoreFrom": ""}),
    **{action.__name__: action for action in (upgrade, enlarge_quota, adopt, restore, repair, heal, refresh)},
}
"""Whatever changes the parameters or the members of a stack, apart from a deployment of the file."""


def redeploy_and_recover(file: Mapping[str, str], actions: Sequence[str]) -> list[str]:
    """Deploy the file again after the actions, prove that the cluster can recover, and return the corrected lines."""
    world, corrections = PipelineStack(file), dict[str, str]()
    for action in actions:
        ACTIONS[action](world)
    while reason := world.update({**file, **corrections}):
        line = re.search(r"(?:: set|, add) ((?:\w+=[^\s,]+ ?)+)", reason)
        assert line, f"the refusal names no line to correct: {reason}"
        named = dict(word.split("=", 1) for word in shlex.split(line[1].rstrip(". ")))
        assert not named.keys() & corrections.keys(), f"the correction has not helped: {reason}"
        corrections |= named
    assert run_maintenance_action(world.stack(), {"action": "snapshot"}, 600)["Snapshot"]
    first, *_ = world.member_entries
    world.replace_members(1)
    assert first not in world.member_entries
    # A stack that has only joined a cluster never restores it.
    if not any(member.name in OLD_MEMBERS for member in world.etcd.members):
        assert not world.parameters["ExistingEndpoints"]
        restore(world)
    return sorted(corrections)


EXPECTED_CORRECTIONS = {
    **{(file, "upgrade"): ["EtcdVersion"] for file in FILES if file != "joined"},
    ("joined", "upgrade"): ["Members"],
    **{(file, "enlarge_quota"): ["QuotaBackendBytes"] for file in FILES},
    **{("joined", action): ["ExistingEndpoints"] for action in ("adopt", "restore", "repair")},
    **{(file, "change the architecture"): ["Members"] for file in FILES},
    ("without an image", "change the architecture"): ["InstanceType"],
    ("without a type", "change the architecture"): ["InstanceType", "Members"],
    ("restored", "clear RestoreFrom"): ["RestoreFrom"],
}
"""The lines that must be corrected after a single action. All other deployments must succeed as they are."""


@pytest.mark.ci
@pytest.mark.parametrize(
    ("file", "action"),
    [
        pytest.param(
            file,
            action,
            marks=() if file == "pinned" or (file, action) in EXPECTED_CORRECTIONS else pytest.mark.long,
        )
        for file in FILES
        for action in ACTIONS
    ],
)
def test_file_is_deployed_again_after_each_action(file: str, action: str) -> None:
    assert redeploy_and_recover(FILES[file], [action]) == EXPECTED_CORRECTIONS.get((file, action), [])


@pytest.mark.ci
@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 60))]
)
def test_file_is_deployed_again_after_several_actions(seed: int) -> None:
    generator = random.Random(seed)  # noqa: S311 - The sequence must be reproducible.
    redeploy_and_recover(FILES[generator.choice([*FILES])], generator.sample([*ACTIONS], 4))
