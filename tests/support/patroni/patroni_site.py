"""Run several Patroni clusters on one etcd that can be recovered."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

import yaml

from etcd_resize.model.recovery.preview import LeaseSummary
from etcd_resize_cli.repair.messages.client_advice import (
    describe_client_steps,
    describe_remaining_client_steps,
)
from tests.support.patroni.servers import Node, Settings
from tests.support.processes.bare_restore import RestorableEtcd

N = TypeVar("N", bound=Node)
T = TypeVar("T")


@dataclass
class Site:
    """An etcd, and the resources for its Patroni nodes."""

    etcd: RestorableEtcd
    folder: Path
    addresses: Iterator[str]
    cleanup: ExitStack

    def create_node(self, kind: type[N], name: str, scope: str, version: str, **dynamic: object) -> N:
        settings = Settings(scope, format_etcd_section(self.etcd), version, dynamic)
        folder = self.folder / scope.replace("$", "") / name  # initdb passes its folder to a shell.
        node = kind(settings, folder, next(self.addresses))
        self.cleanup.callback(node.tear_down)
        return node


def format_etcd_section(etcd: RestorableEtcd) -> str:
    """Return the section of patroni.yml with which a node reaches this etcd."""
    section = {"hosts": [etcd.identity.client_url.removeprefix("http://")], "use_proxies": True}
    if user := etcd.user:
        section |= {"username": user.name, "password": user.password}
    return yaml.safe_dump({"etcd3": section})


def format_steps_before(summary: LeaseSummary) -> str:
    """Return what the command prints for etcd's clients before it asks for confirmation."""
    return "\n".join(describe_client_steps(summary))


def format_steps_after(summary: LeaseSummary) -> str:
    """Return what the command prints for etcd's clients when etcd is back."""
    return "\n".join(describe_remaining_client_steps(summary))


def run_for_each(action: Callable[[T], None], clusters: list[T]) -> None:
    """Run an action for all clusters at the same time."""
    with ThreadPoolExecutor(len(clusters)) as pool:
        list(pool.map(action, clusters))
