"""Test a stack that joins an etcd which was started as in a quick-start guide.

The commands that the error messages suggest must solve the problem.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest

from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec
from etcd_resize.model.urls import build_client_url, build_peer_url
from playground.host.waiting import wait_until
from tests.support.fakes.stacks.template_edits import DELETION, ROLLBACK_CLEANUP, TemplateEditor
from tests.support.processes.addresses import find_free_port
from tests.support.processes.etcd import (
    EtcdProcess,
    build_etcd_environment,
    read_cluster_view,
    wait_for_healthy_cluster,
)
from tests.support.processes.process_stack import ProcessStack

pytestmark = pytest.mark.integration


class ExistingMember(EtcdProcess):
    """A member called ``old``, which advertises the given URLs."""

    def __init__(self, etcd: Path, folder: Path, address: str, *, client: str = "", peer: str = "") -> None:
        spec = MemberSpec(Identity("hand", "old", address), "hand")
        advertised = {"old": peer or build_peer_url(address)}
        variables = build_etcd_environment(spec, advertised) | {
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": advertised["old"]
        }
        if client:
            variables["ETCD_ADVERTISE_CLIENT_URLS"] = client
        self.address, self._etcdctl = address, etcd.with_name("etcdctl")
        super().__init__(etcd, folder, variables)
        self.client_url = build_client_url(address)
        wait_for_healthy_cluster([self.client_url], 1)

    def restart(self, client: str) -> None:
        """Restart the member with another --advertise-client-urls."""
        self.kill()
        self._environment["ETCD_ADVERTISE_CLIENT_URLS"] = client
        self.start()
        wait_for_healthy_cluster([self.client_url], 1)

    def run_etcdctl(self, command: str) -> None:
        """Run an etcdctl command against this member."""
        subprocess.run(
            [self._etcdctl, "--endpoints", self.client_url, *command.split()], check=True, capture_output=True
        )


StartMember = Callable[..., ExistingMember]
CreateStack = Callable[[ExistingMember], ProcessStack]


@pytest.fixture
def start(etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[StartMember]:
    """Yield a function that starts the existing member with the given advertised URLs."""
    with ExitStack() as cleanup:

        def start_member(**advertised: str) -> ExistingMember:
            old = ExistingMember(etcd, tmp_path, addresses[0], **advertised)
            cleanup.callback(old.kill)
            return old

        yield start_member


@pytest.fixture
def join(etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[CreateStack]:
    """Yield a function that creates a stack, still without members, for the existing member's cluster."""
    free, numbers = iter(addresses[1:]), count(1)
    with ExitStack() as cleanup:

        def create_stack(old: ExistingMember) -> ProcessStack:
            folder = tmp_path / f"stack-{next(numbers)}"
            stack = ProcessStack(etcd, folder, free, ExistingEndpoints=old.client_url)
            cleanup.callback(stack.stop)
            return stack

        yield create_stack


def wait_for_voter_names(old: ExistingMember) -> list[str]:
    """Wait until two voters are healthy, and return their sorted names."""
    return sorted(member.name for member in wait_for_healthy_cluster([old.client_url], 2).voters)


@pytest.mark.ci
def test_member_stays_after_a_rename_of_its_cluster_and_leaves_with_the_stack(
    start: StartMember, join: CreateStack
) -> None:
    old = start()
    stack = join(old)
    stack.resize(1)
    editor = TemplateEditor(stack)

    refusal = editor.create_cluster("Renamed")
    assert "keep the logical ID Cluster" in refusal.reason
    assert editor.delete_cluster("Renamed", ROLLBACK_CLEANUP, refusal.physical_id).succeeded
    assert wait_for_voter_names(old) == ["etcd-1", "old"]
    assert stack.list_termination_protected_members() == ["etcd-1"]

    deletion = editor.delete_cluster("Cluster", DELETION)
    assert deletion.succeeded, deletion.reason
    assert [member.name for member in wait_for_healthy_cluster([old.client_url], 1).members] == ["old"]


def test_localhost_peer_url_is_refused_and_the_suggested_command_fixes_it(
    start: StartMember, join: CreateStack
) -> None:
    old = start(peer=f"http://localhost:{find_free_port()}")
    stack = join(old)
    refused = stack.deploy(1).reason
    assert re.match(r"old \([0-9a-f]+\) advertises the peer URL http://localhost:", refused)
    assert "start 1" not in stack.event_summaries
    command = refused.partition("run etcdctl ")[2]
    old.run_etcdctl(re.sub(r"<its address>:\d+", f"{old.address}:2380", command))
    stack.resize(1)
    assert wait_for_voter_names(old) == ["etcd-1", "old"]


@pytest.mark.long
def test_localhost_client_url_is_refused_and_the_suggested_option_fixes_it(
    start: StartMember, join: CreateStack
) -> None:
    old = start(client=f"http://localhost:{find_free_port()}")
    stack = join(old)
    refused = stack.deploy(1).reason
    assert re.match(r"old \([0-9a-f]+\) advertises the client URL http://localhost:", refused)
    assert "start it with --advertise-client-urls=http://<its address>:" in refused
    old.restart(build_client_url(old.address))
    stack.resize(1)
    assert wait_for_voter_names(old) == ["etcd-1", "old"]


@pytest.mark.long
def test_one_reachable_client_url_is_enough(
    start: StartMember, join: CreateStack, addresses: list[str]
) -> None:
    """The function must change the cluster through the URL that responded, even if that URL is not the first."""
    silent = f"http://127.0.0.1:{find_free_port()}"  # etcd sorts the URLs, so this one comes first.
    old = start(client=f"{silent},{build_client_url(addresses[0])}")
    stack = join(old)
    stack.resize(1)
    assert wait_for_voter_names(old) == ["etcd-1", "old"]


def test_the_name_of_a_member_counts_only_outside_the_stack(
    start: StartMember, join: CreateStack, addresses: list[str]
) -> None:
    address_url, name_url = build_client_url(addresses[0]), f"http://localhost:{find_free_port()}"
    stack = join(start(client=f"{address_url},{name_url}"))
    stack.resize(1)
    assert (
        f"clientURLs={address_url},{name_url} "
        in stack.send_cluster_event(stack.member_entries)["MemberList"]
    )
    owner = stack.create_services().proxy.connect(
        [address_url], None, None, list_own_addresses=lambda: addresses
    )
    assert {url for member in owner.view().members for url in member.client_urls} == {
        address_url,
        *stack.endpoints,
    }


@pytest.mark.long
def test_dead_unmanaged_member_is_reported_before_an_instance_is_created(
    start: StartMember, join: CreateStack
) -> None:
    old = start()
    first, second = join(old), join(old)
    first.resize(2)
    first.kill(2)
    wait_until(lambda: read_cluster_view([old.client_url]).has_quorum, "the two others serve")
    refused = second.deploy(1, ClusterName="etcd", TimeoutSeconds="5").reason
    assert re.search(
        r"etcd-2 \(.*does not belong to this stack: start it again, or if it is lost, run etcdctl", refused
    )
    assert "start 1" not in second.event_summaries
    old.run_etcdctl(re.findall(r"etcdctl (member remove [0-9a-f]+)", refused)[0])
    assert len(read_cluster_view([old.client_url]).voters) == 2
