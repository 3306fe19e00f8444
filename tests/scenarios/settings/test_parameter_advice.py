"""Follow the advice to change a parameter, in the messages and in the manual, and check which members it replaces."""

from __future__ import annotations

import base64
import re
import shlex
from dataclasses import replace

import pytest

from etcd_resize.etcd.releases import ARCHIVE_CHECKSUMS
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.model.aws.instances import InstanceSize, MemberInstance
from etcd_resize_cli.diagnosis.checks.stack import check_instance_types
from etcd_resize_cli.stack_parameters import StackParameters
from tests.support.checkout.doc_pages import (
    read_code_samples,
    read_command_blocks,
    read_commands_inline,
)
from tests.support.fakes.builders.situations import parse_situation
from tests.support.fakes.stacks.cloudformation import get_entry_instance
from tests.support.fakes.stacks.failure_scenarios import store_properties
from tests.support.fakes.stacks.named_stack import DOMAIN, NamedStack

MARKERS = " ".join(["blue"] * 8)
SWITCHED_MARKERS = MARKERS.replace("blue", "green", 1)
ALL = [1, 2, 3]


def create_stack(**settings: str) -> NamedStack:
    world = NamedStack(settings={"Replacements": MARKERS, **settings})
    world.resize(3)
    return world


def follow_command(world: NamedStack, text: str) -> list[int]:
    """Deploy what the command in a text would deploy, and return the numbers of the replaced members."""
    command = re.search(r"etcd-resize (deploy|replace --all)((?: '[^']*'| \w+=\S*[^\s.])+)", text)
    assert command, text
    parameters = dict(word.split("=", 1) for word in shlex.split(command[2]))
    if command[1] != "deploy":
        parameters["Replacements"] = SWITCHED_MARKERS

    before = world.member_entries
    world.resize(len(before), **parameters)
    return [number for number, entry in enumerate(before, 1) if entry not in world.member_entries]


@pytest.mark.parametrize("timeout", ["600", "840"])
def test_advice_after_a_dns_failure_leads_to_names_again(timeout: str) -> None:
    world = NamedStack(resolves_domain=False, settings={"Replacements": MARKERS, "TimeoutSeconds": timeout})
    world.resize(3)
    follow_command(world, world.response["Warnings"])  # The user tries too early.
    assert DOMAIN not in world.response["Endpoints"]
    digest = world.digest

    world.resolves_domain = True
    assert follow_command(world, world.response["Warnings"]) == []

    assert world.digest != digest, "CloudFormation updates Cluster only if the digest changes"
    assert f"etcd-1.{DOMAIN}" in world.response["Endpoints"]


def test_status_names_the_step_that_leads_to_names_again() -> None:
    world = NamedStack(resolves_domain=False, settings={"Replacements": MARKERS})
    world.resize(3)
    world.resolves_domain = True
    check = check_cluster_health(world.stack())
    assert check

    (notice,) = parse_situation(serialize_report(check)).report.select_problems("unknown")
    assert follow_command(world, notice.remedy) == []
    assert f"etcd-1.{DOMAIN}" in world.response["Endpoints"]


def test_readme_changes_the_instance_type_with_one_line() -> None:
    _, diff = read_code_samples("README.md", "diff")
    assignment = diff.split('"')[1]
    assert follow_command(create_stack(), f"etcd-resize deploy {assignment}") == ALL


def test_readme_enlarges_the_volumes() -> None:
    (command,) = read_commands_inline("README.md", "etcd-resize deploy VolumeSize=40")
    assert follow_command(create_stack(), command) == ALL


def test_guide_shrinks_the_volumes() -> None:
    blocks = read_command_blocks("docs/guides/replacing.md")
    ((command,),) = blocks["Change the instance type or the disk size"]
    assert follow_command(create_stack(VolumeSize="80"), command) == ALL


def test_deployment_after_a_full_disk_keeps_the_members_that_were_enlarged_by_hand() -> None:
    world = create_stack()
    for entry in world.member_entries[:2]:
        world.instances.sizes[get_entry_instance(entry)] = InstanceSize("t4g.small", 40)

    *_, command = read_code_samples("docs/incidents/disk-full.md", "text")
    assert follow_command(world, command) == [3]


def test_quota_is_raised_although_clients_have_addresses() -> None:
    ((command,),) = read_command_blocks("docs/incidents/database-full.md")["Raise the quota"]
    assert follow_command(create_stack(Domain=""), command) == ALL


def test_option_for_v2_keys_reaches_only_members_of_the_new_version() -> None:
    _, (_, command) = read_command_blocks("docs/guides/upgrading-etcd.md")["The v2 API"]
    (document,) = read_code_samples("docs/guides/upgrading-etcd.md", "text")
    world = create_stack(EtcdVersion="3.5.37")

    assert command.rpartition("EtcdVersion=")[2] in ARCHIVE_CHECKSUMS
    assert (
        follow_command(world, command.replace("$document", base64.b64encode(document.encode()).decode()))
        == ALL
    )


@pytest.mark.parametrize("instance_type", ["t4g.large", "c6g.medium"])
def test_type_that_was_changed_by_hand_can_be_kept(instance_type: str) -> None:
    world = create_stack()
    check = check_cluster_health(world.stack())
    assert check
    instance = MemberInstance(
        id=get_entry_instance(world.member_entries[0]),
        member="etcd-1",
        address="",
        state="running",
        instance_type=instance_type,
    )
    situation = replace(
        parse_situation(serialize_report(check)),
        instances=(instance,),
        parameters=StackParameters({"InstanceType": "t4g.small"}),
    )

    (finding,) = check_instance_types(situation)
    assert follow_command(world, finding.remedy) == ALL
    assert world.settings["InstanceType"] == instance_type


@pytest.mark.parametrize(("stored_type", "replaced"), [("t3.small", []), ("t3.micro", ALL)])
def test_type_of_another_architecture_can_be_corrected(stored_type: str, replaced: list[int]) -> None:
    world = create_stack()
    store_properties(world, InstanceType=stored_type)

    assert follow_command(world, world.send_settings_event(Release="99.0.0")["Warnings"]) == replaced
