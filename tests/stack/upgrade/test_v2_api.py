"""Test the upgrade to etcd 3.6 of a single-member cluster that has served the v2 API.

The machines really boot, so that they apply the user's document.
"""

from __future__ import annotations

import base64
import ssl
import urllib.request
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize.planning.v2_api import SKIP_CHECK_SETTING
from playground.client.local import Playground
from playground.host.tools import SUPPORTED_ETCD_VERSIONS
from playground.load import client_bundle
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.processes.etcd import require_etcd

pytestmark = [pytest.mark.stack, pytest.mark.timeout(900)]

VERSION_WITH_V2_API, VERSION_WITHOUT_V2_API = SUPPORTED_ETCD_VERSIONS[:2]
V2_SERVED_MESSAGE = "etcd 3.6 has no v2 API, which is served by legacy-1"


def build_user_document(*variables: str) -> str:
    content = r"\n".join(variables)
    return f'#cloud-config\nwrite_files:\n- path: /etc/default/etcd\n  content: "{content}"\n'


def encode_user_document(*variables: str) -> str:
    return base64.b64encode(build_user_document(*variables).encode()).decode()


def write_v2_key(world: World, folder: Path) -> None:
    """Write a v2 key, followed by enough other writes to push the v2 request out of the log."""
    files = client_bundle.write_bundle_files(world.client_bundle(), folder)
    context = ssl.create_default_context(cafile=files["ETCDCTL_CACERT"])
    context.load_cert_chain(files["ETCDCTL_CERT"], files["ETCDCTL_KEY"])
    request = urllib.request.Request(f"{world.endpoints[0]}/v2/keys/old", b"value=1", method="PUT")  # noqa: S310 - https
    urllib.request.urlopen(request, timeout=5, context=context).close()  # noqa: S310 - the same
    with world.connect() as gateway:
        (member,) = gateway.observe_cluster().voters
        for number in range(2600):
            gateway.measure_write_latency(member, "key", str(number))


@pytest.mark.long
def test_upgrade_is_refused_while_v2_is_served_or_v2_keys_are_not_skipped(
    playground_containers: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    _, upgrade_commands = read_command_blocks("docs/guides/upgrading-etcd.md")["The v2 API"]
    require_etcd(VERSION_WITH_V2_API)
    playground = playground_containers
    world, new = (
        new_world(playground, "legacy"),
        playground.format_etcd_version_parameter(VERSION_WITHOUT_V2_API),
    )
    world.resize(
        1,
        EtcdVersion=playground.format_etcd_version_parameter(VERSION_WITH_V2_API),
        BaseUserData=encode_user_document("ETCD_ENABLE_V2=true"),
    )
    write_v2_key(world, tmp_path / "bundle")
    desk, machines, parameters = (
        DocShell(world, tmp_path / "desk"),
        world.fingerprint_machines(),
        playground.get_stack_parameters("legacy"),
    )
    for command in (f"etcd-resize upgrade {new} --dry-run", f"etcd-resize upgrade {new}"):
        assert f"nothing was changed, because {V2_SERVED_MESSAGE}" in desk.run_commands(
            [f"{command} || true"]
        )
    world.skip_past_journal_records()
    assert V2_SERVED_MESSAGE in world.deploy(1, EtcdVersion=new, Members="green").reason
    assert set(world.event_summaries) == {"Update Settings"}
    assert (world.fingerprint_machines(), playground.get_stack_parameters("legacy")) == (machines, parameters)

    replaced = desk.deploy([f"etcd-resize replace --all BaseUserData={encode_user_document()}"])
    assert "Warning: new members do not serve the v2 API, unlike legacy-1" in replaced
    members = world.describe_members_by_id()
    with world.write_in_background_and_verify():
        assert f"set {SKIP_CHECK_SETTING} in BaseUserData" in desk.run_commands(
            [f"etcd-resize upgrade {new} || true"]
        )
    assert (world.status, world.describe_members_by_id()) == ("UPDATE_ROLLBACK_COMPLETE", members)

    (desk.folder / "user-data.yaml").write_text(build_user_document(SKIP_CHECK_SETTING))
    with world.write_in_background_and_verify():
        desk.deploy(upgrade_commands, {upgrade_commands[-1].split()[-1]: new})
        assert playground.get_outputs("legacy")["EtcdVersion"] == VERSION_WITHOUT_V2_API
        desk.deploy([f"etcd-resize replace --all BaseUserData={encode_user_document()}"])
    assert "v2" not in playground.get_outputs("legacy")["Warnings"]
