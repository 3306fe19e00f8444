"""Test that real Patroni keeps its primaries during stack changes, and all rows when a snapshot is restored."""

from __future__ import annotations

import re
import shlex
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TypeVar

import pytest
import yaml

from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks, read_patroni_samples
from tests.support.checkout.doc_shell import DocShell
from tests.support.patroni.patroni_operator import read_steps
from tests.support.patroni.patroni_pair import PatroniPair
from tests.support.patroni.patroni_site import run_for_each
from tests.support.patroni.servers import (
    PATRONI_VERSION_PARAMS,
    VERSIONS_WITHOUT_LOGIN_RETRY,
    Node,
    Primary,
    Settings,
)
from tests.support.processes.clients import DOCUMENTED_BUNDLE_FOLDER
from tests.support.processes.etcd import require_etcd
from tests.support.stacks.instances import list_instance_types, list_members_that_used_staged_data

pytestmark = pytest.mark.stack

N = TypeVar("N", bound=Node)
SHUTDOWN_SECONDS = 15
"""The time that a busy PostgreSQL needs to stop. Restoring a small etcd takes less time."""


@dataclass
class PatroniStack:
    """The stack ``etcd`` of the documentation, and the resources that its Patroni nodes need."""

    world: World
    desk: DocShell
    addresses: list[str]
    cleanup: ExitStack

    def create(self, size: int, **parameters: str) -> None:
        self.world.resize(size, **parameters)
        self.desk.run_commands([self.world.playground.get_outputs("etcd")["ClientBundleCommand"]])

    def create_node(
        self,
        kind: type[N],
        name: str,
        scope: str,
        version: str,
        section: str | None = None,
        /,
        **dynamic: object,
    ) -> N:
        section = read_patroni_samples().by_name if section is None else section
        etcd = section.replace(DOCUMENTED_BUNDLE_FOLDER, str(self.desk.folder / "etcd-client"))
        settings = Settings(scope, etcd, version, dynamic, self.world.playground.in_vpc_prefix)
        node = kind(settings, self.desk.folder / scope / name, self.addresses.pop())
        self.cleanup.callback(node.tear_down)
        return node

    def enable_auth(self, nodes: Sequence[Node]) -> None:
        """Create an etcd user for each node's Patroni cluster, and enable authentication."""
        for node in nodes:
            scope = node.settings.scope
            printed = self.desk.run_commands([f"etcd-resize user add {scope} --prefix /service/{scope}/"])
            login = "".join(re.findall(r"^  (?:username|password): .*\n", printed, re.MULTILINE))
            node.write_configuration(replace(node.settings, etcd=node.settings.etcd + login))
        printed = self.desk.run_commands(["etcd-resize user enable-auth --no-disconnect"], answers="etcd\n")
        assert "If Patroni uses this cluster, first upgrade it" in printed.partition("Type the name")[0]

    def take_snapshot(self) -> str:
        (uri,) = self.desk.run_commands(["etcd-resize snapshot"]).split()
        return uri

    def restore(self, snapshot: str, pairs: list[PatroniPair], *options: str) -> tuple[str, str]:
        """Restore a snapshot after the operators have done the steps of a dry run.

        Return what the command prints before and after its question.
        """
        command = shlex.join(["etcd-resize", "restore", snapshot, *options])
        preview = self.desk.run_commands([f"{command} --dry-run"])
        run_for_each(lambda pair: pair.operator.follow(preview), pairs)
        question, _, result = self.desk.run_commands([command], answers="etcd\n").partition(
            "Type the name of the stack"
        )
        for pair in pairs:
            assert read_steps(question, f"/service/{pair.scope}/") == read_steps(
                preview, f"/service/{pair.scope}/"
            )
        return question, result[result.index("The Patroni clusters") :]


@pytest.fixture
def stack(
    playground: Playground,
    new_world: Callable[[Playground, str], World],
    addresses: list[str],
    tmp_path: Path,
) -> Iterator[PatroniStack]:
    if not playground.in_vpc_prefix:
        pytest.skip("a name server needs port 53, and so root")
    world = new_world(playground, "etcd")
    with ExitStack() as cleanup:
        yield PatroniStack(world, DocShell(world, tmp_path), addresses, cleanup)


def pause_old_versions(primaries: Sequence[Primary]) -> list[Primary]:
    """Pause and return the Patronis that the manual says to pause during a change if etcd has users."""
    old = [primary for primary in primaries if primary.settings.version in VERSIONS_WITHOUT_LOGIN_RETRY]
    for primary in old:
        primary.run_commands(["patronictl pause --wait"])
    return old


def resume_clusters(primaries: Sequence[Primary]) -> None:
    for primary in primaries:
        primary.run_commands(["patronictl resume --wait"])


