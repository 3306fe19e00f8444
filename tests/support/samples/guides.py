"""Produce the sample output of the README, and of the pages in docs/guides."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.deployment.roles import service_roles
from playground.host.tools import ROOT
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCOUNT_ID
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.fakes.stacks.failure_scenarios import MonitoredStack
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.samples import select_lines
from tests.support.samples.incidents import connect, create_monitored_stack, read_findings, run

UPGRADE = f"upgrade 3.7.5#sha256={'a' * 64}"
"""The upgrade of the guide. The checksum takes the place of the lookup on github.com."""
USER_DATA = "#cloud-config\npackages: [htop]\n"


@contextmanager
def enter_empty_folder() -> Iterator[None]:
    with TemporaryDirectory() as folder, chdir(folder):
        yield


# --- The first steps ---


def save_settings(command: str) -> str:
    """Run ``samconfig --save`` in a new clone. The fake account deploys no template, so the role is supplied."""
    role = roles.ServiceRole(
        "arn:role", "arn:boundary", service_roles.get_minimum_role_revision(), "arn:roles"
    )
    with enter_empty_folder(), patch.object(roles, "find_service_role", return_value=role):
        for name in ("samconfig.toml", "template.yaml"):
            shutil.copy(ROOT / name, name)
        output = run(FakeAccount(), command.removeprefix("etcd-resize "))
    return output.replace("eu-west-1", "us-east-1")  # The README's other samples are from this region.


def show_saved_settings() -> str:
    output = save_settings("etcd-resize samconfig --save")
    return select_lines(output, "will use this network", "^  ", "^To get the alarms", "^Next:")


def show_chosen_network() -> str:
    """Run the guide's command, with the ID of the fake VPC in place of the guide's."""
    ((command,),) = read_command_blocks("docs/guides/networks.md")["Networks"]
    page_vpc = command.split()[-1]
    output = save_settings(command.replace(page_vpc, "vpc-1"))
    return select_lines(output, "will use this network", "^  ").replace("vpc-1", page_vpc)


# --- Changes of the cluster ---


def create_changeable_stack() -> MonitoredStack:
    """Create a stack whose new members get the same version of etcd as the present ones."""
    return create_monitored_stack(EtcdVersion=f"3.6.18#sha256={'b' * 64}")


def run_change(arguments: str) -> str:
    """Change a new cluster. The output omits the duration, which on the fakes says nothing about AWS."""
    output = run(connect(create_changeable_stack()), arguments)
    return re.sub(r"(?m)after \d+ s$", "after …", output)


def show_resize() -> str:
    return run_change("resize 5")


def show_status_after_resize() -> str:
    account = SimulatedCluster(create_changeable_stack()).account
    run(account, "resize 5")
    return read_findings(account)


def show_replacement() -> str:
    return run_change("replace etcd-2")


def show_upgrade() -> str:
    return select_lines(run_change(UPGRADE), "^etcd: ", "cannot return")


def show_status_after_upgrade() -> str:
    account = SimulatedCluster(create_changeable_stack()).account
    run(account, UPGRADE)
    return read_findings(account, "^member ", r"^etcd-\d ")


def show_adoption() -> str:
    world = FakeStack(existing={"old-1": "10.9.0.1", "old-2": "10.9.0.2", "old-3": "10.9.0.3"})
    world.resize(3)
    output = run(connect(world), "adopt")
    return select_lines(output, "takes the cluster over", "^- ", "^    old-", "^Done: remove")


def show_user_data() -> str:
    with enter_empty_folder():
        Path("user-data.yaml").write_text(USER_DATA, encoding="utf-8")
        output = run(connect(create_monitored_stack()), "user-data user-data.yaml")
    return select_lines(output, "^#cloud-", "^packages:")


def show_new_user_data() -> str:
    """Run the guide's commands. A shell encodes the document, and expands the command's arguments."""
    ((encode, command),) = read_command_blocks("docs/guides/user-data.md")["Pass your document to the stack"]
    with enter_empty_folder():
        Path("user-data.yaml").write_text(USER_DATA, encoding="utf-8")
        expanded = subprocess.check_output(["sh", "-euc", f"{encode}\necho {command}"], text=True)
    return select_lines(run_change(expanded.removeprefix("etcd-resize ")), "^etcd: ")


# --- Snapshots, certificates and alarms ---


def show_snapshots() -> str:
    account = connect(create_monitored_stack())
    run(account, "snapshot")
    return run(account, "snapshot --list")


def show_list() -> str:
    """List the clusters. Only the first columns are kept, because the release's number changes."""
    account = connect(create_monitored_stack())
    run(account, "snapshot")
    header, row = run(account, "list").splitlines()
    width = header.index("release")
    return f"{header[:width]}…\n{row[:width]}…"


def show_clients() -> str:
    """List the certificates. Their serial numbers are random, so they are shortened."""
    account = connect(create_monitored_stack(Tls="on"))
    with enter_empty_folder():
        run(account, "client add orders --folder orders")
    return re.sub(r"\b[0-9a-f]{30,}\b", "…", run(account, "client list"))


def show_unconfirmed_email() -> str:
    cluster = SimulatedCluster(create_monitored_stack())
    run(cluster.account, "status")  # The first call publishes the stack's parameters and outputs.

    topic = f"arn:aws:sns:eu-west-1:{ACCOUNT_ID}:etcd-alarms"
    cluster.stack.parameters["AlarmEmail"] = "on-call@example.com"
    cluster.stack.outputs["AlarmEmailTopicArn"] = topic
    cluster.account.sns.topics[topic] = {"SubscriptionsConfirmed": "0", "SubscriptionsPending": "1"}
    return read_findings(cluster.account, "has no confirmed subscription")
