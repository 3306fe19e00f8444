"""Deploy users' own templates with the last release, and change their stacks with this one."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load import client_bundle
from playground.load.world import World
from scripts.history import LATEST_RELEASE
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.git_origin import OriginRepository
from tests.support.checkout.releases import BuiltRelease, build_release
from tests.support.stacks.cluster_keys import put_key, read_test_keys

pytestmark = [pytest.mark.stack, pytest.mark.long]

NewWorld = Callable[[Playground, str], World]


@pytest.fixture(scope="module")
def release(playground: Playground, tmp_path_factory: pytest.TempPathFactory) -> BuiltRelease:
    return build_release(LATEST_RELEASE, playground, tmp_path_factory.mktemp("release"))


def read_example(release: BuiltRelease) -> str:
    """Return the release's example that uses the custom resources."""
    return (release.folder / "examples/one-more-member.yaml").read_text(encoding="utf-8")


def write_template(release: BuiltRelease, name: str, *replacements: tuple[str, str]) -> Path:
    """Save an edited copy of the release's example, and return its path."""
    text = read_example(release)
    for old, new in replacements:
        assert text.count(old) == 1, old
        text = text.replace(old, new)

    path = release.folder / "examples" / f"{name}.yaml"
    path.write_text(text, encoding="utf-8")
    return path


def write_template_with_two_members(release: BuiltRelease) -> Path:
    """Copy the example's member under another name, and add it to the list, as the example's comment says."""
    text = read_example(release)
    member = text[text.index("  Member:") : text.index("  Cluster:\n")]
    copy = member.replace("  Member:", "  Second:").replace("!Ref AWS::StackName", "!Sub ${AWS::StackName}-2")
    return write_template(
        release,
        "two-members",
        (member, member + copy),
        ("ClusterSize: 1", "ClusterSize: 2"),
        ("Member.Outputs.Listed", "Member.Outputs.Listed, !GetAtt Second.Outputs.Listed"),
    )


def create_borrowing_cluster(world: World, lender: World, template: Path) -> None:
    """Create a whole cluster with the provider function of ``lender``."""
    playground = world.playground
    outputs = playground.get_outputs(lender.stack)
    parameters = {
        "Provider": outputs["Provider"],
        "MemberSecurityGroupId": outputs["MemberSecurityGroupId"],
        "ClusterName": world.stack,
        "ClientEndpoints": "",
        "SubnetId": playground.nat_subnet_ids[0],
    }
    world.client_bundle = client_bundle.create_bundle_loader(playground, lender.stack, world.stack)

    deployment = playground.deploy(world.stack, parameters, template=template)
    assert deployment.ok, deployment.reason


def test_borrowing_stacks_resize_and_are_deleted_after_the_update_of_their_lender(
    release: BuiltRelease, playground: Playground, new_world: NewWorld
) -> None:
    """The first event that this release handles is a refused edit for one stack, and the deletion for the other."""
    lender, busy, idle = (new_world(playground, name) for name in ("oldlender", "busy", "idle"))
    parameters = {**lender.timeout_parameters, "ClusterName": lender.stack, "ClusterSize": "1"}
    deployment = playground.deploy(lender.stack, parameters, template=release.template)
    assert deployment.ok, deployment.reason

    original = write_template(release, "original")
    for world in (busy, idle):
        create_borrowing_cluster(world, lender, original)
        put_key(world, b"kept")
    machines = busy.fingerprint_machines()

    deployment = playground.deploy(lender.stack, {"ClusterSize": "1"})
    assert deployment.ok, deployment.reason

    renamed = write_template(
        release, "renamed", ("  Cluster:\n", "  Renamed:\n"), ("Cluster.MemberList", "Renamed.MemberList")
    )
    refused = playground.deploy(busy.stack, {"Colour": "blue"}, template=renamed)
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "keep the logical ID Cluster" in refused.reason
    assert busy.list_termination_protected_members() == ["busy"]

    with busy.write_in_background_and_verify():
        for template, size in ((write_template_with_two_members(release), 2), (original, 1)):
            deployment = playground.deploy(busy.stack, {"Colour": "blue"}, template=template)
            assert deployment.ok, deployment.reason
            busy.wait_for_healthy_voters(size)
    assert busy.fingerprint_machines() == machines
    assert read_test_keys(busy) == {b"kept"}

    bucket = playground.get_outputs(lender.stack)["SnapshotsBucket"]
    s3 = playground.client("s3")
    for world in (busy, idle):
        world.delete()
        assert world.machines == []

        listing = s3.list_objects_v2(Bucket=bucket, Prefix=f"{world.stack}/snapshots/last-")
        *_, snapshot = listing["Contents"]  # The names sort by time.
        restored = new_world(playground, f"restored-{world.stack}")
        restored.resize(1, RestoreFrom=f"s3://{bucket}/{snapshot['Key']}")
        assert read_test_keys(restored) == {b"kept"}


def test_parent_stack_resizes_and_is_deleted_after_the_update_of_its_nested_template(
    release: BuiltRelease, playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "plain")
    shell = DocShell(world, tmp_path / "clone", OriginRepository(tmp_path / "origin"))
    ((build, create),) = read_command_blocks("examples/README.md")["Without TLS"]
    _, (resize,) = read_command_blocks("examples/README.md")["Cluster with its own VPC"]
    resize = resize.replace("--stack-name vpc", "--stack-name plain")

    released_example = {
        "--base-dir . --template ": f"--base-dir {release.folder} --template {release.folder}/"
    }
    shell.deploy([build, create], {**released_example, "ClusterSize=3": "ClusterSize=1"})
    etcdctl = f"etcdctl --endpoints={playground.get_outputs(world.stack)['ClientEndpoints']}"
    shell.run_commands([f"{etcdctl} put kept yes"])
    machines = world.fingerprint_machines()

    shell.deploy([build, resize], {"ClusterSize=5": "ClusterSize=2"})
    assert shell.run_commands([f"{etcdctl} member list"]).count(", started, ") == 2

    shell.deploy([resize], {"ClusterSize=5": "ClusterSize=1"})
    assert world.fingerprint_machines() == machines
    assert shell.run_commands([f"{etcdctl} get kept --print-value-only"]) == "yes\n"

    world.delete()
    assert world.machines == []
