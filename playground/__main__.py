"""The playground's command line: `python -m playground up | status | health | maintain | shell | down | trees`."""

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

from playground.client.account import KINDS, PORT, USERS_OWN, PlaygroundError
from playground.client.local import Playground, end_cloud, end_machines, read_state
from playground.client.profiles import PROFILES, apply_profile
from playground.host import tools
from playground.host.addresses import port
from playground.host.processes import start_time
from playground.machines import containers, tree
from playground.machines.machines import by_name

STACK = "etcd"
"""The default name of the stack."""
ACTIONS = ("snapshot", "defragment")
"""The actions of the function ClusterMaintenance that `maintain` offers."""
PAGE = "page"
"""The file with the address of the live page. Who knows this address can change the playground."""
DOWN_SECONDS = 30.0
"""How long `up` may take to end everything in order. Then `down` kills it."""

Commands: TypeAlias = "argparse._SubParsersAction[argparse.ArgumentParser]"  # noqa: SLF001 - it has no other name


def main(arguments: list[str] | None = None) -> int:
    """Run the command. Returns the exit status."""
    options = _parser().parse_args(arguments)
    try:
        return int(options.command(options))
    except (PlaygroundError, tools.ToolMissing, tree.TreeError) as error:
        print(error, file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m playground",
        description="A small AWS on this machine: a local CloudFormation for real sam, and machines that boot etcd. "
        "It needs no account and no docker, and no root unless the machines are containers.",
    )
    directory = argparse.ArgumentParser(add_help=False)
    directory.add_argument(
        "--directory",
        type=Path,
        default=Path(".playground"),
        help="where everything lies (default: %(default)s)",
    )
    commands = parser.add_subparsers(title="commands", required=True)
    _add_up(commands, directory)
    status = commands.add_parser("status", parents=[directory], help="show the stacks and the machines")
    status.set_defaults(command=_status)
    _add_health(commands, directory)
    _add_maintain(commands, directory)
    _add_shell(commands, directory)
    down = commands.add_parser(
        "down", parents=[directory], help="end everything, also after an `up` that was killed"
    )
    down.set_defaults(command=_down)
    trees = commands.add_parser(
        "trees", help="build what container machines boot, if it is not there yet (root; a few minutes)"
    )
    trees.set_defaults(command=_trees)
    return parser


# ---- up ----


def _add_up(commands: Commands, directory: argparse.ArgumentParser) -> None:
    up = commands.add_parser(
        "up",
        parents=[directory],
        help="start it, and stay until Ctrl-C or `down`",
        description="Start the playground, build the stack, and print what to type. Ctrl-C or `down` ends everything.",
    )
    free = "the first one that is free, from"
    up.add_argument(
        "--port", type=port, default=0, help=f"the port of the local AWS (default: {free} {PORT})"
    )
    up.add_argument(
        "--machines",
        choices=KINDS,
        default="process",
        help="what a machine is: a process, or a container with its own systemd and cloud-init (default: %(default)s)",
    )
    up.add_argument(
        "--account",
        choices=PROFILES,
        default="established",
        help="the quotas of the account: a new one has 5 vCPUs, and Lambda allows 512 MB and 10 concurrent executions"
        " (default: %(default)s)",
    )
    networks = ", or ".join(f"{network} for {kind}" for kind, network in KINDS.items())
    up.add_argument(
        "--network",
        default="",
        help=f"the first half of the machines' addresses (default: {free} {networks})",
    )
    up.add_argument(
        "--page-port", type=int, default=0, help="the port of the live page (default: any that is free)"
    )
    up.add_argument("--etcd", type=Path, help="the etcd of new clusters (default: the one of `make tools`)")
    up.add_argument(
        "--release",
        choices=tree.RELEASES,
        default=tree.DEFAULT,
        help="the Debian of container machines (default: %(default)s)",
    )
    up.set_defaults(command=_up)


