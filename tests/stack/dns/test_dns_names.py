"""Test that the cluster's names in the VPC's DNS always lead a client to the cluster."""

from __future__ import annotations

import http.client
import json
import socket
import ssl
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from etcd_resize.aws.queries import build_change_batch, list_domain_records
from etcd_resize.errors import EtcdResizeError
from etcd_resize.model.urls import CLIENT_PORT
from etcd_resize.planning.network.dns import CLIENT_CACHE_SECONDS, DNS_TTL_SECONDS
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load import client_bundle
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.dns_lookup import assert_names_always_resolve, resolve_records
from tests.support.stacks.permissions import Role

pytestmark = [pytest.mark.ci, pytest.mark.stack]

DOMAIN = "named.internal"
DNS_NAMES = (DOMAIN, *(f"named-{number}.{DOMAIN}" for number in (1, 2, 3)))


@pytest.fixture(autouse=True)
def _with_a_name_server(playground: Playground) -> None:
    if not playground.in_vpc_prefix:
        pytest.skip("a name server needs port 53, and so root")


class NameChecker:
    """A checker that tests whether each DNS name leads to an etcd whose certificate has that name."""

    def __init__(self, world: World, folder: Path) -> None:
        credentials = world.client_bundle()
        assert credentials
        files = client_bundle.write_bundle_files(credentials, folder)
        self._playground = world.playground
        self._context = ssl.create_default_context(cafile=files["ETCDCTL_CACERT"])
        self._context.load_cert_chain(files["ETCDCTL_CERT"], files["ETCDCTL_KEY"])
        self.rounds, self.failed_names = 0, list[str]()

    @contextmanager
    def check_continuously(self) -> Iterator[None]:
        """Check all names repeatedly during the block, and assert that each one always leads to a member."""
        done = threading.Event()

        def poll() -> None:
            while not done.is_set():
                self.failed_names += [name for name in DNS_NAMES if not self.leads_to_etcd(name)]
                self.rounds += 1

        thread = threading.Thread(target=poll, name="names")
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()
        assert self.failed_names == []

    def leads_to_etcd(self, name: str) -> bool:
        """Return whether any address of the name responds. A real client also tries all addresses."""
        return any(self._is_etcd(address, name) for address in resolve_records(self._playground, name))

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
def disable_dns_hostnames(playground: Playground) -> Iterator[None]:
    """Turn off DNS hostnames, as in most VPCs that were not made for private hosted zones."""
    ec2, vpc = playground.client("ec2"), playground.vpc_id
    ec2.modify_vpc_attribute(VpcId=vpc, EnableDnsHostnames={"Value": False})
    try:
        yield
    finally:
        ec2.modify_vpc_attribute(VpcId=vpc, EnableDnsHostnames={"Value": True})


def resolve_all_names(playground: Playground) -> Mapping[str, list[str]]:
    """Return the current DNS records of each name."""
    services = [f"_etcd-{kind}-ssl._tcp.{DOMAIN}" for kind in ("client", "server")]
    return {name: resolve_records(playground, name) for name in DNS_NAMES} | {
        name: [value.split(" ", 2)[2] for value in resolve_records(playground, name, "SRV")]
        for name in services
    }


def build_expected_records(world: World) -> Mapping[str, list[str]]:
    """Return the records that each name should have for the existing machines."""
    machines = {f"{machine.name}.{DOMAIN}": machine.address for machine in world.machines}
    return {
        DOMAIN: sorted(machines.values()),
        **{name: [machines[name]] if name in machines else [] for name in DNS_NAMES[1:]},
        f"_etcd-client-ssl._tcp.{DOMAIN}": [f"2379 {name}." for name in machines],
        f"_etcd-server-ssl._tcp.{DOMAIN}": [f"2380 {name}." for name in machines],
    }


def read_discovery_command() -> str:
    """Return the start of the manual's command that finds the members by their SRV records, up to the domain."""
    ((_, list_members_command),) = read_command_blocks("docs/guides/clients.md")["etcdctl"]
    return list_members_command.removesuffix(" etcd.internal member list")


