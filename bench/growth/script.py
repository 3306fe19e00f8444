"""Add members with a bare script, which takes the same steps as the provider function and does nothing else."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from bench.growth import clients
from bench.growth.methods import (
    INITIAL_SIZE,
    STEP_TIMEOUT_SECONDS,
    TARGET_SIZE,
    GrowthMeasurement,
    wait_for_cluster_condition,
)
from etcd_resize.certificates.authority import CA_DOCUMENT
from etcd_resize.certificates.pki import CaKeyPair
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import ClusterView, Member
from playground.host.waiting import wait_until
from playground.load.client_bundle import get_bucket_name
from playground.load.observer import has_healthy_voters
from playground.load.world import World
from tests.support.processes.etcd import EtcdProcess
from tests.support.processes.tls import Issuer

HANG_TIMEOUT_SECONDS = 0.15
"""etcd often stops responding for seven seconds after it has received its data. A restart ends that hang."""


class ScriptMethod:
    """The baseline, which adds local etcd processes to a stack's cluster, with the settings of the stack's members."""

    def __init__(self, world: World, folder: Path) -> None:
        self._world, self._folder = world, folder
        self._issuer = Issuer(world.stack, folder)
        self._issuer.authority = _download_ca(world)
        self._members: dict[Identity, EtcdProcess] = {}

    def grow(self) -> GrowthMeasurement:
        """Add etcd processes up to ``TARGET_SIZE`` voters under load, and measure the duration and write latency."""
        world = self._world
        with world.connect() as gateway, clients.run_writers(world.endpoints, world.client_bundle) as writers:
            # Each new etcd gets an initial cluster that ends with itself. It is not a member yet, so it exits as
            # soon as it reaches the others.
            initial_cluster = {
                member.name: member.peer_urls[0] for member in gateway.observe_cluster().voters
            }
            for number in range(INITIAL_SIZE + 1, TARGET_SIZE + 1):
                address = f"{world.playground.network}.250.{number}"
                identity = Identity(world.stack, f"script-{number}", address, tls=True)
                initial_cluster |= {identity.name: identity.peer_url}
                self._members[identity] = self._start_etcd(identity, initial_cluster)
            wait_until(
                lambda: not any(member.is_running for member in self._members.values()),
                "they reach the others",
            )
            for identity, member in self._members.items():
                self._join_member(gateway, identity.peer_url, member)
            wait_for_cluster_condition(gateway, lambda view: has_healthy_voters(view, TARGET_SIZE))
            return writers.finish_measurement()

    def shrink(self) -> None:
        """Remove the added members from the cluster, and stop their processes."""
        with self._world.connect() as gateway:
            for identity in self._members:
                _retry_until_accepted(gateway, partial(_remove_member, gateway, identity.peer_url))
        self.close()

    def close(self) -> None:
        """Kill all added etcd processes, and delete their data."""
        for member in self._members.values():
            member.kill()
        self._members.clear()
        shutil.rmtree(self._folder, ignore_errors=True)

    def _start_etcd(self, identity: Identity, initial_cluster: Mapping[str, str]) -> EtcdProcess:
        settings = _read_etcd_environment(self._world) | self._issuer.prepare_member_environment(
            identity, initial_cluster, "existing"
        )
        return EtcdProcess(
            self._world.playground.etcd_binaries[self._world.playground.default_etcd_version],
            self._folder,
            settings,
        )

    def _join_member(self, gateway: EtcdClient, url: str, member: EtcdProcess) -> None:
        """Add a member as a learner, start it, restart it if it hangs, and promote it."""
        _retry_until_accepted(gateway, lambda _: gateway.add_learner(url))
        member.start()
        log = self._folder / f"{member.name}.log"
        wait_until(lambda: b'"applied snapshot"' in log.read_bytes(), "it has its data", STEP_TIMEOUT_SECONDS)
        try:
            wait_until(lambda: b'"ready to serve' in log.read_bytes(), "it serves", HANG_TIMEOUT_SECONDS)
        except TimeoutError:
            member.process.terminate()
            member.process.wait()
            member.start()
        wait_for_cluster_condition(gateway, lambda view: _get_member_by_peer_url(view, url).health.serving)
        _retry_until_accepted(gateway, lambda view: gateway.promote(_get_member_by_peer_url(view, url)))


def _remove_member(gateway: EtcdClient, url: str, view: ClusterView) -> None:
    gateway.remove(_get_member_by_peer_url(view, url))


def _read_etcd_environment(world: World) -> dict[str, str]:
    """Return the ``ETCD_*`` and Go runtime environment variables of the etcd process on the stack's first machine."""
    environment = Path(f"/proc/{world.machines[0].pid}/environ").read_text(encoding="utf-8")
    variables = (line.partition("=") for line in environment.split("\0"))
    return {name: value for name, _, value in variables if name.startswith(("ETCD_", "GO"))}


def _download_ca(world: World) -> CaKeyPair:
    """Download the certificate and the private key of the cluster's CA from the stack's S3 bucket."""
    response = world.playground.client("s3").get_object(
        Bucket=get_bucket_name(world.playground, world.stack), Key=f"{world.stack}/{CA_DOCUMENT}"
    )
    record = json.load(response["Body"])
    return CaKeyPair(record["certificate"], record["key"])


def _retry_until_accepted(gateway: EtcdClient, change: Callable[[ClusterView], None]) -> None:
    """Retry a membership change until etcd accepts it."""

    def try_change(view: ClusterView) -> bool:
        change(view)
        return True

    wait_for_cluster_condition(gateway, try_change)


def _get_member_by_peer_url(view: ClusterView, url: str) -> Member:
    member = view.find_member_by_url(url)
    assert member  # noqa: S101 - for mypy
    return member