def _up(options: argparse.Namespace) -> int:
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # the page reports members that do not answer
    from playground.demo.live import Live  # noqa: PLC0415 - the other commands do without etcd's and AWS's packages

    asked = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: asked.set())
    playground = Playground(
        options.directory,
        kind=options.machines,
        network=options.network,
        port=options.port,
        etcd=options.etcd,
        release=options.release,
    )
    print(f"starting the local AWS in {playground.directory} ...", flush=True)
    with playground, apply_profile(playground.control, options.account):
        print("building the stack with sam ...", flush=True)
        playground.build()
        _write_environment(playground)
        with Live(playground, STACK, port=options.page_port) as live:
            _write_page(playground.directory, live.address)
            print(_instructions(playground, live.address), flush=True)
            while playground.alive and not asked.wait(0.5):
                pass
        if not asked.is_set():
            raise PlaygroundError(
                f"The local AWS ended by itself, see {playground.directory}/logs/cloudformation.log."
            )
        print("ending the machines and the local AWS ...", flush=True)
    return 0


def _write_environment(playground: Playground) -> None:
    (playground.directory / "environment").write_text(
        "\n".join(_exports(playground)) + "\n", encoding="utf-8"
    )


def _write_page(directory: Path, address: str) -> None:
    page = directory / PAGE
    page.unlink(missing_ok=True)
    page.touch(mode=0o600)
    page.write_text(address, encoding="utf-8")


def _exports(playground: Playground) -> list[str]:
    etcdctl = playground.etcds[playground.version].parent
    programs = os.pathsep.join(str(folder) for folder in (*playground.programs, etcdctl))
    lines = [f"export {name}={shlex.quote(value)}" for name, value in playground.settings.items()]
    return [*lines, f'export PATH={shlex.quote(programs)}:"$PATH"', f"unset {' '.join(USERS_OWN)}"]


def _instructions(playground: Playground, page: str) -> str:
    etcds = "\n".join(f"  {playground.etcd_version(version)}" for version in playground.etcds)
    create = "etcd-resize deploy ClusterSize=1"
    if tools.ETCD not in playground.etcds:  # a new cluster gets this version if EtcdVersion is empty
        create += f" EtcdVersion={playground.etcd_version(playground.version)}"
    in_vpc = "".join(f"{shlex.quote(str(_relative(Path(program))))} " for program in playground.in_vpc[:1])
    return f"""
The playground is up. To resize the cluster and kill machines, open this page in a browser on this computer:

  {page}

Or use another terminal, in this folder. This lets sam, aws and etcd-resize use the playground, and finds etcdctl:

  source {_relative(playground.directory / "environment")}

Then create a cluster, resize it, check it, write into it, print why a change failed, and delete it:

  {create}
  etcd-resize resize 3
  etcd-resize status
  eval "$(etcd-resize connect)" && {in_vpc}etcdctl put hello world
  etcd-resize why
  etcd-resize delete

{_names(playground)}

Machines can install these versions, with etcd-resize deploy EtcdVersion=... For an upgrade, name all on the way:

{etcds}

Logs are in {_relative(playground.directory / "logs")} and beside each machine. Ctrl-C ends everything.
"""


def _names(playground: Playground) -> str:
    """What `up` prints about the members' DNS names."""
    if not playground.in_vpc:
        return "The members have no names in DNS, because only root can open port 53. The outputs have addresses."
    shell = shlex.join([str(_relative(Path(playground.in_vpc[0]))), "bash"])
    return f"""The members have names in DNS, like {STACK}-1.{STACK}.internal. They are known in this shell:

  {shell}"""


def _relative(path: Path) -> Path:
    here = Path.cwd()
    return path.relative_to(here) if path.is_relative_to(here) else path


# ---- status ----


def _status(options: argparse.Namespace) -> int:
    playground = Playground.running(options.directory)
    print(f"{playground.endpoint}, machines in {playground.network}.0.0/16")
    state, page = read_state(playground.directory), playground.directory / PAGE
    if page.exists() and _lives(state["pid"], state["started"]):
        print(f"live page: {page.read_text(encoding='utf-8')}")
    print("\nstacks")
    for stack in playground.client("cloudformation").describe_stacks()["Stacks"]:
        print(f"  {stack['StackStatus']:<28}  {stack['StackName']}")
    print("\nmachines")
    for machine in by_name(playground.machines()):
        protected = "protected" if machine.protected else ""
        print(
            f"  {machine.address:<15}  {machine.name or '-':<12}  {machine.state:<12}  {machine.instance}  {protected}"
        )
    return 0


