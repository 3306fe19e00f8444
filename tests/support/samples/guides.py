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
from etcd_resize_cli.cloud.iam.roles import get_bundled_role_revision
from playground.host.tools import ROOT
from tests.support.account.fake_account import FakeAccount
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.fakes.stacks.failure_scenarios import MonitoredStack
from tests.support.samples import select_lines
from tests.support.samples.incidents import connect, create_monitored_stack, omit_new_addresses, run

USER_DATA = "#cloud-config\npackages: [htop]\n"


@contextmanager
def enter_empty_folder() -> Iterator[None]:
    with TemporaryDirectory() as folder, chdir(folder):
        yield


# --- The first steps ---


def save_settings(command: str) -> str:
    """Run ``samconfig --save`` in a new clone. The fake account deploys no template, so the role is supplied."""
    role = roles.ServiceRole("arn:role", "arn:boundary", get_bundled_role_revision(), "arn:roles")
    with enter_empty_folder(), patch.object(roles, "find_service_role", return_value=role):
        for name in ("samconfig.toml", "template.yaml"):
            shutil.copy(ROOT / name, name)
        Path("etcd_resize_cli").mkdir()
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
    return re.sub(r"(?m)after \d+ s$", "after …", omit_new_addresses(output))


def show_resize() -> str:
    return run_change("resize 5")


def show_replacement() -> str:
    return run_change("replace etcd-2")


def show_new_user_data() -> str:
    """Run the guide's commands. A shell encodes the document, and expands the command's arguments."""
    ((encode, command),) = read_command_blocks("docs/guides/user-data.md")["Pass your document to the stack"]
    with enter_empty_folder():
        Path("user-data.yaml").write_text(USER_DATA, encoding="utf-8")
        expanded = subprocess.check_output(["sh", "-euc", f"{encode}\necho {command}"], text=True)
    return select_lines(run_change(expanded.removeprefix("etcd-resize ")), "^etcd: ")
