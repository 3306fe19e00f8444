"""Deploy an unchanged file again with sam, and follow the way out of what that did to stacks of release 0.8."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from etcd_resize.etcd.client import create_client
from playground.client.local import Playground
from playground.host.tools import SUPPORTED_ETCD_VERSIONS
from playground.host.waiting import wait_until
from playground.load.world import World
from tests.support.checkout.doc_pages import read_code_samples
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.releases import BuiltRelease, build_release
from tests.support.processes.installers import KUBEADM, InstallerCluster, run_installer_cluster
from tests.support.stacks.cluster_keys import read_test_keys

pytestmark = [pytest.mark.stack, pytest.mark.long]

NewWorld = Callable[[Playground, str], World]
OPTIONS_PAGE = "docs/reference/parameters.md"
OPTIONS = "max-txn-ops=1024 metrics=extensive"


@pytest.fixture(scope="module")
def release(playground: Playground, tmp_path_factory: pytest.TempPathFactory) -> BuiltRelease:
    return build_release("0.8.0", playground, tmp_path_factory.mktemp("release"))


@pytest.fixture
def old(playground: Playground, tmp_path: Path) -> Iterator[InstallerCluster]:
    with run_installer_cluster(KUBEADM, playground, tmp_path / "old", size=1) as cluster:
        yield cluster


def create_stack_of_release(release: BuiltRelease, world: World, **parameters: str) -> None:
    """Create a stack with one member that has the key ``kept``."""
    values = {**world.timeout_parameters, "ClusterName": world.stack, "ClusterSize": "1", **parameters}
    deployment = release.playground.deploy(world.stack, values, template=release.template)
    assert deployment.ok, deployment.reason
    with create_client(world.endpoints[0], world.client_bundle(), timeout=10) as etcd:
        etcd.put("kept", "a")


def read_advice(shell: DocShell, *, is_healthy: bool) -> str:
    """Return the command after ``Next:``, on which ``status`` and ``repair`` must agree, as do their exit statuses."""
    outputs = [
        shell.run_commands([f"{'' if is_healthy else '! '}etcd-resize {command}"])
        for command in ("status", "repair --yes")
    ]
    status, repair = (re.findall(r"^Next: (.+)$", output, re.MULTILINE) for output in outputs)
    assert len(status) == 1, outputs[0]
    assert status == repair, outputs[1]
    return str(status[0])


def assert_can_recover(shell: DocShell, world: World) -> None:
    """Take a snapshot, replace a member, and restore the snapshot."""
    (snapshot,) = re.findall(r"s3://\S+\.db", shell.run_commands(["etcd-resize snapshot"]))
    shell.run_commands([f"etcd-resize replace {world.stack}-1", f"etcd-resize restore {snapshot} --yes"])
    assert read_test_keys(world) == {b"kept"}


def test_outdated_file_is_refused_with_the_line_to_correct(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "piped")
    shell, (before, after) = (
        DocShell(world, tmp_path),
        map(playground.format_etcd_version_parameter, SUPPORTED_ETCD_VERSIONS[:2]),
    )
    world.resize(1, EtcdVersion=before)
    with create_client(world.endpoints[0], world.client_bundle(), timeout=10) as etcd:
        etcd.put("kept", "a")
    (overrides,) = read_code_samples(OPTIONS_PAGE, "toml")
    file, header = shell.folder / "samconfig.toml", "[default.deploy.parameters]\n"
    pinned = overrides.replace("[", f'["ClusterSize=1", "EtcdVersion={before}", ')
    file.write_text(file.read_text().replace(header, header + pinned))
    shell.deploy(["sam deploy"])
    assert playground.get_stack_parameters(world.stack)["EtcdOptions"] == OPTIONS
    assert OPTIONS in playground.get_outputs(world.stack)["Warnings"]
    status = shell.run_commands(["etcd-resize status"])
    assert (" is fine" in status, f"no member has started with {OPTIONS}" in status) == (True, True)

    shell.run_commands([f"etcd-resize upgrade {after}", "! sam deploy"])
    (line,) = re.findall(r": set (EtcdVersion=\S+)", world.failure_reason)
    assert (world.status, line) == ("UPDATE_ROLLBACK_COMPLETE", f"EtcdVersion={after}")
    file.write_text(file.read_text().replace(f"EtcdVersion={before}", line))
    shell.run_commands(["sam deploy"])
    assert_can_recover(shell, world)

    rejected = world.deploy(2, EtcdOptions="feature-gates=Typo=true").reason
    assert ("Typo" in rejected, "EtcdOptions" in rejected) == (True, True), rejected
    world.resize(1, EtcdOptions="")
    shell.deploy([sample for sample in read_code_samples(OPTIONS_PAGE, "text") if sample.startswith("sam ")])
    assert playground.get_stack_parameters(world.stack)["EtcdOptions"] == OPTIONS


def test_upgrade_corrects_the_version_that_release_0_8_has_accepted(
    release: BuiltRelease, new_world: NewWorld, tmp_path: Path
) -> None:
    playground, world = release.playground, new_world(release.playground, "stale")
    create_stack_of_release(release, world)
    stale = {"EtcdVersion": playground.format_etcd_version_parameter(SUPPORTED_ETCD_VERSIONS[0])}
    assert playground.deploy(world.stack, stale, template=release.template).ok
    shell, machines = DocShell(world, tmp_path), world.fingerprint_machines()
    advice = read_advice(shell, is_healthy=True)
    assert "could not join" in shell.deploy(["etcd-resize deploy StabilizationSeconds=2"])
    assert read_advice(shell, is_healthy=True) == advice
    shell.deploy([advice])
    assert world.fingerprint_machines() == machines
    assert "could not join" not in shell.run_commands(["etcd-resize status"])
    assert_can_recover(shell, world)


def test_status_leads_out_of_the_failed_rollback_of_unbuilt_functions(
    release: BuiltRelease, new_world: NewWorld, tmp_path: Path
) -> None:
    playground, world = release.playground, new_world(release.playground, "unbuilt")
    create_stack_of_release(release, world)
    shell, machines = DocShell(world, tmp_path), world.fingerprint_machines()
    assert playground.deploy(world.stack, {"ClusterSize": "1"}, template=release.folder / "template.yaml").ok
    assert read_advice(shell, is_healthy=False) == f"etcd-resize --stack {world.stack} deploy"

    refused = playground.deploy(world.stack, {"EtcdOptions": "no-such-option=1"}, template=release.template)
    assert refused.status == "UPDATE_ROLLBACK_FAILED"
    shell.run_commands(["! etcd-resize deploy"])  # A failed attempt must not hide the advice.
    shell.deploy([read_advice(shell, is_healthy=False)])
    assert world.fingerprint_machines() == machines
    assert_can_recover(shell, world)


def disown_cluster(release: BuiltRelease, world: World, shell: DocShell, old: InstallerCluster) -> None:
    """Adopt a cluster with release 0.8, deploy its parameters again, and start the old host without its data."""
    parameters = old.prepare_join_parameters(release.playground)
    create_stack_of_release(release, world, **parameters)
    shell.run_commands(["etcd-resize adopt --yes --force", "etcd-resize snapshot"])
    assert release.playground.deploy(world.stack, parameters, template=release.template).ok
    old.stop()
    shutil.rmtree(old.folder / "old-1.data")
    old.start()


def test_status_leads_a_disowned_cluster_back_to_its_stack(
    release: BuiltRelease, old: InstallerCluster, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(release.playground, "disowned")
    shell = DocShell(world, tmp_path / "shell")
    disown_cluster(release, world, shell, old)
    advice = read_advice(shell, is_healthy=True)
    assert advice.endswith(" deploy ExistingEndpoints=")
    shell.deploy([advice])
    assert "ExistingEndpoints" not in shell.run_commands(["etcd-resize status"])
    assert_can_recover(shell, world)


def test_status_leads_from_a_lost_disowned_cluster_to_its_own_snapshot(
    release: BuiltRelease, old: InstallerCluster, new_world: NewWorld, tmp_path: Path
) -> None:
    playground = release.playground
    world, successor = new_world(playground, "lost"), new_world(playground, "lost-2")
    shell = DocShell(world, tmp_path / "shell")
    disown_cluster(release, world, shell, old)
    playground.unprotect_instances(instance := world.get_machine(1).instance)
    playground.client("ec2").terminate_instances(InstanceIds=[instance])
    wait_until(lambda: not world.endpoints, "the member is lost")
    empty_snapshot = shell.run_commands(["etcd-resize snapshot"]).strip()
    assert empty_snapshot.endswith("-old-1.db")
    assert "prints the way out" in shell.run_commands([f"! etcd-resize restore {empty_snapshot} --yes"])

    shell.run_commands([read_advice(shell, is_healthy=False)])
    endpoints = successor.playground.get_outputs(successor.stack)["MemberList"]
    assert "kept" in old.run_etcdctl("get", "kept", endpoints=re.findall(r"clientURLs=(\S+)", endpoints))
