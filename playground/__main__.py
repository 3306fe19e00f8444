"""Implement the playground's command line.

Usage: `python -m playground up | status | health | maintain | shell | down | trees`.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import shlex
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import TypeAlias

from playground.client.account import (
    DEFAULT_NETWORK_BY_KIND,
    DEFAULT_PORT,
    REAL_ACCOUNT_VARIABLES,
    PlaygroundError,
)
from playground.client.local import Playground, kill_machines_and_remove_network, read_state, stop_server
from playground.client.profiles import PROFILES, apply_quota_profile
from playground.host import tools
from playground.host.addresses import parse_port
from playground.host.processes import read_start_time
from playground.machines import containers, rootfs
from playground.machines.machines import sort_by_name

DEFAULT_STACK_NAME = "etcd"
"""The default name of the stack."""
MAINTENANCE_ACTIONS = ("snapshot", "defragment")
"""The actions of the function ClusterMaintenance that `maintain` offers."""
PAGE_URL_FILE = "page"
"""The file that contains the URL of the live page. Anyone who knows this URL can control the playground."""
SHUTDOWN_TIMEOUT_SECONDS = 30.0
"""How long the `up` process may take to shut down gracefully before `down` kills it."""

Subparsers: TypeAlias = "argparse._SubParsersAction[argparse.ArgumentParser]"  # noqa: SLF001 - it has no other name


def main(arguments: list[str] | None = None) -> int:
    """Run the subcommand that the arguments select, and return its exit status."""
    options = _build_parser().parse_args(arguments)
    try:
        return int(options.command(options))
    except (PlaygroundError, tools.ToolMissing, rootfs.RootfsError) as error:
        print(error, file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130


def _build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m playground",
        description="Run a small AWS on this computer: a local CloudFormation for the real sam, and machines that boot"
        " etcd. "
        "It needs neither an AWS account nor Docker, and needs root only if the machines are containers.",
    )
    directory_parser = argparse.ArgumentParser(add_help=False)
    directory_parser.add_argument(
        "--directory",
        type=Path,
        default=Path(".playground"),
        help="the directory for the playground's files (default: %(default)s)",
    )
    subparsers = parser.add_subparsers(title="commands", required=True)
    _add_up_parser(subparsers, directory_parser)
    status = subparsers.add_parser(
        "status", parents=[directory_parser], help="show the stacks and the machines"
    )
    status.set_defaults(command=_run_status_command)
    _add_health_parser(subparsers, directory_parser)
    _add_maintain_parser(subparsers, directory_parser)
    _add_shell_parser(subparsers, directory_parser)
    down = subparsers.add_parser(
        "down",
        parents=[directory_parser],
        help="stop the playground and its machines, even if `up` was killed",
    )
    down.set_defaults(command=_run_down_command)
    trees = subparsers.add_parser(
        "trees",
        help="build the missing root file systems for container machines (needs root, takes a few minutes)",
    )
    trees.set_defaults(command=_run_trees_command)
    return parser


# ---- up ----


def _add_up_parser(subparsers: Subparsers, directory_parser: argparse.ArgumentParser) -> None:
    up = subparsers.add_parser(
        "up",
        parents=[directory_parser],
        help="start the playground, and run until Ctrl-C or `down`",
        description="Start the playground, build the stack, and print usage instructions. Ctrl-C or `down` stops it.",
    )
    default_help = "the first free one, starting at"
    up.add_argument(
        "--port",
        type=parse_port,
        default=0,
        help=f"the port of the local AWS (default: {default_help} {DEFAULT_PORT})",
    )
    up.add_argument(
        "--machines",
        choices=DEFAULT_NETWORK_BY_KIND,
        default="process",
        help="run each machine as a process, or as a container with systemd and cloud-init (default: %(default)s)",
    )
    up.add_argument(
        "--account",
        choices=PROFILES,
        default="established",
        help="the kind of account: a new one has 5 vCPUs, and Lambda allows 512 MB and 10 concurrent executions."
        " A restricted one is also on the Free plan, and locked to one region (default: %(default)s)",
    )
    networks = ", or ".join(f"{network} for {kind}" for kind, network in DEFAULT_NETWORK_BY_KIND.items())
    up.add_argument(
        "--network",
        default="",
        help=f"the first two octets of the machines' addresses (default: {default_help} {networks})",
    )
    up.add_argument(
        "--page-port", type=int, default=0, help="the port of the live page (default: any free port)"
    )
    up.add_argument(
        "--etcd", type=Path, help="the etcd binary for new clusters (default: the one from `make tools`)"
    )
    up.add_argument(
        "--release",
        choices=rootfs.RELEASE_TITLES,
        default=rootfs.DEFAULT_RELEASE,
        help="the Debian release of container machines (default: %(default)s)",
    )
    up.set_defaults(command=_run_up_command)


def _run_up_command(options: argparse.Namespace) -> int:
    """Start the playground, run `sam build`, and serve the web page that controls the cluster until shutdown.

    SIGINT, SIGTERM and SIGHUP request the shutdown. Raise PlaygroundError if the local AWS exits by itself.
    """
    # The live page already reports unreachable members.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    from playground.demo.live_page import LivePage  # noqa: PLC0415 - the other commands do not need etcd's and AWS's packages

    shutdown_requested = threading.Event()
    for signal_number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(signal_number, lambda *_: shutdown_requested.set())
    playground = Playground(
        options.directory,
        kind=options.machines,
        network=options.network,
        port=options.port,
        etcd=options.etcd,
        release=options.release,
    )
    print(f"starting the local AWS in {playground.directory} ...", flush=True)
    with playground, apply_quota_profile(playground.control_dir, options.account):
        print("building the stack with sam ...", flush=True)
        playground.build()
        _write_environment_file(playground)
        with LivePage(playground, DEFAULT_STACK_NAME, port=options.page_port) as live:
            _write_page_url(playground.directory, live.address)
            print(_format_instructions(playground, live.address), flush=True)
            while playground.is_running and not shutdown_requested.wait(0.5):
                pass
        if not shutdown_requested.is_set():
            raise PlaygroundError(
                f"The local AWS exited unexpectedly, see {playground.directory}/logs/cloudformation.log."
            )
        print("stopping the machines and the local AWS ...", flush=True)
    return 0


def _write_environment_file(playground: Playground) -> None:
    """Write the shell script that users source to point their commands at the playground."""
    (playground.directory / "environment").write_text(
        "\n".join(_build_shell_exports(playground)) + "\n", encoding="utf-8"
    )


def _write_page_url(directory: Path, url: str) -> None:
    """Write the URL of the playground's web page to a file that only the current user can read."""
    url_file = directory / PAGE_URL_FILE
    url_file.unlink(missing_ok=True)
    url_file.touch(mode=0o600)
    url_file.write_text(url, encoding="utf-8")


