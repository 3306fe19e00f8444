"""Test that ``deploy`` prints what it changes, and nothing that stays the same."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.account.services import ACCESS_DENIED
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.fakes.recovery.recovery_steps import create_stack


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> SimulatedCluster:
    monkeypatch.chdir(tmp_path)
    return SimulatedCluster(create_stack(3))


def deploy(cluster: SimulatedCluster, arguments: str) -> str:
    terminal = cluster.account.run(f"etcd-resize deploy --yes {arguments}")
    terminal.check_exit_status()
    return terminal.output


def write_samconfig(*items: str) -> None:
    text = f'[default.deploy.parameters]\nstack_name = "etcd"\nparameter_overrides = {list(items)}\n'
    Path("samconfig.toml").write_text(text, encoding="utf-8")


@pytest.mark.parametrize(
    ("arguments", "lines"),
    [
        ("ClusterSize=1", ["leaving: etcd-2, etcd-3", "ClusterSize: 3 → 1"]),
        ("ClusterSize=4", ["joining: etcd-4", "ClusterSize: 3 → 4"]),
        ("Replace2=green", ["replaced: etcd-2"]),
        ("--tag team=orders", ["tag team: none → orders"]),
    ],
)
def test_deployment_prints_its_changes_once(
    cluster: SimulatedCluster, arguments: str, lines: list[str]
) -> None:
    output = deploy(cluster, arguments)

    assert [output.count(f"{line}\n") for line in lines] == [1] * len(lines), output


def test_deployment_hides_a_secret(cluster: SimulatedCluster) -> None:
    cluster.account.fail_once("execute_change_set", ACCESS_DENIED)
    output = cluster.account.run("etcd-resize deploy --yes 'BaseUserData={{resolve:ssm:/secret}}'").output

    assert re.search(r"BaseUserData: \w+ → \(value hidden\)", output)
    assert "/secret" not in output


def test_unchanged_endpoints_are_not_printed(cluster: SimulatedCluster) -> None:
    output = deploy(cluster, "StabilizationSeconds=1")

    assert cluster.stack.outputs["ClientEndpoints"] not in output


def test_every_preview_prices_the_same_database(cluster: SimulatedCluster) -> None:
    previews = [
        deploy(cluster, f"{change} --dry-run") for change in ("ClusterSize=5", "StabilizationSeconds=1")
    ]

    growth, setting = (re.findall(r"(\$\d+) → \$\d+, for a database of (.+) at", text) for text in previews)
    assert growth == setting != []


@pytest.mark.parametrize(
    ("items", "is_repeated"),
    [
        (["ClusterSize=5", "ClusterSize=3"], True),
        (["ClusterSize=5 ClusterSize=3"], True),
        (["file://twice.yaml"], True),
        (["file://once.yaml", "ClusterSize=3"], False),
        (["ClusterSize=3", "file://once.yaml", "ClusterSize=3"], False),
    ],
)
@pytest.mark.parametrize("command", ["deploy --dry-run", "status"])
def test_repeated_parameter_gets_a_warning(
    cluster: SimulatedCluster, command: str, items: list[str], *, is_repeated: bool
) -> None:
    Path("once.yaml").write_text("- ClusterSize=5\n", encoding="utf-8")
    Path("twice.yaml").write_text("- ClusterSize=5\n- ClusterSize=3\n", encoding="utf-8")
    write_samconfig(*items)

    terminal = cluster.account.run(f"etcd-resize {command} --config-env default")

    assert terminal.stderr.count("lists ClusterSize more than once") == is_repeated, terminal.output
