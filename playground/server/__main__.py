"""Start the local AWS: `python -m playground.server DIRECTORY NETWORK KIND SOURCE [NAME=SOURCE ...]`.

    NETWORK   the first half of the machines' addresses, for instance 127.77
    KIND      `process` or `container`: the kind of the machines
    SOURCE    the etcd program of process machines, or the Debian tree of container machines
    NAME      an image that has a different SOURCE, or an etcd version, whose program is SOURCE

ministack reads its settings from the environment. The server uses TLS, on the socket with the file descriptor LISTENER.
Containers reach it at an address of their own network, on the port GATEWAY_PORT. It runs until SIGTERM, and saves no
state. Containers find the archives of these etcd versions at GitHub's address.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from hypercorn.asyncio import serve
from hypercorn.config import Config
from ministack.app import app
from ministack.core.tls import resolve_tls_material

from playground.host.addresses import REGIONS
from playground.host.journal import Journal
from playground.machines import archives, containers, in_vpc
from playground.machines.archives import Archives
from playground.machines.booting import ContainerMachine
from playground.machines.machines import Bootable, Launch, Machines
from playground.machines.network import Network, NetworkError
from playground.machines.process_machine import ProcessMachine
from playground.server import alarms, ec2, hooks, lambda_quotas, omissions, parts, secrets_manager, vpc
from playground.server.calls import Recorded
from playground.server.engine import Engine
from playground.server.invocations import Invocations
from playground.server.limits import Quotas
from playground.server.resolver import Resolver

Make = Callable[[Path, Launch], Bootable]


def main(directory: Path, network: str, kind: str, source: Path, named: Mapping[str, Path]) -> None:
    """Set everything up, and serve until SIGTERM."""
    ending = ExitStack()
    # without it, ministack deletes the variable after each transform, while other transforms still need it
    os.environ.setdefault("AWS_DEFAULT_REGION", parts.get_region())
    make, hosts = ending.enter_context(KINDS[kind](directory, network, source, named))
    journal = Journal(directory / "journal.jsonl")
    control = directory / "control"
    machines = Machines(directory / "machines", make, control, journal)
    hooks.install_engine(Engine(journal))
    hooks.install_ec2(ec2.Ec2(machines, control), control)
    hooks.install_zones()
    hooks.limit_lambda(control)
    lambda_quotas.install(control)
    hooks.install_images(control / "images.json")
    hooks.show_names_of_parameters()
    hooks.limit_zones(control / "zones")
    hooks.install_function_log(directory / "logs" / "function.log")
    hooks.place_functions(control / "cold")
    hooks.retire_functions()
    hooks.accept_session_tokens()
    hooks.keep_log_groups_deleted()
    hooks.copy_between_accounts()
    hooks.name_errors()
    hooks.need_keys()
    secrets_manager.install()
    alarms.install(control)
    omissions.install(control)
    for region, first in REGIONS.items():
        with parts.request_scope(parts.get_account_id(), region):
            vpc.create(network, first, directory / "cloud" / f"network-{region}.json")

    def end() -> None:
        machines.stop_all()
        ending.close()
        parts.lambda_runtime.reset()
        os._exit(0)  # there is no state to save, and a normal exit waits for threads that wait for an answer

    calls = Journal(directory / "cloud/calls.jsonl")
    served = Invocations(
        Recorded(Archives(Quotas(app, control), named, control / "published"), calls), control
    )
    asyncio.run(_serve(served, hosts, threading.Thread(target=end).start))


@contextmanager
def _processes(
    directory: Path, network: str, source: Path, named: Mapping[str, Path]
) -> Iterator[tuple[Make, list[str]]]:
    certificate, _ = resolve_tls_material()

    def make(folder: Path, launch: Launch) -> ProcessMachine:
        def etcd(version: str) -> Path:
            return named.get(version or launch.image, source)

        return ProcessMachine(folder, launch, etcd=etcd, trusted=Path(certificate))

    _answer_names(directory, f"{network}.0.2", Resolver({}, directory / "control").serve)
    yield make, []


@contextmanager
def _containers(
    directory: Path, network: str, source: Path, named: Mapping[str, Path]
) -> Iterator[tuple[Make, list[str]]]:
    certificate, key = resolve_tls_material()
    with Network(network, directory) as within:
        archives.serve(within.listen(archives.PORT), named, certificate, key)
        resolver = Resolver({archives.HOST: within.internet}, directory / "control")
        _answer_names(
            directory, within.bridge, lambda address: within.inside(lambda: resolver.serve(address))
        )

        def make(folder: Path, launch: Launch) -> ContainerMachine:
            base = named.get(launch.image, source)

            def prepare(root: Path) -> None:
                containers.trust(base, Path(certificate), root)
                containers.resolve(within.bridge, root)

            return ContainerMachine(folder, launch, base=base, within=within, prepare=prepare)

        yield make, [within.s3]


KINDS = {"process": _processes, "container": _containers}


def _answer_names(directory: Path, address: str, serve: Callable[[str], None]) -> None:
    """Run the VPC's name server, also for the functions. Without root there is none, and functions use IP addresses."""
    try:
        serve(address)
    except OSError as problem:
        print(f"no name server at {address}: {problem}", file=sys.stderr)
    else:
        if in_vpc.install(directory, address):
            hooks.install_name_server(directory / "cloud/python", in_vpc.command(directory))


async def _serve(served: Invocations, hosts: list[str], end: Callable[[], None]) -> None:
    config = Config()
    port = os.environ["GATEWAY_PORT"]
    config.bind = [f"fd://{os.environ['LISTENER']}", *(f"{host}:{port}" for host in hosts)]
    config.certfile, config.keyfile = resolve_tls_material()
    config.keep_alive_timeout = 75
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, end)
    await serve(served, config, shutdown_trigger=asyncio.Event().wait)  # never set: SIGTERM ends the process


if __name__ == "__main__":
    try:
        sources = dict(argument.split("=", 1) for argument in sys.argv[5:])
        named = {name: Path(source) for name, source in sources.items()}
        main(Path(sys.argv[1]), sys.argv[2], sys.argv[3], Path(sys.argv[4]), named)
    except NetworkError as error:
        sys.exit(str(error))