@pytest.mark.long
@pytest.mark.parametrize("logins", ["anonymous", "users"])
def test_no_primary_is_demoted_during_stack_changes(stack: PatroniStack, logins: str) -> None:
    for version in tools.SUPPORTED_ETCD_VERSIONS:
        require_etcd(version)
    first, *newer = map(stack.world.playground.format_etcd_version_parameter, tools.SUPPORTED_ETCD_VERSIONS)
    primaries = [
        stack.create_node(Primary, "a", f"{name}-{version.replace('.', '')}", version, **dynamic)
        for version in tools.TESTED_PATRONI_VERSIONS
        for name, dynamic in {
            "defaults": {},
            "recommended": yaml.safe_load(read_patroni_samples().recommended),
        }.items()
    ]
    stack.create(1, EtcdVersion=first, StabilizationSeconds="5")  # Use the default.
    if logins == "users":
        stack.enable_auth(primaries)
    for primary in primaries:
        primary.launch()
    for primary in primaries:
        primary.start()
    paused = pause_old_versions(primaries) if logins == "users" else []
    for change in ("resize 3", f"upgrade {newer[0]}", "replace --all", f"upgrade {newer[1]}", "resize 1"):
        stack.desk.deploy([f"etcd-resize {change}"])
        for primary in paused:
            primary.restart()
        for primary in primaries:
            primary.assert_still_writing()
    resume_clusters(paused)
    for primary in primaries:
        primary.wait_for_renewal()
        primary.assert_still_writing()


@pytest.mark.long
def test_no_primary_is_demoted_when_sam_changes_the_instance_type(stack: PatroniStack) -> None:
    stack.create(3, StabilizationSeconds="5")  # Use the default.
    primaries = [
        stack.create_node(Primary, "a", version.replace(".", "-"), version)
        for version in tools.TESTED_PATRONI_VERSIONS
    ]
    run_for_each(Primary.start, primaries)

    stack.desk.deploy(["sam deploy --no-confirm-changeset --parameter-overrides InstanceType=t4g.medium"])

    assert list_instance_types(stack.world) == ["t4g.medium"] * 3
    run_for_each(Primary.wait_for_renewal, primaries)
    for primary in primaries:
        primary.assert_still_writing()


@pytest.mark.long
def test_patroni_that_asks_etcd_for_its_members_keeps_its_primary(stack: PatroniStack) -> None:
    """The members also advertise the cluster's name, which no longer resolves after a change of the domain."""
    sections = {
        "hosts": read_patroni_samples().by_name.replace("  use_proxies: true\n", ""),
        "srv": read_patroni_samples().by_srv,
    }
    assert "use_proxies" not in sections["hosts"]
    stack.create(3, StabilizationSeconds="5")  # Use the default.
    primaries = [
        stack.create_node(Primary, "a", f"{name}-{version.replace('.', '')}", version, section)
        for version in tools.TESTED_PATRONI_VERSIONS
        for name, section in sections.items()
    ]
    run_for_each(Primary.start, primaries)
    for change in ("replace --all", "deploy Domain=other.internal", "replace etcd-1"):
        stack.desk.deploy([f"etcd-resize {change}"])
        for primary in primaries:
            primary.wait_for_renewal()
            primary.assert_still_writing()


@pytest.mark.long
def test_primary_is_not_demoted_if_the_domain_changes_in_the_documented_order(stack: PatroniStack) -> None:
    pause, deploy, resume, replace_all = read_command_blocks("docs/guides/networks.md")["Change the domain"]
    check_health = "etcdctl endpoint health --cluster"  # It resolves the names that the members advertise.
    connect = 'eval "$(etcd-resize connect)"'
    stack.create(3, StabilizationSeconds="5")  # Use the default.
    primaries = [
        stack.create_node(Primary, "a", version.replace(".", "-"), version)
        for version in tools.TESTED_PATRONI_VERSIONS
    ]

    def move_and_resume(primary: Primary) -> None:
        section = primary.settings.etcd.replace("etcd.internal", "etcd-other.internal")
        primary.write_configuration(replace(primary.settings, etcd=section))
        primary.restart()
        primary.wait_for_listing("Leader")
        primary.run_commands(resume)

    run_for_each(Primary.start, primaries)
    run_for_each(lambda primary: primary.run_commands(pause), primaries)
    output = " ".join(stack.desk.deploy(deploy).split())
    assert "Warning: The old names in etcd.internal stop resolving" in output
    assert "first give all clients the new ClientEndpoints" in output
    run_for_each(move_and_resume, primaries)
    stack.desk.run_commands([connect, f"! {check_health}"])
    stack.desk.deploy(replace_all)
    stack.desk.run_commands([connect, check_health])
    run_for_each(Primary.wait_for_renewal, primaries)
    for primary in primaries:
        primary.assert_still_writing()


@pytest.mark.long
def test_patroni_and_patronictl_start_with_the_printed_settings_while_any_member_is_down(
    stack: PatroniStack,
) -> None:
    stack.create(3)
    printed = stack.desk.run_commands(["etcd-resize client add orders"])
    (hosts,) = re.findall(r"hosts: (.*)", printed)
    assert yaml.safe_load(hosts) == yaml.safe_load(read_patroni_samples().by_name)["etcd3"]["hosts"]
    primaries = [
        stack.create_node(Primary, "a", version.replace(".", "-"), version)
        for version in tools.TESTED_PATRONI_VERSIONS
    ]
    for number in (1, 2, 3):
        stack.world.kill(number)
        run_for_each(Primary.restart, primaries)
        for primary in primaries:
            primary.wait_for_listing("Leader")
        stack.world.restart(number)
        stack.world.wait_for_healthy_voters(3)


