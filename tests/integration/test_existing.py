"""A stack joins an etcd that was started as in a quick-start guide. The commands in the error messages must help."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest

from etcd_resize.model.membership import Identity, client_url, peer_url
from etcd_resize.model.specs import MemberSpec
from playground.host.waiting import wait_until
from tests.support.addresses import free_port
from tests.support.by_hand import Stack
from tests.support.etcd import Etcd, started_with, view, wait_healthy

pytestmark = pytest.mark.integration


class Old(Etcd):
    """A member called ``old``, which advertises the given URLs."""

    def __init__(self, etcd: Path, folder: Path, address: str, *, client: str = "", peer: str = "") -> None:
        spec = MemberSpec(Identity("hand", "old", address), "hand")
        advertised = {"old": peer or peer_url(address)}
        variables = started_with(spec, advertised) | {"ETCD_INITIAL_ADVERTISE_PEER_URLS": advertised["old"]}
        if client:
            variables["ETCD_ADVERTISE_CLIENT_URLS"] = client
        self.address, self._etcdctl = address, etcd.with_name("etcdctl")
        super().__init__(etcd, folder, variables)
        self.client_url = client_url(address)
        wait_healthy([self.client_url], 1)

    def restart(self, client: str) -> None:
        """Restart the member with another --advertise-client-urls."""
        self.kill()
        self._environment["ETCD_ADVERTISE_CLIENT_URLS"] = client
        self.start()
        wait_healthy([self.client_url], 1)

    def etcdctl(self, command: str) -> None:
        """Run a command of etcdctl on this member."""
        subprocess.run(
            [self._etcdctl, "--endpoints", self.client_url, *command.split()], check=True, capture_output=True
        )


Start = Callable[..., Old]
Join = Callable[[Old], Stack]


@pytest.fixture
def start(etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[Start]:
    """Start the old member, which advertises these URLs."""
    with ExitStack() as ending:

        def started(**advertised: str) -> Old:
            old = Old(etcd, tmp_path, addresses[0], **advertised)
            ending.callback(old.kill)
            return old

        yield started


@pytest.fixture
def join(etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[Join]:
    """Create a stack for the cluster of the old member. The stack has no members yet."""
    free, numbers = iter(addresses[1:]), count(1)
    with ExitStack() as ending:

        def joining(old: Old) -> Stack:
            folder = tmp_path / f"stack-{next(numbers)}"
            stack = Stack(etcd, folder, free, ExistingEndpoints=old.client_url)
            ending.callback(stack.stop)
            return stack

        yield joining


def names(old: Old) -> list[str]:
    return sorted(member.name for member in wait_healthy([old.client_url], 2).voters)


def test_a_peer_url_that_only_its_own_machine_reaches(start: Start, join: Join) -> None:
    old = start(peer=f"http://localhost:{free_port()}")
    stack = join(old)
    refused = stack.deploy(1).reason
    assert re.match(r"old \([0-9a-f]+\) advertises the peer URL http://localhost:", refused)
    assert "start 1" not in stack.story
    command = refused.partition("run etcdctl ")[2]
    old.etcdctl(re.sub(r"<its address>:\d+", f"{old.address}:2380", command))
    stack.resize(1)
    assert names(old) == ["etcd-1", "old"]


def test_a_client_url_that_only_its_own_machine_reaches(start: Start, join: Join) -> None:
    old = start(client=f"http://localhost:{free_port()}")
    stack = join(old)
    refused = stack.deploy(1).reason
    assert re.match(r"old \([0-9a-f]+\) advertises the client URL http://localhost:", refused)
    assert "start it with --advertise-client-urls=http://<its address>:" in refused
    old.restart(client_url(old.address))
    stack.resize(1)
    assert names(old) == ["etcd-1", "old"]


def test_one_url_of_several_that_leads_to_a_member_is_enough(
    start: Start, join: Join, addresses: list[str]
) -> None:
    """The function must change the cluster through the URL that has answered, even if it is not the first."""
    silent = f"http://127.0.0.1:{free_port()}"  # etcd sorts the URLs, so this is the first
    old = start(client=f"{silent},{client_url(addresses[0])}")
    stack = join(old)
    stack.resize(1)
    assert names(old) == ["etcd-1", "old"]


def test_a_dead_member_of_others_is_told_of_before_there_is_an_instance(start: Start, join: Join) -> None:
    old = start()
    first, second = join(old), join(old)
    first.resize(2)
    first.kill(2)
    wait_until(lambda: view([old.client_url]).has_quorum, "the two others serve")
    refused = second.deploy(1, ClusterName="etcd", TimeoutSeconds="5").reason
    assert re.search(
        r"^etcd-2 \(.*is not of this stack: start it again, or if it is lost, run etcdctl", refused
    )
    assert "start 1" not in second.story
    old.etcdctl(re.findall(r"etcdctl (member remove [0-9a-f]+)", refused)[0])
    assert len(view([old.client_url]).voters) == 2
