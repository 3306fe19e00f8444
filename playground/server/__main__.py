"""Start the local AWS: `python -m playground.server DIRECTORY NETWORK KIND SOURCE [NAME=SOURCE ...]`.

    NETWORK   the first two octets of the machines' addresses, for example 127.77
    KIND      the kind of the machines: `process` or `container`
    SOURCE    the etcd binary of process machines, or the root file system of container machines
    NAME      an image ID that boots a different SOURCE, or an etcd version whose binary is SOURCE

ministack reads its settings from the environment. The server uses TLS, and accepts connections on the file
descriptor LISTENER. Containers reach it on the port GATEWAY_PORT at an address in their own network, and can
download the archives of the named etcd versions from GitHub's address. The server runs until SIGTERM, and does not
persist its state.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from hypercorn.asyncio import serve
from hypercorn.config import Config
from ministack.app import app
from ministack.core.tls import resolve_tls_material

from playground.host.addresses import FIRST_SUBNET_BY_REGION
from playground.host.journal import Journal
from playground.machines import archives, containers, in_vpc
from playground.machines.archives import ArchiveMiddleware
from playground.machines.machines import BootableMachine, LaunchSpec, MachineManager
from playground.machines.network import Network, NetworkError
from playground.machines.process_machine import ProcessMachine
from playground.machines.supervisor import ContainerMachine
from playground.server import internals, kms, omissions, secrets_manager, sns, speedups, ssm
from playground.server.account_limits_api import AccountLimitsMiddleware
from playground.server.aws_lambda import quotas, workers
from playground.server.aws_lambda.faults import LambdaFaultMiddleware
from playground.server.cloudformation import eventual_consistency, parameters, templates
from playground.server.cloudformation.api import install_engine
from playground.server.cloudformation.engine import Engine
from playground.server.cloudwatch import alarms, filter_patterns, function_logs
from playground.server.ec2 import vpc
from playground.server.ec2.api import install_ec2
from playground.server.ec2.traffic_filter import TrafficFilter
from playground.server.iam import denials, tags
from playground.server.iam.call_log import CallLogMiddleware
from playground.server.route53 import hosted_zones
from playground.server.route53.resolver import Resolver
from playground.server.route53.slow_dns import Propagation
from playground.server.s3 import encryption, objects, parts
from playground.server.s3.large_responses import LargeResponseMiddleware

MachineFactory = Callable[[Path, LaunchSpec], BootableMachine]


class MachineSetup(NamedTuple):
    """The parts of the local AWS that depend on the kind of its machines."""

    create_machine: MachineFactory
    extra_hosts: Sequence[str] = ()
    """The additional IP addresses on which the local AWS must listen."""
    traffic_filter: TrafficFilter | None = None


def main(directory: Path, network: str, kind: str, source: Path, named_sources: Mapping[str, Path]) -> None:
    """Set up the machines' network, patch ministack, and serve requests until SIGTERM."""
    cleanup = ExitStack()
    # If the variable is unset, ministack deletes it after each transform, while concurrent transforms need it.
    os.environ.setdefault("AWS_DEFAULT_REGION", internals.get_region())
    control_dir = directory / "control"
    propagation = Propagation(control_dir)
    machine_factory, extra_hosts, traffic_filter = cleanup.enter_context(
        SETUP_BY_MACHINE_KIND[kind](directory, network, source, named_sources, propagation)
    )
    journal = Journal(directory / "journal.jsonl")
    machines = MachineManager(directory / "machines", machine_factory, control_dir, journal)
    speedups.install_speedups()
    install_engine(Engine(journal))
    install_ec2(machines, control_dir)
    if traffic_filter:
        traffic_filter.install()
    hosted_zones.install_hosted_zones(propagation)
    workers.reject_functions_in_unsupported_zones(control_dir)
    quotas.install_quotas(control_dir)
    ssm.install_public_ami_ssm_parameters(control_dir / "images.json")
    parameters.patch_describe_stacks_for_ssm_parameters()
    templates.limit_availability_zones(control_dir / "zones")
    function_logs.install_function_log_streaming(directory / "logs" / "function.log")
    workers.install_function_networks_and_tokens(control_dir)
    workers.install_graceful_worker_shutdown()
    workers.accept_session_tokens()
    function_logs.prevent_log_group_recreation()
    filter_patterns.install_filter_patterns()
    objects.allow_cross_account_copy()
    workers.patch_lambda_error_types()
    parts.install_part_copies()
    encryption.install_encryption()
    kms.install_key_deletion(control_dir)
    secrets_manager.patch_create_secret_and_put_secret_value()
    alarms.install_alarm_evaluation(control_dir)
    sns.install_email_subscriptions(journal)
    denials.install_injected_denials(control_dir)
    tags.patch_responses_to_escape_tags()
    omissions.patch_responses_to_omit_empty_fields(control_dir)
    eventual_consistency.install_eventual_consistency(control_dir)
    for region, first_subnet in FIRST_SUBNET_BY_REGION.items():
        with internals.request_scope(internals.get_account_id(), region):
            vpc.set_up_default_vpc(network, first_subnet, directory / "cloud" / f"network-{region}.json")

    def shut_down() -> None:
        machines.terminate_all()
        cleanup.close()
        internals.lambda_runtime.reset()
        os._exit(0)  # There is no state to save, and a normal exit would wait for blocked threads.

    call_journal = Journal(directory / "cloud/calls.jsonl")
    application = LambdaFaultMiddleware(
        CallLogMiddleware(
            ArchiveMiddleware(
                AccountLimitsMiddleware(LargeResponseMiddleware(app), control_dir),
                named_sources,
                control_dir / "published",
            ),
            call_journal,
        ),
        control_dir,
    )
    asyncio.run(_serve_forever(application, extra_hosts, threading.Thread(target=shut_down).start))


