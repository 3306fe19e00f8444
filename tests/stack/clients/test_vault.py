"""Replace all members under a real Vault, which takes its endpoints from etcd once, when it starts."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.processes.vault import Vault

pytestmark = [pytest.mark.stack, pytest.mark.long]

WARNING = "advertise no DNS name"
DROPPED_WRITE_PATTERN = re.compile("deadline exceeded|request timed out|leader changed|proposal dropped")
"""Vault's errors for a write that etcd drops while the leadership moves."""


@pytest.fixture
def vault(playground: Playground, addresses: list[str], tmp_path: Path) -> Iterator[Vault]:
    if not playground.in_vpc_prefix:
        pytest.skip("a name server needs port 53, and so root")
    server = Vault(tmp_path / "vault", addresses.pop(), playground.in_vpc_prefix)
    yield server
    server.kill()


def start_vault(vault: Vault, desk: DocShell, playground: Playground) -> None:
    desk.run_commands(["etcd-resize client add vault --folder certificates"])
    vault.configure(playground.get_outputs("etcd")["ClientEndpoints"], desk.folder / "certificates")
    vault.start()


def replace_all_members_under_vault(vault: Vault, desk: DocShell) -> None:
    """Assert that Vault stays active and keeps its secrets, and that only a leader change may fail a write."""
    _, replace_all_commands = read_command_blocks("docs/guides/replacing.md")[
        "Programs that ask etcd for its members"
    ]
    active_since = vault.call_api("GET", "sys/leader")["active_time"]
    with vault.write_secrets_in_background() as (names, errors):
        assert WARNING not in desk.run_commands(replace_all_commands)
    print(f"\n{len(names)} writes succeeded, and {len(errors)} failed")  # noqa: T201
    assert len(errors) <= 1, errors
    assert all(map(DROPPED_WRITE_PATTERN.search, errors)), errors
    vault.call_api("POST", "kv/afterwards", {"value": "afterwards"})
    assert {*vault.call_api("LIST", "kv")["data"]["keys"]} >= {*names, "afterwards"}
    assert vault.call_api("GET", "sys/leader")["active_time"] == active_since


def test_vault_with_default_settings_survives_the_replacement_of_all_members(
    vault: Vault, playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "etcd")
    desk = DocShell(world, tmp_path)
    world.resize(3, StabilizationSeconds="5")  # Use the default.
    start_vault(vault, desk, playground)
    replace_all_members_under_vault(vault, desk)

    outputs = playground.get_outputs("etcd")
    assert outputs["ClientEndpoints"] == ",".join(f"https://etcd-{n}.etcd.internal:2379" for n in (1, 2, 3))
    assert sorted(re.findall(r"clientURLs=(\S+)", outputs["MemberList"])) == sorted(world.endpoints)
    assert outputs["Outdated"] == "none"
