"""Test the manual's way out when etcd keeps counting a working connection as lost.

etcd does that if a request to a peer fails after the streams to that peer have reconnected. A restart of the peer
ends it: https://github.com/etcd-io/etcd/issues/14523
"""

from __future__ import annotations

import pytest

from tests.support.checkout.doc_pages import read_commands_inline
from tests.support.fakes.recovery.recovery_steps import create_stack, run_command


@pytest.mark.parametrize("leader", [1, 2, 3])
def test_second_member_of_the_link_can_be_restarted(monkeypatch: pytest.MonkeyPatch, leader: int) -> None:
    world = create_stack(3)
    ids = [member.id for member in world.etcd.members]
    world.etcd.leader = ids[leader - 1]
    world.etcd.broken_links.add((ids[0], ids[1]))
    monkeypatch.setattr(type(world.etcd), "are_connected", lambda *_: True)
    assert "etcd-1 cannot connect to etcd-2" in " ".join(run_command(world, "status").output.split())

    (documented,) = read_commands_inline("docs/incidents/unstable-member.md", "etcd-resize restart")
    terminal = run_command(world, documented.removeprefix("etcd-resize "))

    assert terminal.exit_status == 0, terminal.output
    assert [host.name for host in world.hosts.values() if host.restarted_at > 0] == ["etcd-2"]
