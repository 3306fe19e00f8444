"""Resize a real cluster under continuous writes and display the progress: ``python -m playground.demo``.

The demo uses the real ``sam build``, ``sam deploy`` and etcd. After the first deployment, only ClusterSize changes:
1, 3, 5, 3, 1. Then the demo deletes the stack. With ``--demo replace``, a machine dies and its member is replaced.
With ``--demo upgrade``, the whole cluster moves to another etcd version.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from rich.console import Console

from playground.client import commands
from playground.client.account import DEFAULT_NETWORK_BY_KIND, PlaygroundError
from playground.client.local import Playground
from playground.demo import report
from playground.demo.progress import create_progress_display, render_dashboard
from playground.demo.runner import STACK_NAME, Demo
from playground.demo.steps import DEFAULT_SIZES, MAX_CLUSTER_SIZE, find_longest_upgrade_path
from playground.host import tools
from playground.load import client_bundle


@dataclass(frozen=True, kw_only=True)
class Options(commands.CommonOptions):
    """The command-line options of the demo."""

    result: Path = tools.ROOT / "build/demo/result.json"
    demo: str = "resize"
    sizes: tuple[int, ...] = DEFAULT_SIZES["resize"]
    machines: str = "process"
    network: str = ""
    leader_leaves: bool = False
    tls: str = "on"
    plain: bool = False


def parse_sizes(text: str) -> tuple[int, ...]:
    """Parse a comma-separated list of cluster sizes, such as ``1,3,5,3,1``."""
    try:
        sizes = tuple(int(part) for part in text.split(","))
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a list of numbers like 1,3,5,3,1") from None
    if not all(1 <= size <= MAX_CLUSTER_SIZE for size in sizes):
        raise argparse.ArgumentTypeError(f"{text!r} has a size that is not between 1 and {MAX_CLUSTER_SIZE}")
    return sizes


def parse_arguments(arguments: Sequence[str] | None = None) -> Options:
    """Parse the command-line arguments."""
    default = Options()
    parser = commands.build_parser(
        "playground.demo",
        "Resize a real etcd cluster with real sam deploys while a client writes continuously.",
        success_condition="nothing failed and nothing was lost",
        defaults=default,
    )
    add = parser.add_argument
    add("--plain", action="store_true", help="print plain lines instead of the live dashboard")
    demos = "resize the cluster, replace the member of a dead machine, or upgrade all members to a newer etcd"
    add("--demo", choices=DEFAULT_SIZES, default=default.demo, help=demos)
    sizes = ", ".join(f"{','.join(map(str, sizes))} for {demo}" for demo, sizes in DEFAULT_SIZES.items())
    steps = "the successive cluster sizes; a replacement or an upgrade happens at the last size"
    add(
        "--steps",
        dest="sizes",
        type=parse_sizes,
        default=argparse.SUPPRESS,
        help=f"{steps} (default: {sizes})",
    )
    add(
        "--machines",
        choices=DEFAULT_NETWORK_BY_KIND,
        default=default.machines,
        help="run the machines as processes, or as containers (needs root)",
    )
    networks = ", ".join(f"{network} for {kind}" for kind, network in DEFAULT_NETWORK_BY_KIND.items())
    network = f"the first two octets of the machines' addresses; if empty, {networks}"
    add("--network", default=default.network, help=network)
    add(
        "--leader-leaves",
        action="store_true",
        help="before each shrink, move the leadership to a member that leaves",
    )
    add("--tls", choices=("on", "off"), default=default.tls, help="the parameter Tls of the stack")
    options = vars(parser.parse_args(arguments))
    if options["demo"] == "upgrade" and options["etcd"]:
        parser.error(
            "--etcd cannot be used for an upgrade, which runs the versions from `make etcd-versions`"
        )
    return Options(**{"sizes": DEFAULT_SIZES[options["demo"]], **options})


def choose_upgrade_versions(playground: Playground, console: Console) -> list[str]:
    """Choose the longest upgrade path through the installed etcd versions, and print that path.

    Return the successive values of the stack parameter EtcdVersion. Raise PlaygroundError if the installed versions
    allow no upgrade.
    """
    available = ", ".join(sorted(playground.etcd_binaries))
    path = find_longest_upgrade_path(playground.etcd_binaries)
    if len(path) == 1:
        raise PlaygroundError(
            "An upgrade needs two versions of etcd, of which one can be upgraded to the other. Installed are"
            f" {available}: run `make etcd-versions` to install more."
        )
    console.print(
        f"The upgrade: etcd {' → '.join(path)}, the longest path through the installed versions ({available})."
    )
    return [playground.format_etcd_version_parameter(version) for version in path]


def run_demo(options: Options, console: Console) -> int:
    """Run and display the demo in its own playground, write the report, and return the exit status."""
    playground = Playground(
        options.directory,
        kind=options.machines,
        network=options.network,
        port=options.port,
        etcd=options.etcd,
    )
    demo = Demo(
        playground,
        options.sizes,
        kind=options.demo,
        leader_leaves=options.leader_leaves,
        client_bundle=client_bundle.create_bundle_loader(playground, STACK_NAME)
        if options.tls == "on"
        else None,
        etcd_versions=choose_upgrade_versions(playground, console) if options.demo == "upgrade" else (),
    )
    playground.prepare_etcd_binary_or_rootfs()  # This prints what it builds, so it must run before the view starts.
    with create_progress_display(demo.capture_display_state, console, plain=options.plain), playground:
        result = demo.run()
    report.write_report_files(result, options.result, render_dashboard(demo.capture_display_state()))
    console.print(report.render_summary(result))
    console.print(
        f"After the first step, the writer used only {', '.join(demo.dns_endpoints)}."
        if demo.dns_endpoints
        else "The writer used IP addresses, because DNS names need port 53, which only root can open."
    )
    console.print(f"The report for a browser: {options.result.with_name('report.html')}")
    console.print("To create a cluster here and resize it yourself, run make up.")
    return 0 if result["ok"] else 1


def main(arguments: Sequence[str] | None = None, *, run: Callable[[Options, Console], int] = run_demo) -> int:
    """Run the demo command. Ctrl-C and SIGTERM stop everything that it has started."""
    return commands.run_with_error_handling(partial(run, parse_arguments(arguments)))


if __name__ == "__main__":
    sys.exit(main())
