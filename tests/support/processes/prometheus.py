"""Run a real Prometheus with the scrape job from the manual."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import yaml

from playground.host import tools
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load.world import World
from tests.support.checkout.doc_pages import DOC_PAGES, read_code_samples

PORT = 9090


@dataclass(frozen=True)
class Prometheus:
    """A client for the HTTP API of a running Prometheus."""

    address: str

    def query_series(self, query: str) -> list[dict[str, str]]:
        """Return the labels of each series in the result of a query."""
        return [
            series["metric"] for series in self._fetch_list(f"query?{urlencode({'query': query})}", "result")
        ]

    def wait_for_instances(self, query: str, labels: Collection[str]) -> None:
        """Wait until the result of a query has exactly these values of the label ``instance``."""
        wait_until(
            lambda: {series["instance"] for series in self.query_series(query)} == set(labels),
            f"Prometheus returns {', '.join(labels)} for {query}",
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )

    def wait_for_stopped_targets(self, count: int) -> None:
        """Wait until Prometheus has learned that ``count`` instances are stopped, and has kept them as targets."""

        def count_stopped_targets() -> int:
            return sum(
                target["discoveredLabels"]["__meta_ec2_instance_state"] == "stopped"
                for target in self._fetch_list("targets", "activeTargets")
            )

        wait_until(
            lambda: count_stopped_targets() == count,
            f"Prometheus scrapes {count} stopped instances",
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )

    def _fetch_list(self, path: str, field: str) -> list[Any]:
        """Return a list from a response of the API. The list is empty while Prometheus is starting."""
        with closing(HTTPConnection(self.address, PORT, timeout=30)) as connection:
            try:
                connection.request("GET", f"/api/v1/{path}")
            except ConnectionRefusedError:
                return []
            if (response := connection.getresponse()).status == HTTPStatus.SERVICE_UNAVAILABLE:
                return []
            return list(json.load(response)["data"][field])


@contextmanager
def run_prometheus(
    world: World, folder: Path, address: str, ec2_endpoint: str, command_prefix: Sequence[str] = ()
) -> Iterator[Prometheus]:
    """Run Prometheus at ``address`` until the context exits. It discovers the members through the local EC2."""
    playground = world.playground
    (sample,) = (
        text for page in DOC_PAGES for text in read_code_samples(page, "yaml") if "ec2_sd_configs" in text
    )
    config = yaml.safe_load(sample.replace("etcd-etcd-resize", f"{world.stack}-etcd-resize"))
    config["global"] = {"scrape_interval": "2s"}
    config["scrape_configs"][0]["ec2_sd_configs"][0] |= {
        "region": playground.region,
        "endpoint": ec2_endpoint,
        "refresh_interval": "5s",
    }
    folder.mkdir()
    (folder / "prometheus.yml").write_text(yaml.safe_dump(config), encoding="utf-8")
    command = [
        *command_prefix,
        str(tools.find_prometheus()),
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        f"--web.listen-address={address}:{PORT}",
    ]
    environment = playground.aws_variables | {"PATH": os.environ["PATH"], "AWS_EC2_METADATA_DISABLED": "true"}
    with (
        (folder / "prometheus.log").open("wb") as log,
        subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log) as process,
    ):
        try:
            yield Prometheus(address)
        finally:
            process.kill()


def build_instance_labels(world: World) -> list[str]:
    """Return the label ``instance`` that the manual's job gives each member, in the order of their numbers."""
    return [f"{world.stack}-{number}/{machine.instance}" for number, machine in enumerate(world.machines, 1)]
