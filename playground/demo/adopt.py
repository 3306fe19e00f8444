"""Migrate a running cluster into a stack under continuous writes: ``python -m playground.demo.adopt``.

The demo starts three etcd members with TLS outside any stack. A real ``sam deploy`` adds three more, and the real
``etcd-resize adopt`` removes the old ones. The writer keeps its certificate, and changes only its endpoints.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from rich.console import Console

from etcd_resize.certificates import pki
from etcd_resize.model.credentials import Credentials
from etcd_resize.model.identity import Identity
from etcd_resize.model.urls import build_client_url
from playground.client import commands
from playground.client.account import PlaygroundError
from playground.client.local import Playground
from playground.demo.report import get_failure_reason
from playground.demo.runner import SETTLE_TIMEOUT_SECONDS, STACK_NAME
from playground.host import tools
from playground.load.connections import Connections
from playground.load.observer import Observer, has_healthy_voters
from playground.load.world import BACKGROUND_WRITER_TIMING
from playground.load.writer import KeySequence, Writer, find_lost_writes

CLUSTER_SIZE = 3
CA_BUCKET, CA_OBJECT = "my-bucket", "authority.json"
COMMAND_TIMEOUT_SECONDS = 600.0


@dataclass(frozen=True, kw_only=True)
class Options(commands.CommonOptions):
    """The command-line options of the migration demo."""

    result: Path = tools.ROOT / "build/adopt-demo/result.json"
    network: str = ""


def start_old_members(playground: Playground, authority: pki.CaKeyPair, cleanup: ExitStack) -> list[str]:
    """Start a cluster that no stack manages, and return its client URLs. It runs until ``cleanup`` exits."""
    members = [
        Identity("old", f"old-{number}", f"{playground.network}.250.{number}", tls=True)
        for number in range(1, CLUSTER_SIZE + 1)
    ]
    for member in members:
        folder = Path(cleanup.enter_context(TemporaryDirectory(prefix=member.name, dir=playground.directory)))
        write_member_certificate(folder, authority, member)
        files = {"cert-file": "member.pem", "key-file": "key.pem", "trusted-ca-file": "ca.pem"}
        options = {
            "name": member.name,
            "initial-cluster": ",".join(f"{peer.name}={peer.peer_url}" for peer in members),
            **dict.fromkeys(("listen-peer-urls", "initial-advertise-peer-urls"), member.peer_url),
            **dict.fromkeys(("listen-client-urls", "advertise-client-urls"), member.client_url),
            **{f"{side}{option}": file for option, file in files.items() for side in ("", "peer-")},
            "client-cert-auth": "true",
        }
        etcd = playground.etcd_binaries[playground.default_etcd_version]
        command = [str(etcd), *(f"--{name}={value}" for name, value in options.items())]
        with (playground.directory / "logs" / f"{member.name}.log").open("wb") as log:
            process = cleanup.enter_context(
                subprocess.Popen(command, cwd=folder, env={}, stdout=log, stderr=log)
            )
        cleanup.callback(process.kill)
    return [member.client_url for member in members]


def write_member_certificate(folder: Path, authority: pki.CaKeyPair, member: Identity) -> None:
    """Write a member's key, its certificate and the CA's certificate into ``folder``."""
    run = partial(subprocess.check_output, cwd=folder, text=True)
    run(["openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", "key.pem"])
    public_key = run(["openssl", "pkey", "-in", "key.pem", "-pubout"])
    signed = pki.issue_member_certificate(authority, member, public_key, time.time())
    (folder / "member.pem").write_text(signed.certificate, encoding="utf-8")
    (folder / "ca.pem").write_text(authority.certificate, encoding="utf-8")


def join_old_members(playground: Playground, authority: pki.CaKeyPair, endpoints: Sequence[str]) -> list[str]:
    """Upload the CA, deploy a stack that joins the old members, and return the client URLs of its members."""
    s3, document = playground.client("s3"), {"certificate": authority.certificate, "key": authority.key}
    s3.create_bucket(Bucket=CA_BUCKET)
    s3.put_object(Bucket=CA_BUCKET, Key=CA_OBJECT, Body=json.dumps(document))
    parameters = {
        "ClusterSize": str(CLUSTER_SIZE),
        "AutoCompactionRetention": "0",  # The old members keep their whole history.
        "ExistingEndpoints": ",".join(endpoints),
        "ExistingTlsBucketKey": f"{CA_BUCKET}/{CA_OBJECT}",
    }
    if not (deployment := playground.deploy(STACK_NAME, parameters)).ok:
        raise PlaygroundError(get_failure_reason(deployment))
    return [build_client_url(machine.address, tls=True) for machine in playground.list_machines()]


def show_command(playground: Playground, console: Console, *arguments: str, check: bool = True) -> int:
    """Run ``etcd-resize``, print its output, and return its exit status."""
    console.print(f"$ etcd-resize {' '.join(arguments)}", style="cyan")
    with console.status("running"):
        process = playground.run_command(
            "etcd-resize", *arguments, timeout=COMMAND_TIMEOUT_SECONDS, check=check
        )
    console.print(process.stdout, markup=False, highlight=False, soft_wrap=True)
    return process.returncode


def run_migration(playground: Playground, console: Console) -> dict[str, Any]:
    """Migrate a cluster while a client writes, and return how many writes were acknowledged, failed and lost."""
    announce = partial(console.print, style="bold", highlight=False)
    authority = pki.create_ca("old", time.time())
    client = pki.issue_client_certificate(authority, pki.CLIENT_SUBJECT, time.time())
    load_credentials = partial(Credentials, authority.certificate, client.certificate, client.key)
    with ExitStack() as cleanup:
        announce(
            f"1. {CLUSTER_SIZE} old members run with their own certificate authority, and a client writes."
        )
        endpoints = start_old_members(playground, authority, cleanup)
        observer = Observer(lambda: endpoints, load_credentials)
        observer.poll_cluster_until(partial(has_healthy_voters, size=CLUSTER_SIZE), SETTLE_TIMEOUT_SECONDS)
        observer.stop()
        connections = cleanup.enter_context(closing(Connections(load_credentials)))
        writer = Writer(connections, lambda: endpoints, KeySequence("adopt"), timing=BACKGROUND_WRITER_TIMING)
        cleanup.callback(writer.stop)
        writer.start()

        announce(f"2. sam deploy creates a stack whose {CLUSTER_SIZE} members join them.")
        new_endpoints = join_old_members(playground, authority, endpoints)

        announce("3. The client still uses the old members, so the adoption is refused.")
        if not show_command(playground, console, "adopt", "--yes", check=False):
            raise PlaygroundError("The adoption did not notice the client.")

        announce(
            "4. The client gets the new endpoints, and keeps its certificate. This step takes over a minute."
        )
        endpoints = new_endpoints
        show_command(playground, console, "adopt", "--yes")
        show_command(playground, console, "status")
        writer.stop()
        acked = writer.ledger.acked_numbers
        lost = find_lost_writes(connections, endpoints, writer.keys, acked)
        return {"acked": len(acked), "failed": len(writer.ledger.failures), "lost": len(lost)}


def parse_arguments(arguments: Sequence[str] | None = None) -> Options:
    """Parse the command-line arguments."""
    parser = commands.build_parser(
        "playground.demo.adopt",
        "Migrate a running etcd cluster into a stack while a client writes continuously.",
        success_condition="no write failed and none was lost",
        defaults=Options(),
    )
    parser.add_argument("--network", default="", help="the first two octets of the machines' addresses")
    return Options(**vars(parser.parse_args(arguments)))


def run_demo(options: Options, console: Console) -> int:
    """Run the migration in a new playground, write the result file, and return the exit status."""
    with Playground(
        options.directory, network=options.network, port=options.port, etcd=options.etcd
    ) as playground:
        with console.status("building with sam build"):
            playground.build()
        writes = run_migration(playground, console)
    options.result.parent.mkdir(parents=True, exist_ok=True)
    options.result.write_text(json.dumps({"writes": writes}, indent=2) + "\n")
    console.print(
        "Writes: {acked:,} acknowledged, {failed} failed, {lost} lost.".format_map(writes), style="bold"
    )
    return 1 if writes["failed"] or writes["lost"] else 0


if __name__ == "__main__":
    sys.exit(commands.run_with_error_handling(partial(run_demo, parse_arguments())))