@contextmanager
def _set_up_process_machines(
    directory: Path, network: str, source: Path, named_sources: Mapping[str, Path], propagation: Propagation
) -> Iterator[MachineSetup]:
    """Start the VPC's name server, and yield a factory for machines that run etcd as a local process."""
    certificate, _ = resolve_tls_material()

    def create_machine(folder: Path, launch: LaunchSpec) -> ProcessMachine:
        def find_etcd(version: str) -> Path:
            return named_sources.get(version or launch.image, source)

        return ProcessMachine(folder, launch, find_etcd=find_etcd, ca_certificate=Path(certificate))

    _start_name_server_and_route_lambda_dns(
        directory, f"{network}.0.2", Resolver({}, directory / "control", propagation).start
    )
    yield MachineSetup(create_machine)


@contextmanager
def _set_up_container_machines(
    directory: Path, network: str, source: Path, named_sources: Mapping[str, Path], propagation: Propagation
) -> Iterator[MachineSetup]:
    """Set up the network for container machines, and yield a factory that creates such machines.

    The network includes a name server and a stand-in for github.com.
    """
    certificate, key = resolve_tls_material()
    with Network(network, directory) as machine_network:
        archives.start_download_server(
            machine_network.create_listening_socket(archives.HTTPS_PORT), named_sources, certificate, key
        )
        resolver = Resolver(
            {archives.GITHUB_HOST: machine_network.internet_address}, directory / "control", propagation
        )
        _start_name_server_and_route_lambda_dns(
            directory,
            machine_network.bridge_address,
            lambda address: machine_network.call_in_namespace(lambda: resolver.start(address)),
        )
        traffic_filter = TrafficFilter(machine_network, directory / "control")

        def create_machine(folder: Path, launch: LaunchSpec) -> ContainerMachine:
            base = named_sources.get(launch.image, source)

            def prepare_files(root: Path) -> None:
                containers.install_ca_certificate(base, Path(certificate), root)
                containers.write_resolv_conf_and_hosts(machine_network.bridge_address, root)

            machine = ContainerMachine(
                folder, launch, base=base, machine_network=machine_network, prepare=prepare_files
            )
            traffic_filter.reconcile_rulesets()
            return machine

        yield MachineSetup(create_machine, [machine_network.s3_address], traffic_filter)


SETUP_BY_MACHINE_KIND = {"process": _set_up_process_machines, "container": _set_up_container_machines}


def _start_name_server_and_route_lambda_dns(
    directory: Path, address: str, start_resolver: Callable[[str], None]
) -> None:
    """Start the VPC's name server, and make the Lambda functions use it.

    Without root, the name server cannot start, and the functions use IP addresses.
    """
    try:
        start_resolver(address)
    except OSError as error:
        print(f"Cannot start the name server at {address}: {error}", file=sys.stderr)
    else:
        if in_vpc.install_dns_wrapper_script(directory, address):
            workers.route_function_dns_to_vpc(
                directory / "cloud/python", in_vpc.get_vpc_dns_command_prefix(directory)
            )


async def _serve_forever(
    application: LambdaFaultMiddleware, extra_hosts: Sequence[str], on_sigterm: Callable[[], None]
) -> None:
    """Serve the application over TLS, and call `on_sigterm` when SIGTERM arrives."""
    config = Config()
    port = os.environ["GATEWAY_PORT"]
    config.bind = [f"fd://{os.environ['LISTENER']}", *(f"{host}:{port}" for host in extra_hosts)]
    config.certfile, config.keyfile = resolve_tls_material()
    config.keep_alive_timeout = 75
    # S3 does not offer HTTP/2. curl would choose it, and upload several times slower because of its flow control.
    config.alpn_protocols = ["http/1.1"]
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, on_sigterm)
    # Only SIGTERM ends the process.
    await serve(application, config, shutdown_trigger=asyncio.Event().wait)


if __name__ == "__main__":
    try:
        sources = dict(argument.split("=", 1) for argument in sys.argv[5:])
        named = {name: Path(source) for name, source in sources.items()}
        main(Path(sys.argv[1]), sys.argv[2], sys.argv[3], Path(sys.argv[4]), named)
    except NetworkError as error:
        sys.exit(str(error))
