"""Run a real Prometheus with the scrape job from the manual."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlencode

import yaml

from playground.host import tools
from tests.support.checkout.doc_pages import DOC_PAGES, read_code_samples
from tests.support.stacks.filtered_vpc import FilteredVpc

PORT = 9090


@contextmanager
def run_prometheus(vpc: FilteredVpc, folder: Path) -> Iterator[None]:
    """Run Prometheus on its host until the context exits. It discovers the members through the local EC2."""
    playground = vpc.world.playground
    (sample,) = (
        text for page in DOC_PAGES for text in read_code_samples(page, "yaml") if "ec2_sd_configs" in text
    )
    config = yaml.safe_load(sample.replace("etcd-etcd-resize", f"{vpc.world.stack}-etcd-resize"))
    config["global"] = {"scrape_interval": "2s"}
    config["scrape_configs"][0]["ec2_sd_configs"][0] |= {
        "region": playground.region,
        "endpoint": f"https://{playground.gateway_address}:{playground.port}",
    }
    folder.mkdir()
    (folder / "prometheus.yml").write_text(yaml.safe_dump(config), encoding="utf-8")
    command = [
        *vpc.build_command_prefix("Prometheus"),
        str(tools.find_prometheus()),
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        f"--web.listen-address={vpc.addresses['Prometheus']}:{PORT}",
    ]
    environment = playground.aws_variables | {"PATH": os.environ["PATH"], "AWS_EC2_METADATA_DISABLED": "true"}
    with (
        (folder / "prometheus.log").open("wb") as log,
        subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log) as process,
    ):
        try:
            yield
        finally:
            process.kill()


def query_instances(vpc: FilteredVpc, query: str) -> set[str]:
    """Return the ``instance`` labels in the result of a query. The result is empty while Prometheus is starting."""
    with closing(HTTPConnection(vpc.addresses["Prometheus"], PORT, timeout=30)) as connection:
        try:
            connection.request("GET", f"/api/v1/query?{urlencode({'query': query})}")
        except ConnectionRefusedError:
            return set()
        if (response := connection.getresponse()).status == HTTPStatus.SERVICE_UNAVAILABLE:
            return set()
        return {series["metric"]["instance"] for series in json.load(response)["data"]["result"]}