def _build_shell_exports(playground: Playground) -> list[str]:
    """Return the shell statements that point sam, aws and etcd-resize at the playground."""
    etcdctl_dir = playground.etcd_binaries[playground.default_etcd_version].parent
    search_path = os.pathsep.join(str(folder) for folder in (*playground.tool_dirs, etcdctl_dir))
    lines = [f"export {name}={shlex.quote(value)}" for name, value in playground.aws_variables.items()]
    return [
        *lines,
        f'export PATH={shlex.quote(search_path)}:"$PATH"',
        f"unset {' '.join(REAL_ACCOUNT_VARIABLES)}",
    ]


def _format_instructions(playground: Playground, page_url: str) -> str:
    """Return the usage instructions that `up` prints when the playground is ready."""
    etcd_versions = "\n".join(
        f"  {playground.format_etcd_version_parameter(version)}" for version in playground.etcd_binaries
    )
    create_command = "etcd-resize deploy ClusterSize=1"
    # A new cluster gets the default version if EtcdVersion is empty.
    if tools.DEFAULT_ETCD_VERSION not in playground.etcd_binaries:
        create_command += (
            f" EtcdVersion={playground.format_etcd_version_parameter(playground.default_etcd_version)}"
        )
    in_vpc_prefix = "".join(
        f"{shlex.quote(str(_relativize_path(Path(program))))} " for program in playground.in_vpc_prefix[:1]
    )
    return f"""
The playground is up. To resize the cluster and kill machines, open this page in a browser on this computer:

  {page_url}

Or open another terminal in this folder. Point sam, aws and etcd-resize at the playground, and add etcdctl to PATH:

  source {_relativize_path(playground.directory / "environment")}

Then create a cluster, resize it, check it, write to it, print why a change failed, and delete it:

  {create_command}
  etcd-resize resize 3
  etcd-resize status
  eval "$(etcd-resize connect)" && {in_vpc_prefix}etcdctl put hello world
  etcd-resize why
  etcd-resize delete

{_format_dns_hint(playground)}

Machines can install these versions with etcd-resize deploy EtcdVersion=... For an upgrade, list each one on the way:

{etcd_versions}

Logs are in {_relativize_path(playground.directory / "logs")} and in each machine's folder. Ctrl-C stops everything.
"""


