"""Test the options, the steps and the exit behaviour of `python -m playground.demo`."""

from __future__ import annotations

import io
import signal
from pathlib import Path

import pytest
from rich.console import Console

from playground.client.account import PlaygroundError
from playground.client.commands import handle_interrupt_signal
from playground.client.local import Playground
from playground.demo.__main__ import Options, choose_upgrade_versions, main, parse_arguments
from playground.demo.steps import DEFAULT_SIZES, find_longest_upgrade_path, plan_demo_steps
from playground.host import tools
from playground.machines import images
from tests.support.processes.etcd import require_etcd

pytestmark = pytest.mark.usefixtures("own_signals")

CHECKSUM = f"#sha256={'5c63' * 16}"
ETCD_VERSIONS = [f"3.5.37{CHECKSUM}", f"3.6.17{CHECKSUM}", f"3.7.4{CHECKSUM}"]


def test_options_are_parsed_and_have_defaults() -> None:
    assert parse_arguments([]) == Options()
    assert (Options().demo, Options().sizes) == ("resize", (1, 3, 5, 3, 1))
    assert Options().result == tools.ROOT / "build/demo/result.json"
    assert parse_arguments(["--demo", "upgrade"]).sizes == (3,)
    line = "--demo replace --steps 1,2 --directory d --result r.json --etcd e --port 4582 --network 127.82"
    assert parse_arguments([*line.split(), "--leader-leaves", "--plain", "--tls", "off"]) == Options(
        demo="replace",
        sizes=(1, 2),
        directory=Path("d"),
        result=Path("r.json"),
        etcd=Path("e"),
        port=4582,
        network="127.82",
        leader_leaves=True,
        plain=True,
        tls="off",
    )


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--steps 1,x", "not a list of numbers"),
        ("--steps 0", "between 1 and 7"),
        ("--steps 1,8", "between 1 and 7"),
        ("--demo upgrade --etcd e", "--etcd cannot be used for an upgrade"),
    ],
)
def test_invalid_options_are_refused(options: str, message: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exit_:
        parse_arguments(options.split())
    assert exit_.value.code == 2
    assert message in capsys.readouterr().err


def test_a_resize_changes_only_the_size() -> None:
    planned = plan_demo_steps("resize", DEFAULT_SIZES["resize"])
    assert [step.title for step in planned] == [
        "create the stack with 1",
        *("grow 1 → 3", "grow 3 → 5", "shrink 5 → 3", "shrink 3 → 1"),
        "delete the stack",
    ]
    assert planned[1].parameters == {"ClusterSize": "3"}


def test_a_replacement_kills_the_first_machine_and_replaces_only_its_member() -> None:
    planned = plan_demo_steps("replace", (3,))
    assert [step.member_to_kill for step in planned] == ["", "etcd-1", ""]
    assert planned[1].parameters == {"ClusterSize": "3", "Replace1": "green"}


def test_upgrade_replaces_all_members_for_each_version_at_the_final_size() -> None:
    planned = plan_demo_steps("upgrade", (1, 2), ETCD_VERSIONS)
    assert [(step.title, step.version) for step in planned[1:]] == [
        ("grow 1 → 2", ""),
        ("etcd 3.6.17: replace all 2", "3.6.17"),
        ("etcd 3.7.4: replace all 2", "3.7.4"),
        ("delete the stack", ""),
    ]
    assert planned[0].parameters == {"ClusterSize": "1", "EtcdVersion": ETCD_VERSIONS[0]}
    assert planned[2].parameters == {"ClusterSize": "2", "EtcdVersion": ETCD_VERSIONS[1], "Members": "green"}
    assert planned[3].parameters == {"ClusterSize": "2", "EtcdVersion": ETCD_VERSIONS[2], "Members": "blue"}


@pytest.mark.parametrize(
    ("available", "path"),
    [
        ("3.7.4 3.6.17 3.5.37 3.5.16 3.4.23", "3.5.16 3.5.37 3.6.17 3.7.4"),
        ("3.4.23 3.5.16 3.5.30", "3.5.16 3.5.30"),
        ("3.7.4 3.5.16 3.4.23", "3.4.23 3.5.16"),
        ("3.7.4 3.5.37", "3.7.4"),
    ],
)
def test_the_longest_upgrade_that_skips_no_version_is_chosen(available: str, path: str) -> None:
    assert " ".join(find_longest_upgrade_path(available.split())) == path


def test_an_upgrade_prints_its_path_or_why_there_is_none(tmp_path: Path) -> None:
    playground = Playground(tmp_path)
    (tmp_path / "etcd").write_text("a program")
    playground.etcd_binaries = dict.fromkeys(("3.7.4", "3.5.16", "3.4.23"), tmp_path / "etcd")
    console = Console(record=True, width=120, file=io.StringIO())
    versions = choose_upgrade_versions(playground, console)
    assert [version.partition("#sha256=")[0] for version in versions] == ["3.4.23", "3.5.16"]
    assert "The upgrade: etcd 3.4.23 → 3.5.16, the longest path" in console.export_text()
    del playground.etcd_binaries["3.4.23"]
    with pytest.raises(PlaygroundError, match=r"Installed are 3\.5\.16, 3\.7\.4: run `make etcd-versions`"):
        choose_upgrade_versions(playground, console)


@pytest.mark.ci
@pytest.mark.integration
def test_a_process_machine_without_an_archive_runs_the_etcd_of_its_image(tmp_path: Path) -> None:
    expected = {
        image: require_etcd(debian.etcd_version)
        for debian in images.DEBIAN_RELEASES
        for image in debian.image_ids
    }
    assert Playground(tmp_path)._prepare_etcd_or_rootfs_for_each_ami() == expected


def test_main_returns_the_exit_status_of_the_run() -> None:
    assert main([], run=lambda _options, _console: 1) == 1


def test_a_second_interrupt_does_not_disturb_the_clean_up(capsys: pytest.CaptureFixture[str]) -> None:
    def raise_repeated_signals(_options: object, _console: object) -> int:
        assert signal.getsignal(signal.SIGTERM) is handle_interrupt_signal
        try:
            signal.raise_signal(signal.SIGINT)
        finally:
            signal.raise_signal(signal.SIGINT)
            signal.raise_signal(signal.SIGTERM)
        return 0

    assert main([], run=raise_repeated_signals) == 130
    assert "everything that was started has been stopped" in capsys.readouterr().out


def test_a_missing_tool_is_reported_in_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    def raise_tool_missing(_options: object, _console: object) -> int:
        raise tools.ToolMissing("etcd is missing: run make tools")

    assert main([], run=raise_tool_missing) == 1
    assert capsys.readouterr().out == "etcd is missing: run make tools\n"
