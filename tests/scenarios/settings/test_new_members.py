"""Test that a deployment checks whether a new member could join with its settings, even if it adds none."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.errors import Refused
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.planning.new_members import get_instance_type_architecture
from tests.support.fakes.builders import events
from tests.support.fakes.recovery.recovery_stacks import (
    request_recovery,
    take_fake_snapshot,
    terminate_members,
)
from tests.support.fakes.stacks.failure_scenarios import store_properties
from tests.support.fakes.stacks.stack import FakeStack

GIB = 1024**3
X86_IMAGE = "ami-00000000000000086"
SWITCHED_MARKERS = {"Replacements": "green" + " blue" * 7}
"""The property with which an update names all members."""
MIRROR = f"https://mirror.example/etcd-v3.5.30-linux-arm64.tar.gz#sha256={'0' * 64}"
BAD_VALUES = [
    ({"EtcdVersion": "3.5.37"}, "set EtcdVersion=3.6.17", "upgrade 3.6.17"),
    ({"EtcdVersion": "distribution"}, "set EtcdVersion=3.6.17", "deploy EtcdVersion="),
    ({"EtcdRelease": MIRROR}, 'set EtcdRelease="", or point', "replace --all EtcdRelease= EtcdVersion="),
    ({"InstanceType": "t3.large"}, "set InstanceType=t4g.small, or", "replace --all InstanceType=t4g.large"),
    (
        {"QuotaBackendBytes": str(GIB)},
        "set QuotaBackendBytes=2147483648",
        f"deploy QuotaBackendBytes={2 * GIB}",
    ),
]
"""Values that prevent joins, with the remedy in their refusal, and the command that corrects a deployed one."""


@pytest.fixture
def world() -> FakeStack:
    """Return a stack of Debian 13 with two members that run etcd 3.6, and whose database has more than 1 GiB."""
    world = FakeStack()
    world.instances.image_names = {
        events.IMAGE_ID: "debian-13-arm64-20250814-2204",
        X86_IMAGE: "debian-13-amd64-20250814-2204",
    }
    world.resize(2, EtcdVersion="3.6.17")
    world.etcd.size = GIB + 1
    return world


def report_warnings(world: FakeStack) -> list[dict[str, str]]:
    """Return the warnings of the health report, after asserting that they leave the cluster healthy."""
    check = check_cluster_health(world.stack())
    assert check
    report = serialize_report(check)
    assert report["state"] == "healthy"
    return list(report["findings"]["warnings"])


@pytest.mark.parametrize(("values", "remedy"), [case[:2] for case in BAD_VALUES])
def test_changed_value_that_prevents_joins_is_refused(
    world: FakeStack, values: dict[str, str], remedy: str
) -> None:
    refused = world.deploy(2, **values)
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
    assert refused.reason.startswith("this change would prevent joins, because ")
    assert f": {remedy}" in refused.reason
    assert report_warnings(world) == []


@pytest.mark.parametrize(("values", "command"), [(case[0], case[2]) for case in BAD_VALUES])
def test_value_that_release_0_8_has_deployed_warns_and_is_not_refused(
    world: FakeStack, values: dict[str, str], command: str
) -> None:
    store_properties(world, **values)
    stored = world.bucket.kept_settings[events.STATE_PREFIX]
    world.bucket.kept_settings[events.STATE_PREFIX] = replace(stored, image_name="")
    warnings = world.send_settings_event(Release="99.0.0")["Warnings"]
    assert warnings.startswith("a new member could not join, because ")
    assert warnings.endswith(f". Run: etcd-resize {command} --stack etcd")
    assert [warning["command"] for warning in report_warnings(world)] == [f"etcd-resize {command}"]
    verb, *words = command.split()
    assignments = (word.split("=") for word in words if word != "--all")
    correction = {"EtcdVersion": words[0]} if verb == "upgrade" else dict(assignments)
    markers = SWITCHED_MARKERS if verb == "replace" else {}
    assert world.send_settings_event(**correction, **markers)["Warnings"] == "none"
    world.resize(3)


def test_one_bad_value_cannot_replace_another(world: FakeStack) -> None:
    store_properties(world, EtcdVersion="3.5.33")
    assert world.deploy(2, EtcdVersion="3.5.37").reason.endswith(": set EtcdVersion=3.6.17")


def test_image_of_another_architecture_is_refused_with_an_instance_type_that_fits(world: FakeStack) -> None:
    reason = world.deploy(2, ImageId=X86_IMAGE).reason

    assert ": set InstanceType=t3.small, or set ImageId" in reason
    assert reason.endswith("also switch Members")
    world.resize(2, ImageId=X86_IMAGE, InstanceType="t3.small", **SWITCHED_MARKERS)


def test_new_stack_with_two_architectures_is_refused() -> None:
    with pytest.raises(Refused, match=r"t3\.small has the architecture x86_64, and the image has arm64"):
        FakeStack(settings={"InstanceType": "t3.small"})


def test_next_minor_version_is_no_obstacle(world: FakeStack) -> None:
    assert world.send_settings_event(EtcdVersion="3.7.4", **SWITCHED_MARKERS)["Warnings"] == "none"


def test_distribution_is_accepted_if_the_user_data_may_install_another_etcd(world: FakeStack) -> None:
    installs_etcd = "I2Nsb3VkLWNvbmZpZwpwYWNrYWdlczogW2V0Y2Qtc2VydmVyXQo="
    world.send_settings_event(EtcdVersion="distribution", BaseUserData=installs_etcd, **SWITCHED_MARKERS)
    assert world.stack().settings.version.name == "distribution"


def test_rollback_to_a_bad_value_warns_and_is_not_refused(world: FakeStack) -> None:
    warnings = world.roll_back_settings(world.settings | {"EtcdVersion": "3.5.37"})["Warnings"]
    assert "etcd-resize upgrade 3.6.17" in warnings


def test_rollback_returns_to_the_architecture_of_the_previous_image(world: FakeStack) -> None:
    world.install_error = "no space left"
    failed = world.deploy(3, ImageId=X86_IMAGE, InstanceType="t3.small", **SWITCHED_MARKERS)
    assert "no space left" in failed.reason
    assert world.stack().stored_settings.architecture == "arm64"
    assert report_warnings(world) == []


def test_recovery_on_new_instances_is_not_refused(world: FakeStack) -> None:
    world.etcd.size = 0
    snapshot = take_fake_snapshot(world, 50)
    terminate_members(world, 1, 2)
    assert request_recovery(world, snapshot=snapshot)["Replace"] == "all"
    assert "could not join" in world.send_settings_event(InstanceType="t3.small")["Warnings"]


def test_options_are_noted_until_a_member_has_started_with_them(world: FakeStack) -> None:
    notice = "no member has started with feature-gates=Typo=true in EtcdOptions yet"
    store_properties(world, EtcdOptions="feature-gates=Typo=true")
    assert notice in world.send_settings_event(StabilizationSeconds="6")["Warnings"]
    ((kind, text),) = [(warning["kind"], warning["text"]) for warning in report_warnings(world)]
    assert (kind, notice in text) == ("options", True)

    world.resize(2, EtcdOptions="max-wals=9", Replace1="green")
    assert "options" not in [warning["kind"] for warning in report_warnings(world)]

    store_properties(world, EtcdOptions="max-wals=9 max-snapshots=9")
    assert "with max-snapshots=9 in" in world.send_settings_event(StabilizationSeconds="7")["Warnings"]


def test_disabled_reconfiguration_check_is_noted_even_if_members_run_with_it(world: FakeStack) -> None:
    world.resize(3, EtcdOptions="strict-reconfig-check=false", **SWITCHED_MARKERS)
    assert "that cost the quorum" in world.send_settings_event(StabilizationSeconds="6")["Warnings"]
    assert [warning["kind"] for warning in report_warnings(world)] == ["options"]


@pytest.mark.parametrize(
    ("architecture", "families"),
    [
        ("arm64", "a1 t4g m6gd c7gn r8g im4gn is4gen x2gd g5g hpc7g i8g"),
        ("x86_64", "t2 t3a m5zn m7i-flex c7a r6idn i3en z1d x2iedn d3"),
        ("", "mac2 mac2-m2pro p6e-gb200 u-6tb1 g4dn m9q"),
    ],
)
def test_architecture_follows_from_the_instance_family(architecture: str, families: str) -> None:
    assert {get_instance_type_architecture(f"{family}.large") for family in families.split()} == {
        architecture
    }
