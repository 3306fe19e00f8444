"""Take the cluster that Patroni's tutorials build, with etcd 3.4 and the v2 API, to etcd 3.6 by the manual's commands.

The machines really boot, so that they apply the user's document.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
import yaml

from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World
from tests.support.checkout.doc_pages import read_code_samples, read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.patroni.servers import Node, Primary, Settings
from tests.support.processes.etcd import require_etcd
from tests.support.processes.installers import InstallerCluster, Layout, run_installer_cluster

pytestmark = [pytest.mark.stack, pytest.mark.long, pytest.mark.timeout(2400)]

TUTORIAL = Layout("Patroni tutorial", "3.4.23", options={"enable-v2": "true"})
TUTORIAL_TIMEOUTS = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10}
VERSION_3_5, VERSION_3_6 = tools.SUPPORTED_ETCD_VERSIONS[:2]
NETWORK_PLACEHOLDER = "sg-… VpcId=… SubnetIds=…"


def build_etcd_section(name: str, endpoints: Sequence[str], **options: bool) -> str:
    return yaml.safe_dump({name: {"hosts": [url.removeprefix("http://") for url in endpoints], **options}})


@dataclass
class PatroniCluster:
    """A primary with a writing client, and its replica."""

    primary: Primary
    replica: Node

    def move_to_other_members(self, section: str) -> None:
        """Follow the row for Patroni in the section "Move the clients"."""
        pause_commands, resume_commands = read_command_blocks("docs/guides/patroni.md")[
            "Switch from the v2 API to v3"
        ]
        self.primary.run_commands(pause_commands)
        for node, role in ((self.primary, "primary"), (self.replica, "replica")):
            node.write_configuration(replace(node.settings, etcd=section))
            node.stop()
            node.launch()
            node.wait_for_role(role)
        self.primary.run_commands(resume_commands)

    def switch_to_v3(self) -> None:
        """Follow the section "Switch from the v2 API to v3"."""
        pause_commands, resume_commands = read_command_blocks("docs/guides/patroni.md")[
            "Switch from the v2 API to v3"
        ]
        assert "Leader" in self.primary.run_commands(pause_commands)
        for node in (self.primary, self.replica):
            node.stop()
        for node in (self.primary, self.replica):
            node.write_configuration(
                replace(node.settings, etcd=node.settings.etcd.replace("etcd:\n", "etcd3:\n"))
            )
        self.primary.launch()
        assert "Leader" in self.primary.wait_for_listing("Maintenance mode: on")
        self.replica.launch()
        self.primary.run_commands(resume_commands)

    def assert_undisturbed(self) -> None:
        """Assert that the primary has never been demoted, and that the replica receives all of its rows."""
        self.primary.wait_for_renewal()
        self.primary.assert_still_writing()
        self.replica.wait_for_role("replica")
        count = int(self.primary.run_query("select count(*) from beats"))
        self.replica.wait_for_query_result(f"select count(*) >= {count} from beats", "t")  # noqa: S608


@pytest.fixture
def old(playground_containers: Playground, tmp_path: Path) -> Iterator[InstallerCluster]:
    with run_installer_cluster(TUTORIAL, playground_containers, tmp_path / "old") as cluster:
        yield cluster


@pytest.fixture
def world(playground_containers: Playground, old: InstallerCluster) -> Iterator[World]:
    """Yield the stack ``etcd``. It is deleted before the old members stop, on whose votes it may depend."""
    del old
    world = World(playground_containers, "etcd")
    yield world
    world.tear_down()


@pytest.fixture
def patroni(
    world: World, old: InstallerCluster, addresses: list[str], tmp_path: Path
) -> Iterator[PatroniCluster]:
    settings = Settings(
        "orders",
        build_etcd_section("etcd", old.endpoints),
        dynamic=TUTORIAL_TIMEOUTS,
        in_vpc=world.playground.in_vpc_prefix,
    )
    primary, replica = (
        Primary(settings, tmp_path / "a", addresses[0]),
        Node(settings, tmp_path / "b", addresses[1]),
    )
    with ExitStack() as cleanup:
        cleanup.callback(primary.tear_down)
        cleanup.callback(replica.tear_down)
        primary.start()
        primary.add_replica(replica)
        yield PatroniCluster(primary, replica)


def test_patroni_keeps_its_primary_and_its_rows_from_etcd_3_4_with_v2_to_etcd_3_6(
    world: World, old: InstallerCluster, patroni: PatroniCluster, tmp_path: Path
) -> None:
    (join_commands,) = read_command_blocks("docs/guides/migrating.md")["Add members to an existing cluster"]
    (adopt_commands,) = read_command_blocks("docs/guides/migrating.md")["Move a cluster into a stack"]
    (disable_v2_commands, upgrade_commands) = read_command_blocks("docs/guides/upgrading-etcd.md")[
        "The v2 API"
    ]
    (skip_check_document,) = read_code_samples("docs/guides/upgrading-etcd.md", "text")
    require_etcd(VERSION_3_5)
    shell, pin = DocShell(world, tmp_path / "shell"), world.playground.format_etcd_version_parameter

    def assert_cluster_works(version: str) -> None:
        assert world.playground.get_outputs("etcd")["EtcdVersion"] == version
        patroni.assert_undisturbed()

    # The playground builds its own archives of etcd, so each version needs its checksum.
    network = shell.build_substitutions()[NETWORK_PLACEHOLDER].replace(
        pin(VERSION_3_5), pin(TUTORIAL.version)
    )
    network = network.replace(" StabilizationSeconds=0", "")  # Patroni needs the default.
    join_values = {
        "--stack etcd-core ClusterSize=1 ClusterName=core": "ClusterSize=3",
        "http://10.0.0.5:2379,http://10.0.0.6:2379,http://10.0.0.7:2379": ",".join(old.endpoints),
        NETWORK_PLACEHOLDER: f"{network} EtcdOptions=enable-v2=true",
    }
    shell.deploy(join_commands, join_values)
    assert_cluster_works(TUTORIAL.version)

    endpoints = world.playground.get_outputs("etcd")["ClientEndpoints"].split(",")
    new_endpoints = [url for url in endpoints if url not in old.endpoints]
    patroni.move_to_other_members(build_etcd_section("etcd", new_endpoints, use_proxies=True))
    shell.run_commands(adopt_commands, answers="etcd\n")
    old.stop()
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]
    assert_cluster_works(TUTORIAL.version)

    patroni.switch_to_v3()
    assert_cluster_works(TUTORIAL.version)
    shell.deploy(disable_v2_commands)
    shell.deploy([f"etcd-resize upgrade {pin(VERSION_3_5)}"])
    assert_cluster_works(VERSION_3_5)

    (shell.folder / "user-data.yaml").write_text(skip_check_document, encoding="utf-8")
    shell.deploy(upgrade_commands, {upgrade_commands[-1].rpartition("=")[2]: pin(VERSION_3_6)})
    assert_cluster_works(VERSION_3_6)
    patroni.primary.run_commands(["patronictl switchover --candidate b --force"])
    patroni.replica.wait_for_role("primary")