# ---- health ----


def _add_health(commands: Commands, directory: argparse.ArgumentParser) -> None:
    health = commands.add_parser(
        "health",
        parents=[directory],
        help="ask a stack's ClusterHealth how its cluster is",
        description="Invoke the function ClusterHealth. The exit status is 0 for a healthy cluster, 2 for another one.",
    )
    health.add_argument("--stack", default=STACK, help="the stack (default: %(default)s)")
    health.add_argument("--json", action="store_true", help="print the report as data")
    health.set_defaults(command=_health)


def _health(options: argparse.Namespace) -> int:
    report = Playground.running(options.directory).invoke(options.stack, "Watch/ClusterHealth")
    text = report.pop("text")
    print(json.dumps(report, indent=2) if options.json else "\n".join(text))
    return 0 if report["state"] == "healthy" else 2


# ---- maintain ----


def _add_maintain(commands: Commands, directory: argparse.ArgumentParser) -> None:
    maintain = commands.add_parser(
        "maintain",
        parents=[directory],
        help="take a snapshot of a stack's cluster, or defragment it",
        description="Invoke the function ClusterMaintenance, and print what it answers.",
    )
    maintain.add_argument("action", choices=ACTIONS)
    maintain.add_argument("--stack", default=STACK, help="the stack (default: %(default)s)")
    maintain.set_defaults(command=_maintain)


def _maintain(options: argparse.Namespace) -> int:
    playground = Playground.running(options.directory)
    answer = playground.invoke(options.stack, "Watch/ClusterMaintenance", {"action": options.action})
    print("\n".join(f"{name}: {told}" for name, told in answer.items()))
    return 0


# ---- shell ----


def _add_shell(commands: Commands, directory: argparse.ArgumentParser) -> None:
    shell = commands.add_parser(
        "shell",
        parents=[directory],
        help="run a command in a container machine, a shell if none is given (root)",
    )
    shell.add_argument("machine", help="the name of its member, or its instance id")
    shell.add_argument("command_line", nargs=argparse.REMAINDER, metavar="command")
    shell.set_defaults(command=_shell)


def _shell(options: argparse.Namespace) -> int:
    found = [
        machine
        for machine in Playground.running(options.directory).machines()
        if options.machine in (machine.name, machine.instance)
    ]
    if not found:
        raise PlaygroundError(f"There is no machine {options.machine}: `status` lists them.")
    if found[0].kind != "container" or found[0].pid is None:
        raise PlaygroundError(
            f"{options.machine} is not a running container, so it has no shell. `make up MACHINES=container` starts"
            " containers. The files of each machine are in .playground/machines."
        )
    command = containers.enter(found[0].pid, *(options.command_line or ["bash", "-l"]))
    return subprocess.run(command, check=False).returncode


# ---- down ----


def _down(options: argparse.Namespace) -> int:
    directory = options.directory.resolve()
    state = read_state(directory)
    if state and _lives(state["pid"], state["started"]):
        _signal(state["pid"], signal.SIGTERM)
        _wait_for_end(state["pid"], state["started"])
    if state and _lives(state["cloud_pid"], state["cloud_started"]):
        end_cloud(state["cloud_pid"], lambda: not _lives(state["cloud_pid"], state["cloud_started"]))
    left = end_machines(directory)
    for file in ("state.json", PAGE):
        (directory / file).unlink(missing_ok=True)
    print("The playground is down." if state or left else f"No playground runs in {directory}.")
    return 0


# ---- trees ----


def _trees(_options: argparse.Namespace) -> int:
    tree.install()
    for release in tree.RELEASES:
        print(tree.find(release), flush=True)
    return 0


def _lives(pid: int, started: str) -> bool:
    return start_time(pid) == started


def _signal(pid: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):  # the process has just ended
        os.kill(pid, number)


def _wait_for_end(pid: int, started: str) -> None:
    deadline = time.monotonic() + DOWN_SECONDS
    while _lives(pid, started):
        if time.monotonic() > deadline:
            _signal(pid, signal.SIGKILL)
        time.sleep(0.1)


if __name__ == "__main__":
    sys.exit(main())
