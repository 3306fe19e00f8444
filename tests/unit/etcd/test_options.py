"""Test the parameter EtcdOptions, from its text to the variables of a new member."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from etcd_resize.cloudformation.member_spec import build_member_spec
from etcd_resize.cloudformation.stored_settings import parse_stored_settings
from etcd_resize.errors import InvalidRequest
from etcd_resize.etcd.options import SUPPORTED_OPTIONS, build_option_variables, parse_etcd_options
from etcd_resize.instance.instance_files import build_agent_files_with_etcd_wrapper
from etcd_resize.instance.userdata import RENDERERS
from etcd_resize_cli.deployment.messages.existing_cluster import parse_options_parameter
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.stack_parameters import StackParameters
from playground.host.tools import ROOT
from tests.support.checkout.templates import IDENTITY, find_values_in_user_data
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.fakes.stacks.unapplied_values import leave_values_unapplied


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("max-tnx-ops=1024", "unknown option 'max-tnx-ops': did you mean max-txn-ops"),
        ("max-txn-ops=many", "max-txn-ops, whose value must be a whole number"),
        ("max-txn-ops 1024", "must have the form name=value"),
        ("cors=*,max-txn-ops=1024", "with spaces between the options"),
        ("max-wals=3 --max-wals=4", "has max-wals twice"),
        ("quota-backend-bytes=1", "use its parameter QuotaBackendBytes"),
        ("ETCD_CLIENT_CERT_AUTH=false", "use its parameter ClientCertAuth"),
        ("--force-new-cluster", "leaves its cluster at each start"),
        ("unsafe-no-fsync=true", "loses data in a power cut"),
        ("log-level=error", "must be one of debug, info"),
        *(
            (f"{name}=x", "which the stack must control")
            for name in ("name", "discovery-srv", "listen-client-urls", "client-crl-file", "auth-token")
        ),
    ],
)
def test_mistake_is_refused_by_the_stack_and_by_the_command(text: str, message: str) -> None:
    with pytest.raises(InvalidRequest, match=message):
        FakeStack(settings={"EtcdOptions": text})
    with pytest.raises(CommandError, match=message):
        parse_options_parameter(StackParameters({"EtcdOptions": text}))


def test_option_that_the_version_would_ignore_is_refused() -> None:
    with pytest.raises(InvalidRequest, match=r"enable-v2, which etcd 3\.6\.17 does not have"):
        FakeStack(settings={"EtcdOptions": "enable-v2=true", "EtcdVersion": "3.6.17"})


@pytest.mark.parametrize("dialect", RENDERERS)
def test_option_replaces_the_built_in_value(dialect: str) -> None:
    parameters = {"EtcdOptions": "snapshot-count=777", "Dialect": dialect}
    assert find_values_in_user_data("ETCD_SNAPSHOT_COUNT", parameters) == {"777"}


def test_renamed_option_survives_an_upgrade() -> None:
    options = parse_etcd_options("experimental-compaction-batch-limit=5")
    assert build_option_variables(options, "3.5.37") == (("ETCD_EXPERIMENTAL_COMPACTION_BATCH_LIMIT", "5"),)
    assert build_option_variables(options, "3.7.4") == (("ETCD_COMPACTION_BATCH_LIMIT", "5"),)


def test_value_stays_text(tmp_path: Path) -> None:
    value = "*,$(id);`id`'\"\\%n${HOME}"
    settings = parse_stored_settings(events.SETTINGS | {"EtcdOptions": f"cors={value}"})
    spec = build_member_spec(settings, None, IDENTITY, "token", "")
    files = build_agent_files_with_etcd_wrapper(spec, "etcd.service", spec.build_etcd_environment(), "", "")
    script = files["/etc/etcd-resize/member"] + 'printf %s "$ETCD_CORS"'
    assert subprocess.check_output(["sh", "-c", script], text=True, cwd=tmp_path) == value


def test_members_without_the_options_are_outdated() -> None:
    world = FakeStack()
    members = world.create_cluster(1)
    with leave_values_unapplied():
        world.send_settings_event(EtcdOptions="max-wals=3")
    assert world.send_cluster_event(members, "options")["Outdated"] == "etcd-1 (EtcdOptions)"


def test_manual_lists_every_option() -> None:
    page = (ROOT / "docs/reference/etcd-options.md").read_text()
    assert [name for name in SUPPORTED_OPTIONS if f"`{name}`" not in page] == []
