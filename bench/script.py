"""The bare script. It makes the steps of a growth in the same order as the function, and nothing else."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from bench import clients
from bench.ways import LARGE, PATIENCE, SMALL, Growth, until
from etcd_resize.certificates.authority import AUTHORITY
from etcd_resize.certificates.pki import Authority
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import ClusterView, Identity, Member
from playground.host.waiting import wait_until
from playground.load.client_bundle import bucket
from playground.load.observer import is_whole
from playground.load.world import World
from tests.support.etcd import Etcd
from tests.support.tls import Issuer

HANG_SECONDS = 0.15
"""Often, etcd answers nobody for seven seconds after it has received its data. A restart ends that."""


class Script:
    """Adds etcd processes to the cluster of a stack. They have the settings that the stack gives its members."""

    def __init__(self, world: World, folder: Path) -> None:
        self._world, self._folder = world, folder
        self._issuer = Issuer(world.stack, folder)
        self._issuer.authority = _authority(world)
        self._members: dict[Identity, Etcd] = {}

    def grow(self) -> Growth:
        """See ``Way.grow``."""
        world = self._world
        with world.gateway() as gateway, clients.writing(world.endpoints, world.client_bundle) as writers:
            # Each new etcd gets a list of the members up to itself. The others do not know it yet, so it exits when it
            # reaches them.
            initial = {member.name: member.peer_urls[0] for member in gateway.view().voters}
            for number in range(SMALL + 1, LARGE + 1):
                address = f"{world.playground.network}.250.{number}"
                identity = Identity(world.stack, f"script-{number}", address, tls=True)
                initial |= {identity.name: identity.peer_url}
                self._members[identity] = self._started(identity, initial)
            wait_until(
                lambda: not any(member.running for member in self._members.values()), "they reach the others"
            )
            for identity, member in self._members.items():
                self._join(gateway, identity.peer_url, member)
            until(gateway, lambda view: is_whole(view, LARGE))
            return writers.growth()

    def shrink(self) -> None:
        """See ``Way.shrink``."""
        with self._world.gateway() as gateway:
            for identity in self._members:
                _change(gateway, partial(_remove, gateway, identity.peer_url))
        self.close()

    def close(self) -> None:
        """End every process, and delete its data."""
        for member in self._members.values():
            member.kill()
        self._members.clear()
        shutil.rmtree(self._folder, ignore_errors=True)

    def _started(self, identity: Identity, initial: Mapping[str, str]) -> Etcd:
        settings = _settings(self._world) | self._issuer.environment(identity, initial, "existing")
        return Etcd(self._world.playground.etcds[self._world.playground.version], self._folder, settings)

    def _join(self, gateway: EtcdClient, url: str, member: Etcd) -> None:
        _change(gateway, lambda _: gateway.add_learner(url))
        member.start()
        log = self._folder / f"{member.name}.log"
        wait_until(lambda: b'"applied snapshot"' in log.read_bytes(), "it has its data", PATIENCE)
        try:
            wait_until(lambda: b'"ready to serve' in log.read_bytes(), "it serves", HANG_SECONDS)
        except TimeoutError:
            member.process.terminate()
            member.process.wait()
            member.start()
        until(gateway, lambda view: _at(view, url).health.serving)
        _change(gateway, lambda view: gateway.promote(_at(view, url)))


def _remove(gateway: EtcdClient, url: str, view: ClusterView) -> None:
    gateway.remove(_at(view, url))


def _settings(world: World) -> dict[str, str]:
    """The variables of etcd on the stack's first instance."""
    environment = Path(f"/proc/{world.machines[0].pid}/environ").read_text(encoding="utf-8")
    variables = (line.partition("=") for line in environment.split("\0"))
    return {name: value for name, _, value in variables if name.startswith(("ETCD_", "GO"))}


def _authority(world: World) -> Authority:
    """The certificate authority of the stack's cluster."""
    stored = world.playground.client("s3").get_object(
        Bucket=bucket(world.playground, world.stack), Key=f"{world.stack}/{AUTHORITY}"
    )
    record = json.load(stored["Body"])
    return Authority(record["certificate"], record["key"])


def _change(gateway: EtcdClient, change: Callable[[ClusterView], None]) -> None:
    """Repeat a change until etcd accepts it."""

    def accepted(view: ClusterView) -> bool:
        change(view)
        return True

    until(gateway, accepted)


def _at(view: ClusterView, url: str) -> Member:
    member = view.at(url)
    assert member  # noqa: S101 - for mypy
    return member
