"""A cluster of one that has served the v2 API is upgraded to etcd 3.6. Its machines read the user's document."""

from __future__ import annotations

import base64
import ssl
import urllib.request
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize.planning.v2_api import SKIP_CHECK
from playground.client.local import Playground
from playground.load import client_bundle
from playground.load.world import World
from tests.support.desk import Desk
from tests.support.etcd import program
from tests.support.pages import blocks

pytestmark = [pytest.mark.stack, pytest.mark.timeout(900)]

(UPGRADE,) = blocks("docs/replacing.md")["The v2 API"]
OLD, NEW = "3.5.36", "3.6.17"
SERVED = "etcd 3.6 has no v2 API, which is served by legacy-1"


def document(*variables: str) -> str:
    content = r"\n".join(variables)
    return f'#cloud-config\nwrite_files:\n- path: /etc/default/etcd\n  content: "{content}"\n'


def encoded(*variables: str) -> str:
    return base64.b64encode(document(*variables).encode()).decode()


def use_v2(world: World, folder: Path) -> None:
    """Write a v2 key, and so many others after it that the request leaves the log."""
    files = client_bundle.as_files(world.client_bundle(), folder)
    context = ssl.create_default_context(cafile=files["ETCDCTL_CACERT"])
    context.load_cert_chain(files["ETCDCTL_CERT"], files["ETCDCTL_KEY"])
    request = urllib.request.Request(f"{world.endpoints[0]}/v2/keys/old", b"value=1", method="PUT")  # noqa: S310 - https
    urllib.request.urlopen(request, timeout=5, context=context).close()  # noqa: S310 - the same
    with world.gateway() as gateway:
        (member,) = gateway.view().voters
        for number in range(2600):
            gateway.write(member, "key", str(number))


@pytest.mark.long
def test_an_upgrade_is_refused_while_v2_is_served_and_passes_old_keys_only_with_the_setting(
    playground_containers: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    program(OLD)
    playground = playground_containers
    world, new = new_world(playground, "legacy"), playground.etcd_version(NEW)
    world.resize(1, EtcdVersion=playground.etcd_version(OLD), BaseUserData=encoded("ETCD_ENABLE_V2=true"))
    use_v2(world, tmp_path / "bundle")
    desk, machines, parameters = Desk(world, tmp_path / "desk"), world.frozen(), playground.given("legacy")
    for command in (f"etcd-resize upgrade {new} --dry-run", f"etcd-resize upgrade {new}"):
        assert f"nothing was changed, because {SERVED}" in desk.type([f"{command} || true"])
    world.mark()
    assert SERVED in world.deploy(1, EtcdVersion=new, Members="green").reason
    assert set(world.story) == {"Update Settings"}
    assert (world.frozen(), playground.given("legacy")) == (machines, parameters)

    replaced = desk.deploy([f"etcd-resize replace --all BaseUserData={encoded()}"])
    assert "Warning: new members do not serve the v2 API, unlike legacy-1" in replaced
    members = world.identities()
    with world.written_to():
        assert f"set {SKIP_CHECK} in BaseUserData" in desk.type([f"etcd-resize upgrade {new} || true"])
    assert (world.status, world.identities()) == ("UPDATE_ROLLBACK_COMPLETE", members)

    (desk.folder / "user-data.yaml").write_text(document(SKIP_CHECK))
    with world.written_to():
        desk.deploy(UPGRADE, {NEW: new})
        assert playground.outputs("legacy")["EtcdVersion"] == NEW
        desk.deploy([f"etcd-resize replace --all BaseUserData={encoded()}"])
    assert playground.outputs("legacy")["Warnings"] == "none"