def _format_dns_hint(playground: Playground) -> str:
    """Return the help text that explains how to resolve the members' DNS names, or why they have none."""
    if not playground.in_vpc_prefix:
        return "The members have no DNS names, because only root can open port 53. The outputs contain IP addresses."
    shell = shlex.join([str(_relativize_path(Path(playground.in_vpc_prefix[0]))), "bash"])
    example = f"{DEFAULT_STACK_NAME}-1.{DEFAULT_STACK_NAME}.internal"
    return f"""The members have DNS names, such as {example}. To resolve them, start this shell:

  {shell}"""


def _relativize_path(path: Path) -> Path:
    """Return the path relative to the working directory, or unchanged if it is outside that directory."""
    working_dir = Path.cwd()
    return path.relative_to(working_dir) if path.is_relative_to(working_dir) else path


# ---- status ----


def _run_status_command(options: argparse.Namespace) -> int:
    """Print the endpoint, the stacks and the machines of a running playground."""
    playground = Playground.attach(options.directory)
    print(f"{playground.endpoint}, machines in {playground.network}.0.0/16")
    state, page = read_state(playground.directory), playground.directory / PAGE_URL_FILE
    if page.exists() and _is_process_alive(state["pid"], state["started"]):
        print(f"live page: {page.read_text(encoding='utf-8')}")
    print("\nstacks")
    for stack in playground.client("cloudformation").describe_stacks()["Stacks"]:
        print(f"  {stack['StackStatus']:<28}  {stack['StackName']}")
    print("\nmachines")
    for machine in sort_by_name(playground.list_machines()):
        protected = "protected" if machine.protected else ""
        print(
            f"  {machine.address:<15}  {machine.name or '-':<12}  {machine.state:<12}  {machine.instance}  {protected}"
        )
    return 0


# ---- health ----


def _add_health_parser(subparsers: Subparsers, directory_parser: argparse.ArgumentParser) -> None:
    health = subparsers.add_parser(
        "health",
        parents=[directory_parser],
        help="print the health report of a stack's cluster",
        description="Invoke the function ClusterHealth. The exit status is 0 if the cluster is healthy, or else 2.",
    )
    health.add_argument("--stack", default=DEFAULT_STACK_NAME, help="the stack (default: %(default)s)")
    health.add_argument("--json", action="store_true", help="print the report as JSON")
    health.set_defaults(command=_run_health_command)


def _run_health_command(options: argparse.Namespace) -> int:
    """Print a stack's health report, and return 0 if the cluster is healthy or 2 if it is not."""
    report = Playground.attach(options.directory).invoke_function(options.stack, "Watch/ClusterHealth")
    text = report.pop("text")
    print(json.dumps(report, indent=2) if options.json else "\n".join(text))
    return 0 if report["state"] == "healthy" else 2


# ---- maintain ----


def _add_maintain_parser(subparsers: Subparsers, directory_parser: argparse.ArgumentParser) -> None:
    maintain = subparsers.add_parser(
        "maintain",
        parents=[directory_parser],
        help="take a snapshot of a stack's cluster, or defragment it",
        description="Invoke the function ClusterMaintenance, and print its response.",
    )
    maintain.add_argument("action", choices=MAINTENANCE_ACTIONS)
    maintain.add_argument("--stack", default=DEFAULT_STACK_NAME, help="the stack (default: %(default)s)")
    maintain.set_defaults(command=_run_maintain_command)