@pytest.mark.parametrize("version", PATRONI_VERSION_PARAMS)
def test_restore_under_running_patronis_loses_no_row(stack: PatroniStack, version: str) -> None:
    """The Patroni cluster is newer than the snapshot, so the restore can find it only in the live data."""
    stack.create(3)
    snapshot = stack.take_snapshot()
    stack.desk.run_commands(["etcd-resize user add billing --prefix /billing/"])
    pair = PatroniPair(stack.create_node, "orders", version)
    pair.initialize_old_primary()
    pair.old.add_replica(pair.new)
    pair.switch_over_and_diverge()
    # Without etcd, Patroni restarts the primary read-only. Meanwhile, the other node cannot see its position.
    pair.delay_shutdown(f"sleep {SHUTDOWN_SECONDS}")
    question, result = stack.restore(snapshot, [pair])
    assert list_members_that_used_staged_data(stack.world)
    assert "/service/orders/ will be paused" in " ".join(question.split())
    assert re.search(r"will be deleted: [^.]*billing", " ".join(question.split()))
    assert "patronictl resume orders" in " ".join(result.split())
    status = " ".join(stack.desk.run_commands(["etcd-resize status"]).split())  # It must exit with 0.
    assert "/service/orders/ are still paused" in status
    assert "is fine" not in status
    pair.operator.follow(result)
    assert "still paused" not in " ".join(stack.desk.run_commands(["etcd-resize status"]).split())
    pair.assert_no_rows_lost()


@pytest.mark.long
@pytest.mark.parametrize("version", PATRONI_VERSION_PARAMS)
def test_restore_in_the_safe_order_loses_no_row(stack: PatroniStack, version: str) -> None:
    stack.create(1)
    down, slow, restarted = (
        PatroniPair(stack.create_node, scope, version) for scope in ("down", "slow", "restarted")
    )
    synchronous = PatroniPair(stack.create_node, "synchronous", version, synchronous_mode=True)
    pairs = [down, slow, restarted, synchronous]
    for pair in pairs:
        pair.initialize_old_primary()
    # No replica exists yet, so the key `sync` excludes the later primary.
    snapshot = stack.take_snapshot()

    def diverge_from_snapshot(pair: PatroniPair) -> None:
        pair.old.add_replica(pair.new)
        pair.old.run_commands(["patronictl edit-config --force --set maximum_lag_on_failover=65536"])
        pair.switch_over_and_diverge("sync" if pair is synchronous else "replica")

    def restart_in_safe_order(pair: PatroniPair) -> None:
        pair.operator.follow(result)
        pair.assert_no_rows_lost()
        assert "maximum_lag_on_failover: 65536" in pair.old.run_commands(["patronictl show-config"])

    run_for_each(diverge_from_snapshot, pairs)
    for node in (restarted.old, restarted.new):
        node.kill()
        node.launch()
    restarted.new.wait_for_role("primary")
    restarted.old.wait_for_role("replica")
    down.old.stop()  # Otherwise, Patroni itself would promote this outdated replica.
    down.new.tear_down()
    slow.old.stop()
    slow.new.send_signal(signal.SIGSTOP)  # Its Patroni hangs, and is killed while PostgreSQL keeps running.
    question, result = stack.restore(snapshot, pairs, "--leases=keep")
    assert "will not be paused" in question
    run_for_each(restart_in_safe_order, pairs)


@pytest.mark.long
def test_new_stack_is_paused_whichever_tool_creates_it(
    stack: PatroniStack, new_world: Callable[[Playground, str], World]
) -> None:
    def run(command: str) -> str:
        return " ".join(stack.desk.run_commands([command]).split())

    def read_config(name: str) -> str:
        return run(f"etcd-resize etcdctl --stack {name} get --print-value-only /service/orders/config")

    stack.create(1)
    run("etcd-resize etcdctl put /service/orders/initialize 7000000000000000001")
    run("etcd-resize etcdctl put /service/orders/config {}")
    snapshot = stack.take_snapshot()

    by_sam = new_world(stack.world.playground, "etcd-staging")
    by_sam.resize(1, RestoreFrom=snapshot)
    by_command = new_world(stack.world.playground, "etcd-restored")
    printed = run(f"etcd-resize restore {snapshot} --stack {by_command.stack} ClusterSize=1 …")

    assert "give every node and patronictl the new stack's endpoints" in printed
    assert "pause" not in read_config(stack.world.stack)
    for copy in (by_sam, by_command):
        assert '{"pause":true}' in read_config(copy.stack)
        assert "patroni-recovery.md#resume-a-paused-cluster" in run(
            f"etcd-resize status --stack {copy.stack}"
        )

    (end_warning,) = read_command_blocks("docs/incidents/patroni-recovery.md")["A copy of the data"]
    stack.desk.run_verbatim(end_warning)
    assert "still paused" not in run(f"etcd-resize status --stack {by_command.stack}")
    assert '{"pause":true}' in read_config(by_command.stack)