@pytest.mark.long
def test_dns_names_track_the_members_and_always_resolve_during_a_replacement(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    (lookup_commands,) = read_command_blocks("docs/contributing/test-environments.md")["Network and DNS"]
    world = new_world(playground, "named")
    world.resize(3)
    outputs = playground.get_outputs("named")
    assert outputs["Domain"] == DOMAIN
    endpoints = outputs["ClientEndpoints"]
    assert endpoints == ",".join(f"https://{name}:2379" for name in DNS_NAMES[1:])
    assert resolve_all_names(playground) == build_expected_records(world)
    desk = DocShell(world, tmp_path)
    actual = desk.run_commands(
        lookup_commands, {".playground/in-vpc": playground.in_vpc_prefix[0], "etcd.internal": DOMAIN}
    )
    assert actual.split()[0] in {machine.address for machine in world.machines}
    desk.run_commands([outputs["ClientBundleCommand"]])
    bundle = "--cacert=etcd-client/ca.pem --cert=etcd-client/client.pem --key=etcd-client/client-key.pem"
    by_srv, by_names = (
        f"{read_discovery_command()}={DOMAIN} {bundle}",
        f"etcdctl --endpoints={endpoints} {bundle}",
    )
    desk.run_commands([f"{by_srv} put kept yes"])

    route53, zone = playground.client("route53"), outputs["HostedZoneId"]
    foreign = {"Name": f"own.{DOMAIN}", "Type": "A", "TTL": 10, "ResourceRecords": [{"Value": "127.0.0.9"}]}
    edited = [
        {**record, "ResourceRecords": foreign["ResourceRecords"]}
        for record in list_domain_records(route53, zone, DOMAIN)
        if record["Name"] == f"{DNS_NAMES[2]}."
    ]
    route53.change_resource_record_sets(
        HostedZoneId=zone, ChangeBatch=build_change_batch([foreign, *edited], [])
    )
    status = desk.run_commands(["! etcd-resize status"])
    assert f"They should be {DNS_NAMES[2]} → {world.get_machine(2).address}" in " ".join(status.split())
    assert "Next: etcd-resize --stack named repair" in status
    desk.run_commands(["etcd-resize repair --yes", "etcd-resize status"])
    assert resolve_all_names(playground) == build_expected_records(world)
    route53.change_resource_record_sets(HostedZoneId=zone, ChangeBatch=build_change_batch([], [foreign]))

    before, checker = build_expected_records(world), NameChecker(world, tmp_path / "client_bundle")
    begun = time.monotonic()
    with checker.check_continuously():
        world.resize(3, Members="green")
    print(f"{checker.rounds} rounds in {time.monotonic() - begun:.0f} s")  # noqa: T201 - shown by pytest -rP
    assert checker.rounds > 10
    assert resolve_all_names(playground) == build_expected_records(world) != before
    assert playground.get_outputs("named")["ClientEndpoints"] == endpoints
    for etcdctl in (by_srv, by_names):
        assert desk.run_commands([f"{etcdctl} get kept --print-value-only"]) == "yes\n"

    world.resize(1)
    assert resolve_all_names(playground) == build_expected_records(world)
    assert playground.get_outputs("named")["ClientEndpoints"] == f"https://{DOMAIN}:2379"
    with disable_dns_hostnames(playground):
        world.resize(1, StabilizationSeconds="1")
        assert playground.get_outputs("named")["ClientEndpoints"] == world.endpoints[0]
        assert "has IP addresses" in playground.get_outputs("named")["Warnings"]
    with world.inject_fault("install-fails", "named-3 E: Unable to locate package"):
        assert not world.deploy(3).ok
    assert resolve_all_names(playground) == build_expected_records(world)
    assert checker.leads_to_etcd(DOMAIN)
    world.resize(1, Domain="off")
    zones = playground.client("route53").list_hosted_zones()["HostedZones"]
    assert outputs["HostedZoneId"] not in "".join(zone["Id"] for zone in zones)
    assert playground.get_outputs("named")["ClientEndpoints"] == world.endpoints[0]
    assert "Set Domain" in playground.get_outputs("named")["Warnings"]


class AddressHistory:
    """When the cluster's name first and last led to each address, and when that address first and last voted."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.resolved: dict[str, list[float]] = defaultdict(list)
        self.voted: dict[str, list[float]] = defaultdict(list)

    def record_until_update_ends(self) -> None:
        """Poll the name server and the cluster until the stack operation is over."""

        def record() -> bool:
            for address in resolve_records(self._world.playground, DOMAIN):
                self.resolved[address].append(time.monotonic())
            with suppress(EtcdResizeError):
                for voter in self._world.read_cluster_view().voters:
                    self.voted[min(voter.hosts)].append(time.monotonic())
            return not self._world.status.endswith("_IN_PROGRESS")

        wait_until(record, "the update has ended", 300, interval=0.5)
        assert self._world.status == "UPDATE_COMPLETE", self._world.failure_reason


@pytest.mark.long
def test_names_follow_the_voters_while_route_53_is_slow(
    empty_account: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    playground = empty_account  # A stack warns if an earlier one has had its name.
    world, pending_seconds = new_world(playground, "named"), 15
    with world.inject_fault("slow-dns", str(pending_seconds)):
        world.resize(1, StabilizationSeconds="1")
        outputs = playground.get_outputs("named")
        assert (outputs["ClientEndpoints"], outputs["Warnings"]) == (f"https://{DOMAIN}:2379", "none")
        history = AddressHistory(world)
        with assert_names_always_resolve(playground, *DNS_NAMES[:2]):
            world.start_deploy(3)
            history.record_until_update_ends()
            assert len(resolve_records(playground, DOMAIN)) < 3, "a growth does not wait for Route 53"
            wait_until(lambda: len(resolve_records(playground, DOMAIN)) == 3, "all three are published", 60)
            with assert_names_always_resolve(playground, *DNS_NAMES[2:]):
                world.start_deploy(3, Members="green")
                history.record_until_update_ends()
            assert resolve_all_names(playground) == build_expected_records(world)
            world.start_deploy(1)
            history.record_until_update_ends()
        assert resolve_all_names(playground) == build_expected_records(world)
        assert playground.get_outputs("named")["ClientEndpoints"] == f"https://{DOMAIN}:2379"
    removed = history.voted.keys() - {world.get_machine(1).address}
    assert len(removed) == 5
    for address in removed:
        assert history.voted[address][0] < history.resolved[address][0] + 1
        # The resolver's own cache uses up the TTL, and the last poll may have been two seconds too early.
        notice = history.voted[address][-1] - history.resolved[address][-1]
        assert notice > CLIENT_CACHE_SECONDS - DNS_TTL_SECONDS - 2


@pytest.mark.long
def test_names_move_only_to_a_zone_that_the_vpc_uses(
    playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    world, route53, domain = new_world(playground, "zoned"), playground.client("route53"), "etcd.moved.test"

    def create_zone(name: str, reference: str, **options: object) -> str:
        created = route53.create_hosted_zone(Name=name, CallerReference=f"moved-{reference}", **options)
        return str(created["HostedZone"]["Id"].rpartition("/")[2])

    def list_ttls(zone: str) -> dict[str, int]:
        records = route53.list_resource_record_sets(HostedZoneId=zone)["ResourceRecordSets"]
        return {record["Type"]: record["TTL"] for record in records if record["Type"] != "NS"}

    world.resize(1, Domain=domain)
    assert list_ttls(playground.get_outputs("zoned")["HostedZoneId"])["SOA"] == 10
    public = create_zone("moved.test", "public")
    assert "did not resolve a new record in it" in world.deploy(1, HostedZoneId=public).reason
    private = create_zone("moved.test", "private", VPC={"VPCRegion": "us-east-1", "VPCId": playground.vpc_id})
    assert f"set HostedZoneId={private}" in world.deploy(1, HostedZoneId=public).reason
    assert list_ttls(public) == {"SOA": 900}
    for zone, negative_ttl in ((private, 900), ("", 10)):
        world.resize(1, HostedZoneId=zone)
        outputs = playground.get_outputs("zoned")
        assert (outputs["Warnings"], list_ttls(outputs["HostedZoneId"])["SOA"]) == ("none", negative_ttl)
        assert resolve_records(playground, domain) == [world.get_machine(1).address]
    for zone in (public, private):
        route53.delete_hosted_zone(Id=zone)  # Route 53 refuses this while any record remains.


@contextmanager
def deny_action(world: World, action: str, *roles: str) -> Iterator[None]:
    """Deny an action to some of the stack's functions during the block."""
    iam = world.playground.client("iam")
    names = [Role.from_stack(world.playground, world.stack, role).name for role in roles]
    policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Deny", "Action": action, "Resource": "*"}]}
    for name in names:
        iam.put_role_policy(RoleName=name, PolicyName="outage", PolicyDocument=json.dumps(policy))
    try:
        yield
    finally:
        for name in names:
            with suppress(iam.exceptions.NoSuchEntityException):
                iam.delete_role_policy(RoleName=name, PolicyName="outage")


@pytest.mark.long
def test_failed_publication_fires_an_alarm_and_is_retried_and_a_failed_deletion_keeps_the_names(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world, route53 = new_world(playground, "retried"), playground.client("route53")
    vpc, domain = {"VPCRegion": "us-east-1", "VPCId": playground.vpc_id}, "etcd.retried.test"
    created = route53.create_hosted_zone(Name="retried.test", CallerReference="retried", VPC=vpc)
    zone, desk = created["HostedZone"]["Id"].rpartition("/")[2], DocShell(world, tmp_path)
    world.resize(1, Domain=domain, HostedZoneId=zone)

    def check_health_and_read_alarm() -> str:
        playground.invoke_function("retried", "Watch/ClusterHealth")
        alarms = playground.client("cloudwatch").describe_alarms(AlarmNamePrefix="retried-Watch-")
        return next(
            alarm["StateValue"] for alarm in alarms["MetricAlarms"] if "-DnsAlarm" in alarm["AlarmName"]
        )

    with deny_action(world, "route53:ChangeResourceRecordSets", "Provider", "Health"):
        world.resize(2)
        with world.inject_fault("alarms"):
            wait_until(lambda: check_health_and_read_alarm() == "ALARM", "the alarm fires", 360, interval=10)
        assert len(resolve_records(playground, domain)) == 1
        assert "the stack tries again every minute" in " ".join(
            desk.run_commands(["! etcd-resize status"]).split()
        )
    wait_until(lambda: len(resolve_records(playground, domain)) == 2, "the schedule has published both", 90)
    with world.inject_fault("alarms"):
        wait_until(lambda: check_health_and_read_alarm() == "OK", "the alarm ends", 180, interval=10)

    with deny_action(world, "s3:PutObject", "Inside"):
        assert world.try_delete() == "DELETE_FAILED"
    assert len(resolve_records(playground, domain)) == 2
    desk.run_commands(["etcd-resize delete --yes --without-snapshot"])
    route53.delete_hosted_zone(Id=zone)  # Route 53 refuses this while any record remains.