def _run_maintain_command(options: argparse.Namespace) -> int:
    """Invoke a stack's maintenance function to take a snapshot or to defragment etcd, and print the response."""
    playground = Playground.attach(options.directory)
    response = playground.invoke_function(
        options.stack, "Watch/ClusterMaintenance", {"action": options.action}
    )
    print("\n".join(f"{name}: {value}" for name, value in response.items()))
    return 0


# ---- shell ----


def _add_shell_parser(subparsers: Subparsers, directory_parser: argparse.ArgumentParser) -> None:
    shell = subparsers.add_parser(
        "shell",
        parents=[directory_parser],
        help="run a command or a shell in a container machine (needs root)",
    )
    shell.add_argument("machine", help="the member's name or the instance ID")
    shell.add_argument("command_line", nargs=argparse.REMAINDER, metavar="command")
    shell.set_defaults(command=_run_shell_command)


def _run_shell_command(options: argparse.Namespace) -> int:
    """Run a command or a login shell in a container machine, and return its exit status."""
    matches = [
        machine
        for machine in Playground.attach(options.directory).list_machines()
        if options.machine in (machine.name, machine.instance)
    ]
    if not matches:
        raise PlaygroundError(f"There is no machine {options.machine}: `status` lists them.")
    if matches[0].kind != "container" or matches[0].pid is None:
        raise PlaygroundError(
            f"{options.machine} is not a running container, so it has no shell. `make up MACHINES=container` starts"
            " containers. The files of each machine are in .playground/machines."
        )
    command = containers.build_nsenter_command(matches[0].pid, *(options.command_line or ["bash", "-l"]))
    return subprocess.run(command, check=False).returncode


# ---- down ----


def _run_down_command(options: argparse.Namespace) -> int:
    """Stop the `up` process, the local AWS and all machines, even if `up` was killed earlier."""
    directory = options.directory.resolve()
    state = read_state(directory)
    if state and _is_process_alive(state["pid"], state["started"]):
        _send_signal(state["pid"], signal.SIGTERM)
        _wait_for_exit_or_kill(state["pid"], state["started"])
    if state and _is_process_alive(state["cloud_pid"], state["cloud_started"]):
        stop_server(
            state["cloud_pid"], lambda: not _is_process_alive(state["cloud_pid"], state["cloud_started"])
        )
    had_running_machines = kill_machines_and_remove_network(directory)
    for file in ("state.json", PAGE_URL_FILE):
        (directory / file).unlink(missing_ok=True)
    print(
        "The playground is down."
        if state or had_running_machines
        else f"No playground is running in {directory}."
    )
    return 0


# ---- trees ----


def _run_trees_command(_options: argparse.Namespace) -> int:
    """Build the Debian root file systems that container machines boot, and print their paths.

    Existing root file systems are not rebuilt. The Debian packages that the build needs are installed on the host
    first.
    """
    rootfs.install_host_packages()
    for release in rootfs.RELEASE_TITLES:
        print(rootfs.ensure_rootfs(release), flush=True)
    return 0


def _is_process_alive(pid: int, started: str) -> bool:
    """Return whether the process with this ID and start time is still running."""
    return read_start_time(pid) == started


def _send_signal(pid: int, signal_number: signal.Signals) -> None:
    """Send a signal to a process, and ignore the error if the process has already exited."""
    with contextlib.suppress(ProcessLookupError):  # The process has just exited.
        os.kill(pid, signal_number)


def _wait_for_exit_or_kill(pid: int, started: str) -> None:
    """Wait for a process to exit, and kill it if it takes longer than SHUTDOWN_TIMEOUT_SECONDS."""
    deadline = time.monotonic() + SHUTDOWN_TIMEOUT_SECONDS
    while _is_process_alive(pid, started):
        if time.monotonic() > deadline:
            _send_signal(pid, signal.SIGKILL)
        time.sleep(0.1)


if __name__ == "__main__":
    sys.exit(main())
