"""Use the PyPI package etcd3gw with its default settings. It takes only one endpoint, and is in .tools/clients."""

from __future__ import annotations

import sys
from urllib.parse import urlsplit

import etcd3gw  # type: ignore[import-not-found]

from bench.libraries.client_programs.python_loop import LEASE_SECONDS, WRITE_TIMEOUT_SECONDS, run_forever


def main(name: str, endpoint: str, folder: str) -> None:
    """Take a lease, start a watch, and write forever."""
    client = etcd3gw.client(
        urlsplit(endpoint).hostname,
        protocol="https",
        ca_cert=f"{folder}/ca.pem",
        cert_cert=f"{folder}/client.pem",
        cert_key=f"{folder}/client-key.pem",
        timeout=WRITE_TIMEOUT_SECONDS,
    )
    lease = client.lease(LEASE_SECONDS)
    client.put(f"/lease/{name}", "up", lease=lease)
    events, _cancel = client.watch("/tick")
    run_forever(
        lambda: client.put(f"/write/{name}", "value"),
        lease.refresh,
        (event["kv"]["value"] for event in events),
    )


if __name__ == "__main__":
    main(*sys.argv[1:])
