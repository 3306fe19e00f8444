"""The cluster's names in the VPC's DNS. With these names, a client always finds the cluster."""

from __future__ import annotations

import http.client
import json
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from etcd_resize.model.membership import CLIENT_PORT
from playground.client.local import Playground
from playground.load import client_bundle
from playground.load.world import World
from tests.support.desk import Desk
from tests.support.names import look_up
from tests.support.pages import blocks, inline

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(600)]

(LOOK_UP,) = blocks("docs/playground.md")["Network and DNS"]
(BY_SRV,) = inline("docs/design.md", "etcdctl --discovery-srv")
DOMAIN = "named.internal"
NAMES = (DOMAIN, *(f"named-{number}.{DOMAIN}" for number in (1, 2, 3)))


@pytest.fixture(autouse=True)
def _with_a_name_server(playground: Playground) -> None:
    if not playground.in_vpc:
        pytest.skip("a name server needs port 53, and so root")


class Answers:
    """Checks whether each name leads to an etcd whose certificate has this name."""

    def __init__(self, world: World, folder: Path) -> None:
        shown = world.client_bundle()
        assert shown
        files = client_bundle.as_files(shown, folder)
        self._playground = world.playground
        self._context = ssl.create_default_context(cafile=files["ETCDCTL_CACERT"])
        self._context.load_cert_chain(files["ETCDCTL_CERT"], files["ETCDCTL_KEY"])
        self.rounds, self.silent = 0, list[str]()

    @contextmanager
    def asked(self) -> Iterator[None]:
        """Check again and again. Each name must lead to a member each time."""
        over = threading.Event()

        def ask() -> None:
            while not over.is_set():
                self.silent += [name for name in NAMES if not self.leads_to_etcd(name)]
                self.rounds += 1

        thread = threading.Thread(target=ask, name="names")
        thread.start()
        try:
            yield
        finally:
            over.set()
            thread.join()
        assert self.silent == []

    def leads_to_etcd(self, name: str) -> bool:
        """Whether one of the name's addresses answers. A client tries all of them, too."""
        return any(self._is_etcd(address, name) for address in look_up(self._playground, name))

    def _is_etcd(self, address: str, name: str) -> bool:
        try:
            with (
                socket.create_connection((address, CLIENT_PORT), 2) as plain,
                closing(http.client.HTTPConnection(name)) as connection,
            ):
                connection.sock = self._context.wrap_socket(plain, server_hostname=name)
                connection.request("GET", "/version")
                return "etcdserver" in json.load(connection.getresponse())
        except OSError:
            return False


@contextmanager
def without_dns_hostnames(playground: Playground) -> Iterator[None]:
    """Turn off DNS hostnames, as in most VPCs that were not made for private hosted zones."""
    ec2, vpc = playground.client("ec2"), playground.vpc_id
    ec2.modify_vpc_attribute(VpcId=vpc, EnableDnsHostnames={"Value": False})
    try:
        yield
    finally:
        ec2.modify_vpc_attribute(VpcId=vpc, EnableDnsHostnames={"Value": True})


def records(playground: Playground) -> Mapping[str, list[str]]:
    """The DNS records of each name."""
    services = [f"_etcd-{kind}-ssl._tcp.{DOMAIN}" for kind in ("client", "server")]
    return {name: look_up(playground, name) for name in NAMES} | {
        name: [value.split(" ", 2)[2] for value in look_up(playground, name, "SRV")] for name in services
    }


def expected(world: World) -> Mapping[str, list[str]]:
    """The records that the names should have, from the existing machines."""
    machines = {f"{machine.name}.{DOMAIN}": machine.address for machine in world.machines}
    return {
        DOMAIN: sorted(machines.values()),
        **{name: [machines[name]] if name in machines else [] for name in NAMES[1:]},
        f"_etcd-client-ssl._tcp.{DOMAIN}": [f"2379 {name}." for name in machines],
        f"_etcd-server-ssl._tcp.{DOMAIN}": [f"2380 {name}." for name in machines],
    }


@pytest.mark.long
def test_each_name_leads_to_a_member_while_all_are_replaced_and_only_members_have_names(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "named")
    world.resize(3)
    outputs = playground.outputs("named")
    assert outputs["Domain"] == DOMAIN
    endpoints = outputs["ClientEndpoints"]
    assert endpoints == ",".join(f"https://{name}:2379" for name in NAMES[1:])
    assert records(playground) == expected(world)
    desk = Desk(world, tmp_path)
    actual = desk.type(LOOK_UP, {".playground/in-vpc": playground.in_vpc[0], "etcd.internal": DOMAIN})
    assert actual.split()[0] in {machine.address for machine in world.machines}
    desk.type([outputs["ClientBundleCommand"]])
    bundle = "--cacert=etcd-client/ca.pem --cert=etcd-client/client.pem --key=etcd-client/client-key.pem"
    by_srv, by_names = f"{BY_SRV}={DOMAIN} {bundle}", f"etcdctl --endpoints={endpoints} {bundle}"
    desk.type([f"{by_srv} put kept yes"])

    before, answers = expected(world), Answers(world, tmp_path / "client_bundle")
    begun = time.monotonic()
    with answers.asked():
        world.resize(3, Members="green")
    print(f"{answers.rounds} rounds in {time.monotonic() - begun:.0f} s")  # noqa: T201 - shown by pytest -rP
    assert answers.rounds > 10
    assert records(playground) == expected(world) != before
    assert playground.outputs("named")["ClientEndpoints"] == endpoints
    for way in (by_srv, by_names):
        assert desk.type([f"{way} get kept --print-value-only"]) == "yes\n"

    world.resize(1)
    assert records(playground) == expected(world)
    assert playground.outputs("named")["ClientEndpoints"] == f"https://{DOMAIN}:2379"
    with without_dns_hostnames(playground):
        world.resize(1, StabilizationSeconds="1")
        assert playground.outputs("named")["ClientEndpoints"] == world.endpoints[0]
    with world.ordered("install-fails", "named-3 E: Unable to locate package"):
        assert not world.deploy(3).ok
    assert records(playground) == expected(world)
    assert answers.leads_to_etcd(DOMAIN)
    world.resize(1, Domain="off")
    zones = playground.client("route53").list_hosted_zones()["HostedZones"]
    assert outputs["HostedZoneId"] not in "".join(zone["Id"] for zone in zones)
    assert playground.outputs("named")["ClientEndpoints"] == world.endpoints[0]
